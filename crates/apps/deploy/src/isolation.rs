//! Finds the clients that a project's first isolation would cut off, and keeps a rollback from opening it again. Pure.

use crate::kind::Kind;
use crate::object::{self, LiveState, PROJECT, is_workload, kind, name};
use crate::plan::Plan;
use crate::release::ReleaseSpec;
use compose::isolation::Neighbors;
use compose::release::SERVICE;
use inventory::pods;
use netplan::model::{Pod, Policy, Port, Protocol};
use netplan::reach::{self, Party};
use objects::selector::Labels;
use objects::views::{Object, Service, ServiceType};
use objects::{Value, ValueExt, json};
use protos::observe::{ClientsResponse, Connection, Peer, ServiceMention};
use std::collections::{BTreeMap, BTreeSet};

const REMEDY: &str = "To keep a connection, give both services a network with `external: true` and deploy the client first, or \
                      admit the client with a NetworkPolicy. To cut it, pass --isolate";

/// A connection that the policies must allow.
struct Attempt<'a> {
    /// `None` for a host.
    client: Option<&'a Peer>,
    address: &'a str,
    workload: &'a Value,
    port: u16,
    protocol: Protocol,
}

/// The namespace after a release.
struct Future<'a> {
    live: LiveState<'a>,
    /// The workloads that run now and get their first policy, as they will be.
    isolated: Vec<&'a Value>,
    policies: Vec<Policy>,
}

/// The names of the running workloads that a plan gives their first policy.
pub(crate) fn newly_isolated<'a>(plan: &'a Plan, live: LiveState) -> BTreeSet<&'a str> {
    let policies = plan.writes().filter(|write| kind(&write.object) == Kind::NetworkPolicy && write.is_new());
    policies.map(|write| name(&write.object)).filter(|name| live.workload(name).is_some()).collect()
}

fn labels<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> Labels {
    pairs.into_iter().map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect()
}

fn describe(client: &Peer) -> String {
    format!("the {} {}/{}", client.kind, client.namespace, client.name)
}

impl<'a> Future<'a> {
    fn workload_of(&self, pod: &str) -> Option<&'a Value> {
        let own = self.live.get(Kind::Pod, pod)?.label(compose::NAME)?;
        self.isolated.iter().copied().find(|workload| name(workload) == own)
    }

    fn allows(&self, attempt: &Attempt) -> bool {
        let template = pods::template(attempt.workload).unwrap_or_default();
        let declared = template.spec().containers().iter().flat_map(|container| container.ports());
        let named_ports = declared.filter_map(|port| {
            let protocol = if port.protocol() == "UDP" { Protocol::Udp } else { Protocol::Tcp };
            Some(Port {
                name: port.name().into(),
                protocol,
                port: port.container_port()?.try_into().ok()?,
                ..Port::default()
            })
        });
        let server = Pod {
            labels: template.metadata().labels().decode().unwrap_or_default(),
            addresses: Vec::new(),
            named_ports: named_ports.collect(),
        };
        let own_labels =
            self.live.cluster.get("Namespace", "", self.live.namespace).map(pods::labels).unwrap_or_default();
        let to = Party {
            namespace: self.live.namespace,
            namespace_labels: &own_labels,
            pod: &server,
            policies: &self.policies,
        };
        let client = Pod {
            labels: attempt.client.map(|client| labels(&client.labels)).unwrap_or_default(),
            addresses: Vec::from_iter(attempt.address.parse()),
            named_ports: Vec::new(),
        };
        let namespace_labels = attempt.client.map(|client| labels(&client.namespace_labels)).unwrap_or_default();
        let namespace = attempt.client.map_or("", |client| &client.namespace);
        let from = Party { namespace, namespace_labels: &namespace_labels, pod: &client, policies: &[] };
        reach::allows_over(&from, &to, attempt.port, attempt.protocol)
    }

    /// The proxy of a worker of Balsa 0.6 has its node's address.
    fn is_routed(&self, workload: &Value, port: u16) -> bool {
        let declared =
            pods::spec(workload).into_iter().flat_map(pods::containers).flat_map(|container| container.ports());
        let backend = self.live.get(Kind::Service, &compose::backends::service_name(name(workload)));
        let targets = Vec::from_iter(backend.into_iter().flat_map(|service| Service::of(service).spec().ports()));
        declared
            .filter(|one| one.container_port() == Some(port.into()))
            .any(|one| targets.iter().any(|target| target.name() == one.name()))
    }

    fn cut_connection(&self, connection: &Connection) -> Option<String> {
        let attempt = Attempt {
            client: connection.client.as_ref(),
            address: &connection.client_address,
            workload: self.workload_of(&connection.pod)?,
            port: connection.port.try_into().ok()?,
            protocol: if connection.udp { Protocol::Udp } else { Protocol::Tcp },
        };
        let is_own = |client: &Peer| {
            let workload = client.labels.get(compose::NAME).and_then(|name| self.live.workload(name));
            client.namespace == self.live.namespace && workload.is_some_and(|workload| self.live.is_own(workload))
        };
        let is_expected = attempt.client.map_or_else(|| self.is_routed(attempt.workload, attempt.port), is_own);
        if is_expected || self.allows(&attempt) {
            return None;
        }
        let client = attempt.client.map_or_else(|| format!("the host {}", attempt.address), describe);
        Some(format!("{client} is connected to port {} of {}", attempt.port, name(attempt.workload)))
    }

    /// The port is unknown, so the client must reach each one that the service declares.
    fn cut_mention(&self, mention: &ServiceMention) -> Option<String> {
        let service = self.live.get(Kind::Service, &mention.service)?;
        let workload = self.isolated.iter().copied().find(|workload| pods::serves(workload, service))?;
        let client = mention.client.as_ref()?;
        let is_open = |port: u16| {
            self.allows(&Attempt { client: Some(client), address: "", workload, port, protocol: Protocol::Tcp })
        };
        let mut ports =
            Service::of(service).spec().ports().iter().filter_map(|port| port.target_port().as_i64()?.try_into().ok());
        if ports.all(is_open) {
            return None;
        }
        Some(format!("the settings of {} name {}.{}", describe(client), mention.service, self.live.namespace))
    }

    /// A Service that a user has added can have clients that are not connected now.
    fn cut_entrance(&self, service: &Value) -> Option<String> {
        let spec = Service::of(service).spec();
        let is_external = matches!(spec.type_(), ServiceType::NodePort | ServiceType::LoadBalancer);
        if !is_external || service.annotation(PROJECT).is_some() || crate::plan::is_imported(service) {
            return None;
        }
        let workload = self.isolated.iter().copied().find(|workload| pods::serves(workload, service))?;
        let is_open = |port: u16| {
            self.allows(&Attempt { client: None, address: "192.0.2.1", workload, port, protocol: Protocol::Tcp })
        };
        if spec.ports().iter().filter_map(|port| port.target_port().as_i64()?.try_into().ok()).all(is_open) {
            return None;
        }
        Some(format!("the {} publishes a port of {} that the file does not", object::subject(service), name(workload)))
    }
}

/// Why the release needs `--isolate`.
pub(crate) fn obstacles(plan: &Plan, spec: &ReleaseSpec, live: LiveState, clients: &ClientsResponse) -> Vec<String> {
    let isolated = Vec::from_iter(newly_isolated(plan, live).into_iter().filter_map(|name| spec.workload(name)));
    let wanted = spec.objects.iter().filter(|object| kind(object) == Kind::NetworkPolicy);
    let policies = live.all(&[Kind::NetworkPolicy]).filter(|policy| !live.is_own(policy)).chain(wanted).map(|policy| {
        let mut complete = policy.clone();
        (objects::registry::must(objects::registry::NETWORK_POLICY).default)(&mut complete);
        netplan::project::policy(&complete)
    });
    let future = Future { live, isolated, policies: policies.collect() };
    let mut cut = BTreeSet::from_iter(clients.connections.iter().filter_map(|one| future.cut_connection(one)));
    cut.extend(clients.mentions.iter().filter_map(|one| future.cut_mention(one)));
    cut.extend(live.all(&[Kind::Service]).filter_map(|one| future.cut_entrance(one)));
    let unchecked = BTreeMap::from_iter(&clients.unchecked_nodes);
    cut.extend(unchecked.into_iter().map(|(node, why)| format!("the connections on {node} are unknown: {why}")));
    if cut.is_empty() {
        return Vec::new();
    }
    let first =
        "this release isolates the project, so that others reach only its hosts and published ports, but:".into();
    [vec![first], Vec::from_iter(cut), vec![REMEDY.into()]].concat()
}

/// Adds the policies that a release of Balsa 0.6 lacks, if the project has been isolated since.
pub(crate) fn keep(spec: &mut ReleaseSpec, live: LiveState) {
    if live.own(&[Kind::NetworkPolicy]).next().is_none() {
        return;
    }
    let peers = Neighbors::of(live.project, live.namespace, live.cluster).peers(None);
    let mut added = Vec::new();
    for workload in spec.objects.iter().filter(|object| is_workload(object)) {
        let find = |wanted: Kind, own: &str| spec.objects.iter().find(|one| kind(one) == wanted && name(one) == own);
        if find(Kind::NetworkPolicy, name(workload)).is_some() {
            continue;
        }
        let published = find(Kind::Service, &format!("{}-published", name(workload)));
        let published = published.map(|service| Service::of(service).spec().ports().to_vec()).unwrap_or_default();
        let mut policy = compose::isolation::policy(name(workload), &peers, &published, false);
        let annotations =
            json!({PROJECT: live.project, SERVICE: workload.annotation(SERVICE).unwrap_or(name(workload))});
        Object::edit(&mut policy).metadata().annotations().set(annotations);
        Object::edit(&mut policy).metadata().namespace().set(live.namespace);
        added.push(policy);
    }
    spec.objects.append(&mut added);
}
