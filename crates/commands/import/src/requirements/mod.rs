//! An object runs unchanged only if all that it depends on is known to exist, and to act the same, in the target. Pure.

pub(crate) mod addresses;
pub(crate) mod references;
#[cfg(test)]
mod tests;

use crate::classify::{group_and_kind, is_built_in};
use crate::ingress::policies;
use crate::inventory::Inventory;
use crate::pods;
use crate::report::{Action, Category, Entry, Report};
use objects::kinds::ingress_class::{self, class_of};
use objects::kinds::net::texts;
use objects::storage::{DEFAULT_CLASS, NO_PROVISIONER};
use objects::views::Pod;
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

    fn nodes(&self, spec: &Value, notes: &mut Vec<String>) {
        let plain = json!({"metadata": {"labels": {"kubernetes.io/os": "linux"}}});
        if !pods::may_run_on(spec, &plain) {
            notes.extend(self.node_with("the name or the labels that it selects", |node| pods::may_run_on(spec, node)));
        }
        let spread = spec
            .items("topologySpreadConstraints")
            .iter()
            .filter(|one| one.text("whenUnsatisfiable") == "DoNotSchedule");
        let terms = spread.chain(spec.items("affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution"));
        for key in terms.map(|term| term.text("topologyKey")).filter(|key| *key != pods::HOSTNAME) {
            notes.extend(self.node_with(&format!("the label {key}"), |node| node.label(key).is_some()));
        }
        let limits =
            pods::containers(spec).filter_map(|one| one.at("resources.limits").as_object()).flat_map(|all| all.keys());
        for name in limits.filter(|name| name.contains('/') || name.starts_with("hugepages-")) {
            notes.extend(
                self.node_with(&format!("the resource {name}"), |node| {
                    node.at("status.allocatable").get(name).is_some()
                }),
            );
        }
        for feature in objects::features::of_spec(Pod::of(&json!({"spec": spec}))) {
            notes.extend(self.node_with(&feature.to_string(), |node| {
                objects::kinds::node::has_capability(node, &feature.capability())
            }));
        }
    }

    fn workload(&self, object: &Value, spec: &Value, notes: &mut Vec<String>) {
        self.nodes(spec, notes);
        for container in pods::containers(spec) {
            let image = container.text("image");
            if container.text("imagePullPolicy") == "Never"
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
        let has_host_ports =
            pods::containers(spec).flat_map(|one| one.items("ports")).any(|port| port.at("hostPort").is_number());
        if has_host_ports || spec.at("hostNetwork") == true {
            notes.push(
                "uses its node's address, which changes; update its clients, and check that its ports are free".into(),
            );
        }
        if pods::containers(spec).chain([spec]).any(|one| {
            ["seccompProfile", "appArmorProfile"]
                .iter()
                .any(|key| one.at("securityContext").at(key).text("type") == "Localhost")
        }) {
            notes.push("needs a security profile of its host; install it on the target's nodes".into());
        }
        if !["", "default-scheduler"].contains(&spec.text("schedulerName")) {
            notes.push(format!("needs the scheduler {}; run it in the target", spec.text("schedulerName")));
        }
        let mut volumes =
            self.report.volumes.iter().filter(|volume| volume.namespace == object.text("metadata.namespace"));
        if volumes.any(|volume| !pods::claims_beside(object, &volume.claim).is_empty()) {
            notes.push("its data stays behind; pass --stopped, run the commands below, and then `balsa start`".into());
        }
    }

    fn claim(&self, claim: &Value, notes: &mut Vec<String>) {
        if !claim.text("spec.volumeName").is_empty() {
            return;
        }
        let class = match claim.at("spec.storageClassName").as_str() {
            Some(name) => self.future.get("StorageClass", "", name),
            None => self.future.all("StorageClass", "").find(|class| class.annotation(DEFAULT_CLASS) == Some("true")),
        };
        let is_shared = texts(claim, "spec.accessModes").iter().any(|mode| mode.ends_with("Many"));
        match class {
            Some(class) if is_shared && objects::volumes::is_built_in(class.text("provisioner")) => {
                notes.push(
                    "its class has volumes for one node only; use ReadWriteOnce, or a class with shared storage".into(),
                );
            }
            None if claim.at("spec.storageClassName").is_null() && self.future.knows("StorageClass", "") => {
                notes.push("the target has no default StorageClass; mark one".into());
            }
            _ => {}
        }
    }

    fn policy(&self, policy: &Value, notes: &mut Vec<String>) {
        let (own, (key, value)) = (policy.text("metadata.namespace"), netplan::PROXY_LABEL);
        let [dns, proxy] =
            [json!({"k8s-app": "kube-dns"}), json!({key: value})].map(|labels| policies::pod("kube-system", labels));
        for (rules, field, built_in) in [("spec.ingress", "from", &proxy), ("spec.egress", "to", &dns)] {
            for peers in policy.items(rules).iter().map(|rule| rule.items(field)) {
                let admits_proxy = peers.contains(&policies::proxy_peer());
                if admits_proxy && !self.future.all_workers_have(netplan::PROXY_PEER_CAPABILITY) {
                    notes.push("it cannot admit the ingress proxies of older workers; upgrade them".into());
                }
                for peer in peers {
                    let replaced = if admits_proxy { self.report.controller_pods.as_slice() } else { &[] };
                    let mut workloads = self.future.of_kinds(&pods::WORKLOADS).chain([built_in]).chain(replaced);
                    if let Some(cidr) = peer.at("ipBlock.cidr").as_str() {
                        if !cidr.ends_with("/0") || !peer.items("ipBlock.except").is_empty() {
                            notes.push(format!(
                                "nodes, pods and Services get other addresses; check the ipBlock {cidr}"
                            ));
                        }
                    } else if !workloads.any(|workload| policies::selects(peer, own, workload, &self.future)) {
                        notes.push(format!("the peer {peer} selects no known pod in the target; check its labels"));
                    }
                }
            }
        }
    }

    fn service(&self, service: &Value, notes: &mut Vec<String>) {
        let is_exposed = ["LoadBalancer", "NodePort"].contains(&service.text("spec.type"))
            || !service.items("spec.externalIPs").is_empty();
        if is_exposed && self.report.project_namespace.is_none() {
            notes.push(
                "its outside address is in the source; point its clients at the one in `kubectl get services`".into(),
            );
        }
        if service.text("spec.type") == "LoadBalancer"
            && service.items("spec.ports").iter().any(|one| one.at("port") == 80 || one.at("port") == 443)
        {
            notes.push("without an address pool, it takes port 80 or 443 from the ingress proxy; use an Ingress if you need both".into());
        }
        let mut workloads =
            pods::WORKLOADS.iter().flat_map(|kind| self.future.all(kind, service.text("metadata.namespace")));
        if service.at("spec.selector").is_object() && !workloads.any(|workload| pods::serves(workload, service)) {
            notes.push("it selects no known pod in the target; import its workload, or check its selector".into());
        }
    }

    /// A controller is recognized by a role for its API group.
    fn custom_resource(&self, group: &str) -> Option<String> {
        let mut rules = self.future.of_kinds(&["ClusterRole", "Role"]).flat_map(|role| role.items("rules"));
        if group == GATEWAY_API || rules.any(|rule| texts(rule, "apiGroups").contains(&group)) {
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
            ("", "PersistentVolume") if object.at("spec.nodeAffinity").is_object() => {
                notes.extend(self.node_with("its node affinity", |node| {
                    pods::matches_terms(object.at("spec.nodeAffinity.required"), node)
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
            ("networking.k8s.io", "IngressClass") if object.text("spec.controller") != ingress_class::CONTROLLER => {
                notes.push(elsewhere("controller", object.text("spec.controller")));
            }
            (GATEWAY_API, "GatewayClass") if object.text("spec.controllerName") != GATEWAY_CONTROLLER => {
                notes.push(elsewhere("controller", object.text("spec.controllerName")));
            }
            ("storage.k8s.io", "StorageClass") => {
                let driver = object.text("provisioner");
                if driver != NO_PROVISIONER && !objects::volumes::is_built_in(driver) {
                    notes.push(elsewhere("provisioner", driver));
                }
            }
            ("storage.k8s.io", "CSIDriver") => notes.push(elsewhere("driver", object.text("metadata.name"))),
            ("node.k8s.io", "RuntimeClass") => {
                let handler = objects::features::Feature::Handler(object.text("handler").into());
                notes.extend(self.node_with(&handler.to_string(), |node| {
                    objects::kinds::node::has_capability(node, &handler.capability())
                }));
            }
            ("rbac.authorization.k8s.io", _) => {
                let people = object
                    .items("subjects")
                    .iter()
                    .filter(|one| one.text("kind") != "ServiceAccount" && !one.text("name").starts_with("system:"));
                notes.extend(
                    people.map(|one| {
                        format!("{} needs a login for the target; see `balsa kubeconfig`", one.text("name"))
                    }),
                );
            }
            ("", "Secret") if object.text("type") == "kubernetes.io/service-account-token" => {
                notes.push("it gets a new token; give that to the clients outside the cluster".into());
            }
            ("autoscaling", _)
                if object.items("spec.metrics").iter().any(|one| !one.text("type").ends_with("Resource")) =>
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
