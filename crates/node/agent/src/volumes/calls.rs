//! Calls to the master about volumes, over the worker's session.

use super::State;
use objects::Value;
use objects::volumes::protocol::Call;
use parking_lot::Mutex;
use protos::dispatch as pb;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Longer than a master waits for an attachment.
const RESPONSE_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Calls {
    last_id: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<bytes::Bytes>>>,
    /// Changes with each session.
    pub(crate) sessions: watch::Sender<()>,
}

impl Calls {
    /// The calls of the previous session fail.
    pub(crate) fn start_session(&self) {
        self.waiting.lock().clear();
        self.sessions.send_replace(());
    }

    pub(crate) fn receive(&self, response: pb::VolumeCall) {
        if let Some(caller) = self.waiting.lock().remove(&response.id) {
            drop(caller.send(response.body));
        }
    }
}

pub(crate) async fn call<T: DeserializeOwned>(state: &State, call: Call) -> Result<T, String> {
    let (calls, (sender, response)) = (&state.volume_calls, oneshot::channel());
    let id = calls.last_id.fetch_add(1, Ordering::Relaxed);
    calls.waiting.lock().insert(id, sender);
    let message =
        pb::from_worker::Message::VolumeCall(pb::VolumeCall { id, body: objects::json!(call).to_string().into() });
    let exchange = async {
        state.up.send(message).await.ok()?;
        response.await.ok()
    };
    let body = tokio::time::timeout(RESPONSE_MAX, exchange).await;
    calls.waiting.lock().remove(&id);
    let body = body.ok().flatten().ok_or("no master has responded")?;
    let result: Result<Value, String> = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    serde_json::from_value(result?).map_err(|error| error.to_string())
}
