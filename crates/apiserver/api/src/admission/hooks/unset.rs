//! The values that Go writes for unset fields, such as a container's `resources: {}`.
//!
//! Balsa does not store them. Policies select them without a test, and the patches of webhooks add to them.

use objects::Value;
use objects::fields::{self, Type};
use std::collections::HashMap;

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

/// Removes from a changed object what `write_as_go` added and the change left alone. `original` is the object before
/// that call, and `filled` the object after it.
pub(super) fn clear(value: &mut Value, filled: &Value, original: &Value) {
    match (value, filled) {
        (Value::Array(items), Value::Array(before)) => {
            // If items were added or removed, only their names identify them.
            let keeps_positions = items.len() == before.len();
            let named: HashMap<&str, usize> =
                before.iter().enumerate().filter_map(|(i, item)| Some((name_of(item)?, i))).collect();
            for (i, item) in items.iter_mut().enumerate() {
                let is_in_place = keeps_positions && name_of(item) == name_of(&before[i]);
                let source =
                    if is_in_place { Some(i) } else { name_of(item).and_then(|name| named.get(name).copied()) };
                if let Some(source) = source {
                    clear(item, &before[source], &original[source]);
                }
            }
        }
        (Value::Object(members), Value::Object(before)) => members.retain(|name, member| {
            let Some(before) = before.get(name) else { return true };
            let is_filler = original.get(name).is_none() && member == before;
            clear(member, before, &original[name]);
            !is_filler
        }),
        _ => {}
    }
}

fn name_of(item: &Value) -> Option<&str> {
    item.get("name")?.as_str()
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

        let (filled, mut expected) = (pod.clone(), original.clone());
        for object in [&mut pod, &mut expected] {
            object["spec"]["containers"][2]["resources"]["limits"] = json!({"cpu": "1"});
        }
        clear(&mut pod, &filled, &original);
        assert_eq!(pod, expected);
    }

    #[test]
    fn zero_values_of_the_user_and_of_the_patch_stay_when_a_list_grows() {
        let sleeper = |name: &str| json!({"name": name, "lifecycle": {"postStart": {"sleep": {"seconds": 0}}}});
        let original = json!({"spec": {"containers": [sleeper("a"), {"name": "b"}]}});
        let mut filled = original.clone();
        fill(fields::by_name("core.Pod").unwrap(), &mut filled);
        let mut pod = filled.clone();
        pod["spec"]["containers"].as_array_mut().unwrap().insert(0, sleeper("added"));
        clear(&mut pod, &filled, &original);
        assert_eq!(pod, json!({"spec": {"containers": [sleeper("added"), sleeper("a"), {"name": "b"}]}}));
    }
}
