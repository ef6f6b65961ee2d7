//! The HTTPS protocol between `balsa upgrade` and the agents. Builds of different versions speak it, so fields can only
//! be added.
//!
//! `GET /v1/ROLE/NAME` returns a `Status`, and so does a successful `POST` to one of its `Action`s.

use serde::{Deserialize, Serialize};

pub(crate) const PORT: u16 = 6445;
/// The digests of the packages that may be installed, separated by spaces. It is an annotation of a worker's Node, and of
/// the ConfigMap for masters. The agent reads it back, which proves that the cluster still accepts the caller.
pub(crate) const APPROVED: &str = "balsa.dev/upgrade-packages";
pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
pub(crate) const CONFIG_MAP: &str = "balsa-upgrade";
/// The request header with the `Order` of `Action::Install`, whose body is the package.
pub(crate) const ORDER_HEADER: &str = "x-balsa-order";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Master,
    Worker,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Worker => "worker",
        }
    }

    /// The object that has the annotation `APPROVED`.
    pub(crate) fn approval_path(self, name: &str) -> String {
        match self {
            Role::Master => format!("{CONFIG_MAPS}/{CONFIG_MAP}"),
            Role::Worker => format!("/api/v1/nodes/{}", cli_support::discovery::escape(name)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Installs the package, restarts the member and starts a trial.
    Install,
    /// Ends the trial and keeps the package.
    Commit,
    RollBack,
    /// Lets a master report its build's feature level.
    Release,
}

impl Action {
    pub(crate) const ALL: [Action; 4] = [Action::Install, Action::Commit, Action::RollBack, Action::Release];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Action::Install => "install",
            Action::Commit => "commit",
            Action::RollBack => "roll-back",
            Action::Release => "release",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Order {
    /// SHA-256 of the package, in hexadecimal.
    pub(crate) digest: String,
    /// The feature level in force.
    pub(crate) level: u32,
    /// The agent rolls back by itself if the trial is not committed within this time after the restart.
    pub(crate) trial_seconds: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Status {
    /// As in `std::env::consts::ARCH`.
    pub(crate) architecture: String,
    /// The digest of the last committed package; empty if the agent has installed none.
    pub(crate) installed: String,
    /// The digest of the package on trial.
    pub(crate) trial: Option<String>,
    /// Of a worker's current start; empty until the worker has started again after an installation.
    pub(crate) boot_id: String,
    pub(crate) holds_level: bool,
}
