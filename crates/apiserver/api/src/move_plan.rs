//! Finds what moves together with a claim's volume, what cannot follow, and what the move must wait for.
//!
//! Admission, the leader and the RPC `PlanMove` use the same plan. The scheduler chooses the node afterwards.

use crate::disruption;
use crate::future_pods::{self, FuturePod};
use objects::kinds::node::Summary;
use objects::storage::{self, Claim, DataSource, SELECTED_NODE};
use objects::views::{Object, PersistentVolume, PersistentVolumeClaim, Pod, VolumeSnapshotContent, Workload};
use objects::volumes::moves::REPLACED;
use objects::volumes::{self, JOB, JOB_NODE, SIZED_DRIVER, SNAPSHOT_GROUP, backup};
use objects::{Key, Record, Timestamp, registry};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use volume_moves::{CLAIMS_MAX, Move, Phase, Request};

const PODS_MAX: usize = 256;
/// The length of each list of messages.
const MESSAGES_MAX: usize = 20;

/// A claim and its built-in volume.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    pub claim: &'a Arc<Record>,
    pub volume: &'a Arc<Record>,
}

#[derive(Default)]
pub struct Plan<'a> {
    pub from: &'a str,
    pub members: Vec<Member<'a>>,
    /// The unfinished pods of the members, also those that are terminating or have no node.
    pub pods: Vec<&'a Arc<Record>>,
    /// The pods that the members' workloads would create, for those that have none at present.
    pub future: Vec<FuturePod<'a>>,
    /// The pods' claims on a lost node that have no backup.
    pub abandoned: Vec<Key>,
    pub blockers: Vec<String>,
    /// The move can start, but it stops no pod while one of these lasts.
    pub delays: Vec<String>,
    pub warnings: Vec<String>,
    /// The node of a restore that the scheduler does not choose.
    pub to: Option<&'a str>,
    /// A restore replaces data that exists.
    pub replaces_data: bool,
    pub has_named_target: bool,
}

impl<'a> Member<'a> {
    /// `None` unless the claim is bound to a volume of a built-in class.
    pub fn of(claim: &'a Arc<Record>, view: &'a View) -> Option<Member<'a>> {
        let name = claim.view::<PersistentVolumeClaim>().spec().volume_name();
        let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", name))?;
        let spec = volume.view::<PersistentVolume>().spec();
        let is_member = spec.claim_ref().uid() == claim.header.uid
            && volumes::is_built_in(spec.csi().driver())
            && volume.annotation(SELECTED_NODE).is_some();
        if is_member { Some(Member { claim, volume }) } else { None }
    }

    pub fn node(&self) -> &'a str {
        self.volume.annotation(SELECTED_NODE).unwrap_or_default()
    }

    pub fn handle(&self) -> &'a str {
        self.volume.view::<PersistentVolume>().spec().csi().volume_handle()
    }

    /// Whether the claim may have a backup. After a restore of the cluster, only its repository knows.
    pub fn has_backup(&self, view: &View) -> Result<bool, objects::stored::Unreadable> {
        let trust = trust::Trust::of(view).unwrap_or_default();
        if self.claim.annotation(backup::SECRET).is_none() && trust.backups.destination.is_none() {
            return Ok(false);
        }
        let may_be_unrecorded = trust.backups.was_restored() && crate::backup_policy::of(self.claim, view).is_ok();
        Ok(backup::is_id(&backup::Status::of(&self.claim.value())?.id) || may_be_unrecorded)
    }

    pub fn is_missing(&self) -> bool {
        self.volume.annotation(volumes::moves::MISSING).is_some()
    }
}

/// The pods that may still use their claims, each with those claims.
fn pods_with_claims<'a>(namespace: &'a str, view: &'a View) -> impl Iterator<Item = (&'a Arc<Record>, Vec<Key>)> {
    let may_run = |pod: &&Arc<Record>| {
        !matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
            && storage::may_have_claims(pod)
            && pod.view::<Pod>().metadata().deletion_grace_period_seconds() != Some(0)
    };
    let claims = |pod: &Record| Vec::from_iter(storage::claims_of(pod.view()).into_iter().map(|used| used.claim));
    view.list(registry::POD, namespace, None).filter(may_run).map(move |pod| (pod, claims(pod)))
}

/// The pods that may still use one of these claims of a namespace.
pub fn pods_of<'a>(namespace: &'a str, claims: &[Key], view: &'a View) -> Vec<&'a Arc<Record>> {
    let users = pods_with_claims(namespace, view).filter(|(_, used)| used.iter().any(|key| claims.contains(key)));
    users.map(|(pod, _)| pod).collect()
}

/// The pods whose volumes are being copied to a node.
pub fn arriving_pods<'a>(node: &'a str, view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> {
    let is_arriving = move |copy: &&Arc<Record>| {
        copy.annotation(SELECTED_NODE) == Some(node)
            && matches!(Move::of(copy.view()), Ok(Some(moving)) if moving.to == node && moving.phase != Phase::Kept)
    };
    view.list(registry::PERSISTENT_VOLUME, "", None).filter(is_arriving).flat_map(|copy| {
        let claim = copy.view::<PersistentVolume>().spec().claim_ref();
        pods_of(
            claim.namespace(),
            &[Key::new(registry::PERSISTENT_VOLUME_CLAIM, claim.namespace(), claim.name())],
            view,
        )
    })
}

/// The claim of a generic ephemeral volume is deleted with its pod.
pub fn is_ephemeral(claim: &Record) -> bool {
    claim.header.controller().is_some_and(|owner| owner.kind == "Pod")
}

/// Whether an operator has declared that the node's host will not return.
pub fn is_lost(node: &str, view: &View) -> bool {
    view.get(&Key::new(registry::NODE, "", node)).is_none_or(|node| node.annotation(volume_moves::LOST).is_some())
}

/// Why a node cannot take part in a switch.
pub fn node_blocker(name: &str, view: &View) -> Option<String> {
    let Some(node) = view.get(&Key::new(registry::NODE, "", name)) else {
        return Some(format!("node {name} does not exist"));
    };
    if node.annotation(volume_moves::LOST).is_some() {
        return Some(format!("node {name} is lost; continue with `balsa node retire --lost {name}`"));
    }
    if !Summary::of(node).has_capability(volume_moves::CAPABILITY) {
        return Some(format!(
            "node {name} cannot move volumes; it needs a worker of version 0.6 or newer with containerd"
        ));
    }
    None
}

/// Why a node can neither send nor receive a volume.
fn transfer_blocker(name: &str, view: &View) -> Option<String> {
    let node = view.get(&Key::new(registry::NODE, "", name));
    if node.is_some_and(|node| !Summary::of(node).has_capability(volume_moves::TRANSFERS)) && !is_lost(name, view) {
        return Some(format!("node {name} cannot move volumes; {}", volume_moves::TRANSFERS_REMEDY));
    }
    node_blocker(name, view)
}

pub fn is_ready(node: &str, view: &View) -> bool {
    view.get(&Key::new(registry::NODE, "", node)).is_some_and(|node| Summary::of(node).ready == "True")
}

/// Why no replacement of a pod would start on another node.
fn pod_blocker(pod: &Record, view: &View) -> Option<String> {
    let name = &pod.key.name;
    let Some(owner) = pod.header.controller() else {
        return Some(format!("pod {name} has no controller that would replace it; delete it first"));
    };
    // A Compose service without a restart policy is such a Job, even a database.
    let replaces_deleted_pods = || {
        let job = view.get(&Key::new(registry::JOB, &pod.key.namespace, &owner.name));
        job.is_some_and(|job| job.annotation(objects::compose::REPLACE_DELETED_PODS) == Some("true"))
    };
    let kind = match (owner.api_version.as_str(), owner.kind.as_str()) {
        ("apps/v1", "DaemonSet") => {
            return Some(format!("pod {name} belongs to a DaemonSet, which binds it to its node"));
        }
        ("batch/v1", "Job") if replaces_deleted_pods() => registry::JOB,
        ("batch/v1", "Job") => return Some(format!("pod {name} belongs to a Job; wait until it has finished")),
        ("apps/v1", "ReplicaSet") => registry::REPLICA_SET,
        ("apps/v1", "StatefulSet") => registry::STATEFUL_SET,
        ("v1", "ReplicationController") => registry::REPLICATION_CONTROLLER,
        _ => return None,
    };
    let workload = view.get(&Key::new(kind, &pod.key.namespace, &owner.name))?;
    if workload.view::<Workload>().spec().template().spec().node_name().is_empty() {
        return None;
    }
    Some(format!("the template of pod {name} sets spec.nodeName; remove that field"))
}

/// Whether a pod without a node is of an earlier revision of its Deployment. It stays until its successor has its volumes.
fn is_superseded(pod: &Record, view: &View) -> bool {
    const REVISION: &str = "deployment.kubernetes.io/revision";
    let controller_of = |record: &Record, name: &str, kind| {
        let owner = record.header.controller().filter(|owner| owner.kind == name)?;
        view.get(&Key::new(kind, &record.key.namespace, &owner.name))
    };
    let Some(set) = controller_of(pod, "ReplicaSet", registry::REPLICA_SET) else { return false };
    let deployment = controller_of(set, "Deployment", registry::DEPLOYMENT);
    pod.header.node_name.is_none()
        && deployment.is_some_and(|current| current.annotation(REVISION) != set.annotation(REVISION))
}

/// The snapshots of `sized` volumes.
fn snapshots(view: &View) -> impl Iterator<Item = &Arc<Record>> {
    let definition = view.get(&Key::new(registry::DEFINITION, "", &format!("volumesnapshotcontents.{SNAPSHOT_GROUP}")));
    let kind = definition.and_then(|definition| Some(crd::definition_in(definition)?.id));
    let contents = kind.into_iter().flat_map(|kind| view.list(kind, "", None));
    contents.filter(|content| content.view::<VolumeSnapshotContent>().spec().driver() == SIZED_DRIVER)
}

/// The clones whose data is being copied from a claim.
pub fn unfinished_clones<'a>(source: &'a Key, view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> {
    view.list(registry::PERSISTENT_VOLUME_CLAIM, &source.namespace, None).filter(|claim| {
        let volume = || view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &format!("pvc-{}", claim.header.uid)));
        claim.header.phase.as_deref() != Some("Bound")
            && claim.header.deletion.is_none()
            && volume().is_some_and(|volume| volume.header.labels.contains_key(JOB))
            && Claim::of(claim).source == Some(DataSource::Claim(source.name.to_string()))
    })
}

impl<'a> Plan<'a> {
    /// Adds the claims that share a pod or a template with a member, and are on the same node.
    fn gather(&mut self, first: Member<'a>, is_restore: bool, view: &'a View) {
        let namespace = &first.claim.key.namespace;
        let pods = Vec::from_iter(pods_with_claims(namespace, view));
        let future = future_pods::of_namespace(namespace, view);
        // The claims of each pod, and then those of each future pod.
        let lists = Vec::from_iter(pods.iter().map(|(_, claims)| claims).chain(future.iter().map(|pod| &pod.claims)));
        let mut users: BTreeMap<&Key, Vec<usize>> = BTreeMap::new();
        for (position, claims) in lists.iter().enumerate() {
            claims.iter().for_each(|claim| users.entry(claim).or_default().push(position));
        }
        let (mut seen, mut taken) = (BTreeSet::from([&first.claim.key]), BTreeSet::new());
        self.members.push(first);
        let mut n_done = 0;
        while n_done < self.members.len() && self.members.len() <= CLAIMS_MAX {
            let positions = users.get(&self.members[n_done].claim.key).into_iter().flatten();
            for &position in positions.filter(|position| taken.insert(**position)) {
                match pods.get(position) {
                    Some((pod, _)) => self.pods.push(pod),
                    None => {
                        self.future.extend(future.get(position - pods.len()).filter(|pod| pod.is_idle(view)).cloned())
                    }
                }
                let claims = lists[position].iter().filter(|key| seen.insert(key)).filter_map(|key| view.get(key));
                let members = claims.filter(|claim| !is_ephemeral(claim)).filter_map(|claim| Member::of(claim, view));
                for member in members.filter(|member| member.node() == first.node()) {
                    if is_restore && member.has_backup(view) == Ok(false) {
                        self.abandoned.push(member.claim.key.clone());
                    } else {
                        self.members.push(member);
                    }
                }
            }
            n_done += 1;
        }
    }

    pub(crate) fn check_pods(&mut self, view: &View, now: Timestamp) {
        for pod in self.pods.iter().filter(|pod| pod.header.deletion.is_none()) {
            self.blockers.extend(pod_blocker(pod, view));
            for volume in pod.view::<Pod>().spec().volumes().iter().filter(|volume| volume.host_path().is_set()) {
                let (name, pod) = (volume.name(), &pod.key.name);
                self.warnings.push(format!("the hostPath volume {name} of pod {pod} stays on node {}", self.from));
            }
        }
        for obstacle in disruption::obstacles(&self.pods, view, now) {
            if obstacle.is_lasting { &mut self.blockers } else { &mut self.delays }.push(obstacle.message);
        }
    }

    pub(crate) fn check_copies(&mut self, view: &View) {
        for Member { claim, .. } in &self.members {
            if claim.header.labels.contains_key(JOB) {
                self.delays.push(format!("a backup of claim {} is running", claim.key.name));
            }
            let clones = unfinished_clones(&claim.key, view);
            self.delays.extend(clones.map(|clone| format!("the clone {} is being created", clone.key.name)));
        }
        for content in snapshots(view).filter(|content| content.annotation(JOB_NODE) == Some(self.from)) {
            let spec = content.view::<VolumeSnapshotContent>().spec();
            if self.members.iter().any(|member| member.handle() == spec.source().volume_handle()) {
                let name = spec.volume_snapshot_ref().name();
                self.warnings.push(format!("the snapshot {name} stays on node {}", self.from));
                if content.header.labels.get(JOB).is_some_and(|job| job == "create") {
                    self.delays.push(format!("the snapshot {name} is being created"));
                }
            }
        }
    }

    fn check_move(&mut self, request: &Request, view: &View, now: Timestamp) {
        for node in std::iter::once(self.from).chain(request.named_target()) {
            self.blockers.extend(transfer_blocker(node, view));
        }
        if self.blockers.is_empty() && !is_ready(self.from, view) {
            self.delays.push(format!("node {} is not ready", self.from));
        }
        self.check_pods(view, now);
        for pod in self.future.iter().filter(|pod| pod.node_name() == self.from) {
            self.blockers.push(format!("the template of {} sets spec.nodeName; remove that field", pod.describe()));
        }
        self.check_copies(view);
        for member in self.members.iter().filter(|member| member.is_missing()) {
            self.blockers.push(format!("the data of claim {} is missing; restore it first", member.claim.key.name));
        }
    }

    fn check_backups(&mut self, view: &View) {
        for member in &self.members {
            let name = &member.claim.key.name;
            match member.has_backup(view) {
                Ok(true) => {}
                Ok(false) => self.blockers.push(format!("claim {name} has no backup")),
                Err(why) => self.blockers.push(format!("claim {name}: {why}")),
            }
        }
    }

    /// The blockers that concern the request of a restore, but not its plan: the node must be retired first.
    pub fn check_retired(&mut self, view: &View) {
        let node = self.from;
        let is_retired = is_lost(node, view) && trust::Trust::of(view).is_some_and(|trust| trust.has_retired(node));
        if !is_retired && !self.replaces_data && self.to != Some(node) {
            self.blockers.push(format!("node {node} is not retired; run `balsa node retire --lost {node}`"));
        }
    }

    /// `None` if the claim's volume is already where the request wants it.
    pub fn of(claim: &'a Arc<Record>, request: &Request, view: &'a View, now: Timestamp) -> Option<Plan<'a>> {
        let name = &claim.key.name;
        let Some(first) = Member::of(claim, view) else {
            let blockers = vec![format!("claim {name} is not bound to a volume of the class local or sized")];
            return Some(Plan { blockers, ..Plan::default() });
        };
        let is_repeated = matches!(request, Request::Replace(text) if first.volume.annotation(REPLACED) == Some(text));
        if request.is_met_on(first.node()) || is_repeated {
            return None;
        }
        let mut plan =
            Plan { from: first.node(), has_named_target: request.named_target().is_some(), ..Plan::default() };
        match request {
            Request::Replace(text) => plan.add_replaced(first, text, view, now),
            _ => plan.gather(first, request.is_restore(), view),
        }
        if request.is_restore() && !plan.replaces_data {
            plan.pods.retain(|pod| !is_superseded(pod, view));
        }
        if plan.members.len() > CLAIMS_MAX || plan.pods.len() + plan.future.len() > PODS_MAX {
            let why = format!(
                "more than {CLAIMS_MAX} claims or {PODS_MAX} pods would move together; stop their workloads first"
            );
            return Some(Plan { from: plan.from, blockers: vec![why], ..Plan::default() });
        }
        if is_ephemeral(claim) {
            plan.blockers.push(format!("claim {name} is deleted with its pod, so it cannot move"));
        }
        for Member { claim, volume } in &plan.members {
            if claim.header.deletion.is_some() || volume.header.deletion.is_some() {
                plan.blockers.push(format!("claim {} or its volume is being deleted", claim.key.name));
            }
        }
        match request {
            Request::To(_) | Request::From(_) => plan.check_move(request, view, now),
            Request::Restore(_) => plan.check_backups(view),
            Request::Replace(_) => {}
        }
        for messages in [&mut plan.blockers, &mut plan.delays, &mut plan.warnings] {
            messages.truncate(MESSAGES_MAX);
        }
        Some(plan)
    }

    /// The pods whose replacements need a node.
    pub fn remaining_pods(&self) -> Vec<Key> {
        let has_replacement = self.pods.iter().any(|pod| pod.header.deletion.is_none());
        let remaining = self.pods.iter().filter(|pod| !has_replacement || pod.header.deletion.is_none());
        remaining.map(|pod| pod.key.clone()).collect()
    }

    /// `future` as the scheduler would see it. A drain has checked these pods itself, and its user may have accepted their loss.
    pub fn future_records(&self, view: &View, now: Timestamp) -> Vec<Record> {
        let from = view.get(&Key::new(registry::NODE, "", self.from));
        if self.has_named_target && from.is_some_and(|node| node.annotation(volume_moves::RETIRING).is_some()) {
            return Vec::new();
        }
        self.future.iter().filter_map(|pod| pod.record(view, now)).collect()
    }

    /// The pods whose selector for the host name changes with the node of their volumes.
    pub fn followers(&self, view: &View) -> Vec<Key> {
        let follows = |pod: &&&Arc<Record>| {
            let owner = pod.header.controller().filter(|owner| owner.kind == "ReplicaSet");
            let set =
                owner.and_then(|owner| view.get(&Key::new(registry::REPLICA_SET, &pod.key.namespace, &owner.name)));
            set.is_some_and(|set| volumes::moves::follows_volumes(set.view()))
        };
        self.pods.iter().filter(follows).map(|pod| pod.key.clone()).collect()
    }

    pub fn claims(&self) -> Vec<Key> {
        self.members.iter().map(|member| member.claim.key.clone()).collect()
    }

    /// Whether a volume is part of a move that has not ended.
    pub fn has_moving_member(&self) -> bool {
        self.members.iter().any(|member| volumes::moves::is_moving(member.volume.view::<Object>()))
    }
}
