//! Keeps the logs of this node's pods visible to log agents.

use super::State;
use crate::{assigned::paths, tasks};
use runtime::SandboxInfo;
use runtime::host_logs::{self, Pod};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The longest time for which the link to a removed log remains.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Limits the work while many containers start.
const PAUSE: Duration = Duration::from_millis(100);

/// If this fails, the pod's logs are stored in the data directory.
pub(crate) fn prepare(state: &State, pod: Pod) {
    let Some(host) = &state.options.logs.host_dir else { return };
    if let Err(error) = tasks::blocking(|| host_logs::create(host, pod, &paths::log_dir(&state.options.dir, pod.uid))) {
        tracing::warn!(%error, pod = pod.name, dir = %host.display(), "log agents cannot read this pod's logs");
    }
}

fn wanted(state: &State, sandboxes: &[SandboxInfo]) -> BTreeMap<String, PathBuf> {
    let mut links = BTreeMap::new();
    for sandbox in sandboxes {
        let Ok(dir) = std::fs::read_link(paths::log_dir(&state.options.dir, &sandbox.uid)) else { continue };
        let pod = Pod { namespace: &sandbox.namespace, name: &sandbox.name, uid: &sandbox.uid };
        for container in &sandbox.containers {
            let name = host_logs::link_name(pod, &container.name, paths::bare_id(&container.id));
            links.insert(name, dir.join(paths::log_file(&container.name, container.attempt)));
        }
    }
    links
}

pub(crate) async fn keep(state: &Arc<State>) {
    let Some(host) = &state.options.logs.host_dir else { return std::future::pending().await };
    let (mut worlds, mut has_failed) = (state.worlds.clone(), false);
    loop {
        let (sandboxes, own, host) = (worlds.borrow_and_update().clone(), state.clone(), host.clone());
        let linked = tasks::off_thread(move || host_logs::link(&host, wanted(&own, &sandboxes))).await;
        let error = linked.and_then(Result::err);
        if let (Some(error), false) = (&error, has_failed) {
            tracing::warn!(%error, "cannot update the links to container logs");
        }
        has_failed = error.is_some();
        tokio::time::sleep(PAUSE).await;
        drop(tokio::time::timeout(CHECK_EVERY, worlds.changed()).await);
    }
}
