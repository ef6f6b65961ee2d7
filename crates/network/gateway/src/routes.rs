//! Attaches a route to the listeners that its parent references select.

use crate::budget::Cost;
use crate::listeners::Slot;
use crate::parent::{Parent, names};
use crate::policies::Policies;
use crate::rules::Reader;
use crate::world::World;
use crate::{CONTROLLER, GROUP, Problem, condition, raised};
use edge_config::options::BackendTls;
use netplan::gateway::{Rule, WeightedBackend, covers};
use objects::views::{self, Reference, StatusEntry};
use objects::{Key, Record, Value, ValueExt, json};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RouteKind {
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl RouteKind {
    pub(crate) const ALL: [RouteKind; 5] =
        [RouteKind::Http, RouteKind::Grpc, RouteKind::Tls, RouteKind::Tcp, RouteKind::Udp];

    pub(crate) fn name(self) -> &'static str {
        match self {
            RouteKind::Http => "HTTPRoute",
            RouteKind::Grpc => "GRPCRoute",
            RouteKind::Tls => "TLSRoute",
            RouteKind::Tcp => "TCPRoute",
            RouteKind::Udp => "UDPRoute",
        }
    }

    pub(crate) fn plural(self) -> &'static str {
        match self {
            RouteKind::Http => "httproutes",
            RouteKind::Grpc => "grpcroutes",
            RouteKind::Tls => "tlsroutes",
            RouteKind::Tcp => "tcproutes",
            RouteKind::Udp => "udproutes",
        }
    }

    /// Whether an entry of `allowedRoutes.kinds` names this kind.
    pub(crate) fn is_named_by(self, entry: Reference) -> bool {
        entry.kind().unwrap_or_default() == self.name() && entry.group().is_none_or(|group| group == GROUP)
    }
}

struct Route<'a> {
    kind: RouteKind,
    record: &'a Record,
    rules: Vec<Rule>,
    /// It has a filter that can reject requests and is not supported, such as another controller's authentication.
    is_closed: bool,
}

/// The names that both the route and the listener cover.
fn shared_names(route: views::Route, listener: &str) -> Vec<String> {
    let names: Vec<&str> = route.spec().hostnames().iter().collect();
    let narrower = |name: &&str| {
        if covers(listener, name) { Some(name.to_string()) } else { covers(name, listener).then(|| listener.into()) }
    };
    if names.is_empty() { vec![listener.into()] } else { names.iter().filter_map(narrower).collect() }
}

/// The route's rules with the BackendTLSPolicies and the Gateway's client certificate.
fn secured(route: &Route, parent: &Parent, policies: &mut Policies, world: &World) -> Vec<Rule> {
    let identity = parent.identity.clone().and_then(Result::ok);
    let mut secure = |backend: &mut WeightedBackend| match backend
        .service
        .as_ref()
        .and_then(|service| policies.apply(service, &parent.record.key, world))
    {
        Some(Some(tls)) => backend.tls = Some(BackendTls { identity: identity.clone(), ..tls }),
        Some(None) => backend.service = None,
        None => {}
    };
    let mut rules = route.rules.clone();
    for rule in &mut rules {
        rule.filters.mirrors.iter_mut().for_each(|mirror| secure(&mut mirror.backend));
        for backend in &mut rule.backends {
            secure(backend);
            backend.filters.iter_mut().flat_map(|own| &mut own.mirrors).for_each(|mirror| secure(&mut mirror.backend));
        }
    }
    rules
}

/// Returns a host of the route that belongs to another namespace, if the route is attached for other hosts.
fn attach_to(
    parent: &mut Parent,
    (owner, reference): (&Key, &Value),
    route: &Route,
    policies: &mut Policies,
    world: &World,
) -> Result<Option<String>, Problem> {
    let (object, namespace) = (route.record.parsed(), &route.record.key.namespace);
    let names = parent.slots.iter().flat_map(|slot| shared_names(views::Route::of(&object), &slot.served.hostname));
    let denied: BTreeSet<String> = names.filter(|name| !parent.permits(route.kind, namespace, name, world)).collect();
    let rules = secured(route, parent, policies, world);
    let is_named = |slot: &&mut Slot| {
        let agrees = |field: &str, own: &str| reference.get(field).is_none_or(|wanted| wanted == slot.spec.at(own));
        slot.owner.key == *owner && agrees("sectionName", "name") && agrees("port", "port")
    };
    let mut slots: Vec<_> = parent.slots.iter_mut().filter(is_named).collect();
    if slots.is_empty() {
        return Err(("NoMatchingParent", "the parent has no such listener".into()));
    }
    slots.retain(|slot| slot.admits(route.kind, namespace, world));
    if slots.is_empty() {
        let why = format!("no listener allows {}s from this namespace; see its allowedRoutes", route.kind.name());
        return Err(("NotAllowedByListeners", why));
    }
    slots.retain(|slot| !shared_names(views::Route::of(&object), &slot.served.hostname).is_empty());
    if slots.is_empty() {
        return Err(("NoMatchingListenerHostname", "no listener has one of the route's host names".into()));
    }
    let cost = Cost::of(route.record, &rules);
    let costs =
        slots.iter().map(|slot| cost.with_hosts(shared_names(views::Route::of(&object), &slot.served.hostname).len()));
    world.budget.borrow_mut().spend(route.record, costs.sum())?;
    let mut conflict = None;
    let mut is_attached = false;
    for slot in slots {
        let mut hostnames = shared_names(views::Route::of(&object), &slot.served.hostname);
        conflict = hostnames.extract_if(.., |name| denied.contains(name)).last().or(conflict);
        if hostnames.is_empty() {
            continue;
        }
        is_attached = true;
        slot.served.rules.extend(rules.iter().map(|rule| Rule { hostnames: hostnames.clone(), ..rule.clone() }));
        if !route.is_closed {
            slot.routes.insert(route.record.key.clone());
        }
    }
    match conflict {
        Some(host) if !is_attached => Err(("HostnameConflict", crate::hosts::conflict(&host))),
        conflict => Ok(conflict),
    }
}

/// The Gateway or the ListenerSet that a reference names.
fn owner(parent: &Parent, reference: &Value, route: &Record) -> Option<Key> {
    let mut owners = parent.sets.iter().map(|(set, _)| (*set, "ListenerSet")).chain([(parent.record, "Gateway")]);
    owners.find(|(owner, kind)| names(reference, route, (owner, kind))).map(|(owner, _)| owner.key.clone())
}

/// Returns the route's status. The entries of other controllers are kept.
pub(crate) fn attach(
    kind: RouteKind,
    record: &Record,
    parents: &mut [Parent],
    policies: &mut Policies,
    world: &World,
) -> Value {
    let (object, mut reader) =
        (record.parsed(), Reader { kind, route: record, world, unresolved: None, unreadable: None });
    let rules = views::Route::of(&object).spec().rules().iter().map(|spec| reader.rule(spec)).collect();
    let invalid =
        edge_config::routes::unsupported(&object).or(reader.unreadable.clone()).map(|why| ("UnsupportedValue", why));
    let mut filters = views::Route::of(&object).spec().rules().iter().flat_map(edge_config::routes::filters);
    let is_closed =
        reader.unreadable.is_some() || filters.any(|filter| ["ExtensionRef", "ExternalAuth"].contains(&filter.type_()));
    let mut route = Route { kind, record, rules, is_closed };
    // Without its rules, a request would reach the backend through a broader route, past the filter.
    if is_closed {
        route.rules.iter_mut().for_each(|rule| (rule.backends, rule.filters) = Default::default());
    }
    world.budget.borrow_mut().add(record);
    let mut entries = views::Route::of(&object).status().parents().to_vec();
    entries.retain(|entry| StatusEntry::of(entry).controller_name() != CONTROLLER);
    for reference in views::Route::of(&object).spec().parent_refs() {
        let found = parents.iter_mut().find_map(|parent| Some((owner(parent, &reference.tree(), record)?, parent)));
        let Some((owner, parent)) = found else { continue };
        let (mut unaccepted, mut conflict) = (invalid.clone(), None);
        if invalid.is_none() || is_closed {
            match attach_to(parent, (&owner, &reference.tree()), &route, policies, world) {
                Ok(host) => conflict = host,
                Err(problem) => unaccepted = unaccepted.or(Some(problem)),
            }
        }
        let mut conditions = vec![
            condition(record, "Accepted", unaccepted.as_ref()),
            condition(record, "ResolvedRefs", reader.unresolved.as_ref()),
        ];
        if let Some(host) = conflict {
            conditions.push(raised(record, "PartiallyInvalid", &("HostnameConflict", crate::hosts::conflict(&host))));
        }
        entries.push(json!({"parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions}));
    }
    json!({"parents": entries})
}
