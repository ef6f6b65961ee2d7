//! Decides what happens to each object of a source, and sorts them into the order of creation. Pure.

use crate::data::{self};
use crate::ingress::controllers::{self, Controller};
use crate::ingress::{policies, traefik};
use crate::report::Report;
use crate::requirements::addresses::{Addresses, service_of};
use crate::target::webhooks;
use crate::{add_ons, classes, clean};
use edge_config::nginx::PASSTHROUGH;
use inventory::Inventory;
use inventory::entry::{Category, Entry};
use inventory::pods;
use inventory::volume::{Location, Volume};
use inventory::{SYSTEM_NAMESPACES, group_and_kind, namespace};
use objects::views::{
    APIService, Condition, ConditionStatus, CustomResourceDefinition, IngressClass, Object, PersistentVolume,
    PersistentVolumeClaim, Pod, ReclaimPolicy, Service, StatefulSet, StorageClass, VolumeMode,
};
use objects::{Value, ValueExt, registry};
use std::collections::BTreeSet;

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

const CUSTOM: &str = "custom resources";
/// Kinds that are not listed come after `Service`. Policies and admission precede workloads, so that no pod runs
/// unprotected. Quotas come last, because they could reject objects that the source has accepted.
const ORDER: [&[&str]; 11] = [
    &["CustomResourceDefinition"],
    &["Namespace"],
    &["StorageClass", "IngressClass", "PriorityClass", "RuntimeClass", "CSIDriver"],
    &[CUSTOM],
    &["ServiceAccount", "ClusterRole", "Role"],
    &["PersistentVolume", "Service"],
    &[],
    &webhooks::GUARDS,
    &pods::WORKLOADS,
    &["Ingress", "HorizontalPodAutoscaler"],
    &["ResourceQuota"],
];
const UNLISTED: usize = 6;

pub(crate) fn is_built_in(object: &Value) -> bool {
    let (group, kind) = group_and_kind(object);
    registry::served().any(|served| served.group == group && served.kind.kind == kind)
}

pub(crate) fn definition_of<'a>(object: &Value, mut all: impl Iterator<Item = &'a Value>) -> Option<&'a Value> {
    all.find(|one| {
        (CustomResourceDefinition::of(one).spec().group(), CustomResourceDefinition::of(one).spec().names().kind())
            == group_and_kind(object)
    })
}

fn rank(entry: &Entry) -> usize {
    let kind = if entry.object.as_ref().is_none_or(is_built_in) { entry.kind.as_str() } else { CUSTOM };
    ORDER.iter().position(|kinds| kinds.contains(&kind)).unwrap_or(UNLISTED)
}

fn is_regenerated(object: &Value, source: &Inventory) -> bool {
    let (group, kind) = group_and_kind(object);
    let (namespace, name) = (APIService::of(object).namespace(), APIService::of(object).name());
    if APIService::of(object).metadata().deletion_timestamp().is_some() {
        return true;
    }
    if group.contains('.') && !group.ends_with(".k8s.io") {
        return false;
    }
    let is_controlled = APIService::of(object).metadata().owner_references().iter().any(|owner| {
        let is_workload = ["v1", "apps/v1", "batch/v1"].contains(&owner.api_version());
        is_workload && (WORKLOAD_OWNERS.contains(&owner.kind()) || owner.kind() == "Node")
    });
    let is_api_service = (namespace, name) == ("default", "kubernetes");
    match kind {
        "Pod" | "ReplicaSet" | "Job" => is_controlled,
        "Namespace" => SYSTEM_NAMESPACES.contains(&name),
        "Service" => is_api_service,
        "Endpoints" => {
            is_api_service
                || source
                    .get("Service", namespace, name)
                    .is_some_and(|one| Service::of(one).spec().selector().is_object())
        }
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
            let was_stored = !APIService::of(object).uid().is_empty();
            let is_controller = namespace == "kube-system" && was_stored && is_controller_account(name);
            !has_settings && (name == "default" || is_controller)
        }
        "PriorityClass" => name.starts_with("system-"),
        "APIService" => !APIService::of(object).spec().service().is_set(),
        _ => CLUSTER_STATE.contains(&kind) || object.label("kubernetes.io/bootstrapping") == Some("rbac-defaults"),
    }
}

/// The accounts that kube-controller-manager creates for its controllers.
fn is_controller_account(name: &str) -> bool {
    ["-controller", "-collector", "-cleaner", "-publisher", "-binder", "-autoscaler", "-signer"]
        .iter()
        .any(|end| name.ends_with(end))
}

fn is_encrypted(object: &Value) -> bool {
    let mut values =
        ["data", "stringData"].iter().filter_map(|field| object.at(field).as_object()).flat_map(|all| all.values());
    let is_ciphertext = |text: &str| text.starts_with("ENC[") || text.starts_with("$ANSIBLE_VAULT;");
    // An operator decrypts a custom resource.
    is_built_in(object)
        && (object.at("sops").is_object()
            || (Object::of(object).kind() == "Secret" && values.any(|one| one.as_str().is_some_and(is_ciphertext))))
}

fn has_finished(object: &Value) -> bool {
    let is_final =
        |one: Condition| ["Complete", "Failed"].contains(&one.type_()) && one.status() == ConditionStatus::True;
    match group_and_kind(object) {
        ("batch", "Job") => Pod::of(object).status().conditions().iter().any(is_final),
        ("", "Pod") => ["Succeeded", "Failed"].contains(&Pod::of(object).status().phase().as_str()),
        _ => false,
    }
}

/// Where a volume's data is, such as `/srv/data on node-1`.
fn location(volume: &Value) -> Option<String> {
    let volume = PersistentVolume::of(volume);
    let path = volume.spec().host_path().path().or(volume.spec().local().path())?;
    let terms = volume.spec().node_affinity().required().node_selector_terms().iter();
    let mut values = terms.flat_map(|term| term.match_expressions()).flat_map(|one| one.values());
    Some(format!("{path} on {}", values.next().unwrap_or("its node")))
}

/// What a source has besides the objects to import.
#[derive(Default)]
pub(crate) struct Surroundings {
    /// Those of other namespaces.
    pub(crate) objects: Vec<Value>,
    /// The settings of its ingress controllers could not be listed.
    pub(crate) is_partial: bool,
}

/// What the decision about one object needs to know of the others.
struct Others {
    source: Inventory,
    addresses: Addresses,
    controllers: [Controller; 2],
    controller_pods: Vec<Value>,
    has_passthrough: bool,
    traefik_backends: BTreeSet<traefik::Backend>,
}

impl Others {
    /// Also completes `objects` with the classes and namespaces that they imply.
    fn of(objects: &mut Vec<Value>, surroundings: Surroundings) -> Others {
        let is_known =
            |one: &Value| is_built_in(one) || ["HelmChartConfig", "TLSOption"].contains(&Object::of(one).kind());
        let mut source = Inventory::from_iter(objects.iter().cloned().chain(surroundings.objects).filter(is_known));
        let controllers =
            [classes::NGINX, classes::TRAEFIK].map(|name| Controller::find(name, &source, surroundings.is_partial));
        for ingress in objects.iter_mut().filter(|one| group_and_kind(one) == ("networking.k8s.io", "Ingress")) {
            controllers::assign_class(ingress, &controllers, &source);
        }
        for one in implied(objects) {
            source.add(one.clone());
            objects.push(one);
        }
        let has_passthrough = source.of_kinds(&pods::WORKLOADS).any(classes::enables_passthrough);
        let (addresses, controller_pods) =
            (Addresses::of(&source), controllers.iter().flat_map(policies::pods_of).collect());
        let mut others = Others {
            source,
            addresses,
            controllers,
            controller_pods,
            has_passthrough,
            traefik_backends: BTreeSet::new(),
        };
        let of_traefik =
            objects.iter().filter(|one| others.controller_of(one).is_some_and(|own| own.name == classes::TRAEFIK));
        others.traefik_backends = of_traefik.flat_map(traefik::backends).collect();
        others
    }

    /// The replaced controller of an Ingress or of an IngressClass.
    fn controller_of(&self, object: &Value) -> Option<&Controller> {
        let class = match group_and_kind(object) {
            ("networking.k8s.io", "IngressClass") => object,
            ("networking.k8s.io", "Ingress") => {
                self.source.all("IngressClass", "").find(|class| classes::serves(class, object))?
            }
            _ => return None,
        };
        self.controllers.iter().find(|one| one.name == IngressClass::of(class).spec().controller() && !one.stays)
    }

    fn translate_class(&self, class: &mut Value) -> Option<&'static str> {
        if StorageClass::of(class).kind() == "IngressClass" {
            self.controller_of(class)?;
        }
        classes::translate(class, self.has_passthrough)
    }

    fn is_external(&self, volume: &Value) -> bool {
        let is_node = |host: &str| {
            self.source
                .get("Node", "", host.split('.').next().unwrap_or(host))
                .or(self.source.get("Node", "", host))
                .is_some()
        };
        data::is_external(volume, |host| {
            self.addresses.holder(host).is_some() || service_of(host).is_some() || is_node(host)
        })
    }

    /// Whether a PersistentVolume is left out, so that its claim gets a new one.
    fn is_replaced(&self, volume: &Value) -> bool {
        let is_provisioned = volume.annotation("pv.kubernetes.io/provisioned-by").is_some()
            || (PersistentVolume::of(volume).spec().csi().is_object()
                && !PersistentVolume::of(volume).uid().is_empty())
            || objects::volumes::is_built_in(PersistentVolume::of(volume).spec().csi().driver());
        is_provisioned && !self.is_external(volume)
    }

    fn omission(&self, object: &Value) -> Option<(Category, &'static str)> {
        let is_k3s_definition = CustomResourceDefinition::of(object).kind() == "CustomResourceDefinition"
            && ["k3s.cattle.io", "helm.cattle.io"].contains(&CustomResourceDefinition::of(object).spec().group());
        if is_regenerated(object, &self.source) || is_k3s_definition {
            Some((Category::Regenerated, "the cluster creates its own"))
        } else if let Some(note) = add_ons::replacement(object) {
            Some((Category::Replaced, note))
        } else if let Some(note) = add_ons::orphaned(object, self.controllers.iter().any(|one| one.stays)) {
            Some((Category::Unsupported, note))
        } else if is_encrypted(object) {
            Some((
                Category::Unsupported,
                "it is encrypted; import the output of `sops --decrypt` or `ansible-vault view`",
            ))
        } else if has_finished(object) {
            Some((Category::Skipped, "has finished, and would run again"))
        } else if CustomResourceDefinition::of(object).kind() == "PersistentVolume" && self.is_replaced(object) {
            Some((Category::Regenerated, "its claim gets a new volume"))
        } else {
            None
        }
    }

    /// Unbinds a claim whose volume is not imported. Returns where its data stays behind.
    fn follow_claim(&self, claim: &mut Value) -> Option<Location> {
        let volume = self.source.get("PersistentVolume", "", PersistentVolumeClaim::of(claim).spec().volume_name());
        let has_none = !PersistentVolumeClaim::of(claim).uid().is_empty()
            && PersistentVolumeClaim::of(claim).spec().volume_name().is_empty();
        if has_none || volume.is_some_and(|volume| self.is_external(volume)) {
            return None;
        }
        let was_bound = claim.annotation("pv.kubernetes.io/bind-completed").is_some();
        if volume.map_or(was_bound, |volume| self.is_replaced(volume)) {
            for field in ["spec.volumeName", "spec.dataSource", "spec.dataSourceRef"] {
                claim.remove_at(field);
            }
        }
        let place = volume.and_then(location).unwrap_or_else(|| "the source's volume".into());
        Some(Location::Claim {
            place,
            is_block: PersistentVolumeClaim::of(claim).spec().volume_mode() == VolumeMode::Block,
        })
    }

    /// Lists the data that stays behind. Returns a note.
    fn follow_data(&self, object: &mut Value, report: &mut Report) -> Option<&'static str> {
        let [kind, namespace, name] =
            ["kind", "metadata.namespace", "metadata.name"].map(|path| object.text(path).to_string());
        let paths = pods::spec(object).into_iter().flat_map(pods::host_paths);
        report.data_not_copied.extend(paths.map(|path| format!("{kind} {namespace}/{name}: the host path {path}")));
        let mut claims =
            self.source.all("PersistentVolumeClaim", &namespace).map(|claim| PersistentVolumeClaim::of(claim).name());
        match group_and_kind(object) {
            ("", "PersistentVolumeClaim") => {
                report.volumes.push(Volume { location: self.follow_claim(object)?, namespace, claim: name });
                Some("its data is not copied; see the commands below")
            }
            ("", "PersistentVolume") if !self.is_external(object) => {
                report
                    .data_not_copied
                    .push(format!("{kind} {name}: {}", location(object).unwrap_or("its storage".into())));
                Some("its storage is not known to be outside the source; provide it on the target's nodes")
            }
            ("apps", "StatefulSet")
                if !StatefulSet::of(object).spec().volume_claim_templates().is_empty()
                    && claims.all(|claim| pods::claims_beside(object, claim).is_empty()) =>
            {
                report.data_not_copied.push(format!("{kind} {namespace}/{name}: the claims of its pods start empty"));
                Some("its claims are not in the source, and start empty; import from the cluster to move their data")
            }
            _ => None,
        }
    }

    /// Keeps what the source's ingress controller did with an Ingress or a Service. Returns notes.
    fn follow_controller(&self, object: &mut Value) -> Vec<String> {
        if group_and_kind(object) == ("", "Service") {
            return traefik::translate(object, &self.traefik_backends);
        }
        if group_and_kind(object) == ("networking.k8s.io", "NetworkPolicy")
            && policies::admit_proxy(object, &self.controller_pods, &self.source)
        {
            return vec!["admitted the source's ingress controller, and so admits Balsa's proxy".into()];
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
            if traefik::implies_tls(&port) && self.source.get("Service", &namespace, &service).is_none() {
                notes.push(format!(
                    "Traefik used TLS for port {port} of Service {service}; set appProtocol: https there"
                ));
            }
        }
        notes
    }

    fn entry(&self, mut object: Value, report: &mut Report) -> Entry {
        if let Some((category, note)) = self.omission(&object) {
            let is_orphan = category == Category::Regenerated
                && !["", "Bound"].contains(&PersistentVolume::of(&object).status().phase().as_str());
            if is_orphan && PersistentVolume::of(&object).kind() == "PersistentVolume" {
                let place = location(&object).unwrap_or("the source".into());
                report.data_not_copied.push(format!(
                    "PersistentVolume {} has no claim; its data is in {place}",
                    PersistentVolume::of(&object).name()
                ));
            }
            let mut entry = Entry::of(object);
            entry.note(category, note);
            return entry;
        }
        let (data, controller) = (self.follow_data(&mut object, report), self.controller_of(&object));
        let mut notes = Vec::from_iter(self.translate_class(&mut object).map(String::from));
        for (kind, name) in classes::used_by(&object) {
            if self.source.get(kind, "", name).is_some_and(|class| self.translate_class(&mut class.clone()).is_some()) {
                notes.push(format!("uses the translated {kind} {name}"));
            }
        }
        notes.extend(self.follow_controller(&mut object));
        if group_and_kind(&object) == ("", "PersistentVolume") && !PersistentVolume::of(&object).uid().is_empty() {
            PersistentVolume::edit(&mut object).spec().persistent_volume_reclaim_policy().set(ReclaimPolicy::Retain);
            notes.push(
                "names the same storage as in the source, with the policy Retain; stop its pods there first".into(),
            );
        }
        clean::clean(&mut object);
        let mut entry = Entry::of(object);
        notes.into_iter().for_each(|note| entry.note(Category::Translated, note));
        data.into_iter().for_each(|note| entry.note(Category::Limited, note));
        controller.into_iter().for_each(|controller| controller.annotate(&mut entry));
        entry
    }
}

/// The well-known classes and the namespaces that objects name and the source does not define.
fn implied(objects: &[Value]) -> Vec<Value> {
    let name = |object: Object| (object.kind().to_string(), object.name().to_string());
    let mut defined: BTreeSet<(String, String)> = objects.iter().map(Object::of).map(name).collect();
    let mut implied = Vec::new();
    for object in objects.iter() {
        let own = namespace(Object::of(object).namespace());
        let classes = classes::used_by(object).into_iter().filter_map(|(kind, name)| classes::well_known(kind, name));
        implied.extend(classes.chain(own).filter(|one| defined.insert(name(Object::of(one)))));
    }
    implied
}

pub(crate) fn all(mut objects: Vec<Value>, surroundings: Surroundings) -> Report {
    let (others, mut report) = (Others::of(&mut objects, surroundings), Report::default());
    report.entries = objects.into_iter().map(|object| others.entry(object, &mut report)).collect();
    (report.addresses, report.controller_pods) = (others.addresses, others.controller_pods);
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
        (
            rank(entry),
            entry.object.as_ref().is_none_or(|object| Object::of(object).metadata().owner_references().is_empty()),
        )
    });
    webhooks::order(&mut report);
    report
}

#[cfg(test)]
mod tests;
