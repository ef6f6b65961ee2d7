//! Rejects the session of a worker that is older than the last release.
//!
//! Such a worker would ignore parts of its assignments and its feed, such as the authentication of an Ingress.

use objects::Value;
use objects::kinds::node::{CAPABILITY_DETACHED, feature_level_of};
use objects::views::Node;
use protos::dispatch as pb;
use state::FEATURE_LEVEL_MIN;
use tonic::Status;

fn is_supported(hello: &pb::Hello) -> bool {
    if hello.feature_level > 0 {
        return hello.feature_level >= FEATURE_LEVEL_MIN;
    }
    // The hollow workers of version 0.6 report no version, and they run nothing.
    if hello.capabilities.iter().any(|name| name == CAPABILITY_DETACHED) {
        return true;
    }
    let Ok(node) = serde_json::from_slice::<Value>(&hello.node) else { return false };
    feature_level_of(Node::of(&node).status().node_info().kubelet_version()) >= Some(FEATURE_LEVEL_MIN)
}

pub(crate) fn admit(node: &str, hello: &pb::Hello) -> Result<(), Status> {
    if is_supported(hello) {
        return Ok(());
    }
    let why = format!(
        "the worker {node} is older than version 0.{FEATURE_LEVEL_MIN}, the oldest that this master accepts; install \
         version {} on its host and restart the worker",
        env!("CARGO_PKG_VERSION")
    );
    // The worker tries five times a second.
    if hello.session.is_power_of_two() {
        tracing::error!(%node, why, "worker rejected");
    }
    Err(Status::failed_precondition(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(feature_level: u32, version: &str) -> Result<(), String> {
        let node = objects::json!({"status": {"nodeInfo": {"kubeletVersion": version}}}).to_string().into();
        admit("w", &pb::Hello { feature_level, node, ..Default::default() }).map_err(|status| status.message().into())
    }

    #[test]
    fn a_worker_needs_the_level_of_the_last_release() {
        assert_eq!(check(state::FEATURE_LEVEL, ""), Ok(()));
        assert_eq!(check(0, "v1.36.0+balsa-0.6.0"), Ok(()));
        for version in ["v1.36.0+balsa-0.5.0", "v1.36.0+balsa-0.1.0", "v1.36.0", ""] {
            assert!(check(0, version).unwrap_err().contains("older than version 0.6"), "{version}");
        }
        assert!(check(5, "v1.36.0+balsa-0.6.0").unwrap_err().contains("install version"));
    }

    #[test]
    fn this_version_names_its_feature_level() {
        let version = format!("v1.36.0+balsa-{}", env!("CARGO_PKG_VERSION"));
        assert_eq!(feature_level_of(&version), Some(state::FEATURE_LEVEL));
    }
}
