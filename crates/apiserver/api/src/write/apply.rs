//! Connects writes to server-side apply and managed fields.

use crate::accept::{SCALE, accept, accept_own};
use crate::managed::{self, Shape, Writer};
use crate::{Context, Patch, Request, Verb, conversion};
use objects::views::{Object, Workload};
use objects::{Key, Kind, Status, Value, ValueExt, json, record, registry};
use state::{Op, View};
use std::borrow::Cow;

/// The name in `fieldManager`, or else the product in the `User-Agent` header.
fn manager(request: &Request) -> Option<&str> {
    let product = request.origin.user_agent.split(|c: char| c == '/' || c.is_control()).next().unwrap_or_default();
    [request.options.field_manager.as_str(), &product[..product.floor_char_boundary(128)]]
        .into_iter()
        .find(|name| !name.is_empty())
}

/// Whether a client passes `fieldManager`, or is a Kubernetes client with a `User-Agent` of the form `PRODUCT/VERSION`.
fn names_itself(request: &Request) -> bool {
    let is_rest = request.origin.path.starts_with("/api");
    !request.options.field_manager.is_empty() || (is_rest && request.origin.user_agent.contains('/'))
}

/// Runs `work` with the writer of a request. `schema` names the form of a built-in object.
fn with_writer<T>(
    request: &Request,
    view: &View,
    schema: &str,
    context: &Context,
    work: impl FnOnce(Writer) -> T,
) -> Result<T, Status> {
    let (kind, definition) = (request.served.kind, conversion::definition(request.served.kind, view)?);
    let shape = definition
        .as_ref()
        .and_then(|definition| definition.version(kind.version))
        .map_or_else(|| Shape::built_in(schema), |version| Shape::Custom(version.schema()));
    let live = view.get(&Key::new(kind.id, &request.namespace, &request.name));
    let subresource = if request.subresource == "approval" { "status" } else { &request.subresource };
    Ok(work(Writer {
        manager: manager(request).unwrap_or("unknown"),
        creator: live.and_then(|live| live.creator.as_deref()),
        api_version: &request.served.api_version(),
        subresource,
        time: &context.now.rfc3339(),
        shape,
        has_status: kind.has_status,
    }))
}

/// The object after an apply, with its managed fields. `live` is null if there is none yet.
pub(super) fn applied(
    request: &Request,
    view: &View,
    live: &Value,
    context: &Context,
) -> Result<(Value, Vec<String>), Status> {
    let (kind, mut config, mut live, mut warnings) =
        (request.served.kind, Cow::Borrowed(&request.body.value), Cow::Borrowed(live), Vec::new());
    if let Some(field) = ["apiVersion", "kind"].into_iter().find(|field| config.text(field).is_empty()) {
        return Err(Status::bad_request(format!("{field} is required in an applied configuration")).at(field));
    }
    if request.subresource == "scale" {
        let scale = accept(request, &SCALE, config.into_owned())?.0;
        let scale = Workload::of(&scale);
        config = Cow::Owned(json!({"metadata": scale.metadata()}));
        config.to_mut().set(kind.scale_paths[0], scale.spec().replicas().unwrap_or(0));
    }
    request.served.convert.filter(|_| !live.is_null()).inspect(|(to, _)| to(live.to_mut()));
    let accept = |merged: Value| {
        let object;
        (object, warnings) = accept_own(request, view, merged)?;
        Ok(object)
    };
    let mut object = with_writer(request, view, request.served.schema, context, |writer| {
        writer.apply(&live, &config, request.options.force, accept)
    })??;
    request.served.convert.inspect(|(_, from)| from(&mut object));
    Ok((object, warnings))
}

/// Records the creator of an object, if it names itself. Such clients later migrate their entry to server-side apply.
pub(super) fn track_creation(
    request: &Request,
    view: &View,
    object: &mut Value,
    context: &Context,
) -> Result<(), Status> {
    object.remove_at(managed::PATH);
    if !names_itself(request) {
        return Ok(());
    }
    let mut defaulted = with_defaults(request.served.kind, object);
    if let Some((to_served, _)) = request.served.convert {
        to_served(&mut defaulted);
    }
    with_writer(request, view, request.served.schema, context, |writer| writer.create(&mut defaulted))?;
    defaulted.remove_at(managed::PATH).into_iter().for_each(|entries| object.set(managed::PATH, entries));
    Ok(())
}

/// Stores only the name of any other creator, until a second client changes the object.
pub(super) fn note_creator(request: &Request, view: &View, op: &mut Op) {
    match (op, manager(request)) {
        (Op::Create { object, .. }, Some(name)) if request.patch.is_none() && !names_itself(request) => {
            *object = record::with_creator(object, name);
        }
        (Op::Update { key, object, .. }, name) if request.subresource != "status" && request.verb != Verb::Delete => {
            let creator = view.get(key).and_then(|old| old.creator.as_deref());
            if creator.is_some() && creator != name {
                *object = record::with_creator(object, "");
            }
        }
        _ => {}
    }
}

/// A copy of an updated Service for `track`. The ports and addresses that the server chooses have no manager.
pub(super) fn before_allocation(request: &Request, new: &Value, old: &Value) -> Option<Value> {
    let kind = request.served.kind;
    let is_tracked = request.patch != Some(Patch::Apply) && Object::of(old).metadata().managed_fields().is_set();
    if kind.id != registry::SERVICE || !request.subresource.is_empty() || !is_tracked {
        return None;
    }
    Some(with_defaults(kind, new))
}

/// A writer manages the defaults of what it writes, but not the copy that the server makes of a claim's source.
fn with_defaults(kind: &Kind, object: &Value) -> Value {
    let mut defaulted = object.clone();
    (kind.default)(&mut defaulted);
    if kind.id == registry::PERSISTENT_VOLUME_CLAIM {
        for field in ["spec.dataSource", "spec.dataSourceRef"] {
            objects::strategy::restore(&mut defaulted, object, field);
        }
    }
    defaulted
}

/// Records the fields that a write other than an apply changes, if the object has managed fields.
pub(super) fn track(
    request: &Request,
    view: &View,
    old: &Value,
    new: &mut Value,
    requested: Option<Value>,
    context: &Context,
) -> Result<(), Status> {
    if [old, new].iter().all(|object| object.at(managed::PATH).is_null()) {
        return Ok(());
    }
    // The empty list has been removed with the other zero values.
    if request.body.value.at(managed::PATH) == &json!([]) && !request.served.kind.id.is_custom() {
        new.set(managed::PATH, json!([{}]));
    }
    with_writer(request, view, request.served.schema, context, |writer| {
        if let Some(mut requested) = requested {
            objects::strategy::restore(&mut requested, new, managed::PATH);
            writer.update(old, &mut requested);
            return objects::strategy::restore(new, &requested, managed::PATH);
        }
        let Some((to_served, _)) = request.served.convert else { return writer.update(old, new) };
        let (mut before, mut after) = (old.clone(), new.clone());
        to_served(&mut before);
        to_served(&mut after);
        writer.update(&before, &mut after);
        objects::strategy::restore(new, &after, managed::PATH);
    })
}

/// The same for a controller. Its writes of the status are not recorded.
pub(super) fn track_controller(kind: &Kind, old: Object, new: &mut Value) {
    if old.metadata().managed_fields().is_set()
        && ["spec", "metadata"].iter().any(|part| old.member(part) != Object::of(new).member(part))
    {
        let (shape, api_version) = (
            Shape::built_in(if kind.id.is_custom() {
                "io.k8s.apimachinery.pkg.apis.meta.v1.PartialObjectMetadata"
            } else {
                kind.schema
            }),
            old.api_version(),
        );
        Writer {
            manager: "kube-controller-manager",
            api_version,
            subresource: "",
            time: "",
            shape,
            has_status: true,
            creator: None,
        }
        .update(&old.tree(), new);
    }
}
