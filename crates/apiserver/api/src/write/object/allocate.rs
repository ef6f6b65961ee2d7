//! The stage `allocate`: addresses and ports, and then the generation and the managed fields of the final object.

use super::{Write, warnings, writes_status};
use crate::Patch;
use crate::managed;
use crate::write::apply;
use objects::views::Object;
use objects::{Key, Kind, Status, Value, ValueExt, json, registry};

pub(super) fn run(write: &mut Write) -> Result<(), Status> {
    let (request, kind, object) = (write.request, write.request.served.kind, &mut write.new);
    let Some(old) = &mut write.old else {
        // A second creation of the same name is a conflict, not a clash of the values that the first one holds.
        let (namespace, name) = (Object::of(object).namespace(), Object::of(object).name());
        if kind.strategy.claims.is_some() && write.view.get(&Key::new(kind.id, namespace, name)).is_some() {
            return Err(Status::already_exists(kind, name));
        }
        return (kind.strategy.allocate)(object, None, write.view, write.context.rng);
    };
    if request.subresource != "status" {
        (kind.strategy.allocate)(object, Some(&old.object), write.view, write.context.rng)?;
    }

    let is_new_generation = !writes_status(request) && is_new_generation(kind, object, &old.object);
    if is_new_generation {
        Object::edit(object).metadata().generation().set(old.record.header.generation + 1);
    }
    // A new generation of a workload repeats the warnings about its template. Other updates return only new warnings.
    let repeats = (is_new_generation && kind.id != registry::POD) || kind.id == registry::SERVICE;
    let known = if repeats || old.advice.is_empty() { Vec::new() } else { warnings::about_content(kind, &old.object) };
    write.warnings.extend(old.advice.drain(..).filter(|warning| !known.contains(warning)));

    Object::edit(object).metadata().resource_version().set(Value::from(old.record.header.revision.to_string()));
    let is_apply = request.patch == Some(Patch::Apply);
    if !old.managers.is_null() && (is_apply || request.subresource.is_empty()) {
        Object::edit(object).metadata().managed_fields().set(old.managers.take());
    }
    if is_apply {
        managed::keep_times(&old.object, object);
        return Ok(());
    }
    apply::track(request, write.view, &old.object, object, old.requested.take(), write.context)
}

/// For a custom resource, any change outside the metadata and the status is a new generation.
fn is_new_generation(kind: &Kind, new: &Value, old: &Value) -> bool {
    let names = [new, old].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys());
    let mut own =
        names.filter(|name| kind.id.is_custom() && *name != "metadata" && (*name != "status" || !kind.has_status));
    let is_unset = |value: &Value| value.is_null() || (!kind.id.is_custom() && *value == json!({}));
    let differ = |new: &Value, old: &Value| new != old && !(is_unset(new) && is_unset(old));
    own.any(|name| new[name] != old[name])
        || kind.generation_of.iter().any(|field| differ(new.at(field), old.at(field)))
}
