//! The warnings about an object that is accepted.

use crate::{Request, conversion};
use objects::views::Object;
use objects::{Kind, Status, Value, registry, validate};
use state::View;

const FINALIZERS_MAX: usize = 10;

pub(super) fn about_content(kind: &Kind, object: &Value) -> Vec<String> {
    let unserved = match kind.group {
        "gateway.networking.k8s.io" if edge_config::routes::KINDS.contains(&kind.kind) => {
            edge_config::routes::unsupported(object)
                .map(|why| format!("the built-in gateway controller rejects this route: {why}"))
        }
        "gateway.networking.k8s.io" => {
            Some(format!("{} is stored, but the built-in gateway controller ignores it", kind.kind))
        }
        _ => None,
    };
    let finalizers = Object::of(object).metadata().finalizers().iter();
    let bare = finalizers.filter(|name| kind.id.is_custom() && validate::is_bare_finalizer(name)).take(FINALIZERS_MAX);
    let bare = bare.map(|name| {
        format!("metadata.finalizers: {name:?}: prefer a name with a domain and a path, such as example.com/cleanup")
    });
    let own =
        if kind.id == registry::AUTOSCALER { metering::autoscalers::warnings(object) } else { (kind.warn)(object) };
    [own, objects::ignored::warnings(kind.id, object), bare.chain(unserved).collect()].concat()
}

/// The warnings that depend on other objects: for a Deployment, a claim, an Ingress of the built-in proxy, and a custom resource.
pub(super) fn about_context(
    request: &Request,
    object: &Value,
    old: Option<&Value>,
    view: &View,
) -> Result<Vec<String>, Status> {
    let kind = request.served.kind;
    if kind.id == registry::DEPLOYMENT {
        return Ok(Vec::from_iter(super::replicas::warning(object, old, view)));
    }
    if !request.subresource.is_empty() {
        return Ok(Vec::new());
    }
    if kind.id == registry::INGRESS && objects::kinds::ingress_class::is_served(object, view) {
        let mut problems = edge_config::nginx::read(object, view).problems;
        problems.extend(edge_config::acme::is_requested(object, view).err());
        return Ok(problems);
    }
    if kind.id == registry::PERSISTENT_VOLUME_CLAIM {
        return Ok(Vec::from_iter(objects::kinds::volume_claim::sharing_warning(object, view)));
    }
    let Some(old) = old else { return Ok(Vec::new()) };
    let definition = conversion::definition(kind, view)?;
    let version = definition.as_ref().and_then(|definition| definition.version(kind.version));
    Ok(version.map(|version| version.schema().tolerated(object, old)).unwrap_or_default())
}
