//! Follows docs/operations/container.md with the image and Debian 13's Docker Engine. `container.sh` has the steps.

use crate::package::{Architecture, Target, image};
use crate::{binary, debian, root, setup};
use anyhow::{Context, Result};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::dev::output;

/// Debian 12's engine cannot start a privileged container on a host that withholds a capability.
fn unpack_engine(dir: &Path) -> Result<()> {
    let archive = debian::cached_extract("docker.io,docker-cli,containerd", Architecture::NATIVE.debian())?;
    // The other programs need a newer glibc, or are the host's.
    let names = ["./usr/*bin/docker*", "./usr/bin/containerd*", "./usr/bin/tini*"];
    output(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(dir).arg("--wildcards").args(names), "").map(drop)
}

fn follow(part: &str, dir: &Path) -> Result<()> {
    unpack_engine(dir)?;
    let path = format!("{0}/usr/bin:{0}/usr/sbin:{1}", dir.display(), std::env::var("PATH")?);
    let variables = [
        ("PATH", path),
        ("DOCKER_HOST", format!("unix://{}/docker.sock", dir.display())),
        ("DOCKER_CONFIG", format!("{}/client", dir.display())),
    ];
    let archive = image::write(&Target::native(&binary()), image::Base::Cached, dir)?;
    let mut start = Command::new("unshare");
    start
        .arg("--net")
        .arg(root().join("tests/it/images/engine.sh"))
        .arg(dir.join("engine"))
        .args(["--dns", "127.0.0.1"]);
    let mut engine = start.envs(variables.clone()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let printed = engine.stdout.take().context("it has a pipe")?;
    let run_steps = || {
        let pid = BufReader::new(printed).lines().next().context("the engine did not start")??;
        let mut steps = Command::new("nsenter");
        steps.arg(format!("--net=/proc/{pid}/ns/net")).arg(root().join("crates/tools/xtask/src/guide/container.sh"));
        steps.arg(part).current_dir(dir).envs(variables).env("BALSA", binary()).env("IMAGE_ARCHIVE", archive);
        let status = steps.env("COMPOSE", setup::docker_compose()?).env("SOURCE", root()).status()?;
        anyhow::ensure!(status.success(), "a step has failed");
        Ok(())
    };
    let result = run_steps();
    // This closes its standard input, which stops it.
    engine.wait()?;
    result
}

fn check(test: &str, part: &str) {
    if !testkit::wanted(test) {
        return;
    }
    if !setup::can_install() {
        return testkit::skip(test, "needs root and Debian");
    }
    let dir = testkit::dev::new_temp_dir("container").unwrap();
    let result = follow(part, &dir);
    std::fs::remove_dir_all(&dir).unwrap();
    result.unwrap();
}

#[test]
fn one_container_is_a_cluster() {
    check("one_container_is_a_cluster", "one");
}

#[test]
fn three_containers_survive_a_kill_and_exchanged_addresses_exclusive() {
    check("three_containers_survive_a_kill_and_exchanged_addresses_exclusive", "three");
}
