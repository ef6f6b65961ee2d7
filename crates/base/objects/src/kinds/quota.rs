//! ResourceQuota, and what an object counts towards one.
//!
//! Rules: kubernetes.io/docs/concepts/policy/resource-quotas.

use super::age;
use crate::needs::{self, Resources, amounts_in};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::resources::PodResources;
use crate::selector::from_expression;
use crate::strategy::Tier;
use crate::views::{
    Amount, Entries, FromJson, Json, PersistentVolumeClaim, Pod, PodAffinityTerm, PodSpec, ResourceQuota,
    ScopedResourceSelectorRequirement, Service, ServiceType,
};
use crate::{FieldErrors, Quantity, Timestamp, Value, ValueExt, quantity, schema, validate};

const COUNTED: [&str; 7] =
    ["configmaps", "persistentvolumeclaims", "pods", "replicationcontrollers", "resourcequotas", "secrets", "services"];
const COMPUTE: [&str; 3] = ["cpu", "ephemeral-storage", "memory"];
const SCOPES: [&str; 6] =
    ["BestEffort", "CrossNamespacePodAffinity", "NotBestEffort", "NotTerminating", "PriorityClass", "Terminating"];

pub const KIND: Kind = Kind {
    id: registry::RESOURCE_QUOTA,
    kind: "ResourceQuota",
    plural: "resourcequotas",
    singular: "resourcequota",
    short_names: &["quota"],
    schema: "io.k8s.api.core.v1.ResourceQuota",
    define: schema::define::<k8s_openapi::api::core::v1::ResourceQuota>,
    tier: Tier::Observed,
    has_status: true,
    columns: &[column("Request", TEXT), column("Limit", TEXT), column("Age", TEXT)],
    row,
    validate,
    validate_update,
    strategy: crate::strategy::Strategy { returns_deleted: true, ..crate::strategy::Strategy::DEFAULT },
    ..BASE
};

/// The scopes are immutable, apart from their order.
fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let [after, before] =
        [new, old].map(|quota| std::collections::BTreeSet::from_iter(ResourceQuota::of(quota).spec().scopes().iter()));
    if after != before {
        validate::immutable(new, old, "spec.scopes", errors);
    }
}

/// The amounts in a quota's list. CPU is in thousandths under each of its names.
pub fn amounts_of<'a>(list: Entries<'a, Amount<'a>>) -> Resources {
    let amount = |name: &str, value: Amount| {
        value.quantity().map_or(0, |amount| if is_cpu(name) { amount.milli() } else { amount.value() })
    };
    list.iter().map(|(name, value)| (name.into(), amount(name, value))).collect()
}

fn is_cpu(name: &str) -> bool {
    ["cpu", "requests.cpu", "limits.cpu"].contains(&name)
}

/// An amount as a quantity.
pub fn text(name: &str, amount: i64) -> String {
    let is_binary = amount % 1024 == 0
        && amount % 1_000_000 != 0
        && ["memory", "storage", "hugepages"].iter().any(|part| name.contains(part));
    let plain = if is_binary {
        format!("{}Ki", amount / 1024)
    } else {
        format!("{amount}{}", if is_cpu(name) { "m" } else { "" })
    };
    quantity::canonical(&plain).unwrap_or(plain)
}

/// Whether a quota's scopes include an object.
pub fn covers(quota: ResourceQuota, kind: &Kind, object: Json) -> bool {
    let (scopes, terms) = (quota.spec().scopes(), quota.spec().scope_selector().match_expressions());
    if scopes.is_empty() && terms.is_empty() {
        return true;
    }
    let spec = Pod::from_json(object).spec();
    let is_best_effort = std::cell::LazyCell::new(|| super::pod::qos_class(&spec.tree()) == "BestEffort");
    let has = |scope: &str| match scope {
        "Terminating" | "NotTerminating" => spec.active_deadline_seconds().is_none() == scope.starts_with("Not"),
        "BestEffort" | "NotBestEffort" => *is_best_effort != scope.starts_with("Not"),
        "PriorityClass" => !spec.priority_class_name().is_empty(),
        _ => affinity_terms(spec).any(|term| term.namespaces().is_set() || term.namespace_selector().is_set()),
    };
    let matches = |term: ScopedResourceSelectorRequirement| {
        let scope = term.scope_name();
        let labels = has(scope).then(|| (scope.into(), spec.priority_class_name().into())).into_iter().collect();
        from_expression(&crate::json!({"key": scope, "operator": term.operator(), "values": term.values()}))
            .is_some_and(|requirement| requirement.matches(&labels))
    };
    kind.id == registry::POD && scopes.iter().all(has) && terms.iter().all(matches)
}

fn affinity_terms(spec: PodSpec<'_>) -> impl Iterator<Item = PodAffinityTerm<'_>> {
    let (near, apart) = (spec.affinity().pod_affinity(), spec.affinity().pod_anti_affinity());
    let preferred = near.preferred().iter().chain(apart.preferred()).map(|weighted| weighted.pod_affinity_term());
    preferred.chain(near.required()).chain(apart.required())
}

/// Whether a quota on this resource depends on objects of a kind.
pub fn concerns(resource: &str, kind: &Kind) -> bool {
    match resource.strip_prefix("count/") {
        Some(counted) => counted == kind.resource(),
        None if resource == "requests.storage" || resource.contains(".storageclass.storage.k8s.io/") => {
            kind.id == registry::PERSISTENT_VOLUME_CLAIM
        }
        None if COUNTED.contains(&resource) || resource.starts_with("services.") => {
            kind.group.is_empty() && resource.split('.').next() == Some(kind.plural)
        }
        None => kind.id == registry::POD,
    }
}

/// What an object counts, by the names that quotas use.
pub fn usage(kind: &Kind, object: Json) -> Resources {
    let mut usage = Resources::from([(format!("count/{}", kind.resource()).into(), 1)]);
    if kind.id == registry::POD && Pod::from_json(object).status().phase().is_finished() {
        return usage;
    }
    let mut count = |name: String, amount: i64| usage.insert(name.into(), amount);
    if kind.group.is_empty() && COUNTED.contains(&kind.plural) {
        count(kind.plural.into(), 1);
    }
    match kind.id {
        registry::POD => {
            let resources = PodResources::of(Pod::from_json(object));
            for side in needs::Side::BOTH {
                for (name, amount) in resources.held(side) {
                    count(format!("{}.{name}", side.name()), amount);
                    if side == needs::Side::Requests && !name.contains('/') {
                        count(name.into(), amount);
                    }
                }
            }
        }
        registry::SERVICE => {
            let spec = Service::from_json(object).spec();
            count("services.loadbalancers".into(), (spec.type_() == ServiceType::LoadBalancer).into());
            count(
                "services.nodeports".into(),
                spec.ports().iter().filter(|port| port.node_port().is_some()).count() as i64,
            );
        }
        registry::PERSISTENT_VOLUME_CLAIM => {
            let request = amounts_in(PersistentVolumeClaim::from_json(object).spec().resources().requests())
                .get("storage")
                .copied()
                .unwrap_or(0);
            let object = &object.tree();
            let bytes = crate::volumes::charged_bytes(object, request);
            let class = format!("{}.storageclass.storage.k8s.io", crate::storage::class_name(object));
            count("requests.storage".into(), bytes);
            count(format!("{class}/requests.storage"), bytes);
            count(format!("{class}/persistentvolumeclaims"), 1);
        }
        _ => {}
    }
    usage
}

fn validate(quota: &Value, errors: &mut FieldErrors) {
    for (name, amount) in quota.at("spec.hard").as_object().into_iter().flatten() {
        let (path, plain) =
            (format!("spec.hard[{name}]"), name.trim_start_matches("requests.").trim_start_matches("limits."));
        let is_standard = COUNTED.contains(&name.as_str())
            || COMPUTE.contains(&plain)
            || plain.starts_with("hugepages-")
            || ["requests.storage", "services.loadbalancers", "services.nodeports"].contains(&name.as_str());
        if !is_standard && !name.contains('/') {
            errors.invalid(&path, &name.as_str().into(), "must be a standard resource for quota, or fully qualified");
        }
        if amount.as_str().and_then(Quantity::parse).is_none_or(Quantity::is_negative) {
            errors.invalid(&path, amount, "must be greater than or equal to 0");
        }
        let is_count = COUNTED.contains(&name.as_str()) || name.starts_with("count/") || name.starts_with("services.");
        if is_count && amount.as_str().and_then(Quantity::parse).is_some_and(|amount| !amount.is_whole()) {
            errors.invalid(&path, amount, "must be an integer");
        }
        // Every scope selects pods, and BestEffort selects those without CPU or memory.
        let is_tracked =
            |scope: &Value| name == "pods" || (scope != "BestEffort" && ["cpu", "memory"].contains(&plain));
        let is_of_pods = COMPUTE.contains(&plain) || plain.starts_with("hugepages-");
        let is_outside = |scope: &&Value| is_standard && !is_tracked(scope) && (*scope == "BestEffort" || !is_of_pods);
        if let Some(scope) = quota.items("spec.scopes").iter().find(is_outside) {
            errors.invalid("spec.scopes", scope, &format!("cannot be applied to {name}; use another quota for it"));
        }
    }
    let terms = quota.items("spec.scopeSelector.matchExpressions");
    for scope in quota
        .items("spec.scopes")
        .iter()
        .chain(terms.iter().map(|term| term.at("scopeName")))
        .filter(|scope| !SCOPES.iter().any(|known| *scope == known))
    {
        errors.unsupported("spec.scopes", scope, &SCOPES);
    }
    terms.iter().for_each(|term| {
        validate::one_of(
            term,
            "spec.scopeSelector.matchExpressions",
            "operator",
            &["DoesNotExist", "Exists", "In", "NotIn"],
            errors,
        )
    });
}

fn row(quota: &Value, now: Timestamp) -> Vec<Value> {
    let cell = |of_limits: bool| {
        let hard = ResourceQuota::of(quota)
            .status()
            .hard()
            .iter()
            .filter(|(name, _)| name.starts_with("limits.") == of_limits);
        hard.map(|(name, most)| {
            format!(
                "{name}: {}/{}",
                ResourceQuota::of(quota).status().used().member(name).as_str().unwrap_or("0"),
                most.as_str().unwrap_or("")
            )
        })
        .collect::<Vec<_>>()
        .join(", ")
    };
    vec![cell(false).into(), cell(true).into(), age(quota, now)]
}
