//! Predicts whether the objects that a plan creates fit into the quotas. The masters predict that for its pods. Pure.

use crate::kind::Kind;
use crate::object::{LiveState, kind, name};
use crate::plan::{Plan, Step};
use objects::kinds::quota::{amounts_of, text, usage};
use objects::needs::{self, Resources};
use objects::views::{Json, ResourceQuota};
use objects::{Value, registry};

fn usage_of(object: &Value) -> Resources {
    registry::by_kind_name(kind(object).as_str()).map(|kind| usage(kind, Json::of(object))).unwrap_or_default()
}

/// The most that the plan needs at any step, beyond what is used now.
fn peak(plan: &Plan, record: &Value) -> Resources {
    let mut now = usage_of(record);
    let mut peak = now.clone();
    for step in &plan.steps {
        match step {
            Step::Write(write) if write.is_new() && !write.is_transitional => {
                needs::add(&mut now, &usage_of(&write.object))
            }
            Step::Delete(object) if kind(object) != Kind::Pod => needs::subtract(&mut now, &usage_of(object)),
            _ => continue,
        }
        for (resource, amount) in &now {
            let highest = peak.entry(resource.clone()).or_default();
            *highest = (*highest).max(*amount);
        }
    }
    peak
}

/// `record` is the Secret of the release.
pub(crate) fn excesses(plan: &Plan, record: &Value, live: LiveState) -> Vec<String> {
    let (needed, mut lines) = (peak(plan, record), Vec::new());
    for quota in live.cluster.all("ResourceQuota", live.namespace) {
        let view = ResourceQuota::of(quota);
        if !view.spec().scopes().is_empty() || view.spec().scope_selector().is_set() {
            continue;
        }
        let used = amounts_of(view.status().used());
        for (resource, hard) in amounts_of(view.spec().hard()) {
            let [more, used] = [&needed, &used].map(|amounts| amounts.get(&resource).copied().unwrap_or(0));
            if more > 0 && used.saturating_add(more) > hard {
                let [more, used, hard] = [more, used, hard].map(|amount| text(&resource, amount));
                let remedy = if resource.ends_with("secrets") {
                    "raise it, or drop old releases with `balsa app prune --keep 1`"
                } else {
                    "raise it"
                };
                lines.push(format!("the release needs {more} more of {resource}, and ResourceQuota {} has {used} of {hard} in use; {remedy}", name(quota)));
            }
        }
    }
    lines
}
