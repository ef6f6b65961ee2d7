//! The annotations that give an object a behavior of Docker Compose, and the names that `balsa volume copy` uses.
//!
//! `balsa import` writes them. docs/reference/compose.md describes each.

use serde::{Deserialize, Serialize};

/// On a pod: `USER` or `USER:GROUP`, which are resolved in the image.
pub const USER: &str = "balsa.dev/user";
/// On every object that `balsa deploy` writes: the name of its project.
pub const PROJECT: &str = "deploy.balsa.dev/project";
/// On a pod: the volumes that get the image's files while they are empty, separated by commas.
pub const FILL_FROM_IMAGE: &str = "balsa.dev/fill-from-image";
/// On a pod: a JSON object with the image whose files each of these volumes gets while it is empty. The images must be in
/// the built-in registry, in the pod's namespace.
pub const FILL_FROM: &str = "balsa.dev/fill-from";
/// The directory of such an image that has the files.
pub const FILES_DIRECTORY: &str = "/files";
/// On a pod: the volume that holds each `VOLUME` of an image.
pub const DECLARED_VOLUMES: &str = "balsa.dev/declared-volumes";
/// The reason of the event for such a `VOLUME` in an `emptyDir`.
pub const UNKEPT_VOLUME: &str = "VolumeNotPersistent";
/// On a pod: a Secret that it uses. In the command of a probe or a hook, the word `$(KEY)` stands for the value of that key.
pub const HIDDEN_WORDS: &str = "balsa.dev/hidden-words";
/// On a pod: a label, a scheduling gate, and an annotation with a JSON list of `Dependency`.
pub const DEPENDS_ON: &str = "balsa.dev/depends-on";
pub const DEPENDENCIES_MAX: usize = 64;
/// On a Job: a pod that is deleted neither succeeds nor fails.
pub const REPLACE_DELETED_PODS: &str = "balsa.dev/replace-deleted-pods";
/// On a Service: its cluster IP also forwards the ports and protocols that it does not list.
pub const ALL_PORTS: &str = "balsa.dev/all-ports";
/// On a Service with `publishNotReadyAddresses`: pods that are not ready get traffic only while none is ready.
pub const PREFER_READY: &str = "balsa.dev/prefer-ready";
/// On a Service: a pod gets no traffic in the first seconds of its readiness, while an older pod is ready.
pub const MIN_READY_SECONDS: &str = "balsa.dev/min-ready-seconds";
/// On a Service: further names in its namespace, separated by commas. They can have underscores and dots.
pub const DNS_NAMES: &str = "balsa.dev/dns-names";
pub const DNS_NAMES_MAX: usize = 16;
/// The image of a pod that only holds a claim for a copy. It is never pulled.
pub const COPY_IMAGE: &str = "balsa.invalid/volume-copy";

/// Whether `DNS_NAMES` can have this name. With a namespace and the cluster's domain, it fits into 253 bytes.
pub fn is_dns_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    name.len() <= 170 && name.split('.').all(|label| (1..64).contains(&label.len()) && label.bytes().all(is_allowed))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkloadKind {
    Deployment,
    DaemonSet,
    Job,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    Started,
    Ready,
    Complete,
}

/// A workload in the pod's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    pub kind: WorkloadKind,
    pub name: String,
    pub condition: Condition,
}

/// The command of an `exec` in a pod with `COPY_IMAGE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyCommand {
    Read,
    Write,
    Overwrite,
    /// Reports when the volume last changed.
    LastChange,
}

impl CopyCommand {
    pub fn name(self) -> &'static str {
        match self {
            CopyCommand::Read => "balsa.dev/read-volume",
            CopyCommand::Write => "balsa.dev/write-volume",
            CopyCommand::Overwrite => "balsa.dev/overwrite-volume",
            CopyCommand::LastChange => "balsa.dev/last-change-of-volume",
        }
    }

    pub fn parse(name: &str) -> Option<CopyCommand> {
        let all = [CopyCommand::Read, CopyCommand::Write, CopyCommand::Overwrite, CopyCommand::LastChange];
        all.into_iter().find(|one| one.name() == name)
    }

    pub fn writes(self) -> bool {
        matches!(self, CopyCommand::Write | CopyCommand::Overwrite)
    }
}
