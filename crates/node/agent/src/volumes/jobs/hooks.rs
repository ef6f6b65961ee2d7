//! Runs the commands with which pods prepare for the backup of a claim, and continue after it.
//!
//! The file `backup-hooks/CLAIM_UID.POD_UID` exists from before a pod's first hook until after its second.

use crate::tasks::blocking;
use crate::volumes::State;
use anyhow::{Context, Result, bail};
use objects::views::{Pod, PodPhase};
use objects::volumes::backup::{AFTER, BEFORE, CONTAINER};
use objects::{Event, Value, ValueExt, storage};
use runtime::ContainerState;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use volume_protocol::Subject;

const HOOK_MAX: Duration = Duration::from_secs(300);

fn owed_dir(data: &Path) -> PathBuf {
    data.join("backup-hooks")
}

/// The UIDs of the claim and of the pod, for each second hook that has not run. This blocks.
pub(super) fn owed(data: &Path) -> io::Result<Vec<(String, String)>> {
    let names = super::journal::names_in(&owed_dir(data))?;
    Ok(names.iter().filter_map(|name| name.split_once('.')).map(|(claim, pod)| (claim.into(), pod.into())).collect())
}

/// A JSON list is a command, and any other text is a shell script.
fn command(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| vec!["sh".into(), "-c".into(), text.into()])
}

fn running_container(state: &State, pod: Pod) -> Option<String> {
    let name = pod.annotation(CONTAINER).or(pod.spec().containers().first()?.member("name").as_str())?;
    let worlds = state.worlds.borrow();
    let mut containers = worlds.iter().filter(|one| one.uid == pod.uid()).flat_map(|one| &one.containers);
    containers
        .find(|one| one.name == name && matches!(one.state, ContainerState::Running { .. }))
        .map(|one| one.id.clone())
}

async fn hook(state: &State, pod: Pod<'_>, annotation: &str) -> Result<()> {
    let Some(text) = pod.annotation(annotation) else { return Ok(()) };
    let what = format!("{annotation} of pod {}", pod.name());
    let id = running_container(state, pod).with_context(|| format!("{what}: its container is not running"))?;
    let ran = state.options.runtime.exec_hook(&id, &command(text), HOOK_MAX).await.context(what.clone())?;
    if ran.code != 0 {
        bail!("{what} exited with {}: {}", ran.code, String::from_utf8_lossy(&ran.output).trim());
    }
    Ok(())
}

/// The running pods that use a claim, each with its name for the volume.
pub(super) fn users(state: &State, claim: &Subject) -> Vec<(Value, String)> {
    let user = |assignment: &tokio::sync::watch::Sender<crate::Assignment>| {
        let pod = &assignment.borrow().pod;
        let mut used = storage::claims_of(Pod::of(pod)).into_iter();
        let used = used.find(|used| used.claim.namespace == claim.namespace && used.claim.name == claim.name)?;
        if Pod::of(pod).status().phase() == PodPhase::Running { Some((pod.clone(), used.volume)) } else { None }
    };
    state.pods.lock().values().filter_map(user).collect()
}

/// `others` are the claims that are copied at the same moment. Each pod's hook runs once.
pub(super) async fn run_before(state: &State, claim: &Subject, others: &[&Subject]) -> Result<()> {
    let directory = owed_dir(&state.options.dir);
    let pods = others.iter().chain([&claim]).flat_map(|claim| users(state, claim));
    for pod in BTreeMap::from_iter(pods.map(|(pod, _)| (Pod::of(&pod).uid().to_string(), pod))).into_values() {
        if pod.annotation(AFTER).is_some() {
            let path = directory.join(format!("{}.{}", claim.uid, Pod::of(&pod).uid()));
            blocking(|| std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(path, "")))?;
        }
        hook(state, Pod::of(&pod), BEFORE).await?;
    }
    Ok(())
}

/// Runs the second hooks that a claim's backup owes. The failure of one is an event on its pod.
pub(super) async fn run_after(state: &State, claim_uid: &str) -> Result<()> {
    for (_, uid) in blocking(|| owed(&state.options.dir))?.iter().filter(|(claim, _)| claim == claim_uid) {
        let pod = state.pods.lock().get(uid).map(|assignment| assignment.borrow().pod.clone());
        if let Some(pod) = pod
            && let Err(error) = hook(state, Pod::of(&pod), AFTER).await
        {
            state.events.about_pod(&pod, Event::warning("BackupHookFailed", format!("{error:#}")), "");
        }
        blocking(|| std::fs::remove_file(owed_dir(&state.options.dir).join(format!("{claim_uid}.{uid}"))))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_is_a_list_or_a_script() {
        assert_eq!(command(r#"["psql", "-c", "CHECKPOINT"]"#), ["psql", "-c", "CHECKPOINT"]);
        assert_eq!(command("[ -f a ] && sync"), ["sh", "-c", "[ -f a ] && sync"]);
    }
}
