//! The steps of `balsa upgrade`. The agents hold all progress, so a second run continues where the first stopped.

use crate::members::{Cluster, Member};
use crate::pod_check::{self, Outcome};
use crate::protocol::{Action, Order, Role, Status};
use crate::{SaveBackup, Target, package};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use cli_support::println;
use cli_support::progress::Progress;
use futures::StreamExt;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A member must stay healthy for this long, which reveals a build that starts and then exits.
const SETTLE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);
/// Added to `--timeout` for the agent's own rollback, which covers an interrupted command.
const TRIAL_MARGIN_S: u64 = 60;
const QUERIES_AT_ONCE: usize = 32;
const RISE_MAX: Duration = Duration::from_secs(15);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The tarball or .deb, once for each CPU architecture in the cluster.
    #[arg(required = true)]
    package: Vec<PathBuf>,
    /// File with the packages' checksums, as `sha256sum` prints them. Defaults to SHA256SUMS in each package's directory.
    #[arg(long, value_name = "FILE")]
    checksums: Option<PathBuf>,
    /// Also save an unencrypted backup to this file first. An existing file is kept, and a new one is written beside it.
    /// Each upgraded master saves an encrypted one on its disk.
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Number of workers that are upgraded at once, after the first.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    batch: u16,
    /// Seconds in which a member must return healthy.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(5..=3_000))]
    timeout: u64,
    /// Seconds for which the first master and the first worker must stay healthy before the others follow.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(3..=500))]
    observe: u64,
    /// Leave out a worker that is down or has no agent. Can be repeated.
    #[arg(long, value_name = "NAME")]
    skip_worker: Vec<String>,
    /// Check the packages and the cluster, print the steps, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

struct Package {
    bytes: Bytes,
    digest: String,
    architecture: Option<&'static str>,
}

fn verified(path: &Path, checksums: Option<&Path>) -> Result<Package> {
    let bytes = std::fs::read(path)?;
    let list = checksums.map_or_else(|| path.with_file_name("SHA256SUMS"), Path::to_path_buf);
    let sums =
        std::fs::read_to_string(&list).with_context(|| format!("cannot read {}; pass --checksums", list.display()))?;
    let listed = package::listed_digest(&sums, &path.file_name().unwrap_or_default().to_string_lossy());
    let (listed, digest) =
        (listed.with_context(|| format!("{} does not list it", list.display()))?, package::digest(&bytes));
    ensure!(listed == digest, "its SHA-256 is {digest}, but {} lists {listed}; download it again", list.display());
    Ok(Package { architecture: package::architecture(&package::files(&bytes)?)?, bytes: bytes.into(), digest })
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

async fn statuses(cluster: &Cluster, members: Vec<Member>) -> Vec<(Member, Result<Status>)> {
    let ask = async |member: Member| {
        let status = cluster.agent_status(&member).await;
        (member, status)
    };
    futures::stream::iter(members).map(ask).buffered(QUERIES_AT_ONCE).collect().await
}

fn require_rolling_start(level: u32) -> Result<()> {
    ensure!(
        level >= state::FEATURE_LEVEL_MIN,
        "the cluster is at feature level {level}, but a rolling upgrade to this version starts from level {0}. Nothing \
         was changed. Upgrade to version 0.{0} and run `balsa upgrade finish` first, or stop every member and start this \
         version on all of them (see docs/operations/upgrading.md)",
        state::FEATURE_LEVEL_MIN
    );
    Ok(())
}

/// The members that need a package. Fails with every reason for which the upgrade cannot start.
async fn preflight<'a>(
    cluster: &Cluster,
    packages: &'a [Package],
    skipped: &[String],
) -> Result<Vec<(Member, &'a Package)>> {
    require_rolling_start(cluster.status().await?.feature_level)?;
    let mut members = cluster.members().await?;
    if let Some(name) =
        skipped.iter().find(|name| !members.iter().any(|one| one.role == Role::Worker && one.name == **name))
    {
        bail!("--skip-worker: there is no worker {name}");
    }
    let (mut due, mut problems) = (Vec::new(), Vec::new());
    // A skipped worker must work with the new masters too.
    for member in &members {
        if let Err(error) = member.require_supported() {
            problems.push(format!("\n  {member}: {error}"));
        }
    }
    members.retain(|member| member.role == Role::Master || !skipped.contains(&member.name));
    for (member, status) in statuses(cluster, members).await {
        let checked = async {
            let status =
                status.map_err(|error| anyhow::anyhow!("{error:#}; run `systemctl start balsa-upgrade` there"))?;
            let package =
                packages.iter().find(|package| package.architecture.is_none_or(|name| name == status.architecture));
            let package =
                package.with_context(|| format!("no package is for its architecture, {}", status.architecture))?;
            match &status.trial {
                None => cluster.health(&member, &status.boot_id).await?,
                Some(digest) => {
                    ensure!(*digest == package.digest, "another package is on trial; wait for its rollback")
                }
            }
            Ok((status.trial.is_some() || status.installed != package.digest).then_some(package))
        };
        match checked.await {
            Ok(package) => due.extend(package.map(|package| (member, package))),
            Err(error) => problems.push(format!("\n  {member}: {error:#}")),
        }
    }
    ensure!(
        problems.is_empty(),
        "the cluster is not ready for an upgrade, and nothing was changed:{}",
        problems.concat()
    );
    Ok(due)
}

struct Rollout<'a> {
    cluster: &'a Cluster,
    timeout: Duration,
    /// In place of `SETTLE`, for the first member of each role.
    observation: Duration,
    level: u32,
}

impl Rollout<'_> {
    async fn until_healthy(&self, member: &Member, settle: Duration) -> Result<()> {
        let (started, mut healthy_since) = (Instant::now(), None::<(Instant, String)>);
        loop {
            let checked = async {
                // Only a worker has a boot ID.
                let boot_id = if member.role == Role::Worker {
                    self.cluster.agent_status(member).await?.boot_id
                } else {
                    String::new()
                };
                self.cluster.health(member, &boot_id).await.map(|()| boot_id)
            };
            match checked.await {
                Ok(boot_id) => match &healthy_since {
                    Some((since, same)) if *same == boot_id && since.elapsed() >= settle => return Ok(()),
                    Some((_, same)) if *same == boot_id => {}
                    _ if started.elapsed() > self.timeout => bail!("it keeps restarting"),
                    _ => healthy_since = Some((Instant::now(), boot_id)),
                },
                Err(error) if started.elapsed() > self.timeout => return Err(error),
                Err(_) => healthy_since = None,
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn require_other_masters(&self, member: &Member) -> Result<()> {
        let is_other = |one: &&Member| one.role == Role::Master && one.name != member.name;
        for other in self.cluster.members().await?.iter().filter(is_other) {
            self.cluster.health(other, "").await.with_context(|| format!("{other} is not healthy"))?;
        }
        Ok(())
    }

    async fn try_package(&self, member: &Member, package: &Package, settle: Duration) -> Result<()> {
        if self.cluster.agent_status(member).await?.trial.is_none() {
            // One timeout for becoming healthy, and one for starting a pod.
            let n_timeouts = if member.role == Role::Worker { 2 } else { 1 };
            let trial_seconds = (n_timeouts * self.timeout + settle).as_secs() + TRIAL_MARGIN_S;
            self.cluster.approve(member, Some(&package.digest)).await?;
            let until_rolled_back = Duration::from_secs(trial_seconds + TRIAL_MARGIN_S);
            self.cluster.defer_evictions(member, Some(until_rolled_back)).await?;
            let order = Order { digest: package.digest.clone(), level: self.level, trial_seconds };
            self.cluster.install(member, &order, package.bytes.clone()).await?;
        }
        let healthy = self.until_healthy(member, settle).await;
        healthy.with_context(|| format!("not healthy after {} s", self.timeout.as_secs()))?;
        // If the build has meanwhile failed on another master, keeping it here would endanger the quorum.
        if member.role == Role::Master {
            self.require_other_masters(member).await?;
        } else if let Outcome::NotAdmitted(why) = pod_check::run(&self.cluster.rest, &member.name, self.timeout).await?
        {
            println!("{member}: the start of a pod is not checked: {why}");
        }
        self.cluster.act(member, Action::Commit).await.map(drop)
    }

    async fn upgrade(&self, member: &Member, package: &Package, is_first: bool) -> Result<()> {
        let (started, settle) = (Instant::now(), if is_first { self.observation } else { SETTLE });
        let result = match self.try_package(member, package, settle).await {
            Ok(()) => {
                println!("{member} is upgraded and healthy ({} s)", started.elapsed().as_secs());
                Ok(())
            }
            Err(error) => {
                let restored = async {
                    self.cluster
                        .act(member, Action::RollBack)
                        .await
                        .map(drop)
                        .and(self.until_healthy(member, SETTLE).await)
                };
                Err(match restored.await {
                    Ok(()) => anyhow::anyhow!("{member}: {error:#}. It is rolled back and healthy"),
                    Err(why) => anyhow::anyhow!("{member}: {error:#}. It is NOT healthy after the rollback: {why:#}"),
                })
            }
        };
        result.and(self.cluster.approve(member, None).await).and(self.cluster.defer_evictions(member, None).await)
    }

    /// The next master: one that is on trial, else a follower, else the leader. All others must be healthy.
    async fn next_master<'a>(&self, due: &mut Vec<(Member, &'a Package)>) -> Result<(Member, &'a Package)> {
        let leader = self.cluster.status().await?.leader;
        due.sort_by_key(|(member, _)| member.name == leader);
        let mut at = 0;
        for (i, (member, _)) in due.iter().enumerate() {
            if self.cluster.agent_status(member).await?.trial.is_some() {
                at = i;
            }
        }
        let next = due.remove(at);
        self.require_other_masters(&next.0).await?;
        Ok(next)
    }

    async fn all(&self, due: Vec<(Member, &Package)>, batch: usize) -> Result<()> {
        let (n_members, progress) = (due.len(), Progress::start("Upgrading"));
        let (mut masters, workers): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(member, _)| member.role == Role::Master);
        let mut n_done = 0;
        while !masters.is_empty() {
            let (master, package) = self.next_master(&mut masters).await?;
            n_done += 1;
            progress.step(format!("Upgrading {master} ({n_done} of {n_members})"));
            self.upgrade(&master, package, n_done == 1).await?;
        }
        // A build that fails as a worker then takes down only one.
        let (first, others) = workers.split_at(workers.len().min(1));
        for (i, batch) in first.chunks(1).chain(others.chunks(batch)).enumerate() {
            n_done += batch.len();
            progress.step(format!("Upgrading workers ({n_done} of {n_members})"));
            let results =
                futures::future::join_all(batch.iter().map(|(worker, package)| self.upgrade(worker, package, i == 0)))
                    .await;
            let failures: Vec<String> =
                results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
            ensure!(failures.is_empty(), "{}", failures.join("\n"));
        }
        Ok(())
    }
}

/// A resumed upgrade must not replace the backup from before its start.
fn backup_file(wanted: &Path) -> PathBuf {
    let dated = format!("balsa-before-upgrade-{}.backup", cli_support::now().rfc3339().replace([':', '-'], ""));
    if wanted.exists() { wanted.with_file_name(dated) } else { wanted.into() }
}

pub(crate) fn run(options: &Options, save_backup: SaveBackup) -> Result<()> {
    let load =
        |path: &PathBuf| verified(path, options.checksums.as_deref()).with_context(|| path.display().to_string());
    let packages: Vec<Package> = options.package.iter().map(load).collect::<Result<_>>()?;
    let runtime = runtime()?;
    let cluster = runtime.block_on(Cluster::open(options.target.at.access()?, options.target.port))?;
    let due = runtime.block_on(preflight(&cluster, &packages, &options.skip_worker))?;
    let level = runtime.block_on(cluster.status())?.feature_level;
    println!("The checksums match, and the cluster is healthy. Members to upgrade: {}", due.len());
    if options.dry_run {
        due.iter().for_each(|(member, _)| println!("  {member}"));
        return Ok(());
    }
    if !due.is_empty() {
        if let Some(file) = &options.backup {
            save_backup(backup_file(file), options.target.at.clone()).context("saving the backup")?;
        }
        let [timeout, observation] = [options.timeout, options.observe].map(Duration::from_secs);
        let rollout = Rollout { cluster: &cluster, timeout, observation, level };
        let upgraded = runtime.block_on(rollout.all(due, options.batch.into()));
        upgraded.context("the upgrade has stopped; the same command resumes it")?;
    }
    if !options.skip_worker.is_empty() {
        println!("All members except {} run the package, at feature level {level}.", options.skip_worker.join(", "));
        return Ok(());
    }
    println!(
        "All members run the package, at feature level {level}. To allow a higher level, run `balsa upgrade finish`."
    );
    Ok(())
}

pub(crate) fn status(target: &Target) -> Result<()> {
    runtime()?.block_on(async {
        let cluster = Cluster::open(target.at.access()?, target.port).await?;
        for (member, status) in statuses(&cluster, cluster.members().await?).await {
            let state = match status {
                Err(error) => format!("{error:#}"),
                Ok(Status { trial: Some(digest), .. }) => format!("package {digest:.12} is on trial"),
                Ok(status) => {
                    let hold = if status.holds_level { "; holds the feature level" } else { "" };
                    match status.installed.as_str() {
                        "" => format!("not installed by `balsa upgrade`{hold}"),
                        digest => format!("package {digest:.12}{hold}"),
                    }
                }
            };
            println!("{member}: {state}");
        }
        println!("feature level {}", cluster.status().await?.feature_level);
        Ok(())
    })
}

pub(crate) fn finish(target: &Target) -> Result<()> {
    runtime()?.block_on(async {
        let cluster = Cluster::open(target.at.access()?, target.port).await?;
        let before = cluster.status().await?.feature_level;
        let (mut holding, mut installed) = (Vec::new(), BTreeMap::new());
        for (member, status) in statuses(&cluster, cluster.members().await?).await {
            // A worker without an agent was skipped on purpose.
            if status.is_err() && member.role == Role::Worker {
                continue;
            }
            let status = status.with_context(|| member.to_string())?;
            ensure!(
                status.trial.is_none(),
                "{member} is still being upgraded; run `balsa upgrade PACKAGE` again first"
            );
            let (first, package) =
                installed.entry(status.architecture).or_insert_with(|| (member.to_string(), status.installed.clone()));
            ensure!(
                *package == status.installed,
                "{member} and {first} run different packages; run `balsa upgrade PACKAGE` again, or stop the agent of a \
                 worker that you leave out"
            );
            if member.role == Role::Master {
                cluster.health(&member, "").await.with_context(|| format!("{member} is not healthy"))?;
                holding.extend(status.holds_level.then_some(member));
            }
        }
        for master in &holding {
            cluster.approve(master, Some("finish")).await?;
            cluster.act(master, Action::Release).await.with_context(|| master.to_string())?;
            cluster.approve(master, None).await?;
        }
        // The masters report their levels within a second, and the leader then commits them.
        tokio::time::sleep(SETTLE).await;
        let started = Instant::now();
        loop {
            let status = cluster.status().await?;
            let lowest = status.members.iter().map(|member| member.feature_level).min().unwrap_or_default();
            if status.feature_level >= lowest {
                match status.feature_level {
                    level if level > before => println!("The feature level rose from {before} to {level}."),
                    level => println!("The feature level stays {level}, the highest that all masters support."),
                }
                return Ok(());
            }
            ensure!(started.elapsed() < RISE_MAX, "the feature level has not risen yet; check `balsa status`");
            tokio::time::sleep(POLL).await;
        }
    })
}
