//! The steps of every operation on a volume, and the order in which they are performed, recorded and undone.
//!
//! Pure: a `Host` performs the steps. docs/internals/volumes.md describes them.

mod run;
#[cfg(test)]
mod tests;

pub use run::{Failure, Flow, Host, recover, run};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Provision,
    Restore,
    Clone,
    Snapshot,
    /// The backup of a built-in volume, from a copy of one moment.
    BackUpCopy,
    /// The backup of a `local` volume for which there is no such copy.
    BackUpDirectory,
    /// The backup of any other volume without a copy, through a pod's mount.
    BackUpMount,
    /// Restores a backup into scratch space.
    Verify,
    Delete,
    Publish,
    Expand,
    Unpublish,
    Release,
    /// The source's part in a move.
    Send,
    /// The target's part.
    Receive,
    /// After the switch, the new copy gets the name that pods mount, and the old copy loses it.
    Rename,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Asks a master whether the job is still due.
    Confirm,
    /// Finishes the job if an earlier attempt has created the volume.
    FindExisting,
    TakeTurn,
    OpenRepository,
    /// Creates the repository if there is none, and removes stale locks.
    PrepareRepository,
    UseMount,
    RunBeforeHooks,
    CreateScratch,
    /// Locks the source, and reserves the space for its copy.
    PrepareCopy,
    Freeze,
    Copy,
    Thaw,
    RunAfterHooks,
    Upload,
    ReleaseMount,
    RemoveScratch,
    Prune,
    Check,
    List,
    Unlock,
    Download,
    Grow,
    /// Gives the finished scratch volume its name.
    Commit,
    Delete,
    /// Asks a master for the right to publish or expand, and for the driver's Secrets.
    Acquire,
    RecordMount,
    Stage,
    Publish,
    SetOwner,
    RecordPublished,
    Expand,
    ReportSize,
    Unpublish,
    ForgetMount,
    Unstage,
    /// Connects the two workers of a move.
    Connect,
    /// Starts the confined process that reads the volume.
    OpenSource,
    /// Learns the volume's size and form, and reserves its space.
    Reserve,
    /// Starts the confined process that writes the copy.
    OpenTarget,
    /// The passes while the pods run.
    CopyInUse,
    /// Waits until the masters hold the volume, and no pod has it.
    AwaitStop,
    CopyRest,
    /// Compares the two trees, and checks that the source has not changed since its pods stopped.
    Verify,
    Sync,
    CloseVolume,
    Rename,
}

/// A state that outlives the worker's process, and that a later step must end. Journals store these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard {
    /// A killed restic leaves its lock in the repository.
    RepositoryLock,
    /// The volume stays published on this node.
    Mount,
    /// The application waits for its second hook.
    Hooks,
    Scratch,
    Freeze,
    /// A process writes to the new copy of a volume.
    Transfer,
}

impl Operation {
    /// The operations of a move, which need two nodes and the masters.
    pub const OF_MOVES: [Operation; 3] = [Operation::Send, Operation::Receive, Operation::Rename];

    /// The operations that a node performs alone.
    pub const ALL: [Operation; 13] = [
        Operation::Provision,
        Operation::Restore,
        Operation::Clone,
        Operation::Snapshot,
        Operation::BackUpCopy,
        Operation::BackUpDirectory,
        Operation::BackUpMount,
        Operation::Verify,
        Operation::Delete,
        Operation::Publish,
        Operation::Expand,
        Operation::Unpublish,
        Operation::Release,
    ];

    #[rustfmt::skip]
    pub fn steps(self) -> &'static [Step] {
        use Step::*;
        match self {
            Operation::Provision => &[Confirm, FindExisting, CreateScratch, Commit],
            Operation::Restore => &[Confirm, FindExisting, TakeTurn, OpenRepository, CreateScratch, Download, Commit],
            Operation::Clone => &[Confirm, FindExisting, PrepareCopy, Freeze, Copy, Thaw, Grow, Commit],
            Operation::Snapshot => &[Confirm, FindExisting, PrepareCopy, Freeze, Copy, Thaw, Commit],
            Operation::BackUpCopy => &[
                Confirm, TakeTurn, OpenRepository, PrepareRepository,
                RunBeforeHooks, PrepareCopy, Freeze, Copy, Thaw, RunAfterHooks, Upload, RemoveScratch,
                Prune, Check, List, Unlock,
            ],
            Operation::BackUpDirectory => &[
                Confirm, TakeTurn, OpenRepository, PrepareRepository,
                RunBeforeHooks, Upload, RunAfterHooks,
                Prune, Check, List, Unlock,
            ],
            Operation::BackUpMount => &[
                Confirm, TakeTurn, OpenRepository, PrepareRepository,
                UseMount, RunBeforeHooks, Upload, RunAfterHooks, ReleaseMount,
                Prune, Check, List, Unlock,
            ],
            Operation::Verify => &[Confirm, TakeTurn, OpenRepository, CreateScratch, Download, RemoveScratch],
            Operation::Delete => &[Confirm, Delete],
            // The ledger of mounts is the journal of the last four.
            Operation::Publish => &[Acquire, RecordMount, Stage, Publish, SetOwner, RecordPublished],
            Operation::Expand => &[Acquire, Expand, ReportSize],
            Operation::Unpublish => &[Unpublish, ForgetMount],
            Operation::Release => &[Unstage],
            // The source keeps no journal, so a volume can leave a full disk. Its process only reads, and ends with the worker.
            Operation::Send => &[Confirm, Connect, OpenSource, CopyInUse, AwaitStop, CopyRest, Verify, CloseVolume],
            Operation::Receive => &[
                Confirm, Connect, Reserve, CreateScratch, Commit,
                OpenTarget, CopyInUse, CopyRest, Verify, Sync, CloseVolume,
            ],
            Operation::Rename => &[Confirm, Rename],
        }
    }
}

impl Step {
    /// The guard that is in the journal before this step starts.
    pub fn takes(self) -> Option<Guard> {
        match self {
            Step::PrepareRepository => Some(Guard::RepositoryLock),
            Step::UseMount => Some(Guard::Mount),
            Step::RunBeforeHooks => Some(Guard::Hooks),
            Step::CreateScratch | Step::PrepareCopy => Some(Guard::Scratch),
            Step::Freeze => Some(Guard::Freeze),
            Step::OpenTarget => Some(Guard::Transfer),
            _ => None,
        }
    }

    /// Whether the step ends a guard. It must also work if the guard was taken only in part, or not at all.
    pub fn undoes(self, guard: Guard) -> bool {
        self == guard.undone_by()
    }

    /// Such a step also runs in a cancelled job.
    pub fn is_cleanup(self) -> bool {
        matches!(
            self,
            Step::Unlock
                | Step::ReleaseMount
                | Step::RunAfterHooks
                | Step::RemoveScratch
                | Step::Thaw
                | Step::CloseVolume
        )
    }

    /// The backup is complete before these steps, so their failure is only a warning.
    pub fn is_optional(self) -> bool {
        matches!(self, Step::Prune | Step::Check | Step::List)
    }
}

impl Guard {
    pub fn undone_by(self) -> Step {
        match self {
            Guard::RepositoryLock => Step::Unlock,
            Guard::Mount => Step::ReleaseMount,
            Guard::Hooks => Step::RunAfterHooks,
            Guard::Scratch => Step::RemoveScratch,
            Guard::Freeze => Step::Thaw,
            Guard::Transfer => Step::CloseVolume,
        }
    }
}
