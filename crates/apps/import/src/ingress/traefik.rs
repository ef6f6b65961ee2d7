//! Traefik chooses TLS for a backend by the Service's port. The proxy reads `appProtocol`.

use objects::kinds::ingress;
use objects::views::{Ingress, ServicePort};
use objects::{Value, ValueExt};
use std::collections::BTreeSet;

const SCHEME: &str = "traefik.ingress.kubernetes.io/service.serversscheme";

/// A port that an Ingress of Traefik uses: (namespace, Service, the port's name or number).
pub(crate) type Backend = (String, String, String);

pub(crate) fn backends(ingress: &Value) -> impl Iterator<Item = Backend> {
    ingress::backends(Ingress::of(ingress)).map(|backend| {
        let port = backend.service().port();
        let port = if port.name().is_empty() { port.number().unwrap_or(0).to_string() } else { port.name().into() };
        (Ingress::of(ingress).namespace().into(), backend.service().name().into(), port)
    })
}

/// Whether Traefik uses TLS for a port with this name or number.
pub(crate) fn implies_tls(port: &str) -> bool {
    port == "443" || port.starts_with("https")
}

/// Sets `appProtocol` on the ports of a Service that Traefik does not reach with plain HTTP. Returns a note for each.
pub(crate) fn translate(service: &mut Value, used: &BTreeSet<Backend>) -> Vec<String> {
    let [namespace, name] = ["metadata.namespace", "metadata.name"].map(|field| service.text(field).to_string());
    let (annotated, mut notes) = (service.annotation(SCHEME).map(String::from), Vec::new());
    for port in service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
        let names = [ServicePort::of(port).name().to_string(), ServicePort::of(port).port().unwrap_or(0).to_string()];
        let is_used = names.iter().any(|port| used.contains(&(namespace.clone(), name.clone(), port.clone())));
        let implied = if names.iter().any(|port| implies_tls(port)) { "https" } else { "http" };
        let protocol = match annotated.as_deref().unwrap_or(implied) {
            "https" => "https",
            "h2c" => "kubernetes.io/h2c",
            _ => continue,
        };
        if is_used && ServicePort::of(port).app_protocol().is_empty() {
            notes.push(format!(
                "port {} gets appProtocol: {protocol}, which Traefik used",
                ServicePort::of(port).port().unwrap_or(0)
            ));
            ServicePort::edit(port).app_protocol().set(protocol);
        }
    }
    notes
}
