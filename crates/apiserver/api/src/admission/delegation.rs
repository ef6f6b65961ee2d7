//! Some annotations make Balsa act for their writer. The writer must be allowed to do the same directly.

use authz::{Attributes, Identity, Verdict};
use objects::views::Object;
use objects::volumes::backup;
use objects::{Kind, KindId, Status, Value, ValueExt, registry, rollout, sizing};
use state::View;

/// The permission that is needed to set or change an annotation.
struct Rule {
    kind: KindId,
    annotation: &'static str,
    verb: &'static str,
    resource: &'static str,
    target: Target,
}

#[derive(PartialEq)]
enum Target {
    /// The annotated pod. Its creator chooses its size and its commands anyway, so only updates are checked.
    Itself,
    /// The object that the annotation's value names.
    Named,
}

const RULES: [Rule; 7] = [
    on_pod(sizing::AUTO_RESIZE, "patch", "pods/resize"),
    on_pod(sizing::AFTER, "patch", "pods/resize"),
    on_pod(backup::BEFORE, "create", "pods/exec"),
    on_pod(backup::AFTER, "create", "pods/exec"),
    on_pod(backup::CONTAINER, "create", "pods/exec"),
    Rule {
        kind: registry::DEPLOYMENT,
        annotation: rollout::BLUE_GREEN,
        verb: "patch",
        resource: "services",
        target: Target::Named,
    },
    Rule {
        kind: registry::PERSISTENT_VOLUME_CLAIM,
        annotation: backup::SECRET,
        verb: "get",
        resource: "secrets",
        target: Target::Named,
    },
];

const fn on_pod(annotation: &'static str, verb: &'static str, resource: &'static str) -> Rule {
    Rule { kind: registry::POD, annotation, verb, resource, target: Target::Itself }
}

pub(crate) fn check(
    identity: &Identity,
    kind: &Kind,
    object: Object,
    old: Option<&Value>,
    view: &View,
) -> Result<(), Status> {
    for rule in RULES.iter().filter(|rule| rule.kind == kind.id) {
        let Some(value) = object.annotation(rule.annotation) else { continue };
        let is_exempt = match old {
            Some(old) => old.annotation(rule.annotation) == Some(value),
            None => rule.target == Target::Itself,
        };
        if is_exempt {
            continue;
        }
        let own_name = object.name();
        let needed = Attributes {
            verb: rule.verb,
            resource: rule.resource.into(),
            namespace: object.namespace(),
            name: if rule.target == Target::Named { value } else { own_name },
            ..Attributes::default()
        };
        if let Verdict::No(why) = authz::authorize(view, identity, &needed) {
            let why = format!("the annotation {} needs a further permission: {why}", rule.annotation);
            let field = format!("metadata.annotations[{}]", rule.annotation);
            return Err(Status::forbidden(kind, own_name, &why).at(field));
        }
    }
    Ok(())
}
