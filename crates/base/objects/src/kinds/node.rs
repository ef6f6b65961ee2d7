//! Node: rows, defaulting, validation.

use super::{age, net, or_none};
use crate::strategy::Strategy;
use crate::views::Node;
use crate::{FieldErrors, Quantity, Timestamp, Value, ValueExt, json, validate};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// The feature level of the worker that reports this `kubeletVersion`. Version 0.N has level N, but levels 1 to 4 all
/// reported 0.1. `None` for another program than Balsa.
pub fn feature_level_of(kubelet_version: &str) -> Option<u32> {
    let (_, version) = kubelet_version.split_once("+balsa-")?;
    let Some(rest) = version.strip_prefix("0.") else { return Some(u32::MAX) };
    rest.split_once('.')?.0.parse().ok()
}

/// The annotation that lists a node's addresses with their prefix lengths, separated by commas.
pub const LINKS: &str = "balsa.dev/links";
/// The ports on which programs of the host listen, such as `22/TCP,53/UDP`.
pub const HOST_PORTS: &str = "balsa.dev/host-ports";
/// The reason of a `DiskPressure` condition that does not keep pods away, because the worker stops the writers itself.
pub const CLAIMS_FILL_DISK: &str = "VolumesFillDisk";
/// The annotation that lists what a node's worker can do, separated by commas.
pub const CAPABILITIES: &str = "balsa.dev/capabilities";
/// The worker reads the feed of cluster-wide objects.
pub const CAPABILITY_FEED: &str = "feed";
/// A simulated worker, which routes no packets.
pub const CAPABILITY_DETACHED: &str = "detached";
/// On a Node: the start of its worker that it tells of (`Hello.boot_id`).
pub const BOOT_ID: &str = "balsa.dev/boot-id";
/// The step of a CA rotation that the worker has reached. It is absent before the first rotation.
pub const TRUST_STEP: &str = "balsa.dev/trust-step";
/// A condition that is present while the container runtime does not respond.
pub const RUNTIME_UNAVAILABLE: &str = "RuntimeUnavailable";
/// Every supported worker has these, but masters of feature level 6 still look for their names.
pub const CAPABILITIES_OF_LEVEL_6: [&str; 7] =
    ["pod-features-2", "tokens", "shared-objects", "volume-jobs", "encryption", "settling", "ca-rotation"];
/// The worker programs Services and serves DNS.
pub const CAPABILITY_NETWORK: &str = "network";
pub const CAPABILITY_NETWORK_POLICY: &str = "network-policy";
pub const CAPABILITY_INGRESS: &str = "ingress";
/// The same as `CAPABILITY_INGRESS`. Only masters of feature level 6 look for it.
pub const CAPABILITY_ROUTES: &str = "routes-2";
/// The worker mounts persistent volumes, and creates and deletes local ones.
pub const CAPABILITY_VOLUMES: &str = "volumes";
/// The worker mounts CSI and `sized` volumes, and runs volume jobs.
pub const CAPABILITY_VOLUME_DRIVERS: &str = "volume-drivers";
/// The worker has a guard that kills a pod whose lease has expired.
pub const CAPABILITY_FENCING: &str = "fencing";
/// The worker pulls and describes an image for `Observe.TryPod`.
pub const CAPABILITY_IMAGE_CHECKS: &str = "image-checks";
/// A cloud controller manager initializes the Node, and owns its addresses.
pub const CAPABILITY_CLOUD: &str = "external-cloud-provider";
/// On such a Node: the addresses that its worker has reported.
pub const PROVIDED_ADDRESSES: &str = "alpha.kubernetes.io/provided-node-ip";

/// The label that gives a node a longer timeout than `DEFAULT_TIMEOUT_MS`.
pub const TIMEOUT: &str = "balsa.dev/node-timeout";
pub const DEFAULT_TIMEOUT_MS: i64 = 4_000;

/// Parses the value of the label `TIMEOUT`.
pub fn timeout_ms(text: &str) -> Result<i64, &'static str> {
    let parsed = crate::time::parse_duration_ms(text).filter(|ms| (DEFAULT_TIMEOUT_MS..=300_000).contains(ms));
    parsed.ok_or("must be a duration from 4s to 5m, such as 60s")
}

pub const STRATEGY: Strategy = Strategy {
    // The node controller removes this taint when the node is ready.
    prepare_create: |node| {
        let (key, mut taints) = ("node.kubernetes.io/not-ready", node.items("spec.taints").to_vec());
        let is_it = |taint: &Value| taint.text("key") == key && taint.text("effect") == "NoSchedule";
        if condition(node, "Ready") != "True" && !taints.iter().any(is_it) {
            taints.push(json!({"key": key, "effect": "NoSchedule"}));
            node.set("spec.taints", taints);
        }
    },
    prepare_update: |node, _, _| default_allocatable(node),
    creates_status: true,
    ..Strategy::DEFAULT
};

/// What is asked of a node with every change of one of its pods. It is parsed once for each revision.
pub struct Summary {
    /// The status of the `Ready` condition.
    pub ready: String,
    /// Empty if no worker has registered as this node.
    pub boot_id: String,
    capabilities: String,
    pub no_execute: Vec<Value>,
    pub is_cordoned: bool,
    pub is_out_of_service: bool,
    /// See `settling::SETTLED_EPOCH`.
    pub settled_epoch: u64,
    /// The node is ready, and has none of the conditions and taints that the node controller acts on.
    pub is_untroubled: bool,
}

impl Summary {
    pub fn of(record: &crate::Record) -> std::sync::Arc<Summary> {
        record.derived(|| {
            let node = record.value();
            let (taints, annotation) =
                (node.items("spec.taints"), |key| node.annotation(key).unwrap_or("").to_string());
            let no_execute: Vec<Value> =
                taints.iter().filter(|taint| taint.text("effect") == "NoExecute").cloned().collect();
            let is_untroubled = condition(&node, "Ready") == "True"
                && node
                    .items("status.conditions")
                    .iter()
                    .all(|one| one.text("type") == "Ready" || one.text("status") != "True")
                && taints.iter().all(|taint| !taint.text("key").starts_with("node.kubernetes.io/"))
                && no_execute.is_empty()
                && node.at("spec.unschedulable") != true;
            Summary {
                ready: condition(&node, "Ready").into(),
                boot_id: annotation(BOOT_ID),
                capabilities: annotation(CAPABILITIES),
                no_execute,
                is_cordoned: node.at("spec.unschedulable") == true,
                is_out_of_service: taints.iter().any(|taint| taint.text("key") == "node.kubernetes.io/out-of-service"),
                settled_epoch: annotation(crate::settling::SETTLED_EPOCH).parse().unwrap_or(0),
                is_untroubled,
            }
        })
    }

    pub fn has_capability(&self, capability: &str) -> bool {
        self.capabilities.split(',').any(|listed| listed == capability)
    }
}

pub fn has_capability(node: &Value, capability: &str) -> bool {
    node.annotation(CAPABILITIES).is_some_and(|list| list.split(',').any(|listed| listed == capability))
}

/// The first address of each pod subnet, which no pod gets.
pub fn tunnel_addresses(node: &Value) -> Vec<IpAddr> {
    let subnets = Node::of(node).spec().pod_cidrs();
    subnets.iter().filter_map(|subnet| Some(subnet.parse::<ipnet::IpNet>().ok()?.network())).collect()
}

/// The `InternalIP` addresses of a node, without its tunnel addresses.
pub fn internal_addresses(node: &Value) -> Vec<IpAddr> {
    // A cloud controller manager can replace the addresses in the status.
    if let Some(provided) = node.annotation(PROVIDED_ADDRESSES)
        && has_capability(node, CAPABILITY_CLOUD)
    {
        return provided.split(',').filter_map(|address| address.parse().ok()).collect();
    }
    let internal = node.items("status.addresses").iter().filter(|address| address.text("type") == "InternalIP");
    let inner = tunnel_addresses(node);
    internal
        .filter_map(|address| address.text("address").parse().ok())
        .filter(|address| !inner.contains(address))
        .collect()
}

/// The `ExternalIP` addresses of a node.
pub fn external_addresses(node: &Value) -> Vec<IpAddr> {
    let external = Node::of(node).status().addresses().iter().filter(|address| address.type_() == "ExternalIP");
    external.filter_map(|address| address.address().parse().ok()).collect()
}

/// The status of the condition of type `ty` of any object: `True`, `False`, `Unknown` or `""`.
pub fn condition<'a>(object: &'a Value, ty: &str) -> &'a str {
    crate::views::Conditions::of(object.at("status.conditions")).find(ty).status().as_str()
}

pub fn row(node: &Value, now: Timestamp) -> Vec<Value> {
    let mut status = match condition(node, "Ready") {
        "True" => "Ready".to_string(),
        "" => "Unknown".to_string(),
        _ => "NotReady".to_string(),
    };
    if node.at("spec.unschedulable") == true {
        status.push_str(",SchedulingDisabled");
    }
    let mut roles = BTreeSet::new();
    for (key, value) in node.at("metadata.labels").as_object().into_iter().flatten() {
        match key.strip_prefix("node-role.kubernetes.io/") {
            Some(role) if !role.is_empty() => roles.insert(role.to_string()),
            _ if key == "kubernetes.io/role" => roles.insert(value.as_str().unwrap_or("").to_string()),
            _ => false,
        };
    }
    let address = |ty: &str| {
        let addresses = node.items("status.addresses");
        or_none(addresses.iter().find(|a| a.text("type") == ty).map_or("", |a| a.text("address")))
    };
    let info = |field: &str| match node.text(&format!("status.nodeInfo.{field}")) {
        "" => Value::from("<unknown>"),
        text => text.into(),
    };
    vec![
        status.into(),
        or_none(&roles.into_iter().collect::<Vec<_>>().join(",")),
        age(node, now),
        node.text("status.nodeInfo.kubeletVersion").into(),
        address("InternalIP"),
        address("ExternalIP"),
        info("osImage"),
        info("kernelVersion"),
        info("containerRuntimeVersion"),
    ]
}

pub fn default(node: &mut Value) {
    // `podCIDR` is the first of `podCIDRs`, and takes precedence.
    match (node.at("spec.podCIDR").clone(), node.items("spec.podCIDRs").first().cloned()) {
        (Value::Null, Some(first)) => node.set("spec.podCIDR", first),
        (Value::Null, None) => {}
        (cidr, first) if first.as_ref() != Some(&cidr) => node.set("spec.podCIDRs", json!([cidr])),
        _ => {}
    }
    default_allocatable(node);
}

fn default_allocatable(node: &mut Value) {
    let capacity = node.at("status.capacity").clone();
    if !capacity.is_null() {
        node.default_to("status.allocatable", capacity);
    }
}

fn taints(node: &Value, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for (i, taint) in node.items("spec.taints").iter().enumerate() {
        let path = format!("spec.taints[{i}]");
        validate::qualified_name(taint.text("key"), &format!("{path}.key"), errors);
        validate::label_value(taint.at("value"), &format!("{path}.value"), errors);
        if taint.text("effect").is_empty() {
            errors.required(format!("{path}.effect"), "");
        } else {
            validate::one_of(taint, &path, "effect", EFFECTS, errors);
        }
        if !seen.insert((taint.text("key"), taint.text("effect"))) {
            errors.duplicate(path, &json!({"key": taint.text("key"), "effect": taint.text("effect")}));
        }
    }
}

fn pod_cidrs(node: &Value, errors: &mut FieldErrors) {
    let cidrs = node.items("spec.podCIDRs");
    let mut families = Vec::new();
    for (i, cidr) in cidrs.iter().enumerate() {
        match cidr.as_str().and_then(|text| text.parse::<ipnet::IpNet>().ok()) {
            Some(network) => families.push(network.addr().is_ipv4()),
            None => {
                let why = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
                errors.invalid(format!("spec.podCIDRs[{i}]"), cidr, why);
            }
        }
    }
    if cidrs.len() > 2 || matches!(families.as_slice(), [a, b] if a == b) {
        let why = "may specify no more than one CIDR for each IP family";
        errors.invalid("spec.podCIDRs", node.at("spec.podCIDRs"), why);
    }
}

pub(crate) fn warn(node: &Value) -> Vec<String> {
    net::ambiguous_cidrs(Node::of(node).spec().pod_cidrs(), "spec.podCIDRs")
}

pub fn validate(node: &Value, errors: &mut FieldErrors) {
    if let Some(text) = node.label(TIMEOUT)
        && let Err(why) = timeout_ms(text)
    {
        errors.invalid(format!("metadata.labels[{TIMEOUT}]"), &json!(text), why);
    }
    taints(node, errors);
    pod_cidrs(node, errors);
    validate_status(node, &Value::Null, errors);
}

pub fn validate_status(node: &Value, _: &Value, errors: &mut FieldErrors) {
    for list in ["capacity", "allocatable"] {
        for (resource, value) in node.at("status").at(list).as_object().into_iter().flatten() {
            let at = format!("status.{list}[{resource}]");
            validate::qualified_name(resource, &at, errors);
            match value.as_str().and_then(Quantity::parse) {
                Some(amount) if amount.is_negative() => errors.invalid(at, value, "must be greater than or equal to 0"),
                Some(amount) if resource == "pods" && !amount.is_whole() => {
                    errors.invalid(at, value, "must be an integer")
                }
                _ => {}
            }
        }
    }
    let mut seen = BTreeSet::new();
    for (i, address) in node.items("status.addresses").iter().enumerate() {
        if !seen.insert((address.text("type"), address.text("address"))) {
            errors.duplicate(format!("status.addresses[{i}]"), address);
        }
    }
}

pub fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    for (field, text) in [("spec.podCIDRs", "podCIDR"), ("spec.podCIDR", "podCIDR"), ("spec.providerID", "providerID")]
    {
        if !old.at(field).is_null() && new.at(field) != old.at(field) {
            errors.forbidden(field, &format!("node updates may not change {text} except from \"\" to valid"));
        }
    }
    for field in ["configSource", "externalID"] {
        if new.at("spec").at(field) != old.at("spec").at(field) {
            let why = "node updates may only change labels, taints, or capacity";
            errors.forbidden(format!("spec.{field}"), why);
        }
    }
}

/// Whether a label is one that a worker may not set on its own Node.
pub fn is_restricted_label(key: &str) -> bool {
    let Some((prefix, _)) = key.split_once('/') else { return false };
    prefix == "node-restriction.kubernetes.io" || prefix.ends_with(".node-restriction.kubernetes.io")
}
