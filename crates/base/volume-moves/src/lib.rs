//! The move of a built-in volume to another node: its request, its record, its phases, and the status that users see.
//!
//! Pure. docs/internals/moves.md describes the design.

mod need;
mod phases;
mod record;
mod request;
mod status;
pub mod steps;

pub use need::Need;
pub use phases::{Facts, Next, next};
pub use record::{Duty, Move, Phase, RECORD};
pub use request::{DISCARD_REPLACED, Origin, RATE, Request, bytes_per_second, origins, validate};
pub use status::{STATUS, Stage, Status};

/// The worker can take part in a switch, as a restore needs.
pub const CAPABILITY: &str = "volume-moves";
/// It can also send and receive volumes: it has rsync, and compares the contents of the copy.
pub const TRANSFERS: &str = "verified-transfers";
/// What a node without that capability lacks.
pub const TRANSFERS_REMEDY: &str =
    "it needs rsync, and a worker of version 0.7 or newer with containerd; restart the worker after installing rsync";
/// On a Node whose host will not return. `balsa node retire --lost` sets it.
pub const LOST: &str = "balsa.dev/lost";
/// The switch is one transaction, and the volumes are copied at the same time.
pub const CLAIMS_MAX: usize = 16;
/// How long the old copy of a volume stays.
pub const KEPT_MS: i64 = 24 * 3_600_000;
/// On a Node that `balsa node drain` or `retire` has cordoned. The pods of the volumes that are still there may start on it.
pub const RETIRING: &str = "balsa.dev/retiring";
