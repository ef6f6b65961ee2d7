//! Calls to the master about volumes, over the worker's session.

use super::State;
use objects::volumes::protocol::Call;
use parking_lot::Mutex;
use protos::dispatch as pb;
use protos::dispatch::from_worker::Message;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use volume_protocol::{Error, Job, Request, Response};

pub(super) const NO_RESPONSE: &str = "no master has responded";
/// Longer than a master waits for an attachment.
const RESPONSE_MAX: Duration = Duration::from_secs(15);

pub(crate) enum Reply {
    Json(pb::VolumeCall),
    AboutJob(pb::VolumeJobResponse),
}

#[derive(Default)]
pub(crate) struct Calls {
    last_id: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Reply>>>,
    /// Changes with each session.
    pub(crate) sessions: watch::Sender<()>,
}

impl Calls {
    /// The calls of the previous session fail.
    pub(crate) fn start_session(&self) {
        self.waiting.lock().clear();
        self.sessions.send_replace(());
    }

    pub(crate) fn receive(&self, reply: Reply) {
        let id = match &reply {
            Reply::Json(response) => response.id,
            Reply::AboutJob(response) => response.id,
        };
        if let Some(caller) = self.waiting.lock().remove(&id) {
            drop(caller.send(reply));
        }
    }
}

/// `message` receives the ID of the call.
async fn exchange(state: &State, message: impl FnOnce(u64) -> Message) -> Option<Reply> {
    let (calls, (sender, response)) = (&state.volume_calls, oneshot::channel());
    let id = calls.last_id.fetch_add(1, Ordering::Relaxed);
    calls.waiting.lock().insert(id, sender);
    let message = message(id);
    let exchange = async {
        state.up.send(message).await.ok()?;
        response.await.ok()
    };
    let reply = tokio::time::timeout(RESPONSE_MAX, exchange).await;
    calls.waiting.lock().remove(&id);
    reply.ok().flatten()
}

pub(crate) async fn call<T: DeserializeOwned>(state: &State, call: Call) -> Result<T, String> {
    let body = objects::json!(call).to_string().into();
    let Some(Reply::Json(response)) = exchange(state, |id| Message::VolumeCall(pb::VolumeCall { id, body })).await
    else {
        return Err(NO_RESPONSE.into());
    };
    serde_json::from_slice::<Result<T, String>>(&response.body).map_err(|error| error.to_string())?
}

pub(super) async fn about_job(state: &State, job: &Job, request: Request) -> Result<Response, Error> {
    match exchange(state, |id| Message::VolumeJobRequest(volume_protocol::encode_request(id, job.clone(), request)))
        .await
    {
        Some(Reply::AboutJob(response)) => volume_protocol::decode_response(response),
        _ => Err(Error::Unavailable(NO_RESPONSE.into())),
    }
}
