//! Finds out cheaply whether any webhook or policy can apply to a kind.

use objects::views::{List, MutatingWebhookConfiguration, ValidatingAdmissionPolicy};
use objects::{Kind, KindId, Record, registry};
use state::View;
use std::collections::BTreeSet;

const MUTATING: [KindId; 2] = [registry::MUTATING_WEBHOOKS, registry::MUTATING_POLICY];
const VALIDATING: [KindId; 2] = [registry::VALIDATING_WEBHOOKS, registry::ADMISSION_POLICY];

/// The rules of a webhook configuration or a policy. They cover at least the requests that it matches.
struct Reach(Vec<Rule>);

struct Rule {
    groups: BTreeSet<String>,
    /// Without their subresources.
    resources: BTreeSet<String>,
}

impl Rule {
    fn new<'a>(groups: List<'a, &'a str>, resources: List<'a, &'a str>) -> Rule {
        let resource = |pattern: &str| pattern.split_once('/').map_or(pattern, |(resource, _)| resource).into();
        Rule { groups: groups.iter().map(String::from).collect(), resources: resources.iter().map(resource).collect() }
    }

    fn covers(&self, kind: &Kind) -> bool {
        let lists = |names: &BTreeSet<String>, name: &str| names.contains("*") || names.contains(name);
        let is_listed =
            lists(&self.resources, kind.plural) || (kind.id == registry::BINDING && self.resources.contains("pods"));
        // Events are served in two groups.
        is_listed && (lists(&self.groups, kind.group) || kind.id == registry::EVENT)
    }
}

impl Reach {
    /// The mutating and the validating kinds have the same fields for their rules.
    fn of(record: &Record) -> Reach {
        if [registry::MUTATING_WEBHOOKS, registry::VALIDATING_WEBHOOKS].contains(&record.key.kind) {
            let rules =
                record.view::<MutatingWebhookConfiguration>().webhooks().iter().flat_map(|webhook| webhook.rules());
            return Reach(rules.map(|rule| Rule::new(rule.api_groups(), rule.resources())).collect());
        }
        let rules = record.view::<ValidatingAdmissionPolicy>().spec().match_constraints().resource_rules();
        if rules.is_empty() {
            return Reach(vec![Rule { groups: ["*".into()].into(), resources: ["*".into()].into() }]);
        }
        Reach(rules.iter().map(|rule| Rule::new(rule.api_groups(), rule.resources())).collect())
    }
}

fn any_covers(view: &View, configurations: [KindId; 2], kind: &Kind) -> bool {
    let mut records = configurations.into_iter().flat_map(|id| view.list(id, "", None));
    records.any(|record| record.derived(|| Reach::of(record)).0.iter().any(|rule| rule.covers(kind)))
}

pub(super) fn may_mutate(view: &View, kind: &Kind) -> bool {
    any_covers(view, MUTATING, kind)
}

pub(super) fn may_validate(view: &View, kind: &Kind) -> bool {
    any_covers(view, VALIDATING, kind)
}

/// Whether a webhook or a policy has a rule for this kind, or for one of its subresources.
pub fn may_apply(view: &View, kind: &Kind) -> bool {
    may_mutate(view, kind) || may_validate(view, kind)
}
