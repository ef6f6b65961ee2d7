//! The etcd below Kubernetes. With etcd 3.4, kube-apiserver cannot serve lists from its cache.

use crate::{setup, step};
use anyhow::{Context, Result};
use std::path::PathBuf;
use std::process::Command;

/// Unpacks Debian 13's etcd 3.5 into the directory `$0`, with package lists of its own. Nothing is installed.
const UNPACK: &str = r#"
    mkdir -p "$0/lists/partial" && cd "$0"
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" > sources.list
    apt() {
        apt-get -qq -o Dir::Etc::sourcelist="$0/sources.list" -o Dir::Etc::sourceparts=- \
            -o Dir::State::lists="$0/lists" -o Dir::Cache="$0" -o APT::Sandbox::User=root "$@"
    }
    apt update
    apt download etcd-server
    dpkg --extract etcd-server_*.deb .
"#;

pub(crate) fn for_kubernetes() -> Result<PathBuf> {
    let dir = setup::cache()?.join("etcd-3.5");
    let program = dir.join("usr/bin/etcd");
    if !program.exists() {
        step("etcd 3.5", "a minute", Command::new("sh").args(["-ec", UNPACK]).arg(&dir))
            .context("cannot get etcd from Debian 13")?;
    }
    Ok(program)
}
