//! LimitRange: defaults and bounds for the resources of containers, pods and claims.
//!
//! Rules: kubernetes.io/docs/concepts/policy/limit-range.

use super::{items_mut, quota};
use crate::budget::{Budget, Exhausted};
use crate::json::FINDINGS_MAX;
use crate::needs::{self, Resources, amounts};
use crate::registry::{self, BASE, Kind, column};
use crate::strategy::{Strategy, Tier};
use crate::views::{LimitRange, LimitRangeItem, Object, PersistentVolumeClaim};
use crate::{FieldErrors, Quantity, Value, ValueExt, schema, validate};

const LISTS: [&str; 2] = ["spec.containers", "spec.initContainers"];

pub const KIND: Kind = Kind {
    id: registry::LIMIT_RANGE,
    kind: "LimitRange",
    plural: "limitranges",
    singular: "limitrange",
    short_names: &["limits"],
    schema: "io.k8s.api.core.v1.LimitRange",
    define: schema::define::<k8s_openapi::api::core::v1::LimitRange>,
    tier: Tier::Observed,
    columns: &[column("Created At", "date")],
    row: |range, _| vec![Object::of(range).metadata().member("creationTimestamp").to_value()],
    default,
    validate,
    strategy: Strategy::CREATES_ON_UPDATE,
    ..BASE
};

/// Copies the entries that the map at `path` lacks.
fn fill(object: &mut Value, path: &str, from: &Value) {
    for (name, amount) in from.as_object().into_iter().flatten() {
        object.object(path).entry(name).or_insert_with(|| amount.clone());
    }
}

fn default(range: &mut Value) {
    for limit in items_mut(range, "spec.limits").filter(|limit| LimitRangeItem::of(limit).type_() == "Container") {
        for (to, from) in [("default", "max"), ("defaultRequest", "default"), ("defaultRequest", "min")] {
            let from = limit.at(from).clone();
            fill(limit, to, &from);
        }
    }
}

fn validate(range: &Value, errors: &mut FieldErrors) {
    const ASCENDING: [&str; 4] = ["min", "defaultRequest", "default", "max"];
    for (i, limit) in range.items("spec.limits").iter().enumerate() {
        let path = &format!("spec.limits[{i}]");
        super::require(limit, path, &["type"], errors);
        validate::one_of(limit, path, "type", &["Container", "PersistentVolumeClaim", "Pod"], errors);
        for (at, lower) in ASCENDING.iter().enumerate() {
            if limit.text("type") == "Pod" && lower.starts_with("default") && !limit.at(lower).is_null() {
                errors.forbidden(format!("{path}.{lower}"), "may not be specified when `type` is 'Pod'");
            }
            let uppers: Vec<_> = ASCENDING[at + 1..].iter().map(|upper| (upper, amounts(limit.at(upper)))).collect();
            for (name, amount) in amounts(limit.at(lower)) {
                if let Some((upper, _)) =
                    uppers.iter().find(|(_, bounds)| bounds.get(&name).is_some_and(|most| amount > *most))
                {
                    errors.invalid(
                        format!("{path}.{lower}[{name}]"),
                        &limit.at(lower)[name.as_str()],
                        &format!("must not be greater than {upper}"),
                    );
                }
            }
        }
    }
}

/// Gives the containers of a new pod the default requests and limits.
pub fn give_defaults(range: &Value, pod: &mut Value, budget: &mut Budget) -> Result<(), Exhausted> {
    for limit in LimitRange::of(range).spec().limits().iter().filter(|limit| limit.type_() == "Container") {
        for list in LISTS {
            for container in items_mut(pod, list) {
                budget.spend_on_copy(&limit.default().tree())?;
                budget.spend_on_copy(&limit.default_request().tree())?;
                fill(container, "resources.limits", &limit.default().tree());
                fill(container, "resources.requests", &limit.default_request().tree());
            }
        }
    }
    Ok(())
}

fn check(limit: LimitRangeItem, [requests, limits]: &[Resources; 2], found: &mut Vec<String>) {
    let (ty, shown) = (limit.type_(), |name: &str, amount: Option<&i64>| {
        amount.map_or("not specified".into(), |amount| quota::text(name, *amount))
    });
    for (name, least) in amounts(&limit.min().tree())
        .iter()
        .filter(|(name, least)| requests.get(*name).is_none_or(|request| request < least))
    {
        found.push(format!(
            "minimum {name} usage per {ty} is {}, but request is {}",
            shown(name, Some(least)),
            shown(name, requests.get(name))
        ));
    }
    let (word, capped) = if ty == "PersistentVolumeClaim" { ("request", requests) } else { ("limit", limits) };
    for (name, most) in
        amounts(&limit.max().tree()).iter().filter(|(name, most)| capped.get(*name).is_none_or(|amount| amount > most))
    {
        found.push(format!(
            "maximum {name} usage per {ty} is {}, but {word} is {}",
            shown(name, Some(most)),
            shown(name, capped.get(name))
        ));
    }
    for (name, text) in limit.max_limit_request_ratio().iter() {
        let text = text.tree();
        let (most, [request, cap]) = (
            Quantity::parse(text.as_str().unwrap_or("")).unwrap_or_default(),
            [requests, limits].map(|list| list.get(name)),
        );
        if request
            .zip(cap)
            .is_none_or(|(request, cap)| i128::from(*cap) * 1_000 > i128::from(*request) * i128::from(most.milli()))
        {
            found.push(format!(
                "{name} max limit to request ratio per {ty} is {text}, but request is {} and limit is {}",
                shown(name, request),
                shown(name, cap)
            ));
        }
    }
}

/// The bounds that a pod or claim exceeds.
pub fn violations(range: &Value, kind: &Kind, object: &Value) -> Vec<String> {
    let (mut found, sides) = (Vec::new(), ["resources.requests", "resources.limits"]);
    for limit in LimitRange::of(range).spec().limits() {
        match (limit.type_(), kind.id) {
            ("Container", registry::POD) => {
                for container in LISTS.iter().flat_map(|list| object.items(list)) {
                    if found.len() < FINDINGS_MAX {
                        check(limit, &sides.map(|side| amounts(container.at(side))), &mut found);
                    }
                }
            }
            ("Pod", registry::POD) => {
                check(limit, &needs::Side::BOTH.map(|side| needs::stated(object, side)), &mut found)
            }
            ("PersistentVolumeClaim", registry::PERSISTENT_VOLUME_CLAIM) => {
                let resources = PersistentVolumeClaim::of(object).spec().resources();
                check(limit, &[resources.requests(), resources.limits()].map(|side| amounts(&side.tree())), &mut found)
            }
            _ => {}
        }
        if found.len() >= FINDINGS_MAX {
            break;
        }
    }
    found.truncate(FINDINGS_MAX);
    found
}
