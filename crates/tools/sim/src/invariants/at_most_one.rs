//! Two pods of one StatefulSet ordinal never run at the same time, on any two machines or on one.
//!
//! Source: kubernetes.io/docs/tasks/run-application/force-delete-stateful-set-pod.

use runtime::{ContainerState, SandboxInfo};

/// Starts the name of every pod of a StatefulSet.
pub(crate) const PREFIX: &str = "set-";

/// (node, pod UID) of each pod with this name that has a running container.
pub(crate) fn holders<'a>(
    nodes: &'a [(String, Vec<SandboxInfo>)],
    name: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let runs = |sandbox: &SandboxInfo| {
        sandbox.containers.iter().any(|one| matches!(one.state, ContainerState::Running { .. }))
    };
    let all = nodes.iter().flat_map(|(node, sandboxes)| sandboxes.iter().map(move |sandbox| (node, sandbox)));
    all.filter(move |(_, sandbox)| sandbox.name == name && runs(sandbox))
        .map(|(node, sandbox)| (node.as_str(), sandbox.uid.as_str()))
}

/// Why a container of this pod must not start now.
pub(crate) fn objection(nodes: &[(String, Vec<SandboxInfo>)], name: &str, uid: &str) -> Option<String> {
    let (node, _) = holders(nodes, name).find(|(_, other)| name.starts_with(PREFIX) && *other != uid)?;
    Some(format!("{name} was started while an earlier pod of that name ran on {node}"))
}
