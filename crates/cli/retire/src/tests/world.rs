//! A cluster in memory, with the real controllers, scheduler and mover. Its workers do at once what they are asked.

use crate::application;
use crate::drain::{Cluster, is_ready};
use anyhow::{Result, ensure};
use controllers::{Action, Controller, Facts};
use generators::maintenance::{Case, Claim, DEDICATED, FAST, Workload};
use objects::storage::{LOCAL_DRIVER, SELECTED_NODE};
use objects::views::{Object, Pod};
use objects::volumes::{SIZED_DRIVER, SIZED_RESOURCE};
use objects::{Key, KindId, Timestamp, Value, json, registry};
use scheduler::{Decision, Model};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use test_cluster::{TestCluster, test_cluster_field};
use volume_commands::api::Name;
use volume_moves::{Duty, Move, Phase};

pub(super) const NODE: &str = "n0";
const NAMESPACE: &str = "default";
const CONTROLLERS: [&str; 6] =
    ["deployment", "replicaset", "replicationcontroller", "statefulset", "job", "disruption"];

pub(super) struct World {
    base: TestCluster,
    model: Model,
    mover: volume_mover::Mover,
    /// The pods of Jobs on the node finish.
    pub(super) ends_jobs: bool,
    /// The workloads that have had no ready pod at some time since this was cleared.
    pub(super) interrupted: BTreeSet<String>,
    served: BTreeSet<String>,
}

test_cluster_field!(World);

pub(super) fn key(kind: KindId, name: &str) -> Key {
    Key::new(kind, if registry::must(kind).namespaced { NAMESPACE } else { "" }, name)
}

impl World {
    fn with(base: TestCluster) -> World {
        let (interrupted, served) = Default::default();
        World { base, model: Model::default(), mover: Default::default(), ends_jobs: false, interrupted, served }
    }

    pub(super) fn fork(&self) -> World {
        World::with(self.base.clone())
    }

    pub(super) fn of(case: &Case) -> World {
        let mut world = World::with(TestCluster::default());
        world.create(json!({"kind": "Namespace", "metadata": {"name": NAMESPACE}}));
        world.create(json!({"kind": "ServiceAccount", "metadata": {"name": "default"}}));
        for (position, node) in case.nodes.iter().enumerate() {
            let name = format!("n{position}");
            let capabilities = format!("{},{},image-contents", volume_moves::CAPABILITY, volume_moves::TRANSFERS);
            let labels = json!({"kubernetes.io/hostname": name, FAST: node.is_fast.to_string()});
            let taints = Vec::from_iter(node.is_dedicated.then(|| json!({"key": DEDICATED, "effect": "NoSchedule"})));
            let sized = case.claims.iter().filter(|claim| claim.is_sized && claim.node == position);
            let gib = node.disk_gib + sized.map(|claim| claim.gib).sum::<u64>();
            let status = json!({
                "allocatable": {"cpu": format!("{}m", node.cpu * 100), "memory": "8Gi", "pods": "30"},
                "capacity": {SIZED_RESOURCE: format!("{gib}Gi")}, "conditions": [{"type": "Ready", "status": "True"}],
            });
            let metadata = json!({"name": name, "uid": name, "labels": labels, "annotations": {"balsa.dev/capabilities": capabilities}});
            world.store(
                key(registry::NODE, &name),
                &json!({"metadata": metadata, "spec": {"taints": taints}, "status": status}),
            );
        }
        case.claims.iter().for_each(|claim| world.add_claim(claim));
        for workload in &case.workloads {
            world.start(workload, !workload.is_idle);
            workload.budget_manifest().into_iter().for_each(|budget| world.create(budget));
            world.settle();
        }
        world
    }

    fn add_claim(&mut self, Claim { name, is_sized, gib, node }: &Claim) {
        let node = format!("n{node}");
        let reference = json!({"namespace": NAMESPACE, "name": name, "uid": name});
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": format!("{gib}Gi")}, "claimRef": reference,
            "csi": {"driver": if *is_sized { SIZED_DRIVER } else { LOCAL_DRIVER }, "volumeHandle": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        });
        let metadata = json!({"name": name, "uid": format!("pv-{name}"), "annotations": {SELECTED_NODE: node}});
        self.store(key(registry::PERSISTENT_VOLUME, name), &json!({"metadata": metadata, "spec": spec}));
        let spec = json!({"accessModes": ["ReadWriteOnce"], "volumeName": name});
        self.store(
            key(registry::PERSISTENT_VOLUME_CLAIM, name),
            &json!({"metadata": reference, "spec": spec, "status": {"phase": "Bound"}}),
        );
    }

    fn create(&mut self, mut object: Value) {
        let kind = registry::by_kind_name(Object::of(&object).kind()).unwrap();
        if kind.namespaced {
            Object::edit(&mut object).metadata().namespace().set(NAMESPACE);
        }
        let view = self.view();
        let context = &mut api::Context { now: self.base.now, rng: &mut self.base.rng };
        let (op, _) = api::creation(object, kind, &view, context).unwrap();
        self.write([op]);
    }

    /// Creates the workload, or wakes it.
    pub(super) fn start(&mut self, workload: &Workload, is_running: bool) {
        let manifest = workload.manifest(json!({"name": "c", "image": "i:1"}), NODE, is_running);
        let key = key(registry::by_kind_name(Object::of(&manifest).kind()).unwrap().id, &workload.name);
        if self.view().get(&key).is_none() {
            return self.create(manifest);
        }
        let field = if workload.kind == "Job" { "suspend" } else { "replicas" };
        self.merge(&key, &json!({"spec": {field: manifest["spec"][field]}}));
    }

    pub(super) fn merge(&mut self, key: &Key, patch: &Value) {
        let record = self.view().get(key).cloned().unwrap();
        let mut object = record.value();
        objects::patch::merge_patch(&mut object, patch).unwrap();
        if let Some(op) = api::change(&record, object) {
            self.write([op]);
        }
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions.into_iter().filter(|action| action.kind() != registry::EVENT) {
            let view = self.view();
            let context = &mut api::Context { now: self.base.now, rng: &mut self.base.rng };
            if let Ok(Some(txn)) = controllers::transaction(action, &view, context, &api::Responses::default()) {
                self.commit(txn);
            }
        }
    }

    fn run_controllers(&mut self) {
        let view = self.view();
        let events = self.take_events();
        let woken: BTreeSet<(Controller, Key)> =
            events.iter().flat_map(|event| controllers::wakes(event, &view)).collect();
        for (controller, key) in woken.into_iter().filter(|(controller, _)| CONTROLLERS.contains(&controller.name())) {
            let view = self.view();
            let facts = &Facts::default();
            let context = &mut controllers::Context { view: &view, facts, now: self.base.now, rng: &mut self.base.rng };
            let plan = controllers::reconcile(controller, &key, context);
            self.perform(plan.actions);
        }
    }

    fn run_mover(&mut self) {
        let round = self.mover.round(&self.base.view(), self.base.now);
        self.perform(round.actions);
        round.pulls.into_iter().for_each(|pull| self.mover.record_pull(pull, Ok(()), self.base.now));
        round.evictions.iter().for_each(|eviction| drop(self.evict(&eviction.pod.key)));
        for copy in self.view().list(registry::PERSISTENT_VOLUME, "", None) {
            let Some(mut moving) = Move::of(copy.view()).unwrap() else { continue };
            let duties = match moving.phase {
                Phase::Stopping => &[Duty::Send, Duty::Receive][..],
                Phase::Switched => &[Duty::Adopt],
                _ => &[],
            };
            moving.is_copied = true;
            duties.iter().for_each(|duty| moving.record_result(*duty, Ok(())));
            self.merge(
                &copy.key,
                &json!({"metadata": {"annotations": {volume_moves::RECORD: json!(moving).to_string()}}}),
            );
        }
    }

    fn evict(&mut self, key: &Key) -> Option<String> {
        let view = self.view();
        let obstacle = api::disruption::obstacles(&[view.get(key)?], &view, self.now).pop();
        if obstacle.is_none() {
            self.remove(key);
        }
        obstacle.map(|obstacle| obstacle.message)
    }

    fn run_workers(&mut self) {
        for record in self.view().list(registry::POD, "", None) {
            let Some(node) = &record.header.node_name else { continue };
            let is_of_job = record.header.controller().is_some_and(|owner| owner.kind == "Job");
            let status = |phase: &str, ready: &str| {
                let condition = json!({"type": "Ready", "status": ready, "lastTransitionTime": self.now.rfc3339()});
                json!({"status": {"phase": phase, "conditions": [condition]}})
            };
            match record.header.phase.as_deref() {
                _ if record.header.deletion.is_some() => self.remove(&record.key),
                Some("Pending") => self.merge(&record.key, &status("Running", "True")),
                Some("Running") if is_of_job && self.ends_jobs && node == NODE => {
                    self.merge(&record.key, &status("Succeeded", "False"));
                }
                _ => {}
            }
        }
    }

    /// Returns whether anything has changed.
    fn step(&mut self) -> bool {
        let revision = self.view().revision();
        self.run_workers();
        self.run_controllers();
        self.run_mover();
        self.model.sync(&self.base.view());
        for decision in scheduler::place(&mut self.model, 100) {
            if let Decision::Bind { pod, node } = decision {
                self.merge(&pod, &json!({"spec": {"nodeName": node}}));
            }
        }
        let serving = BTreeSet::from_iter(self.n_ready().into_keys());
        self.interrupted.extend(self.served.difference(&serving).cloned());
        self.served = serving;
        self.view().revision() != revision
    }

    pub(super) fn settle(&mut self) {
        assert!((0..200).any(|_| !self.step() && !self.step()), "the cluster does not settle");
    }

    /// By workload.
    pub(super) fn n_ready(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for pod in
            self.view().list(registry::POD, "", None).filter(|pod| pod.header.ready && pod.header.deletion.is_none())
        {
            *counts.entry(pod.view::<Pod>().label("app").unwrap().to_string()).or_default() += 1;
        }
        counts
    }

    pub(super) fn node_of_claim(&self, name: &str) -> String {
        self.view().get(&key(registry::PERSISTENT_VOLUME, name)).unwrap().annotation(SELECTED_NODE).unwrap().into()
    }
}

/// The world, as a drain uses it.
pub(super) struct Driven {
    pub(super) world: RefCell<World>,
    n_pauses: Cell<usize>,
    /// What a user does as soon as a pod is marked for its replacement.
    pub(super) interference: Box<dyn Fn(&mut World)>,
}

impl Driven {
    pub(super) fn new(world: World) -> Driven {
        Driven { world: world.into(), n_pauses: 0.into(), interference: Box::new(|_| ()) }
    }
}

impl Cluster for Driven {
    fn now(&self) -> Timestamp {
        self.world.borrow().now
    }

    fn pause(&self) {
        assert!(self.n_pauses.replace(self.n_pauses.get() + 1) < 2_000, "the drain does not end");
        let mut world = self.world.borrow_mut();
        let has_changed = world.step();
        world.now = world.now.plus_ms(if has_changed { 10 } else { 10_000 });
    }

    fn report(&self, _: &str) {}

    fn pods_in(&self, namespace: &str) -> Result<Vec<Value>> {
        Ok(self.world.borrow().view().list(registry::POD, namespace, None).map(|pod| pod.value()).collect())
    }

    fn workload(&self, _: &str, workload: &application::Workload) -> Result<Value> {
        let kind = registry::by_kind_name(&workload.kind).unwrap().id;
        Ok(self.world.borrow().get(&key(kind, &workload.name)).unwrap_or_default())
    }

    fn evict(&self, pod: &Value) -> Result<Option<String>> {
        Ok(self.world.borrow_mut().evict(&key(registry::POD, Object::of(pod).name())))
    }

    fn replace_first(&self, pod: &Value) -> Result<()> {
        assert!(is_ready(pod));
        let patch = json!({"metadata": {"labels": {objects::maintenance::REPLACE_FIRST: Object::of(pod).uid()}}});
        self.world.borrow_mut().merge(&key(registry::POD, Object::of(pod).name()), &patch);
        (self.interference)(&mut self.world.borrow_mut());
        Ok(())
    }

    fn await_movable(&self, _: &Name, _: &str) -> Result<()> {
        Ok(())
    }

    fn move_volume(&self, claim: &Name, to: &str) -> Result<()> {
        let mut world = self.world.borrow_mut();
        let key = key(registry::PERSISTENT_VOLUME_CLAIM, &claim.name);
        if world.node_of_claim(&claim.name) == NODE {
            world.now = world.now.plus_ms(10);
            world.merge(&key, &json!({"metadata": {"annotations": {objects::volumes::moves::TO: to}}}));
            world.settle();
        }
        let status = volume_moves::Status::of(Object::of(&world.get(&key).unwrap()));
        ensure!(world.node_of_claim(&claim.name) == to, "{claim} has not moved to {to}: {status:?}");
        Ok(())
    }
}
