//! Decides whether two versions of a service may run at once. Pure.
//!
//! That cannot be guessed from a volume, and a wrong guess corrupts a database. So the file must allow it.

use inventory::pods;
use objects::json;
use objects::views::{PodSpec, PodTemplateSpec};
use std::collections::BTreeSet;

/// On a pod: its claims that two versions may write to, separated by commas.
pub(crate) const SHARED_CLAIMS: &str = "deploy.balsa.dev/shared-claims";

pub fn shared_claims(pod: PodTemplateSpec<'_>) -> impl Iterator<Item = &str> {
    pod.annotation(SHARED_CLAIMS).unwrap_or("").split_terminator(',')
}

/// Whether a pod must stop before another one of its service starts.
pub fn is_exclusive(pod: PodTemplateSpec) -> bool {
    let mounts = pods::containers(pod.spec()).flat_map(|container| container.volume_mounts());
    let written = BTreeSet::from_iter(mounts.filter(|mount| !mount.read_only()).map(|mount| mount.name()));
    let shared = BTreeSet::from_iter(shared_claims(pod));
    let volumes = pod.spec().volumes().iter().filter(|volume| written.contains(volume.name()));
    let own = Vec::from_iter(volumes.filter(|volume| !shared.contains(volume.persistent_volume_claim().claim_name())));
    pod.spec().host_network() || !super::colocation::data_of(PodSpec::of(&json!({"volumes": own}))).is_empty()
}
