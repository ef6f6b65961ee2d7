//! What a simulated worker says of its node and its pods.

use crate::hollow::Args;
use objects::views::{Container, Pod, PodPhase};
use objects::{Timestamp, Value, json};
use std::net::Ipv4Addr;

/// A label and a taint of every hollow node.
pub(crate) const LABEL: &str = "balsa.dev/hollow";

pub(crate) fn node(args: &Args, i: u32, now: Timestamp) -> Value {
    let (name, now) = (format!("{}-{i}", args.prefix), now.rfc3339());
    let labels = json!({"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "topology.kubernetes.io/zone": format!("zone-{}", i % args.zones + 1), LABEL: args.prefix});
    let amounts = json!({"cpu": args.cpu, "memory": args.memory, "pods": args.pods.to_string()});
    let ready = json!({"type": "Ready", "status": "True", "reason": "KubeletReady", "message": "simulated", "lastHeartbeatTime": now, "lastTransitionTime": now});
    let taints = Vec::from_iter((!args.no_taint).then(|| json!({"key": LABEL, "effect": "NoSchedule"})));
    json!({"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}, "status": {"capacity": amounts, "allocatable": amounts, "conditions": [ready]}})
}

/// An address of 198.18.0.0/15, which is reserved for benchmarks (RFC 2544).
pub(crate) fn address(n: usize) -> Ipv4Addr {
    (u32::from(Ipv4Addr::new(198, 18, 0, 0)) + (n % (1 << 17)) as u32).into()
}

/// The status to report for a pod, if it needs another. A pod runs at once, and for ever.
pub(crate) fn pod(pod: Pod, address: impl FnOnce() -> Ipv4Addr, now: Timestamp) -> Option<Value> {
    if pod.metadata().deletion_timestamp().is_some() {
        let mut status = pod.status().to_value();
        // Its containers are terminated; they do not complete.
        status["phase"] = "Failed".into();
        return Some(status);
    }
    if pod.status().phase() != PodPhase::Pending {
        return None;
    }
    let (ip, now) = (address(), now.rfc3339());
    let container = |one: Container| json!({"name": one.name(), "image": one.image(), "imageID": "", "ready": true, "started": true, "restartCount": 0, "state": {"running": {"startedAt": now}}});
    let conditions = ["Initialized", "ContainersReady", "Ready"]
        .map(|ty| json!({"type": ty, "status": "True", "lastTransitionTime": now}));
    let containers: Value = pod.spec().containers().iter().map(container).collect();
    Some(
        json!({"phase": "Running", "startTime": now, "podIP": ip, "podIPs": [{"ip": ip}], "conditions": conditions, "containerStatuses": containers}),
    )
}
