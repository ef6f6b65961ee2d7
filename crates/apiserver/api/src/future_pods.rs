//! The pods that the templates of a namespace's workloads would create. A workload needs its claims on one node also
//! while it is scaled to zero, suspended, or between runs.

use objects::views::{Job, Object, Pod, PodTemplateSpec, StatefulSet, Workload};
use objects::volumes::moves::{HOSTNAME, follows_volumes};
use objects::{Key, KindId, Record, Revision, Timestamp, Value, json, record, registry};
use state::View;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A DaemonSet is absent, because its pods never move.
pub const KINDS: [KindId; 6] = [
    registry::DEPLOYMENT,
    registry::REPLICA_SET,
    registry::REPLICATION_CONTROLLER,
    registry::STATEFUL_SET,
    registry::JOB,
    registry::CRON_JOB,
];

#[derive(Clone)]
pub struct FuturePod<'a> {
    pub workload: &'a Arc<Record>,
    /// Of a StatefulSet's pod.
    ordinal: Option<i64>,
    pub claims: Vec<Key>,
}

fn template(workload: &Record) -> PodTemplateSpec<'_> {
    let spec = workload.view::<Workload>().spec();
    if workload.key.kind == registry::CRON_JOB { spec.job_template().spec().template() } else { spec.template() }
}

fn may_create_pods(workload: &Record) -> bool {
    let is_revision = workload.key.kind == registry::REPLICA_SET
        && workload.header.controller().is_some_and(|owner| owner.kind == "Deployment");
    let has_finished = workload.key.kind == registry::JOB
        && ["Complete", "Failed"].iter().any(|end| workload.view::<Job>().status().conditions().is_true(end));
    // The next deploy can run a Compose service again.
    let is_service = workload.annotation(objects::compose::REPLACE_DELETED_PODS) == Some("true");
    workload.header.deletion.is_none() && !is_revision && (!has_finished || is_service)
}

fn claim_key(workload: &Record, name: &str) -> Key {
    Key::new(registry::PERSISTENT_VOLUME_CLAIM, &workload.key.namespace, name)
}

/// The first ordinal, and every other one that has a claim.
fn ordinals(set: &Record, view: &View) -> BTreeSet<i64> {
    let spec = set.view::<StatefulSet>().spec();
    let mut ordinals = BTreeSet::from([spec.ordinals().start().unwrap_or(0)]);
    for template in spec.volume_claim_templates() {
        let stem = format!("{}-{}-", template.name(), set.key.name);
        let claims = view.range(claim_key(set, &format!("{stem}0"))..claim_key(set, &format!("{stem}:")));
        ordinals.extend(claims.filter_map(|claim| claim.key.name.strip_prefix(&stem)?.parse::<i64>().ok()));
    }
    ordinals
}

fn is_live(pod: &Record) -> bool {
    pod.key.kind == registry::POD && !matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// One for each workload, and for each ordinal of a StatefulSet. An empty namespace stands for all.
pub fn of_namespace<'a>(namespace: &'a str, view: &'a View) -> Vec<FuturePod<'a>> {
    let mut pods = Vec::new();
    let workloads = KINDS.into_iter().flat_map(|kind| view.list(kind, namespace, None));
    for workload in workloads.filter(|workload| may_create_pods(workload)) {
        if workload.key.kind == registry::STATEFUL_SET {
            pods.extend(ordinals(workload, view).into_iter().map(|ordinal| FuturePod::new(workload, Some(ordinal))));
        } else {
            pods.push(FuturePod::new(workload, None));
        }
    }
    pods
}

impl<'a> FuturePod<'a> {
    fn new(workload: &'a Arc<Record>, ordinal: Option<i64>) -> FuturePod<'a> {
        let mut pod = FuturePod { workload, ordinal, claims: Vec::new() };
        let own = pod.own_claims();
        let volumes = template(workload).spec().volumes().iter();
        let shared = volumes.filter(|volume| own.iter().all(|(name, _)| *name != volume.name()));
        let shared = shared.map(|volume| volume.persistent_volume_claim().claim_name());
        let names = shared.filter(|name| !name.is_empty()).chain(own.iter().map(|(_, claim)| claim.as_str()));
        pod.claims = names.map(|name| claim_key(workload, name)).collect();
        pod
    }

    /// The volume and the claim for each of a StatefulSet's claim templates.
    fn own_claims(&self) -> Vec<(&'a str, String)> {
        let Some(ordinal) = self.ordinal else { return Vec::new() };
        let templates = self.workload.view::<StatefulSet>().spec().volume_claim_templates().iter();
        templates.map(|one| (one.name(), format!("{}-{}-{ordinal}", one.name(), self.workload.key.name))).collect()
    }

    fn key(&self) -> Key {
        let name = &self.workload.key.name;
        let name = self.ordinal.map_or_else(|| name.to_string(), |ordinal| format!("{name}-{ordinal}"));
        Key::new(registry::POD, &self.workload.key.namespace, &name)
    }

    /// Whether no pod stands for it at present.
    pub fn is_idle(&self, view: &View) -> bool {
        if self.ordinal.is_some() {
            return !view.get(&self.key()).is_some_and(|pod| is_live(pod));
        }
        let has_pod = |child: &Arc<Record>| is_live(child) || view.owned_by(&child.header.uid).any(|pod| is_live(pod));
        !view.owned_by(&self.workload.header.uid).any(has_pod)
    }

    /// The node that the template names.
    pub fn node_name(&self) -> &'a str {
        template(self.workload).spec().node_name()
    }

    /// The kind and the name of the workload.
    pub fn describe(&self) -> String {
        format!("{} {}", registry::must(self.workload.key.kind).kind, self.workload.key.name)
    }

    /// The pod, without the claims that do not exist yet and will be created for it.
    pub fn to_value(&self, view: &View) -> Value {
        let template = template(self.workload);
        let key = self.key();
        let mut pod = json!({"metadata": {"namespace": key.namespace, "name": key.name}, "spec": template.spec()});
        for (label, value) in template.metadata().labels().iter() {
            Object::edit(&mut pod).metadata().labels().insert(label, value);
        }
        let own = self.own_claims();
        let volumes = template.spec().volumes().iter();
        let kept = volumes.filter(|one| !one.ephemeral().is_set() && own.iter().all(|(name, _)| *name != one.name()));
        let mut volumes = Vec::from_iter(kept.map(|volume| volume.to_value()));
        for (name, claim) in own.iter().filter(|(_, claim)| view.get(&claim_key(self.workload, claim)).is_some()) {
            volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": claim}}));
        }
        Pod::edit(&mut pod).spec().volumes().set(Value::from(volumes));
        // The masters change this selector when the volumes move.
        if follows_volumes(self.workload.view()) && template.spec().node_selector().get(HOSTNAME).is_some() {
            Pod::edit(&mut pod).spec().node_selector().members_mut().remove(HOSTNAME);
        }
        pod
    }

    /// The pod as the scheduler would see it. `None` if it could not be created.
    pub fn record(&self, view: &View, now: Timestamp) -> Option<Record> {
        let context = &mut crate::Context { now, rng: &mut stdx::Rng::new(0) };
        let pod = crate::predict::completed_pod(self.to_value(view), view, context).ok()?;
        Record::seal(self.key(), Revision(0), &record::encode(&pod)).ok()
    }
}
