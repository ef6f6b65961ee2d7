//! What `balsa deploy` adds to the translation, so that an update fails no request and can be rolled back. Pure.

use super::Translation;
use super::builds::ARCHITECTURES;
use super::routes::{Route, only, tcp_ports};
use super::service::Translated;
use super::{Model, NAME, Options, earlier_workload, label, object, running};
use anyhow::Result;
use inventory::Inventory;
use objects::compose::{Condition, DEPENDS_ON, Dependency, WorkloadKind};
use objects::views::{
    Container, Deployment, Object, PodSpec, PodTemplateSpec, Secret, Service, ServicePort, ServiceType,
};
use objects::{Value, ValueExt, json};
use oci::Digest;
use std::collections::{BTreeMap, BTreeSet};

/// On the objects of a service: its name in the file.
pub const SERVICE: &str = "deploy.balsa.dev/service";
/// On a pod template: a digest of the rest of it.
pub const VERSION: &str = "deploy.balsa.dev/version";
/// On the workload of a lone Dockerfile that has had a host. Removing the host does not publish its ports.
const UNPUBLISHED: &str = "deploy.balsa.dev/unpublished";
/// A pod without a probe must run this long before it counts as working.
pub const UNPROBED_SECONDS: u64 = 3;
/// A stopping pod keeps serving until every node has withdrawn its endpoint.
const DRAIN_SECONDS: u32 = 2;

pub struct Release {
    pub report: Translation,
    /// What each workload waits for, by its name. The command waits, and not the pods, so that a failed database does not
    /// keep other services from moving to another node.
    pub dependencies: BTreeMap<String, Vec<Dependency>>,
}

fn short_digest(value: &Value) -> String {
    format!("{:.10}", Digest::of(value.to_string().as_bytes()).hex())
}

fn routed_ports(routes: &[Route], service: &str) -> BTreeSet<u16> {
    routes.iter().filter(|route| route.service == service).map(|route| route.port).collect()
}

/// The Service of a route, and the name of its port. Names let the old and the new version listen on different ports.
pub fn backend(routes: &[Route], route: &Route) -> (String, String) {
    let position = routed_ports(routes, &route.service).range(..route.port).count();
    (
        format!("{}-ingress", label(&route.service)),
        if position == 0 { "http".into() } else { format!("http-{position}") },
    )
}

fn is_unpublished(model: &Model, routes: &[Route], cluster: &Inventory) -> bool {
    let earlier = earlier_workload(cluster, &model.namespace, &model.name);
    !routes.is_empty() || earlier.is_some_and(|workload| workload.annotation(UNPUBLISHED).is_some())
}

/// Without `restart`, a service that shows no sign of being a server runs once, as in Docker.
fn mark_servers(model: &mut Model, routes: &[Route], cluster: &Inventory) {
    let publishes_exposed = model.files.is_empty() && !is_unpublished(model, routes, cluster);
    let services = model.document.object("services");
    let awaited =
        services.values().flat_map(running::awaited_by).filter(|(_, condition)| *condition != Condition::Complete);
    let needed = BTreeSet::from_iter(awaited.map(|(name, _)| name.to_string()));
    for (name, service) in services {
        let is_routed = !routed_ports(routes, name).is_empty();
        let is_server = !tcp_ports(service).is_empty()
            || !service.at("healthcheck.test").is_null()
            || (needed.contains(name) && service.at("command").is_null() && service.at("entrypoint").is_null());
        if is_routed || (is_server && service.text("restart") != "no") {
            service.set("restart", "always");
        }
        if publishes_exposed {
            service
                .set("ports", Value::from_iter(tcp_ports(service).iter().map(|port| format!("{0}:{0}", port.target))));
        }
    }
}

/// Whether two versions of a pod must not run at once.
pub fn is_exclusive(spec: PodSpec) -> bool {
    let mounts = inventory::pods::containers(spec).flat_map(|container| container.volume_mounts());
    let written = BTreeSet::from_iter(mounts.filter(|mount| !mount.read_only()).map(|mount| mount.name()));
    let volumes = Vec::from_iter(spec.volumes().iter().filter(|volume| written.contains(volume.name())));
    spec.host_network() || !super::placement::data_of(&json!({"volumes": volumes})).is_empty()
}

fn take_dependencies(template: &mut Value) -> Vec<Dependency> {
    PodTemplateSpec::edit(template).spec().scheduling_gates().remove();
    PodTemplateSpec::edit(template).metadata().labels().members_mut().remove(DEPENDS_ON);
    let listed = PodTemplateSpec::edit(template).metadata().annotations().members_mut().remove(DEPENDS_ON);
    listed.and_then(|listed| serde_json::from_str(listed.as_str()?).ok()).unwrap_or_default()
}

/// Names each Secret after its content, so that an old version keeps its own environment and files.
fn version_secrets(service: &mut Translated, container: &mut Value) {
    for secret in service.parts.objects.iter_mut().filter(|object| Object::of(object).kind() == "Secret") {
        let name = json!(format!("{}-{}", Secret::of(secret).name(), short_digest(&Secret::of(secret).data().tree())));
        let volumes = service.workload.pointer_mut("/spec/template/spec/volumes").and_then(Value::as_array_mut);
        let mounted = volumes.into_iter().flatten().filter_map(|volume| volume.pointer_mut("/secret/secretName"));
        let references = mounted.chain(container.pointer_mut("/envFrom/0/secretRef/name"));
        references.filter(|old| **old == *Secret::of(secret).name()).for_each(|old| *old = name.clone());
        Secret::edit(secret).metadata().name().set(name);
    }
}

/// `present` is the published Service in the cluster. The pods of an import have no names for their ports.
fn name_ports(service: &mut Translated, container: &mut Value, routes: &[Route], present: Option<&Value>) {
    let (mut named, mut routed) = (Vec::new(), Vec::new());
    let own = routes.iter().filter(|route| route.service == service.parts.service);
    let backends = BTreeMap::from_iter(own.map(|route| (backend(routes, route), route.port)));
    for (number, ((_, name), port)) in (80..).zip(&backends) {
        named.push(json!({"name": name, "containerPort": port}));
        routed.push(json!({"name": name, "port": number, "targetPort": name}));
    }
    let has_numbers = present
        .is_some_and(|old| Service::of(old).spec().ports().iter().any(|port| port.target_port().as_i64().is_some()));
    let published =
        service.parts.objects.iter_mut().find(|object| Service::of(object).spec().type_() == ServiceType::LoadBalancer);
    if let (Some(Value::Array(ports)), false) =
        (published.and_then(|object| object.pointer_mut("/spec/ports")), has_numbers)
    {
        for port in ports {
            named.push(json!({"name": ServicePort::of(port).name(), "containerPort": ServicePort::of(port).target_port(), "protocol": ServicePort::of(port).member("protocol")}));
            let target_port = Value::from(ServicePort::of(port).name());
            ServicePort::edit(port).target_port().set(target_port);
        }
    }
    if let Some((name, _)) = backends.keys().next() {
        service.parts.objects.push(object(
            "v1",
            "Service",
            name,
            json!({"selector": {NAME: service.parts.name}, "ports": routed}),
        ));
    }
    Container::edit(container).ports().set(named);
}

/// The old Services and Ingresses stay until every workload is ready, and must reach the new pods meanwhile.
fn keep_port_names(container: &mut Value, earlier: Deployment) {
    let mut ports = Container::of(container).ports().to_vec();
    let names = BTreeSet::from_iter(Container::of(container).ports().iter().map(|port| port.name()).chain([""]));
    let old = earlier.spec().template().spec().containers().iter().take(1).flat_map(|one| one.ports());
    ports.extend(old.filter(|port| !names.contains(port.name())).map(|item| item.to_value()));
    Container::edit(container).ports().set(ports);
}

fn set_strategy(service: &mut Translated, container: &mut Value, port: Option<u16>) {
    let workload = &mut service.workload;
    if !Container::of(container).readiness_probe().is_set() {
        match port {
            Some(port) => Container::edit(container)
                .startup_probe()
                .set(json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": i32::MAX})),
            None => Deployment::edit(workload).spec().min_ready_seconds().set(UNPROBED_SECONDS),
        }
    }
    if !is_exclusive(Deployment::of(workload).spec().template().spec()) {
        let field = if service.kind == WorkloadKind::DaemonSet { "spec.updateStrategy" } else { "spec.strategy" };
        workload
            .set(field, json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"}}));
        Deployment::edit(workload).spec().template().spec().affinity().pod_anti_affinity().remove();
        if !Container::of(container).lifecycle().pre_stop().is_set() {
            const GRACE: &str = "spec.template.spec.terminationGracePeriodSeconds";
            Container::edit(container).lifecycle().pre_stop().sleep().seconds().set(DRAIN_SECONDS);
            workload.set(GRACE, workload.at(GRACE).as_u64().unwrap_or(10).saturating_add(DRAIN_SECONDS.into()));
        }
    }
}

/// An image can expose ports on which nothing listens, but a Compose file names its main port first.
fn main_port(definition: &Value, model: &Model) -> Option<u16> {
    let ports = tcp_ports(definition);
    let first = ports.iter().find(|port| !model.files.is_empty() && port.published.is_some() && port.target != 443);
    only(ports.iter().map(|port| port.target)).or(first.map(|port| port.target))
}

fn adjust(service: &mut Translated, model: &Model, routes: &[Route], cluster: &Inventory) {
    let definition = model.document.at("services").get(&service.parts.service).unwrap_or(&Value::Null);
    let mut container =
        Deployment::of(&service.workload).spec().template().spec().containers().first().unwrap_or_default().to_value();
    version_secrets(service, &mut container);
    let published = cluster.get("Service", &model.namespace, &format!("{}-published", service.parts.name));
    name_ports(service, &mut container, routes, published);
    if let Some(earlier) = earlier_workload(cluster, &model.namespace, &service.parts.name) {
        keep_port_names(&mut container, Deployment::of(earlier));
    }
    if service.kind != WorkloadKind::Job {
        let routed = routed_ports(routes, &service.parts.service).pop_first();
        set_strategy(service, &mut container, routed.or(main_port(definition, model)));
    }
    let workload = &mut service.workload;
    Deployment::edit(workload).spec().template().spec().containers().set(vec![container]);
    if let Some(architectures) = definition.get(ARCHITECTURES) {
        let term =
            json!({"matchExpressions": [{"key": "kubernetes.io/arch", "operator": "In", "values": architectures}]});
        let required = "spec.template.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution";
        workload.set(required, json!({"nodeSelectorTerms": [term]}));
    }
    // A Dockerfile cannot state the replicas, so `kubectl scale` lasts.
    if model.files.is_empty() {
        Deployment::edit(workload).spec().replicas().remove();
        if is_unpublished(model, routes, cluster) {
            Deployment::edit(workload).metadata().annotations().insert(UNPUBLISHED, "true");
        }
    }
    let version = short_digest(&Deployment::of(workload).spec().template().tree());
    Deployment::edit(workload).spec().template().metadata().annotations().insert(VERSION, version);
    for object in service.parts.objects.iter_mut().chain([workload]) {
        Object::edit(object).metadata().annotations().insert(SERVICE, service.parts.service.as_str());
    }
}

pub fn translate(model: &mut Model, routes: &[Route], cluster: &Inventory, options: &Options) -> Result<Release> {
    mark_servers(model, routes, cluster);
    let mut dependencies = BTreeMap::new();
    let report = super::translate_with(model, cluster, options, |service| {
        let awaited = service.workload.pointer_mut("/spec/template").map(take_dependencies).unwrap_or_default();
        dependencies.insert(service.parts.name.clone(), awaited);
        adjust(service, model, routes, cluster);
    })?;
    Ok(Release { report, dependencies })
}
