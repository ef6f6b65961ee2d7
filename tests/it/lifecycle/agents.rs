//! Upgrade agents for the members of a development cluster, and packages for them to install.

use crate::cluster::{Cluster, binary};
use crate::monitoring::Running;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The members of a cluster with three masters and two workers.
pub(crate) const MEMBERS: [&str; 5] = ["master-1", "master-2", "master-3", "worker-1", "worker-2"];

/// Returns the path of a package whose program is this shell script.
pub(crate) fn package(cluster: &Cluster, name: &str, script: &str) -> String {
    let directory = cluster.dir.join(name);
    install(&directory, script);
    shell(&directory, "tar czf balsa.tar.gz usr; sha256sum balsa.tar.gz > SHA256SUMS");
    directory.join("balsa.tar.gz").display().to_string()
}

/// Returns the path of a package that runs `program`.
pub(crate) fn package_of(cluster: &Cluster, name: &str, program: &Path) -> String {
    package(cluster, name, &format!("exec {} \"$@\" # {name}", program.display()))
}

/// The script that is installed as the program of each of `MEMBERS`.
pub(crate) fn programs(cluster: &Cluster) -> [String; 5] {
    MEMBERS.map(|member| std::fs::read_to_string(root(cluster, member).join("usr/bin/balsa")).unwrap())
}

/// Starts the agent of the build `agent` on a host on which the build `installed` is installed.
///
/// The agent runs in the member's network namespace, and `balsa dev` in this test's.
pub(crate) fn start(cluster: &Cluster, member: &str, agent: &Path, installed: &Path) -> Running {
    let (root, dir) = (root(cluster, member), cluster.dir.display());
    install(&root, &format!("exec {} \"$@\"", installed.display()));
    let outside = format!("nsenter --net=/proc/{}/ns/net", std::process::id());
    let restart = format!(
        "{outside} {} dev kill $NAME --signal TERM --dir {dir}; {outside} $PROGRAM dev start $NAME --dir {dir}",
        binary().display()
    );
    let [own, other] = if member.starts_with("master") { ["master", "worker"] } else { ["worker", "master"] };
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", cluster.namespace(member))).arg(agent).args(["upgrade", "agent"]);
    command.arg(format!("--{own}-config={dir}/nodes/{member}/config.yaml")).arg(format!("--{other}-config={dir}/none"));
    command.arg("--root").arg(&root).arg("--state-dir").arg(root.join("state")).args(["--restart", &restart]);
    let log = std::fs::File::create(root.join("log")).unwrap();
    Running(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
}

/// Waits until every agent responds, and every member is healthy.
pub(crate) fn wait_until_ready(cluster: &Cluster, package: &str) {
    testkit::eventually("the agents", || {
        cluster.ok(&["upgrade", package, "--dry-run"]);
    });
}

fn root(cluster: &Cluster, member: &str) -> PathBuf {
    cluster.dir.join("hosts").join(member)
}

fn shell(directory: &Path, script: &str) {
    std::fs::create_dir_all(directory).unwrap();
    assert!(Command::new("sh").args(["-ec", script]).current_dir(directory).status().unwrap().success(), "{script}");
}

/// Writes `usr/bin/balsa` below `root` as a shell script.
fn install(root: &Path, script: &str) {
    std::fs::create_dir_all(root.join("usr/bin")).unwrap();
    std::fs::write(root.join("usr/bin/balsa"), format!("#!/bin/sh\n{script}\n")).unwrap();
    shell(root, "chmod 755 usr/bin/balsa");
}
