//! Backs up the contents of a claim, between the hooks of the pods that use it.

use super::State;
use super::calls::call;
use crate::assigned::paths;
use anyhow::{Context, Result, bail};
use disks::Store;
use disks::restic::{Data, Repository};
use objects::storage::{self, LOCAL_DRIVER};
use objects::volumes::SIZED_DRIVER;
use objects::volumes::backup::{AFTER, BEFORE, CONTAINER};
use objects::volumes::protocol::{Call, Job, Outcome};
use objects::{Value, ValueExt};
use parking_lot::Mutex;
use runtime::ContainerState;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

const HOOK_MAX: Duration = Duration::from_secs(300);
/// Each restic process can use all cores and some hundred MiB.
static SLOTS: Semaphore = Semaphore::const_new(4);
/// A hook or a repository can be slow on purpose, so a namespace gets one slot.
static TURNS: Mutex<BTreeMap<String, Weak<Semaphore>>> = Mutex::new(BTreeMap::new());

fn turn_of(namespace: &str) -> Arc<Semaphore> {
    let mut turns = TURNS.lock();
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(1)));
    turns.insert(namespace.into(), Arc::downgrade(&turn));
    turn
}

/// Has a file `CLAIM_UID.POD_UID` from before a pod's first hook until after its second.
fn owed_dir(state: &State) -> PathBuf {
    state.options.dir.join("backup-hooks")
}

pub(super) async fn repository(state: &State, job: &Job) -> Result<Repository> {
    let credentials = call(state, Call::Credentials(job.clone())).await.map_err(anyhow::Error::msg)?;
    Repository::open(credentials, &state.options.dir.join("restic")).await
}

/// A JSON list is a command, and any other text is a shell script.
fn command(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| vec!["sh".into(), "-c".into(), text.into()])
}

fn running_container(state: &State, pod: &Value) -> Option<String> {
    let name = pod.annotation(CONTAINER).or(pod.items("spec.containers").first()?.at("name").as_str())?;
    let worlds = state.worlds.borrow();
    let mut containers =
        worlds.iter().filter(|one| one.uid == pod.text("metadata.uid")).flat_map(|one| &one.containers);
    containers
        .find(|one| one.name == name && matches!(one.state, ContainerState::Running { .. }))
        .map(|one| one.id.clone())
}

async fn hook(state: &State, pod: &Value, annotation: &str) -> Result<()> {
    let Some(text) = pod.annotation(annotation) else { return Ok(()) };
    let what = format!("{annotation} of pod {}", pod.text("metadata.name"));
    let id = running_container(state, pod).with_context(|| format!("{what}: its container is not running"))?;
    let ran = state.options.runtime.exec_sync(&id, &command(text), HOOK_MAX).await.context(what.clone())?;
    if ran.code != 0 {
        bail!("{what} exited with {}: {}", ran.code, String::from_utf8_lossy(&ran.output).trim());
    }
    Ok(())
}

/// Runs the second hooks whose files start with `prefix`. A failure is an event on the pod.
async fn run_owed(state: &State, prefix: &str) {
    for entry in Vec::from_iter(std::fs::read_dir(owed_dir(state)).into_iter().flatten().flatten()) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((_, uid)) = name.split_once('.').filter(|(claim, _)| claim.starts_with(prefix)) else { continue };
        let pod = state.pods.lock().get(uid).map(|assignment| assignment.borrow().pod.clone());
        if let Some(pod) = pod
            && let Err(error) = hook(state, &pod, AFTER).await
        {
            state.events.about_pod(&pod, ("Warning", "BackupHookFailed", &format!("{error:#}")), "");
        }
        drop(std::fs::remove_file(entry.path()));
    }
}

/// For the backups that an earlier worker process did not finish.
pub(super) async fn run_owed_hooks(state: &State) {
    run_owed(state, "").await;
}

/// The running pods that use a claim, each with the path of its volume.
fn users(state: &State, namespace: &str, claim: &str) -> Vec<(Value, PathBuf)> {
    let user = |assignment: &watch::Sender<crate::Assignment>| {
        let pod = &assignment.borrow().pod;
        let used = storage::claims_of(pod)
            .into_iter()
            .find(|used| used.claim.namespace == namespace && used.claim.name == claim)?;
        let path = paths::volumes_dir(&state.options.dir).join(pod.text("metadata.uid")).join(used.volume);
        if pod.text("status.phase") == "Running" { Some((pod.clone(), path)) } else { None }
    };
    state.pods.lock().values().filter_map(user).collect()
}

fn scratch_name(job: &Job) -> String {
    format!("backup-{}", job.subject.3)
}

pub(super) async fn clean_up(state: &State, job: &Job) {
    run_owed(state, &job.subject.3).await;
    if let Err(error) = Store::in_data_dir(&state.options.dir).remove_scratch(&scratch_name(job)).await {
        tracing::warn!(%error, "cannot remove the copy that a backup has read");
    }
}

/// The caller must call `clean_up`, however this ends.
pub(super) async fn run(state: &State, job: &Job, keep: u32, progress: &watch::Sender<u8>) -> Result<Outcome> {
    let ((_, namespace, claim, uid), store) = (&job.subject, Store::in_data_dir(&state.options.dir));
    let _turn = turn_of(namespace).acquire_owned().await?;
    let (_slot, repository) = (SLOTS.acquire().await?, repository(state, job).await?);
    while !repository.exists().await? {
        if !call::<bool>(state, Call::MayCreateRepository(job.clone())).await.map_err(anyhow::Error::msg)? {
            tokio::time::sleep(Duration::from_secs(2)).await;
        } else if !repository.exists().await? {
            repository.create().await?;
            break;
        }
    }
    let users = users(state, namespace, claim);
    for (pod, _) in &users {
        tokio::fs::create_dir_all(owed_dir(state)).await?;
        tokio::fs::write(owed_dir(state).join(format!("{uid}.{}", pod.text("metadata.uid"))), "").await?;
        hook(state, pod, BEFORE).await?;
    }
    let data = match job.driver.as_str() {
        SIZED_DRIVER => {
            let copy = super::copies::take(state, &job.handle, &store.scratch(&scratch_name(job)).await?).await?;
            run_owed(state, uid).await;
            copy.data()
        }
        LOCAL_DRIVER => Data::Directory(store.path(&job.handle, "")?),
        _ => Data::Directory(users.first().context("no running pod on this node uses the claim")?.1.clone()),
    };
    let name = format!("{namespace}/{claim}");
    let mut outcome =
        repository.back_up(&name, &data, &|percent| progress.send_modify(|known| *known = percent)).await?;
    clean_up(state, job).await;
    if let Err(error) = repository.keep_last(&name, keep).await {
        outcome.warning += &format!("Older backups were not deleted: {error:#}");
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_waits_only_for_itself() {
        let held = turn_of("slow").try_acquire_owned().unwrap();
        assert!(turn_of("slow").try_acquire().is_err() && turn_of("other").try_acquire().is_ok());
        drop(held);
        assert!(turn_of("slow").try_acquire().is_ok());
    }

    #[test]
    fn a_hook_is_a_list_or_a_script() {
        assert_eq!(command(r#"["psql", "-c", "CHECKPOINT"]"#), ["psql", "-c", "CHECKPOINT"]);
        assert_eq!(command("[ -f a ] && sync"), ["sh", "-c", "[ -f a ] && sync"]);
    }
}
