//! The rehearsal of the pods that no volume's move takes away.

use super::budgets::stuck_budget;
use super::{CORDON, Fate, Goal, PodFate, Rehearsal, name_of};
use crate::drain::must_leave;
use anyhow::Result;
use api::disruption::budgets_of;
use objects::kinds::workload::scaled;
use objects::maintenance::is_replaced_first;
use objects::node_failure::{controller, controller_of, holds_image_volume, is_stateless};
use objects::storage::{self, Volume};
use objects::views::{Deployment, Object, PersistentVolumeClaim, Pod, ResourceQuota, RestartPolicy, Taint, Workload};
use objects::{Key, Record, Value, json, registry};
use scheduler::PodInfo;
use state::View;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// What a DaemonSet writes here, such as a socket or a driver, matters only on its own host.
const AGENT_PATHS: [&str; 8] = ["/dev", "/etc", "/opt/cni", "/run", "/tmp", "/var/lib/kubelet", "/var/log", "/var/run"];

/// The pod that a controller creates in the place of this one. It has no node yet.
pub(super) fn replacement(pod: &Record) -> Value {
    let mut new = pod.value();
    let lasting = Pod::of(&new).spec().volumes().iter().filter(|volume| !volume.ephemeral().is_set());
    let lasting = Value::from_iter(lasting.map(|volume| volume.to_value()));
    Pod::edit(&mut new).spec().volumes().set(lasting);
    Pod::edit(&mut new).spec().node_name().remove();
    Pod::edit(&mut new).status().set(json!({"phase": "Pending"}));
    let metadata = Object::edit(&mut new).metadata();
    let members = metadata.members_mut();
    members.remove("deletionTimestamp");
    members.remove("deletionGracePeriodSeconds");
    members.insert("name".into(), format!("{}.next", pod.key.name).into());
    members.insert("uid".into(), format!("{}.next", pod.header.uid).into());
    new
}

fn key_of(pod: &Value) -> Key {
    Key::new(registry::POD, Object::of(pod).namespace(), Object::of(pod).name())
}

/// The Job of a Compose service replaces its pod as a Deployment does.
fn is_of_job(pod: &Record, view: &View) -> bool {
    let is_service = |job: &Arc<Record>| job.annotation(objects::compose::REPLACE_DELETED_PODS) == Some("true");
    controller_of(pod.view()) == Some(("batch/v1", "Job"))
        && !controller(pod, registry::JOB, view).is_some_and(is_service)
}

fn is_bound_by_template(pod: &Record, view: &View) -> bool {
    let mut owners = api::future_pods::KINDS.into_iter().filter_map(|kind| controller(pod, kind, view));
    owners.any(|owner| !owner.view::<Workload>().spec().template().spec().node_name().is_empty())
}

fn tolerates_cordon(pod: &Record) -> bool {
    objects::needs::tolerates(pod.view::<Pod>().spec(), Taint::of(&json!({"key": CORDON, "effect": "NoSchedule"})))
}

/// A Deployment with a `maxSurge` of 0 must never have an extra pod.
fn may_surge(pod: &Record, view: &View) -> bool {
    let set = controller(pod, registry::REPLICA_SET, view);
    let deployment = set.and_then(|set| controller(set, registry::DEPLOYMENT, view));
    let allows = |deployment: &Arc<Record>| {
        scaled(&deployment.view::<Deployment>().spec().strategy().rolling_update().max_surge().tree(), 1, true) > 0
    };
    pod.header.ready && is_stateless(pod, view) && deployment.is_none_or(allows)
}

/// The pods of its controller that have a node.
fn n_placed_like(pod: &Record, view: &View) -> usize {
    let siblings = pod.header.controller().into_iter().flat_map(|owner| view.owned_by(&owner.uid));
    let placed = siblings.filter(|one| one.header.node_name.is_some() && one.header.deletion.is_none());
    placed.filter(|one| must_leave(&one.value()) && !is_replaced_first(one)).count()
}

fn written_host_paths(pod: &Record) -> Vec<&str> {
    let spec = pod.view::<Pod>().spec();
    let mounts = spec.all_containers().flat_map(|container| container.volume_mounts());
    let written = Vec::from_iter(mounts.filter(|mount| !mount.read_only()).map(|mount| mount.name()));
    let volumes = spec.volumes().iter().filter(|volume| written.contains(&volume.name()));
    let paths = Vec::from_iter(volumes.filter_map(|volume| volume.host_path().path()));
    inventory::pods::host_paths(spec).filter(|path| paths.contains(path)).collect()
}

/// The pod that the template of a built-in controller gives now.
fn from_template(pod: &Record, view: &View) -> Option<Value> {
    let owner = api::future_pods::KINDS.into_iter().find_map(|kind| controller(pod, kind, view))?;
    let template = owner.view::<Workload>().spec().template();
    let mut new = template.to_value();
    Object::edit(&mut new).metadata().namespace().set(pod.key.namespace.as_str());
    Object::edit(&mut new).metadata().name().set("replacement");
    // Those of a StatefulSet's claim templates.
    for volume in pod.view::<Pod>().spec().volumes().iter().filter(|volume| volume.persistent_volume_claim().is_set()) {
        if template.spec().volumes().iter().all(|own| own.name() != volume.name()) {
            Pod::edit(&mut new).spec().volumes().push(volume.to_value());
        }
    }
    Some(new)
}

impl Rehearsal<'_> {
    fn is_retiring(&self) -> bool {
        self.question.goal == Goal::Retire
    }

    pub(super) fn decide(&mut self, pod: &Record, fate: Fate) {
        self.forecast.pods.push(PodFate { name: name_of(&pod.key), uid: pod.header.uid.to_string(), fate });
    }

    /// Puts a ready pod on a node.
    pub(super) fn start(&mut self, mut pod: Value, node: &str) -> Result<()> {
        Pod::edit(&mut pod).spec().node_name().set(node);
        Pod::edit(&mut pod)
            .status()
            .set(json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}));
        self.snapshot.put(registry::POD, &pod)
    }

    /// Starts a pod on the node that the scheduler prefers, or returns why there is none.
    fn place(&mut self, pod: Value) -> Result<Result<String, String>> {
        let key = key_of(&pod);
        self.snapshot.put(registry::POD, &pod)?;
        self.synced();
        let mut reports = self.model.explain(&key).unwrap_or_default();
        reports.retain(|report| report.node != self.question.node);
        if let Some(best) = reports.first().filter(|report| report.filter.is_empty()) {
            self.start(pod, &best.node)?;
            return Ok(Ok(best.node.clone()));
        }
        self.snapshot.remove(&key)?;
        let reasons = reports.iter().take(5).map(|report| format!("{}: {}", report.node, report.reasons.join(", ")));
        Ok(Err(if reports.is_empty() { "there is no other node".into() } else { Vec::from_iter(reasons).join("; ") }))
    }

    /// The pods of Jobs finish before anything else happens.
    pub(super) fn finish_jobs(&mut self) -> Result<()> {
        for pod in self.before.pods_of_node(self.question.node) {
            if is_of_job(pod, self.before) && must_leave(&pod.value()) {
                if self.is_retiring() {
                    self.note_host_paths(pod);
                }
                self.decide(pod, Fate::Awaited);
                self.snapshot.remove(&pod.key)?;
            }
        }
        Ok(())
    }

    /// Whether no other node can mount the volume of one of the pod's claims.
    fn has_local_volume(&self, pod: &Record, view: &View) -> bool {
        let claims = storage::claims_of(pod.view()).into_iter().filter(|used| used.owner.is_none());
        let volumes = claims.filter_map(|used| {
            let name = view.get(&used.claim)?.view::<PersistentVolumeClaim>().spec().volume_name();
            view.get(&Key::new(registry::PERSISTENT_VOLUME, "", name))
        });
        let others = || self.model.nodes().filter(|node| node.name != self.question.node);
        volumes
            .map(|volume| Volume::of(volume))
            .any(|volume| !others().any(|node| volume.allows(&node.name, &node.labels)))
    }

    /// Why a pod stays on a host that will return.
    fn tie(&self, pod: &Record, view: &View) -> Option<String> {
        if self.has_local_volume(pod, view) {
            return Some("it has a local volume".into());
        }
        if holds_image_volume(pod.view()) {
            return Some("an emptyDir has its image's VOLUME".into());
        }
        written_host_paths(pod).first().map(|path| format!("it uses the host path {path}"))
    }

    /// For a pod whose replacement starts on another node.
    pub(super) fn note_left_data(&mut self, pod: &Record) {
        let name = name_of(&pod.key);
        if holds_image_volume(pod.view()) {
            let loss =
                format!("the data of pod {name} in its image's VOLUME, which is an emptyDir; mount a claim there");
            self.forecast.losses.insert(loss);
        }
        self.note_host_paths(pod);
    }

    fn note_host_paths(&mut self, pod: &Record) {
        let name = name_of(&pod.key);
        let written = written_host_paths(pod);
        for path in inventory::pods::host_paths(pod.view::<Pod>().spec()) {
            if written.contains(&path) {
                self.forecast.losses.insert(format!("the host path {path} of pod {name}, which stays here"));
            } else {
                self.forecast.notes.insert(format!("the host path {path} of pod {name} stays here"));
            }
        }
    }

    fn stay(&mut self, pod: &Record, why: String) {
        if !self.is_retiring()
            && let Some(budget) = self.charge_budgets(pod)
        {
            let name = name_of(&pod.key);
            self.forecast.losses.insert(format!(
                "the pod {name} stops with the host, which PodDisruptionBudget {budget} does not allow"
            ));
        }
        self.decide(pod, Fate::Stays { why });
    }

    /// Why admission would reject the pod's replacement, even after the pod has returned its quota.
    pub(super) fn rejection(&self, pod: &Record) -> Result<Option<String>> {
        let mut without = self.snapshot.clone();
        without.remove(&pod.key)?;
        let view = without.view();
        for quota in api::quota::of_namespace(&pod.key.namespace, &view) {
            let status = api::quota::status(quota, &api::quota::used(quota, &view));
            without.change(&quota.key, |quota| ResourceQuota::edit(quota).status().set(status))?;
        }
        let Some(new) = from_template(pod, &view) else { return Ok(None) };
        let context = &mut api::Context { now: self.question.now, rng: &mut stdx::Rng::new(0) };
        Ok(api::predict::rejection(new, registry::must(registry::POD), &without.view(), context)
            .map(|status| status.message.to_string()))
    }

    /// Decides about a pod that needs no other node. Returns whether it is one.
    fn settle_here(&mut self, pod: &Record, view: &View) -> Result<bool> {
        let name = name_of(&pod.key);
        let is_bare = pod.header.controller().is_none();
        if !self.is_retiring() {
            if is_bare && pod.view::<Pod>().spec().restart_policy() != RestartPolicy::Always {
                self.forecast
                    .losses
                    .insert(format!("the pod {name}, which fails at the shutdown and has no controller"));
            }
            let why = if is_bare { Some("it has no controller".into()) } else { self.tie(pod, view) };
            if let Some(why) = why {
                self.stay(pod, why);
                return Ok(true);
            }
        }
        if is_bound_by_template(pod, view) {
            self.forecast.losses.insert(format!("the pod {name}, whose template sets spec.nodeName"));
            self.stay(pod, "its template names this node".into());
            return Ok(true);
        }
        if let Some(why) = self.rejection(pod)? {
            self.forecast.losses.insert(format!("the pod {name}, whose replacement would be rejected: {why}"));
            self.stay(pod, "it cannot be replaced".into());
            return Ok(true);
        }
        if is_bare {
            self.forecast.losses.insert(format!("the pod {name}, which has no controller"));
            self.check_eviction(pod, view);
            self.decide(pod, Fate::Evicted { to: None });
            self.snapshot.remove(&pod.key)?;
        }
        Ok(is_bare)
    }

    /// Returns why the pod fits on no other node.
    fn replace(&mut self, pod: &Arc<Record>) -> Result<Option<String>> {
        let view = self.place_waiting()?;
        let new = replacement(pod);
        if is_replaced_first(pod) {
            self.decide(pod, Fate::ReplacedFirst { to: "another node".into() });
            return self.snapshot.remove(&pod.key).map(|()| None);
        }
        let has_quota = || api::quota::room(registry::must(registry::POD), &new, 1, self.before) > 0;
        if self.question.can_replace_first
            && may_surge(pod, &view)
            && has_quota()
            && let Ok(to) = self.place(new.clone())?
        {
            self.note_left_data(pod);
            self.forecast.blockers.extend(stuck_budget(pod, 1, &view));
            self.decide(pod, Fate::ReplacedFirst { to });
            return self.snapshot.remove(&pod.key).map(|()| None);
        }
        self.snapshot.remove(&pod.key)?;
        match self.place(new)? {
            Ok(to) => {
                self.note_left_data(pod);
                self.check_eviction(pod, &view);
                self.decide(pod, Fate::Evicted { to: Some(to) });
                Ok(None)
            }
            Err(why) => self.snapshot.put(registry::POD, &pod.value()).map(|()| Some(why)),
        }
    }

    /// Each workload's first pod goes before any second one, so that the workloads are replaced at the same time.
    fn leaving_pods(&mut self, view: &View) -> Vec<Arc<Record>> {
        let mut n_seen: BTreeMap<&str, usize> = BTreeMap::new();
        let mut ranked = Vec::new();
        for pod in view.pods_of_node(self.question.node).filter(|pod| pod.header.deletion.is_none()) {
            if must_leave(&pod.value()) {
                let position = n_seen.entry(pod.header.controller().map_or("", |owner| &owner.uid)).or_default();
                *position += 1;
                ranked.push(((tolerates_cordon(pod), *position, pod.key.clone()), pod.clone()));
            } else if self.is_retiring() && controller_of(pod.view()).is_some_and(|(_, kind)| kind == "DaemonSet") {
                self.note_left_daemon(pod, view);
            }
        }
        ranked.sort_by(|(one, _), (other, _)| one.cmp(other));
        ranked.into_iter().map(|(_, pod)| pod).collect()
    }

    fn siblings_elsewhere<'a>(&self, pod: &'a Record, view: &'a View) -> Vec<&'a Arc<Record>> {
        let siblings = pod.header.controller().into_iter().flat_map(|owner| view.owned_by(&owner.uid));
        siblings
            .filter(|other| other.header.node_name.as_deref().is_some_and(|node| node != self.question.node))
            .collect()
    }

    fn note_left_daemon(&mut self, pod: &Record, view: &View) {
        let name = name_of(&pod.key);
        if self.siblings_elsewhere(pod, view).is_empty() {
            self.forecast.losses.insert(format!("the pod {name}, whose DaemonSet runs on no other node"));
        } else if holds_image_volume(pod.view()) {
            self.forecast.losses.insert(format!("the data of pod {name} in its image's VOLUME, which is an emptyDir"));
        }
        let is_data = |path: &&str| !AGENT_PATHS.iter().any(|own| Path::new(path).starts_with(own));
        let paths = written_host_paths(pod).into_iter().filter(is_data);
        self.forecast.losses.extend(paths.map(|path| format!("the host path {path} of pod {name}, which stays here")));
    }

    /// Returns the pods that fit on no other node while this one is cordoned, each with the reason.
    pub(super) fn replace_pods(&mut self) -> Result<Vec<(Arc<Record>, String)>> {
        let view = self.synced();
        let mut waiting = Vec::new();
        for pod in self.leaving_pods(&view) {
            if !self.settle_here(&pod, &view)? {
                waiting.push((pod, String::new()));
            }
        }
        // A pod can need one that is replaced after it.
        loop {
            let n_waiting = waiting.len();
            for (pod, _) in std::mem::take(&mut waiting) {
                match self.replace(&pod)? {
                    Some(why) => waiting.push((pod, why)),
                    None if tolerates_cordon(&pod) => {
                        let name = name_of(&pod.key);
                        self.forecast
                            .notes
                            .insert(format!("pod {name} tolerates the cordon, so its replacement can start here"));
                    }
                    None => {}
                }
            }
            if waiting.len() == n_waiting {
                return Ok(waiting);
            }
        }
    }

    /// A replacement that finds no room takes it from a pod of lower priority.
    fn could_preempt(&self, pod: &Record, view: &View) -> bool {
        let pod = PodInfo::of(pod, view);
        let others = self.model.nodes().filter(|node| node.name != self.question.node);
        pod.may_preempt
            && others.flat_map(|node| self.model.pods_on(&node.name)).any(|other| other.priority < pod.priority)
    }

    /// Deletes the node or ends its cordon, and lets the replacements of `unplaced` look for a node again.
    fn finish_node(&mut self, unplaced: &[(Arc<Record>, String)]) -> Result<View> {
        if self.is_retiring() {
            self.snapshot.view().pods_of_node(self.question.node).try_for_each(|pod| self.snapshot.remove(&pod.key))?;
            self.snapshot.remove(&self.node_key())?;
        } else {
            self.set_cordon(false)?;
        }
        for (pod, _) in unplaced {
            let mut new = replacement(pod);
            Object::edit(&mut new).metadata().creation_timestamp().set(self.question.now);
            self.snapshot.remove(&pod.key)?;
            self.snapshot.put(registry::POD, &new)?;
        }
        self.place_waiting()
    }

    /// A workload that serves from other nodes can wait with fewer replicas until the node is gone, or back.
    pub(super) fn place_last(&mut self, unplaced: Vec<(Arc<Record>, String)>) -> Result<()> {
        let view = self.place_waiting()?;
        let mut harmless = Vec::new();
        for (pod, _) in &unplaced {
            let is_served =
                !pod.header.ready || self.siblings_elsewhere(pod, &view).iter().any(|other| other.header.ready);
            harmless.push(is_served && !self.could_preempt(pod, &view));
        }
        let last = self.finish_node(&unplaced)?;
        for ((pod, why), is_harmless) in unplaced.into_iter().zip(harmless) {
            let name = name_of(&pod.key);
            let budget = self.charge_budgets(&pod);
            let has_node_later = n_placed_like(&pod, &last) >= n_placed_like(&pod, self.before);
            if is_harmless && has_node_later && budget.is_none() {
                self.note_left_data(&pod);
                self.check_eviction(&pod, &view);
                self.decide(&pod, Fate::Evicted { to: None });
                continue;
            }
            self.forecast.losses.insert(format!("the pod {name}, which fits on no other node ({why})"));
            let is_evicted = self.is_retiring() && budgets_of(&pod, self.before).next().is_none();
            self.decide(
                &pod,
                if is_evicted {
                    Fate::Evicted { to: None }
                } else {
                    Fate::Stays { why: "it fits on no other node".into() }
                },
            );
        }
        Ok(())
    }
}
