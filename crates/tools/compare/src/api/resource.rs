//! A served resource, and its requests.

use crate::case::{APPLY_PATCH, MERGE_PATCH, Request};
use crate::coverage::{Goal, Measure};
use objects::{Served, Value, ValueExt};

const VERBS: [&str; 8] = ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
pub(super) const EDIT_VERBS: &[&str] = &["get", "patch", "update"];
const MANAGED_FIELDS: &str = "/metadata/managedFields";

#[derive(Clone, Default)]
pub(super) struct Resource {
    pub(super) api_version: String,
    pub(super) kind: &'static str,
    pub(super) plural: &'static str,
    pub(super) schema: &'static str,
    /// The OpenAPI schema, or a reference to it.
    pub(super) shape: Value,
    pub(super) is_namespaced: bool,
    /// The fields that a field selector can name, besides the name and the namespace.
    pub(super) selectable: &'static [&'static str],
    pub(super) verbs: Vec<&'static str>,
    pub(super) subresources: Vec<(&'static str, &'static [&'static str])>,
    /// The JSON pointers that controllers write to.
    pub(super) controlled: Vec<&'static str>,
    /// Valid objects. The first is minimal.
    pub(super) objects: Vec<Value>,
    pub(super) updates: Vec<Update>,
}

/// A valid write to a subresource.
#[derive(Clone)]
pub(super) struct Update {
    /// An index into `Resource::objects`.
    pub(super) object: usize,
    pub(super) subresource: &'static str,
    pub(super) pointer: &'static str,
    pub(super) value: Value,
}

impl Resource {
    pub(super) fn built_in(served: Served) -> Resource {
        let kind = served.kind;
        let mut subresources = Vec::from_iter(kind.subresources.iter().map(|(name, _, _, verbs)| (*name, *verbs)));
        subresources.extend(kind.has_status.then_some(("status", EDIT_VERBS)));
        subresources.extend(kind.has_scale.then_some(("scale", EDIT_VERBS)));
        let mut controlled = Vec::from_iter(kind.has_status.then_some("/status"));
        controlled.extend::<&[&str]>(match kind.kind {
            "Deployment" => &["/metadata/annotations/deployment.kubernetes.io~1revision"],
            "HorizontalPodAutoscaler" => &["/metadata/annotations/autoscaling.alpha.kubernetes.io~1conditions"],
            "Node" => &["/spec/taints"],
            "Secret" => &[
                "/data/token",
                "/data/ca.crt",
                "/data/namespace",
                "/metadata/annotations/kubernetes.io~1service-account.uid",
            ],
            "ServiceCIDR" | "PersistentVolume" | "PersistentVolumeClaim" | "VolumeAttributesClass" => {
                &["/metadata/finalizers"]
            }
            _ => &[],
        });
        let verbs = match kind.read_only {
            _ if kind.create_only => vec!["create"],
            Some(_) => vec!["get", "list"],
            None => VERBS.into(),
        };
        Resource {
            api_version: format!("{}/{}", served.group, served.version).trim_start_matches('/').into(),
            kind: kind.kind,
            plural: kind.plural,
            schema: served.schema,
            shape: objects::json!({"$ref": served.schema}),
            is_namespaced: kind.namespaced,
            selectable: if served.convert.is_some() { &[] } else { kind.selectable },
            verbs,
            subresources,
            controlled,
            ..Resource::default()
        }
    }

    pub(super) fn is_stored(&self) -> bool {
        self.verbs.contains(&"update")
    }

    pub(super) fn goals(&self) -> Vec<Goal> {
        let all = self.subresources.iter().copied().chain([("", self.verbs.as_slice())]);
        all.flat_map(|(subresource, verbs)| verbs.iter().flat_map(move |verb| self.goals_of(verb, subresource)))
            .collect()
    }

    fn goals_of(&self, verb: &str, subresource: &str) -> Vec<Goal> {
        let name = format!("{} {}", self.api_version, self.kind);
        vec![Measure::Kinds.of(&name), Measure::Verbs.of(&format!("{verb} {name} {subresource}"))]
    }

    /// The path of the discovery document.
    pub(super) fn root(&self) -> String {
        format!("/{}/{}", if self.api_version == "v1" { "api" } else { "apis" }, self.api_version)
    }

    /// `target` is empty, `NAME` or `NAME/SUBRESOURCE`.
    pub(super) fn request(&self, verb: &str, target: &str) -> Request {
        let scope = if self.is_namespaced { "/namespaces/${ns}" } else { "" };
        let path = format!("{}{scope}/{}/{target}", self.root(), self.plural);
        let subresource = target.split_once('/').map_or("", |(_, subresource)| subresource);
        let method = match verb {
            "create" => "POST",
            "update" => "PUT",
            "patch" => "PATCH",
            "delete" | "deletecollection" => "DELETE",
            _ => "GET",
        };
        let mut request = Request::new(method, path.trim_end_matches('/'), Value::Null).about(verb).about(subresource);
        request.goals = self.goals_of(verb, subresource);
        request.ignore.push(MANAGED_FIELDS.into());
        if self.kind.ends_with("Review") {
            // These describe the roles and the credentials of each cluster.
            let parts = ["reason", "resourceRules", "nonResourceRules", "userInfo/extra"];
            request.ignore.extend(parts.map(|part| format!("/status/{part}")));
        }
        if verb != "create" {
            let replaces_status = (verb, subresource) == ("update", "status");
            let racing = self.controlled.iter().filter(|pointer| !(replaces_status && **pointer == "/status"));
            request.ignore.extend(racing.map(ToString::to_string));
        }
        if verb == "patch" { request.typed(MERGE_PATCH) } else { request }
    }

    pub(super) fn create(&self, object: Value) -> Request {
        self.request("create", "").body(object)
    }

    pub(super) fn apply(&self, target: &str, manager: &str, object: Value) -> Request {
        let request = self.request("patch", target).typed(APPLY_PATCH).about("apply").body(object);
        tracked(request, manager)
    }
}

/// Names a field manager, and compares the managed fields.
pub(super) fn tracked(mut request: Request, manager: &str) -> Request {
    request.ignore.retain(|pointer| pointer != MANAGED_FIELDS);
    request.query(&format!("fieldManager={}-{manager}", crate::mask::MANAGER))
}

pub(super) fn name(object: &Value) -> &str {
    object.text("metadata.name")
}
