//! `cargo xtask bench`: builds `balsa-bench`, which has the benchmarks, and installs the peers that one needs.

use crate::setup::{self, Purpose};
use crate::{HELP, binary, build, root, target_dir};
use anyhow::{Context, Result, bail};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// These start their servers themselves, with the data on the disk of this clone.
const IN_TARGET_DIRECTORY: [&str; 9] =
    ["store", "scale", "churn", "steady", "hollow", "controllers", "api", "scheduler", "pods"];

pub(crate) fn run(name: &str, flags: &[&str]) -> Result<()> {
    let name = if name == "--check" { "check" } else { name };
    let purpose = match name {
        "store" | "scale" | "churn" | "steady" | "hollow" | "controllers" | "api" | "scheduler" => Purpose::Build,
        "check" | "crash" | "failover" | "idle" | "kills" | "pods" => Purpose::Run,
        "backup" | "images" | "move" | "storage" => Purpose::Test,
        "network" => Purpose::BenchNetwork,
        _ => bail!("bench {name} is not known\n\n{HELP}"),
    };
    let mut command = Command::new(target_dir().join("release/balsa-bench"));
    command.arg(name).arg("--balsa").arg(binary());
    if name == "backup" {
        command.env("PATH", setup::path_for_tests(true)?);
    }
    if IN_TARGET_DIRECTORY.contains(&name) {
        command.arg("--dir").arg(root().join("target"));
    }
    let mut flags = flags.to_vec();
    if !flags.iter().any(|flag| ["-h", "--help"].contains(flag)) {
        let setup = setup::prepare(purpose)?;
        build(&setup)?;
        add_peers(name, &mut flags, &mut command)?;
        // This benchmark builds and runs cluster tests.
        if name == "kills" {
            setup.link_libraries(&mut command);
        }
    }
    // It replaces this process, so that it receives Ctrl-C and sets the exit status.
    Err(command.args(flags).exec()).context("running balsa-bench; `cargo xtask build` makes it")
}

/// Installs the peers of a benchmark, and passes their paths. It removes the flags that only this function reads.
fn add_peers(name: &str, flags: &mut Vec<&str>, command: &mut Command) -> Result<()> {
    let names_etcd = flags.iter().any(|flag| flag.starts_with("--etcd"));
    match name {
        "store" if flags.contains(&"--no-etcd") => flags.retain(|flag| *flag != "--no-etcd"),
        "store" => match setup::etcd()? {
            Some(etcd) => drop(command.arg("--etcd").arg(etcd)),
            None if names_etcd => {}
            None => bail!(
                "etcd is not installed; run `apt-get install etcd-server` as root, or pass --etcd PATH. \
                 --no-etcd measures only Balsa, and checks no target"
            ),
        },
        "check" if !names_etcd && !flags.contains(&"--no-etcd") => {
            if let Some(etcd) = setup::installed_etcd() {
                command.arg("--etcd").arg(etcd);
            }
        }
        "controllers" | "api" | "scheduler" | "pods" if flags.contains(&"--no-kubernetes") => {
            flags.retain(|flag| *flag != "--no-kubernetes");
        }
        "controllers" | "api" | "scheduler" | "pods" => {
            let etcd = crate::etcd::for_kubernetes().context("pass --no-kubernetes to measure only Balsa")?;
            command.arg("--etcd").arg(etcd).arg("--kubernetes").arg(crate::compare::kubernetes()?);
        }
        "network" => {
            let programs =
                setup::conda_programs(&["kube-proxy", "kubectl"], &["kubernetes-node", "kubernetes-client"])?;
            command.arg("--kubernetes").arg(programs);
        }
        "move" => setup::prepare_programs(&[("sshd", "openssh-server")])?,
        "images" => setup::prepare_programs(&[("docker-registry", "docker-registry")])?,
        _ => {}
    }
    Ok(())
}
