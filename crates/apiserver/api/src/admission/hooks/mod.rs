//! Admission that users configure: webhooks and policies.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers.

mod expressions;
mod mutations;
mod policies;
mod reach;
mod review;
mod unset;
mod webhooks;

pub(crate) use expressions::check_expressions;
pub use reach::may_apply;

use crate::{Request, Stop, conversion};
use objects::selector::{Labels, Selector};
use objects::views::{
    List, MatchResources, MutatingWebhook, MutatingWebhookConfiguration, NamedRuleWithOperations, Object,
};
use objects::{Key, KindId, Served, Value, registry};
use state::View;

/// The user under which webhooks and policies see the creations of controllers.
pub const CONTROLLER_USER: &str = "system:kube-controller-manager";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// One write, or one connection to a pod.
#[derive(Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(crate) request: &'a Request,
    pub(crate) view: &'a View,
    pub(crate) operation: Operation,
    /// Null unless the operation is `UPDATE` or `DELETE`.
    pub(crate) old: &'a Value,
}

fn has_any(view: &View, kind: KindId) -> bool {
    view.list(kind, "", None).next().is_some()
}

pub(crate) fn review_version<'a>(accepted: List<'a, &'a str>) -> &'a str {
    accepted.iter().find(|version| ["v1", "v1beta1"].contains(version)).unwrap_or("v1")
}

fn labels_of(object: Object) -> Labels {
    object.metadata().labels().decode().unwrap_or_default()
}

/// An absent selector matches everything.
fn selects(selector: &Value, labels: &Labels) -> bool {
    Selector::from_object(selector).is_none_or(|selector| selector.matches(labels))
}

impl<'a> Attempt<'a> {
    pub(crate) fn creation(request: &'a Request, view: &'a View) -> Attempt<'a> {
        Attempt { request, view, operation: Operation::Create, old: &Value::Null }
    }

    /// A broken webhook must not prevent its own removal, or the work of the masters themselves.
    fn is_exempt(&self) -> bool {
        self.request.served.group == objects::kinds::admission::GROUP
            || self.request.identity.user == authz::SYSTEM_USER
    }

    pub(crate) fn may_be_mutated(&self) -> bool {
        !self.is_exempt() && reach::may_mutate(self.view, self.request.served.kind)
    }

    /// Applies the mutating policies and calls the mutating webhooks. `object` is null for a deletion.
    pub(crate) fn mutate(&self, object: &mut Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
        if !self.may_be_mutated() {
            return Ok(());
        }
        let reinvoke = mutations::mutate(self, object)?;
        webhooks::mutate(self, object, warnings)?;
        reinvoke(object)
    }

    /// Applies only the mutating policies.
    pub(crate) fn apply_policies(&self, object: &mut Value) -> Result<(), Stop> {
        let reinvoke = mutations::mutate(self, object)?;
        reinvoke(object)
    }

    /// Match conditions are not evaluated.
    pub(crate) fn matches_mutating_webhook(&self, object: &Value) -> bool {
        self.view.list(registry::MUTATING_WEBHOOKS, "", None).any(|configuration| {
            let configuration = configuration.parsed();
            MutatingWebhookConfiguration::of(&configuration)
                .webhooks()
                .iter()
                .any(|webhook| self.matched(webhook.cast(), "rules", object).is_some())
        })
    }

    pub(crate) fn validate(&self, object: &Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
        if self.is_exempt() || !reach::may_validate(self.view, self.request.served.kind) {
            return Ok(());
        }
        policies::validate(self, object, warnings)?;
        webhooks::validate(self, object, warnings)
    }

    /// The subresource of the request when it is seen as a request for `served`.
    fn subresource_in(&self, served: &Served) -> &str {
        let is_binding_of_pod = self.request.served.kind.id == registry::BINDING && served.kind.id == registry::POD;
        if is_binding_of_pod { "binding" } else { &self.request.subresource }
    }

    fn fits(&self, rule: NamedRuleWithOperations, served: &Served) -> bool {
        let (request, kind) = (self.request, served.kind);
        fn lists<'a>(names: List<'a, &'a str>, wanted: &str) -> bool {
            names.contains("*") || names.contains(wanted)
        }
        let is_resource = |pattern: &str| {
            let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
            // In Kubernetes, these pages are below `nodes/proxy`.
            let is_page = kind.id == registry::NODE && ["metrics", "stats"].contains(&self.subresource_in(served));
            ["*", kind.plural].contains(&resource)
                && (["*", self.subresource_in(served)].contains(&subresource) || is_page && subresource == "proxy")
        };
        lists(rule.operations(), self.operation.name())
            && lists(rule.api_groups(), served.group)
            && lists(rule.api_versions(), served.version)
            && rule.resources().iter().any(is_resource)
            && rule.scope() != if kind.namespaced { "Cluster" } else { "Namespaced" }
            && (rule.resource_names().is_empty()
                || rule.resource_names().iter().any(|name| name == request.object_name()))
    }

    /// The version in which a webhook or policy sees this attempt, if its criteria match. `rules` names their list.
    fn matched(&self, criteria: MatchResources, rules: &str, object: &Value) -> Option<Served> {
        let (own, rules) = (self.request.served, criteria.member(rules).cast::<List<NamedRuleWithOperations>>());
        let others = crd::definition_of(self.view, own.kind).map_or_else(
            || registry::served().filter(|other| other.kind.id == own.kind.id).collect(),
            |definition| definition.served().collect::<Vec<_>>(),
        );
        let equivalents: &[Served] = if criteria.match_policy() == "Exact" { &[] } else { &others };
        // A Binding does the same as the subresource of the pod, so a rule for that covers both.
        let alias = (own.kind.id == registry::BINDING).then(|| Served::stored(registry::must(registry::POD)));
        let forms = || std::iter::once(own).chain(equivalents.iter().copied()).chain(alias);
        let served = forms()
            .find(|served| rules.iter().any(|rule| self.fits(rule, served)))
            .or((rules.is_empty() && !criteria.cast::<MutatingWebhook>().client_config().is_set()).then_some(own))?;
        let is_excluded =
            criteria.exclude_resource_rules().iter().any(|rule| forms().any(|served| self.fits(rule, &served)));
        let is_selected = self.is_object_selected(criteria, object) && self.is_namespace_selected(criteria, object);
        (!is_excluded && is_selected).then_some(served)
    }

    /// The options of a connection cannot have labels, so only an empty selector selects them.
    fn is_object_selected(&self, criteria: MatchResources, object: &Value) -> bool {
        let selector = criteria.object_selector();
        if self.operation == Operation::Connect {
            return selector.match_labels().is_empty() && selector.match_expressions().is_empty();
        }
        [object, self.old].iter().any(|side| !side.is_null() && selects(&selector.tree(), &labels_of(Object::of(side))))
    }

    fn is_namespace_selected(&self, criteria: MatchResources, object: &Value) -> bool {
        let labels = match self.request.served.kind.id {
            registry::NAMESPACE if object.is_null() || !self.request.subresource.is_empty() => {
                Some(labels_of(Object::of(self.old)))
            }
            registry::NAMESPACE => Some(labels_of(Object::of(object))),
            _ => self.namespace().map(|namespace| namespace.header.labels.to_map()),
        };
        labels.is_none_or(|labels| selects(&criteria.namespace_selector().tree(), &labels))
    }

    fn namespace(&self) -> Option<&objects::Record> {
        self.view.get(&Key::new(registry::NAMESPACE, "", &self.request.namespace)).map(|record| &**record)
    }

    /// Converts between the form that the write works on and `served`. Scales and options have one form only.
    fn translate(&self, object: &mut Value, served: &Served, is_outgoing: bool) -> Result<(), Stop> {
        if Object::of(object).kind() != served.kind.kind {
            return Ok(());
        }
        served.convert.inspect(|(to, from)| if is_outgoing { to(object) } else { from(object) });
        let Some(definition) = conversion::definition(served.kind, self.view)? else { return Ok(()) };
        conversion::convert(
            &definition,
            std::slice::from_mut(object),
            if is_outgoing { served.kind } else { self.request.served.kind },
            &self.request.responses,
        )
    }
}
