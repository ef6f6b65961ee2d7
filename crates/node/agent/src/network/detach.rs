//! Waits until a pod that is about to be stopped receives no new connections through its Services.

use super::State;
use protos::dispatch as pb;
use protos::dispatch::from_worker;
use std::net::IpAddr;
use std::time::Duration;

/// For the requests that reached the pod just before the last worker removed it.
const DRAIN: Duration = Duration::from_millis(300);
/// A barrier is lost if its session ends, so it is requested again.
const REQUEST_AGAIN: Duration = Duration::from_millis(500);

/// Returns once every Ready worker has removed these addresses. The caller bounds the wait.
pub(crate) async fn wait(state: &State, namespace: &str, addresses: &[IpAddr]) {
    let mut updates = state.network_requests.subscribe();
    let revision = loop {
        {
            let feed = state.feed.lock();
            if !feed.cluster.routes_to(namespace, addresses) {
                break feed.revision;
            }
        }
        drop(updates.changed().await);
    };
    let mut passed = state.barrier_passed.subscribe();
    loop {
        drop(state.up.try_send(from_worker::Message::Barrier(pb::Barrier { revision })));
        let waited = tokio::time::timeout(REQUEST_AGAIN, passed.wait_for(|passed| *passed >= revision));
        if waited.await.is_ok() {
            break;
        }
    }
    tokio::time::sleep(DRAIN).await;
}
