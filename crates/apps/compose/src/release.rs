//! What `balsa deploy` adds to the translation, so that an update fails no request and can be rolled back. Pure.

use super::Translation;
use super::backends::{self, Backends};
use super::images::{ARCHITECTURES, HEALTHCHECK, RESOLVED, VOLUMES, has_own_command};
use super::isolation::PROJECT_LABEL;
use super::placement::Pins;
use super::routes::{Route, only, tcp_ports};
use super::service::{IMAGE_VOLUME, Translated};
use super::sharing::is_exclusive;
use super::{Model, NAME, Options, arguments, dockerfile, earlier_workload, object, running, tasks};
use anyhow::Result;
use inventory::Inventory;
use objects::compose::{Condition, DECLARED_VOLUMES, DEPENDS_ON, Dependency, MIN_READY_SECONDS, WorkloadKind};
use objects::views::{
    Container, ContainerPort, Deployment, Object, PodTemplateSpec, Probe, Secret, Service, ServicePort, ServiceType,
};
use objects::{Value, ValueExt, json};
use oci::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// On the objects of a service: its name in the file.
pub const SERVICE: &str = "deploy.balsa.dev/service";
/// On a pod template: a digest of the rest of it.
pub const VERSION: &str = "deploy.balsa.dev/version";
/// On the workload of a lone Dockerfile that has had a host. Removing the host does not publish its ports.
const UNPUBLISHED: &str = "deploy.balsa.dev/unpublished";
/// A new version must stay up this long before it counts as working.
pub const STEADY_SECONDS: u64 = 5;
/// A pod's conditions have whole seconds, so a controller can count up to one too many.
const PROBATION_SECONDS: u64 = STEADY_SECONDS + 1;
/// A stopping pod keeps serving until every node has withdrawn its endpoint.
const DRAIN_SECONDS: u32 = 2;

/// The path that shows whether each of these services is healthy.
pub type HealthPaths = BTreeMap<String, String>;

pub struct DeployTranslation {
    pub translation: Translation,
    /// What each workload waits for, by its name. The command waits, and not the pods, so that a failed database does not
    /// keep other services from moving to another node.
    pub dependencies: BTreeMap<String, Vec<Dependency>>,
    pub backends: Backends,
}

pub fn short_digest(value: &Value) -> String {
    format!("{:.10}", Digest::of(value.to_string().as_bytes()).hex())
}

fn routed_ports(routes: &[Route], service: &str) -> BTreeSet<u16> {
    routes.iter().filter(|route| route.service == service).map(|route| route.port).collect()
}

fn is_unpublished(model: &Model, routes: &[Route], cluster: &Inventory) -> bool {
    let earlier = earlier_workload(cluster, &model.namespace, &model.name);
    !routes.is_empty() || earlier.is_some_and(|workload| workload.annotation(UNPUBLISHED).is_some())
}

/// Without `restart`, a service that shows no sign of being a server runs once, as in Docker.
fn mark_servers(model: &mut Model, routes: &[Route]) {
    let services = model.services_mut();
    let one_off =
        services.values().flat_map(running::awaited_by).filter(|(_, condition)| *condition == Condition::Complete);
    let one_off = BTreeSet::from_iter(one_off.map(|(name, _)| name.to_string()));
    let awaited =
        services.values().flat_map(running::awaited_by).filter(|(_, condition)| *condition != Condition::Complete);
    let needed = BTreeSet::from_iter(awaited.map(|(name, _)| name.to_string()));
    for (name, service) in services.iter_mut().filter(|(_, service)| !tasks::is_scheduled(service)) {
        let is_routed = !routed_ports(routes, name).is_empty();
        let is_server = !tcp_ports(service).is_empty()
            || !service.at("healthcheck.test").is_null()
            || ((needed.contains(name) || service.get(HEALTHCHECK).is_some()) && !has_own_command(service));
        if is_routed || (is_server && !running::runs_once(service) && !one_off.contains(name)) {
            running::restart_always(service);
        }
        // A command that runs once from a server's image cannot pass the server's check.
        if let Some(check) = service.get(HEALTHCHECK).cloned()
            && !one_off.contains(name)
            && (is_server || running::restarts_on_failure(service))
            && let Some(keys) = service.as_object_mut()
        {
            keys.insert("healthcheck".into(), check);
        }
    }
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
fn name_ports(service: &mut Translated, container: &mut Value, backends: &Backends, present: Option<&Value>) {
    let (mut named, mut routed) = (Vec::new(), Vec::new());
    for (port, index) in backends.of_service(&service.parts.service) {
        let name = backends::port_name(index);
        named.push(json!({"name": name, "containerPort": port}));
        routed.push(json!({"name": name, "port": 80 + index, "targetPort": name}));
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
    if !routed.is_empty() {
        let name = &backends::service_name(&service.parts.name);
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
/// `moved` gives the new number of a port that the service no longer has.
fn keep_port_names(container: &mut Value, earlier: Deployment, moved: impl Fn(i64) -> Option<u16>) {
    let mut ports = Container::of(container).ports().to_vec();
    let names = BTreeSet::from_iter(Container::of(container).ports().iter().map(|port| port.name()).chain([""]));
    let old = earlier.spec().template().spec().containers().iter().take(1).flat_map(|one| one.ports());
    for port in old.filter(|port| !names.contains(port.name())) {
        let mut kept = port.to_value();
        if port.protocol() != "UDP"
            && let Some(number) = port.container_port().and_then(&moved)
        {
            ContainerPort::edit(&mut kept).container_port().set(number);
        }
        ports.push(kept);
    }
    Container::edit(container).ports().set(ports);
}

/// Runs a check every second until it first succeeds. A slow start is no failure.
fn until_started(mut probe: Value) -> Value {
    let mut probe_edit = Probe::edit(&mut probe);
    probe_edit.by_ref().period_seconds().set(1);
    probe_edit.failure_threshold().set(i32::MAX);
    probe
}

/// A service is ready when its health check passes, or else when its port accepts connections.
fn set_probes(container: &mut Value, port: Option<u16>, is_resolved: bool) {
    let check = Container::of(container).readiness_probe().to_value();
    if check.is_null() {
        let probe = port.map(|port| until_started(json!({"tcpSocket": {"port": port}})));
        Container::edit(container).startup_probe().set_or_remove(probe);
    } else if is_resolved {
        Container::edit(container).startup_probe().set(until_started(check));
    }
}

/// Frameworks such as Django reject a request for another host.
fn path_probe(path: &str, port: u16, host: Option<&str>) -> Value {
    let headers = Vec::from_iter(host.map(|host| json!({"name": "Host", "value": host})));
    json!({"httpGet": {"path": path, "port": port, "httpHeaders": headers}, "periodSeconds": 5, "timeoutSeconds": 5})
}

fn set_strategy(service: &mut Translated, container: &mut Value) {
    let workload = &mut service.workload;
    Deployment::edit(workload).spec().min_ready_seconds().set(PROBATION_SECONDS);
    if !is_exclusive(Deployment::of(workload).spec().template()) {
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

fn is_awaited(model: &Model, name: &str) -> bool {
    model.services().any(|(_, other)| running::awaited_by(other).get(name) == Some(&Condition::Complete))
}

/// An image can expose ports on which nothing listens, but a Compose file names its main port first.
fn main_port(definition: &Value, model: &Model) -> Option<u16> {
    let ports = tcp_ports(definition);
    let first = ports.iter().find(|port| !model.files.is_empty() && port.published.is_some() && port.target != 443);
    only(ports.iter().map(|port| port.target)).or(first.map(|port| port.target))
}

/// What the flags and the cluster add to a model.
struct Additions<'a> {
    routes: &'a [Route],
    backends: &'a Backends,
    health_paths: &'a HealthPaths,
    cluster: &'a Inventory,
}

fn version_of(workload: &Value) -> String {
    short_digest(&Deployment::of(workload).spec().template().tree())
}

/// Removes the `emptyDir` for an image's `VOLUME` if nothing can be in it, because `kubectl drain` refuses to evict such a pod.
fn remove_unused_volume(workload: &mut Value, definition: &Value) {
    let Some(declared) = definition.get(VOLUMES).and_then(Value::as_array) else { return };
    let template = Deployment::of(workload).spec().template();
    let mounts = template.spec().containers().first().unwrap_or_default().volume_mounts();
    let is_mounted = |path: &str| mounts.iter().any(|mount| Path::new("/").join(path) == Path::new(mount.mount_path()));
    if !declared.iter().filter_map(Value::as_str).all(is_mounted) {
        return;
    }
    let used = template.spec().volumes().iter().filter(|volume| volume.name() != IMAGE_VOLUME);
    let used = Value::from_iter(used.map(|volume| volume.to_value()));
    Deployment::edit(workload).spec().template().spec().volumes().set(used);
    Deployment::edit(workload).spec().template().metadata().annotations().members_mut().remove(DECLARED_VOLUMES);
}

/// Makes the changes that Balsa 0.6 did not make. A workload of 0.6 that is otherwise unchanged keeps its pods.
fn modernize(service: &mut Translated, model: &Model, cluster: &Inventory) {
    let workload = &mut service.workload;
    let earlier = earlier_workload(cluster, &model.namespace, &service.parts.name);
    let running = earlier.and_then(|earlier| Deployment::of(earlier).spec().template().annotation(VERSION));
    if running.is_some_and(|version| version.starts_with(&version_of(workload))) {
        return;
    }
    remove_unused_volume(workload, model.service(&service.parts.service));
    Deployment::edit(workload).spec().template().metadata().labels().insert(PROJECT_LABEL, super::label(&model.name));
    arguments::hide(service, model, arguments::Naming::Values);
}

fn adjust(service: &mut Translated, model: &Model, additions: &Additions) {
    let Additions { routes, backends, health_paths, cluster } = *additions;
    let definition = model.service(&service.parts.service);
    let is_resolved = definition.get(RESOLVED).is_some();
    let mut container =
        Deployment::of(&service.workload).spec().template().spec().containers().first().unwrap_or_default().to_value();
    version_secrets(service, &mut container);
    let published = cluster.get("Service", &model.namespace, &format!("{}-published", service.parts.name));
    name_ports(service, &mut container, backends, published);
    // A Job that replaces a server must not receive its requests.
    let is_alike = |earlier: &&Value| service.kind != WorkloadKind::Job || Object::of(earlier).kind() == "Job";
    if let Some(earlier) = earlier_workload(cluster, &model.namespace, &service.parts.name).filter(is_alike) {
        let declared =
            Service::of(cluster.get("Service", &model.namespace, &service.parts.name).unwrap_or(&Value::Null));
        keep_port_names(&mut container, Deployment::of(earlier), |number| {
            let was_declared = declared.spec().ports().iter().any(|port| port.port() == Some(number));
            let is_declared = tcp_ports(definition).iter().any(|port| i64::from(port.target) == number);
            if was_declared && !is_declared { main_port(definition, model) } else { None }
        });
    }
    if service.kind != WorkloadKind::Job {
        let route = routes.iter().filter(|route| route.service == service.parts.service).min_by_key(|route| route.port);
        let port = route.map(|route| route.port).or(main_port(definition, model));
        if let (Some(path), Some(port)) = (health_paths.get(&service.parts.service), port) {
            let probe = path_probe(path, port, route.map(|route| route.host.as_str()));
            Container::edit(&mut container).readiness_probe().set(probe);
        }
        set_probes(&mut container, port, is_resolved);
        set_strategy(service, &mut container);
    } else if is_resolved && is_awaited(model, &service.parts.service) && !running::restarts_on_failure(definition) {
        running::forbid_retries(&mut service.workload);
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
    modernize(service, model, cluster);
    let workload = &mut service.workload;
    let version = version_of(workload);
    Deployment::edit(workload).spec().template().metadata().annotations().insert(VERSION, version);
    for object in service.parts.objects.iter_mut().filter(|object| Object::of(object).kind() == "Service") {
        Object::edit(object).metadata().annotations().insert(MIN_READY_SECONDS, PROBATION_SECONDS.to_string());
    }
    for object in service.parts.objects.iter_mut().chain([workload]) {
        Object::edit(object).metadata().annotations().insert(SERVICE, service.parts.service.as_str());
    }
}

pub fn translate(
    model: &mut Model,
    routes: &[Route],
    health_paths: &HealthPaths,
    cluster: &Inventory,
    options: &Options,
) -> Result<DeployTranslation> {
    mark_servers(model, routes);
    if model.files.is_empty() && !is_unpublished(model, routes, cluster) {
        dockerfile::publish(model, &options.published, cluster)?;
    }
    let (backends, mut dependencies) = (Backends::assign(routes, &model.namespace, cluster), BTreeMap::new());
    let additions = Additions { routes, backends: &backends, health_paths, cluster };
    let translation = super::translate_with(model, cluster, options, Pins::OnlyHostPaths, |service| {
        let awaited = service.workload.pointer_mut("/spec/template").map(take_dependencies).unwrap_or_default();
        dependencies.insert(service.parts.name.clone(), awaited);
        adjust(service, model, &additions);
    })?;
    Ok(DeployTranslation { translation, dependencies, backends })
}
