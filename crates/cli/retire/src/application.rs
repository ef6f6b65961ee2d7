//! The pods that a drain treats as one application, and the workloads that create them. Pure.

use objects::Value;
use objects::views::{Object, Pod};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Their `spec.replicas` says how many pods they will have.
const SCALED_KINDS: [&str; 4] = ["Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Workload {
    pub(crate) kind: String,
    pub(crate) name: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::enum_variant_names, reason = "the record on the Node stores these names")]
pub(crate) enum Members {
    /// By its name. A rollout gives the pods another controller.
    OfDeployment(String),
    OfController(String),
    OfClaims(Vec<String>),
}

/// An application as it was before its first pod left.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Application {
    pub(crate) namespace: String,
    pub(crate) members: Members,
    /// Empty if one of its pods has no workload of the `SCALED_KINDS`.
    #[serde(skip)]
    pub(crate) workloads: BTreeSet<Workload>,
    pub(crate) n_ready: usize,
    /// Including those that have no other node.
    pub(crate) n_unready: usize,
}

/// The kind, the name and the UID.
pub(crate) fn controller(pod: &Value) -> Option<(&str, &str, &str)> {
    let mut owners = Object::of(pod).metadata().owner_references().iter();
    owners.find(|owner| owner.controller() == Some(true)).map(|owner| (owner.kind(), owner.name(), owner.uid()))
}

fn deployment_name(pod: &Value) -> Option<&str> {
    let ("ReplicaSet", name, _) = controller(pod)? else { return None };
    name.strip_suffix(Object::of(pod).label("pod-template-hash")?)?.strip_suffix('-')
}

fn controller_uid(pod: &Value) -> &str {
    controller(pod).map_or(Object::of(pod).uid(), |(_, _, uid)| uid)
}

impl Workload {
    pub(crate) fn of(pod: &Value) -> Option<Workload> {
        let (kind, name, _) = controller(pod)?;
        match deployment_name(pod) {
            Some(name) => Some(Workload { kind: "Deployment".into(), name: name.into() }),
            None => SCALED_KINDS.contains(&kind).then(|| Workload { kind: kind.into(), name: name.into() }),
        }
    }
}

impl Members {
    pub(crate) fn of_controller(pod: &Value) -> Members {
        match deployment_name(pod) {
            Some(name) => Members::OfDeployment(name.into()),
            None => Members::OfController(controller_uid(pod).into()),
        }
    }

    pub(crate) fn has(&self, pod: &Value) -> bool {
        match self {
            Members::OfDeployment(own) => deployment_name(pod) == Some(own),
            Members::OfController(own) => controller_uid(pod) == own,
            Members::OfClaims(own) => {
                inventory::pods::claims(Pod::of(pod).spec()).any(|claim| own.iter().any(|name| name == claim))
            }
        }
    }
}

impl Application {
    /// Whether one of its pods may be unready, as before the drain.
    pub(crate) fn excuses(&self, pod: &Value) -> bool {
        self.n_unready > 0 && Object::of(pod).namespace() == self.namespace && self.members.has(pod)
    }
}
