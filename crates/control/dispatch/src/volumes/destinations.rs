//! Decides whether a job may connect to an address: to a pod only if NetworkPolicies allow that for its namespace.
//!
//! The job counts as a pod without labels. An address that a Service or a host port translates stands for all its pods.

use netplan::model::{Pod, Policy, Port, Protocol, Service, Slice};
use netplan::project;
use netplan::reach::{self, Party};
use objects::destination::service_of;
use objects::selector::Labels;
use objects::views::Node;
use objects::{Key, Record, network, registry};
use state::View;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use volume_protocol::{Destination, Error, check_address};

/// `node` is the worker that connects, for a claim in `namespace`.
pub(crate) fn resolve(view: &View, node: &str, namespace: &str, to: &Destination) -> Result<SocketAddr, Error> {
    let address = address_of(view, node, to)?;
    check_address(address.ip())?;
    if view.list(registry::NETWORK_POLICY, "", None).next().is_none() {
        return Ok(address);
    }
    let host = if to.is_local { Some(node.to_string()) } else { node_with(view, address.ip()) };
    let mut targets = behind_services(view, address, host.is_some());
    if let Some(host) = &host {
        targets.extend(behind_host_ports(view, host, address.port()));
    } else if targets.is_empty() {
        targets.insert(address);
    }
    check_pods(view, namespace, targets)?;
    Ok(address)
}

/// A Service's name leads to a ready endpoint, if possible on the worker's node. The connection then has the node's
/// address as its source, as the ingress proxy's have.
fn address_of(view: &View, node: &str, to: &Destination) -> Result<SocketAddr, Error> {
    let Some((namespace, name)) = service_of(&to.host) else {
        let address: IpAddr = to.host.parse().map_err(|_| "the host is neither an address nor a Service")?;
        return Ok(SocketAddr::new(address.to_canonical(), to.port));
    };
    let (hostname, name) = name.split_once('.').map_or((None, name), |(hostname, name)| (Some(hostname), name));
    let record = view.get(&Key::new(registry::SERVICE, namespace, name));
    let service =
        project::service(&record.ok_or_else(|| format!("the Service {namespace}/{name} does not exist"))?.value());
    // The name of a headless Service or of a pod stands for the pod's address, so its port is not translated.
    let cluster_ip = if hostname.is_none() { service.cluster_ips.first() } else { None };
    let exposed = service.ports.iter().find(|port| port.protocol == Protocol::Tcp && port.port == to.port);
    let mut candidates = Vec::new();
    for slice in slices(view, namespace, name) {
        let target = slice.ports.iter().find(|target| exposed.is_some_and(|exposed| exposed.name == target.name));
        let Some(port) = (if cluster_ip.is_some() { target.map(|target| target.port) } else { Some(to.port) }) else {
            continue;
        };
        for endpoint in
            slice.endpoints.iter().filter(|one| one.ready && hostname.is_none_or(|name| one.hostname == name))
        {
            candidates.push((endpoint.node != node, SocketAddr::new(endpoint.address, port)));
        }
    }
    let nearest = candidates.into_iter().min().map(|(_, address)| address);
    let address = nearest.or(cluster_ip.map(|address| SocketAddr::new(*address, to.port)));
    address.ok_or_else(|| Error::Unavailable(format!("{} has no ready endpoint", to.host)))
}

fn slices(view: &View, namespace: &str, service: &str) -> Vec<Slice> {
    view.slices_of(namespace, service).filter_map(|slice| project::slice(&slice.value())).collect()
}

fn node_with(view: &View, address: IpAddr) -> Option<String> {
    let has_address = |record: &Record| {
        let object = record.value();
        let node = project::node(&object);
        // The first address of a node's pod range is that of its bridge.
        node.links.iter().any(|link| link.addr() == address)
            || node.pod_cidrs.iter().any(|range| range.hosts().find(|host| *host != range.network()) == Some(address))
            || Node::of(&object).status().addresses().iter().any(|listed| listed.address().parse() == Ok(address))
    };
    view.list(registry::NODE, "", None).find(|node| has_address(node)).map(|node| node.key.name.to_string())
}

fn leads_to(service: &Service, port: &Port, address: SocketAddr, is_node: bool) -> bool {
    let external = service.external.iter().flat_map(|all| all.external_ips.iter().chain(&all.load_balancer_ips));
    let has_address = service.cluster_ips.iter().chain(external).any(|own| *own == address.ip());
    port.protocol == Protocol::Tcp
        && ((has_address && port.port == address.port()) || (is_node && port.node_port == Some(address.port())))
}

fn behind_services(view: &View, address: SocketAddr, is_node: bool) -> BTreeSet<SocketAddr> {
    let mut targets = BTreeSet::new();
    for record in view.list(registry::SERVICE, "", None) {
        let service = project::service(&record.value());
        for port in service.ports.iter().filter(|port| leads_to(&service, port, address, is_node)) {
            for slice in slices(view, &record.key.namespace, &record.key.name) {
                for target in slice.ports.iter().filter(|target| target.name == port.name) {
                    targets
                        .extend(slice.endpoints.iter().map(|endpoint| SocketAddr::new(endpoint.address, target.port)));
                }
            }
        }
    }
    targets
}

fn behind_host_ports(view: &View, node: &str, port: u16) -> Vec<SocketAddr> {
    let mut targets = Vec::new();
    for record in view.pods_of_node(node) {
        let Some(pod) = project::pod(record) else { continue };
        let object = record.value();
        for declared in project::container_ports(&object).filter(|declared| declared.host_port() == Some(port.into())) {
            let number = declared.container_port().and_then(|number| u16::try_from(number).ok());
            targets.extend(
                number.into_iter().flat_map(|number| pod.addresses.iter().map(move |ip| SocketAddr::new(*ip, number))),
            );
        }
    }
    targets
}

fn policies(view: &View, namespace: &str) -> Vec<Policy> {
    view.list(registry::NETWORK_POLICY, namespace, None).map(|policy| project::policy(&policy.value())).collect()
}

fn labels(view: &View, namespace: &str) -> Labels {
    view.get(&Key::new(registry::NAMESPACE, "", namespace))
        .map(|found| found.header.labels.to_map())
        .unwrap_or_default()
}

fn check_pods(view: &View, namespace: &str, targets: BTreeSet<SocketAddr>) -> Result<(), Error> {
    let addresses: BTreeSet<IpAddr> = targets.iter().map(SocketAddr::ip).collect();
    let (own_labels, own_policies, job) = (labels(view, namespace), policies(view, namespace), Pod::default());
    let from = Party { namespace, namespace_labels: &own_labels, pod: &job, policies: &own_policies };
    let (mut unknown, mut last) = (addresses.clone(), None::<(&str, Labels, Vec<Policy>)>);
    let pods = view.list(registry::POD, "", None);
    for record in pods.filter(|pod| pod.header.pod_ips.iter().any(|ip| addresses.contains(ip))) {
        let Some(pod) = project::pod(record) else { continue };
        let other = record.key.namespace.as_str();
        // The pods are in the order of their namespaces.
        last.take_if(|(name, ..)| *name != other);
        let (_, namespace_labels, policies) =
            last.get_or_insert_with(|| (other, labels(view, other), policies(view, other)));
        for address in &pod.addresses {
            unknown.remove(address);
            let pod = Pod { addresses: vec![*address], ..pod.clone() };
            let to = Party { namespace: other, namespace_labels, pod: &pod, policies };
            let mut ports = targets.range(SocketAddr::new(*address, 0)..=SocketAddr::new(*address, u16::MAX));
            if let Some(denied) = ports.find(|target| !reach::allows(&from, &to, target.port())) {
                return Err(
                    format!("NetworkPolicies do not allow connections from namespace {namespace} to {denied}").into()
                );
            }
        }
    }
    // A pod has its address before the masters know it.
    let settings = network::Settings::of(view);
    let ranges = [settings.pod_cidrs.clone(), settings.routed_cidrs()].concat();
    match unknown.iter().find(|address| ranges.iter().any(|range| range.contains(*address))) {
        Some(address) => Err(Error::Unavailable(format!("{address} is in the cluster's network, but leads to no pod"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::ValueExt;
    use objects::kinds::endpoint_slice::SERVICE_NAME;
    use objects::{Value, json};
    use state::{LeaderId, Op, State, Txn};

    /// The namespace `store` admits only `friend`. Its pod is behind a Service, a node port and a host port.
    fn view() -> View {
        let pod_ip = "10.244.1.5";
        let friend = json!({"namespaceSelector": {"matchLabels": {"name": "friend"}}});
        let service = json!({"clusterIPs": ["192.0.2.80"], "ports": [{"port": 80, "nodePort": 30080}]});
        let container = json!({"ports": [{"containerPort": 9000, "hostPort": 900}]});
        let objects: [(_, &str, &str, Value); 8] = [
            (registry::NAMESPACE, "", "friend", json!({"metadata": {"labels": {"name": "friend"}}})),
            (
                registry::NODE,
                "",
                "a",
                json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}}),
            ),
            (
                registry::POD,
                "store",
                "s3",
                json!({"spec": {"nodeName": "a", "containers": [container]}, "status": {"podIPs": [{"ip": pod_ip}]}}),
            ),
            (registry::SERVICE, "store", "s3", json!({"spec": service})),
            (
                registry::ENDPOINT_SLICE,
                "store",
                "s3",
                json!({"metadata": {"labels": {SERVICE_NAME: "s3"}}, "ports": [{"port": 9000}], "endpoints": [{"addresses": [pod_ip]}]}),
            ),
            (registry::SERVICE, "store", "set", json!({"spec": {"clusterIP": "None", "clusterIPs": ["None"]}})),
            (
                registry::ENDPOINT_SLICE,
                "store",
                "set",
                json!({"metadata": {"labels": {SERVICE_NAME: "set"}}, "endpoints": [
                    {"addresses": ["198.51.100.1"], "hostname": "down", "conditions": {"ready": false}},
                    {"addresses": ["198.51.100.2"], "hostname": "far", "nodeName": "b"},
                    {"addresses": ["198.51.100.3"], "hostname": "near", "nodeName": "a"},
                    {"addresses": ["127.0.0.1"], "hostname": "loopback", "nodeName": "b"},
                ]}),
            ),
            (
                registry::NETWORK_POLICY,
                "store",
                "p",
                json!({"spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": [friend]}]}}),
            ),
        ];
        let create = |(kind, namespace, name, mut object): (_, &str, &str, Value)| {
            for (field, text) in [("namespace", namespace), ("name", name), ("uid", name)] {
                object.set(&format!("metadata.{field}"), text);
            }
            Op::Create { key: Key::new(kind, namespace, name), object: objects::record::encode(&object) }
        };
        let mut state = State::new();
        state.apply(LeaderId { term: 1, node: 1 }, &Txn { ops: objects.map(create).into(), ..Txn::default() });
        View::new(state)
    }

    #[test]
    fn every_way_to_a_pod_passes_its_policies() {
        let view = view();
        let pod_ip = view.list(registry::POD, "", None).next().unwrap().header.pod_ips[0].to_string();
        let ask = |namespace: &str, (host, port, is_local): (&str, u16, bool)| {
            resolve(&view, "a", namespace, &Destination { host: host.into(), port, is_local })
        };
        for way in [
            (pod_ip.as_str(), 9000, false),
            (&format!("::ffff:{pod_ip}"), 9000, false),
            ("192.0.2.80", 80, false),
            ("s3.store.svc", 80, false),
            ("192.0.2.1", 30080, false),
            ("192.0.2.1", 900, false),
            ("198.51.100.1", 30080, true),
        ] {
            assert!(ask("friend", way).is_ok(), "{way:?}");
            assert!(matches!(ask("stranger", way), Err(Error::Rejected(_))), "{way:?}");
        }
        for outside in [("198.51.100.1", 30080, false), ("192.0.2.1", 9000, false)] {
            assert!(ask("stranger", outside).is_ok(), "{outside:?}");
        }
        assert!(ask("friend", ("127.0.0.1", 80, true)).is_err());
    }

    #[test]
    fn the_name_of_a_service_leads_to_a_ready_endpoint() {
        let view = view();
        for (host, port, expected) in [
            ("s3.store.svc", 80, Some("10.244.1.5:9000")),
            ("s3.store.svc", 81, Some("192.0.2.80:81")),
            ("set.store.svc", 81, Some("198.51.100.3:81")),
            ("far.set.store.svc.cluster.local", 81, Some("198.51.100.2:81")),
            ("down.set.store.svc", 81, None),
            ("loopback.set.store.svc", 81, None),
            ("none.store.svc", 80, None),
        ] {
            let found = resolve(&view, "a", "friend", &Destination { host: host.into(), port, is_local: false });
            assert_eq!(found.ok().map(|address| address.to_string()).as_deref(), expected, "{host}");
        }
    }
}
