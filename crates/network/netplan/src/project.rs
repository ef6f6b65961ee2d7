//! Reduces stored objects to the entries of the feed.

use crate::model::{self, Backend, Certificate, Endpoint, External, IngressPath, Port};
use objects::kinds::endpoint_slice::SERVICE_NAME;
use objects::kinds::{ingress, service};
use objects::views::{
    self, EndpointSlice, Ingress, IngressBackend, Json, NetworkPolicy, Node, Pod, Secret, Service, ServiceType,
    TrafficPolicy,
};
use objects::{Record, Value, ValueExt, network};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::ops::Deref;
use std::str::FromStr;

/// On the Service that the gateway controller creates for a Gateway with its own address.
pub const GATEWAY_ANNOTATION: &str = "balsa.dev/gateway";
/// The value of that annotation on the Service that holds the address of all Ingresses. No Gateway can have this name.
pub const INGRESS_GATEWAY: &str = "balsa.dev/ingress";
/// On a Service: the namespaces for which the proxy may connect to it despite NetworkPolicies, or `*`.
pub const PROXY_GUESTS_ANNOTATION: &str = "balsa.dev/allow-proxy-from";
/// On a LoadBalancer Service: its message lists the nodes' addresses that serve it, but that its status does not publish.
pub const UNLISTED_CONDITION: &str = "balsa.dev/AlsoServed";
/// On the Service `kubernetes`: the public addresses of the live masters, as `HOST:PORT` with commas between them.
pub const PUBLIC_MASTERS_ANNOTATION: &str = "balsa.dev/public-addresses";
/// More than a cluster has masters.
const PUBLIC_MASTERS_MAX: usize = 16;
const ZONE: &str = "topology.kubernetes.io/zone";

fn parsed<'a, T: FromStr>(texts: impl IntoIterator<Item = &'a str>) -> Vec<T> {
    texts.into_iter().filter_map(|text| text.trim().parse().ok()).collect()
}

fn typed<'a, T: DeserializeOwned>(views: impl IntoIterator<Item: Deref<Target = Json<'a>>>) -> Vec<T> {
    views.into_iter().filter_map(|view| view.decode().ok()).collect()
}

fn number<T: TryFrom<i64>>(value: Option<i64>) -> Option<T> {
    value.filter(|number| *number != 0)?.try_into().ok()
}

pub fn settings(settings: &network::Settings) -> model::Settings {
    model::Settings {
        pod_cidrs: settings.pod_cidrs.clone(),
        service_cidrs: settings.routed_cidrs(),
        dns: settings.dns_address(),
        always_vxlan: settings.always_vxlan,
        stub_domains: settings.stub_domains.clone(),
        edge: Default::default(),
        encryption: Default::default(),
    }
}

pub fn node(node: &Value) -> model::Node {
    let links = node.annotation(objects::kinds::node::LINKS).unwrap_or("");
    model::Node {
        addresses: objects::kinds::node::internal_addresses(node),
        public: objects::kinds::node::external_addresses(node),
        links: links.split(',').filter_map(|link| link.parse().ok()).collect(),
        pod_cidrs: parsed(Node::of(node).spec().pod_cidrs()),
        zone: node.label(ZONE).unwrap_or("").into(),
        marks_proxy: objects::kinds::node::has_capability(node, crate::PROXY_PEER_CAPABILITY),
        knows_proxy_source: objects::kinds::node::has_capability(node, crate::PROXY_SOURCE_CAPABILITY),
        tunnel: None,
    }
}

pub fn service(object: &Value) -> model::Service {
    let spec = Service::of(object).spec();
    // With the mode `Proxy`, traffic must pass through the external load balancer.
    let balanced =
        Service::of(object).status().load_balancer().ingress().iter().filter(|entry| entry.ip_mode() != "Proxy");
    let is_pooled = !service::pool_addresses(object).is_empty();
    let mut load_balancer_ips = parsed(balanced.map(|entry| entry.ip()));
    if spec.type_() == ServiceType::LoadBalancer
        && ["", service::LOAD_BALANCER_CLASS].contains(&spec.load_balancer_class())
    {
        let unlisted = Service::of(object).status().conditions().find(UNLISTED_CONDITION).message();
        load_balancer_ips.extend(parsed::<IpAddr>(unlisted.split(' ')));
    }
    let external = External {
        external_ips: parsed(spec.external_ips()),
        load_balancer_ips,
        announcer: is_pooled.then(|| object.annotation(service::ANNOUNCED_BY).unwrap_or("").into()),
        source_ranges: parsed(
            spec.load_balancer_source_ranges()
                .iter()
                .chain(service::annotated_source_ranges(object).iter().filter_map(Value::as_str)),
        ),
        local: spec.external_traffic_policy() == TrafficPolicy::Local,
        health_port: number(spec.health_check_node_port()),
        is_gateway: object.annotation(GATEWAY_ANNOTATION).is_some(),
        is_ingress: object.annotation(GATEWAY_ANNOTATION) == Some(INGRESS_GATEWAY)
            && Service::of(object).namespace() == network::NAMESPACE,
    };
    let mut ports: Vec<Port> = typed(spec.ports());
    if external.is_ingress {
        // The proxy also listens on these ports of every node, which `destinations` must know.
        ports.iter_mut().for_each(|port| port.node_port = Some(port.port));
    }
    model::Service {
        cluster_ips: service::cluster_ips(object),
        external_name: (spec.type_() == ServiceType::ExternalName).then(|| spec.external_name().into()),
        ports,
        selector: spec.selector().decode().unwrap_or_default(),
        affinity_seconds: number(spec.session_affinity_config().client_ip().timeout_seconds()),
        internal_local: spec.internal_traffic_policy() == TrafficPolicy::Local,
        preference: Deserialize::deserialize(Value::from(spec.traffic_distribution())).unwrap_or_default(),
        external: (external != External::default()).then(|| Box::new(external)),
        proxy_guests: object.annotation(PROXY_GUESTS_ANNOTATION).unwrap_or("").into(),
        all_ports: object.annotation(objects::compose::ALL_PORTS) == Some("true"),
        prefers_ready: object.annotation(objects::compose::PREFER_READY) == Some("true"),
        dns_names: dns_names(object),
        public_masters: public_masters(object),
    }
}

fn dns_names(object: &Value) -> Vec<String> {
    use objects::compose::{DNS_NAMES, DNS_NAMES_MAX, is_dns_name};
    let listed = object.annotation(DNS_NAMES).unwrap_or("").split(',').take(DNS_NAMES_MAX);
    listed.map(str::trim).filter(|name| is_dns_name(name)).map(String::from).collect()
}

fn public_masters(object: &Value) -> Vec<String> {
    if (Service::of(object).namespace(), Service::of(object).name()) != network::API_SERVICE {
        return Vec::new();
    }
    let listed = object.annotation(PUBLIC_MASTERS_ANNOTATION).unwrap_or("").split_terminator(',');
    listed.take(PUBLIC_MASTERS_MAX).map(String::from).collect()
}

/// `None` for a slice that belongs to no Service.
pub fn slice(slice: &Value) -> Option<model::Slice> {
    slice_with_canaries(slice, |_| None)
}

/// `canary_of` receives the name of a pod.
pub fn slice_with_canaries(slice: &Value, canary_of: impl Fn(&str) -> Option<model::Canary>) -> Option<model::Slice> {
    let slice = EndpointSlice::of(slice);
    let listed = slice.annotation(objects::node_failure::LAST_RESORT).unwrap_or("");
    let last_resort = std::collections::BTreeSet::from_iter(parsed::<IpAddr>(listed.split_terminator(',')));
    let endpoint = |endpoint: views::Endpoint| {
        let address = endpoint.addresses().first()?.parse().ok()?;
        let conditions = endpoint.conditions();
        let ready = conditions.ready().unwrap_or(true);
        Some(Endpoint {
            address,
            is_last_resort: last_resort.contains(&address),
            ready,
            serving: conditions.serving().unwrap_or(ready),
            terminating: conditions.terminating().unwrap_or(false),
            hostname: endpoint.hostname().into(),
            node: endpoint.node_name().into(),
            zone: endpoint.zone().into(),
            canary: canary_of(endpoint.target_ref().name()).map(Box::new),
        })
    };
    let mut ports: Vec<Port> = typed(slice.ports());
    ports.retain(|port| port.port != 0);
    let endpoints = slice.endpoints().iter().filter(|_| slice.address_type() != "FQDN");
    Some(model::Slice {
        service: slice.label(SERVICE_NAME)?.into(),
        ports,
        endpoints: endpoints.filter_map(endpoint).collect(),
    })
}

pub fn ingress(record: &Record, object: &Value, objects: &dyn objects::strategy::Objects) -> model::Ingress {
    let edge_config::nginx::Reading { options, is_closed, .. } = edge_config::nginx::read(object, objects);
    let backend = |backend: IngressBackend| Backend {
        service: if is_closed { "" } else { backend.service().name() }.into(),
        newer_service: Default::default(),
        port_name: backend.service().port().name().into(),
        port: number(backend.service().port().number()).unwrap_or(0),
    };
    let (mut paths, mut bare_hosts) = (Vec::new(), Vec::new());
    for rule in Ingress::of(object).spec().rules() {
        if rule.http().paths().is_empty() && !rule.host().is_empty() {
            bare_hosts.push(rule.host().into());
        }
        paths.extend(rule.http().paths().iter().map(|path| IngressPath {
            host: rule.host().into(),
            path: path.path().into(),
            exact: path.path_type() == "Exact",
            is_unspecified: path.path_type() == "ImplementationSpecific",
            backend: backend(path.backend()),
        }));
    }
    let created = record.header.created.unwrap_or_default().0;
    let timeout_seconds = match options.as_ref().and_then(|options| options.timeout_seconds) {
        Some(seconds) if object.annotation(ingress::TIMEOUT_ANNOTATION).is_none() => seconds,
        _ => ingress::timeout_seconds(object),
    };
    let mut options = options.map(Box::new);
    if let Some(options) = options.as_mut().filter(|_| is_closed) {
        // Only these still decide which requests the Ingress receives.
        let edge_config::options::Options { uses_regex, is_regex_implied, rewrite, canary, .. } =
            std::mem::take(&mut **options);
        **options =
            edge_config::options::Options { uses_regex, is_regex_implied, rewrite, canary, ..Default::default() };
    }
    if options.as_ref().is_some_and(|options| options.canary.is_some()) {
        return model::Ingress {
            created,
            timeout_seconds,
            is_closed,
            options,
            canary_paths: paths,
            ..Default::default()
        };
    }
    model::Ingress {
        created,
        timeout_seconds,
        options,
        canary_paths: Vec::new(),
        waits: !is_closed && object.annotation(ingress::WAIT_ANNOTATION) == Some("true"),
        is_closed,
        default_backend: Ingress::of(object).spec().default_backend().present().map(backend),
        bare_hosts,
        paths,
        tls: typed(Ingress::of(object).spec().tls()),
    }
}

/// `None` unless the Secret has both a certificate and a key. No other data of the Secret is sent to workers.
pub fn certificate(secret: &Value) -> Option<Certificate> {
    let field = |name: &str| Some(Secret::of(secret).data().get(name)?.into());
    Some(Certificate { chain: field("tls.crt")?, key: field("tls.key")? })
}

/// A spec that cannot be read isolates the whole namespace, because ignoring it would allow too much.
pub fn policy(policy: &Value) -> model::Policy {
    NetworkPolicy::of(policy).spec().decode().unwrap_or_else(|_| model::Policy {
        pod_selector: objects::json!({}),
        policy_types: vec!["Ingress".into(), "Egress".into()],
        ..model::Policy::default()
    })
}

/// The ports that the containers and sidecars of a pod declare.
/// Whether the proxy must not connect to the Service that `host` names, for the namespace `from`.
pub fn is_denied(host: &str, from: &str, view: &dyn objects::strategy::Objects) -> bool {
    let Some((namespace, name)) = objects::destination::service_of(host) else { return false };
    let Some(target) = view.get(&objects::Key::new(objects::registry::SERVICE, namespace, name)) else { return false };
    let mut cluster = crate::Cluster::default();
    for record in view.all(objects::registry::NETWORK_POLICY) {
        if [from, namespace].contains(&record.key.namespace.as_str()) {
            cluster.policies.insert((record.key.namespace.clone(), record.key.name.clone()), policy(&record.value()));
        }
    }
    !crate::destinations::allows_service(&cluster, from, namespace, &service(&target.value()))
}

pub fn container_ports(pod: &Value) -> impl Iterator<Item = views::ContainerPort<'_>> {
    let sidecars = Pod::of(pod).spec().init_containers().iter().filter(|init| init.is_sidecar());
    Pod::of(pod).spec().containers().iter().chain(sidecars).flat_map(|container| container.ports())
}

pub fn named_ports(pod: &Value) -> Vec<Port> {
    typed(container_ports(pod).filter(|port| !port.name().is_empty()))
}

/// `None` for a pod that has no address of its own.
pub fn pod(record: &Record) -> Option<model::Pod> {
    let header = &record.header;
    if header.pod_ips.is_empty() || matches!(header.phase.as_deref(), Some("Succeeded" | "Failed")) {
        return None;
    }
    let pod = record.value();
    (!Pod::of(&pod).spec().host_network()).then(|| model::Pod {
        labels: header.labels.to_map(),
        addresses: header.pod_ips.to_vec(),
        named_ports: named_ports(&pod),
    })
}
