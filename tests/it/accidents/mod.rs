//! The accidents of operators, and what else is on their hosts. Each test has its own mounts, network and disk.

mod foreign;
mod run;
mod table;

use crate::cluster::{Cluster, binary, wanted};
use nix::sched::{CloneFlags, unshare};
use std::process::Command;

/// What the scripts can use, besides `$BALSA`, the cluster's directory `$C`, and the member's `$NAME`.
const PRELUDE: &str = r#"
    dev() { "$BALSA" dev "$@" --dir "$C"; }
    at() { local member=$1; shift; nsenter --net="/run/netns/balsa-$(jq -r .tag "$C/topology.json")-$member" "$@"; }
    setting() { jq -r "$2" "$C/nodes/$1/config.yaml"; }
    fails() { local text=$1 said; shift; said=$("$@" 2>&1) && { echo "$* succeeded: $said"; return 1; }
        grep -qF "$text" <<<"$said" || { echo "$*: $said"; return 1; }; }
    within() { local end=$((SECONDS + $1)); shift; until "$@"; do ((SECONDS < end)) || return 1; sleep 0.3; done; }
"#;

/// Moves this thread, and the processes that it starts, into namespaces in which the directories that a cluster
/// uses are disposable. They vanish with the last process. Returns false if the test cannot run.
fn isolate(test: &str) -> bool {
    if !wanted(test) {
        return false;
    }
    if unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).is_err() {
        testkit::skip(test, "needs root");
        return false;
    }
    let script = r#"
        mount --make-rprivate /; ip link set lo up
        for directory in /run/netns /run/balsa /var/log; do mkdir -p $directory; mount -t tmpfs none $directory; done
        image=$(mktemp -p /var/tmp); trap 'rm $image' EXIT
        truncate -s 8G $image; mkfs.ext4 -qF $image; mount -o loop $image "$0""#;
    let status = Command::new("bash").args(["-ec", script]).arg(std::env::temp_dir()).status().unwrap();
    assert!(status.success(), "no disposable file system");
    true
}

/// Runs a script in a member's directory. Returns its output, or its failure.
fn try_shell(cluster: &Cluster, member: &str, script: &str) -> Result<String, String> {
    let mut command = Command::new("bash");
    command.args(["-ec", &format!("{PRELUDE}{script}")]).current_dir(std::env::temp_dir());
    if cluster.dir.join("nodes").join(member).exists() {
        command.current_dir(cluster.dir.join("nodes").join(member));
    }
    command.env("BALSA", binary()).env("C", &cluster.dir).env("NAME", member).env("ROLE", &member[..6]);
    command.env("KUBECONFIG", cluster.dir.join("kubeconfig")).env("KUBECACHEDIR", cluster.dir.join("kubectl-cache"));
    let output = command.env("T", std::env::temp_dir()).env("LC_ALL", "C").output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn shell(cluster: &Cluster, member: &str, script: &str) -> String {
    try_shell(cluster, member, script).unwrap_or_else(|output| panic!("{member}: {script}\n{output}"))
}
