//! A small cluster that runs the controllers on the keys that events wake, as the manager does,
//! until nothing changes; every settled state is checked against a look at every key.

mod aggregation;
mod autoscalers;
mod batch;
mod bursts;
mod daemon_sets;
mod deployments;
mod events;
mod evictions;
mod garbage;
mod namespaces;
mod nodes;
mod parity;
mod previews;
mod replicasets;
mod services;
mod stateful_sets;
mod storage;
mod strategies;
mod workloads;

use super::*;
use api::Context as ApiContext;
use objects::{ValueExt, json, registry};
use state::{Op, Outcome, Txn};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use test_cluster::{TestCluster, test_cluster_field};

type Item = (Controller, Key);

struct Cluster {
    base: TestCluster,
    facts: Facts,
    silent_ms: BTreeMap<String, i64>,
    queue: BTreeSet<Item>,
    timers: BTreeMap<Item, Timestamp>,
}

test_cluster_field!(Cluster);

/// Looks until a cluster that does not settle is given up.
const LOOKS_MAX: usize = 5_000;

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster {
            base: TestCluster::default(),
            facts: Facts { ca: "CA".into(), ..Facts::default() },
            silent_ms: BTreeMap::new(),
            queue: BTreeSet::new(),
            timers: BTreeMap::new(),
        };
        cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "default"}}));
        // A new leader looks at every key.
        cluster.poll();
        cluster
    }

    fn apply(&mut self, op: Op) -> bool {
        let view = self.view();
        let ops = api::with_claims(op, &view, &mut ApiContext { now: self.base.now, rng: &mut self.base.rng });
        self.apply_txn(Txn { ops, ..Txn::default() })
    }

    fn apply_txn(&mut self, txn: Txn) -> bool {
        let outcome = self.commit(txn);
        self.wake();
        matches!(outcome, Outcome::Applied(revisions) if !revisions.is_empty())
    }

    /// Queues the keys that the latest changes concern.
    fn wake(&mut self) {
        let view = self.view();
        self.queue.extend(self.base.take_events().iter().flat_map(|event| wakes(event, &view)));
    }

    fn create(&mut self, kind: KindId, object: Value) {
        let view = self.view();
        let mut context = ApiContext { now: self.base.now, rng: &mut self.base.rng };
        let (op, _) = api::creation(object, registry::must(kind), &view, &mut context).unwrap();
        assert!(self.apply(op));
    }

    fn change(&mut self, key: &Key, change: impl FnOnce(&mut Value)) {
        let record = self.view().get(key).cloned().unwrap();
        let mut object = record.value();
        change(&mut object);
        if let Some(op) = api::change(&record, object) {
            self.apply(op);
        }
    }

    fn delete(&mut self, key: &Key, propagation: &str) {
        let record = self.view().get(key).cloned().unwrap();
        let context = ApiContext { now: self.now, rng: &mut Rng::new(3) };
        if let Some(op) = api::deletion(&record, None, propagation, &context) {
            self.apply(op);
        }
    }

    /// Unlike `TestCluster::remove`, this also releases the addresses and ports of a Service.
    fn remove(&mut self, key: &Key) {
        let assumed = self.view().get(key).unwrap().header.revision;
        self.apply(Op::Delete { key: key.clone(), assumed });
    }

    fn hear(&mut self) {
        let silent_ms = self.silent_ms.clone();
        self.facts.silence.replace(move |node| silent_ms.get(node).copied().unwrap_or(0));
    }

    fn look(&mut self, (controller, key): &Item) -> Plan {
        self.hear();
        let view = self.view();
        let mut context = Context { view: &view, facts: &self.facts, now: self.base.now, rng: &mut self.base.rng };
        reconcile(*controller, key, &mut context)
    }

    /// Looks at what was woken until nothing is left to do.
    fn settle(&mut self) -> &mut Cluster {
        self.wake();
        for _ in 0..LOOKS_MAX {
            let Some(item) = self.queue.pop_first() else {
                self.check_settled();
                return self;
            };
            let plan = self.look(&item);
            match plan.wake_after_ms {
                Some(ms) => drop(self.timers.insert(item, self.base.now.plus_ms(ms))),
                None => drop(self.timers.remove(&item)),
            }
            for action in plan.actions {
                self.perform(action);
            }
        }
        panic!("the controllers do not settle");
    }

    /// Events must have woken every key that had something to do.
    fn check_settled(&mut self) {
        self.hear();
        let is_news = |action: &Action| match action {
            Action::Create { kind, .. } => *kind != registry::EVENT,
            Action::Update { record, object } => {
                record.key.kind != registry::EVENT && api::change(record, object.clone()).is_some()
            }
            Action::Delete { record, grace, propagation, .. } => {
                let context = ApiContext { now: self.now, rng: &mut Rng::new(3) };
                api::deletion(record, *grace, propagation, &context).is_some()
            }
            Action::Together { .. } => true,
        };
        for item in all_keys(&self.view()) {
            let (view, mut rng) = (self.view(), Rng::new(5));
            let mut context = Context { view: &view, facts: &self.facts, now: self.now, rng: &mut rng };
            let plan = reconcile(item.0, &item.1, &mut context);
            let missed = plan.actions.iter().find(|action| is_news(action));
            assert!(missed.is_none(), "nothing woke {item:?}, which wants {missed:?}");
        }
    }

    fn perform(&mut self, action: Action) -> bool {
        let view = self.view();
        let txn = transaction(
            action,
            &view,
            &mut ApiContext { now: self.base.now, rng: &mut self.base.rng },
            &api::Responses::default(),
        );
        txn.ok().flatten().is_some_and(|txn| self.apply_txn(txn))
    }

    /// Lets time pass, stopping wherever a key asked to be looked at again.
    fn later(&mut self, ms: i64) -> &mut Cluster {
        let end = self.now.plus_ms(ms);
        self.settle();
        while let Some(at) = self.timers.values().min().copied().filter(|at| *at <= end) {
            // Silence grows with the time; who is heard stays at 0.
            let passed = at.since_ms(self.now);
            self.silent_ms.values_mut().filter(|ms| **ms > 0).for_each(|ms| *ms += passed);
            self.now = at;
            let due: Vec<Item> = self.timers.iter().filter(|(_, t)| **t <= at).map(|(item, _)| item.clone()).collect();
            for item in due {
                self.timers.remove(&item);
                self.queue.insert(item);
            }
            self.settle();
        }
        let passed = end.since_ms(self.now);
        self.silent_ms.values_mut().filter(|ms| **ms > 0).for_each(|ms| *ms += passed);
        self.now = end;
        self.settle()
    }

    /// Lets a long time pass at once: every key is looked at at its end.
    fn jump(&mut self, ms: i64) -> &mut Cluster {
        self.silent_ms.values_mut().filter(|ms| **ms > 0).for_each(|silent| *silent += ms);
        self.now = self.now.plus_ms(ms);
        self.timers.clear();
        self.poll()
    }

    /// Looks at every key, as happens within seconds anyway: not everything that counts is an event.
    fn poll(&mut self) -> &mut Cluster {
        self.queue.extend(all_keys(&self.view()));
        self.settle()
    }

    fn n(&self, kind: KindId) -> usize {
        self.keys(kind).len()
    }

    /// Makes every bound or unbound pod that exists ready.
    fn run_pods(&mut self) -> &mut Cluster {
        for key in self.keys(registry::POD) {
            self.run_pod(&key);
        }
        self
    }

    fn run_pod(&mut self, key: &Key) {
        let now = self.now.rfc3339();
        self.change(key, |pod| {
            pod.set("status.phase", "Running");
            pod.default_to("status.startTime", now.as_str());
            for ty in ["ContainersReady", "Ready"] {
                if objects::kinds::node::condition(pod, ty) != "True" {
                    api::set_condition(pod, json!({"type": ty, "status": "True", "lastTransitionTime": now}));
                }
            }
        });
    }

    fn pod(&mut self, name: &str, more: Value) -> Key {
        let mut pod = json!({"metadata": {"name": name, "namespace": "default"},
            "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
        objects::patch::merge_patch(&mut pod, &more).unwrap();
        self.create(registry::POD, pod);
        Key::new(registry::POD, "default", name)
    }

    /// A node that is heard and ready.
    fn node(&mut self, name: &str) -> Key {
        let key = Key::new(registry::NODE, "", name);
        self.create(registry::NODE, json!({"metadata": {"name": name}}));
        self.change(&key, |node| api::set_condition(node, json!({"type": "Ready", "status": "True"})));
        self.silent_ms.insert(name.into(), 0);
        key
    }

    /// `REASON xCOUNT` of every event, in order.
    fn reasons(&self) -> String {
        let mut reasons: BTreeMap<String, i64> = BTreeMap::new();
        for record in self.view().list(registry::EVENT, "", None) {
            let event = record.value();
            *reasons.entry(event.text("reason").into()).or_default() += event.at("count").as_i64().unwrap_or(0);
        }
        let text: Vec<String> = reasons.iter().map(|(reason, n)| format!("{reason} x{n}")).collect();
        text.join(", ")
    }
}

fn default_namespace() -> Key {
    Key::new(registry::NAMESPACE, "", "default")
}

/// `TYPE=STATUS REASON: MESSAGE` a line.
fn conditions(object: &Value) -> String {
    let told = |c: &Value| {
        let text = format!("{}={} {}: {}\n", c.text("type"), c.text("status"), c.text("reason"), c.text("message"));
        text.replace(" : \n", "\n").replace(": \n", "\n")
    };
    object.items("status.conditions").iter().map(told).collect()
}
