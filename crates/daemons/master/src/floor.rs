//! The one gate for a cluster below `state::FEATURE_LEVEL_MIN`, whose other masters would mishandle what this build writes.
//!
//! Such a cluster serves only its status, backups and membership changes, and runs no controller. Its level rises when every
//! master has reported a newer build. Workers keep their pods meanwhile.

use raft_node::{Member, Node};
use state::FEATURE_LEVEL_MIN;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(20);
const LOG_EVERY: Duration = Duration::from_secs(10);
/// The starts of the paths that are served at any level.
const ALWAYS_SERVED: [&str; 5] = ["/balsa.cluster.", "/healthz", "/livez", "/metrics", "/version"];

fn is_reached(node: &Node) -> bool {
    node.store().view().state().feature_level() >= FEATURE_LEVEL_MIN
}

/// Returns when the cluster has reached the floor. Its level never falls.
pub(crate) async fn reached(node: &Node) {
    while !is_reached(node) {
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

pub(crate) async fn log_until_reached(node: &Node) {
    while tokio::time::timeout(LOG_EVERY, reached(node)).await.is_err() {
        if let Err(why) = require(node).await {
            tracing::error!(why, "not serving");
        }
    }
}

/// Masters still ask each other for image layers, which a backup and the removal of a member need.
pub(crate) fn is_exempt(path: &str, caller: Option<&authz::Identity>) -> bool {
    let is_master = caller.is_some_and(|caller| authz::roles::has(caller, authz::Role::Master));
    ALWAYS_SERVED.iter().any(|start| path.starts_with(start)) || (is_master && !path.starts_with("/api"))
}

/// Fails with the remedy while the cluster is below the floor.
pub(crate) async fn require(node: &Node) -> Result<(), String> {
    if is_reached(node) {
        return Ok(());
    }
    // A master that has just started or joined may not have applied the level yet.
    let level = node.store().read().await.map_err(|error| error.to_string())?.state().feature_level();
    if level >= FEATURE_LEVEL_MIN {
        return Ok(());
    }
    let members = Vec::from_iter(node.status().members.into_iter().map(|one| one.member));
    Err(remedy(level, &members))
}

/// Rejects a master that is too old to join, whatever the cluster's own level is.
pub(crate) fn admit(member: &Member) -> Result<(), String> {
    if member.feature_level >= FEATURE_LEVEL_MIN {
        return Ok(());
    }
    Err(format!(
        "{} runs a version of feature level {}, but this cluster's masters need level {FEATURE_LEVEL_MIN} or newer; \
         install version {} on it",
        member.name,
        member.feature_level,
        env!("CARGO_PKG_VERSION")
    ))
}

fn remedy(level: u32, members: &[Member]) -> String {
    let start =
        format!("the cluster is at feature level {level}, and this version serves from level {FEATURE_LEVEL_MIN}");
    let old = members.iter().filter(|member| member.feature_level < FEATURE_LEVEL_MIN);
    let old = Vec::from_iter(old.map(|member| member.name.as_str()));
    if old.is_empty() {
        return format!("{start}; the level is about to rise, so try again");
    }
    format!(
        "{start}. It waits for {}: start version {} there, or run `balsa members remove NAME` for a master that is \
         permanently lost. If a master already runs this version, delete the file `level-hold` in its data directory",
        old.join(", "),
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, feature_level: u32) -> Member {
        Member { name: name.into(), feature_level, ..Member::default() }
    }

    #[test]
    fn the_remedy_names_only_the_masters_that_hold_the_level_back() {
        let why = remedy(2, &[member("a", 7), member("b", 2), member("c", 6)]);
        assert!(why.contains("at feature level 2") && why.contains("It waits for b: start version"), "{why}");
        assert!(why.contains("delete the file `level-hold`"), "{why}");
    }

    #[test]
    fn a_master_below_the_floor_cannot_join() {
        assert_eq!(admit(&member("a", FEATURE_LEVEL_MIN)), Ok(()));
        assert!(admit(&member("a", FEATURE_LEVEL_MIN - 1)).unwrap_err().contains("install version"));
    }

    #[test]
    fn objects_and_sessions_are_not_served_below_the_floor() {
        assert!(is_exempt("/balsa.cluster.v1.Cluster/Backup", None));
        for path in
            ["/api/v1/pods", "/readyz", "/v2/", "/balsa.objects.v1.Objects/Get", "/balsa.dispatch.v1.Dispatch/Session"]
        {
            assert!(!is_exempt(path, None), "{path}");
        }
    }
}
