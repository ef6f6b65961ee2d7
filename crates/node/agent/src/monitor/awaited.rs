//! Tells the masters at once for which backends requests wait. The next usage report would take seconds.

use super::State;
use netd::edge::awaited::Listener;
use protos::dispatch::{self as pb, from_worker};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(200);

pub(crate) async fn keep(state: &State) {
    let Some(network) = &state.options.network else { return std::future::pending().await };
    let listener = match Listener::bind(&network.run_dir) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(%error, "cannot listen for waiting requests; scaling from zero will be slower");
            return std::future::pending().await;
        }
    };
    loop {
        let origins = listener.next().await.into_iter();
        let awaited =
            origins.map(|one| pb::Backend { namespace: one.namespace, ingress: one.ingress, service: one.service });
        let heartbeat = pb::Heartbeat { awaited: awaited.collect(), ..pb::Heartbeat::default() };
        drop(state.up.try_send(from_worker::Message::Heartbeat(heartbeat)));
        tokio::time::sleep(PAUSE).await;
    }
}
