//! The Gateway API: decides which listeners and routes are valid, what workers serve, and what each status says.
//!
//! Rules: gateway-api.sigs.k8s.io/reference/spec. The kinds are custom resources that the user installs.

pub mod address;
mod budget;
mod features;
pub mod hosts;
pub mod key_pair;
mod listeners;
mod parent;
mod policies;
mod routes;
mod rules;
#[cfg(test)]
mod tests;
mod world;

use hosts::Hosts;
use netplan::gateway::Gateway;
use netplan::model::Name;
use objects::strategy::Objects;
use objects::views::{self, Condition, ConditionStatus, GatewayClass};
use objects::{Key, KindId, Record, Value, json, registry};
use routes::RouteKind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::contain::{self, Unit};
use world::World;

pub const GROUP: &str = "gateway.networking.k8s.io";
pub const CONTROLLER: &str = "balsa.dev/gateway-controller";
/// The GatewayClass that is created when its definition is installed.
pub const CLASS: &str = "balsa";
const OTHER_PLURALS: [&str; 5] =
    ["gatewayclasses", "gateways", "listenersets", "referencegrants", "backendtlspolicies"];

/// The definition of a kind, if it is installed.
pub fn definition(objects: &dyn Objects, plural: &str) -> Option<Arc<crd::Definition>> {
    crd::definition_in(objects.get(&Key::new(registry::DEFINITION, "", &format!("{plural}.{GROUP}")))?)
}

pub fn kind_ids(objects: &dyn Objects) -> impl Iterator<Item = KindId> + use<> {
    let plurals = OTHER_PLURALS.into_iter().chain(RouteKind::ALL.map(RouteKind::plural));
    let ids: Vec<KindId> = plurals.filter_map(|plural| Some(definition(objects, plural)?.id)).collect();
    ids.into_iter()
}

#[derive(Default)]
pub struct Resolution {
    pub gateways: BTreeMap<Name, Gateway>,
    /// The status that each object should have, without the times of its conditions and a Gateway's addresses.
    pub statuses: Vec<(Arc<Record>, Value)>,
    /// The Secrets, ConfigMaps and Services that the result depends on.
    pub references: BTreeSet<Key>,
    /// The Gateways that have their own address.
    pub own_addresses: BTreeMap<Key, address::OwnAddress>,
}

/// A reason and a message.
type Problem = (&'static str, String);

fn condition(record: &Record, ty: &str, problem: Option<&Problem>) -> Value {
    let (status, reason, message) = problem.map_or(("True", ty, ""), |(reason, message)| ("False", reason, message));
    json!({"type": ty, "status": status, "reason": reason, "message": message, "observedGeneration": record.header.generation})
}

/// A condition whose status `True` reports a problem or an exception.
fn raised(record: &Record, ty: &str, problem: &Problem) -> Value {
    let mut raised = condition(record, ty, Some(problem));
    Condition::edit(&mut raised).status().set(ConditionStatus::True);
    raised
}

/// The Gateway API objects, oldest first.
#[derive(Default)]
struct Kinds<'a> {
    classes: Vec<&'a Arc<Record>>,
    gateways: Vec<&'a Arc<Record>>,
    listener_sets: Vec<&'a Arc<Record>>,
    routes: Vec<(RouteKind, &'a Arc<Record>)>,
    grants: Vec<&'a Arc<Record>>,
    policies: Vec<&'a Arc<Record>>,
}

impl<'a> Kinds<'a> {
    /// Leaves out the classes and Gateways of other controllers.
    fn of(objects: &'a dyn Objects) -> Kinds<'a> {
        let all = |plural: &str| {
            let mut records: Vec<_> =
                definition(objects, plural).into_iter().flat_map(|one| objects.all(one.id)).collect();
            records.sort_by_key(|record| record.header.created);
            records
        };
        let [mut classes, mut gateways, listener_sets, grants, policies] = OTHER_PLURALS.map(all);
        classes.retain(|class| GatewayClass::of(&class.parsed()).spec().controller_name() == CONTROLLER);
        gateways.retain(|one| {
            classes.iter().any(|class| class.key.name == views::Gateway::of(&one.parsed()).spec().gateway_class_name())
        });
        gateways.sort_by_key(|gateway| (gateway.header.created, gateway.header.uid.clone()));
        let of_kind = |kind: RouteKind| all(kind.plural()).into_iter().map(move |route| (kind, route));
        let routes = RouteKind::ALL.into_iter().flat_map(of_kind).collect();
        Kinds { classes, gateways, listener_sets, routes, grants, policies }
    }

    /// A Gateway with its own address competes for no host.
    fn hosts(&self, objects: &dyn Objects) -> Hosts {
        let mut shared = self.gateways.clone();
        shared.retain(|gateway| !address::is_own(views::Gateway::of(&gateway.parsed()), objects));
        let is_attached =
            |set: &&Arc<Record>| shared.iter().any(|gateway| parent::admits_set(gateway, set, objects) == Some(true));
        let sets: Vec<_> = self.listener_sets.iter().copied().filter(is_attached).collect();
        let routes: Vec<_> = self.routes.iter().map(|(_, route)| *route).collect();
        Hosts::among(objects, &[shared, sets].concat(), &routes)
    }
}

/// The holders of all hosts, those of Ingresses included.
pub fn hosts(objects: &dyn Objects) -> Hosts {
    Kinds::of(objects).hosts(objects)
}

/// The Gateways of this controller's classes.
pub fn own_gateways(objects: &dyn Objects) -> Vec<&Arc<Record>> {
    Kinds::of(objects).gateways
}

pub fn resolve(objects: &dyn Objects) -> Resolution {
    resolve_among(objects, Kinds::of(objects))
}

fn resolve_among<'a>(objects: &'a dyn Objects, kinds: Kinds<'a>) -> Resolution {
    let hosts = if kinds.gateways.is_empty() { Hosts::default() } else { kinds.hosts(objects) };
    let world = World {
        objects,
        grants: kinds.grants,
        hosts,
        references: Default::default(),
        cache: Default::default(),
        budget: Default::default(),
    };
    let mut resolution = Resolution::default();
    for class in kinds.classes {
        let has_parameters = GatewayClass::of(&class.parsed()).spec().parameters_ref().is_object();
        let problem = has_parameters.then(|| ("InvalidParameters", "this controller has no parameters".to_string()));
        let features: Value = features::SUPPORTED.iter().map(|name| json!({"name": name})).collect();
        let status =
            json!({"conditions": [condition(class, "Accepted", problem.as_ref())], "supportedFeatures": features});
        resolution.statuses.push((class.clone(), status));
    }
    let mut shared = listeners::Claims::shared();
    let mut parents: Vec<_> = kinds
        .gateways
        .iter()
        .map(|record| parent::Parent::of(record, &kinds.listener_sets, &world, &mut shared))
        .collect();
    let mut policies = policies::Policies::of(&kinds.policies, &world);
    for (kind, route) in kinds.routes {
        let status = contain::run(Unit::Network, || routes::attach(kind, route, &mut parents, &mut policies, &world));
        resolution.statuses.extend(status.ok().map(|status| (route.clone(), status)));
    }
    resolution.statuses.extend(policies.statuses());
    for parent in parents {
        let key = parent.record.key.clone();
        resolution.statuses.extend(parent.statuses());
        resolution.own_addresses.extend(parent.own_address.clone().map(|own| (key.clone(), own)));
        resolution.gateways.insert((key.namespace, key.name), parent.into_served());
    }
    resolution.references = world.references.into_inner();
    resolution
}
