//! Has a worker pull and describe the image of a pod's first container, although the pod is not on its node.

use crate::Front;
use crate::workers::{Frame, STDIN, STDOUT};
use api::WorkerCall;
use objects::views::{self, Pod};
use objects::{Key, Value, json, registry};
use prost::Message;
use protos::observe::TryPodResponse;
pub use protos::observe::try_pod_response::Image;
use state::View;
use std::time::Duration;

/// The deadline of `Observe.TryPod`.
const PULL_MAX: Duration = Duration::from_secs(1_800);
/// The pull Secrets are sent to the worker in one frame.
const SECRETS_BYTES_MAX: usize = 2 << 20;

/// The pod, and the pull Secrets that it names.
pub fn order(pod: &Value, view: &View) -> Value {
    let (namespace, mut n_bytes) = (Pod::of(pod).namespace(), 0);
    let named = Pod::of(pod).spec().image_pull_secrets().iter();
    let secrets = named.filter_map(|secret| view.get(&Key::new(registry::SECRET, namespace, secret.name())));
    let secrets = secrets.take_while(|secret| {
        n_bytes += secret.json.len();
        n_bytes <= SECRETS_BYTES_MAX
    });
    json!({"pod": pod, "objects": Value::from_iter(secrets.map(|secret| secret.value()))})
}

pub async fn ask_worker(front: &Front, node: &str, order: Value) -> Result<Image, String> {
    let call = WorkerCall { node: node.into(), what: "image".into(), ..WorkerCall::default() };
    let mut stream = front.workers.open(&call).await.map_err(|status| status.message)?;
    drop(stream.to_worker.send(Frame { channel: STDIN, data: order.to_string().into() }).await);
    match tokio::time::timeout(PULL_MAX, stream.from_worker.recv()).await {
        Ok(Some(Frame { channel: STDOUT, data })) => {
            let response = TryPodResponse::decode(data).map_err(|error| error.to_string())?;
            response.image.ok_or_else(|| "the worker's response is empty".into())
        }
        Ok(Some(frame)) => {
            let status: Value = serde_json::from_slice(&frame.data).unwrap_or_default();
            Err(views::Status::of(&status).message().into())
        }
        Ok(None) | Err(_) => Err("the stream to the worker was interrupted".into()),
    }
}
