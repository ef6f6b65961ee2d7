//! Images: got as a container's pull policy says, and removed when the disk fills up.

pub(crate) mod built_in;
pub(crate) mod cache;
pub(crate) mod logins;
pub(crate) mod pull;
pub(crate) mod trial;

use crate::assigned::Pods;
use crate::connection::events::Events;
use crate::pod::{self, NotStarted, Reason, Task, Wait};
use crate::{Base, Options, Worlds};
use objects::{Event, Timestamp, Value, ValueExt};
use parking_lot::Mutex;
use podlife::{Collection, ImageMemory};
use runtime::{Image, reference};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often the node's list of images is read.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// The list has the largest images, as the kubelet's does.
const REPORTED_MAX: usize = 50;
const NAMES_MAX: usize = 5;
/// How often the disk is looked at; as often as images grow old enough to go, where that is sooner.
const LOOK_EVERY: Duration = Duration::from_secs(300);

/// For listing and removing images.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    /// `status.images` of the node.
    pub(crate) reported: Mutex<Vec<Value>>,
    pub(crate) cache: cache::Cache,
}

impl State {
    pub(crate) fn new(Base { options, pods, worlds }: Base, events: Events) -> State {
        State { events, reported: Mutex::default(), cache: cache::Cache::new(options.clone()), options, pods, worlds }
    }
}

/// The images of one pod.
#[derive(Default)]
pub(crate) struct PodImages {
    /// By image. A pull may take minutes, in which the pod must still be probed, and stopped.
    pub(crate) pulls: BTreeMap<String, Pull>,
    /// The last response of a master about each built-in image.
    access: BTreeMap<String, built_in::ImageAccess>,
    /// The image volumes whose image is here, by name.
    pub(crate) volumes: BTreeSet<String>,
}

/// A pull that was asked for: since when, and its result once it is over.
pub(crate) struct Pull {
    since: Timestamp,
    pub(crate) result: Option<Result<(), String>>,
}

impl Task<'_> {
    pub(crate) async fn inspect(&self, image: &str) -> Result<Option<Image>, NotStarted> {
        let told = self.shared.options.runtime.image(image).await;
        told.map_err(|error| NotStarted::Failed(Reason::ImageInspect, error.to_string()))
    }

    /// Starts pulling an image; the task is woken with the result.
    fn pull(&mut self, image: &str) {
        self.images.pulls.insert(image.into(), Pull { since: self.shared.now(), result: None });
        let (images, events) = (self.shared.images.clone(), self.events.clone());
        let (logins, problems) = images.cache.logins(&self.assignment, image);
        for problem in problems {
            self.note("Warning", "FailedToRetrieveImagePullSecret", problem, "");
        }
        let image = image.to_string();
        tokio::spawn(crate::tasks::of_pod(async move {
            let result = images.cache.pull(&image, &logins).await;
            drop(events.send(pod::Event::Pulled { image, result }).await);
        }));
    }

    /// Sees to it that a container's image is here.
    pub(crate) async fn image(&mut self, name: &str, image: &str, policy: &str) -> Result<(), NotStarted> {
        if let Err(why) = reference::asked_for(image) {
            let message = format!("Failed to apply default image tag {image:?}: {why}");
            self.note("Warning", "InspectFailed", message.clone(), name);
            return Err(NotStarted::Failed(Reason::InvalidImageName, message));
        }
        if self.images.pulls.get(image).is_some_and(|pull| pull.result.is_none()) {
            return Err(NotStarted::Waiting(Wait::ImagePull));
        }
        let present = self.has_usable_copy(name, image).await;
        if let Err(NotStarted::Failed(_, why)) = &present {
            self.note("Warning", "Failed", why.clone(), name);
        }
        let present = present?;
        match (policy, present) {
            ("Never", false) => {
                let message = format!("Container image {image:?} is not present with pull policy of Never");
                self.note("Warning", "ErrImageNeverPull", message.clone(), name);
                return Err(NotStarted::Failed(Reason::ImageNeverPull, message));
            }
            ("Never" | "IfNotPresent", true) if !self.images.pulls.contains_key(image) => {
                let message = format!("Container image {image:?} already present on machine");
                self.note("Normal", "Pulled", message, name);
                return Ok(());
            }
            _ => {}
        }
        let (since, pulled) = match self.images.pulls.remove(image) {
            Some(Pull { since, result: Some(result) }) => (since, result),
            Some(under_way) => {
                self.images.pulls.insert(image.into(), under_way);
                return Err(NotStarted::Waiting(Wait::ImagePull));
            }
            None => {
                self.note("Normal", "Pulling", format!("Pulling image {image:?}"), name);
                self.pull(image);
                return Err(NotStarted::Waiting(Wait::ImagePull));
            }
        };
        let took = self.shared.now().since_ms(since);
        match pulled {
            Ok(()) => {
                self.note("Normal", "Pulled", format!("Successfully pulled image {image:?} in {took}ms"), name);
                Ok(())
            }
            Err(error)
                if present && self.shared.images.cache.stands_in(image, &error, self.is_restart(name, image)).await =>
            {
                let message = format!(
                    "Container image {image:?} already present on machine; failed to check for a newer image: {error}"
                );
                self.note("Warning", "Pulled", message, name);
                Ok(())
            }
            Err(error) => {
                self.note("Warning", "Failed", format!("Failed to pull image {image:?}: {error}"), name);
                Err(NotStarted::Failed(Reason::ImagePull, error))
            }
        }
    }
}

/// Names and ids of images that are in use: those of the containers that are known, and those that pods
/// of this node are going to need.
fn in_use(state: &State) -> BTreeSet<String> {
    let mut used = BTreeSet::new();
    for container in state.worlds.borrow().iter().flat_map(|sandbox| &sandbox.containers) {
        used.insert(container.image_id.clone());
        used.extend(reference::asked_for(&container.image));
    }
    for assignment in state.pods.lock().values() {
        let assignment = assignment.borrow();
        let containers = ["spec.containers", "spec.initContainers"].map(|list| assignment.pod.items(list));
        let names = containers.into_iter().flatten().map(|container: &Value| container.text("image"));
        let volumes = assignment.pod.items("spec.volumes").iter().map(|volume| volume.text("image.reference"));
        used.extend(names.chain(volumes).filter_map(|name| reference::asked_for(name).ok()));
    }
    used
}

/// Keeps `status.images` up to date, by which the scheduler prefers nodes that already have an image.
pub(crate) async fn report(state: &State) {
    loop {
        if let Ok(mut images) = state.options.runtime.images().await {
            images.retain(|image| !image.names.is_empty());
            images.sort_by(|a, b| (b.bytes, &a.id).cmp(&(a.bytes, &b.id)));
            let entry = |mut image: runtime::StoredImage| {
                image.names.sort();
                image.names.truncate(NAMES_MAX);
                objects::json!({"names": image.names, "sizeBytes": image.bytes})
            };
            *state.reported.lock() = images.into_iter().take(REPORTED_MAX).map(entry).collect();
        }
        tokio::time::sleep(REPORT_EVERY).await;
    }
}

/// Under disk pressure, removes the largest image that no pod uses and that was pulled from a registry, from which it can
/// be pulled again. Returns whether there was one.
pub(crate) async fn reclaim(state: &State) -> bool {
    let Ok(Some(store)) = state.options.runtime.stored_images().await else { return false };
    let used = in_use(state);
    let is_unused = |image: &&runtime::StoredImage| {
        !image.pinned && !used.contains(&image.id) && !image.names.iter().any(|name| used.contains(name))
    };
    let was_pulled = |image: &&runtime::StoredImage| image.names.iter().any(|name| name.contains('@'));
    let Some(image) = store.images.iter().filter(is_unused).filter(was_pulled).max_by_key(|image| image.bytes) else {
        return false;
    };
    state.options.runtime.remove_image(&image.id).await.is_ok()
}

/// Keeps the disk from filling up with images that nobody uses, for as long as the worker runs.
pub(crate) async fn keep_few(state: &State) {
    let thresholds = &state.options.images;
    let min_age = Duration::from_millis(u64::try_from(thresholds.min_age_ms).unwrap_or(0));
    let mut ticks = tokio::time::interval(LOOK_EVERY.min(min_age.max(Duration::from_secs(1))));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut memory = ImageMemory::default();
    loop {
        ticks.tick().await;
        if let Err(error) = look(state, &mut memory).await {
            tracing::warn!(%error, "failed to inspect the images on disk");
        }
    }
}

async fn look(state: &State, memory: &mut ImageMemory) -> Result<(), runtime::Error> {
    let runtime = &state.options.runtime;
    let Some(runtime::ImageStore { images, disk }) = runtime.stored_images().await? else { return Ok(()) };
    let image = |image: runtime::StoredImage| podlife::StoredImage {
        id: image.id,
        names: image.names,
        bytes: image.bytes,
        pinned: image.pinned,
    };
    let images: Vec<podlife::StoredImage> = images.into_iter().map(image).collect();
    let disk = podlife::Disk { capacity: disk.capacity, available: disk.available };
    let Collection { remove, wanted, found } =
        podlife::collect(&images, &in_use(state), disk, &state.options.images, memory, state.options.now());
    for id in &remove {
        let names = images.iter().find(|image| image.id == *id).map(|image| image.names.join(" "));
        // A container may have come since: the runtime keeps an image that one is made from.
        match runtime.remove_image(id).await {
            Ok(()) => tracing::info!(%id, names, "removing an unused image to free disk space"),
            Err(error) => {
                tracing::warn!(%id, %error, "failed to remove an image");
                state
                    .events
                    .about_node(Event::warning("ImageGCFailed", format!("Failed to remove image {id}: {error}")));
            }
        }
    }
    if found < wanted {
        let message = format!(
            "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found \
             {found} bytes eligible to free."
        );
        tracing::warn!(wanted, found, "disk usage is above the threshold and no unused images are left to remove");
        state.events.about_node(Event::warning("FreeDiskSpaceFailed", &message));
    }
    Ok(())
}
