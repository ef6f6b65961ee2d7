//! Lets the worker on a restored master's host join, although its token or its identity is that of a discarded cluster.

use anyhow::{Context, Result};
use authz::Role;
use member::config::{MasterConfig, WorkerConfig};
use member::files::DataDir;
use member::startup::Site;
use std::path::{Path, PathBuf};
use trust::Trust;

const FILE: &str = "worker.yaml";
const TOKEN_TTL_MS: i64 = 7 * 24 * 3_600_000;

pub(super) struct HostWorker {
    directory: PathBuf,
    config: WorkerConfig,
    token: Option<String>,
}

impl HostWorker {
    /// The worker that `balsa init --worker` has configured for this master, unless it belongs to the restored cluster.
    pub(super) fn beside(path: &Path, master: &MasterConfig, cluster_id: &str) -> Option<HostWorker> {
        let directory = std::path::absolute(path).ok()?.parent()?.to_path_buf();
        let config = WorkerConfig::load(&directory.join(FILE)).ok()?;
        let identity = DataDir(config.data_dir.clone()).identity().ok()?;
        let is_member = identity.is_some_and(|identity| identity.cluster_id == cluster_id);
        let is_own = config.address == master.address && config.masters.contains(&master.api_addr());
        (is_own && !is_member).then_some(HostWorker { directory, config, token: None })
    }

    /// The token is bound to the worker's name, so it is also valid if the backup has a Node of that name.
    pub(super) fn admit(&mut self, trust: &mut Trust) -> Result<()> {
        let name = Some(self.config.name.clone());
        self.token = Some(pki::join_tokens::create(trust, Role::Worker, name, TOKEN_TTL_MS, cli_support::now())?);
        Ok(())
    }

    /// The worker keeps its volumes, and joins at its next start.
    pub(super) fn hand_over(self) -> Result<()> {
        let token = self.token.context("no token was created")?;
        let directory = DataDir(self.directory);
        let text = directory.read(FILE)?.unwrap_or_default();
        let text = match self.config.token.as_deref().filter(|old| !old.is_empty()) {
            Some(old) => text.replace(old, &token),
            None => format!("{}\ntoken: {token}\n", text.trim_end()),
        };
        directory.write(FILE, &text)?;
        Site::of_worker(&directory.path(FILE), &self.config)?.reset();
        let data = DataDir(self.config.data_dir);
        if data.identity()?.is_some() {
            data.remove("identity.json")?;
            eprintln!("This host's worker belonged to another cluster. Restart it, so that it joins the restored one.");
        }
        Ok(())
    }
}
