//! A small healthy cluster with a model, which the tests break and repair.

mod breakages;
mod lifecycle;

use crate::{Facts, Master, Model, stored};
use metering::Report;
use objects::problem::{Problem, Severity};
use objects::views::Object;
use objects::{Key, Value, json, registry};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use test_cluster::{START, TestCluster, test_cluster_field};

const HEALTHY: &str = include_str!("../../test_data/healthy.txt");

pub(crate) struct World {
    base: TestCluster,
    model: Model,
    pub(crate) facts: Facts,
    reports: BTreeMap<String, Value>,
}

test_cluster_field!(World);

fn merge(target: &mut Value, patch: &Value) {
    let (Some(fields), true) = (patch.as_object(), target.is_object()) else { return *target = patch.clone() };
    for (key, value) in fields {
        merge(&mut target[key.as_str()], value);
    }
}

/// A name without a namespace is in `shop`.
fn key_of(kind: &str, name: &str) -> Key {
    let kind = registry::by_kind_name(kind).unwrap_or_else(|| panic!("{kind} is no kind"));
    let (namespace, name) = name.split_once('/').unwrap_or((if kind.namespaced { "shop" } else { "" }, name));
    Key::new(kind.id, namespace, name)
}

fn masters() -> Vec<Master> {
    let master = |name: &str| Master {
        name: name.into(),
        is_self: name == "m1",
        is_voter: true,
        is_reachable: true,
        is_caught_up: true,
        ..Master::default()
    };
    ["m1", "m2", "m3"].map(master).into()
}

impl World {
    pub(crate) fn new() -> World {
        let facts = Facts { masters: masters(), ..Facts::default() };
        let mut world =
            World { base: TestCluster::default(), model: Model::default(), facts, reports: BTreeMap::new() };
        world.repair();
        world
    }

    /// Each line is `KIND NAME PATCH`. An object's UID is its name. The kind `Report` stands for a member's report.
    pub(crate) fn change(&mut self, lines: &str) {
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let line = line.replace("$START", &START.rfc3339());
            let [kind, name, patch] = Vec::from_iter(line.splitn(3, ' '))[..] else { panic!("{line}") };
            let patch: Value = serde_saphyr::from_str(patch).unwrap_or_else(|error| panic!("{line}: {error}"));
            if kind == "Report" {
                merge(self.reports.entry(name.into()).or_insert(json!(Report::default())), &patch);
                continue;
            }
            let key = key_of(kind, name);
            if patch.is_null() {
                self.remove(&key);
                continue;
            }
            let metadata = json!({"namespace": key.namespace, "name": key.name, "uid": key.name, "creationTimestamp": START.rfc3339()});
            let api_version = registry::must(key.kind).api_version();
            let mut object =
                self.get(&key).unwrap_or(json!({"apiVersion": api_version, "kind": kind, "metadata": metadata}));
            merge(&mut object, &patch);
            self.store(key, &object);
        }
    }

    /// Returns to the healthy cluster. The problems stay.
    pub(crate) fn repair(&mut self) {
        let kinds = registry::KINDS.iter().map(|kind| kind.id);
        let kinds = kinds.filter(|kind| ![registry::PROBLEM, registry::PAST_PROBLEM].contains(kind));
        for key in Vec::from_iter(kinds.flat_map(|kind| self.keys(kind))) {
            if key.kind != registry::NAMESPACE || self.get(&key).is_some_and(|one| Object::of(&one).name() == "old") {
                self.remove(&key);
            }
        }
        self.reports.clear();
        let Facts { now, elapsed_ms, .. } = self.facts;
        self.facts = Facts { now, elapsed_ms, masters: masters(), usage: self.facts.usage.clone(), ..Facts::default() };
        self.change(HEALTHY);
    }

    pub(crate) fn elect(&mut self) {
        self.model = Model::default();
        self.facts.elapsed_ms = 0;
    }

    /// One second, in which the model examines at most this many subjects.
    fn tick_with(&mut self, n_subjects_max: usize) {
        self.base.now = self.base.now.plus_secs(1);
        self.facts.now = self.base.now;
        self.facts.elapsed_ms += 1_000;
        for (member, report) in &self.reports {
            let report =
                Report { sequence: self.now.0.unsigned_abs(), ..serde_json::from_value(report.clone()).unwrap() };
            self.facts.usage.write().record(member, report, self.now);
        }
        let view = self.view();
        self.model.observe(&view, &self.facts);
        for _ in 0..n_subjects_max {
            let Some(tenant) = self.model.examine_next(&view, &self.facts) else { break };
            self.model.charge(&tenant, Duration::from_micros(100));
        }
        let txn = self.model.plan(&view, &self.facts, &mut self.base.rng);
        if !txn.ops.is_empty() {
            self.write(txn.ops);
        }
    }

    pub(crate) fn run(&mut self, n_seconds: usize) {
        (0..n_seconds).for_each(|_| self.tick_with(usize::MAX));
    }

    /// The seconds until the condition holds, or `None` after the limit.
    fn run_until(&mut self, n_seconds_max: usize, holds: impl Fn(&World) -> bool) -> Option<usize> {
        (1..=n_seconds_max).find(|_| {
            self.run(1);
            holds(self)
        })
    }

    fn stored(&self, kind: objects::KindId) -> Vec<Arc<Problem>> {
        self.view().list(kind, "", None).map(|record| stored(record)).collect()
    }

    /// The open problems that are worse than a notice, without copies.
    fn alarms(&self) -> Vec<Arc<Problem>> {
        let mut open = self.stored(registry::PROBLEM);
        open.retain(|one| one.severity > Severity::Notice && !one.is_copy);
        open
    }

    fn names(&self) -> Vec<String> {
        self.alarms().iter().map(|one| format!("{} {}", one.id(), one.reason)).collect()
    }
}

pub(crate) const CRASH: &str = "Pod web-1 {status: {conditions: [], containerStatuses: [{name: app, \
    state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 3}}}]}}";
pub(crate) const NODE_DOWN: &str = "Node a {status: {conditions: [{type: Ready, status: Unknown}]}}
    Pod web-1 {status: {conditions: [{type: Ready, status: 'False', reason: NodeNotReady}]}}
    EndpointSlice web {endpoints: []}";
