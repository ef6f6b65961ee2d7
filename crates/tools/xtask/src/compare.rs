//! `cargo xtask compare`: runs `balsa-compare` on the test build, with conda-forge's Kubernetes.

use crate::setup::{self, Purpose};
use crate::{build_test_binaries, etcd, target_dir};
use anyhow::{Context, Result};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// The directory of the programs of Kubernetes. The ledger and the feature gates of `compare` are for this version.
pub(crate) fn kubernetes() -> Result<PathBuf> {
    let programs = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"];
    setup::conda_programs(&programs, &["kubernetes-server=1.34", "kubernetes-node=1.34"])
}

pub(crate) fn run(flags: &[&str]) -> Result<()> {
    let programs = target_dir().join("debug");
    let setup = setup::prepare_local(if flags.contains(&"pods") { Purpose::Run } else { Purpose::Build })?;
    build_test_binaries(&setup, &["balsa", "balsa-compare"])?;

    let mut command = Command::new(programs.join("balsa-compare"));
    command
        .args(flags)
        .env("BALSA_BINARY", std::env::var_os("BALSA_BINARY").map_or(programs.join("balsa"), PathBuf::from));
    // The reference sets the pace. It is thrown away, so it may use more memory and skip fsync.
    command.env("GOGC", "400").env("ETCD_UNSAFE_NO_FSYNC", "true");
    if !flags.iter().any(|flag| ["-h", "--help", "--replay", "--kubernetes"].contains(flag)) {
        command.arg("--etcd").arg(etcd::for_kubernetes()?).arg("--kubernetes").arg(kubernetes()?);
    }
    Err(command.exec()).context("running balsa-compare")
}
