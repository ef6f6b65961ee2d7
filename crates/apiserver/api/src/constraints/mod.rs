//! Rules about the fields of a type, which apply wherever that type occurs.
//!
//! They apply to clients only, so a stored template keeps yielding pods. An update may break a rule as often as the stored
//! object does.

mod cluster;
mod pods;
mod rule;
mod schemas;

use objects::json::{FINDINGS_MAX, told};
use objects::{FieldErrors, Served, Status, Value, fields, views::Object};
use rule::{Rule, Severity};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

/// The types that have rules, or contain one that has.
static TYPES: LazyLock<Types> = LazyLock::new(Types::compile);

struct Types {
    nodes: Vec<Node>,
    by_name: BTreeMap<&'static str, usize>,
    by_schema: BTreeMap<&'static str, usize>,
}

#[derive(Default)]
struct Node {
    rules: Vec<Bound>,
    children: BTreeMap<&'static str, Child>,
}

/// A rule for one of its fields.
struct Bound {
    field: &'static str,
    rule: &'static Rule,
}

#[derive(Clone, Copy)]
struct Child {
    node: usize,
    is_map: bool,
}

/// The place of a value. It becomes text only in a finding.
enum Path<'a> {
    Root,
    Field(&'a Path<'a>, &'a str),
    Item(&'a Path<'a>, &'a dyn fmt::Display),
}

/// How often an object breaks a rule, and the first places.
struct Breach {
    severity: Severity,
    n: usize,
    errors: FieldErrors,
}

/// By node and position of the rule.
type Breaches = BTreeMap<(usize, usize), Breach>;

/// Returns the warnings. `object` and `old` are in the stored version.
pub(crate) fn check(served: &Served, object: &Value, old: Option<&Value>) -> Result<Vec<String>, Status> {
    let Some(root) = TYPES.by_schema.get(served.kind.schema) else { return Ok(Vec::new()) };
    let (mut breaches, mut stored) = (Breaches::new(), Breaches::new());
    walk(*root, object, &Path::Root, &mut breaches);
    if !breaches.is_empty()
        && let Some(old) = old
    {
        walk(*root, old, &Path::Root, &mut stored);
    }
    breaches.retain(|id, breach| stored.get(id).is_none_or(|known| known.n < breach.n));

    let (mut errors, mut warnings) = (FieldErrors::default(), Vec::new());
    for breach in breaches.into_values() {
        let first = breach.errors.0.iter().take(3);
        match breach.severity {
            Severity::Reject => errors.extend(breach.errors),
            Severity::Tolerate => warnings.extend(first.map(|error| format!("{error} (Kubernetes rejects this)"))),
            Severity::Warn => warnings.extend(first.map(ToString::to_string)),
        }
    }
    if !errors.is_empty() {
        return Err(Status::invalid(served.kind, Object::of(object).name(), served.in_its_words(errors)));
    }
    Ok(warnings)
}

fn walk(node: usize, value: &Value, path: &Path, breaches: &mut Breaches) {
    let Some(members) = value.as_object() else { return };
    for (i, Bound { field, rule }) in TYPES.nodes[node].rules.iter().enumerate() {
        rule.check.apply(value, field, &mut |report| {
            let new = || Breach { severity: rule.severity, n: 0, errors: FieldErrors::default() };
            let breach = breaches.entry((node, i)).or_insert_with(new);
            breach.n += 1;
            if breach.n <= FINDINGS_MAX / 10 {
                report(&told(&Path::Field(path, field).to_string(), 0).unwrap_or_default(), &mut breach.errors);
            }
        });
    }
    for (name, member) in members.iter().filter(|(_, member)| member.is_object() || member.is_array()) {
        let Some(child) = TYPES.nodes[node].children.get(name.as_str()) else { continue };
        let path = &Path::Field(path, name);
        match member {
            Value::Array(items) => {
                items.iter().enumerate().for_each(|(i, item)| walk(child.node, item, &Path::Item(path, &i), breaches))
            }
            Value::Object(entries) if child.is_map => {
                entries.iter().for_each(|(key, entry)| walk(child.node, entry, &Path::Item(path, key), breaches))
            }
            _ => walk(child.node, member, path, breaches),
        }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Path::Root => Ok(()),
            Path::Field(Path::Root, name) => f.write_str(name),
            Path::Field(parent, name) => write!(f, "{parent}.{name}"),
            Path::Item(parent, key) => write!(f, "{parent}[{key:.100}]"),
        }
    }
}

fn all_rules() -> impl Iterator<Item = &'static Rule> {
    [cluster::RULES, pods::RULES, schemas::RULES].into_iter().flatten()
}

impl Types {
    fn compile() -> Types {
        let mut types = Types { nodes: Vec::new(), by_name: BTreeMap::new(), by_schema: BTreeMap::new() };
        for kind in objects::kinds() {
            if let Some(ty) = fields::by_schema(kind.schema) {
                let node = types.add(ty);
                types.by_schema.insert(kind.schema, node);
            }
        }
        types
    }

    fn add(&mut self, ty: &'static fields::Type) -> usize {
        if let Some(node) = self.by_name.get(ty.name) {
            return *node;
        }
        let node = self.nodes.len();
        self.nodes.push(Node::default());
        self.by_name.insert(ty.name, node);
        self.fill(node, ty);
        node
    }

    /// Adds the rules and the children of a type, and of the types that are embedded in it.
    fn fill(&mut self, node: usize, ty: &'static fields::Type) {
        for rule in all_rules().filter(|rule| rule.ty == ty.name) {
            self.nodes[node].rules.extend(rule.fields.split(' ').map(|field| Bound { field, rule }));
        }
        for field in ty.fields() {
            let Some(inner) = field.element() else { continue };
            if field.name == "^" {
                self.fill(node, inner);
                continue;
            }
            let child = self.add(inner);
            if !(self.nodes[child].rules.is_empty() && self.nodes[child].children.is_empty()) {
                self.nodes[node].children.insert(field.name, Child { node: child, is_map: field.is_map() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_names_fields_that_exist() {
        for rule in all_rules() {
            let ty = fields::by_name(rule.ty).unwrap_or_else(|| panic!("no type {}", rule.ty));
            assert!(rule.fields.split(' ').all(|field| ty.field(field).is_some()), "{}: {}", rule.ty, rule.fields);
        }
    }
}
