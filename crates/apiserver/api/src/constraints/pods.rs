//! Rules for pods, workloads and their statuses.

use super::rule::{Check::*, Format::*, *};
use objects::Value;
use std::collections::BTreeSet;
use std::path::Path;

pub(super) const RULES: &[Rule] = &[
    reject("core.ConfigMapEnvSource", "name", Is(Subdomain)),
    reject("core.ConfigMapKeySelector", "name", Is(Subdomain)),
    reject("core.SecretEnvSource", "name", Is(Subdomain)),
    reject("core.SecretKeySelector", "name", Is(Subdomain)),
    reject("core.CSIVolumeSource", "driver", Is(Driver)),
    reject("core.CSIVolumeSource", "nodePublishSecretRef", Needs(names_its_secret, "must have a name")),
    tolerate("core.CSIVolumeSource", "nodePublishSecretRef", Is(Subdomain)),
    tolerate("core.PodSpec", "shareProcessNamespace", Needs(has_one_process_namespace, "has no effect with hostPID")),
    reject("core.PodDNSConfig", "searches", Needs(has_domains, "must be DNS subdomains")),
    tolerate("core.PodDNSConfig", "searches", Needs(has_no_capitals, "must be in lower case")),
    tolerate("core.Container", "volumeDevices", UniqueBy("name")),
    tolerate("autoscaling2.MetricIdentifier", "name", Is(PathSegment)),
    reject("core.PodDNSConfigOption", "name", Required),
    reject("core.PodSecurityContext", "sysctls", UniqueBy("name")),
    reject("core.Sysctl", "name", Holds(is_sysctl, "must be a kernel parameter, such as net.core.somaxconn")),
    reject("core.PodSpec", "volumes", Needs(claims_its_devices, "a volume in volumeDevices must be a claim")),
    tolerate("core.PodOS", "name", Required),
    tolerate("core.PodSpec", "hostnameOverride runtimeClassName", Is(NotEmpty)),
    tolerate("core.ResourceFieldSelector", "divisor", Needs(is_unit, "must be one unit, such as 1, 1m or 1Mi")),
    warn("core.ContainerPort", "hostIP", Needs(|port| port["hostPort"].is_number(), "is ignored without hostPort")),
    tolerate("batch.JobSpec", "completionMode", Needs(has_completions_if_indexed, "Indexed needs `completions`")),
    warn("core.ConfigMapVolumeSource", "items", UniqueBy("path")),
    warn("core.SecretVolumeSource", "items", UniqueBy("path")),
    warn("core.DownwardAPIVolumeSource", "items", UniqueBy("path")),
    warn("core.ProjectedVolumeSource", "sources", Needs(has_no_empty_source, "has an empty source")),
    warn("core.ProjectedVolumeSource", "sources", Needs(has_distinct_tokens, "has two tokens at one path")),
    tolerate("core.ProjectedVolumeSource", "sources", Needs(has_distinct_files, "has two files at one path")),
    reject("core.PodStatus", "podIP", Is(Ip)),
    reject("core.PodStatus", "nominatedNodeName", Is(Subdomain)),
    reject("core.PodStatus", "observedGeneration", Is(NonNegative)),
    reject("core.PodStatus", "podIPs hostIPs", UniqueBy("ip")),
    tolerate("core.PodStatus", "hostIPs", Needs(|of| of["hostIPs"][0]["ip"] == of["hostIP"], "must start with hostIP")),
    reject("core.PodIP", "ip", Required),
    reject("core.PodIP", "ip", Is(Ip)),
    reject("core.HostIP", "ip", Required),
    reject("core.HostIP", "ip", Is(Ip)),
    reject("core.PodCondition", "type", Required),
    tolerate("core.PodCondition", "type", Is(Qualified)),
    reject("core.PodCondition", "observedGeneration", Is(NonNegative)),
    reject("core.LinuxContainerUser", "uid gid supplementalGroups", Is(Id)),
    reject("apps.ControllerRevision", "data", Needs(|revision| revision["data"].is_object(), "must be an object")),
    reject("apps.DaemonSetStatus", "currentNumberScheduled desiredNumberScheduled numberMisscheduled", Is(NonNegative)),
    reject("apps.DaemonSetStatus", "updatedNumberScheduled numberReady numberAvailable", Is(NonNegative)),
    reject("apps.DaemonSetStatus", "numberUnavailable observedGeneration collisionCount", Is(NonNegative)),
    reject("apps.DeploymentStatus", "terminatingReplicas unavailableReplicas collisionCount", Is(NonNegative)),
    reject("apps.ReplicaSetStatus", "terminatingReplicas", Is(NonNegative)),
    reject("apps.StatefulSetStatus", "replicas readyReplicas currentReplicas updatedReplicas", Is(NonNegative)),
    reject("apps.StatefulSetStatus", "availableReplicas observedGeneration collisionCount", Is(NonNegative)),
    tolerate("apps.StatefulSetStatus", "replicas", Holds(counts_all, "must not be less than the other counts")),
    tolerate("apps.StatefulSetStatus", "availableReplicas", AT_MOST_READY),
    tolerate("apps.DeploymentStatus", "availableReplicas", AT_MOST_READY),
    tolerate("apps.ReplicaSetStatus", "availableReplicas", AT_MOST_READY),
    tolerate("core.ReplicationControllerStatus", "availableReplicas", AT_MOST_READY),
    reject("batch.JobStatus", "active succeeded failed ready terminating", Is(NonNegative)),
    reject("batch.JobStatus", "completedIndexes", Needs(|status| is_indexes(&status["completedIndexes"]), INDEXES)),
    reject("batch.JobStatus", "failedIndexes", Needs(|status| is_indexes(&status["failedIndexes"]), INDEXES)),
    reject(
        "policy.PodDisruptionBudget",
        "metadata",
        Needs(has_usable_name, "name must be at most 253 printable bytes"),
    ),
    reject("policy.PodDisruptionBudgetStatus", "currentHealthy desiredHealthy", Is(NonNegative)),
    reject("policy.PodDisruptionBudgetStatus", "disruptionsAllowed expectedPods", Is(NonNegative)),
    reject("autoscaling2.HorizontalPodAutoscalerStatus", "currentReplicas desiredReplicas", Is(NonNegative)),
    reject("autoscaling2.ContainerResourceMetricSource", "container", Is(Label)),
    reject("autoscaling2.ContainerResourceMetricSource", "name", Is(Resource)),
    reject(
        "autoscaling2.HorizontalPodAutoscalerSpec",
        "scaleTargetRef",
        Needs(|spec| is_reference(&spec["scaleTargetRef"]), REFERENCE),
    ),
    reject(
        "autoscaling2.ObjectMetricSource",
        "describedObject",
        Needs(|metric| is_reference(&metric["describedObject"]), REFERENCE),
    ),
    tolerate("autoscaling2.HorizontalPodAutoscalerSpec", "scaleTargetRef", Needs(has_group, "must have an API group")),
    tolerate("batch.JobSpec", "parallelism", Needs(has_bounded_parallelism, "must be at most 100000")),
    warn("core.ConfigMapVolumeSource", "items", NO_NESTED_FILES),
    warn("core.SecretVolumeSource", "items", NO_NESTED_FILES),
    warn("core.DownwardAPIVolumeSource", "items", NO_NESTED_FILES),
    warn("core.ProjectedVolumeSource", "sources", NO_NESTED_FILES),
    reject("core.PodSpec", "securityContext", Needs(spares_the_host, HOST_SYSCTLS)),
    tolerate("core.AppArmorProfile", "localhostProfile", Needs(names_a_profile, "must be a name, with type Localhost")),
    tolerate("core.SeccompProfile", "localhostProfile", Needs(|of| of["type"] == "Localhost", "needs type Localhost")),
    tolerate(
        "core.PersistentVolumeClaimTemplate",
        "metadata",
        Needs(only_labels, "can have labels and annotations only"),
    ),
    tolerate("core.PodSpec", "hostUsers", Needs(can_use_its_devices, "must not be false in a pod with volumeDevices")),
    tolerate("core.NodeSelectorTerm", "matchFields", Needs(names_nodes, "values must be names of nodes")),
    tolerate("batch.JobSpec", "managedBy", Needs(has_manager, "must be a domain and a path, such as example.com/a")),
];

const INDEXES: &str = "must be a list of indexes, such as 1,3-5";
const REFERENCE: &str = "kind and name may not be '.' or '..', or contain '/' or '%'";
const NO_NESTED_FILES: Check = Needs(has_no_nested_files, "uses one path for a file and for a directory");
const HOST_SYSCTLS: &str = "sysctls must not be of a namespace that hostNetwork or hostIPC shares with the node";
const AT_MOST_READY: Check = Needs(
    |status| number(&status["availableReplicas"]) <= number(&status["readyReplicas"]),
    "must not be greater than readyReplicas",
);

fn names_its_secret(volume: &Value) -> bool {
    volume["nodePublishSecretRef"]["name"].is_string()
}

fn has_one_process_namespace(spec: &Value) -> bool {
    spec["shareProcessNamespace"] != true || spec["hostPID"] != true
}

fn devices(spec: &Value) -> impl Iterator<Item = &Value> {
    let containers = ["containers", "initContainers", "ephemeralContainers"].iter().flat_map(|list| items(&spec[list]));
    containers.flat_map(|container| items(&container["volumeDevices"]))
}

fn can_use_its_devices(spec: &Value) -> bool {
    spec["hostUsers"] == true || devices(spec).next().is_none()
}

fn claims_its_devices(spec: &Value) -> bool {
    let devices = BTreeSet::from_iter(devices(spec).map(|device| text(&device["name"])));
    let is_claim = |volume: &Value| volume["persistentVolumeClaim"].is_object() || volume["ephemeral"].is_object();
    items(&spec["volumes"]).iter().all(|volume| !devices.contains(text(&volume["name"])) || is_claim(volume))
}

/// They are written into `resolv.conf`.
fn has_domains(config: &Value) -> bool {
    let is_domain = |name: &str| {
        name == "." || objects::validate::is_dns_subdomain(&name.trim_end_matches('.').replace('_', "a").to_lowercase())
    };
    items(&config["searches"]).iter().map(text).all(is_domain)
}

fn has_no_capitals(config: &Value) -> bool {
    !items(&config["searches"]).iter().any(|name| text(name).contains(char::is_uppercase))
}

fn is_sysctl(sysctl: &Value) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_part = |part: &str| {
        part.starts_with(is_plain) && part.ends_with(is_plain) && part.chars().all(|c| is_plain(c) || "-_".contains(c))
    };
    let name = text(&sysctl["name"]);
    name.len() <= 253 && name.split(['.', '/']).all(is_part)
}

fn is_unit(selector: &Value) -> bool {
    let is_cpu = text(&selector["resource"]).ends_with(".cpu");
    match text(&selector["divisor"]) {
        "0" | "1" => true,
        "1m" => is_cpu,
        divisor => !is_cpu && ["1k", "1K", "1M", "1G", "1T", "1P", "1E"].contains(&divisor.trim_end_matches('i')),
    }
}

fn has_no_empty_source(volume: &Value) -> bool {
    items(&volume["sources"]).iter().filter_map(Value::as_object).all(|source| !source.is_empty())
}

fn has_distinct_tokens(volume: &Value) -> bool {
    repeated(items(&volume["sources"]).iter().filter_map(|source| source["serviceAccountToken"].get("path"))).is_none()
}

fn has_distinct_files(volume: &Value) -> bool {
    let sources = items(&volume["sources"]).iter().filter_map(Value::as_object).flat_map(|source| source.values());
    repeated(sources.flat_map(|source| items(&source["items"])).map(|file| &file["path"])).is_none()
}

fn counts_all(status: &Value) -> bool {
    ["readyReplicas", "currentReplicas", "updatedReplicas"]
        .iter()
        .all(|count| number(&status[count]) <= number(&status["replicas"]))
}

fn is_indexes(value: &Value) -> bool {
    text(value).bytes().all(|byte| byte.is_ascii_digit() || b",-".contains(&byte))
}

/// The kind and the name become parts of a URL.
fn is_reference(reference: &Value) -> bool {
    ["kind", "name"].iter().filter_map(|field| reference.get(field)).all(|part| PathSegment.problem(part).is_none())
}

fn has_group(spec: &Value) -> bool {
    let target = &spec["scaleTargetRef"];
    target["kind"] == "ReplicationController" || text(&target["apiVersion"]).find('/') > Some(0)
}

/// An administrator must be able to delete, by its name, a budget that blocks a drain.
fn has_usable_name(budget: &Value) -> bool {
    let name = text(&budget["metadata"]["name"]);
    name.len() <= 253 && !name.contains(char::is_control)
}

fn has_bounded_parallelism(job: &Value) -> bool {
    job["completionMode"] != "Indexed" || number(&job["parallelism"]) <= 100_000
}

fn has_completions_if_indexed(job: &Value) -> bool {
    job["completionMode"] != "Indexed" || !job["completions"].is_null()
}

fn has_no_nested_files(volume: &Value) -> bool {
    let sources = items(&volume["sources"]).iter().filter_map(Value::as_object).flat_map(|source| source.values());
    let files = sources.chain([volume]).flat_map(|source| items(&source["items"]).iter().chain([source]));
    let paths = files.filter_map(|file| file["path"].as_str());
    if !paths.clone().any(|path| path.contains('/')) {
        return true;
    }
    // A path sorts directly before those below it.
    let paths = BTreeSet::from_iter(paths.map(Path::new));
    !paths.iter().zip(paths.iter().skip(1)).any(|(path, next)| next.starts_with(path))
}

fn spares_the_host(spec: &Value) -> bool {
    items(&spec["securityContext"]["sysctls"]).iter().all(|sysctl| {
        let name = text(&sysctl["name"]).replace('/', ".");
        let is_ipc =
            ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."].iter().any(|start| name.starts_with(start));
        !((is_ipc && spec["hostIPC"] == true) || (name.starts_with("net.") && spec["hostNetwork"] == true))
    })
}

fn names_a_profile(profile: &Value) -> bool {
    let name = text(&profile["localhostProfile"]);
    profile["type"] == "Localhost" && (1..4_096).contains(&name.len()) && name.trim() == name
}

fn only_labels(template: &Value) -> bool {
    entries(&template["metadata"]).all(|(field, _)| field == "labels" || field == "annotations")
}

fn names_nodes(term: &Value) -> bool {
    items(&term["matchFields"])
        .iter()
        .flat_map(|one| items(&one["values"]))
        .all(|name| Subdomain.problem(name).is_none())
}

fn has_manager(job: &Value) -> bool {
    let (domain, path) = text(&job["managedBy"]).split_once('/').unwrap_or_default();
    let is_path = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c));
    objects::validate::is_dns_subdomain(domain) && is_path && !path.is_empty()
}
