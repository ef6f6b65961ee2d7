//! The commands that prepare and check a host: `balsa init`, `join`, `run`, `doctor` and `encryption`.

#[macro_use]
extern crate cli_support;

mod administrator;
pub mod doctor;
pub mod encryption;
mod host;
mod ranges;
pub mod run;
pub mod setup;

use anyhow::{Context, Result};
use member::config::{MasterConfig, WorkerConfig};
use member::encryption::KeyFile;
use std::path::Path;

/// Where the packaged systemd units read `master.yaml` and `worker.yaml`.
const CONFIG_DIR: &str = "/etc/balsa";

/// The configuration file of either role.
enum Config {
    Master(Box<MasterConfig>),
    Worker(Box<WorkerConfig>),
}

impl Config {
    fn load(path: &Path) -> Result<Config> {
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        let is_worker = |fields: serde_json::Value| ["masters", "token"].iter().any(|key| fields.get(key).is_some());
        Ok(match serde_saphyr::from_str(&text).is_ok_and(is_worker) {
            true => Config::Worker(WorkerConfig::load(path)?.into()),
            false => Config::Master(MasterConfig::load(path)?.into()),
        })
    }

    fn role(&self) -> &'static str {
        match self {
            Config::Master(_) => "master",
            Config::Worker(_) => "worker",
        }
    }

    fn data_dir(&self) -> &Path {
        match self {
            Config::Master(config) => &config.data_dir,
            Config::Worker(config) => &config.data_dir,
        }
    }

    fn key_file(&self) -> KeyFile {
        match self {
            Config::Master(config) => config.key_file(),
            Config::Worker(config) => config.key_file(),
        }
    }
}
