//! Bounds the work of a schema, so that a small custom resource with a simple schema needs no thread of its own.

use crate::Schema;

/// This many nodes of a rule, or names and bytes of a schema, cost about as much as one pass over a value.
const NODES_PER_PASS: usize = 2;
const NAMES_PER_PASS: usize = 16;
/// A longer name counts as several.
const NAME_BYTES: usize = 8;

impl Schema {
    /// The passes over an object that its defaults and its validation can cost. `None` if the size of the object does not
    /// bound them. It compiles the rules.
    pub(crate) fn passes_max(&self) -> Option<usize> {
        let has_nested_default = self.default.as_ref().is_some_and(|default| default.is_object() || default.is_array());
        if self.pattern.is_some() || has_nested_default {
            return None;
        }
        // An error message quotes these for each value.
        let names = self.required.iter().chain(self.list_keys.iter()).map(String::len);
        let quoted = names.chain(self.choices.iter().map(|choice| choice.to_string().len()));
        let (mut n_names, mut below) = (quoted.map(|n_bytes| 1 + n_bytes / NAME_BYTES).sum::<usize>(), 0);
        let properties = self.properties.iter().map(|(name, schema)| (name.len(), schema));
        for (name_bytes, schema) in properties.chain(self.inner.as_deref().map(|inner| (0, inner))) {
            n_names += 1 + schema.default.as_ref().map_or(0, |default| name_bytes + default.to_string().len());
            below = below.max(schema.passes_max()?);
        }
        let alternatives = self.junctions.iter().flat_map(|(_, schemas)| schemas);
        let of_alternatives: usize = alternatives.map(Schema::passes_max).sum::<Option<_>>()?;
        let n_nodes: usize = self.rules.iter().map(|rule| rule.n_linear_nodes()).sum::<Option<_>>()?;
        Some(1 + below + of_alternatives + n_nodes / NODES_PER_PASS + n_names / NAMES_PER_PASS)
    }
}

#[cfg(test)]
mod tests {
    use objects::{Value, json};

    #[test]
    fn only_simple_schemas_have_a_bound() {
        let passes = |spec: Value| {
            let document = json!({"type": "object", "properties": {"spec": spec}});
            crate::Schema::of_resource(&document, "", &mut Default::default()).passes_max()
        };
        let with_rule = |rule: &str| passes(json!({"type": "string", "x-kubernetes-validations": [{"rule": rule}]}));
        assert_eq!(passes(json!({"type": "string"})), Some(2));
        assert_eq!(passes(json!({"type": "string", "default": "x".repeat(1_600)})), Some(102));
        assert_eq!(passes(json!({"type": "string", "enum": ["x".repeat(12_800)]})), Some(102));
        assert_eq!(passes(json!({"type": "string", "pattern": "a"})), None);
        assert_eq!(passes(json!({"type": "object", "default": {}})), None);
        assert_eq!(with_rule("size(self) <= 3"), Some(4));
        assert_eq!(["[1].all(a, true)", "self.matches('a')", "self + self != ''"].map(with_rule), [None; 3]);
    }
}
