//! One development cluster: its folder, its plan, and the processes of its members.

use super::disk;
use super::leftovers;
use super::network;
use super::readiness::Activity;
use super::topology::{self, Mode, Topology};
use anyhow::{Context, Result, bail};
use member::files::{BOOT_ID, DataDir};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use runtime::process_id::ProcessId;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub(super) const BALANCER: &str = "balancer";

pub struct Cluster {
    pub dir: PathBuf,
    pub(super) topology: Topology,
}

/// Whether members can be hosts, and how containers run: what `--runtime` asks for, as far as this
/// machine can; says what it cannot.
fn choose(runtime: &str) -> Result<(Mode, String)> {
    let mode = match network::supported() {
        Ok(()) => Mode::Namespaces,
        Err(why) => {
            eprintln!("members share the loopback interface: {why}");
            Mode::Loopback
        }
    };
    let runtime = match runtime {
        "auto" if mode == Mode::Loopback => {
            eprintln!(
                "runtime: process (containers run as ordinary host processes), because members have no network \
                 namespaces"
            );
            "process"
        }
        "auto" => {
            let (runtime, why) = member::auto_runtime();
            if !why.is_empty() {
                eprintln!("runtime: process (containers run as ordinary host processes): {why}");
            }
            runtime
        }
        "containerd" => match member::auto_runtime() {
            ("containerd", _) => "containerd",
            (_, why) => bail!("--runtime containerd: {why}"),
        },
        "process" => "process",
        other => bail!("--runtime {other}: use auto, containerd or process"),
    };
    if runtime == "containerd" && mode == Mode::Loopback {
        bail!("--runtime containerd: multiple workers on one host require network namespaces; use --runtime process");
    }
    Ok((mode, runtime.into()))
}

/// Whether something listens at one of these ports of loopback already.
fn any_port_taken(mut ports: std::ops::Range<u16>) -> bool {
    ports.any(|port| std::net::TcpListener::bind(("127.0.0.1", port)).is_err())
}

/// What `start` did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Started {
    Anew,
    Resumed,
    RunsAlready,
}

/// What to send after a signal so that a member takes it: one that is paused ends only when it goes on.
fn wake_after(signal: Signal, activity: Activity) -> Option<Signal> {
    let ends = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT].contains(&signal);
    (ends && activity == Activity::Paused).then_some(Signal::SIGCONT)
}

impl Cluster {
    /// The cluster of a folder, planned now if it is new.
    pub(super) fn plan(dir: &Path, runtime: &str, asked: &crate::up::Asked) -> Result<Cluster> {
        let (profile, family, nat) = (asked.profile.as_deref(), asked.ip_family, asked.nat);
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let dir = dir.canonicalize()?;
        if let Some(cluster) = Cluster::known(&dir)? {
            if runtime != "auto" && runtime != cluster.topology.runtime {
                bail!(
                    "the cluster in {} was created with --runtime {}; run `balsa dev down` first",
                    dir.display(),
                    cluster.topology.runtime
                );
            }
            if family.is_some_and(|family| family != cluster.topology.ip_family) {
                bail!(
                    "the cluster in {} was created with a different --ip-family; run `balsa dev down` first",
                    dir.display()
                );
            }
            if nat.is_some() && nat != cluster.topology.nat {
                bail!(
                    "the cluster in {} was created with a different --nat; run `balsa dev down` first",
                    dir.display()
                );
            }
            if asked.shared_hosts && cluster.topology.shared_hosts == 0 {
                bail!(
                    "the cluster in {} was created without --shared-hosts; run `balsa dev down` first",
                    dir.display()
                );
            }
            match profile {
                Some(profile) if profile != cluster.topology.profile => {
                    bail!(
                        "the cluster in {} was created with a different --profile; run `balsa dev down` first",
                        dir.display()
                    )
                }
                Some(_) | None => return Ok(cluster),
            }
        }
        if dir.join("nodes").exists() {
            bail!(
                "{} contains cluster members but no topology.json; run `balsa dev down --dir {0}`, then delete the \
                 directory",
                dir.display()
            );
        }
        // `dev down` removes the folder with all in it.
        if std::fs::read_dir(&dir)?.next().is_some() {
            bail!(
                "{} is not empty; a cluster requires its own directory, which `balsa dev down` deletes. Specify \
                 another with --dir",
                dir.display()
            );
        }
        let (mode, runtime) = choose(runtime)?;
        if nat.is_some() && (mode != Mode::Namespaces || runtime != "containerd") {
            bail!("--nat requires root, network namespaces and the containerd runtime");
        }
        if asked.shared_hosts && mode != Mode::Namespaces {
            bail!("--shared-hosts requires root and network namespaces");
        }
        if runtime == "containerd" && dir.to_string_lossy().contains([':', ',']) {
            bail!(
                "--dir {}: overlay mounts do not support paths that contain ':' or ','; specify another directory",
                dir.display()
            );
        }
        // Leftovers of a cluster whose folder was removed by hand are in the way, and of no use.
        let left = leftovers::remove(&dir)?;
        if !left.is_empty() {
            eprintln!("removed the leftovers of an earlier cluster in {}: {}", dir.display(), left.join(", "));
        }
        let profile = profile.unwrap_or_default().to_string();
        let shared_hosts = if asked.shared_hosts { asked.masters.unwrap_or(crate::up::DEFAULT_SIZE) } else { 0 };
        let ip_family = family.unwrap_or_default();
        let topology = Topology { profile, ip_family, nat, shared_hosts, ..Topology::of(&dir, mode, &runtime) };
        let topology = topology.in_free_slot(|topology| match mode {
            Mode::Namespaces => network::is_taken(topology),
            Mode::Loopback => Ok(any_port_taken(topology.all_ports())),
        })?;
        let topology = topology.context(
            "no free subnet or port range for another cluster on this host; remove a cluster with `balsa dev down`",
        )?;
        std::fs::write(dir.join("topology.json"), serde_json::to_string_pretty(&topology)?)?;
        Ok(Cluster { dir, topology })
    }

    /// Rejects a copy, whose process IDs, configurations and namespaces are those of the original.
    fn known(dir: &Path) -> Result<Option<Cluster>> {
        let cluster = Cluster::read(dir)?;
        if cluster.as_ref().is_some_and(|cluster| !cluster.was_created_in(dir)) {
            bail!(
                "{} is a copy of a cluster's directory, or was moved; use the original path, or remove it with `balsa \
                 dev down --dir {0}`",
                dir.display()
            );
        }
        Ok(cluster)
    }

    pub(super) fn was_created_in(&self, dir: &Path) -> bool {
        Topology::of(dir, self.topology.mode, "").tag == self.topology.tag
    }

    pub(super) fn read(dir: &Path) -> Result<Option<Cluster>> {
        let path = dir.join("topology.json");
        let Ok(text) = std::fs::read_to_string(&path) else { return Ok(None) };
        let topology = serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display()))?;
        Ok(Some(Cluster { dir: dir.to_path_buf(), topology }))
    }

    pub fn open(dir: &Path) -> Result<Cluster> {
        let known = dir.canonicalize().ok().map(|dir| Cluster::known(&dir)).transpose()?.flatten();
        known.with_context(|| {
            format!("there is no cluster in {}; run `balsa dev up --dir {0}` to create one", dir.display())
        })
    }

    pub(super) fn workers(&self) -> Vec<String> {
        self.names().into_iter().filter(|name| name.starts_with("worker-")).collect()
    }

    pub fn data(&self, name: &str) -> DataDir {
        DataDir(self.node_dir(name).join("data"))
    }

    /// A member's data directory, for a fault that destroys data. It must be no link, and no mount of another disk.
    pub fn own_data(&self, name: &str) -> Result<PathBuf> {
        let data = self.data(name).0;
        let is_foreign_mount = |mount: &runtime::mounts::Mount| {
            mount.point.starts_with(self.dir.join("nodes")) && !disk::is_own(self, name, mount).unwrap_or(false)
        };
        if leftovers::absolute(&data)? != data
            || runtime::mounts::Table::read()?.containing(&data).is_some_and(is_foreign_mount)
        {
            bail!("{} is a link, or a mount that the cluster did not make, so it was left as it is", data.display());
        }
        Ok(data)
    }

    /// The groups of members that are cut off.
    pub(super) fn cuts(&self) -> Result<Vec<Vec<String>>> {
        match std::fs::read_to_string(self.dir.join("cuts.json")) {
            Ok(text) => serde_json::from_str(&text).context("cuts.json is damaged"),
            Err(_) => Ok(Vec::new()),
        }
    }

    fn change_cuts(&self, change: impl FnOnce(&mut Vec<Vec<String>>)) -> Result<Vec<Vec<String>>> {
        if self.topology.mode == Mode::Loopback {
            bail!(
                "cannot partition this cluster: its members share the loopback interface. Create the cluster as root, \
                 so that `balsa dev up` gives each member a network namespace"
            );
        }
        let mut groups = self.cuts()?;
        change(&mut groups);
        network::apply_cuts(&self.topology, &groups)?;
        std::fs::write(self.dir.join("cuts.json"), serde_json::to_string(&groups)?)?;
        Ok(groups)
    }

    /// Whether members are hosts of their own, and so can be cut off.
    pub fn has_hosts(&self) -> bool {
        self.topology.mode == Mode::Namespaces
    }

    pub fn has_containers(&self) -> bool {
        self.topology.runtime == "containerd"
    }

    /// The groups that are cut off then.
    pub fn cut(&self, names: &[String]) -> Result<Vec<Vec<String>>> {
        names.iter().try_for_each(|name| self.check_name(name))?;
        self.change_cuts(|groups| topology::cut(groups, &self.on_hosts_of(names)))
    }

    pub fn heal(&self, names: &[String]) -> Result<Vec<Vec<String>>> {
        names.iter().try_for_each(|name| self.check_name(name))?;
        self.change_cuts(|groups| match names {
            [] => groups.clear(),
            names => topology::heal(groups, &self.on_hosts_of(names)),
        })
    }

    pub(super) fn node_dir(&self, name: &str) -> PathBuf {
        self.dir.join("nodes").join(name)
    }

    pub(super) fn names(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.dir.join("nodes")).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.retain(|name| leftovers::is_member_name(name));
        names.sort();
        names
    }

    pub(super) fn check_name(&self, name: &str) -> Result<()> {
        let names = self.names();
        if !names.iter().any(|known| known == name) {
            bail!("no member is named {name:?}; the members are {}", names.join(", "));
        }
        Ok(())
    }

    /// The member's process, if it runs.
    pub(super) fn process(&self, name: &str) -> Option<ProcessId> {
        let process = ProcessId::read(&self.node_dir(name).join("pid")).filter(ProcessId::is_alive)?;
        // The file outlives a reboot. A member that is exiting has no command line.
        let command = process.command();
        let names_it = |word: &String| Path::new(word).starts_with(self.node_dir(name)) || word == name;
        // A child may still be in an `exec`, during which its command line is the earlier one, or a mixture of both.
        (process.is_own_child() || command.is_empty() || command.iter().any(names_it)).then_some(process)
    }

    /// The process ID of a member that is running.
    pub fn process_id(&self, name: &str) -> Option<i32> {
        self.process(name).map(|process| process.pid)
    }

    /// What the member's process does.
    pub(super) fn activity(&self, name: &str) -> Activity {
        Activity::of(self.process(name).as_ref())
    }

    /// Returns the signal that had to follow.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<Option<Signal>> {
        let (process, wake) = self.send(name, signal)?;
        wait_for_end(name, &process, signal)?;
        Ok(wake)
    }

    /// Sends all of them the signal before it waits for any to end of it.
    pub fn signal_all(&self, names: &[String], signal: Signal) -> Result<()> {
        let sent: Vec<_> = names.iter().map(|name| self.send(name, signal)).collect();
        for (name, sent) in names.iter().zip(sent) {
            wait_for_end(name, &sent?.0, signal)?;
        }
        Ok(())
    }

    fn send(&self, name: &str, signal: Signal) -> Result<(ProcessId, Option<Signal>)> {
        self.check_name(name)?;
        let process = self.process(name).with_context(|| format!("{name} is not running"))?;
        let pid = Pid::from_raw(process.pid);
        let wake = wake_after(signal, Activity::of(Some(&process)));
        kill(pid, signal)?;
        if let Some(wake) = wake {
            kill(pid, wake)?;
        }
        Ok((process, wake))
    }

    pub fn runs(&self, name: &str) -> bool {
        self.process(name).is_some()
    }

    /// Lets go of the ended members that this very process had started.
    pub fn reap(&self) {
        for name in self.names() {
            let Some(process) = ProcessId::read(&self.node_dir(&name).join("pid")) else { continue };
            if let Err(error) = waitpid(Pid::from_raw(process.pid), Some(WaitPidFlag::WNOHANG)) {
                tracing::trace!(%error, name, "member is not a child of this process");
            }
        }
    }

    /// A command that runs this program on a member's host.
    pub(super) fn command_on(&self, name: &str) -> Result<Command> {
        let program = std::env::current_exe()?;
        if self.topology.mode == Mode::Loopback {
            return Ok(Command::new(program));
        }
        // Only the network is the member's own: control groups and mounts stay this machine's.
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", network::namespace_path(&self.topology.namespace(name)).display()))
            .arg(program);
        Ok(command)
    }

    /// Makes a member run, whatever it does now.
    pub fn start(&self, name: &str) -> Result<Started> {
        self.start_with(name, &[])
    }

    /// The same; one that has to be started gets these variables.
    pub fn start_with(&self, name: &str, environment: &[(&str, &str)]) -> Result<Started> {
        if let Some(process) = self.process(name) {
            return match Activity::of(Some(&process)) {
                Activity::Paused => {
                    kill(Pid::from_raw(process.pid), Signal::SIGCONT)?;
                    Ok(Started::Resumed)
                }
                Activity::Running | Activity::Down => Ok(Started::RunsAlready),
            };
        }
        self.boot(name)?;
        disk::mount(self, name)?;
        let dir = self.node_dir(name);
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.log_path(name))?;
        std::fs::write(self.log_start_path(name), log.metadata()?.len().to_string())?;
        let mut command = self.command_on(name)?;
        if name == BALANCER {
            command.arg("balancer").arg("--listen").arg(self.topology.common());
            for name in self.names().iter().filter(|name| name.starts_with("master-")) {
                command.arg("--target").arg(self.topology.api(name));
            }
        } else {
            let role = if name.starts_with("master-") { "master" } else { "worker" };
            command.arg(role).arg("--config").arg(dir.join("config.yaml"));
        }
        // Of an earlier start nothing may be taken for this one's.
        match std::fs::remove_file(self.data(name).path(BOOT_ID)) {
            // The member reports a read-only disk itself.
            Err(error)
                if !matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::ReadOnlyFilesystem) =>
            {
                return Err(error).with_context(|| format!("starting {name}"));
            }
            _ => {}
        }
        command.envs(environment.iter().copied());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command.spawn().with_context(|| format!("starting {name}"))?;
        ProcessId::of(child.id()).write(&dir.join("pid"))?;
        Ok(Started::Anew)
    }

    /// Whether a member has come as far as its work: a server as far as its port, a worker as far as its runtime.
    pub fn is_at_work(&self, name: &str) -> bool {
        let listens = |port| self.process(name).is_some_and(|process| process.listens_at(port));
        match name {
            BALANCER => listens(self.topology.common_port()),
            name if name.starts_with("master-") => listens(self.topology.ports(name).0),
            worker => self.data(worker).path(BOOT_ID).exists(),
        }
    }

    pub(super) fn log_path(&self, name: &str) -> PathBuf {
        self.node_dir(name).join("log")
    }

    /// Where a member's log had its end when the member was started last.
    fn log_start_path(&self, name: &str) -> PathBuf {
        self.node_dir(name).join("log-start")
    }

    /// The last lines that a member has logged since it was started, for an error that explains itself. What it said in
    /// an earlier life explains nothing.
    pub fn log_tail(&self, name: &str) -> String {
        let start = std::fs::read_to_string(self.log_start_path(name)).ok().and_then(|text| text.parse().ok());
        let log = std::fs::read(self.log_path(name)).unwrap_or_default();
        last_lines(&log, start.unwrap_or(0))
    }
}

fn wait_for_end(name: &str, process: &ProcessId, signal: Signal) -> Result<()> {
    if ![Signal::SIGKILL, Signal::SIGTERM].contains(&signal) {
        return Ok(());
    }
    wait_for(&format!("{name} to exit"), Duration::from_secs(15), || Ok(!process.is_alive()))
}

/// The last five lines behind the first `start` bytes.
fn last_lines(log: &[u8], start: usize) -> String {
    let text = String::from_utf8_lossy(log.get(start..).unwrap_or_default());
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}

pub(super) fn wait_for(what: &str, patience: Duration, done: impl Fn() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !done()? {
        if started.elapsed() > patience {
            bail!("timed out after {} s waiting for {what}", patience.as_secs());
        }
        std::thread::sleep(Duration::from_millis(30));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paused_member_is_woken_to_end() {
        assert_eq!(wake_after(Signal::SIGTERM, Activity::Paused), Some(Signal::SIGCONT));
        assert_eq!(wake_after(Signal::SIGTERM, Activity::Running), None);
        assert_eq!(wake_after(Signal::SIGKILL, Activity::Paused), None);
        assert_eq!(wake_after(Signal::SIGSTOP, Activity::Paused), None);
    }

    #[test]
    fn last_words_are_of_this_life() {
        let log = b"1\n2\nthe disk is full\n4\n5\n6\n7\n";
        assert_eq!(last_lines(log, 0), "the disk is full\n4\n5\n6\n7");
        assert_eq!(last_lines(log, log.len() - 4), "6\n7");
        assert_eq!(last_lines(log, log.len()), "");
        assert_eq!(last_lines(log, log.len() + 1), "");
    }

    #[test]
    fn a_port_that_is_listened_at_is_taken() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(any_port_taken(port..port + 1));
        assert!(!any_port_taken(port..port));
    }
}
