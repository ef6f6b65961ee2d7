//! Finds the pod, worker and port that a `portforward` or `proxy` request connects to.

use crate::hooks::{self, Attempt, Operation};
use crate::outcome::{Step, WorkerCall};
use crate::read::find;
use crate::{Request, Stop};
use objects::views::{EndpointSlice, Pod, Service, ServicePort};
use objects::{Key, Record, Status, Value, json, registry};
use state::View;
use std::borrow::Cow;

/// The fields of the options of all connections.
const OPTIONS: [&str; 8] = ["command", "container", "path", "ports", "stderr", "stdin", "stdout", "tty"];

fn call(request: &Request, pod: &Record, port: Option<i64>) -> Result<Step, Status> {
    let name = &pod.key.name;
    let Some(node) = &pod.header.node_name else {
        return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
    };
    Ok(Step::Worker(WorkerCall {
        node: node.to_string(),
        namespace: pod.key.namespace.to_string(),
        pod: name.to_string(),
        uid: pod.header.uid.to_string(),
        container: String::new(),
        what: request.subresource.clone(),
        params: port.map(|port| ("port".to_string(), port.to_string())).into_iter().collect(),
        request: Some(request.clone().into()),
    }))
}

/// Shows a connection to webhooks and policies, with the options that Kubernetes gives it.
pub(crate) fn admit(request: &Request, view: &View) -> Result<(), Stop> {
    if !hooks::may_apply(view, request.served.kind) {
        return Ok(());
    }
    let mut request = Cow::Borrowed(request);
    if request.options.proxy_path.is_some() {
        // A node's page can have been authorized as another subresource.
        request.to_mut().subresource = "proxy".into();
    }
    let attempt = Attempt { request: &request, view, operation: Operation::Connect, old: &Value::Null };
    let options = options(&request);
    let mut mutated = options.clone();
    attempt.mutate(&mut mutated, &mut Vec::new())?;
    if OPTIONS.iter().any(|name| mutated.get(name) != options.get(name)) {
        let why = "a webhook changed the options of this connection, which is not supported; deny the request instead";
        return Err(Status::forbidden(request.served.kind, &request.name, why).into());
    }
    attempt.validate(&options, &mut Vec::new())
}

/// Many servers treat `//admin` as `/admin`, so a policy must see the same path for both.
fn with_one_leading_slash(path: &str) -> &str {
    let n_slashes = path.len() - path.trim_start_matches('/').len();
    &path[n_slashes.saturating_sub(1)..]
}

fn options(request: &Request) -> Value {
    let mut options = match request.subresource.as_str() {
        "proxy" => json!({"path": request.options.proxy_path.as_deref().map(with_one_leading_slash)}),
        "portforward" => json!({"ports": request.options.ports}),
        _ => {
            let is_on = |name: &str| matches!(request.param(name), Some("true" | "1"));
            json!({
                "container": request.param("container"), "stdin": is_on("stdin"), "stdout": is_on("stdout"),
                "stderr": is_on("stderr"), "tty": is_on("tty"),
            })
        }
    };
    if request.subresource == "exec" {
        let words = request.params.iter().filter(|(name, _)| name == "command");
        options["command"] = words.map(|(_, word)| word.as_str()).collect();
    }
    if let Value::Object(members) = &mut options {
        members.retain(|_, value| !value.is_null() && !objects::fields::is_zero(value));
    }
    let subresource = request.served.kind.subresources.iter().find(|(name, ..)| *name == request.subresource);
    (options["apiVersion"], options["kind"]) = ("v1".into(), subresource.map(|(_, kind, ..)| *kind).into());
    options
}

pub(crate) fn port_forward(request: &Request, view: &View) -> Result<Step, Status> {
    call(request, find(request, view)?, None)
}

/// The parameter `port` is the number or name that followed the object's name in the path.
pub(crate) fn proxy(request: &Request, view: &View) -> Result<Step, Status> {
    let (record, port) = (find(request, view)?, request.param("port").unwrap_or(""));
    if record.key.kind == registry::SERVICE {
        let (pod, number) = ready_endpoint(record, port, view)?;
        return call(request, pod, Some(number));
    }
    if record.header.pod_ips.is_empty() {
        return Err(Status::bad_request(format!("pod {} has no IP address yet", record.key.name)));
    }
    let pod = record.view::<Pod>();
    let mut declared = pod.spec().containers().iter().flat_map(|container| container.ports());
    let number = match port.parse::<u16>() {
        Ok(number) => Some(number.into()),
        Err(_) if port.is_empty() => Some(declared.next().and_then(|first| first.container_port()).unwrap_or(80)),
        Err(_) => declared.find(|one| one.name() == port).and_then(|one| one.container_port()),
    };
    let unknown = || Status::bad_request(format!("pod {} has no port {port:?}", record.key.name));
    call(request, record, Some(number.ok_or_else(unknown)?))
}

/// A ready pod behind a Service port, and its target port. Endpoints that are not pods of the Service's namespace
/// are not used: the permission to proxy covers only that namespace.
fn ready_endpoint<'a>(service: &Record, port: &str, view: &'a View) -> Result<(&'a Record, i64), Status> {
    let (namespace, name, object) = (&service.key.namespace, &service.key.name, service.view::<Service>());
    let ports = object.spec().ports();
    let is_asked = |one: &ServicePort| one.name() == port || port.parse().ok() == one.port();
    let only = ports.first().filter(|_| port.is_empty() && ports.len() == 1);
    let Some(asked) = ports.iter().find(is_asked).or(only) else {
        return Err(Status::unavailable(format!("no service port {port:?} found for service {name:?}")));
    };
    if service.header.selector.is_none() && view.slices_of(namespace, name).next().is_none() {
        return Err(Status::not_found(registry::must(registry::ENDPOINTS), name));
    }
    for slice in view.slices_of(namespace, name).map(|slice| slice.value()) {
        let target = EndpointSlice::of(&slice).ports().iter().find(|one| one.name() == asked.name());
        let Some(number) = target.and_then(|target| target.port()) else { continue };
        for endpoint in
            EndpointSlice::of(&slice).endpoints().iter().filter(|endpoint| endpoint.conditions().ready() != Some(false))
        {
            let pod = view.get(&Key::new(registry::POD, namespace, endpoint.target_ref().name()));
            let address = endpoint.addresses().first().and_then(|address| address.parse().ok());
            if let Some(pod) = pod.filter(|pod| address.is_some_and(|address| pod.header.pod_ips.contains(&address))) {
                return Ok((pod, number));
            }
        }
    }
    Err(Status::unavailable(format!("no endpoints available for service {name:?}")))
}

pub(crate) fn metrics(request: &Request, view: &View) -> Result<Step, Status> {
    Ok(Step::Worker(WorkerCall {
        node: find(request, view)?.key.name.to_string(),
        what: "metrics".into(),
        params: request.params.clone(),
        ..WorkerCall::default()
    }))
}
