//! Deploys a scenario's manifests, and removes what it created. Existing objects are never changed.

use crate::api;
use crate::world::{NAMESPACE, World};
use anyhow::{Context, Result, bail};
use objects::views::{CustomResourceDefinition, Object};
use objects::{Value, ValueExt, registry};
use protos::objects as pb;

pub(crate) fn namespace(world: &World) -> &str {
    world.scenario.application.as_ref().and_then(|application| application.namespace.as_deref()).unwrap_or(NAMESPACE)
}

fn describe(key: &pb::Key) -> String {
    let namespace = if key.namespace.is_empty() { String::new() } else { format!(" -n {}", key.namespace) };
    format!("{}.{} {}{namespace}", key.resource, key.group, key.name).replace(". ", " ")
}

async fn key_of(world: &World, object: Object<'_>) -> Result<pb::Key> {
    let (api_version, kind) = (object.api_version(), object.kind());
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
    let (resource, is_namespaced) = match registry::by_kind_name(kind).filter(|known| known.group == group) {
        Some(known) => (known.plural.to_string(), known.namespaced),
        None => {
            let request = pb::ListRequest {
                key: api::key("apiextensions.k8s.io", "customresourcedefinitions", "", ""),
                ..Default::default()
            };
            let all = api::list(world, &request).await.map_err(api::failed("list the CustomResourceDefinitions"))?;
            let found = all.iter().find(|one| {
                CustomResourceDefinition::of(one).spec().group() == group
                    && CustomResourceDefinition::of(one).spec().names().kind() == kind
            });
            let found =
                found.with_context(|| format!("application.manifests: unknown kind {kind:?} of {api_version:?}"))?;
            let found = CustomResourceDefinition::of(found);
            (found.spec().names().plural().into(), found.spec().scope() == "Namespaced")
        }
    };
    let namespace = match object.namespace() {
        _ if !is_namespaced => "",
        "" => namespace(world),
        own => own,
    };
    let name = object.name();
    if name.is_empty() {
        bail!("application.manifests: a {kind} has no metadata.name");
    }
    Ok(pb::Key {
        group: group.into(),
        version: version.into(),
        resource,
        namespace: namespace.into(),
        name: name.into(),
    })
}

/// Creates the objects in order, and adds each to `created`.
pub(crate) async fn deploy(world: &World, objects: &[Value], created: &mut Vec<pb::Key>) -> Result<()> {
    for object in objects {
        let key = key_of(world, Object::of(object)).await?;
        let name = describe(&key);
        match api::create(world, Some(key.clone()), "", object).await {
            Err(status) if status.code() == tonic::Code::AlreadyExists => {
                bail!("application.manifests: {name} already exists; to test a running application, omit `manifests`");
            }
            result => result.map_err(api::failed(&format!("create {name}")))?,
        }
        created.push(key);
        let words: Vec<String> = name.split(' ').map(cli_support::text::quote).collect();
        let remedy = format!("{} delete {}", world.kubectl, words.join(" "));
        world.recorder.stands(name, vec![remedy]).map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

fn is_complete(workload: &Value) -> bool {
    let count = |path: &str| workload.at(path).as_i64();
    let wanted = count("spec.replicas").or(count("status.desiredNumberScheduled")).unwrap_or(1);
    count("status.readyReplicas").or(count("status.numberReady")).unwrap_or(0) >= wanted
}

/// The first of the created workloads that lacks ready pods.
pub(crate) async fn missing(world: &World, created: &[pb::Key]) -> Option<String> {
    for key in created.iter().filter(|key| key.group == "apps" && key.resource != "controllerrevisions") {
        if !api::get(world, Some(key.clone())).await.is_ok_and(|workload| is_complete(&workload)) {
            return Some(format!("{} does not have all its pods ready", describe(key)));
        }
    }
    None
}

pub(crate) async fn remove(world: &World, created: &[pb::Key]) -> Result<()> {
    let mut result = Ok(());
    for key in created.iter().rev() {
        let deleted =
            api::delete(world, Some(key.clone()), None).await.map(|()| world.recorder.is_gone(&describe(key)));
        result = result.and(deleted.map_err(api::failed(&format!("delete {}", describe(key)))));
    }
    result
}
