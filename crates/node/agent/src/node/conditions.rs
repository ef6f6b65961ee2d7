//! The conditions in the status of the Node.

use super::State;
use objects::kinds::node::RUNTIME_UNAVAILABLE;
use objects::{Timestamp, Value};
use podlife::pressure::Resource;
use serde_json::json;

/// kubectl users expect Ready to be the last one.
pub(super) fn all(state: &State) -> Vec<Value> {
    let now = state.options.now();
    let mut conditions = Vec::new();
    let mut add = |ty: &str, status: bool, reason: &str, message: &str| {
        conditions.push(json!({"type": ty, "status": if status { "True" } else { "False" }, "reason": reason,
            "message": message, "lastHeartbeatTime": now.rfc3339(), "lastTransitionTime": now.rfc3339()}));
    };
    let ports = state.proxy_ports.borrow().clone();
    if !ports.is_empty() {
        add(edge_config::ports::CONDITION, false, "ProxyListening", &edge_config::ports::message(&ports));
    }
    for (ty, message) in &state.network_faults.borrow().blocked {
        add(ty, true, "PortClosed", message);
    }
    if let Some(outage) = &*state.health.borrow() {
        add(RUNTIME_UNAVAILABLE, true, outage.reason(), &outage.message());
    }
    let super::protection::Pressure { short, is_of_claims, .. } = state.pressure.borrow().clone();
    if short.contains(&Resource::Memory) {
        add("MemoryPressure", true, "KubeletHasInsufficientMemory", "worker has insufficient memory available");
    } else {
        add("MemoryPressure", false, "KubeletHasSufficientMemory", "worker has sufficient memory available");
    }
    let (is_full, is_short) =
        (state.fitness.borrow().is_full, short.contains(&Resource::Disk) || short.contains(&Resource::Inodes));
    if is_short && is_of_claims && !is_full {
        add("DiskPressure", true, objects::kinds::node::CLAIMS_FILL_DISK, "local volumes fill the worker's disk");
    } else if is_full || is_short {
        add("DiskPressure", true, "KubeletHasDiskPressure", "worker has disk pressure");
    } else {
        add("DiskPressure", false, "KubeletHasNoDiskPressure", "worker has no disk pressure");
    }
    if short.contains(&Resource::Pids) {
        add("PIDPressure", true, "KubeletHasInsufficientPID", "worker has insufficient PID available");
    } else {
        add("PIDPressure", false, "KubeletHasSufficientPID", "worker has sufficient PID available");
    }
    match why_not_ready(state, now) {
        Some(why) => add("Ready", false, "KubeletNotReady", &why),
        None => add("Ready", true, "KubeletReady", "balsa worker is posting ready status"),
    }
    conditions
}

fn why_not_ready(state: &State, now: Timestamp) -> Option<String> {
    if state.shutdown.borrow().is_some() {
        return Some("node is shutting down".into());
    }
    if let Some(fault) = &state.fitness.borrow().fault {
        return Some(fault.clone());
    }
    if let Some(failure) = state.tunnel.failure().filter(|failure| failure.is_cut_off) {
        return Some(format!("the network is encrypted, and the tunnel does not run: {}", failure.message));
    }
    let outage = state.health.borrow().clone().filter(|outage| !outage.is_tolerated(now))?;
    // The runtime gets its network only after the rules, and would report just that it has none.
    match &state.network_faults.borrow().failure {
        Some(why) => Some(format!("the network cannot be set up: {why}; run `balsa doctor` on the host")),
        None => Some(outage.message()),
    }
}
