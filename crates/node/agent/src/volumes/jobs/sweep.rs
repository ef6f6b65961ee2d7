//! Undoes what interrupted jobs have left, also those of feature level 4, which kept no journal.

use super::journal::{self, Entry, Journal};
use super::{Tasks, hooks, mounted, work};
use crate::tasks::{blocking, off_thread};
use crate::volumes::drivers::VolumeId;
use crate::volumes::{State, copies};
use anyhow::{Context, Result, bail};
use disks::{Scratch, Store};
use futures::StreamExt;
use objects::Event;
use objects::volumes::SIZED_DRIVER;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use volume_moves::steps::{self, Flow, Guard, Host, Step};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// After this, other jobs start although a killed process has not exited. Its own job still waits for it.
const EXIT_MAX: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(5);
const THAWS_AT_ONCE: usize = 8;

/// The guards of a job that is not running.
struct Leftover<'a> {
    state: &'a State,
    name: &'a str,
    journal: Journal,
    entry: Entry,
}

impl Leftover<'_> {
    async fn undo(&self, step: Step) -> Result<()> {
        match step {
            Step::Thaw => {
                copies::thaw_leftover(self.state, &self.entry.source.1).await?;
                copies::resume_leftovers(self.state).await
            }
            Step::RemoveScratch => {
                Store::in_data_dir(&self.state.options.dir).remove_scratch(&self.entry.scratch).await
            }
            Step::RunAfterHooks => hooks::run_after(self.state, self.name).await,
            Step::ReleaseMount => {
                mounted::release(self.state, self.name);
                Ok(())
            }
            // The credentials are not stored. The claim's next backup on this node removes the lock.
            Step::Unlock => Ok(()),
            // Its processes have exited.
            Step::CloseVolume => Store::in_data_dir(&self.state.options.dir).release_image(&self.entry.scratch).await,
            _ => bail!("{step:?} undoes nothing"),
        }
    }
}

impl Host for Leftover<'_> {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        self.undo(step).await.map(|()| Flow::Continue).map_err(|error| format!("{error:#}"))
    }

    async fn record(&mut self, guards: &[Guard]) -> Result<(), String> {
        self.entry.guards = guards.to_vec();
        self.journal.write(&self.entry).await.map_err(|error| format!("{error:#}"))
    }

    async fn take_over(&mut self) -> Result<Vec<Guard>, String> {
        self.entry = self.journal.take_over().await.map_err(|error| format!("{error:#}"))?;
        if self.journal.lock.is_some()
            && let Some(group) = work::cgroup(self.state, self.name)
        {
            blocking(|| runtime::cgroup::remove(&group));
        }
        Ok(self.entry.guards.clone())
    }
}

/// Undoes what an earlier run for the object with this UID has left. No other task may act for that object.
pub(super) async fn recover(state: &State, name: &str) -> Result<()> {
    let mut leftover =
        Leftover { state, name, journal: Journal::new(&state.options.dir, name)?, entry: Entry::default() };
    let recovered = steps::recover(&mut leftover).await;
    recovered.map_err(|failure| anyhow::Error::msg(failure.why)).context("cannot clean up after an earlier job")?;
    // Level 4 kept only these files.
    hooks::run_after(state, name).await
}

fn report(state: &State, result: Result<()>) {
    if let Err(error) = result {
        tracing::warn!("{error:#}");
        state.events.about_node(Event::warning("VolumeCleanupFailed", format!("{error:#}")));
    }
}

/// Kills the processes of an earlier worker. Returns whether there were any, and the volumes that its jobs may be reading.
fn kill_earlier(data: &Path) -> Result<(bool, BTreeMap<String, VolumeId>)> {
    let mut has_killed = Store::in_data_dir(data).kill_older_processes(&work::restic_root(data))?;
    let mut readers = BTreeMap::new();
    for name in journal::all(data)? {
        let journal = Journal::new(data, &name)?;
        if journal.lock_path().try_exists()? {
            has_killed |= disks::kill_holders(&journal.lock_path())?;
        }
        let entry = journal.read()?;
        if entry.guards.contains(&Guard::Mount) {
            readers.insert(name, entry.source);
        }
    }
    Ok((has_killed, readers))
}

async fn thaw_all(state: Arc<State>) {
    let store = Store::in_data_dir(&state.options.dir);
    let mut handles = match blocking(|| store.images()) {
        Ok(images) => BTreeSet::from_iter(images),
        Err(error) => return report(&state, Err(error).context("cannot list the volumes that may be frozen")),
    };
    handles.extend(
        state.mounts.staged().into_iter().filter(|(driver, _)| driver == SIZED_DRIVER).map(|(_, handle)| handle),
    );
    let thaw = |handle: String| {
        let state = state.clone();
        async move {
            let thawed = copies::thaw_leftover(&state, &handle).await;
            report(&state, thawed.with_context(|| format!("volume {handle} may be frozen")));
        }
    };
    futures::stream::iter(handles).for_each_concurrent(THAWS_AT_ONCE, thaw).await;
}

/// No job may start, and no volume may be unpublished, until this has returned.
pub(super) async fn at_startup(state: &Arc<State>, tasks: &mut Tasks) {
    if !state.options.can_mount {
        return state.mounts.set_readers(BTreeMap::new());
    }
    let started = tokio::time::Instant::now();
    loop {
        let data = state.options.dir.clone();
        match off_thread(move || kill_earlier(&data)).await.context("a panic").flatten() {
            Ok((true, _)) if started.elapsed() < EXIT_MAX => tokio::time::sleep(LOOK_EVERY).await,
            Ok((_, readers)) => break state.mounts.set_readers(readers),
            Err(error) => {
                report(state, Err(error.context("cannot read the journals of volume jobs")));
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    tasks.start("/thaw", "", thaw_all(state.clone()));
}

/// The names of the jobs that have files, each with its unfinished volume, and all unfinished volumes.
fn look(data: &Path) -> Result<(BTreeMap<String, String>, Vec<Scratch>)> {
    let scratches = Store::in_data_dir(data).scratches()?;
    let mut jobs = BTreeMap::from_iter(hooks::owed(data)?.into_iter().map(|(claim, _)| (claim, String::new())));
    for name in journal::all(data)? {
        let scratch = Journal::new(data, &name)?.read()?.scratch;
        jobs.insert(name, scratch);
    }
    Ok((jobs, scratches))
}

/// Starts a task for everything that no running task is responsible for.
pub(super) async fn start(state: &Arc<State>, tasks: &mut Tasks) {
    let data = state.options.dir.clone();
    let (jobs, mut scratches) = match off_thread(move || look(&data)).await.context("a panic").flatten() {
        Ok(found) => found,
        Err(error) => return report(state, Err(error.context("cannot look for the leftovers of volume jobs"))),
    };
    for (name, scratch) in &jobs {
        let (state, own) = (state.clone(), name.clone());
        tasks.start(name, scratch, async move { report(&state, recover(&state, &own).await) });
    }
    // A job that starts later gives its unfinished volume a new name.
    scratches.retain(|scratch| !tasks.running.values().chain(jobs.values()).any(|handle| *handle == scratch.handle));
    if !scratches.is_empty() {
        let state = state.clone();
        tasks.start("/scratch", "", async move {
            for scratch in scratches {
                report(&state, scratch.remove().await);
            }
        });
    }
}
