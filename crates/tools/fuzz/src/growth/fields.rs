//! Lists the lists, maps and strings of a kind's schema.

use crate::mutate::{resolved, schema};
use objects::{Served, Value, ValueExt};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    List,
    Map,
    Text,
}

/// A step from a value to a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Member(&'static str),
    /// The first item of a list.
    Item,
    /// The value of the map key `ENTRY`.
    Entry,
}

pub(super) const ENTRY: &str = "a";

#[derive(Clone)]
pub(super) struct Field {
    pub(super) served: Served,
    pub(super) path: Vec<Step>,
    pub(super) shape: Shape,
}

impl Field {
    /// The path as a JSON pointer.
    pub(super) fn pointer(&self) -> String {
        let segment = |step: &Step| match step {
            Step::Member(name) => format!("/{name}"),
            Step::Item => "/0".into(),
            Step::Entry => format!("/{ENTRY}"),
        };
        self.path.iter().map(segment).collect()
    }

    pub(super) fn is_status(&self) -> bool {
        self.served.kind.has_status && self.path[0] == Step::Member("status")
    }
}

impl std::fmt::Display for Field {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.served.api_version(), self.served.kind.kind, self.pointer())
    }
}

struct Walk {
    served: Served,
    path: Vec<Step>,
    /// A type that occurs in several places of a kind, such as a probe, is listed at the first.
    seen: BTreeSet<&'static str>,
    found: Vec<Field>,
}

impl Walk {
    fn visit(&mut self, field: &'static Value) {
        let (name, schema) = resolved(field);
        let is_template_metadata = name == "ObjectMeta" && self.path.len() > 1;
        match (schema.text("type"), schema.at("properties").as_object()) {
            ("string", _) => self.note(Shape::Text),
            ("array", _) => {
                self.note(Shape::List);
                self.enter(Step::Item, schema.at("items"));
            }
            ("object", None) => {
                self.note(Shape::Map);
                self.enter(Step::Entry, schema.at("additionalProperties"));
            }
            (_, Some(members)) if is_template_metadata => {
                for member in ["annotations", "finalizers", "labels"] {
                    self.enter(Step::Member(member), &members[member]);
                }
            }
            (_, Some(members)) if name.is_empty() || self.seen.insert(name) => {
                members.iter().for_each(|(member, inner)| self.enter(Step::Member(member), inner));
            }
            _ => {}
        }
    }

    fn enter(&mut self, step: Step, field: &'static Value) {
        self.path.push(step);
        self.visit(field);
        self.path.pop();
    }

    fn note(&mut self, shape: Shape) {
        self.found.push(Field { served: self.served, path: self.path.clone(), shape });
    }
}

pub(super) fn of(served: Served) -> Vec<Field> {
    let mut walk = Walk { served, path: Vec::new(), seen: BTreeSet::new(), found: Vec::new() };
    walk.visit(schema(served.schema));
    walk.found.retain(|field| ![Step::Member("apiVersion"), Step::Member("kind")].contains(&field.path[0]));
    walk.found
}
