//! Pulls and describes the image of a pod that does not exist yet, for `Observe.TryPod`.
//!
//! The master has admitted the pod. The rules are those of `Task::image`, so a failure here is a failure of the real start.

use super::built_in;
use super::cache::Cache;
use crate::connection::frames::{Failed, STDOUT};
use crate::connection::masters::Incoming;
use crate::{Assignment, Options};
use fairness::Slots;
use futures::StreamExt;
use objects::Value;
use objects::views::Pod;
use prost::Message;
use protos::dispatch::Frame;
use protos::observe::try_pod_response::Image;
use protos::observe::{PulledImage, TryPodResponse};
use runtime::reference;
use serde::Deserialize;
use std::sync::LazyLock;
use tokio::sync::mpsc;

/// One namespace can have half of them.
const TRIALS_MAX: usize = 8;
const SETTINGS: [&str; 6] = ["ExposedPorts", "Volumes", "Healthcheck", "Shell", "Entrypoint", "Cmd"];
const SETTINGS_BYTES_MAX: usize = 256 << 10;

#[derive(Deserialize)]
struct Order {
    pod: Value,
    objects: Vec<Value>,
}

/// Without the environment, which can have credentials.
fn settings(config: &[u8]) -> Result<String, String> {
    let config: Value = serde_json::from_slice(config).map_err(|error| format!("its configuration: {error}"))?;
    let field = |key: &'static str| Some((key, config.get("config")?.get(key)?.clone()));
    let settings = Value::from_iter(SETTINGS.into_iter().filter_map(field)).to_string();
    if settings.len() > SETTINGS_BYTES_MAX { Err("its configuration is too large".into()) } else { Ok(settings) }
}

/// `name` is the full name that the pod asks for, and `known` are those of the cached image.
fn digests(name: &str, known: &[String]) -> Vec<String> {
    let repository = podlife::image_grants::repository(name);
    known.iter().filter_map(|one| Some(one.strip_prefix(repository)?.strip_prefix('@')?.to_string())).collect()
}

async fn download(cache: &Cache, assignment: &Assignment, image: &str) -> Result<(), String> {
    let (logins, problems) = cache.logins(assignment, image);
    cache.pull(image, &logins).await.map_err(|error| [vec![error], problems].concat().join("; "))
}

/// An error means that the result is unknown.
async fn check(options: &Options, cache: &Cache, assignment: &Assignment) -> Result<Image, String> {
    let container = Pod::of(&assignment.pod).spec().containers().first().unwrap_or_default();
    let (image, policy) = (container.image(), container.image_pull_policy());
    let name = match reference::asked_for(image) {
        Ok(name) => name,
        Err(why) => return Ok(Image::Failure(why)),
    };
    let inspect = async || options.runtime.image(image).await.map_err(|error| error.to_string());
    let cached = inspect().await?;
    if cached.as_ref().is_some_and(|cached| built_in::is_found_by_id(image, cached)) {
        return Ok(Image::Failure("an image of balsa.internal cannot be used by its ID; use its name".into()));
    }
    let has_copy = match &cached {
        Some(cached) => cache.allows(assignment, image, cached).await?,
        None => false,
    };
    if policy == "Never" && !has_copy {
        return Ok(Image::Failure("the node does not have it, and its pull policy is Never".into()));
    }
    if (policy == "Always" || !has_copy)
        && let Err(why) = download(cache, assignment, image).await
        && !(has_copy && cache.stands_in(image, &why, false).await)
    {
        return Ok(Image::Failure(why));
    }
    let names = inspect().await?.unwrap_or_default().names;
    let config = options.runtime.image_config(image).await.map_err(|error| error.to_string())?;
    let settings = settings(&config.json)?.into();
    Ok(Image::Pulled(PulledImage { id: config.id, digests: digests(&name, &names), settings }))
}

/// The first frame from the master has the pod and its pull Secrets. The pull stops when the master closes the stream.
pub(crate) async fn serve(
    options: &Options,
    cache: &Cache,
    sender: &mpsc::Sender<Frame>,
    incoming: &mut Incoming<Frame>,
) -> Result<(), Failed> {
    static TRIALS: LazyLock<Slots<String>> = LazyLock::new(|| Slots::new(TRIALS_MAX, 1));
    let Some(Ok(first)) = incoming.next().await else { return Ok(()) };
    let Order { pod, objects } = serde_json::from_slice(&first.data).map_err(|error| (400, error.to_string()))?;
    let slot = TRIALS.try_take(Pod::of(&pod).namespace().into());
    let _slot = slot.ok_or_else(|| (500, "the node is checking too many images; try again".to_string()))?;
    let assignment = Assignment { pod, objects, ..Assignment::default() };
    let image = tokio::select! {
        image = check(options, cache, &assignment) => image.map_err(|why| (500, why))?,
        _ = incoming.next() => return Ok(()),
    };
    let data = TryPodResponse { image: Some(image), ..TryPodResponse::default() }.encode_to_vec().into();
    drop(sender.send(Frame { channel: STDOUT, data }).await);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_digests_of_the_named_repository_count() {
        let known = ["r:5/a:1", "r:5/a@sha256:1", "r:5/ab@sha256:2", "other/a@sha256:3"].map(String::from);
        for name in ["r:5/a:1", "r:5/a@sha256:1", "r:5/a:1@sha256:1"] {
            assert_eq!(digests(name, &known), ["sha256:1"]);
        }
    }

    #[test]
    fn the_environment_of_an_image_stays_on_the_node() {
        let config = br#"{"config": {"Env": ["KEY=secret"], "Volumes": {"/data": {}}}}"#;
        assert_eq!(settings(config).unwrap(), r#"{"Volumes":{"/data":{}}}"#);
    }
}
