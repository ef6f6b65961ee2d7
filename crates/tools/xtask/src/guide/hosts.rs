//! Simulated hosts on one link. Each has its own network, processes, host name, /etc, /usr, /run and /var/lib.

use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use testkit::dev::{output, wait};

const BOOT: &str = r#"
    hostname "$1"; cd "$2"; mkdir etc usr etc.work usr.work lib worker home
    for tree in etc usr; do
        mount -t overlay overlay -o "lowerdir=/$tree,upperdir=$PWD/$tree,workdir=$PWD/$tree.work" "/$tree"
    done
    mount -t tmpfs tmpfs /run; mount --bind lib /var/lib; mount --make-rshared /
    # A worker's cgroup is named after the real path of its data directory.
    ln -s "$PWD/worker" /var/lib/balsa-worker
    rm -f /etc/resolv.conf; touch /etc/resolv.conf; ip link set lo up; touch booted
    while :; do sleep 1; done
"#;

/// Stands in for apt: the dependencies are installed, and the package is unpacked.
const APT_GET: &str = r#"#!/bin/sh
for word; do case $word in *.deb) dpkg-deb --fsys-tarfile "$word" | tar -x --keep-directory-symlink -C /;; esac; done
"#;

/// Stands in for systemd: runs a unit's ExecStart until it reports its start, and stops it as KillMode=process does.
const SYSTEMCTL: &str = r#"#!/bin/sh
set -e
verb=$1; shift
if [ "$1" = --now ]; then verb="$verb --now"; shift; fi
running() { kill -0 "$(cat "/run/$unit.pid" 2>/dev/null)" 2>/dev/null; }
stop() {
    if running; then kill "$(cat "/run/$unit.pid")"; fi
    while running; do sleep 0.1; done
}
start() {
    if running; then return; fi
    export NOTIFY_SOCKET="/run/$unit.notify"
    rm -f "$NOTIFY_SOCKET"
    timeout 60 socat -u "UNIX-RECVFROM:$NOTIFY_SOCKET" - | grep -qx READY=1 &
    listener=$!
    until [ -S "$NOTIFY_SOCKET" ]; do sleep 0.01; done
    $(sed -n 's/^ExecStart=//p' "/usr/lib/systemd/system/$unit.service") >>"$HOME/$unit.log" 2>&1 </dev/null &
    echo $! >"/run/$unit.pid"
    wait $listener
}
for unit; do
    case $verb in
        start | "enable --now") start;;
        stop | "disable --now") stop;;
        restart) stop; start;;
        *) exit 2;;
    esac
done
"#;

pub(super) struct Host {
    pub(super) name: &'static str,
    pub(super) dir: PathBuf,
    init: Child,
}

impl Host {
    pub(super) fn boot(parent: &Path, name: &'static str) -> Result<Host> {
        let dir = parent.join(name);
        std::fs::create_dir(&dir)?;
        let mut command = Command::new("unshare");
        command.args(["--net", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", BOOT, "sh", name]);
        let host = Host { name, init: command.arg(&dir).stdin(Stdio::null()).spawn()?, dir };
        wait("the host to boot", || Ok(host.dir.join("booted").exists().then_some(())))?;
        for (program, script) in [("apt-get", APT_GET), ("systemctl", SYSTEMCTL)] {
            output(&mut host.shell(&format!("cd /usr/local/sbin; cat >{program}; chmod +x {program}")), script)?;
        }
        Ok(host)
    }

    pub(super) fn shell(&self, script: &str) -> Command {
        let (pid, mut command) = (self.init.id(), Command::new("nsenter"));
        command.args([
            &format!("--target={pid}"),
            "--net",
            "--uts",
            "--mount",
            &format!("--pid=/proc/{pid}/ns/pid_for_children"),
        ]);
        command.args(["bash", "-eo", "pipefail", "-c", &format!("cd; {script}")]);
        let path = format!("/usr/local/sbin:/usr/sbin:/usr/bin:{}", std::env::var("PATH").unwrap_or_default());
        command.env_clear().env("PATH", path).env("HOME", self.dir.join("home"));
        command
    }

    pub(super) fn run(&self, script: &str) -> Result<String> {
        output(&mut self.shell(script), "")
    }

    /// Disconnects this host from the bridge of `switch`, which frees its name and address for another host.
    pub(super) fn disconnect(&self, switch: &Host) -> Result<()> {
        switch.run(&format!("ip link delete {}", self.name)).map(drop)
    }

    /// Connects this host to the bridge of `switch`.
    pub(super) fn connect(&self, switch: &Host, address: &str) -> Result<()> {
        let (name, pid, other) = (self.name, self.init.id().to_string(), switch.init.id().to_string());
        let mut pair = Command::new("ip");
        output(
            pair.args(["link", "add", "eth0", "netns", &pid, "type", "veth", "peer", "name", name, "netns", &other]),
            "",
        )?;
        switch.run(&format!("ip link set {name} master link0 up"))?;
        self.run(&format!("ip address add {address}/24 dev eth0; ip link set eth0 up")).map(drop)
    }
}

impl Drop for Host {
    /// Ending the first process ends all others, and with them the mounts and the network. Only cgroups remain.
    fn drop(&mut self) {
        let tags = self.run("ls /run/balsa").unwrap_or_default();
        _ = self.init.kill();
        _ = self.init.wait();
        for tag in tags.lines() {
            let script = r#"for tree in /sys/fs/cgroup/balsa/"$0" /sys/fs/cgroup/*/balsa/"$0"; do
                if [ -d "$tree" ]; then find "$tree" -depth -type d -exec rmdir {} +; fi
            done"#;
            let removed =
                wait("the cgroups to be empty", || output(Command::new("sh").args(["-ec", script, tag]), "").map(Some));
            removed.err().iter().for_each(|error| eprintln!("{error:#}"));
        }
    }
}
