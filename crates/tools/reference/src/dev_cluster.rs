//! A development cluster of Balsa that is removed when dropped.

use crate::process::output;
use anyhow::Result;
use std::path::{Path, PathBuf};

pub struct DevCluster {
    balsa: PathBuf,
    pub dir: PathBuf,
}

impl DevCluster {
    /// Starts a cluster below `root`, without upstream DNS servers. `flags` are passed to `balsa dev up`.
    pub fn up(balsa: &Path, root: &Path, flags: &[&str]) -> Result<DevCluster> {
        let cluster = DevCluster { balsa: balsa.into(), dir: root.join("balsa") };
        let resolv_conf = root.join("resolv.conf");
        std::fs::write(&resolv_conf, "")?;
        cluster.dev(&[&["up", "--resolv-conf", &resolv_conf.to_string_lossy()], flags].concat())?;
        Ok(cluster)
    }

    /// Runs a subcommand of `balsa dev`.
    pub fn dev(&self, words: &[&str]) -> Result<String> {
        output(&mut testkit::balsa(&self.balsa, &self.dir, &[&["dev"], words].concat()))
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if let Err(error) = self.dev(&["down"]) {
            eprintln!("{error:#}");
        }
    }
}
