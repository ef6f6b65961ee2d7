//! The other objects that an object names. Pure.

use inventory::group_and_kind;
use objects::views::{HorizontalPodAutoscaler, Object, PersistentVolumeClaim};
use objects::{Value, ValueExt};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) kind: &'static str,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// (a field at any depth, the name's path in it, the kind). Custom resources follow the same conventions.
const FIELDS: [(&str, &str, &str); 25] = [
    ("storageClassName", "", "StorageClass"),
    ("storageClass", "", "StorageClass"),
    ("ingressClassName", "", "IngressClass"),
    ("gatewayClassName", "", "GatewayClass"),
    ("runtimeClassName", "", "RuntimeClass"),
    ("priorityClassName", "", "PriorityClass"),
    ("serviceAccountName", "", "ServiceAccount"),
    ("csi", "driver", "CSIDriver"),
    ("persistentVolumeClaim", "claimName", "PersistentVolumeClaim"),
    ("configMap", "name", "ConfigMap"),
    ("configMapRef", "name", "ConfigMap"),
    ("configMapKeyRef", "name", "ConfigMap"),
    ("secret", "name", "Secret"),
    ("secret", "secretName", "Secret"),
    ("secretRef", "name", "Secret"),
    ("secretKeyRef", "name", "Secret"),
    ("imagePullSecrets", "name", "Secret"),
    ("tls", "secretName", "Secret"),
    ("certificateRefs", "name", "Secret"),
    ("service", "name", "Service"),
    ("backendRefs", "name", "Service"),
    ("parentRefs", "name", "Gateway"),
    ("roleRef", "name", "Role"),
    ("roleRef", "name", "ClusterRole"),
    ("volumeName", "", "PersistentVolume"),
];
/// Their keys are the user's own.
const FREE_FORM: [&str; 8] =
    ["metadata", "status", "data", "stringData", "selector", "matchLabels", "nodeSelector", "schema"];

impl Reference {
    pub(crate) fn new(kind: &'static str, namespace: &str, name: &str) -> Reference {
        let namespace = if inventory::resource(kind).namespaced { namespace } else { "" };
        Reference { kind, namespace: namespace.into(), name: name.into() }
    }

    /// Every Balsa cluster has it, or creates it.
    pub(super) fn is_built_in(&self) -> bool {
        match (self.kind, self.name.as_str()) {
            ("CSIDriver", name) => objects::volumes::is_built_in(name),
            ("PriorityClass", name) => name.starts_with("system-"),
            named => [("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")].contains(&named),
        }
    }
}

fn collect(key: &str, value: &Value, namespace: &str, found: &mut BTreeSet<Reference>) {
    if FREE_FORM.contains(&key) || value.at("optional") == true {
        return;
    }
    for (_, path, kind) in
        FIELDS.iter().filter(|(field, _, kind)| *field == key && ["", kind].contains(&value.text("kind")))
    {
        let name = if path.is_empty() { value.as_str().unwrap_or("") } else { value.text(path) };
        if !name.is_empty() {
            found.insert(Reference::new(kind, value.at("namespace").as_str().unwrap_or(namespace), name));
        }
    }
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(key, item, namespace, found)),
        Value::Object(fields) => fields.iter().for_each(|(key, inner)| collect(key, inner, namespace, found)),
        _ => {}
    }
}

pub(crate) fn of(object: &Value) -> BTreeSet<Reference> {
    let (namespace, mut found) = (Object::of(object).namespace(), BTreeSet::new());
    collect("", object, namespace, &mut found);
    let classes = crate::classes::used_by(object).into_iter().filter(|(_, name)| !name.is_empty());
    found.extend(classes.map(|(kind, name)| Reference::new(kind, "", name)));
    // The class of a volume that exists is only a name.
    if group_and_kind(object) == ("", "PersistentVolume")
        || !PersistentVolumeClaim::of(object).spec().volume_name().is_empty()
    {
        found.retain(|reference| reference.kind != "StorageClass");
    }
    let scaled = inventory::pods::WORKLOADS
        .into_iter()
        .find(|kind| *kind == HorizontalPodAutoscaler::of(object).spec().scale_target_ref().kind());
    found.extend(scaled.map(|kind| {
        Reference::new(kind, namespace, HorizontalPodAutoscaler::of(object).spec().scale_target_ref().name())
    }));
    found
}
