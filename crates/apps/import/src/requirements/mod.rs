//! An object runs unchanged only if all that it depends on is known to exist, and to act the same, in the target. Pure.

pub(crate) mod addresses;
pub(crate) mod references;
#[cfg(test)]
mod tests;

use crate::classify::is_built_in;
use crate::ingress::policies;
use crate::report::Report;
use inventory::Inventory;
use inventory::entry::{Action, Category, Entry};
use inventory::group_and_kind;
use inventory::pods;
use objects::kinds::ingress_class::{self, class_of};
use objects::kinds::net::texts;
use objects::storage::{DEFAULT_CLASS, NO_PROVISIONER};
use objects::views::{
    ClusterRole, GatewayClass, HorizontalPodAutoscaler, IngressClass, NetworkPolicyPeer, Node, Object,
    PersistentVolume, PersistentVolumeClaim, Pod, PodSpec, RoleBinding, RuntimeClass, Secret, Service, ServiceType,
    StorageClass,
};
use objects::{Value, ValueExt, json};
use references::Reference;
use std::collections::BTreeSet;

/// What `check` reads of the target, besides the references of each object.
pub(crate) const CLUSTER_KINDS: [&str; 6] =
    ["Node", "Namespace", "StorageClass", "IngressClass", "CSIDriver", "ClusterRole"];
const GATEWAY_API: &str = "gateway.networking.k8s.io";
const GATEWAY_CONTROLLER: &str = "balsa.dev/gateway-controller";

struct Checker<'a> {
    /// The target as it will be after the import.
    future: Inventory,
    report: &'a Report,
}

/// The objects that an object names, also as host names in its texts.
pub(crate) fn referents(object: &Value) -> BTreeSet<Reference> {
    let (mut all, words) = (references::of(object), addresses::words(object));
    let services = words.iter().filter_map(|word| addresses::service_of(word));
    all.extend(services.map(|(namespace, name)| Reference::new("Service", namespace, name)));
    all.retain(|reference| !reference.is_built_in());
    all
}

fn subject(Reference { kind, namespace, name }: &Reference) -> String {
    if namespace.is_empty() { format!("{kind} {name}") } else { format!("{kind} {namespace}/{name}") }
}

impl Checker<'_> {
    fn missing(&self, reference: &Reference) -> Option<String> {
        if self.future.get(reference.kind, &reference.namespace, &reference.name).is_some() {
            return None;
        }
        Some(if self.future.knows(reference.kind, &reference.namespace) {
            format!("needs {}, which is neither imported nor in the target; create it there", subject(reference))
        } else {
            format!("needs {}, which is not imported; check that the target has it", subject(reference))
        })
    }

    fn node_with(&self, what: &str, fits: impl Fn(&Value) -> bool) -> Option<String> {
        if self.future.all("Node", "").any(fits) {
            return None;
        }
        let state = if self.future.knows("Node", "") { "has" } else { "is known to have" };
        Some(format!("no node of the target {state} {what}; prepare a node, or change the object"))
    }

    fn nodes(&self, spec: PodSpec, notes: &mut Vec<String>) {
        let plain = json!({"metadata": {"labels": {"kubernetes.io/os": "linux"}}});
        if !pods::may_run_on(spec, &plain) {
            notes.extend(self.node_with("the name or the labels that it selects", |node| pods::may_run_on(spec, node)));
        }
        let spread =
            spec.topology_spread_constraints().iter().filter(|one| one.when_unsatisfiable() == "DoNotSchedule");
        let of_affinity = spec.affinity().pod_affinity().required().iter().map(|term| term.topology_key());
        for key in spread.map(|one| one.topology_key()).chain(of_affinity).filter(|key| *key != pods::HOSTNAME) {
            notes.extend(self.node_with(&format!("the label {key}"), |node| node.label(key).is_some()));
        }
        let limits = pods::containers(spec).flat_map(|one| one.resources().limits().keys());
        for name in limits.filter(|name| name.contains('/') || name.starts_with("hugepages-")) {
            notes.extend(self.node_with(&format!("the resource {name}"), |node| {
                Node::of(node).status().allocatable().get(name).is_some()
            }));
        }
        for feature in objects::features::of_spec(Pod::of(&json!({"spec": spec}))) {
            notes.extend(self.node_with(&feature.to_string(), |node| {
                objects::kinds::node::has_capability(node, &feature.capability())
            }));
        }
    }

    fn workload(&self, object: &Value, spec: PodSpec, notes: &mut Vec<String>) {
        self.nodes(spec, notes);
        for container in pods::containers(spec) {
            let image = container.image();
            if container.image_pull_policy() == "Never"
                || ["localhost/", "localhost:", "127.0.0.1:"].iter().any(|start| image.starts_with(start))
            {
                notes.push(format!(
                    "the image {image} is only on the source's hosts; push it to a registry, or copy its archive"
                ));
            }
        }
        // The translation of a Compose service has its own notes on data and hosts.
        if self.report.project_namespace.is_some() {
            return;
        }
        notes.extend(pods::host_paths(spec).map(|path| {
            format!("needs {path} of its host; provide the same files, device or socket on the target's nodes")
        }));
        let has_host_ports = pods::containers(spec).flat_map(|one| one.ports()).any(|port| port.host_port().is_some());
        if has_host_ports || spec.host_network() {
            notes.push(
                "uses its node's address, which changes; update its clients, and check that its ports are free".into(),
            );
        }
        let contexts = pods::containers(spec).map(|one| one.security_context()).chain([spec.security_context().cast()]);
        if contexts
            .flat_map(|one| [one.seccomp_profile().type_(), one.app_armor_profile().type_()])
            .any(|ty| ty == "Localhost")
        {
            notes.push("needs a security profile of its host; install it on the target's nodes".into());
        }
        if !["", "default-scheduler"].contains(&spec.scheduler_name()) {
            notes.push(format!("needs the scheduler {}; run it in the target", spec.scheduler_name()));
        }
        let mut volumes =
            self.report.volumes.iter().filter(|volume| volume.namespace == Object::of(object).namespace());
        if volumes.any(|volume| !pods::claims_beside(object, &volume.claim).is_empty()) {
            notes.push("its data stays behind; pass --stopped, run the commands below, and then `balsa start`".into());
        }
    }

    fn claim(&self, claim: &Value, notes: &mut Vec<String>) {
        if !PersistentVolumeClaim::of(claim).spec().volume_name().is_empty() {
            return;
        }
        let class = match PersistentVolumeClaim::of(claim).spec().storage_class_name() {
            Some(name) => self.future.get("StorageClass", "", name),
            None => self.future.all("StorageClass", "").find(|class| class.annotation(DEFAULT_CLASS) == Some("true")),
        };
        let is_shared = texts(claim, "spec.accessModes").iter().any(|mode| mode.ends_with("Many"));
        match class {
            Some(class) if is_shared && objects::volumes::is_built_in(StorageClass::of(class).provisioner()) => {
                notes.push(
                    "its class has volumes for one node only; use ReadWriteOnce, or a class with shared storage".into(),
                );
            }
            None if PersistentVolumeClaim::of(claim).spec().storage_class_name().is_none()
                && self.future.knows("StorageClass", "") =>
            {
                notes.push("the target has no default StorageClass; mark one".into());
            }
            _ => {}
        }
    }

    fn policy(&self, policy: &Value, notes: &mut Vec<String>) {
        let (own, (key, value)) = (Object::of(policy).namespace(), netplan::PROXY_LABEL);
        let [dns, proxy] =
            [json!({"k8s-app": "kube-dns"}), json!({key: value})].map(|labels| policies::pod("kube-system", labels));
        // The policies of a Compose project are generated, and also admit pods that a later deploy can add.
        let is_written = self.report.project_namespace.is_none();
        for (rules, field, built_in) in [("spec.ingress", "from", &proxy), ("spec.egress", "to", &dns)] {
            for peers in policy.items(rules).iter().map(|rule| rule.items(field)) {
                let admits_proxy = peers.contains(&compose::peers::proxy_peer());
                if admits_proxy && !self.future.all_workers_have(netplan::PROXY_PEER_CAPABILITY) {
                    notes.push("it cannot admit the ingress proxy of a worker without a pod network".into());
                }
                for peer in peers {
                    let replaced = if admits_proxy { self.report.controller_pods.as_slice() } else { &[] };
                    let mut workloads = self.future.of_kinds(&pods::WORKLOADS).chain([built_in]).chain(replaced);
                    if let Some(cidr) = NetworkPolicyPeer::of(peer).ip_block().cidr() {
                        if !cidr.ends_with("/0") || !NetworkPolicyPeer::of(peer).ip_block().except().is_empty() {
                            notes.push(format!(
                                "nodes, pods and Services get other addresses; check the ipBlock {cidr}"
                            ));
                        }
                    } else if is_written
                        && !workloads.any(|workload| policies::selects(peer, own, workload, &self.future))
                    {
                        notes.push(format!("the peer {peer} selects no known pod in the target; check its labels"));
                    }
                }
            }
        }
    }

    fn service(&self, service: &Value, notes: &mut Vec<String>) {
        let is_exposed = ["LoadBalancer", "NodePort"].contains(&Service::of(service).spec().type_().as_str())
            || !Service::of(service).spec().external_ips().is_empty();
        if is_exposed && self.report.project_namespace.is_none() {
            notes.push(
                "its outside address is in the source; point its clients at the one in `kubectl get services`".into(),
            );
        }
        if Service::of(service).spec().type_() == ServiceType::LoadBalancer
            && Service::of(service).spec().ports().iter().any(|one| one.port() == Some(80) || one.port() == Some(443))
        {
            notes.push("without an address pool, it takes port 80 or 443 from the ingress proxy; use an Ingress if you need both".into());
        }
        let mut workloads =
            pods::WORKLOADS.iter().flat_map(|kind| self.future.all(kind, Service::of(service).namespace()));
        if Service::of(service).spec().selector().is_object()
            && !workloads.any(|workload| pods::serves(workload, service))
        {
            notes.push("it selects no known pod in the target; import its workload, or check its selector".into());
        }
    }

    /// A controller is recognized by a role for its API group.
    fn custom_resource(&self, group: &str) -> Option<String> {
        let mut rules = self.future.of_kinds(&["ClusterRole", "Role"]).flat_map(|role| ClusterRole::of(role).rules());
        if group == GATEWAY_API || rules.any(|rule| Vec::from_iter(rule.api_groups()).contains(&group)) {
            return None;
        }
        Some(format!("no controller for {group} is known in the target; install it if this object needs one"))
    }

    fn of_kind(&self, object: &Value, notes: &mut Vec<String>) {
        let elsewhere = |what: &str, name: &str| format!("needs the {what} {name}; check that it runs in the target");
        match group_and_kind(object) {
            ("", "Service") => self.service(object, notes),
            ("", "PersistentVolumeClaim") => self.claim(object, notes),
            ("apps", "StatefulSet") => {
                object.items("spec.volumeClaimTemplates").iter().for_each(|claim| self.claim(claim, notes))
            }
            ("", "PersistentVolume") if PersistentVolume::of(object).spec().node_affinity().is_object() => {
                notes.extend(self.node_with("its node affinity", |node| {
                    pods::matches_terms(PersistentVolume::of(object).spec().node_affinity().required(), node)
                }));
            }
            ("networking.k8s.io", "NetworkPolicy") => self.policy(object, notes),
            ("networking.k8s.io", "Ingress") => {
                if let Some(reading) = crate::ingress::read(object, &self.future) {
                    notes.extend(reading.problems.into_iter().chain(reading.unresolved));
                }
                if class_of(object).is_none() {
                    notes.push("it has no class, so the target's default class serves it; set spec.ingressClassName to its class in the source".into());
                }
            }
            ("networking.k8s.io", "IngressClass")
                if IngressClass::of(object).spec().controller() != ingress_class::CONTROLLER =>
            {
                notes.push(elsewhere("controller", IngressClass::of(object).spec().controller()));
            }
            (GATEWAY_API, "GatewayClass")
                if GatewayClass::of(object).spec().controller_name() != GATEWAY_CONTROLLER =>
            {
                notes.push(elsewhere("controller", GatewayClass::of(object).spec().controller_name()));
            }
            ("storage.k8s.io", "StorageClass") => {
                let driver = StorageClass::of(object).provisioner();
                if driver != NO_PROVISIONER && !objects::volumes::is_built_in(driver) {
                    notes.push(elsewhere("provisioner", driver));
                }
            }
            ("storage.k8s.io", "CSIDriver") => notes.push(elsewhere("driver", Object::of(object).name())),
            ("node.k8s.io", "RuntimeClass") => {
                let handler = objects::features::Feature::Handler(RuntimeClass::of(object).handler().into());
                notes.extend(self.node_with(&handler.to_string(), |node| {
                    objects::kinds::node::has_capability(node, &handler.capability())
                }));
            }
            ("rbac.authorization.k8s.io", _) => {
                let people = RoleBinding::of(object)
                    .subjects()
                    .iter()
                    .filter(|one| one.kind() != "ServiceAccount" && !one.name().starts_with("system:"));
                notes.extend(
                    people.map(|one| format!("{} needs a login for the target; see `balsa kubeconfig`", one.name())),
                );
            }
            ("", "Secret") if Secret::of(object).type_() == "kubernetes.io/service-account-token" => {
                notes.push("it gets a new token; give that to the clients outside the cluster".into());
            }
            ("autoscaling", _)
                if HorizontalPodAutoscaler::of(object)
                    .spec()
                    .metrics()
                    .iter()
                    .any(|one| !one.type_().ends_with("Resource")) =>
            {
                notes.push(elsewhere("adapter", "of its custom or external metrics"));
            }
            (group, _) if !is_built_in(object) => notes.extend(self.custom_resource(group)),
            _ => {}
        }
    }

    fn notes(&self, object: &Value) -> Vec<String> {
        let mut notes = Vec::from_iter(referents(object).iter().filter_map(|reference| self.missing(reference)));
        for word in addresses::words(object) {
            let holder = self.report.addresses.holder(&word);
            notes.extend(holder.map(|holder| {
                format!("has {word}, which belongs to the source's {holder}; use a name, or the new address")
            }));
        }
        if let Some(spec) = pods::spec(object) {
            self.workload(object, spec, &mut notes);
        }
        self.of_kind(object, &mut notes);
        notes
    }
}

/// An object that depends on one that differs is not known to run unchanged either.
fn propagate(entries: &mut [Entry]) {
    let needs = Vec::from_iter(entries.iter().map(|entry| entry.object.as_ref().map(referents).unwrap_or_default()));
    loop {
        let differing =
            BTreeSet::from_iter(entries.iter().filter(|entry| entry.category == Category::Limited).map(Entry::subject));
        let mut has_changed = false;
        for (entry, needs) in entries.iter_mut().zip(&needs).filter(|(entry, _)| entry.category < Category::Limited) {
            for other in needs.iter().map(subject).filter(|other| differing.contains(other)) {
                entry.note(Category::Limited, format!("depends on {other}; see its notes"));
                has_changed = true;
            }
        }
        if !has_changed {
            return;
        }
    }
}

pub(crate) fn check(report: &mut Report, target: &Inventory) {
    let mut checker = Checker { future: target.clone(), report };
    for entry in report.entries.iter().filter(|entry| entry.action != Some(Action::KeepOwn)) {
        // A custom kind can have the name of a built-in one.
        let known = entry.object.iter().filter(|object| is_built_in(object) || group_and_kind(object).0 == GATEWAY_API);
        known.for_each(|object| checker.future.add(object.clone()));
    }
    let notes = |entry: &Entry| match &entry.object {
        Some(object) if entry.action != Some(Action::KeepOwn) => checker.notes(object),
        _ => Vec::new(),
    };
    let all = Vec::from_iter(report.entries.iter().map(notes));
    for (entry, notes) in report.entries.iter_mut().zip(all) {
        notes.into_iter().for_each(|note| entry.note(Category::Limited, note));
    }
    propagate(&mut report.entries);
}
