//! Decides what happens to each object of a source, and sorts them into the order of creation. Pure.

use crate::report::{Category, Entry, Report};
use crate::{add_ons, classes, clean, traefik};
use edge_config::nginx::PASSTHROUGH;
use objects::{Value, ValueExt, json, registry};
use std::collections::{BTreeMap, BTreeSet};

/// Kinds that describe a cluster's machines and its momentary state.
const CLUSTER_STATE: [&str; 14] = [
    "Node",
    "Event",
    "Lease",
    "CSINode",
    "CSIStorageCapacity",
    "VolumeAttachment",
    "CertificateSigningRequest",
    "ControllerRevision",
    "FlowSchema",
    "PriorityLevelConfiguration",
    "ServiceCIDR",
    "IPAddress",
    "ResourceSlice",
    "LeaseCandidate",
];
const WORKLOAD_OWNERS: [&str; 7] =
    ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet", "Job", "CronJob", "ReplicationController"];
const SYSTEM_NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
const CUSTOM: &str = "custom resources";
/// Kinds that are not listed come after `Service`. Policies precede workloads, so that no pod runs unprotected. Quotas and
/// admission come last, because they could reject objects that the source has accepted.
const ORDER: [&[&str]; 10] = [
    &["CustomResourceDefinition"],
    &["Namespace"],
    &["StorageClass", "IngressClass", "PriorityClass", "RuntimeClass", "CSIDriver"],
    &[CUSTOM],
    &["ServiceAccount", "ClusterRole", "Role"],
    &["PersistentVolume", "Service"],
    &[],
    &["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob", "Pod"],
    &["Ingress", "HorizontalPodAutoscaler", "ResourceQuota"],
    &[
        "APIService",
        "MutatingWebhookConfiguration",
        "ValidatingWebhookConfiguration",
        "ValidatingAdmissionPolicyBinding",
        "MutatingAdmissionPolicyBinding",
    ],
];
const UNLISTED: usize = 6;

pub(crate) fn group_and_kind(object: &Value) -> (&str, &str) {
    (object.text("apiVersion").rsplit_once('/').map_or("", |(group, _)| group), object.text("kind"))
}

pub(crate) fn is_built_in(object: &Value) -> bool {
    let (group, kind) = group_and_kind(object);
    registry::served().any(|served| served.group == group && served.kind.kind == kind)
}

pub(crate) fn definition_of<'a>(object: &Value, mut all: impl Iterator<Item = &'a Value>) -> Option<&'a Value> {
    all.find(|one| (one.text("spec.group"), one.text("spec.names.kind")) == group_and_kind(object))
}

fn rank(entry: &Entry) -> usize {
    let kind = if entry.object.as_ref().is_none_or(is_built_in) { entry.kind.as_str() } else { CUSTOM };
    ORDER.iter().position(|kinds| kinds.contains(&kind)).unwrap_or(UNLISTED)
}

fn is_regenerated(object: &Value, services_with_selectors: &BTreeSet<(String, String)>) -> bool {
    let (group, kind) = group_and_kind(object);
    let (namespace, name) = (object.text("metadata.namespace"), object.text("metadata.name"));
    if !object.at("metadata.deletionTimestamp").is_null() {
        return true;
    }
    if group.contains('.') && !group.ends_with(".k8s.io") {
        return false;
    }
    let is_controlled = object.items("metadata.ownerReferences").iter().any(|owner| {
        let is_workload = ["v1", "apps/v1", "batch/v1"].contains(&owner.text("apiVersion"));
        is_workload && (WORKLOAD_OWNERS.contains(&owner.text("kind")) || owner.text("kind") == "Node")
    });
    let is_api_service = (namespace, name) == ("default", "kubernetes");
    match kind {
        "Pod" | "ReplicaSet" | "Job" => is_controlled,
        "Namespace" => SYSTEM_NAMESPACES.contains(&name),
        "Service" => is_api_service,
        "Endpoints" => is_api_service || services_with_selectors.contains(&(namespace.into(), name.into())),
        "EndpointSlice" => {
            is_api_service
                || object
                    .label("endpointslice.kubernetes.io/managed-by")
                    .is_some_and(|by| by.ends_with("controller.k8s.io"))
        }
        "ConfigMap" => {
            name == "kube-root-ca.crt"
                || ["extension-apiserver-authentication", "cluster-info"].contains(&name)
                    && namespace.starts_with("kube-")
        }
        "ServiceAccount" => {
            let has_settings =
                ["imagePullSecrets", "automountServiceAccountToken", "metadata.annotations", "metadata.labels"]
                    .iter()
                    .any(|path| !object.at(path).is_null());
            let was_stored = !object.text("metadata.uid").is_empty();
            let is_controller = namespace == "kube-system" && was_stored && is_controller_account(name);
            !has_settings && (name == "default" || is_controller)
        }
        "PriorityClass" => name.starts_with("system-"),
        "APIService" => object.at("spec.service").is_null(),
        _ => CLUSTER_STATE.contains(&kind) || object.label("kubernetes.io/bootstrapping") == Some("rbac-defaults"),
    }
}

/// The accounts that kube-controller-manager creates for its controllers.
fn is_controller_account(name: &str) -> bool {
    ["-controller", "-collector", "-cleaner", "-publisher", "-binder", "-autoscaler", "-signer"]
        .iter()
        .any(|end| name.ends_with(end))
}

fn has_finished(object: &Value) -> bool {
    let is_final = |one: &Value| ["Complete", "Failed"].contains(&one.text("type")) && one.text("status") == "True";
    match group_and_kind(object) {
        ("batch", "Job") => object.items("status.conditions").iter().any(is_final),
        ("", "Pod") => ["Succeeded", "Failed"].contains(&object.text("status.phase")),
        _ => false,
    }
}

fn is_node_local(volume: &Value) -> bool {
    classes::is_local_provisioner(volume.annotation("pv.kubernetes.io/provisioned-by").unwrap_or(""))
        || objects::volumes::is_built_in(volume.text("spec.csi.driver"))
}

/// Where a volume's data is, such as `/srv/data on node-1`.
fn location(volume: &Value) -> Option<String> {
    let path = volume.at("spec.hostPath.path").as_str().or(volume.at("spec.local.path").as_str())?;
    let terms = volume.items("spec.nodeAffinity.required.nodeSelectorTerms").iter();
    let mut values = terms.flat_map(|term| term.items("matchExpressions")).flat_map(|one| one.items("values"));
    Some(format!("{path} on {}", values.next().and_then(Value::as_str).unwrap_or("its node")))
}

/// What the decision about one object needs to know of the others.
#[derive(Default)]
struct Others {
    services_with_selectors: BTreeSet<(String, String)>,
    volumes: BTreeMap<String, Value>,
    translated_classes: BTreeSet<(String, String)>,
    has_passthrough: bool,
    services: BTreeSet<(String, String)>,
    traefik_backends: BTreeSet<traefik::Backend>,
}

impl Others {
    fn of(objects: &[Value]) -> Others {
        let mut others =
            Others { has_passthrough: objects.iter().any(classes::enables_passthrough), ..Others::default() };
        let of_traefik = Vec::from_iter(objects.iter().filter(|one| one.text("spec.controller") == classes::TRAEFIK));
        for object in objects {
            let name = object.text("metadata.name").to_string();
            if group_and_kind(object) == ("", "Service") {
                others.services.insert((object.text("metadata.namespace").into(), name.clone()));
            }
            if of_traefik.iter().any(|class| classes::serves(class, object)) {
                others.traefik_backends.extend(traefik::backends(object));
            }
            match group_and_kind(object) {
                ("", "Service") if object.at("spec.selector").is_object() => {
                    others.services_with_selectors.insert((object.text("metadata.namespace").into(), name));
                }
                ("", "PersistentVolume") => drop(others.volumes.insert(name, object.clone())),
                (_, kind @ ("StorageClass" | "IngressClass"))
                    if classes::translate(&mut object.clone(), false).is_some() =>
                {
                    others.translated_classes.insert((kind.into(), name));
                }
                _ => {}
            }
        }
        others
    }

    fn omission(&self, object: &Value) -> Option<(Category, &'static str)> {
        let is_k3s_definition = object.text("kind") == "CustomResourceDefinition"
            && ["k3s.cattle.io", "helm.cattle.io"].contains(&object.text("spec.group"));
        if is_regenerated(object, &self.services_with_selectors) || is_k3s_definition {
            Some((Category::Regenerated, "the cluster creates its own"))
        } else if let Some(note) = add_ons::replacement(object) {
            Some((Category::Replaced, note))
        } else if let Some(note) = add_ons::orphaned(object) {
            Some((Category::Unsupported, note))
        } else if has_finished(object) {
            Some((Category::Skipped, "has finished, and would run again"))
        } else if object.text("kind") == "PersistentVolume" && is_node_local(object) {
            Some((Category::Regenerated, "its claim gets a new volume"))
        } else {
            None
        }
    }

    /// Unbinds a claim whose volume is not imported, and lists the data that stays behind.
    fn follow_data(&self, object: &mut Value, data: &mut Vec<String>) {
        let subject =
            format!("{} {}/{}", object.text("kind"), object.text("metadata.namespace"), object.text("metadata.name"));
        let pods = ["spec", "spec.template.spec", "spec.jobTemplate.spec.template.spec"];
        for volume in pods.iter().flat_map(|path| object.at(path).items("volumes")) {
            if let Some(path) = volume.at("hostPath.path").as_str() {
                data.push(format!("{subject}: the host path {path}"));
            }
        }
        if group_and_kind(object) != ("", "PersistentVolumeClaim") {
            return;
        }
        let volume = self.volumes.get(object.text("spec.volumeName"));
        let was_bound = object.annotation("pv.kubernetes.io/bind-completed").is_some();
        let place = volume.and_then(location);
        if volume.map_or(was_bound, is_node_local) {
            for field in ["spec.volumeName", "spec.dataSource", "spec.dataSourceRef"] {
                object.remove_at(field);
            }
            data.push(format!(
                "{subject} starts empty; its data is in {}",
                place.unwrap_or_else(|| "the source's volume".into())
            ));
        } else if let Some(place) = place {
            data.push(format!("{subject}: {place}"));
        }
    }

    /// Keeps what the source's ingress controller did with an Ingress or a Service. Returns notes.
    fn follow_controller(&self, object: &mut Value) -> Vec<String> {
        if group_and_kind(object) == ("", "Service") {
            return traefik::translate(object, &self.traefik_backends);
        }
        let mut notes = Vec::new();
        let asks_for_passthrough = object.annotation("nginx.ingress.kubernetes.io/ssl-passthrough") == Some("true");
        if asks_for_passthrough && !self.has_passthrough {
            notes.push(format!(
                "its ssl-passthrough stays off, because no controller in the source has --enable-ssl-passthrough; to \
                 turn it on, set {PASSTHROUGH} to true on its class"
            ));
        }
        for backend in traefik::backends(object).filter(|backend| self.traefik_backends.contains(backend)) {
            let (namespace, service, port) = backend;
            if traefik::implies_tls(&port) && !self.services.contains(&(namespace, service.clone())) {
                notes.push(format!(
                    "Traefik used TLS for port {port} of Service {service}; set appProtocol: https there"
                ));
            }
        }
        notes
    }

    fn entry(&self, mut object: Value, data: &mut Vec<String>) -> Entry {
        if let Some((category, note)) = self.omission(&object) {
            let mut entry = Entry::of(object);
            entry.note(category, note);
            return entry;
        }
        self.follow_data(&mut object, data);
        let mut notes = Vec::from_iter(classes::translate(&mut object, self.has_passthrough).map(String::from));
        for (kind, name) in classes::used_by(&object) {
            if self.translated_classes.contains(&(kind.into(), name.into())) {
                notes.push(format!("uses the translated {kind} {name}"));
            }
        }
        notes.extend(self.follow_controller(&mut object));
        notes.dedup();
        if group_and_kind(&object) == ("", "PersistentVolume") && !object.text("metadata.uid").is_empty() {
            object.set("spec.persistentVolumeReclaimPolicy", "Retain");
            notes.push(
                "names the same storage as in the source, with the policy Retain; stop its pods there first".into(),
            );
        }
        clean::clean(&mut object);
        let mut entry = Entry::of(object);
        notes.into_iter().for_each(|note| entry.note(Category::Translated, note));
        entry
    }
}

/// Adds the well-known classes and the namespaces that objects name and the source does not define.
fn add_implied(objects: &mut Vec<Value>) {
    let name = |object: &Value| (object.text("kind").to_string(), object.text("metadata.name").to_string());
    let mut defined: BTreeSet<(String, String)> = objects.iter().map(name).collect();
    let mut implied = Vec::new();
    for object in objects.iter() {
        let namespace = object.text("metadata.namespace");
        let is_ordinary = !namespace.is_empty() && !SYSTEM_NAMESPACES.contains(&namespace);
        let own =
            is_ordinary.then(|| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}));
        let classes = classes::used_by(object).into_iter().filter_map(|(kind, name)| classes::well_known(kind, name));
        implied.extend(classes.chain(own).filter(|one| defined.insert(name(one))));
    }
    objects.append(&mut implied);
}

pub(crate) fn all(mut objects: Vec<Value>) -> Report {
    add_implied(&mut objects);
    let (others, mut report) = (Others::of(&objects), Report::default());
    report.entries = objects.into_iter().map(|object| others.entry(object, &mut report.data_not_copied)).collect();
    let mut later = BTreeSet::new();
    for entry in report.entries.iter_mut().rev() {
        let Some(object) = &entry.object else { continue };
        let group = group_and_kind(object).0.to_string();
        if !later.insert((group, entry.kind.clone(), entry.namespace.clone(), entry.name.clone())) {
            entry.note(Category::Skipped, "it is defined twice, and the later definition is used");
        }
    }
    // An operator's own workloads precede the operator, which would otherwise create them first.
    report.entries.sort_by_cached_key(|entry| {
        (rank(entry), entry.object.as_ref().is_none_or(|object| object.items("metadata.ownerReferences").is_empty()))
    });
    report
}

#[cfg(test)]
mod tests;
