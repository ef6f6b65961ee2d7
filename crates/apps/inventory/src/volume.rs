//! Where the data of a claim is outside the cluster.

use std::path::PathBuf;

#[derive(Clone, Debug)]
pub enum Location {
    DockerVolume(String),
    /// An anonymous volume.
    DockerContainer {
        name: String,
        path: String,
    },
    /// On this host. `is_copied`: it is small, and `--apply` copies it.
    Directory {
        written: String,
        path: PathBuf,
        is_copied: bool,
    },
    /// The claim of the same name in the source cluster.
    Claim {
        place: String,
        is_block: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Volume {
    pub namespace: String,
    pub claim: String,
    pub location: Location,
}
