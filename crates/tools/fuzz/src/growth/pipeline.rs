//! Runs requests through every stage of a small cluster, and counts the bytes that each stage allocates.

use crate::allocator::{allocated, held};
use crate::world::World;
use api::{Body, Request, Step, Verb};
use controllers::{Controller, Facts};
use netplan::{Dirty, Local, LocalPod, Planner};
use objects::views::Pod;
use objects::{Key, KindId, Served, Status, Value, ValueExt, json, registry};
use prost::Message;
use scheduler::{Decision, Model};
use state::Txn;
use std::collections::BTreeSet;
use std::sync::LazyLock;
use stdx::Rng;
use test_cluster::{TestCluster, test_cluster_field};

/// The last two count the memory that stays in use, and the others all that is allocated.
pub(super) const STAGES: [&str; 9] = [
    "decoding",
    "admission",
    "controllers",
    "scheduler",
    "assignment",
    "container specs",
    "network plan",
    WORKER,
    PROXY,
];
pub(super) const WORKER: &str = "the worker's compiled form";
pub(super) const PROXY: &str = "the proxy's compiled form";
const NODE: &str = "node";
/// Enough for a CronJob's Job to create its pod, and for the statuses.
const CONTROLLER_ROUNDS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Cost {
    /// In the order of `STAGES`.
    pub(super) allocated: [u64; STAGES.len()],
    /// The memory of the parsed bodies.
    pub(super) input_bytes: u64,
    pub(super) rejection: Option<Status>,
}

#[derive(Clone)]
struct Cluster {
    base: TestCluster,
    woken: BTreeSet<(Controller, Key)>,
}

test_cluster_field!(Cluster);

pub(super) fn create(kind: KindId, object: Value) -> Request {
    World::request(Served::stored(registry::must(kind)), Verb::Create, "", object)
}

static BASE: LazyLock<Cluster> = LazyLock::new(|| {
    let mut cluster = Cluster { base: TestCluster::default(), woken: BTreeSet::new() };
    let network = json!({"metadata": {"name": objects::network::NAME}, "data": {"podCIDRs": "10.1.0.0/16"}});
    let capabilities = "feed,pod-features-2,volumes,tokens,network,network-policy,ingress,routes-2,shared-objects";
    let node = json!({
        "metadata": {
            "name": NODE, "labels": {"kubernetes.io/hostname": NODE}, "annotations": {"balsa.dev/capabilities": capabilities},
        },
        "spec": {"podCIDR": "10.1.0.0/24", "podCIDRs": ["10.1.0.0/24"]},
        "status": {
            "allocatable": {"cpu": "1000", "memory": "1Ti", "pods": "1000"}, "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
        },
    });
    let mut requests = Vec::from(
        ["default", "kube-system"].map(|name| create(registry::NAMESPACE, json!({"metadata": {"name": name}}))),
    );
    requests.push(Request { namespace: "kube-system".into(), ..create(registry::CONFIG_MAP, network) });
    requests.push(create(registry::NODE, node));
    for (kind, plural, scope) in [
        ("GatewayClass", "gatewayclasses", "Cluster"),
        ("Gateway", "gateways", "Namespaced"),
        ("HTTPRoute", "httproutes", "Namespaced"),
    ] {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
        let definition = json!({
            "metadata": {"name": format!("{plural}.{}", gateway::GROUP), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {"group": gateway::GROUP, "scope": scope, "names": {"plural": plural, "kind": kind}, "versions": [version]},
        });
        requests.push(create(registry::DEFINITION, definition));
    }
    requests.iter().for_each(|request| cluster.send(request).unwrap());
    cluster.woken.extend(controllers::all_keys(&cluster.base.view()));
    cluster.reconcile();
    cluster.woken.clear();
    cluster
});

/// A request that creates an object of the Gateway API.
pub(super) fn create_gateway_object(plural: &str, object: Value) -> Request {
    World::request(crd::find_served(&BASE.view(), gateway::GROUP, "v1", plural).unwrap(), Verb::Create, "", object)
}

impl Cluster {
    fn apply(&mut self, txn: Txn) {
        self.commit(txn);
        let events = self.take_events();
        let view = self.view();
        self.woken.extend(events.iter().flat_map(|event| controllers::wakes(event, &view)));
    }

    fn rng(&self) -> Rng {
        Rng::new(self.state.revision().0)
    }

    fn send(&mut self, request: &Request) -> Result<(), Status> {
        match api::step(request, &self.view(), &mut api::Context { now: self.now, rng: &mut self.rng() }) {
            Step::Propose(txn, _) => self.apply(txn),
            Step::Fail(status) => return Err(status),
            _ => {}
        }
        Ok(())
    }

    fn reconcile(&mut self) {
        let facts = Facts { ca: "CA".into(), ..Facts::default() };
        for _ in 0..CONTROLLER_ROUNDS {
            for (controller, key) in std::mem::take(&mut self.woken) {
                let context = &mut controllers::Context {
                    view: &self.view(),
                    facts: &facts,
                    now: self.now,
                    rng: &mut self.rng(),
                };
                for action in controllers::reconcile(controller, &key, context).actions {
                    let context = &mut api::Context { now: self.now, rng: &mut self.rng() };
                    if let Ok(Some(txn)) = controllers::transaction(action, &self.view(), context, &Default::default())
                    {
                        self.apply(txn);
                    }
                }
            }
        }
    }

    fn schedule(&mut self) {
        let (view, mut model) = (self.view(), Model::default());
        model.sync(&view);
        for decision in scheduler::place(&mut model, usize::MAX) {
            let Decision::Bind { pod, node } = decision else { continue };
            let record = view.get(&pod).unwrap();
            let mut object = record.value();
            api::bind_object(Pod::edit(&mut object), &node, self.now);
            let address = format!("10.1.0.{}", 2 + self.state.revision().0 % 250);
            object["status"]["podIPs"] = json!([{"ip": address}]);
            self.apply(Txn { ops: Vec::from_iter(api::change(record, object)), ..Txn::default() });
        }
    }

    fn assign(&mut self) {
        for part in dispatch::rehearsal::Session::new(NODE).assignments(&self.view()) {
            drop(part.encode_to_vec());
        }
    }

    /// For one pod, because each running container has its own environment.
    fn specify(&mut self) {
        let view = self.view();
        let Some(pod) = view.pods_of_node(NODE).next() else { return };
        let sources =
            [registry::CONFIG_MAP, registry::SECRET].into_iter().flat_map(|kind| view.list(kind, "default", None));
        drop(agent::specs::rehearse(pod.value(), sources.map(|record| record.value()).collect()));
    }

    /// Returns the memory that the worker keeps, and the routes as its edge process receives them.
    fn plan_network(&self) -> (u64, Vec<u8>) {
        let feed = dispatch::rehearsal::feed(&self.view());
        let before = held();
        let (view, mut cluster, mut dirty) = (self.view(), netplan::Cluster::default(), Dirty::default());
        for entry in feed.iter().filter(|entry| !entry.value.is_empty()) {
            cluster.set(&entry.key, Some(&entry.value), &mut dirty).unwrap();
        }
        let mut local = Local { node: NODE.into(), ..Local::default() };
        for record in view.pods_of_node(NODE) {
            let pod = LocalPod { pod: netplan::project::pod(record).unwrap_or_default(), ..LocalPod::default() };
            local.pods.insert((record.key.namespace.clone(), record.key.name.clone()), pod);
        }
        let mut planner = Planner::default();
        let diff = planner.update(&cluster, &local, dirty);
        drop(netplan::nft::script(&diff.rules));
        let routes = netplan::interned::encode(&diff.routes.clone().unwrap_or_default()).unwrap();
        drop(diff);
        (held().saturating_sub(before + routes.capacity() as u64), routes)
    }

    /// The memory that the proxy keeps once each path of each Ingress has had a request.
    fn serve(&self, encoded: &[u8]) -> u64 {
        let ingresses = Vec::from_iter(self.view().list(registry::INGRESS, "", None).map(|record| record.value()));
        let before = held();
        let mut proxy = proxy::Proxy::new(proxy::Ports::default());
        drop(proxy.set_routes(netplan::interned::decode(encoded).unwrap()));
        for rule in ingresses.iter().flat_map(|ingress| ingress.items("spec.rules")) {
            for path in rule.items("http.paths") {
                proxy.routes().find(rule.text("host"), path.text("path"));
            }
        }
        held().saturating_sub(before)
    }
}

/// Whether the API accepts the requests.
pub(super) fn admit(requests: &[Request]) -> Result<(), Status> {
    let mut cluster = BASE.clone();
    requests.iter().try_for_each(|request| cluster.send(request))
}

pub(super) fn run(requests: &[Request]) -> Cost {
    let bodies: Vec<String> = requests.iter().map(|request| request.body.value.to_string()).collect();
    let input_bytes = bodies.iter().map(|body| objects::budget::parsed_bytes(body.as_bytes()) as u64).sum();
    let (mut cluster, mut marks) = (BASE.clone(), Vec::with_capacity(STAGES.len() + 1));
    marks.push(allocated());
    bodies.iter().for_each(|body| drop(Body::parse(body.as_bytes())));
    marks.push(allocated());
    let rejection = requests.iter().try_for_each(|request| cluster.send(request)).err();
    marks.push(allocated());
    // A CronJob is due by then.
    cluster.now = cluster.now.plus_secs(3_600);
    for stage in [Cluster::reconcile, Cluster::schedule, Cluster::assign, Cluster::specify] {
        if rejection.is_none() {
            stage(&mut cluster);
        }
        marks.push(allocated());
    }
    let planned = if rejection.is_none() { Some(cluster.plan_network()) } else { None };
    marks.push(allocated());
    let kept = planned.map_or([0; 2], |(in_worker, routes)| [in_worker, cluster.serve(&routes)]);
    let costs = Vec::from_iter(marks.windows(2).map(|pair| pair[1] - pair[0]).chain(kept));
    Cost { allocated: costs.try_into().unwrap(), input_bytes, rejection }
}
