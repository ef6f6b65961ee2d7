//! Custom resources: the kinds that CustomResourceDefinitions add to the registry, and their schemas.
//!
//! Rules: kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions.

mod check;
mod cost;
mod formats;
mod kind;
mod nested;
#[cfg(test)]
mod rule_tests;
mod rules;
mod schema;
mod shape;
#[cfg(test)]
mod tests;

pub use check::check_definition;
pub use kind::{Definition, Version};
pub use nested::mistyped_keywords;
pub use schema::Schema;
pub use shape::shorten_whole_numbers;

use objects::strategy::Objects;
use objects::{Key, Kind, KindId, Record, Served, registry};
use std::sync::Arc;

/// The definition in a stored CRD, if it is established.
pub fn definition_in(record: &Record) -> Option<Arc<Definition>> {
    Some(declared_in(record)).filter(|definition| definition.is_established)
}

/// The same, established or not.
pub fn declared_in(record: &Record) -> Arc<Definition> {
    record.derived(|| Definition::of(record))
}

pub fn definitions(objects: &dyn Objects) -> impl Iterator<Item = Arc<Definition>> {
    objects.all(registry::DEFINITION).filter_map(|record| definition_in(record))
}

/// The definition that a custom kind came from, unless it has been deleted since.
pub fn definition_of(objects: &dyn Objects, kind: &Kind) -> Option<Arc<Definition>> {
    let record = kind.id.is_custom().then(|| objects.get(&Key::new(registry::DEFINITION, "", &kind.resource())))??;
    definition_in(record).filter(|definition| definition.id == kind.id)
}

/// Every built-in kind, and every custom kind in its storage version.
pub fn kinds(objects: &dyn Objects) -> impl Iterator<Item = &'static Kind> {
    registry::kinds().iter().chain(definitions(objects).map(|definition| definition.storage().kind))
}

/// Every served version of every built-in and custom kind.
pub fn served(objects: &dyn Objects) -> impl Iterator<Item = Served> {
    registry::served().chain(definitions(objects).flat_map(|definition| definition.served().collect::<Vec<_>>()))
}

/// An empty version selects the preferred one.
pub fn find_served(objects: &dyn Objects, group: &str, version: &str, plural: &str) -> Option<Served> {
    let is_it = |served: &Served| {
        served.kind.plural == plural && served.group == group && ["", served.version].contains(&version)
    };
    registry::served().find(is_it).or_else(|| {
        definition_in(objects.get(&Key::new(registry::DEFINITION, "", &format!("{plural}.{group}")))?)?
            .served()
            .find(is_it)
    })
}

/// The kind that an owner reference or a similar reference names.
pub fn kind_named(objects: &dyn Objects, api_version: &str, name: &str) -> Option<&'static Kind> {
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    kinds(objects).find(|kind| kind.kind == name && kind.group == group)
}

pub fn kind_by_id(objects: &dyn Objects, id: KindId) -> Option<&'static Kind> {
    registry::kind(id).or_else(|| {
        definitions(objects).find(|definition| definition.id == id).map(|definition| definition.storage().kind)
    })
}
