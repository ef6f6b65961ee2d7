//! Keeps pods and Services from asking for the tunnel's port. While encryption is on, workers do not translate it.

use crate::encryption::Settings;
use crate::strategy::Objects;
use crate::views::{FromJson, Json, Pod, Service, ServiceType};
use crate::{FieldErrors, Key, Status, Value, json, registry};

/// In TCP and in UDP.
pub(crate) const PORT: i64 = 51_871;

/// The field in which an object asks for the port.
type Finder = fn(Json) -> Option<String>;

pub(crate) fn in_pod(pod: Json) -> Option<String> {
    let spec = Pod::from_json(pod).spec();
    for (list, containers) in [("containers", spec.containers()), ("initContainers", spec.init_containers())] {
        for (i, container) in containers.iter().enumerate() {
            if let Some(j) = container.ports().iter().position(|port| port.host_port() == Some(PORT)) {
                return Some(format!("spec.{list}[{i}].ports[{j}].hostPort"));
            }
        }
    }
    None
}

pub(crate) fn in_service(service: Json) -> Option<String> {
    let spec = Service::from_json(service).spec();
    let is_external = spec.type_() == ServiceType::LoadBalancer || !spec.external_ips().is_empty();
    for (i, port) in spec.ports().iter().enumerate() {
        if port.node_port() == Some(PORT) {
            return Some(format!("spec.ports[{i}].nodePort"));
        }
        if is_external && port.port() == Some(PORT) {
            return Some(format!("spec.ports[{i}].port"));
        }
    }
    (spec.health_check_node_port() == Some(PORT)).then(|| "spec.healthCheckNodePort".into())
}

/// Rejects a write that starts to use the port.
pub(crate) fn check(
    kind: crate::KindId,
    find: Finder,
    (object, old): (&Value, Option<&Value>),
    objects: &dyn Objects,
) -> Result<(), Status> {
    let Some(path) = find(Json::of(object)) else { return Ok(()) };
    if !Settings::of(objects).is_on || old.map(Json::of).and_then(find).is_some() {
        return Ok(());
    }
    let mut errors = FieldErrors::default();
    errors.invalid(path, &json!(PORT), "is the port of the encrypted network; use another one");
    Err(Status::invalid(registry::must(kind), crate::views::Object::of(object).name(), errors))
}

/// An object that would lose its port when encryption is switched on.
pub(crate) fn user(objects: &dyn Objects) -> Option<Key> {
    let kinds: [(_, Finder); 2] = [(registry::SERVICE, in_service), (registry::POD, in_pod)];
    kinds.into_iter().find_map(|(kind, find)| {
        objects.all(kind).find(|record| find(Json::stored(record)).is_some()).map(|record| record.key.clone())
    })
}
