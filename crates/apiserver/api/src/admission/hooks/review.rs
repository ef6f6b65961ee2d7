//! The AdmissionRequest: all that a webhook or a policy sees of a request.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers (request).

use super::{Attempt, Operation, unset};
use crate::{Request, Stop};
use objects::views::Object;
use objects::{Served, Value, fields, json, registry};

pub(super) const OMITTED_IF_EMPTY: [&str; 4] = ["name", "namespace", "subResource", "requestSubResource"];

impl Attempt<'_> {
    /// `served` is the version that the webhook or the policy has asked for.
    pub(super) fn described(&self, object: &Value, served: &Served) -> Result<Value, Stop> {
        let (request, own) = (self.request, &self.request.served);
        let (new, old) = (self.shown(object, served)?, self.shown(self.old, served)?);
        let subject = Object::of(if new.is_null() { &old } else { &new });
        let (group, version) = subject.api_version().split_once('/').unwrap_or(("", subject.api_version()));
        let kind = json!({"group": group, "version": version, "kind": subject.kind()});
        let own_kind = json!({"group": own.group, "version": own.version, "kind": own.kind.kind});
        let resource =
            |served: &Served| json!({"group": served.group, "version": served.version, "resource": served.kind.plural});
        let mut described = json!({
            "kind": kind, "requestKind": if subject.kind() == own.kind.kind { &own_kind } else { &kind },
            "resource": resource(served), "requestResource": resource(own),
            "operation": self.operation.name(), "userInfo": crate::review::user_info(&request.identity),
            "dryRun": request.options.dry_run, "options": self.options(),
        });
        let name = if request.name.is_empty() { subject.name() } else { &request.name };
        let texts = [name, self.namespace_name(), self.subresource_in(served), &request.subresource];
        for (field, text) in OMITTED_IF_EMPTY.into_iter().zip(texts).filter(|(_, text)| !text.is_empty()) {
            described[field] = text.into();
        }
        (described["object"], described["oldObject"]) = (new, old);
        Ok(described)
    }

    /// A request about a Namespace is in that namespace, so a rule for a namespace also covers its deletion.
    pub(super) fn namespace_name(&self) -> &str {
        match self.request.served.kind.id {
            registry::NAMESPACE => self.request.object_name(),
            _ => &self.request.namespace,
        }
    }

    /// An object in the version `served`, as Kubernetes would write it.
    fn shown(&self, object: &Value, served: &Served) -> Result<Value, Stop> {
        let mut shown = object.clone();
        self.translate(&mut shown, served, true)?;
        if let Some(ty) = type_of(&shown, served) {
            unset::write_as_go(ty, &mut shown);
        }
        Ok(shown)
    }

    fn options(&self) -> Value {
        let mut options = match self.operation {
            Operation::Connect => return Value::Null,
            Operation::Create => write_options("CreateOptions", self.request),
            Operation::Update => write_options("UpdateOptions", self.request),
            Operation::Delete => delete_options(self.request, self.old),
        };
        options["apiVersion"] = "meta.k8s.io/v1".into();
        options["dryRun"] = self.request.options.dry_run.then(|| json!(["All"])).into();
        without_unset(options)
    }
}

/// The Go type of a built-in object, or of the body of a subresource.
pub(super) fn type_of(object: &Value, served: &Served) -> Option<&'static fields::Type> {
    match Object::of(object).kind() {
        kind if kind == served.kind.kind && served.kind.id.is_custom() => None,
        kind if kind == served.kind.kind => fields::by_schema(served.schema),
        "Scale" => fields::by_name("autoscaling.Scale"),
        "Eviction" => fields::by_name("policy.Eviction"),
        "TokenRequest" => fields::by_name("authentication.TokenRequest"),
        kind => fields::by_name(&format!("core.{kind}")),
    }
}

fn write_options(kind: &str, request: &Request) -> Value {
    json!({"kind": kind, "fieldManager": request.options.field_manager, "fieldValidation": request.options.field_validation})
}

/// For a pod, the grace period is the one that will apply.
fn delete_options(request: &Request, old: &Value) -> Value {
    let options = &request.options;
    let asked = options.grace_period();
    let is_first = Object::of(old).metadata().deletion_timestamp().is_none();
    let grace = match request.served.kind.strategy.grace_period {
        Some(grace_period) if is_first => Some(grace_period(old, asked)),
        _ => asked,
    };
    let revision = options.precondition_revision.map(|revision| revision.to_string());
    let preconditions = without_unset(json!({"uid": options.precondition_uid, "resourceVersion": revision}));
    json!({
        "kind": "DeleteOptions", "gracePeriodSeconds": grace, "orphanDependents": options.orphan_dependents,
        "propagationPolicy": if options.orphan_dependents.is_some() { "" } else { &options.propagation },
        "preconditions": (preconditions != json!({})).then_some(preconditions),
    })
}

fn without_unset(mut options: Value) -> Value {
    if let Value::Object(members) = &mut options {
        members.retain(|_, value| !value.is_null() && value != "");
    }
    options
}
