//! Builds a cluster of odd objects through the API, and lets the controllers act on it.

use crate::consumers;
use crate::fuzz::attempt;
use crate::mutate::{mutate, schema};
use crate::values::{self, INTEGERS, KEYS, NAMES, pick};
use api::{Body, Request, Step, Verb};
use controllers::{Facts, Silence};
use objects::{Key, KindId, Record, Served, Value, ValueExt, json, registry};
use state::{Txn, View};
use std::sync::{Arc, LazyLock};
use stdx::Rng;
use test_cluster::{TestCluster, test_cluster_field};

const N_OBJECTS: usize = 24;
const N_MUTATIONS: usize = 14;
const N_ROUNDS: usize = 6;
/// A plan can create hundreds of similar pods.
const ACTIONS_MAX: usize = 4;

/// The kinds that controllers, the scheduler or the workers act on. They are drawn more often.
const ACTIVE: [&str; 18] = [
    "pods",
    "pods",
    "deployments",
    "deployments",
    "replicasets",
    "statefulsets",
    "daemonsets",
    "jobs",
    "cronjobs",
    "services",
    "endpointslices",
    "ingresses",
    "networkpolicies",
    "horizontalpodautoscalers",
    "poddisruptionbudgets",
    "persistentvolumeclaims",
    "persistentvolumes",
    "nodes",
];

/// A valid object of each stored kind, from the API's tests.
pub(crate) static SEEDS: LazyLock<Vec<(Served, Value)>> = LazyLock::new(|| {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../apiserver/api/test_data/refusals");
    let seed = |served: Served| {
        let name = testkit::faults::file_name(served.kind.kind, served.convert.map(|_| served.group));
        (served, testkit::faults::File::parse(&std::fs::read_to_string(directory.join(name)).unwrap()).good)
    };
    registry::served().filter(|served| served.kind.read_only.is_none()).map(seed).collect()
});

pub(crate) struct World {
    base: TestCluster,
}

test_cluster_field!(World);

impl World {
    pub(crate) fn apply(&mut self, txn: Txn) {
        self.commit(txn);
        for event in &self.take_events() {
            attempt(|| format!("wakes of {}", event.key), || controllers::wakes(event, &self.view()));
        }
    }

    /// Returns whether the API accepts the request. It is applied unless it is a dry run.
    fn send(&mut self, request: &Request) -> bool {
        let (view, now) = (self.view(), self.now);
        let describe = || {
            format!(
                "{} {}/{} {}",
                request.verb.name(),
                request.served.kind.plural,
                request.subresource,
                request.body.value
            )
        };
        match attempt(describe, || api::step(request, &view, &mut api::Context { now, rng: &mut self.rng })) {
            Some(Step::Propose(txn, _)) => self.apply(txn),
            Some(Step::Answer(_)) => {}
            _ => return false,
        }
        true
    }

    pub(crate) fn request(served: Served, verb: Verb, name: &str, object: Value) -> Request {
        let mut request = Request::new(authz::Identity::system(), verb, served);
        request.namespace = if served.kind.namespaced { "default".into() } else { String::new() };
        (request.name, request.body) = (name.into(), Body { value: object, ..Body::default() });
        request
    }

    fn create(&mut self, kind: KindId, object: Value) {
        assert!(self.send(&World::request(Served::stored(registry::must(kind)), Verb::Create, "", object)));
    }

    /// Metadata that controllers read: well-known keys with any value, and any object as the owner.
    fn mutate_metadata(&mut self, object: &mut Value, template: &str) {
        let prefix = if !template.is_empty() && self.rng.chance(1, 3) { format!("{template}.") } else { String::new() };
        let (key, value) = (pick(&mut self.rng, &KEYS).to_string(), values::text(&mut self.rng));
        match self.rng.below(6) {
            0..3 => drop(object.object(&format!("{prefix}metadata.annotations")).insert(key, value.into())),
            3 => drop(object.object(&format!("{prefix}metadata.labels")).insert(key, value.into())),
            4 => drop(object.remove_at("metadata.ownerReferences")),
            _ => {
                let owner = self.any_record().value();
                let reference = json!({
                    "apiVersion": owner.text("apiVersion"), "kind": owner.text("kind"), "name": owner.text("metadata.name"),
                    "uid": owner.text("metadata.uid"), "controller": true,
                });
                object.set("metadata.ownerReferences", json!([reference]));
            }
        }
    }

    /// Keeps each mutation that the API accepts, and then sends the request.
    fn send_mutated(&mut self, mut request: Request, n_mutations: usize) {
        request.options.dry_run = true;
        let fields = schema(request.served.schema);
        let part = if request.subresource.is_empty() { "spec" } else { "status" };
        for _ in 0..n_mutations {
            let before = request.body.value.clone();
            let object = &mut request.body.value;
            match (self.rng.below(5), object.get_mut(part)) {
                (0 | 1, _) if part == "spec" => self.mutate_metadata(object, request.served.kind.template),
                (2, _) | (_, None) => mutate(object, fields, &mut self.rng),
                (_, Some(inner)) => mutate(inner, fields.at("properties").at(part), &mut self.rng),
            }
            if !self.send(&request) {
                request.body.value = before;
            }
        }
        request.options.dry_run = false;
        self.send(&request);
    }

    fn create_odd(&mut self) {
        let plural = *pick(&mut self.rng, &ACTIVE);
        let active = SEEDS.iter().find(|(served, _)| served.kind.plural == plural).unwrap();
        let (served, mut object) = if self.rng.chance(2, 3) { active } else { pick(&mut self.rng, &SEEDS) }.clone();
        object.default_to("metadata.name", *pick(&mut self.rng, &NAMES));
        object.default_to("metadata.labels.app", "a");
        // Some seeds are idle.
        for field in ["spec.replicas", "spec.suspend"] {
            object.remove_at(field);
        }
        self.send_mutated(World::request(served, Verb::Create, "", object), N_MUTATIONS);
    }

    fn any_record(&mut self) -> Arc<Record> {
        let records: Vec<&Arc<Record>> =
            self.base.state.records_after(None).filter(|record| record.key.kind != registry::EVENT).collect();
        (*pick(&mut self.base.rng, &records)).clone()
    }

    /// Changes the spec or the status of an existing object, or deletes it.
    fn disturb(&mut self) {
        let record = self.any_record();
        let Some(kind) = crd::kind_by_id(&self.view(), record.key.kind) else { return };
        let mut request = World::request(Served::stored(kind), Verb::Update, &record.key.name, record.value());
        request.namespace = record.key.namespace.to_string();
        match self.rng.below(8) {
            0 if kind.id != registry::NAMESPACE => {
                request.verb = Verb::Delete;
                request.options.grace_period_seconds = Some(*pick(&mut self.rng, &INTEGERS));
                request.options.propagation = pick(&mut self.rng, &["", "Orphan", "Foreground"]).to_string();
                self.send(&request);
            }
            1..5 if kind.has_status => self.send_mutated(Request { subresource: "status".into(), ..request }, 8),
            _ => self.send_mutated(request, 4),
        }
    }

    /// Gateway API objects, under definitions without a schema.
    fn add_gateways(&mut self) {
        let backend = json!({"name": "a", "port": 80, "weight": 1});
        let rule = json!({
            "matches": [{"path": {"type": "PathPrefix", "value": "/"}, "headers": [{"name": "a", "value": "b"}]}], "backendRefs": [backend],
            "filters": [{"type": "URLRewrite", "urlRewrite": {"path": {"replacePrefixMatch": "/b"}}}], "timeouts": {"request": "1s"},
        });
        let listener = json!({"name": "a", "port": 443, "protocol": "HTTPS", "hostname": "*.example", "tls": {"certificateRefs": [{"name": "a"}]}});
        let kinds = [
            ("GatewayClass", "gatewayclasses", json!({"controllerName": gateway::CONTROLLER})),
            (
                "Gateway",
                "gateways",
                json!({"gatewayClassName": "a", "listeners": [{"name": "b", "port": 80, "protocol": "HTTP"}, listener]}),
            ),
            (
                "HTTPRoute",
                "httproutes",
                json!({"parentRefs": [{"name": "a"}], "hostnames": ["a.example"], "rules": [rule]}),
            ),
        ];
        for (kind, plural, spec) in kinds {
            let version = json!({
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
            });
            let scope = if kind == "GatewayClass" { "Cluster" } else { "Namespaced" };
            let definition = json!({
                "metadata": {"name": format!("{plural}.{}", gateway::GROUP), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
                "spec": {"group": gateway::GROUP, "scope": scope, "names": {"plural": plural, "kind": kind}, "versions": [version]},
            });
            self.create(registry::DEFINITION, definition);
            self.reconcile_all();
            let served = crd::find_served(&self.view(), gateway::GROUP, "v1", plural).unwrap();
            let request = World::request(served, Verb::Create, "", json!({"metadata": {"name": "a"}, "spec": spec}));
            self.send_mutated(request, if kind == "GatewayClass" { 0 } else { 3 });
        }
    }

    fn reconcile_all(&mut self) {
        let silent_ms = *pick(&mut self.rng, &[0, 0, 0, 60_000]);
        let facts = Facts { silence: Silence::new(move |_| silent_ms), ..Facts::default() };
        let keys = attempt(|| "the keys of the controllers".into(), || controllers::all_keys(&self.view()));
        for (controller, key) in keys.unwrap_or_default() {
            let (view, now) = (self.view(), self.now);
            let describe = || format!("controller {controller:?}, {}", show(&view, &key));
            let context = &mut controllers::Context { view: &view, facts: &facts, now, rng: &mut self.rng };
            let plan = attempt(describe, || controllers::reconcile(controller, &key, context)).unwrap_or_default();
            for action in plan.actions.into_iter().take(ACTIONS_MAX) {
                let (view, context) = (self.view(), &mut api::Context { now, rng: &mut self.rng });
                if let Some(Ok(Some(txn))) =
                    attempt(describe, || controllers::transaction(action, &view, context, &Default::default()))
                {
                    self.apply(txn);
                }
            }
        }
    }
}

pub(crate) fn show(view: &View, key: &Key) -> String {
    format!("{key} {}", view.get(key).map(|record| record.value()).unwrap_or_default())
}

pub(crate) fn run(seed: u64) {
    let mut world = World { base: TestCluster::default() };
    world.rng = Rng::new(seed);
    for name in ["default", "kube-system"] {
        world.create(registry::NAMESPACE, json!({"metadata": {"name": name}}));
    }
    for (i, name) in ["a", "node"].into_iter().enumerate() {
        let status = json!({
            "allocatable": {"cpu": "2", "memory": "4Gi", "pods": "20"}, "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": format!("10.0.0.{}", i + 1)}],
        });
        let spec = json!({"podCIDR": format!("10.1.{i}.0/24"), "podCIDRs": [format!("10.1.{i}.0/24")]});
        let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
        world.create(registry::NODE, json!({"metadata": metadata, "spec": spec, "status": status}));
    }
    let network = json!({"name": objects::network::NAME, "namespace": "kube-system"});
    let request = World::request(
        Served::stored(registry::must(registry::CONFIG_MAP)),
        Verb::Create,
        "",
        json!({"metadata": network, "data": {"podCIDRs": "10.1.0.0/16"}}),
    );
    world.send(&Request { namespace: "kube-system".into(), ..request });
    world.reconcile_all();
    if world.rng.chance(1, 4) {
        world.add_gateways();
    }
    let mut consumers = consumers::Consumers::default();
    for _ in 0..N_ROUNDS {
        (0..N_OBJECTS / N_ROUNDS).for_each(|_| world.create_odd());
        world.reconcile_all();
        consumers.run(&mut world);
        (0..5).for_each(|_| world.disturb());
        world.reconcile_all();
        world.now = world.now.plus_secs(*pick(&mut world.rng, &[1, 10, 700, 90_000, -100]));
    }
    consumers.run(&mut world);
}
