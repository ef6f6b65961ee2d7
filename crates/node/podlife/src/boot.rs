//! When a stored pod may start again after its processes were lost, as in a boot, and no master has responded yet.
//!
//! The masters may have replaced the pod while its host was down. A kubelet starts nothing before the API responds,
//! but a site must also come back while its link is down.

use objects::node_failure::{controller_of, is_replica, writes_lasting_volume};
use objects::views::Pod;

/// How long a pod that cannot have been replaced tries the masters first.
pub const MASTER_WAIT_MS: i64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// A second instance is harmless. Such a pod may also carry the route to the masters.
    AtOnce,
    /// After `MASTER_WAIT_MS`, unless a master responds earlier.
    AfterWait,
    /// Only after a master has confirmed that the pod is still assigned here.
    AfterMaster,
}

/// What a worker knows of a pod beyond its object.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// A local claim holds it on this node.
    pub is_pinned: bool,
    /// Its Deployment has the strategy `Recreate`.
    pub is_recreated: bool,
}

pub fn start(pod: Pod, context: Context) -> Start {
    let controller = controller_of(pod);
    if controller == Some(("apps/v1", "DaemonSet")) {
        return Start::AtOnce;
    }
    let is_writer = writes_lasting_volume(pod);
    if is_replica(pod) && !is_writer && !context.is_recreated {
        return Start::AtOnce;
    }
    let is_for_this_host = pod.spec().node_selector().get("kubernetes.io/hostname").is_some();
    let may_run_elsewhere = !context.is_pinned && !is_for_this_host;
    let has_identity = controller.is_some() && !is_replica(pod);
    if may_run_elsewhere && (is_writer || has_identity) { Start::AfterMaster } else { Start::AfterWait }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn only_a_pod_that_can_have_been_replaced_needs_a_master() {
        for (controller, traits, expected) in [
            ("apps/v1 ReplicaSet", "", Start::AtOnce),
            ("apps/v1 DaemonSet", "writer", Start::AtOnce),
            ("apps/v1 ReplicaSet", "recreated", Start::AfterWait),
            ("apps/v1 ReplicaSet", "writer pinned recreated", Start::AfterWait),
            ("apps/v1 ReplicaSet", "writer selector", Start::AfterWait),
            ("apps/v1 StatefulSet", "writer pinned", Start::AfterWait),
            ("", "", Start::AfterWait),
            ("", "writer", Start::AfterMaster),
            ("apps/v1 ReplicaSet", "writer", Start::AfterMaster),
            ("apps/v1 StatefulSet", "", Start::AfterMaster),
            ("batch/v1 Job", "", Start::AfterMaster),
            ("example.com/v1 Database", "", Start::AfterMaster),
        ] {
            let owner = |(version, kind)| json!({"apiVersion": version, "kind": kind, "controller": true});
            let owners = Vec::from_iter(controller.split_once(' ').map(owner));
            let container = json!({"volumeMounts": [{"name": "v", "readOnly": !traits.contains("writer")}]});
            let mut spec = json!({"containers": [container], "volumes": [{"name": "v", "hostPath": {"path": "/v"}}]});
            if traits.contains("selector") {
                spec["nodeSelector"] = json!({"kubernetes.io/hostname": "a"});
            }
            let pod = json!({"metadata": {"ownerReferences": owners}, "spec": spec});
            let context = Context { is_pinned: traits.contains("pinned"), is_recreated: traits.contains("recreated") };
            assert_eq!(start(Pod::of(&pod), context), expected, "{controller} {traits}");
        }
    }
}
