//! `balsa chaos`: harms a cluster as a scenario and a seed say, while clients use it, and judges what they
//! were told. docs/operations/chaos.md is its manual; what is decided is decided in the `chaos` crate.

// `println!` and `eprintln!` that do not panic when the reader closes the pipe.
#[macro_use]
extern crate cli_support;

mod accidents;
mod alarms;
mod api;
mod application;
mod bits;
pub mod census;
mod clients;
mod commands;
mod faults;
mod folder;
mod memory;
mod pod_faults;
mod probes;
mod sources;
mod target;
mod tasks;
mod tenant;
mod watchers;
mod world;

use anyhow::{Context, Result, bail};
use chaos::lines::{Run, WriteEnd};
use chaos::scenario::LEAKS;
use chaos::{Planned, Report, Scenario, Verdict, schedule};
use clap::Subcommand;
use cli_support::kubeconfig;
use cli_support::output::Format;
use commands::Commands;
use dev_cluster::Cluster;
use faults::Faults;
use folder::Folder;
use probes::Prober;
use std::fs::{File, TryLockError};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use stdx::Rng;
use target::Target;
use tasks::Shell;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use watchers::Watchers;
use world::{Master, NAMESPACE, World, until_nothing};

/// MiB of a master's disk in a cluster that is made for a scenario with faults of disks.
const DISK_MIB: u64 = 512;
/// A cluster that is not whole by then is not harmed: what comes of it would not be the faults'.
const WHOLE_AT_FIRST_MAX: Duration = Duration::from_secs(20);
/// And for the Deployment, whose image may have to be pulled.
const DEPLOYED_MAX: Duration = Duration::from_secs(120);

#[derive(Subcommand)]
#[command(after_help = "Examples:
  balsa chaos run cluster-configs/chaos/leader-kill.yaml --report out
  balsa chaos check out")]
pub enum Verb {
    /// Run a fault-injection scenario and check the recorded history.
    ///
    /// Without --dir or --kubeconfig, a temporary development cluster is created and removed afterward.
    ///
    /// Ctrl-C stops the run early. The command reverts all faults, removes what it created and checks the history
    /// recorded so far.
    ///
    /// Exit codes: 0 clean, 1 an invariant was violated, 2 inconclusive.
    #[command(after_help = "Examples:
  # Run on a temporary development cluster
  balsa chaos run cluster-configs/chaos/leader-kill.yaml --report out

  # Repeat a fault schedule on an existing development cluster
  balsa chaos run scenario.yaml --seed 7 --dir ./cluster --report out

  # Run on your own hosts
  balsa chaos run scenario.yaml --kubeconfig admin.kubeconfig \\
    --commands commands.yaml --allow-production --report out")]
    Run {
        /// Scenario file (YAML). See docs/operations/chaos.md for the fields and cluster-configs/chaos for examples.
        scenario: PathBuf,
        /// Seed that determines the fault schedule. By default, a random seed is chosen and printed.
        #[arg(long)]
        seed: Option<u64>,
        /// Directory to write the report to. It must not already contain a report.
        #[arg(long)]
        report: PathBuf,
        /// Directory of an existing development cluster to inject faults into.
        #[arg(long)]
        dir: Option<PathBuf>,
        /// Administrator kubeconfig of a cluster on your own hosts. Requires --commands and --allow-production.
        #[arg(long, requires = "commands", conflicts_with = "dir")]
        kubeconfig: Option<PathBuf>,
        /// YAML file with the shell commands that inject and revert faults on your own hosts. See docs/operations/chaos.md.
        #[arg(long, requires = "kubeconfig", conflicts_with = "dir")]
        commands: Option<PathBuf>,
        /// Allow injecting faults into a cluster that is not a development cluster.
        #[arg(long, conflicts_with = "dir")]
        allow_production: bool,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Check a saved report again.
    ///
    /// Exit codes: 0 clean, 1 an invariant was violated, 2 inconclusive.
    #[command(after_help = "Examples:\n  balsa chaos check out\n  balsa chaos check out -o json")]
    Check {
        /// Report directory written by `balsa chaos run`.
        report: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

/// Returns the exit code.
pub fn run(verb: Verb) -> Result<u8> {
    match verb {
        Verb::Check { report, output } => Ok(judged(&report, output)?.exit_code()),
        Verb::Run { scenario, seed, report, dir, kubeconfig, commands, allow_production, output } => {
            let plan = Plan::read(&scenario, seed)?;
            let removed = match (kubeconfig, commands) {
                (Some(kubeconfig), Some(commands)) => {
                    if !allow_production {
                        bail!(
                            "the target is not a development cluster; pass --allow-production to inject faults into it"
                        );
                    }
                    let access = kubeconfig::read(&kubeconfig)?;
                    let members = world::members(&access)?;
                    let addresses = members.masters.into_iter().chain(members.workers).collect();
                    plan.on(Target::Machines(Commands::read(&commands)?, addresses), &kubeconfig, &report)?;
                    Ok(())
                }
                _ if allow_production => {
                    bail!(
                        "--allow-production applies only to a cluster on your own hosts; pass --kubeconfig and \
                         --commands"
                    )
                }
                _ => match dir {
                    Some(dir) => {
                        plan.on_dev(&dir, &report)?;
                        Ok(())
                    }
                    None => plan.on_one_of_its_own(&report)?,
                },
            };
            let verdict = judged(&report, output);
            // Told last, so that it is seen, and also when there is no verdict.
            if let Err(error) = &removed {
                eprintln!("error: {error:#}");
            }
            Ok(exit_code(verdict?, removed.is_ok()))
        }
    }
}

/// A run that leaves its cluster behind is not clean.
fn exit_code(verdict: Verdict, is_removed: bool) -> u8 {
    match (verdict, is_removed) {
        (Verdict::Clean, false) => Verdict::Inconclusive.exit_code(),
        (verdict, _) => verdict.exit_code(),
    }
}

/// Judges a report and shows it.
fn judged(report: &Path, output: Format) -> Result<Verdict> {
    let report = Folder::open(report).judge()?;
    show(&report, output)?;
    Ok(report.verdict)
}

fn show(report: &Report, output: Format) -> Result<()> {
    match output {
        Format::Json => println!("{}", serde_json::to_string_pretty(report)?),
        Format::Text => cli_support::output::print(format_args!("{}", report.text())),
    }
    Ok(())
}

struct Plan {
    scenario: Scenario,
    path: PathBuf,
    text: String,
    seed: u64,
    planned: Vec<Planned>,
    manifests: Vec<objects::Value>,
    probers: Vec<Arc<Prober>>,
    runtime: Runtime,
    /// True once the run is to end early.
    stop: Arc<watch::Sender<bool>>,
}

/// What a run acts through, besides the API.
struct Stage {
    target: Arc<Target>,
    reach: tenant::Reach,
    shell: Shell,
}

/// `balsa dev …`, whose words go to standard error: standard output is the report's. It has a process group of its
/// own: a Ctrl-C is for the run, which ends what it has begun.
fn of_dev(words: &[&str], dir: &Path) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("dev").args(words).arg("--dir").arg(dir).stdin(Stdio::null()).stdout(std::io::stderr());
    let status = command.process_group(0).status()?;
    if !status.success() {
        bail!("balsa dev {} failed ({status})", words.join(" "));
    }
    Ok(())
}

/// Held until it is dropped: of two runs on one cluster each would take the other's victims for members that ended by
/// themselves.
fn harmed_by_one(dir: &Path) -> Result<File> {
    let path = dir.join("chaos.lock");
    let file = File::create(&path).with_context(|| format!("creating {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!("another `balsa chaos run` is using the cluster in {}; try again after it finishes", dir.display())
        }
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("locking {}", path.display())),
    }
}

fn check_selector(field: &str, selector: Option<&str>) -> Result<()> {
    let parsed = objects::selector::Selector::parse(selector.unwrap_or_default());
    parsed.map(drop).map_err(|why| anyhow::anyhow!("{field}: {why}"))
}

impl Plan {
    /// Refuses what can never be done, and from now on takes a Ctrl-C for the wish to end.
    fn read(path: &Path, seed: Option<u64>) -> Result<Plan> {
        let told = |why: String| anyhow::anyhow!("{}: {why}", path.display());
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        let scenario = Scenario::parse(&text).map_err(told)?;
        let seed = seed.unwrap_or_else(cli_support::seed);
        let planned = schedule::plan(&scenario, seed);
        for rule in schedule::never_come(&scenario, &planned).map_err(told)? {
            eprintln!("{rule}");
        }
        let application = scenario.application.clone().unwrap_or_default();
        let beside = |file: &PathBuf| path.parent().unwrap_or(Path::new("")).join(file);
        let manifests = cli_support::manifests::read(&application.manifests.iter().map(beside).collect::<Vec<_>>());
        let manifests = manifests.context("application.manifests")?;
        for (i, rule) in scenario.faults.iter().enumerate() {
            check_selector(&format!("faults[{i}].selector"), rule.selector.as_deref())?;
            check_selector(&format!("faults[{i}].except"), rule.except.as_deref())?;
        }
        for (i, probe) in application.probes.iter().enumerate() {
            check_selector(&format!("application.probes[{i}].from"), probe.from.as_deref())?;
            check_selector(&format!("application.probes[{i}].via"), probe.via.as_deref())?;
        }
        let prober =
            |(i, probe)| Prober::new(probe).map(Arc::new).with_context(|| format!("application.probes[{i}].url"));
        let probers = application.probes.iter().enumerate().map(prober).collect::<Result<_>>()?;
        let runtime = cli_support::multi_thread("chaos", 2)?;
        let stop = until_interrupted(&runtime)?;
        Ok(Plan { scenario, path: path.into(), text, seed, planned, manifests, probers, runtime, stop })
    }

    fn on_dev(&self, dir: &Path, report: &Path) -> Result<()> {
        let cluster = Cluster::open(dir)?;
        let _alone = harmed_by_one(dir)?;
        for image in self.scenario.application.iter().flat_map(|application| &application.images) {
            let added = image.add.iter().flat_map(|path| ["--add", path]);
            of_dev(&["image", &image.name, &image.program].into_iter().chain(added).collect::<Vec<_>>(), dir)?;
        }
        self.on(Target::Dev(cluster), &dir.join("kubeconfig"), report)
    }

    /// Makes a cluster, and removes it whatever comes of the run. Returns whether it could be removed.
    fn on_one_of_its_own(&self, report: &Path) -> Result<Result<()>> {
        let spec = &self.scenario.cluster;
        let named = |role: &str, n: usize| (1..=n).map(|i| format!("{role}-{i}")).collect::<Vec<String>>();
        self.check_names(&named("master", spec.masters), &named("worker", spec.workers))?;
        target::check_disks(&self.scenario)?;
        dev_cluster::check_new(spec.masters, spec.workers)
            .map_err(|(role, why)| anyhow::anyhow!("cluster.{role}: {why}"))?;
        if let Some(i) = self.scenario.faults.iter().position(|rule| rule.fault.is_of_hosts()) {
            dev_cluster::can_have_hosts().with_context(|| {
                let name = self.scenario.faults[i].fault.name();
                format!("faults[{i}]: a {name} fault requires a separate network namespace for each member")
            })?;
        }
        let folder = Folder::create(report)?;
        let (masters, workers, disk) = (spec.masters.to_string(), spec.workers.to_string(), DISK_MIB.to_string());
        let is_encrypted = spec.encrypted || self.scenario.faults.iter().any(|rule| rule.fault.is_of_tunnels());
        let has_setup = self.scenario.application.as_ref().is_some_and(|application| application.setup.is_some());
        let needs_containers = !self.manifests.is_empty() || has_setup || is_encrypted || self.scenario.names(LEAKS);
        let runtime = if needs_containers { "containerd" } else { "process" };
        let mut words = vec!["up", "--masters", &masters, "--workers", &workers, "--runtime", runtime];
        words.extend(["--profile", spec.profile.name()]);
        words.extend(is_encrypted.then_some("--encrypt-network"));
        words.extend(spec.shared_hosts.then_some("--shared-hosts"));
        if self.scenario.faults.iter().any(|rule| rule.fault.needs_disk()) {
            words.extend(["--master-disk", &disk]);
        }
        // New, and nobody else's: who is root here runs and mounts what lies in it.
        // On a disk: /tmp may be memory, where a sync costs nothing.
        let on_disk = || Some(PathBuf::from("/var/tmp")).filter(|dir| dir.exists());
        let parent = std::env::var_os("TMPDIR").map(PathBuf::from).or_else(on_disk).unwrap_or_else(std::env::temp_dir);
        let made = tempfile::Builder::new().prefix("balsa-chaos-").tempdir_in(parent);
        let made = made.context("creating a directory for the cluster")?;
        let down = format!("balsa dev down --dir {}", made.path().display());
        folder.stands("the cluster of the run", &down)?;
        let dir = made.keep();
        // An `up` is not cut short: what it has not written down, no `down` finds.
        let ran = of_dev(&words, &dir).and_then(|()| self.on_dev(&dir, report));
        let removed = of_dev(&["down"], &dir)
            .with_context(|| format!("the cluster in {} may still exist; remove it with `{down}`", dir.display()))
            .and_then(|()| folder.stands_nothing());
        match (ran, removed) {
            (Ok(()), removed) => Ok(removed),
            (Err(error), Ok(())) => Err(error),
            (Err(error), Err(and)) => Err(error.context(format!("cleanup also failed ({and:#}) after this error"))),
        }
    }

    fn check_names(&self, masters: &[String], workers: &[String]) -> Result<()> {
        schedule::check_names(&self.scenario, masters, workers).map_err(anyhow::Error::msg)
    }

    /// The run itself; its files are complete when this returns, also after Ctrl-C.
    fn on(&self, target: Target, kubeconfig: &Path, report: &Path) -> Result<()> {
        if *self.stop.borrow() {
            bail!("interrupted before the scenario started");
        }
        let access = kubeconfig::read(kubeconfig)?;
        let members = world::members(&access)?;
        let names: Vec<String> = members.masters.keys().cloned().collect();
        let workers: Vec<String> = members.workers.into_keys().collect();
        let spec = &self.scenario.cluster;
        if names.len() < spec.masters || workers.len() < spec.workers {
            bail!(
                "cluster: the scenario requires {} masters and {} workers, but the cluster has {} and {}",
                spec.masters,
                spec.workers,
                names.len(),
                workers.len()
            );
        }
        self.check_names(&names, &workers)?;
        target.check(&self.scenario, &names)?;
        if !target.sees_for_itself() && self.scenario.application.as_ref().is_some_and(|one| !one.images.is_empty()) {
            bail!("application.images: requires a development cluster; push the images to a registry instead");
        }
        let folder = Folder::create(report)?;
        let recorder = folder.begin(&self.text, &self.planned, self.stop.clone())?;
        let connected = members.masters.iter().map(|(name, address)| Master::new(name, address, &access));
        let entered = self.runtime.enter();
        let masters = connected.collect::<Result<Vec<Master>>>()?;
        drop(entered);
        let mut run = Run {
            seed: self.seed,
            version: env!("CARGO_PKG_VERSION").into(),
            started: cli_support::now().rfc3339(),
            masters: names,
            workers: workers.clone(),
            ends_unseen: !target.sees_for_itself(),
            ..Run::default()
        };
        // What clients draw need not be told again: only faults are fixed by the seed.
        let rng = Rng::new(cli_support::seed());
        let kubectl = format!("kubectl --kubeconfig {}", std::path::absolute(kubeconfig)?.display());
        let world = Arc::new(World::new(self.scenario.clone(), recorder, masters, workers, kubectl.clone(), rng));
        eprintln!("seed {}: {} faults planned", self.seed, self.planned.len());
        let mut reach = tenant::Reach {
            ca: access.ca.clone(),
            addresses: members.masters.values().cloned().collect(),
            process_ids: Default::default(),
        };
        if let Target::Dev(cluster) = &target {
            reach
                .process_ids
                .extend(members.masters.keys().filter_map(|name| Some((name.clone(), cluster.process_id(name)?))));
        }
        let stage = Stage { target: Arc::new(target), reach, shell: Shell::new(&self.path, kubeconfig, report)? };
        let following = self.runtime.spawn(world.clone().follow_kubeconfig(kubeconfig.into(), access));
        let played = self.runtime.block_on(self.play(&world, &stage, &mut run, &kubectl));
        following.abort();
        run.unsent = world.unsent.load(Ordering::Relaxed);
        run.reads_failed = world.reads_failed.load(Ordering::Relaxed);
        run.read_error = world.read_error.lock().take();
        run.ended = std::mem::take(&mut *world.ended.lock());
        let (history_lines, fault_lines, unwritten) = world.recorder.finish();
        (run.history_lines, run.fault_lines) = (history_lines, fault_lines);
        run.timeline_lines = world.recorder.n_events();
        if unwritten.is_some() {
            // Of a history with holes nothing is judged.
            run.last_write = None;
        }
        let by_the_user = (*self.stop.borrow() && unwritten.is_none()).then(|| "by the user".to_string());
        let failed = played.err().map(|error| format!("{error:#}"));
        let why: Vec<String> = [by_the_user, run.interrupted.take(), failed, unwritten].into_iter().flatten().collect();
        run.interrupted = (!why.is_empty()).then(|| why.join("; "));
        folder.write("run.json", &(serde_json::to_string_pretty(&run)? + "\n"))
    }

    /// What was made is removed whatever comes of the rest; with `kubectl`, by hand.
    async fn play(&self, world: &Arc<World>, stage: &Stage, run: &mut Run, kubectl: &str) -> Result<()> {
        if let Err(missing) = world.until_whole(WHOLE_AT_FIRST_MAX).await {
            bail!(
                "no faults were injected because the cluster is not healthy: {missing}; run `balsa status` to check \
                 the masters"
            );
        }
        let counts_leaks = self.scenario.judges(LEAKS) && stage.target.has_containers();
        let before = if counts_leaks { Some(census::take(world, &stage.target).await?) } else { None };
        let namespace = format!("namespace {NAMESPACE}");
        let delete = format!("{kubectl} delete {namespace}");
        world.recorder.stands(namespace.clone(), vec![delete.clone()]).map_err(anyhow::Error::msg)?;
        match clients::take_namespace(world, &self.stop).await {
            (WriteEnd::Applied, _) => {}
            (WriteEnd::Exists, _) => {
                world.recorder.is_gone(&namespace);
                bail!(
                    "no faults were injected because {namespace} already exists. If another `balsa chaos run` is \
                     using this cluster, wait for it to finish. If an earlier run was killed, run the cleanup \
                     commands in its report's standing.json, then `{delete}`"
                );
            }
            (end, why) => {
                match end {
                    WriteEnd::Unknown => run.left = Some(NAMESPACE.into()),
                    _ => world.recorder.is_gone(&namespace),
                }
                bail!("cannot create {namespace}: {}", why.unwrap_or(format!("{end:?}")));
            }
        }
        let played = self.with_application(world, stage, run).await;
        match clients::clean_up(world).await {
            Ok(()) => world.recorder.is_gone(&namespace),
            Err(error) => {
                eprintln!("{error:#}");
                run.left = Some(NAMESPACE.into());
            }
        }
        played?;
        let is_complete = run.interrupted.is_none() && !*self.stop.borrow();
        if is_complete && let Some(before) = before {
            run.leaks = Some(census::leaks(world, &stage.target, &before).await?);
        }
        Ok(())
    }

    /// Sets the application up, injects the faults, and removes it.
    async fn with_application(&self, world: &Arc<World>, stage: &Stage, run: &mut Run) -> Result<()> {
        const WHAT: &str = "what application.setup has created";
        let spec = self.scenario.application.clone().unwrap_or_default();
        let command = async |field: &str, text: &Option<String>| match text {
            Some(text) => stage.shell.run(text).await.map_err(|why| anyhow::anyhow!("application.{field}: {why}")),
            None => Ok(()),
        };
        if let Some(teardown) = &spec.teardown {
            world.recorder.stands(WHAT.into(), vec![stage.shell.by_hand(teardown)]).map_err(anyhow::Error::msg)?;
        }
        let mut created = Vec::new();
        let played = async {
            command("setup", &spec.setup).await?;
            application::deploy(world, &self.manifests, &mut created).await?;
            self.work_and_faults(world, stage, run, &created).await
        };
        let played = played.await.and(application::remove(world, &created).await);
        let torn_down = command("teardown", &spec.teardown).await;
        played.and(torn_down.map(|()| world.recorder.is_gone(WHAT)))
    }

    async fn work_and_faults(
        &self,
        world: &Arc<World>,
        stage: &Stage,
        run: &mut Run,
        created: &[protos::objects::Key],
    ) -> Result<()> {
        clients::deploy(world).await?;
        let maps = Arc::new(clients::Maps::new(world));
        let (of_maps, of_pods) = (watchers::of_maps(world).await?, watchers::of_pods(world));
        maps.create(&self.stop).await?;
        self.until_deployed(world).await?;
        let mut stopped = self.stop.subscribe();
        tokio::select! {
            _ = stopped.wait_for(|stop| *stop) => bail!("interrupted before the scenario started"),
            ready = self.until_serving(world, created, DEPLOYED_MAX) => ready.map_err(|missing| {
                anyhow::anyhow!("no faults were injected because the application is not ready: {missing}")
            })?,
        }
        let receiver = alarms::Receiver::add(world, stage).await?;
        let first_term = world.term().await;
        run.begun_us = world.recorder.begin();
        let (end, ended) = watch::channel(false);
        let mut asking = JoinSet::new();
        let (end_load, load_ended) = watch::channel(false);
        asking.spawn(clients::writers(world.clone(), maps.clone(), load_ended.clone()));
        asking.spawn(clients::readers(world.clone(), load_ended.clone()));
        let mut tasks = JoinSet::new();
        for task in self.scenario.application.iter().flat_map(|application| &application.tasks) {
            tasks.spawn(stage.shell.clone().repeat(world.clone(), task.clone(), load_ended.clone()));
        }
        if self.scenario.limits.memory_growth.is_some() {
            asking.spawn(memory::record(world.clone(), stage.target.clone(), load_ended.clone()));
        }
        asking.spawn(clients::pods(world.clone(), load_ended));
        asking.spawn(probes::leaders(world.clone(), ended.clone()));
        for prober in &self.probers {
            asking.spawn(prober.clone().run(world.clone(), ended.clone()));
        }
        let faults = Faults { world: world.clone(), target: stage.target.clone(), stop: self.stop.subscribe() };
        let faults = Arc::new(faults);
        let hostile = async {
            let mut stopped = self.stop.subscribe();
            let stop = async { drop(stopped.wait_for(|stop| *stop).await) };
            Some(tenant::run(world, self.scenario.tenant.as_ref()?, (&faults.target, &stage.reach), stop).await)
        };
        (_, run.tenant) = tokio::join!(faults.clone().carry_out(self.planned.clone()), hostile);
        if !self.is_paced_by_recovery() && !*self.stop.borrow() {
            self.rest_of_the_time(world).await;
        }
        end_load.send_replace(true);
        run.over_us = world.recorder.now_us();
        // What is down then does not converge; and it is told why.
        run.interrupted = faults.start_ended().await.err();
        match until_converged(world, &maps, &faults).await {
            Converged::In(ms) => run.converged_ms = Some(ms),
            Converged::Not(missing) => run.missing = Some(missing),
            Converged::Broken(why) => run.interrupted = run.interrupted.take().or(Some(why)),
        }
        while tasks.join_next().await.is_some() {}
        if let Err(missing) =
            self.until_serving(world, created, Duration::from_millis(world.scenario.limits.converges.0)).await
        {
            run.missing.get_or_insert(missing);
        }
        if let Some(verify) = self.scenario.application.as_ref().and_then(|application| application.verify.as_ref()) {
            run.unverified = stage.shell.run(verify).await.err();
        }
        run.terms = first_term.zip(world.term().await).map(<[u64; 2]>::from);
        end.send_replace(true);
        while asking.join_next().await.is_some() {}
        if timeout(Duration::from_millis(world.scenario.limits.converges.0), world.unbound.none()).await.is_err() {
            run.missing.get_or_insert_with(|| format!("{} pods are not bound", world.unbound.n_waiting()));
        }
        // The last write: whoever is shown it has been shown all.
        if let Some(last) = maps.write_last().await {
            if of_maps.end(last).await > 0 {
                tracing::warn!("timed out waiting for a watcher to receive the final write");
            }
            run.last_write = Some(last);
            if let Some(missing) = watchers::own_states(world, last).await {
                run.missing.get_or_insert(missing);
            }
        }
        if let Some(of_pods) = of_pods {
            run.pods_unseen = watched_pods(world, of_pods).await.err();
        }
        if let Some(receiver) = receiver {
            run.listened_us = Some(receiver.remove(world, run.begun_us, self.stop.subscribe()).await);
        }
        Ok(())
    }

    /// Waits until the application's workloads are ready and its probes succeed.
    async fn until_serving(
        &self,
        world: &World,
        created: &[protos::objects::Key],
        patience: Duration,
    ) -> Result<(), String> {
        let missing = async || {
            let mut missing = application::missing(world, created).await;
            for prober in &self.probers {
                if missing.is_none() {
                    missing = prober.missing(world).await;
                }
            }
            missing
        };
        until_nothing(patience, missing).await
    }

    /// What is missing of the Deployment later is the faults' doing.
    async fn until_deployed(&self, world: &World) -> Result<()> {
        let mut stopped = self.stop.subscribe();
        let deployed = tokio::select! {
            _ = stopped.wait_for(|stop| *stop) => bail!("interrupted before the scenario started"),
            deployed = until_nothing(DEPLOYED_MAX, async || clients::missing_replicas(world).await) => deployed,
        };
        if let Err(missing) = deployed {
            bail!(
                "no faults were injected because the workload is not ready after {} s: {missing}. Check that the \
                 workers have capacity for all replicas and have the image {}. To use another image, set \
                 `workload.image`",
                DEPLOYED_MAX.as_secs(),
                clients::image(world)
            );
        }
        Ok(())
    }

    fn is_paced_by_recovery(&self) -> bool {
        self.planned.first().is_some_and(|fault| fault.start == chaos::Start::Recovered)
    }

    /// A scenario lasts as long as it says, also when its faults are over.
    async fn rest_of_the_time(&self, world: &World) {
        let over = tokio::time::sleep_until(world.recorder.at(self.scenario.duration.0).into());
        let mut stopped = self.stop.subscribe();
        tokio::select! {
            _ = stopped.wait_for(|stop| *stop) => {}
            () = over => {}
        }
    }
}

/// Waits until all watchers of pods have been shown what became of them; says why they were not.
async fn watched_pods(world: &World, watchers: Watchers) -> Result<(), String> {
    let last = clients::last_pod(world).await.ok_or("cannot create the final pod")?;
    match watchers.end(last).await {
        0 => Ok(()),
        n => Err(format!("{n} pod watchers did not receive the final pod in time")),
    }
}

enum Converged {
    /// After so many milliseconds.
    In(u64),
    /// What was missing when it was due.
    Not(String),
    /// Why a member could not be started, so that nobody can say.
    Broken(String),
}

/// Waits until the cluster and the workload are whole. Who ends only now, of a fault that he was slow to notice, is
/// started too: a service manager does not stop looking.
async fn until_converged(world: &World, maps: &clients::Maps, faults: &Faults) -> Converged {
    let began = Instant::now();
    let limit = Duration::from_millis(world.scenario.limits.converges.0);
    // No look is given up in its midst: it writes, and what is shown of a write that no line tells of is nobody's.
    while let Some(missing) = missing(world, maps).await {
        if began.elapsed() > limit {
            return Converged::Not(missing);
        }
        sleep(Duration::from_millis(50)).await;
        if let Err(why) = faults.start_ended().await {
            return Converged::Broken(why);
        }
    }
    Converged::In(began.elapsed().as_millis() as u64)
}

/// What there is not of the cluster, or of the workload.
async fn missing(world: &World, maps: &clients::Maps) -> Option<String> {
    match world.missing().await {
        Some(missing) => Some(missing),
        None => clients::missing(world, maps).await,
    }
}

/// From now on no Ctrl-C, no TERM and no terminal that closes ends this process: the first is told, as a wish to end
/// early, and the others change nothing.
fn until_interrupted(runtime: &Runtime) -> Result<Arc<watch::Sender<bool>>> {
    use tokio::signal::unix::{SignalKind, signal};
    let entered = runtime.enter();
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    let signals = kinds.into_iter().map(signal).collect::<std::io::Result<Vec<_>>>()?;
    drop(entered);
    let stop = Arc::new(watch::channel(false).0);
    for (kind, mut signal) in kinds.into_iter().zip(signals) {
        let stop = stop.clone();
        runtime.spawn(async move {
            while signal.recv().await.is_some() {
                if kind == SignalKind::hangup() {
                    // Whoever writes to a terminal that is gone panics.
                    say_no_more();
                }
                if !stop.send_replace(true) {
                    eprintln!("interrupted: reverting faults and cleaning up");
                }
            }
        });
    }
    Ok(stop)
}

/// From now on what is printed goes nowhere.
fn say_no_more() {
    if let Ok(nowhere) = std::fs::OpenOptions::new().write(true).open("/dev/null") {
        let shut = nix::unistd::dup2_stdout(&nowhere).and_then(|()| nix::unistd::dup2_stderr(&nowhere));
        shut.unwrap_or_else(|error| tracing::debug!(%error, "cannot redirect output to /dev/null"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_harmed_by_one_run_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let held = harmed_by_one(dir.path()).unwrap();
        let refused = harmed_by_one(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("another `balsa chaos run`"), "{refused}");
        drop(held);
        harmed_by_one(dir.path()).unwrap();
    }

    #[test]
    fn a_run_that_leaves_its_cluster_behind_is_not_clean() {
        assert_eq!([true, false].map(|removed| exit_code(Verdict::Clean, removed)), [0, 2]);
        assert_eq!([true, false].map(|removed| exit_code(Verdict::Violated, removed)), [1, 1]);
        assert_eq!([true, false].map(|removed| exit_code(Verdict::Inconclusive, removed)), [2, 2]);
    }
}
