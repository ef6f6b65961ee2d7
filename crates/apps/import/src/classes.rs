//! Keeps the source's class names, and points them at Balsa's provisioner and proxy. Claims, Ingresses and Helm charts
//! that name such a class then need no change.

use edge_config::nginx::PASSTHROUGH;
use inventory::group_and_kind;
use objects::kinds::ingress_class::CONTROLLER;
use objects::storage::{DEFAULT_CLASS, LOCAL_DRIVER};
use objects::views::{BindingMode, Deployment, IngressClass, Object, PersistentVolumeClaim, StorageClass};
use objects::{Value, ValueExt, json};

const LOCAL_PROVISIONERS: [&str; 4] =
    ["rancher.io/local-path", "docker.io/hostpath", "k8s.io/minikube-hostpath", "microk8s.io/hostpath"];
pub(crate) const NGINX: &str = "k8s.io/ingress-nginx";
pub(crate) const TRAEFIK: &str = "traefik.io/ingress-controller";

pub(crate) fn is_local_provisioner(name: &str) -> bool {
    LOCAL_PROVISIONERS.contains(&name) || name.ends_with("local-path-provisioner")
}

/// The kind and name of each class that an object refers to.
pub(crate) fn used_by(object: &Value) -> Vec<(&'static str, &str)> {
    let claims = match group_and_kind(object) {
        ("networking.k8s.io", "Ingress") => {
            let name = object.at("spec.ingressClassName").as_str().or(object.annotation("kubernetes.io/ingress.class"));
            return Vec::from_iter(name.map(|name| ("IngressClass", name)));
        }
        ("", "PersistentVolumeClaim") => std::slice::from_ref(object),
        ("apps", "StatefulSet") => object.items("spec.volumeClaimTemplates"),
        _ => &[],
    };
    claims
        .iter()
        .map(|claim| ("StorageClass", PersistentVolumeClaim::of(claim).spec().storage_class_name().unwrap_or_default()))
        .collect()
}

/// Whether an object is an Ingress of this class.
pub(crate) fn serves(class: &Value, object: &Value) -> bool {
    let is_default = class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true");
    group_and_kind(object) == ("networking.k8s.io", "Ingress")
        && objects::kinds::ingress_class::class_of(object)
            .map_or(is_default, |name| name == StorageClass::of(class).name())
}

/// The class that manifests expect their cluster to have.
pub(crate) fn well_known(kind: &str, name: &str) -> Option<Value> {
    let mut class = match (kind, name) {
        ("StorageClass", "local-path") => {
            json!({"apiVersion": "storage.k8s.io/v1", "provisioner": LOCAL_PROVISIONERS[0]})
        }
        ("IngressClass", "nginx") => json!({"apiVersion": "networking.k8s.io/v1", "spec": {"controller": NGINX}}),
        ("IngressClass", "traefik") => json!({"apiVersion": "networking.k8s.io/v1", "spec": {"controller": TRAEFIK}}),
        _ => return None,
    };
    Object::edit(&mut class).kind().set(kind);
    StorageClass::edit(&mut class).metadata().name().set(name);
    Some(class)
}

/// Whether an object runs ingress-nginx with the flag without which it ignores `ssl-passthrough`.
pub(crate) fn enables_passthrough(workload: &Value) -> bool {
    let containers = Deployment::of(workload).spec().template().spec().containers().iter();
    let mut words = containers.flat_map(|container| container.args().iter().chain(container.command()));
    words.any(|word| word == "--enable-ssl-passthrough" || word == "--enable-ssl-passthrough=true")
}

/// Returns a note if the object is a class that was changed.
pub(crate) fn translate(class: &mut Value, has_passthrough: bool) -> Option<&'static str> {
    match group_and_kind(class) {
        ("storage.k8s.io", "StorageClass") if is_local_provisioner(StorageClass::of(class).provisioner()) => {
            StorageClass::edit(class).provisioner().set(LOCAL_DRIVER);
            StorageClass::edit(class).volume_binding_mode().set(BindingMode::WaitForFirstConsumer);
            StorageClass::edit(class).parameters().remove();
            StorageClass::edit(class).metadata().annotations().members_mut().remove(DEFAULT_CLASS);
            Some("provides Balsa's local volumes, like the class local")
        }
        ("networking.k8s.io", "IngressClass")
            if [NGINX, TRAEFIK].contains(&IngressClass::of(class).spec().controller()) =>
        {
            if IngressClass::of(class).spec().controller() == NGINX {
                let annotations = IngressClass::edit(class).metadata().annotations().members_mut();
                annotations.insert("nginx.ingress.kubernetes.io/ssl-redirect".into(), "true".into());
                annotations.insert("nginx.ingress.kubernetes.io/proxy-body-size".into(), "1m".into());
                annotations.insert(PASSTHROUGH.into(), has_passthrough.to_string().into());
            }
            IngressClass::edit(class).spec().set(json!({"controller": CONTROLLER}));
            Some("is served by Balsa's ingress proxy")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_import_does_not_turn_passthrough_off() {
        let [mut implied, present] = [false, true].map(|has_passthrough| {
            let mut class = well_known("IngressClass", "nginx").unwrap();
            translate(&mut class, has_passthrough);
            class
        });
        crate::ingress::controllers::keep_inherited(&mut implied, &present);
        assert_eq!(implied, present);
    }
}
