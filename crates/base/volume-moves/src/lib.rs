//! The move of a built-in volume to another node: its request, its record, its phases, and the status that users see.
//!
//! Pure. docs/internals/moves.md describes the design.

mod phases;
mod record;
mod request;
mod status;
pub mod steps;

pub use phases::{Facts, Next, next};
pub use record::{Duty, Move, Phase, RECORD};
pub use request::{DISCARD_REPLACED, Origin, RATE, Request, bytes_per_second, origins, validate};
pub use status::{STATUS, Stage, Status};

/// The worker can send and receive volumes.
pub const CAPABILITY: &str = "volume-moves";
/// On a Node whose host will not return. `balsa node retire --lost` sets it.
pub const LOST: &str = "balsa.dev/lost";
/// The switch is one transaction, and the volumes are copied at the same time.
pub const CLAIMS_MAX: usize = 16;
/// How long the old copy of a volume stays.
pub const KEPT_MS: i64 = 24 * 3_600_000;
/// On a Node that `balsa node retire` has cordoned. The pods of the volumes that are still there may start on it.
pub const RETIRING: &str = "balsa.dev/retiring";
