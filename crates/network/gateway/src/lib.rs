//! The Gateway API: decides which listeners and HTTPRoutes are valid, what workers serve, and what each status says.
//!
//! Rules: gateway-api.sigs.k8s.io/reference/spec. The kinds are custom resources that the user installs.

pub mod hosts;
mod listeners;
mod routes;
#[cfg(test)]
mod tests;

use hosts::Hosts;
use netplan::gateway::Gateway;
use netplan::model::Name;
use objects::strategy::Objects;
use objects::{Key, KindId, Record, Value, ValueExt, json, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::contain::{self, Unit};

pub const GROUP: &str = "gateway.networking.k8s.io";
pub const CONTROLLER: &str = "balsa.dev/gateway-controller";
/// The GatewayClass that is created when its definition is installed.
pub const CLASS: &str = "balsa";
const PLURALS: [&str; 4] = ["gatewayclasses", "gateways", "httproutes", "referencegrants"];

/// The definitions of GatewayClass, Gateway, HTTPRoute and ReferenceGrant, where they are installed.
pub fn definitions(objects: &dyn Objects) -> [Option<Arc<custom::Definition>>; 4] {
    PLURALS.map(|plural| {
        custom::definition_in(objects.get(&Key::new(registry::DEFINITION, "", &format!("{plural}.{GROUP}")))?)
    })
}

pub fn kind_ids(objects: &dyn Objects) -> impl Iterator<Item = KindId> + use<> {
    definitions(objects).into_iter().flatten().map(|definition| definition.id)
}

#[derive(Default)]
pub struct Resolution {
    pub gateways: BTreeMap<Name, Gateway>,
    /// The status that each object should have, without the times of its conditions and a Gateway's addresses.
    pub statuses: Vec<(Arc<Record>, Value)>,
    /// The Secrets that listeners refer to.
    pub secrets: BTreeSet<Key>,
}

/// A reason and a message.
type Problem = (&'static str, String);

fn condition(record: &Record, ty: &str, problem: Option<&Problem>) -> Value {
    let (status, reason, message) = problem.map_or(("True", ty, ""), |(reason, message)| ("False", reason, message));
    json!({"type": ty, "status": status, "reason": reason, "message": message, "observedGeneration": record.header.generation})
}

struct World<'a> {
    objects: &'a dyn Objects,
    grants: Vec<&'a Arc<Record>>,
    hosts: Hosts,
}

impl World<'_> {
    /// The key of the Service or Secret that a reference of `from`, an object of `from_kind`, names.
    fn referent(&self, (from, from_kind): (&Record, &str), reference: &Value, kind: KindId) -> Result<Key, Problem> {
        let (wanted, name) = (registry::must(kind).kind, reference.text("name"));
        let namespace = reference.at("namespace").as_str().unwrap_or(&from.key.namespace);
        if !reference.text("group").is_empty() || !["", wanted].contains(&reference.text("kind")) {
            return Err(("InvalidKind", format!("{name:?} is not a {wanted}")));
        }
        let allows = |grant: &Value| {
            grant.items("spec.from").iter().any(|one| {
                [one.text("group"), one.text("kind"), one.text("namespace")] == [GROUP, from_kind, &from.key.namespace]
            }) && grant.items("spec.to").iter().any(|one| {
                [one.text("group"), one.text("kind")] == ["", wanted] && ["", name].contains(&one.text("name"))
            })
        };
        match namespace == from.key.namespace
            || self.grants.iter().any(|grant| grant.key.namespace == namespace && allows(&grant.parsed()))
        {
            true => Ok(Key::new(kind, namespace, name)),
            false => Err((
                "RefNotPermitted",
                format!("no ReferenceGrant in namespace {namespace} allows the reference to {wanted} {name}"),
            )),
        }
    }
}

/// The objects of each kind in `PLURALS`.
fn stored(objects: &dyn Objects) -> [Vec<&Arc<Record>>; 4] {
    let all = |definition: Option<Arc<custom::Definition>>| {
        definition.into_iter().flat_map(|definition| objects.all(definition.id)).collect::<Vec<_>>()
    };
    definitions(objects).map(all)
}

/// Removes the classes and Gateways of other controllers.
fn keep_ours(classes: &mut Vec<&Arc<Record>>, gateways: &mut Vec<&Arc<Record>>) {
    classes.retain(|class| class.parsed().text("spec.controllerName") == CONTROLLER);
    gateways
        .retain(|gateway| classes.iter().any(|class| class.key.name == gateway.parsed().text("spec.gatewayClassName")));
}

/// The holders of all hosts, those of Ingresses included.
pub fn hosts(objects: &dyn Objects) -> Hosts {
    let [mut classes, mut gateways, routes, _] = stored(objects);
    keep_ours(&mut classes, &mut gateways);
    Hosts::among(objects, &gateways, &routes)
}

pub fn resolve(objects: &dyn Objects) -> Resolution {
    resolve_among(objects, stored(objects))
}

fn resolve_among<'a>(
    objects: &'a dyn Objects,
    [mut classes, mut gateways, routes, grants]: [Vec<&'a Arc<Record>>; 4],
) -> Resolution {
    keep_ours(&mut classes, &mut gateways);
    let hosts = if gateways.is_empty() { Hosts::default() } else { Hosts::among(objects, &gateways, &routes) };
    let (world, mut resolution) = (World { objects, grants, hosts }, Resolution::default());
    for class in &classes {
        let problem = class
            .parsed()
            .at("spec.parametersRef")
            .is_object()
            .then(|| ("InvalidParameters", "this controller has no parameters".to_string()));
        resolution
            .statuses
            .push(((*class).clone(), json!({"conditions": [condition(class, "Accepted", problem.as_ref())]})));
    }
    gateways.sort_by_key(|gateway| (gateway.header.created, gateway.header.uid.clone()));
    let mut is_tls = BTreeMap::from([(80, false), (443, true)]);
    let mut parents: Vec<_> = gateways
        .into_iter()
        .map(|record| listeners::Parent::of(record, &world, &mut is_tls, &mut resolution.secrets))
        .collect();
    listeners::reject_taken_hosts(&mut parents);
    for route in routes {
        let status = contain::run(Unit::Network, || routes::attach(route, &mut parents, &world));
        resolution.statuses.extend(status.ok().map(|status| (route.clone(), status)));
    }
    for parent in parents {
        resolution.statuses.push((parent.record.clone(), parent.status()));
        resolution
            .gateways
            .insert((parent.record.key.namespace.clone(), parent.record.key.name.clone()), parent.into_served());
    }
    resolution
}
