//! Makes a release: records it, performs its plan, and returns to the previous release if that fails.

use crate::apply::Executor;
use crate::args::Rollout;
use crate::baseline::{self, RollbackTarget};
use crate::check::{self, Findings};
use crate::kind::Kind;
use crate::lock::{Lock, Lost};
use crate::object::{LiveState, path};
use crate::origin::Origin;
use crate::plan::{Plan, Step};
use crate::project::{Project, Snapshot};
use crate::release::{Action, History, Release, ReleaseSpec, ReleaseState};
use crate::render::DesiredState;
use crate::rollback::{Failure, Rollback};
use crate::setup::Setup;
use crate::{index, ports, quota, retention, traces, urls, warn};
use anyhow::{Context, Result, anyhow, ensure};
use cli_support::eprintln;
use cli_support::text::printable;
use inventory::resource;
use std::collections::BTreeSet;

/// A release that is planned.
pub(crate) struct PlannedRelease {
    pub(crate) action: Action,
    pub(crate) origin: Option<Origin>,
    pub(crate) setup: Setup,
    pub(crate) wanted: DesiredState,
    pub(crate) plan: Plan,
    /// The images that this run pushes.
    pub(crate) pushed: BTreeSet<oci::Image>,
}

/// The state of a project when a command has got its lock.
pub(crate) struct Transaction<'a> {
    pub(crate) project: &'a Project,
    pub(crate) rollout: Rollout,
    pub(crate) user: String,
    pub(crate) snapshot: Snapshot,
    pub(crate) history: History,
}

pub(crate) fn reject(obstacles: &[String], hide: impl Fn(&str) -> String) -> Result<()> {
    let lines = Vec::from_iter(obstacles.iter().map(|line| printable(&hide(line))));
    ensure!(lines.is_empty(), "the project cannot be deployed:\n  {}", lines.join("\n  "));
    Ok(())
}

/// Runs `work` with the project's lock.
pub(crate) async fn locked<T>(
    project: &Project,
    rollout: Rollout,
    work: impl AsyncFnOnce(Transaction<'_>, &Lock<'_>) -> Result<T>,
) -> Result<T> {
    let user = project.cluster.user().await;
    let lock = Lock::take(project, &user, rollout.timeout).await.context("nothing was changed")?;
    lock.during(async { work(Transaction::read(project, rollout, user).await?, &lock).await }).await
}

impl<'a> Transaction<'a> {
    pub(crate) async fn read(project: &'a Project, rollout: Rollout, user: String) -> Result<Transaction<'a>> {
        let snapshot = project.snapshot().await?;
        let history = History::of(project.live(&snapshot.objects))?;
        Ok(Transaction { project, rollout, user, snapshot, history })
    }

    pub(crate) fn live(&self) -> LiveState<'_> {
        self.project.live(&self.snapshot.objects)
    }

    /// Hides the values of all variables that the project has or has had.
    pub(crate) fn hider(&self, contents: &ReleaseSpec) -> impl Fn(&str) -> String + use<> {
        let mut all = Vec::from_iter(self.history.0.iter().map(|release| release.contents.variables.clone()));
        all.push(contents.variables.clone());
        all.dedup();
        move |text| all.iter().rev().fold(text.to_string(), |text, variables| variables.hide(&text))
    }

    fn next_release(&self, action: Action, origin: Option<Origin>, contents: ReleaseSpec) -> Release {
        let (number, time, user) = (self.history.next_number(), cli_support::now().rfc3339(), self.user.clone());
        Release {
            number,
            action,
            state: ReleaseState::Pending,
            time,
            user,
            origin,
            setup: Setup::of(&self.history),
            contents,
        }
    }

    /// `obstacles` are the caller's own, and `findings` those of earlier checks.
    pub(crate) async fn check(
        &self,
        change: &PlannedRelease,
        mut obstacles: Vec<String>,
        mut findings: Findings,
    ) -> Result<()> {
        let (live, hide) = (self.live(), self.hider(&change.wanted.contents));
        obstacles.extend(change.plan.obstacles.iter().cloned());
        reject(&obstacles, &hide)?;
        if !change.plan.is_empty() {
            let record = self
                .next_release(change.action, None, change.wanted.contents.clone())
                .secret(live.project, live.namespace)?;
            findings.failures.extend(ports::conflicts(&change.wanted, live, self.snapshot.pool));
            findings.failures.extend(quota::excesses(&change.plan, &record, live));
        }
        if findings.failures.is_empty() || self.rollout.no_check {
            let found = check::plan(self.project, live, &change.plan, &change.pushed).await?;
            findings.warnings.extend(found.warnings);
            findings.failures.extend(found.failures);
        }
        if self.rollout.no_check {
            findings.warnings.append(&mut findings.failures);
        }
        findings.warnings.iter().for_each(|warning| warn(&hide(warning)));
        reject(&findings.failures, &hide)
    }

    /// Creates or replaces a record.
    async fn save(&mut self, lock: &Lock<'_>, release: Release) -> Result<()> {
        lock.require().await?;
        let (cluster, secret) = (&self.project.cluster, release.secret(&self.project.name, &self.project.namespace)?);
        let is_known = self.history.0.iter().any(|other| other.number == release.number);
        let saved = if is_known {
            cluster.rest.merge(&path(&secret), &secret).await
        } else {
            cluster.create(&resource("Secret").path(&self.project.namespace, ""), &secret).await
        };
        saved.with_context(|| format!("cannot record release {}", release.number))?;
        self.history.0.retain(|other| other.number != release.number);
        self.history.0.push(release);
        self.history.0.sort_by_key(|release| release.number);
        index::write(self.project, &self.history).await;
        Ok(())
    }

    /// Records what runs, unless a release has it. Returns the number of that release.
    async fn save_baseline(&mut self, lock: &Lock<'_>, baseline: &RollbackTarget) -> Result<u32> {
        let Some(action) = baseline.action() else { return baseline.number.context("a baseline has no release") };
        let origin =
            self.history.succeeded().next().or(self.history.intended()).and_then(|release| release.origin.clone());
        let release =
            Release { state: ReleaseState::Succeeded, ..self.next_release(action, origin, baseline.contents.clone()) };
        let number = release.number;
        self.save(lock, release).await.map(|()| number)
    }

    /// Returns the lines for the user.
    async fn roll_back(
        &mut self,
        executor: &Executor<'_>,
        failed: &Release,
        number: u32,
        to: &ReleaseSpec,
        change: &PlannedRelease,
    ) -> Result<Vec<String>> {
        eprintln!("Release {} failed. Rolling back to release {number}.", failed.number);
        let after = self.project.snapshot().await?;
        executor.first_starts.note(&after.objects, &self.project.namespace);
        let failure = Failure {
            wanted: &change.wanted,
            before: self.live(),
            history: &self.history,
            after: self.project.live(&after.objects),
            to,
            number,
        };
        let harmless = traces::harmless(executor, &failure.suspects()).await;
        let now = self.project.snapshot().await?;
        let rollback = Rollback::of(&failure, &harmless, self.project.live(&now.objects), now.ca);
        reject(&rollback.plan.obstacles, executor.hide)?;
        executor.run(&rollback.plan.steps).await?;
        // Without this record, the failed release must stay open, so that `balsa app rollback` completes the return.
        self.save_baseline(executor.lock, &rollback.baseline).await?;
        // The variables stay, so that their values are hidden in later output.
        let contents = ReleaseSpec { variables: failed.contents.variables.clone(), ..ReleaseSpec::default() };
        self.save(executor.lock, Release { state: ReleaseState::RolledBack, contents, ..failed.clone() }).await?;
        retention::reset_tags(executor, &change.pushed, &rollback.baseline.contents).await;
        Ok(rollback.report(failed.number))
    }

    /// Records the failure, and adds to it what has become of the project.
    async fn fail(
        &mut self,
        executor: &Executor<'_>,
        release: Release,
        to: Option<(u32, ReleaseSpec)>,
        change: &PlannedRelease,
    ) -> Vec<String> {
        let release = Release { state: ReleaseState::Failed, ..release };
        if let Err(error) = self.save(executor.lock, release.clone()).await {
            return vec![format!("The project was not rolled back: {error:#}. The next deploy completes it.")];
        }
        match to {
            None => vec![format!("Release {} stays as it is, because there is no earlier one. `balsa app down` removes it.", release.number)],
            Some((number, _)) if self.rollout.no_rollback => {
                vec![format!("Release {} stays as it is. `balsa app rollback` returns to release {number}.", release.number)]
            }
            Some((number, contents)) => self.roll_back(executor, &release, number, &contents, change).await.unwrap_or_else(|error| {
                vec![format!("The rollback to release {number} failed too: {error:#}\nSee `balsa app ps`, and repeat it with `balsa app rollback`.")]
            }),
        }
    }

    /// Whether the release is to be recorded although no object changes.
    fn is_news(&self, change: &PlannedRelease) -> bool {
        let wanted = &change.wanted.contents;
        self.history.intended().is_none_or(|last| {
            last.state != ReleaseState::Succeeded
                || last.origin.is_none()
                || last.setup.differs_from(&change.setup)
                || last.contents.variables != wanted.variables
                || last.contents.health_paths != wanted.health_paths
        })
    }

    async fn perform(&mut self, executor: &Executor<'_>, change: &PlannedRelease) -> Result<()> {
        let commit = change.plan.steps.iter().position(|step| matches!(step, Step::Commit)).unwrap_or(0);
        let (decisive, remains) = change.plan.steps.split_at(commit);
        if change.plan.is_empty() {
            executor.run(decisive).await.context("nothing has changed, but the project does not work")?;
            if !self.is_news(change) {
                return Ok(());
            }
        }
        let baseline = if change.plan.is_empty() {
            None
        } else {
            RollbackTarget::before(&self.history, &change.wanted, self.live())
        };
        let to = match baseline {
            Some(baseline) => Some((
                self.save_baseline(executor.lock, &baseline).await.context("nothing was changed")?,
                baseline.contents,
            )),
            None => None,
        };
        let mut release = self.next_release(change.action, change.origin.clone(), change.wanted.contents.clone());
        release.setup = change.setup.clone();
        self.save(executor.lock, release.clone()).await.context("nothing was changed")?;
        if let Err(error) = executor.run(decisive).await {
            ensure!(!error.is::<Lost>(), Lost);
            let lines = self.fail(executor, release, to.clone(), change).await;
            return Err(anyhow!("{error:#}\n\n{}", lines.join("\n")));
        }
        release.contents.lasting_jobs =
            baseline::lasting_jobs(&release.contents, self.project.live(&self.project.read(&[Kind::Job]).await?));
        let number = release.number;
        self.save(executor.lock, Release { state: ReleaseState::Succeeded, ..release }).await?;
        executor
            .run(remains)
            .await
            .with_context(|| format!("release {number} runs, but parts of the previous one are left; deploy again"))?;
        change.plan.summary(&change.wanted).iter().for_each(|line| eprintln!("{line}"));
        eprintln!("Release {number} is complete.");
        if let (Some((_, earlier)), true) = (&to, change.action != Action::Down) {
            let mut replaced = earlier.built_in_images();
            // Another repository can have a tag of the same name that is not this command's.
            let is_built = |image: &oci::Image| {
                earlier.images.values().all(|one| one.written.is_empty() || one.name.parse() != Ok(image.clone()))
            };
            replaced.retain(|image| {
                image.repository.namespace == self.project.namespace
                    && is_built(image)
                    && change.pushed.iter().all(|new| new.repository != image.repository)
            });
            retention::reset_tags(executor, &replaced, &change.wanted.contents).await;
        }
        Ok(())
    }

    /// A failure here changes nothing about the release.
    async fn tidy(&mut self, executor: &Executor<'_>) {
        let surplus = retention::surplus(&self.history, retention::RELEASES_MAX);
        if let Err(error) = retention::drop_releases(executor, &mut self.history, &surplus, false).await {
            warn(&format!("old releases were not removed: {error:#}"));
        }
    }

    async fn warn_of_lost_releases(&self) -> Result<()> {
        let cluster = self.project.read(&[Kind::Secret, Kind::Claim]).await?;
        for (number, why) in retention::unrestorable(self.project, &self.history, self.project.live(&cluster)).await? {
            warn(&format!("release {number} cannot be restored, because {why}; `balsa app prune` drops it"));
        }
        Ok(())
    }

    /// A signal stops it at once, and leaves a state that the next release completes.
    pub(crate) async fn commit(&mut self, lock: &Lock<'_>, change: &PlannedRelease) -> Result<()> {
        let hide = self.hider(&change.wanted.contents);
        let mut executor = Executor::new(self.project, lock, self.rollout.timeout, &hide);
        executor.is_verbose = self.rollout.verbose;
        let work = async {
            let result = self.perform(&executor, change).await;
            if !change.plan.is_empty() && !result.as_ref().is_err_and(|error| error.is::<Lost>()) {
                self.tidy(&executor).await;
            }
            result?;
            _ = self.warn_of_lost_releases().await;
            urls::finish(&executor, &change.plan, self.snapshot.ca).await
        };
        tokio::select! {
            result = work => return result.map_err(|error| anyhow!(hide(&format!("{error:#}")))),
            signal = cli_support::stop_signal() => signal?,
        }
        if let Some(pending) = self.history.0.last().filter(|release| release.state == ReleaseState::Pending).cloned() {
            self.save(lock, Release { state: ReleaseState::Interrupted, ..pending }).await?;
        }
        Err(anyhow!("interrupted; deploy again to complete the change, or undo it with `balsa app rollback`"))
    }
}
