//! Attaches an HTTPRoute to the listeners that its parent references select.

use crate::listeners::Parent;
use crate::{CONTROLLER, GROUP, Problem, World, condition};
use netplan::gateway::{Match, Rule, WeightedBackend, covers};
use objects::{Map, Record, Value, ValueExt, json, registry};
use std::collections::BTreeSet;

const FILTERS: [&str; 4] = ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite"];
const TIMEOUT_S: u32 = 60;
/// Stands for a timeout of zero, which means none.
const TIMEOUT_MAX_S: u32 = 86_400;

fn unsupported(rule: &Value) -> Option<String> {
    let tests = rule
        .items("matches")
        .iter()
        .flat_map(|one| one.items("headers").iter().chain(one.items("queryParams")).chain([one.at("path")]));
    let filter = rule.items("filters").iter().map(|filter| filter.text("type")).find(|ty| !FILTERS.contains(ty));
    let others = [
        (tests.into_iter().any(|test| test.text("type") == "RegularExpression"), "a RegularExpression match"),
        (rule.items("backendRefs").iter().any(|backend| !backend.items("filters").is_empty()), "a filter on a backend"),
        (rule.get("retry").is_some(), "retry"),
        (rule.get("sessionPersistence").is_some(), "sessionPersistence"),
    ];
    let other = others.into_iter().find(|(applies, _)| *applies).map(|(_, what)| what.to_string());
    filter.map(|ty| format!("the filter {ty}")).or(other).map(|what| format!("{what} is not supported"))
}

/// Whether a rule has a filter that can reject requests, such as another controller's authentication.
fn may_restrict(rule: &Value) -> bool {
    let of_backends = rule.items("backendRefs").iter().flat_map(|backend| backend.items("filters"));
    let mut filters = rule.items("filters").iter().chain(of_backends);
    filters.any(|filter| ["ExtensionRef", "ExternalAuth"].contains(&filter.text("type")))
}

fn matcher(spec: &Value) -> Match {
    let pairs = |list: &str| serde_json::from_value(spec.at(list).clone()).unwrap_or_default();
    let path = spec.at("path.value").as_str().unwrap_or("/").into();
    Match {
        path,
        exact: spec.text("path.type") == "Exact",
        method: spec.text("method").into(),
        headers: pairs("headers"),
        query: pairs("queryParams"),
    }
}

/// The rule without its host names. The first reference that cannot be resolved goes to `unresolved`.
fn rule(route: &Record, spec: &Value, world: &World, unresolved: &mut Option<Problem>) -> Rule {
    let backend = |reference: &Value| {
        let key = world.referent((route, "HTTPRoute"), reference, registry::SERVICE);
        let missing = key
            .as_ref()
            .ok()
            .filter(|key| world.objects.get(key).is_none())
            .map(|key| ("BackendNotFound", format!("Service {:?} does not exist", key.name)));
        *unresolved = unresolved.take().or(key.as_ref().err().cloned()).or(missing);
        let port = reference.at("port").as_u64().and_then(|port| port.try_into().ok());
        let weight = reference.at("weight").as_u64().and_then(|weight| weight.try_into().ok()).unwrap_or(1);
        WeightedBackend { weight, service: key.ok().map(|key| (key.namespace, key.name)).zip(port) }
    };
    let filters: Map<String, Value> = spec
        .items("filters")
        .iter()
        .filter_map(Value::as_object)
        .flatten()
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let timeouts =
        ["timeouts.backendRequest", "timeouts.request"].map(|path| objects::time::parse_duration_ms(spec.text(path)));
    // Zero means no timeout. A request is not retried after a timeout, so the shorter one applies.
    let deadline_ms = timeouts.into_iter().flatten().filter(|ms| *ms > 0).min();
    let timeout_ms = deadline_ms.or(timeouts.into_iter().flatten().next());
    let matches = Some(spec.items("matches"))
        .filter(|matches| !matches.is_empty())
        .unwrap_or(&[Value::Null])
        .iter()
        .map(matcher)
        .collect();
    Rule {
        route: (route.header.created.unwrap_or_default().0, (route.key.namespace.clone(), route.key.name.clone())),
        hostnames: Vec::new(),
        matches,
        filters: serde_json::from_value(filters.into()).unwrap_or_default(),
        backends: spec.items("backendRefs").iter().map(backend).collect(),
        deadline_ms: deadline_ms.map(i64::unsigned_abs),
        timeout_seconds: timeout_ms.map_or(TIMEOUT_S, |ms| {
            u32::try_from(ms.unsigned_abs().div_ceil(1_000))
                .ok()
                .filter(|s| (1..TIMEOUT_MAX_S).contains(s))
                .unwrap_or(TIMEOUT_MAX_S)
        }),
    }
}

/// The names that both the route and the listener cover.
fn shared_names(route: &Value, listener: &str) -> Vec<String> {
    let names: Vec<&str> = route.items("spec.hostnames").iter().filter_map(Value::as_str).collect();
    let narrower = |name: &&str| {
        if covers(listener, name) { Some(name.to_string()) } else { covers(name, listener).then(|| listener.into()) }
    };
    if names.is_empty() { vec![listener.into()] } else { names.iter().filter_map(narrower).collect() }
}

/// Returns a host of the route that belongs to another namespace, if the route is attached for other hosts.
fn attach_to(
    parent: &mut Parent,
    (route, reference): (&Record, &Value),
    rules: &[Rule],
    is_counted: bool,
    world: &World,
) -> Result<Option<String>, Problem> {
    let names = parent.slots.iter().flat_map(|slot| shared_names(&route.parsed(), &slot.served.hostname));
    let denied: BTreeSet<String> = names.filter(|name| !parent.permits(&route.key.namespace, name, world)).collect();
    let is_named = |spec: &Value| {
        [("sectionName", "name"), ("port", "port")]
            .iter()
            .all(|(field, own)| reference.get(field).is_none_or(|wanted| *wanted == spec[own]))
    };
    let mut slots: Vec<_> = parent.slots.iter_mut().filter(|slot| is_named(&slot.spec)).collect();
    let ensure =
        |holds: bool, reason: &'static str, why: &str| if holds { Ok(()) } else { Err((reason, why.to_string())) };
    ensure(!slots.is_empty(), "NoMatchingParent", "the Gateway has no such listener")?;
    slots.retain(|slot| slot.admits(parent.record, &route.key.namespace, world));
    ensure(
        !slots.is_empty(),
        "NotAllowedByListeners",
        "no listener allows HTTPRoutes from this namespace; see its allowedRoutes",
    )?;
    slots.retain(|slot| !shared_names(&route.parsed(), &slot.served.hostname).is_empty());
    ensure(!slots.is_empty(), "NoMatchingListenerHostname", "no listener has one of the route's host names")?;
    let (mut conflict, mut is_attached) = (None, false);
    for slot in slots {
        let mut hostnames = shared_names(&route.parsed(), &slot.served.hostname);
        conflict = hostnames.extract_if(.., |name| denied.contains(name)).last().or(conflict);
        if hostnames.is_empty() {
            continue;
        }
        is_attached = true;
        slot.served.rules.extend(rules.iter().map(|rule| Rule { hostnames: hostnames.clone(), ..rule.clone() }));
        slot.n_routes += usize::from(is_counted);
    }
    match conflict {
        Some(host) if !is_attached => Err(("HostnameConflict", crate::hosts::conflict(&host))),
        conflict => Ok(conflict),
    }
}

/// Returns the route's status. The entries of other controllers are kept.
pub(crate) fn attach(route: &Record, parents: &mut [Parent], world: &World) -> Value {
    let (object, mut unresolved) = (route.parsed(), None);
    let mut rules: Vec<Rule> =
        object.items("spec.rules").iter().map(|spec| rule(route, spec, world, &mut unresolved)).collect();
    let invalid = object.items("spec.rules").iter().find_map(unsupported).map(|why| ("UnsupportedValue", why));
    // Without its rules, a request would reach the backend through a broader route, past the filter.
    let is_closed = object.items("spec.rules").iter().any(may_restrict);
    if is_closed {
        rules.iter_mut().for_each(|rule| (rule.backends, rule.filters) = Default::default());
    }
    let mut entries: Vec<Value> = object
        .items("status.parents")
        .iter()
        .filter(|entry| entry.text("controllerName") != CONTROLLER)
        .cloned()
        .collect();
    for reference in object.items("spec.parentRefs") {
        let field = |name: &str, default| reference.at(name).as_str().unwrap_or(default);
        let is_it = |key: &objects::Key| {
            [
                field("group", GROUP),
                field("kind", "Gateway"),
                field("namespace", &route.key.namespace),
                field("name", ""),
            ] == [GROUP, "Gateway", &key.namespace, &key.name]
        };
        let Some(parent) = parents.iter_mut().find(|parent| is_it(&parent.record.key)) else { continue };
        let (mut unaccepted, mut conflict) = (invalid.clone(), None);
        if invalid.is_none() || is_closed {
            match attach_to(parent, (route, reference), &rules, !is_closed, world) {
                Ok(host) => conflict = host,
                Err(problem) => unaccepted = unaccepted.or(Some(problem)),
            }
        }
        let mut conditions = vec![
            condition(route, "Accepted", unaccepted.as_ref()),
            condition(route, "ResolvedRefs", unresolved.as_ref()),
        ];
        if let Some(host) = conflict {
            let mut partial =
                condition(route, "PartiallyInvalid", Some(&("HostnameConflict", crate::hosts::conflict(&host))));
            partial.set("status", "True");
            conditions.push(partial);
        }
        entries.push(json!({"parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions}));
    }
    json!({"parents": entries})
}
