//! The Ingress of each host, and the state of its certificate. Pure.

use compose::release::backend;
use compose::routes::{Host, Route};
use edge_config::acme::{ANNOTATION, ISSUER_ANNOTATION};
use inventory::Inventory;
use objects::views::{Event, HTTPIngressPath, Ingress, Object};
use objects::{Value, ValueExt, json};

/// On an Ingress: the value of `--host` that created it.
pub(super) const HOST: &str = "deploy.balsa.dev/host";
pub(super) const REDIRECT: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
pub(super) const CA_STEP: &str = "The cluster has no CA, so this is plain HTTP. To use Let's Encrypt, which accepts its terms of \
    service, run this and deploy again:\n  echo '{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"metadata\": {\"name\": \"balsa-edge\"}, \
    \"data\": {\"acmeDirectory\": \"https://acme-v02.api.letsencrypt.org/directory\"}}' | kubectl -n kube-system apply --server-side \
    --field-manager acme -f -";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Ca {
    Configured,
    Absent,
    /// The user may not read the setting.
    Unknown,
}

pub(super) fn secret<'a>(host: &str, namespace: &str, cluster: &'a Inventory) -> Option<&'a Value> {
    cluster.get("Secret", namespace, &format!("{host}-tls"))
}

fn is_other_host(ingress: &Value, paths: &[Value]) -> bool {
    let mut served = Ingress::of(ingress).spec().rules().iter().flat_map(|rule| rule.http().paths());
    ingress.annotation(HOST).is_some()
        && served.any(|old| {
            paths
                .iter()
                .any(|new| HTTPIngressPath::of(new).backend().service().name() == old.backend().service().name())
        })
}

/// HTTP is redirected only once there is a certificate, so that the site works meanwhile.
pub(super) fn ingress(host: &Host, routes: &[Route], namespace: &str, ca: Ca, cluster: &Inventory) -> Value {
    let path = |route: &Route| {
        let (service, port) = backend(routes, route);
        json!({"path": route.path, "pathType": "Prefix", "backend": {"service": {"name": service, "port": {"name": port}}}})
    };
    let paths = Vec::from_iter(routes.iter().filter(|route| route.host == host.name).map(path));
    // An annotation that the user added can restrict access, so a new host gets those of its services' other hosts.
    let earlier = match cluster.get("Ingress", namespace, &host.name) {
        Some(present) => vec![present],
        None => cluster.all("Ingress", namespace).filter(|other| is_other_host(other, &paths)).collect(),
    };
    let mut annotations = serde_json::Map::from_iter(
        earlier
            .iter()
            .flat_map(|old| Object::of(old).metadata().annotations().iter())
            .map(|(key, text)| (key.into(), text.into())),
    );
    annotations.retain(|key, _| ![ANNOTATION, REDIRECT, crate::target::DIGEST].contains(&key.as_str()));
    annotations.insert(HOST.into(), host.written.as_str().into());
    let secret = secret(&host.name, namespace, cluster);
    let is_ordered = ca != Ca::Absent && secret.is_none_or(|secret| secret.annotation(ISSUER_ANNOTATION).is_some());
    for (key, is_set) in [(ANNOTATION, is_ordered), (REDIRECT, secret.is_some())] {
        annotations.extend(is_set.then(|| (key.into(), "true".into())));
    }
    let mut ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": host.name, "annotations": annotations},
        "spec": {"ingressClassName": objects::kinds::ingress_class::BUILT_IN, "rules": [{"host": host.name, "http": {"paths": paths}}]},
    });
    if is_ordered || secret.is_some() {
        Ingress::edit(&mut ingress)
            .spec()
            .tls()
            .set(json!([{"hosts": [host.name], "secretName": format!("{}-tls", host.name)}]));
    }
    ingress
}

/// The message of the latest event of an object with this reason.
pub(super) fn event<'a>(object: &Value, reason: &str, cluster: &'a Inventory) -> Option<&'a str> {
    let object = Object::of(object);
    let events = cluster.all("Event", object.namespace());
    let own = events.filter(|event| {
        Event::of(event).involved_object().uid() == object.uid() && Event::of(event).reason() == reason
    });
    own.max_by_key(|event| Event::of(event).last_timestamp()).map(|event| Event::of(event).message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_ordered_only_from_a_configured_ca_and_never_replaces_the_users() {
        let check = |ca, secret: Option<Value>| {
            let metadata = |name, annotations| json!({"namespace": "n", "name": name, "annotations": annotations});
            let secret =
                secret.map(|annotations| json!({"kind": "Secret", "metadata": metadata("a.test-tls", annotations)}));
            let present =
                json!({"kind": "Ingress", "metadata": metadata("a.test", json!({"own": "kept", REDIRECT: "true"}))});
            let made =
                ingress(&"a.test".parse().unwrap(), &[], "n", ca, &secret.into_iter().chain([present]).collect());
            assert_eq!(made.annotation("own"), Some("kept"));
            [made.at("spec.tls").is_array(), made.annotation(ANNOTATION).is_some(), made.annotation(REDIRECT).is_some()]
        };
        assert_eq!(check(Ca::Absent, None), [false; 3]);
        assert_eq!(check(Ca::Configured, None), [true, true, false]);
        assert_eq!(check(Ca::Unknown, Some(json!({ISSUER_ANNOTATION: "x"}))), [true; 3]);
        assert_eq!(check(Ca::Configured, Some(json!({}))), [true, false, true]);
    }

    #[test]
    fn a_new_host_of_a_service_has_the_restrictions_of_the_old_one() {
        let made = |host: &str, service: &str, cluster: &Inventory| {
            let route = Route { host: host.into(), path: "/".into(), service: service.into(), port: 80 };
            ingress(&host.parse().unwrap(), &[route], "n", Ca::Absent, cluster)
        };
        let mut old = made("a.test", "web", &Inventory::default());
        old.set("metadata.annotations.restriction", "yes");
        let cluster = Inventory::from_iter([old]);
        assert_eq!(
            made("b.test", "web", &cluster)["metadata"]["annotations"],
            json!({HOST: "b.test", "restriction": "yes"})
        );
        assert_eq!(made("b.test", "api", &cluster).annotation("restriction"), None);
    }
}
