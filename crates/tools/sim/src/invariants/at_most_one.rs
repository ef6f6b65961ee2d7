//! Two pods of one StatefulSet ordinal, or two writers of one volume, never run at the same time, on any two machines or on one.
//!
//! Source: kubernetes.io/docs/tasks/run-application/force-delete-stateful-set-pod.

use runtime::{ContainerState, SandboxInfo};

/// Starts the name of every pod of a StatefulSet.
pub(crate) const PREFIX: &str = "set-";
/// Starts the name of every pod of a `Recreate` Deployment whose volume is shared.
pub(crate) const WRITER: &str = "writer";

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
    let is_rival = |other: &&str| {
        (name.starts_with(PREFIX) && *other == name) || (name.starts_with(WRITER) && other.starts_with(WRITER))
    };
    let names = nodes.iter().flat_map(|(_, sandboxes)| sandboxes).map(|sandbox| sandbox.name.as_str());
    let (node, _) = names.filter(is_rival).flat_map(|rival| holders(nodes, rival)).find(|(_, other)| *other != uid)?;
    Some(format!("{name} was started while an earlier pod in its place ran on {node}"))
}
