//! Finds the addresses at which this worker reaches the API, so that its pods use the same ones.
//!
//! The endpoints of the Service `kubernetes` are the masters' own addresses. At another site they lead nowhere, or to another
//! host. So the worker connects to each, and to the address of its session, which can be a public one or a load balancer's.

use super::State;
use crate::connection::candidates::learned;
use futures::future::{OptionFuture, join_all};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// In the run directory.
const FILE: &str = "masters.json";
/// For a name's lookup, and for a connection.
const WAIT_MAX: Duration = Duration::from_secs(3);
const RETRY: stdx::Backoff = stdx::Backoff::new(1_000, 300_000);

/// A restarted worker continues with it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reached {
    /// Of the last session, as `HOST:PORT`.
    pub(crate) master: Option<String>,
    pub(crate) addresses: BTreeSet<SocketAddr>,
}

impl Reached {
    pub(crate) fn load(run_dir: &Path) -> Reached {
        std::fs::read(run_dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }
}

fn endpoints(state: &State) -> BTreeSet<SocketAddr> {
    learned(&state.feed.lock().cluster).iter().filter_map(|address| address.parse().ok()).collect()
}

/// The addresses of a master that a pod could use. `None` if its name cannot be resolved.
async fn resolve(master: &str) -> Option<Vec<SocketAddr>> {
    let found = timeout(WAIT_MAX, tokio::net::lookup_host(master)).await.ok()?.ok()?;
    Some(found.filter(|address| !address.ip().is_loopback()).collect())
}

/// Returns the address if a master of this cluster responds there.
async fn probe(state: &State, address: SocketAddr) -> Option<SocketAddr> {
    timeout(WAIT_MAX, state.options.masters.connect(&address.to_string(), None)).await.ok()?.ok()?;
    Some(address)
}

async fn publish(state: &State, run_dir: &Path, reached: Reached) {
    if *state.reached.lock() == reached {
        return;
    }
    let (path, text) = (run_dir.join(FILE), objects::json!(reached).to_string());
    *state.reached.lock() = reached;
    state.update_network();
    if let Some(Err(error)) = crate::tasks::off_thread(move || runtime::files::replace(&path, text)).await {
        tracing::warn!(%error, "cannot store the addresses of the masters");
    }
}

/// Checks each address once, and those that do not respond again and again.
async fn follow(state: &State, run_dir: &Path, master: &str) {
    let (mut updates, mut addresses, mut n_rounds) = (state.network_requests.subscribe(), BTreeSet::new(), 0_u32);
    loop {
        let (listed, resolved) = (endpoints(state), resolve(master).await);
        let candidates = BTreeSet::from_iter(listed.iter().chain(resolved.iter().flatten()).copied());
        let found = join_all(candidates.difference(&addresses).map(|address| probe(state, *address))).await;
        addresses.extend(found.into_iter().flatten());
        if resolved.is_some() {
            addresses.retain(|address| candidates.contains(address));
        }
        if !addresses.is_empty() {
            publish(state, run_dir, Reached { master: Some(master.into()), addresses: addresses.clone() }).await;
        }
        n_rounds = n_rounds.saturating_add(1);
        let is_complete = resolved.is_some() && addresses == candidates;
        let retry = if is_complete { None } else { Some(sleep(Duration::from_millis(RETRY.delay_ms(n_rounds)))) };
        let changed = async {
            while endpoints(state) == listed {
                drop(updates.changed().await);
            }
        };
        tokio::select! {
            Some(()) = OptionFuture::from(retry) => {}
            () = changed => n_rounds = 0,
        }
    }
}

/// Runs as long as the worker does. The host can have moved when a session ends, so each one starts the checks again.
pub(crate) async fn keep(state: &State) {
    let Some(network) = &state.options.network else { return std::future::pending().await };
    let mut sessions = state.session.subscribe();
    loop {
        let master = sessions.borrow_and_update().clone();
        tokio::select! {
            Some(()) = OptionFuture::from(master.as_ref().map(|master| follow(state, &network.run_dir, master))) => {}
            _ = sessions.changed() => {}
        }
    }
}
