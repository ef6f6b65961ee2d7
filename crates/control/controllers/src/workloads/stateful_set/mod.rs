//! StatefulSet: one pod for each ordinal, with a stable name and its own claims.
//!
//! A pod is created only after the pod with the same name is gone from the API. That happens when its worker confirms
//! the stop, an operator marks its node out of service, or `fencing` has waited for its lease.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/statefulset.

mod claims;
pub(crate) mod growth;

use crate::workloads::burst;
use crate::workloads::claim::claim;
use crate::workloads::history::{HASH_LABEL, History, Revision};
use crate::workloads::workload::{self, BURST_MAX, is_available, is_finished, number, set_counts, set_label};
use crate::{Context, Definition, Plan};
use objects::kinds::stateful_set::volumes;
use objects::kinds::workload::scaled;
use objects::selector::Selector;
use objects::views::{Object, Pod, PodManagementPolicy, PodPhase, PodTemplateSpec, StatefulSet, UpdateStrategy};
use objects::{Key, Record, Value, registry};
use state::{Event, View};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "statefulset",
    primary: Some(registry::STATEFUL_SET),
    owns: &[registry::POD, registry::CONTROLLER_REVISION],
    adopts: &[registry::POD, registry::CONTROLLER_REVISION],
    watches: &[(registry::PERSISTENT_VOLUME_CLAIM, sets_of_claim), (registry::POD, set_of_name)],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "statefulset-controller";

fn sets_of_claim(event: &Event, view: &View) -> Vec<Key> {
    sets_of_claim_name(&event.key, view)
}

/// The name of a claim is `TEMPLATE-SET-ORDINAL`, and both names can contain dashes.
fn sets_of_claim_name(claim: &Key, view: &View) -> Vec<Key> {
    let stem = claim.name.rsplit_once('-').map_or("", |(stem, _)| stem);
    let keys =
        stem.match_indices('-').map(|(at, _)| Key::new(registry::STATEFUL_SET, &claim.namespace, &stem[at + 1..]));
    keys.filter(|key| view.get(key).is_some()).collect()
}

/// A pod that the set does not own can occupy the name of one of its pods.
fn set_of_name(event: &Event, view: &View) -> Vec<Key> {
    let stem = event.key.name.rsplit_once('-').filter(|_| event.new.is_none());
    stem.map(|(name, _)| Key::new(registry::STATEFUL_SET, &event.key.namespace, name))
        .filter(|key| view.get(key).is_some())
        .into_iter()
        .collect()
}

struct Set<'a> {
    record: &'a Arc<Record>,
    value: Value,
    ordinals: Range<i64>,
    pods: BTreeMap<i64, Arc<Record>>,
    available: BTreeSet<i64>,
    /// The revision of the pods that are not updated yet, and the revision of the template.
    current: &'a Revision,
    update: &'a Revision,
    is_ordered: bool,
}

fn ordinal(set: &str, pod: &str) -> Option<i64> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    digits.parse::<u32>().ok().filter(|ordinal| ordinal.to_string() == digits).map(i64::from)
}

fn is_at(pod: &Record, revision: &Revision) -> bool {
    pod.header.labels.get(HASH_LABEL).is_some_and(|label| label == revision.name())
}

fn has_running_container(pod: Pod) -> bool {
    let status = pod.status();
    if status.container_statuses().is_empty() {
        return status.phase() == PodPhase::Running;
    }
    let mut containers = status.init_container_statuses().iter().chain(status.container_statuses().iter());
    // During its `postStart` hook, a container has an ID and is still shown as being created.
    containers.any(|container| {
        let is_starting = ["ContainerCreating", "PodInitializing"].contains(&container.state().waiting().reason());
        container.state().running().is_set() || (is_starting && !container.container_id().is_empty())
    })
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let value = record.value();
    let Some(selector) = Selector::from_object(&StatefulSet::of(&value).spec().selector().tree()) else { return plan };
    let pods =
        claim(record, &selector, registry::POD, |pod| ordinal(&key.name, &pod.key.name).is_some(), view, &mut plan);
    let Some(history) = History::of(record, &selector, context, &mut plan).filter(|_| plan.actions.is_empty()) else {
        return plan;
    };
    let pods: BTreeMap<i64, Arc<Record>> =
        pods.into_iter().filter_map(|pod| Some((ordinal(&key.name, &pod.key.name)?, pod))).collect();
    let start = number(&value, "spec.ordinals.start");
    let set = Set {
        record,
        ordinals: start..start + number(&value, "spec.replicas"),
        available: pods
            .iter()
            .filter(|(_, pod)| is_available(pod, &value, context.now, &mut plan))
            .map(|(at, _)| *at)
            .collect(),
        pods,
        current: history.named(StatefulSet::of(&value).status().current_revision()).unwrap_or(history.newest()),
        update: history.newest(),
        is_ordered: StatefulSet::of(&value).spec().pod_management_policy() == PodManagementPolicy::OrderedReady,
        value,
    };
    // The owners of the claims are settled before any pod is deleted.
    claims::set_owners(&set, view, &mut plan);
    if plan.actions.is_empty() && set.scale_up(context, &mut plan) && set.scale_down(context, &mut plan) {
        set.roll(context, &mut plan);
    }
    set.write_status(context, &mut plan);
    history.truncate(
        &set.value,
        |old| old.name() == set.current.name() || set.pods.values().any(|pod| is_at(pod, old)),
        &mut plan,
    );
    plan
}

impl Set<'_> {
    fn rolls(&self) -> bool {
        StatefulSet::of(&self.value).spec().update_strategy().type_() == UpdateStrategy::RollingUpdate
    }

    /// The lowest ordinal that a rolling update reaches.
    fn partition(&self) -> i64 {
        self.ordinals.start + number(&self.value, "spec.updateStrategy.rollingUpdate.partition")
    }

    /// A missing pod below this ordinal is restored at the current revision.
    fn first_updated(&self) -> i64 {
        let has_partition = StatefulSet::of(&self.value).spec().update_strategy().rolling_update().is_set();
        if has_partition || self.current.name() == self.update.name() {
            return self.partition();
        }
        let current = self.pods.values().filter(|pod| pod.header.deletion.is_none() && is_at(pod, self.current));
        self.ordinals.start + current.count() as i64
    }

    /// Creates missing pods and replaces finished ones. Returns whether the later steps may run.
    fn scale_up(&self, context: &mut Context, plan: &mut Plan) -> bool {
        // The pods that this plan may still create. It is known once the first has been built.
        let (mut room, mut ordinal) = (None, self.ordinals.start);
        while ordinal < self.ordinals.end {
            let is_available = self.available.contains(&ordinal);
            match self.pods.get(&ordinal) {
                Some(pod) if is_available || pod.header.deletion.is_some() => {}
                Some(pod) if is_finished(pod) => workload::replace_finished(pod, context.now, plan),
                // A pod of an abandoned revision that never became ready would block the rollback.
                Some(pod) if self.is_stuck(ordinal, pod) => {
                    workload::delete_pod(pod, (self.record, COMPONENT), context, plan)
                }
                Some(pod) if pod.header.node_name.is_none() => drop(claims::ensure(self, ordinal, context, plan)),
                Some(_) => {}
                None => self.create(ordinal, &mut room, context, plan),
            }
            if !is_available && (self.is_ordered || plan.actions.len() >= BURST_MAX) {
                return false;
            }
            ordinal += 1;
            if room == Some(0) {
                ordinal = self.pods.range(ordinal..).next().map_or(self.ordinals.end, |(next, _)| *next);
            }
        }
        true
    }

    fn is_stuck(&self, ordinal: i64, pod: &Record) -> bool {
        if !self.rolls() || ordinal < self.partition() || pod.header.ready || is_at(pod, self.update) {
            return false;
        }
        // The first revision is the current one even if it is broken.
        !is_at(pod, self.current) || (self.pods.len() == 1 && !self.may_be_recovering(pod))
    }

    /// The only pod runs and is not ready, as a database does while it recovers its data.
    fn may_be_recovering(&self, pod: &Record) -> bool {
        self.pods.len() == 1 && !pod.header.ready && is_at(pod, self.current) && has_running_container(pod.view())
    }

    fn create(&self, ordinal: i64, room: &mut Option<usize>, context: &mut Context, plan: &mut Plan) {
        let name = format!("{}-{ordinal}", self.record.key.name);
        if context.view.get(&Key::new(registry::POD, &self.record.key.namespace, &name)).is_some() {
            let message = format!("Pod {name} exists and does not belong to this StatefulSet; delete it");
            return plan.tell(self.record, COMPONENT, objects::Event::warning("FailedCreate", &message), context);
        }
        if claims::are_leaving(self, ordinal, context.view) {
            return;
        }
        let revision = if self.rolls() && ordinal < self.first_updated() { self.current } else { self.update };
        let mut pod = workload::from_template(PodTemplateSpec::of(&revision.template), self.record);
        Pod::edit(&mut pod).metadata().name().set(name.as_str());
        Pod::edit(&mut pod).metadata().generate_name().set(format!("{}-", self.record.key.name));
        set_label(&mut pod, HASH_LABEL, revision.name());
        set_label(&mut pod, "statefulset.kubernetes.io/pod-name", &name);
        set_label(&mut pod, "apps.kubernetes.io/pod-index", ordinal);
        Pod::edit(&mut pod).spec().hostname().set(name);
        if let Some(service) = Some(StatefulSet::of(&self.value).spec().service_name()).filter(|name| !name.is_empty())
        {
            Pod::edit(&mut pod).spec().subdomain().set(service);
        }
        let volumes = volumes(&self.value, &revision.template, |template| claims::name(self, template, ordinal));
        if !volumes.is_empty() {
            Pod::edit(&mut pod).spec().volumes().set(volumes);
        }
        // The set's size also covers the templates of the claims.
        let wanted = if self.is_ordered { 1 } else { BURST_MAX };
        let left = room.unwrap_or_else(|| burst::size(&pod, wanted.min(burst::copies_max(&self.record.json)), context));
        *room = Some(left.saturating_sub(1));
        if workload::is_admitted(registry::POD, Object::of(&pod), (self.record, COMPONENT), context, plan)
            && claims::ensure(self, ordinal, context, plan)
        {
            workload::create_pod(pod, (self.record, COMPONENT), context, plan);
        }
    }

    /// Deletes the pods outside the ordinals, highest first. Returns whether the rolling update may run.
    fn scale_down(&self, context: &Context, plan: &mut Plan) -> bool {
        let mut surplus: Vec<(&i64, &Arc<Record>)> =
            self.pods.iter().rev().filter(|(at, _)| !self.ordinals.contains(at)).collect();
        let is_done = surplus.is_empty();
        if self.is_ordered {
            // An available pod waits only for its successors.
            let is_available = surplus.first().is_some_and(|(highest, _)| self.available.contains(highest));
            let may_stop = is_available || surplus.iter().all(|(_, pod)| pod.header.deletion.is_none());
            surplus.truncate(usize::from(may_stop));
        }
        for (_, pod) in surplus.into_iter().filter(|(_, pod)| pod.header.deletion.is_none()).take(BURST_MAX) {
            workload::delete_pod(pod, (self.record, COMPONENT), context, plan);
        }
        is_done || !self.is_ordered
    }

    /// Deletes outdated pods from the highest ordinal down, while at most `maxUnavailable` are unavailable.
    fn roll(&self, context: &Context, plan: &mut Plan) {
        if !self.rolls() || !plan.actions.is_empty() {
            return;
        }
        let replicas = self.ordinals.end - self.ordinals.start;
        let limit = scaled(
            &StatefulSet::of(&self.value).spec().update_strategy().rolling_update().max_unavailable().tree(),
            replicas,
            false,
        )
        .max(1);
        let mut room = limit - (replicas - self.available.range(self.ordinals.clone()).count() as i64);
        // Without the field, only the pods that are already updated can hold up the update.
        if !StatefulSet::of(&self.value).spec().update_strategy().rolling_update().max_unavailable().is_set() {
            room = limit;
        }
        // Pods that this update has taken down, or that have not become available since.
        let mut n_updating = 0;
        for (ordinal, pod) in self.pods.range(self.partition().min(self.ordinals.end)..self.ordinals.end).rev() {
            let is_available = self.available.contains(ordinal);
            if is_at(pod, self.update) || pod.header.deletion.is_some() {
                n_updating += i64::from(!is_available);
            } else if n_updating < limit && (room > 0 || !is_available) && !self.may_be_recovering(pod) {
                workload::delete_pod(pod, (self.record, COMPONENT), context, plan);
                (room, n_updating) = (room - i64::from(is_available), n_updating + 1);
            } else if n_updating >= limit {
                return;
            }
        }
    }

    fn write_status(&self, context: &Context, plan: &mut Plan) {
        let count = |matches: &dyn Fn(&Record) -> bool| self.pods.values().filter(|pod| matches(pod)).count() as i64;
        let at = |revision: &Revision| count(&|pod| pod.header.deletion.is_none() && is_at(pod, revision));
        let (n_pods, n_ready) = (self.pods.len() as i64, count(&|pod| pod.header.ready));
        let is_complete = [at(self.update), n_pods, n_ready] == [self.ordinals.end - self.ordinals.start; 3];
        let current = if is_complete && self.rolls() { self.update } else { self.current };
        let n_serving =
            self.pods.values().map(|pod| i64::from(workload::is_serving(pod, &self.value, context.now, plan))).sum();
        let mut next = self.value.clone();
        let counts = [
            ("replicas", n_pods),
            ("readyReplicas", n_ready),
            ("availableReplicas", n_serving),
            ("currentReplicas", at(current)),
            ("updatedReplicas", at(self.update)),
            ("observedGeneration", self.record.header.generation),
        ];
        set_counts(&mut next, &counts, &["replicas", "availableReplicas"]);
        StatefulSet::edit(&mut next).status().collision_count().set_default(0);
        StatefulSet::edit(&mut next).status().current_revision().set(current.name());
        StatefulSet::edit(&mut next).status().update_revision().set(self.update.name());
        plan.put(registry::STATEFUL_SET, Some(self.record), next);
    }
}
