//! When a file system is full, or soon will be.

use crate::finding::Finding;
use metering::{ClaimUsage, Space};
use objects::problem::Severity;

/// A worker collects unused images from 85%, so a node can stay near that figure.
pub(super) const NODE_PERCENT_MAX: i64 = 92;
pub(super) const VOLUME_PERCENT_MAX: i64 = 90;
const FULL_PERCENT: i64 = 98;
const FORECAST_MAX_S: i64 = 24 * 3_600;

#[derive(Clone)]
pub(crate) struct Shortage {
    pub(super) is_full: bool,
    pub(super) cause: String,
}

pub(super) fn size(bytes: i64) -> String {
    match bytes >> 20 {
        mebibytes @ ..10_240 => format!("{mebibytes} MiB"),
        mebibytes => format!("{} GiB", mebibytes >> 10),
    }
}

pub(super) fn shortage(space: Space, percent_max: i64) -> Option<Shortage> {
    let of_bytes = space.percent_used();
    let of_inodes = space.percent_of_inodes_used();
    let cause = match space.full_in_s {
        _ if of_inodes >= percent_max && of_inodes > of_bytes => format!("{of_inodes}% of its inodes are used"),
        _ if of_bytes >= percent_max => format!("{of_bytes}% is used, and {} is left", size(space.available)),
        Some(seconds @ ..FORECAST_MAX_S) => {
            format!("at the rate of the last hour, it is full within {} h", seconds / 3_600 + 1)
        }
        _ => return None,
    };
    Some(Shortage { is_full: of_bytes.max(of_inodes) >= FULL_PERCENT, cause })
}

/// The disk of a `local` volume is that of its node.
pub(super) fn of_claim(claim: &ClaimUsage) -> Option<Shortage> {
    if claim.shares_disk { None } else { shortage(claim.space, VOLUME_PERCENT_MAX) }
}

impl Shortage {
    /// `new` takes the reason and the predicate. Only a full disk explains the failures of pods.
    pub(super) fn finding(self, new: impl FnOnce(&'static str, &str) -> Finding) -> Finding {
        let finding = if self.is_full {
            new("DiskFull", "has no space left").severity(Severity::Critical)
        } else {
            Finding { absorbs: false, ..new("DiskFilling", "will soon have no space left") }
        };
        finding.cause(self.cause)
    }
}
