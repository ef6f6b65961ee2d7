//! The problem that no leader can report: a master has no quorum.

use crate::facts::Master;
use crate::finding::{self, topic};
use objects::Timestamp;
use objects::problem::{Metadata, ObjectName, Problem, Severity, Time};
use state::View;

/// An election, and the restart of a single master, take less.
pub const HOLD_MS: i64 = 15_000;
pub const REASON: &str = "NoQuorum";

/// As seen by the master among `masters` that has had no leader since that time.
pub fn problem(masters: &[Master], since: Timestamp, view: &View, now: Timestamp) -> Problem {
    let own = masters.iter().find(|master| master.is_self).map_or("", |master| &master.name);
    let lost = masters.iter().filter(|master| master.is_voter && !master.is_reachable);
    let lost = Vec::from_iter(lost.map(|master| master.name.as_str())).join(", ");
    let cause = match lost.as_str() {
        "" => format!("{own} reaches all masters, but they elect no leader"),
        _ => format!("{own} cannot reach {lost}"),
    };
    let id = finding::id(topic::CLUSTER, "", "quorum");
    let uid = objects::volumes::digest(&format!("{own} {}", since.0));
    Problem {
        metadata: Metadata {
            namespace: id.namespace.to_string(),
            name: id.name.to_string(),
            uid,
            creation_timestamp: Time(since),
        },
        severity: Severity::Critical,
        reason: REASON.into(),
        object: ObjectName::new("Cluster", "", "quorum"),
        summary: format!("Master {own} has no quorum"),
        cause,
        remedy:
            "Start the masters that are down, or repair the network. Pods keep running, but nothing is replaced. If \
                 a majority is permanently lost, see `balsa recover --help`."
                .into(),
        since: Time(since),
        silenced_until: crate::silences::until(&id, view, now).map(Time),
        ..Problem::default()
    }
}

/// Of the masters that reach each other, only the first by name sends a message.
pub fn is_reporter(masters: &[Master]) -> bool {
    let reachable = masters.iter().filter(|master| master.is_reachable || master.is_self);
    reachable.min_by_key(|master| &master.name).is_some_and(|master| master.is_self)
}
