//! Stops the pods when the host shuts down. `podlife::shutdown` has the rules.
//!
//! systemd stops the worker before the network, the mounts and a local master, and waits for it to exit.

use super::State;
use objects::{Event, Timestamp, Value};
use podlife::shutdown::{Halt, next_turn, priority};
use runtime::ContainerState;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(100);
const QUERY_MAX: Duration = Duration::from_secs(10);
/// After its deadline, a container gets 2 s for its signal, and must then be killed.
const KILL_MAX: Duration = Duration::from_secs(5);
/// The wait for a master to store the final statuses.
const REPORT_MAX: Duration = Duration::from_secs(3);

/// How far the shutdown is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// Pods of this priority and below are stopping.
    priority: i64,
    until: Timestamp,
}

impl Progress {
    pub(crate) fn halt(self, pod: &Value) -> Halt {
        if priority(pod) <= self.priority { Halt::Until(self.until) } else { Halt::Waiting }
    }
}

async fn is_host_stopping() -> bool {
    if std::path::Path::new(host_os::container::STOPPING).exists() {
        return true;
    }
    let mut command = tokio::process::Command::new("systemctl");
    let output = command.arg("is-system-running").stdin(Stdio::null()).kill_on_drop(true).output();
    matches!(timeout(QUERY_MAX, output).await, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}

/// The pods that have a running container.
fn running(state: &State) -> Vec<Value> {
    let worlds = state.worlds.borrow().clone();
    let runs = |state: &ContainerState| matches!(state, ContainerState::Running { .. });
    let active = worlds.iter().filter(|sandbox| sandbox.containers.iter().any(|container| runs(&container.state)));
    let (uids, pods): (BTreeSet<&String>, _) = (active.map(|sandbox| &sandbox.uid).collect(), state.pods.lock());
    uids.into_iter().filter_map(|uid| Some(pods.get(uid)?.borrow().pod.clone())).collect()
}

async fn wait(limit: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    while !is_done() && Instant::now() < deadline {
        sleep(POLL).await;
    }
}

/// Returns at once if only the worker is stopping.
pub(crate) async fn stop_pods_if_host_stops(state: &State, connection: &crate::connection::State) {
    let total_s = i64::from(state.options.host.shutdown_seconds);
    if total_s == 0 || !is_host_stopping().await {
        return;
    }
    tracing::info!(seconds = total_s, "the host is shutting down; stopping all pods");
    state.events.about_node(Event::normal("Shutdown", "The host is shutting down; stopping all pods"));
    let (started, mut done) = (Instant::now(), None);
    loop {
        let left_s = (total_s - started.elapsed().as_secs() as i64).max(0);
        let pods = running(state);
        let Some(turn) = next_turn(pods.iter().filter(|pod| Some(priority(pod)) > done), left_s) else { break };
        state.shutdown.send_replace(Some(Progress {
            priority: turn.priority,
            until: state.options.now().plus_secs(turn.seconds),
        }));
        // A turn that cannot end, as on a dead NFS mount, must not delay the others beyond the total.
        let limit = Duration::from_secs(turn.seconds.unsigned_abs()) + if left_s > 0 { KILL_MAX } else { POLL };
        wait(limit, || running(state).iter().all(|pod| priority(pod) > turn.priority)).await;
        done = Some(turn.priority);
    }
    state.shutdown.send_replace(Some(Progress { priority: i64::MAX, until: state.options.now() }));
    wait(KILL_MAX, || state.worlds.borrow().iter().all(|sandbox| !sandbox.ready)).await;
    sleep(POLL).await;
    wait(REPORT_MAX, || connection.unacked.lock().is_empty()).await;
    tracing::info!(n_running = running(state).len(), "finished stopping pods");
}
