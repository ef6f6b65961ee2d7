//! The jobs that masters give to workers for their volumes, and a worker's requests about them.
//!
//! `wire` converts these types to and from protobuf.

pub mod json_calls;
mod wire;

pub use wire::{decode_request, decode_response, encode_request, encode_response};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use objects::volumes::backup::Stored;
use objects::volumes::protocol::{Source, Texts};
use prost::Message;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// The channel of the first frame of a stream that a worker opens for `Work::Receive`.
pub const TRANSFER_CHANNEL: u32 = 1;
/// The type of the stream that the master then requests from the sender. Its parameters are `uid` and `attempt`.
pub const TRANSFER_STREAM: &str = "move";

/// The object that asks for a job.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "json_calls::Subject")]
pub struct Subject {
    pub kind: u16,
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// Work for one worker, which repeats it until a master has recorded its result.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Job {
    pub subject: Subject,
    pub driver: String,
    pub handle: String,
    pub work: Work,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Work {
    /// Unstage a CSI volume that no pod uses. See `objects::volumes::holders`.
    Release {
        token: u64,
    },
    Create {
        bytes: u64,
        fs_type: String,
        is_block: bool,
        source: Source,
    },
    Delete,
    /// Copy the volume `of` to the job's handle. `of` is empty for a snapshot that must exist already.
    Snapshot {
        of: String,
    },
    Backup {
        started_ms: i64,
        keep: u32,
    },
    /// Restore the claim's newest backup into scratch space, and compare it with its digests.
    Verify {
        started_ms: i64,
    },
    Send(Transfer),
    /// The job's handle is that of the new copy.
    Receive(Transfer),
    /// Give the received copy the handle under which pods mount it.
    Adopt {
        handle: String,
    },
    /// Give the old copy the handle of its own record.
    SetAside {
        handle: String,
    },
}

/// One attempt to copy a volume to another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    pub attempt: u32,
    /// The handle under which pods mount the volume.
    pub volume: String,
    /// Its capacity.
    pub bytes: u64,
    pub is_block: bool,
    pub bytes_per_second: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct FirstPass {
    pub bytes: u64,
    pub milliseconds: u64,
}

/// How far the masters are with stopping the pods of a volume.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum VolumeUse {
    Running,
    Stopping,
    Stopped,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The size of a snapshot or a backup.
    pub bytes: u64,
    /// The ID of a backup.
    pub id: String,
    /// What went wrong without making the job fail.
    pub warning: String,
    /// The `repository_id` of a backup.
    pub repository: String,
    /// The claim's backups, the newest first. Empty if they could not be listed.
    pub backups: Vec<Stored>,
    /// `None` if the repository was not checked.
    pub check: Option<Result<(), String>>,
    /// Why a backup is not of one moment. Empty if it is.
    pub inconsistency: String,
    /// The lineage of a restored backup.
    pub lineage: String,
}

/// The data that a job backs up or restores.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Owner {
    /// Empty for a restore into a new claim.
    pub claim_uid: String,
    /// The UID of the first claim that had the data.
    pub lineage: String,
    pub epoch: u64,
    /// The job restores over data that exists.
    pub replaces_data: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    /// An IP address, or a name that `service_of` accepts.
    pub host: String,
    pub port: u16,
    /// The address is one of the worker's own.
    pub is_local: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// The percentage that is complete. With 0, it only checks that the job is still due.
    Progress(u8),
    Repository,
    /// Asks whether this backup may create its repository now. restic corrupts one that two processes create.
    CreateRepository,
    Connect(Destination),
    /// The volume has been copied while it was in use. Asks for its pods to be stopped.
    Copied(FirstPass),
    Finished(Result<Outcome, String>),
}

/// It has no `Debug`, because it can hold credentials.
#[derive(Clone, PartialEq)]
pub enum Response {
    Done,
    Repository { credentials: Texts, is_check_due: bool, namespace: String, owner: Owner },
    Turn(bool),
    Address(SocketAddr),
    Use(VolumeUse),
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// A worker of feature level 6 recognizes this text in a JSON response.
    #[error("the job was withdrawn")]
    Withdrawn,
    #[error("{0}")]
    Rejected(String),
    /// The request can succeed later.
    #[error("{0}")]
    Unavailable(String),
}

impl From<String> for Error {
    fn from(why: String) -> Error {
        Error::Rejected(why)
    }
}

impl From<&str> for Error {
    fn from(why: &str) -> Error {
        Error::Rejected(why.into())
    }
}

/// A user's repository must not lead to the node itself, or to a metadata service.
pub fn check_address(address: IpAddr) -> Result<(), Error> {
    if objects::destination::is_forbidden(address) {
        let address = address.to_canonical();
        return Err(format!("a repository must not be at a loopback or link-local address, such as {address}").into());
    }
    Ok(())
}

impl Job {
    /// The job as one segment of a path, with which a worker reaches its repository through a master.
    pub fn token(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(protos::dispatch::VolumeJob::from(self.clone()).encode_to_vec())
    }

    pub fn from_token(token: &str) -> Option<Job> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        protos::dispatch::VolumeJob::decode(&bytes[..]).ok()?.try_into().ok()
    }
}
