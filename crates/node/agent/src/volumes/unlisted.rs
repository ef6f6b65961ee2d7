//! Records the volumes on this node's disk that the cluster does not have here, so that `balsa doctor` can list them.
//!
//! A retired host has such volumes when it joins again, and so can a node after the cluster was restored. Nothing deletes them.
//! The volumes that the disk lacks are reported to the masters, which mark their claims as lost.

use super::State;
use super::calls::call;
use crate::tasks::blocking;
use disks::Store;
use objects::volumes::protocol::Call;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "unlisted-volumes.json";
const CHECK_EVERY: Duration = Duration::from_secs(600);
const RETRY_AFTER: Duration = Duration::from_secs(30);

fn recorded(data: &Path) -> Vec<String> {
    std::fs::read(data.join(FILE)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// The paths of the unlisted volumes in a worker's data directory. On a retired host, those are all. This blocks.
pub fn paths(data: &Path, is_retired: bool) -> io::Result<Vec<PathBuf>> {
    let store = Store::in_data_dir(data);
    let handles = if is_retired { store.handles()? } else { recorded(data) };
    Ok(handles.iter().filter_map(|handle| store.locate(handle).ok()?).collect())
}

async fn check(state: &State) -> Result<(), String> {
    let data = &state.options.dir;
    let mut handles = blocking(|| Store::in_data_dir(data).handles()).map_err(|error| error.to_string())?;
    handles.retain(|handle| handle.starts_with("pvc-"));
    let unlisted: Vec<String> =
        if handles.is_empty() { handles } else { call(state, Call::FindUnlisted(handles)).await? };
    if unlisted == blocking(|| recorded(data)) {
        return Ok(());
    }
    let json = objects::json!(unlisted).to_string();
    blocking(|| runtime::files::replace_durably(&data.join(FILE), json)).map_err(|error| error.to_string())
}

/// Returns whether the masters have recorded that no volume is missing.
async fn report(state: &State) -> Result<bool, String> {
    // A volume exists before the masters expect it, so the disk is read after their list.
    let mut missing: Vec<String> = call(state, Call::ListExpected).await?;
    let present = blocking(|| Store::in_data_dir(&state.options.dir).handles()).map_err(|error| error.to_string())?;
    missing.retain(|handle| present.binary_search(handle).is_err());
    let is_complete = missing.is_empty();
    Ok(call::<bool>(state, Call::ReportVolumes { missing, present }).await? && is_complete)
}

/// Checks at the start of each session, and then rarely.
pub(crate) async fn keep(state: &State) {
    if !state.options.can_mount {
        return std::future::pending().await;
    }
    let (mut sessions, mut pause) = (state.volume_calls.sessions.subscribe(), RETRY_AFTER);
    loop {
        drop(tokio::time::timeout(pause, sessions.changed()).await);
        let checked = check(state).await;
        let reported = report(state).await;
        pause = if checked.is_ok() && reported == Ok(true) { CHECK_EVERY } else { RETRY_AFTER };
    }
}
