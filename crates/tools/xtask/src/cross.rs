//! Debian's toolchain for arm64, and the check of its result under QEMU.

use crate::package::Target;
use crate::setup::{self, Setup};
use crate::step;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::dev::{output, wait};

pub(crate) const TRIPLE: &str = "aarch64-unknown-linux-gnu";
pub(crate) const COMPILER: &str = "aarch64-linux-gnu-g++";
pub(crate) const EMULATOR: &str = "qemu-aarch64";
/// They apply only to a build for that target.
pub(crate) const VARIABLES: [(&str, &str); 2] = [
    ("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc"),
    ("BINDGEN_EXTRA_CLANG_ARGS_aarch64_unknown_linux_gnu", "-I/usr/aarch64-linux-gnu/include"),
];

pub(crate) fn prepare() -> Result<Setup> {
    setup::prepare_programs(&[(COMPILER, "g++-aarch64-linux-gnu")])?;
    let libraries = output(Command::new("rustc").args(["--print", "target-libdir", "--target", TRIPLE]), "")?;
    if !Path::new(libraries.trim()).exists() {
        step("installing Rust's arm64 library", "seconds", Command::new("rustup").args(["target", "add", TRIPLE]))?;
    }
    setup::prepare_cross(TRIPLE)
}

pub(crate) fn check(target: &Target) -> Result<()> {
    let dir = testkit::dev::new_temp_dir("arm64")?;
    let checked = check_master(target, &dir).context("running the arm64 master under qemu-user");
    checked.and(std::fs::remove_dir_all(&dir).map_err(Into::into))?;
    eprintln!("== the arm64 master served a write under qemu-user");
    Ok(())
}

/// Starts a single master on loopback, with its files in `dir`, and checks that it serves.
fn check_master(target: &Target, dir: &Path) -> Result<()> {
    let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
    let (api_port, peer_port) = (listeners[0].local_addr()?.port(), listeners[1].local_addr()?.port());
    drop(listeners);
    let (data, file, log) = (dir.join("data"), dir.join("master.yaml"), dir.join("master.log"));
    let config =
        json!({"name": "arm64", "dataDir": data, "address": "127.0.0.1", "apiPort": api_port, "peerPort": peer_port});
    std::fs::write(&file, config.to_string())?;
    target.run(&[&"init", &"--config", &file])?;
    let mut command = target.command();
    command.args(["master", "--config"]).arg(&file).stdin(Stdio::null()).stderr(std::fs::File::create(&log)?);
    let mut master = command.spawn()?;
    let served = write_and_read(target, &data.join("admin.kubeconfig"));
    master.kill()?;
    master.wait()?;
    served.with_context(|| format!("its log is:\n{}", std::fs::read_to_string(&log).unwrap_or_default()))
}

fn write_and_read(target: &Target, kubeconfig: &Path) -> Result<()> {
    let written = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "check"}, "data": {"a": "b"}});
    wait("a write", || {
        let mut apply = target.command();
        output(apply.args(["apply", "-f", "-", "--kubeconfig"]).arg(kubeconfig), &written.to_string()).map(Some)
    })?;
    let printed = target.run(&[&"get", &"configmap", &"check", &"-o", &"json", &"--kubeconfig", &kubeconfig])?;
    ensure!(serde_json::from_str::<Value>(&printed)?["data"] == written["data"], "the master returned {printed}");
    Ok(())
}
