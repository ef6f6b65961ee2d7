//! What the agent does on its host. Every method blocks, and the caller runs one at a time.

use crate::installation::{self, Installation};
use crate::package;
use crate::protocol::{Order, Role, Status};
use anyhow::{Context, Result, bail, ensure};
use member::config::{MasterConfig, WorkerConfig};
use member::files::{BOOT_ID, DataDir, LEVEL_HOLD};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The longest trial that an order can ask for.
const TRIAL_MAX: Duration = Duration::from_secs(3_600);

/// A master or worker of this host.
#[derive(Clone)]
pub(crate) struct Local {
    pub(crate) role: Role,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) dir: DataDir,
    pub(crate) masters: Vec<String>,
}

impl Local {
    pub(crate) fn load(role: Role, path: &Path) -> Result<Local> {
        Ok(match role {
            Role::Master => {
                let config = MasterConfig::load(path)?;
                let masters = vec![config.api_addr()];
                Local { role, name: config.name, address: config.address, dir: DataDir(config.data_dir), masters }
            }
            Role::Worker => {
                let WorkerConfig { name, address, data_dir, masters, .. } = WorkerConfig::load(path)?;
                Local { role, name, address, dir: DataDir(data_dir), masters }
            }
        })
    }

    /// How the member reaches its masters.
    pub(crate) fn access(&self) -> Result<client::Access> {
        let pki::Credential { certificate, key } = self.dir.credential(self.role.name())?;
        let servers =
            self.masters.iter().map(|address| client::Server { name: address.clone(), address: address.clone() });
        let identity = Some(client::Identity { certificate, key });
        Ok(client::Access { ca: self.dir.ca()?, identity, servers: servers.collect(), namespace: None })
    }

    pub(crate) fn id(&self) -> String {
        format!("{}/{}", self.role.name(), self.name)
    }
}

pub(crate) struct Host {
    pub(crate) members: Vec<Local>,
    pub(crate) installation: Installation,
    pub(crate) restart: String,
    pub(crate) scratch: PathBuf,
    /// When the trial is rolled back. A trial from before the agent's start has none, and is rolled back at once.
    pub(crate) deadline: Option<Instant>,
}

impl Host {
    pub(crate) fn status(&self, local: &Local) -> Result<Status> {
        let trial = self.installation.record.trial.as_ref().filter(|trial| trial.member == local.id());
        Ok(Status {
            architecture: std::env::consts::ARCH.into(),
            installed: self.installation.installed(&local.id()),
            trial: trial.map(|trial| trial.digest.clone()),
            boot_id: local.dir.read(BOOT_ID)?.unwrap_or_default(),
            holds_level: local.dir.read(LEVEL_HOLD)?.is_some(),
        })
    }

    fn restart(&self, local: &Local) -> Result<()> {
        local.dir.remove(BOOT_ID)?;
        let mut command = Command::new("sh");
        command.args(["-c", &self.restart]).env("ROLE", local.role.name()).env("NAME", &local.name);
        let status = command.env("PROGRAM", self.installation.program()).stdin(Stdio::null()).status()?;
        ensure!(status.success(), "the restart command failed ({status})");
        Ok(())
    }

    /// Finds a wrong architecture or a missing library before the member is stopped.
    fn try_program(&self, program: &package::File) -> Result<()> {
        installation::replace(&self.scratch, &program.content, true)?;
        let output =
            Command::new("timeout").arg("30").arg(&self.scratch).arg("--version").stdin(Stdio::null()).output();
        std::fs::remove_file(&self.scratch)?;
        let output = output.context("running timeout")?;
        let why = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "the new program does not run on this host ({}): {}",
            output.status,
            why.trim()
        );
        Ok(())
    }

    pub(crate) fn install(&mut self, local: &Local, order: &Order, package: &[u8]) -> Result<()> {
        if let Some(trial) = &self.installation.record.trial {
            bail!("{} is still on trial with another installation; try again when that has ended", trial.member);
        }
        ensure!(package::digest(package) == order.digest, "the package does not match its checksum");
        let files = package::files(package)?;
        self.try_program(package::program(&files)?)?;
        // Both members of a host run the same file, so the master could restart with it at any time.
        for master in self.members.iter().filter(|member| member.role == Role::Master) {
            master.dir.write(LEVEL_HOLD, &order.level.to_string())?;
        }
        tracing::info!(member = local.id(), digest = order.digest, "installing a package");
        let started =
            self.installation.start_trial(&local.id(), &order.digest, &files).and_then(|()| self.restart(local));
        if let Err(error) = started {
            self.roll_back().with_context(|| format!("{error:#}, and the rollback failed"))?;
            bail!("{error:#}; the previous version is restored");
        }
        self.deadline = Some(Instant::now() + Duration::from_secs(order.trial_seconds).min(TRIAL_MAX));
        Ok(())
    }

    pub(crate) fn commit(&mut self, local: &Local) -> Result<()> {
        ensure!(self.status(local)?.trial.is_some(), "the installation has been rolled back");
        tracing::info!(member = local.id(), "keeping the package");
        self.deadline = None;
        self.installation.commit(&Vec::from_iter(self.members.iter().map(Local::id)))
    }

    /// Does nothing without a trial.
    pub(crate) fn roll_back(&mut self) -> Result<()> {
        let Some(trial) = self.installation.record.trial.clone() else { return Ok(()) };
        tracing::warn!(member = trial.member, "rolling back");
        self.deadline = None;
        self.installation.undo()?;
        // A master that kept running the new program could raise the feature level above that of its file.
        let is_affected =
            |other: &&Local| other.id() != trial.member && self.installation.has_lost(&other.id(), &trial.digest);
        let others = self.members.iter().filter(is_affected).try_for_each(|other| self.restart(other));
        let restarted = match self.members.iter().find(|local| local.id() == trial.member) {
            Some(local) => self.restart(local),
            None => Ok(()),
        };
        self.installation.end_trial().and(restarted).and(others)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.installation.record.trial.is_some() && self.deadline.is_none_or(|deadline| Instant::now() > deadline)
    }

    pub(crate) fn release(&mut self, local: &Local) -> Result<()> {
        ensure!(self.installation.record.trial.is_none(), "an installation is still on trial");
        self.installation.forget_previous()?;
        local.dir.remove(LEVEL_HOLD)
    }
}
