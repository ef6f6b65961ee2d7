//! The values that Go writes for unset fields, such as a container's `resources: {}`.
//!
//! Balsa does not store them. Policies select them without a test, and the patches of webhooks add to them.

use objects::Value;
use objects::fields::{self, Field, Type};

/// Removes the zero values that Go would omit, and adds those that it would write.
pub(super) fn write_as_go(ty: &Type, value: &mut Value) {
    fields::drop_zeros(ty, value);
    fill(ty, value);
}

fn fill(ty: &Type, value: &mut Value) {
    if let Value::Array(items) = value {
        return items.iter_mut().for_each(|item| fill(ty, item));
    }
    for field in ty.fields() {
        let Value::Object(members) = value else { return };
        if !members.contains_key(field.name) {
            members.extend(field.unset_value().map(|unset| (field.name.to_string(), unset)));
        }
        let member = if field.name == "^" { Some(&mut *value) } else { members.get_mut(field.name) };
        if let Some((member, inner)) = member.and_then(|member| Some((member, field.inner()?))) {
            fill(inner, member);
        }
    }
}

/// Reverses `fill` in a changed object. `original` is the object before it was filled.
pub(super) fn clear(ty: &Type, value: &mut Value, original: &Value) {
    match value {
        Value::Array(items) => {
            // If items were added or removed, their positions no longer identify them.
            let originals = original.as_array().filter(|originals| originals.len() == items.len());
            for (i, item) in items.iter_mut().enumerate() {
                clear(ty, item, originals.map_or(&Value::Null, |originals| &originals[i]));
            }
        }
        Value::Object(members) => members.retain(|name, member| {
            let Some(field) = ty.field(name) else { return true };
            let original = original.get(name);
            if let Some(inner) = field.inner() {
                clear(inner, member, original.unwrap_or(&Value::Null));
            }
            original.is_some() || !is_unset(field, member)
        }),
        _ => {}
    }
}

fn is_unset(field: &Field, value: &Value) -> bool {
    field.unset_value().is_some_and(|unset| unset == *value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn only_what_was_filled_and_is_unchanged_is_cleared() {
        let ty = fields::by_name("core.Pod").unwrap();
        let original = json!({"spec": {"containers": [{"name": "a"}, {"name": "b", "resources": {}}, {"name": "c"}]}});
        let mut pod = original.clone();
        fill(ty, &mut pod);
        let containers = ["a", "b", "c"].map(|name| json!({"name": name, "resources": {}}));
        assert_eq!(pod, json!({"metadata": {}, "spec": {"containers": containers}, "status": {}}));

        let mut expected = original.clone();
        for object in [&mut pod, &mut expected] {
            object["spec"]["containers"][2]["resources"]["limits"] = json!({"cpu": "1"});
        }
        clear(ty, &mut pod, &original);
        assert_eq!(pod, expected);
    }
}
