//! Resizes the pods with `balsa.dev/auto-resize` to the requests that their workers recommend.
//!
//! The result must pass the checks of a user's resize: validation, limit ranges and quotas. Webhooks and policies
//! review it when the plan is carried out.

use crate::wakes::keys_of;
use crate::{Context, Definition, Plan};
use metering::{History, Recommendation};
use objects::kinds::pod::{is_sidecar, qos_class};
use objects::kinds::pod_resources::{restarts_for, validate_resize};
use objects::kinds::{items_mut, limit_range, quota};
use objects::needs::{Side, amounts};
use objects::resources::LISTS;
use objects::sizing::{AUTO_RESIZE, Policy};
use objects::views::{Container, Pod};
use objects::{FieldErrors, Key, Record, Status, Timestamp, Value, ValueExt, registry};
use state::{Event, Txn, View};
use std::collections::BTreeMap;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "auto-resize",
    watches: &[(registry::POD, if_opted_in)],
    other_keys: |view| {
        let pods = keys_of(view, registry::POD, "").into_iter();
        pods.filter(|key| view.get(key).is_some_and(|pod| may_have_policy(pod))).collect()
    },
    reconcile,
    ..Definition::BASE
};

pub(crate) const COMPONENT: &str = "auto-resize-controller";
pub(crate) const FAILED: &str = "AutoResizeFailed";
const PERIOD_MS: i64 = 15_000;
/// A request that is within a tenth of the recommendation stays.
const TOLERANCE: i64 = 10;

pub(crate) fn may_have_policy(pod: &Record) -> bool {
    pod.annotation(AUTO_RESIZE).is_some()
}

fn if_opted_in(event: &Event, _: &View) -> Vec<Key> {
    let has = |pod: &Option<std::sync::Arc<Record>>| pod.as_deref().is_some_and(may_have_policy);
    Vec::from_iter(has(&event.new).then(|| event.key.clone()))
}

/// By container name. A young pod has not yet seen the peaks of the pods that it has replaced.
fn recommended(pod: Pod, usage: &History, now: Timestamp) -> BTreeMap<String, Recommendation> {
    let report = usage.latest(pod.spec().node_name(), now);
    let Some(own) = report.and_then(|(report, _)| report.recommendations.get(pod.metadata().uid())) else {
        return BTreeMap::new();
    };
    let workload = objects::workload_name::of(pod);
    let needs = usage.needs(|other| *other == workload, now);
    let earlier = |name: &String| needs.get(&(workload.clone(), name.clone())).copied();
    own.iter().map(|(name, own)| (name.clone(), own.with_predecessors(earlier(name)))).collect()
}

/// Changes the requests of a pod, and returns the changes in words. In a Guaranteed pod, the limits change with them.
fn resize(pod: &mut Value, policy: &Policy, recommended: &BTreeMap<String, Recommendation>) -> Vec<String> {
    let (is_guaranteed, mut changes) = (qos_class(&Pod::of(pod).spec().tree()) == "Guaranteed", Vec::new());
    for list in LISTS {
        for container in items_mut(pod, &format!("spec.{list}")) {
            let name = Container::of(container).name().to_string();
            let is_running = list == "containers" || is_sidecar(container);
            let is_known =
                |one: &&Recommendation| is_running && one.observed_s.saturating_mul(1_000) >= policy.after_ms;
            let Some(proposed) = recommended.get(&name).filter(is_known) else { continue };
            for (resource, bounds) in &policy.bounds {
                let [request, limit] = Side::BOTH.map(|side| amounts(side.of(container)).get(*resource).copied());
                let proposed = if *resource == "cpu" { proposed.cpu_milli } else { proposed.memory };
                let mut target = proposed.clamp(*bounds.start(), *bounds.end());
                if !is_guaranteed {
                    target = target.min(limit.filter(|limit| *limit > 0).unwrap_or(i64::MAX));
                }
                let current = request.unwrap_or(0);
                let is_close = bounds.contains(&current) && (target - current).abs() <= current / TOLERANCE;
                if target == current || is_close || restarts_for(container, resource) {
                    continue;
                }
                let amount = quota::text(resource, target);
                changes.push(format!("{name} {resource} from {} to {amount}", quota::text(resource, current)));
                container.set(&format!("resources.requests.{resource}"), amount.as_str());
                if is_guaranteed {
                    container.set(&format!("resources.limits.{resource}"), amount);
                }
            }
        }
    }
    changes
}

/// Why the API would reject the resize.
fn check(record: &Record, resized: &Value, view: &View) -> Result<(), String> {
    let (kind, mut errors) = (registry::must(registry::POD), FieldErrors::default());
    (kind.validate)(resized, &mut errors);
    validate_resize(resized, &record.value(), &mut errors);
    if !errors.is_empty() {
        return Err(Status::invalid(kind, &record.key.name, errors).message);
    }
    for range in view.list(registry::LIMIT_RANGE, &record.key.namespace, None) {
        if let Some(violation) = limit_range::violations(&range.parsed(), kind, resized).pop() {
            return Err(violation);
        }
    }
    let mut txn = Txn { ops: Vec::from_iter(api::change(record, resized.clone())), ..Txn::default() };
    api::quota::charge(&mut txn, view).map_err(|status| status.message)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let is_active =
        |pod: &&std::sync::Arc<Record>| pod.header.deletion.is_none() && pod.header.phase.as_deref() == Some("Running");
    let Some(record) = context.view.get(key).filter(is_active) else { return plan };
    let mut pod = record.value();
    let Some(policy) = Policy::of(&pod) else { return plan };
    plan.wake_after(PERIOD_MS);
    let recommended = recommended(Pod::of(&pod), &context.facts.usage.read(), context.now);
    let changes = resize(&mut pod, &policy, &recommended);
    if changes.is_empty() {
        return plan;
    }
    match check(record, &pod, context.view) {
        Ok(()) => {
            plan.update(record, pod);
            plan.tell(
                record,
                COMPONENT,
                objects::Event::normal("AutoResized", format!("Changed requests: {}", changes.join(", "))),
                context,
            );
        }
        Err(why) => plan.tell(record, COMPONENT, objects::Event::warning(FAILED, &why), context),
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    /// The resources of a container after its worker has recommended `cpu_milli` and 100 MiB.
    fn resized(resources: Value, cpu_milli: i64, observed_s: i64) -> Value {
        let policy = Policy { bounds: vec![("cpu", 100..=2_000)], after_ms: 60_000 };
        let mut pod = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        resize(&mut pod, &policy, &[("c".into(), Recommendation { cpu_milli, memory: 100 << 20, observed_s })].into());
        pod["spec"]["containers"][0]["resources"].take()
    }

    #[test]
    fn a_request_follows_the_recommendation_within_its_bounds_and_its_limit() {
        let cpu = |recommended, observed_s| {
            let resources = json!({"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"cpu": "1"}});
            let resized = resized(resources, recommended, observed_s);
            assert_eq!((resized.text("requests.memory"), resized.text("limits.cpu")), ("1Gi", "1"));
            resized.text("requests.cpu").to_string()
        };
        assert_eq!([cpu(300, 60), cpu(10, 60), cpu(5_000, 60)], ["300m", "100m", "1"]);
        assert_eq!([cpu(540, 60), cpu(300, 59)], ["500m", "500m"]);
    }

    #[test]
    fn a_new_pod_is_not_shrunk_below_what_its_workload_has_needed() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "controller": true});
        let pod = json!({"metadata": {"namespace": "shop", "uid": "u", "ownerReferences": [owner]}, "spec": {"nodeName": "new"}});
        let of_container = |memory, observed_s| {
            BTreeMap::from([("c".to_string(), Recommendation { cpu_milli: 10, memory, observed_s })])
        };
        let workload = objects::workload_name::of(Pod::of(&pod));
        let workloads = vec![metering::WorkloadRecommendation { workload, containers: of_container(900, 86_400) }];
        let recommendations = [("u".into(), of_container(100, 3_600))].into();
        let mut usage = History::default();
        usage.record("old", metering::Report { sequence: 1, workloads, ..Default::default() }, Timestamp(0));
        usage.record("new", metering::Report { sequence: 1, recommendations, ..Default::default() }, Timestamp(0));
        assert_eq!(recommended(Pod::of(&pod), &usage, Timestamp(0)), of_container(900, 86_400));
    }

    #[test]
    fn a_guaranteed_pod_stays_guaranteed() {
        let size =
            |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "1Gi"}, "limits": {"cpu": cpu, "memory": "1Gi"}});
        assert_eq!(resized(size("1"), 5_000, 60), size("2"));
    }
}
