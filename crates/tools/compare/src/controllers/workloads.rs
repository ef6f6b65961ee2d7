//! Sequences of edits, failures and deletions for the kinds that own pods.

use super::kubelet::Action::{Crash, Delete, Evict, Fail, Relabel, Run, Succeed, Unready};
use super::kubelet::{PodStep, STUCK_IMAGE};
use super::{Builder, CLAIMS, N_CHANGES, NODES, template};
use crate::case::{Step, merged};
use crate::random::Choose;
use objects::{Value, ValueExt, json};

pub(super) const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/${ns}/deployments";
pub(super) const REPLICA_SETS: &str = "/apis/apps/v1/namespaces/${ns}/replicasets";
pub(super) const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/${ns}/statefulsets";
const DAEMON_SETS: &str = "/apis/apps/v1/namespaces/${ns}/daemonsets";
const REVISIONS: &str = "/apis/apps/v1/namespaces/${ns}/controllerrevisions";
const JOBS: &str = "/apis/batch/v1/namespaces/${ns}/jobs";
/// No pod becomes available within a case.
const HOUR: u32 = 3_600;

pub(super) fn spec(fields: &Value) -> Value {
    merged(json!({"selector": {"matchLabels": {"app": "x"}}, "template": template("a:1")}), fields)
}

pub(super) fn deployment(b: &mut Builder) {
    b.observe(&[DEPLOYMENTS, REPLICA_SETS]);
    let mut bounds =
        || b.rng.optional_fields(&json!({"maxSurge": [0, 1, 2, "50%"], "maxUnavailable": [0, 1, "10%", "100%"]}));
    let options = json!({
        "strategy": [{}, {"type": "Recreate"}, {"rollingUpdate": bounds()}, {"rollingUpdate": bounds()}],
        "minReadySeconds": [0, 0, 500], "revisionHistoryLimit": [0, 1], "paused": [false, false, true],
        "progressDeadlineSeconds": [HOUR, i32::MAX],
    });
    let fixed = json!({"replicas": b.rng.one(&[1, 3, 4])});
    rollouts(b, DEPLOYMENTS, &fixed, &options, |b| scale(b, DEPLOYMENTS));
    let recreates =
        |step: &Step| matches!(step, Step::Request(request) if request.body.to_string().contains("Recreate"));
    if b.case.steps.iter().any(recreates) {
        b.case.about += " with Recreate";
    }
    if b.rng.chance(1, 3) {
        // The deadline has passed when it is set.
        b.push(Step::Sleep(2));
        b.patch(DEPLOYMENTS, "x", json!({"spec": {"progressDeadlineSeconds": 1}}));
    }
}

pub(super) fn stateful_set(b: &mut Builder) {
    b.observe(&[STATEFUL_SETS, REVISIONS]);
    let mut rolling = || json!({"rollingUpdate": b.rng.optional_fields(&json!({"partition": [0, 1, 2, 9]}))});
    let options = json!({
        "updateStrategy": [{}, {"type": "OnDelete"}, {"type": "RollingUpdate"}, rolling(), rolling()],
        "minReadySeconds": [0, 0, HOUR], "ordinals": [{}, {"start": 1}, {"start": 5}],
        "persistentVolumeClaimRetentionPolicy": [{}, {"whenDeleted": "Delete"}, {"whenScaled": "Delete"}, {"whenDeleted": "Delete", "whenScaled": "Delete"}],
    });
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "none", "resources": {"requests": {"storage": "1Gi"}}});
    let mut fixed = b.rng.optional_fields(&json!({
        "podManagementPolicy": ["Parallel"], "serviceName": ["s"], "revisionHistoryLimit": [0, 1],
        "volumeClaimTemplates": [[{"metadata": {"name": "v", "labels": {"a": "b"}}, "spec": claim}]],
    }));
    fixed["replicas"] = b.rng.one(&[1, 2, 3]).into();
    if fixed["volumeClaimTemplates"].is_array() {
        b.observe(&[CLAIMS]);
    }
    rollouts(b, STATEFUL_SETS, &fixed, &options, |b| scale(b, STATEFUL_SETS));
}

pub(super) fn daemon_set(b: &mut Builder) {
    b.observe(&[DAEMON_SETS, REVISIONS]);
    let options = json!({
        "updateStrategy": [
            {}, {"type": "OnDelete"}, {"rollingUpdate": {"maxUnavailable": "50%"}}, {"rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}},
            {"rollingUpdate": {"maxUnavailable": 0, "maxSurge": "100%"}},
        ],
        "minReadySeconds": [0, 0, HOUR], "revisionHistoryLimit": [0, 1],
    });
    let term = json!({"matchExpressions": [{"key": "${ns}", "operator": "DoesNotExist"}]});
    let affinity =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
    rollouts(b, DAEMON_SETS, &json!({"template": {"spec": {"affinity": affinity}}}), &options, |b| {
        // Which node a rollout takes first is not defined, so the nodes must stay interchangeable.
        let value = b.rng.item(json!(["excluded", null]));
        if b.case.steps.len() <= 2 || value.is_null() {
            if !value.is_null() {
                b.case.about += " with an excluded node";
            }
            b.patch("/api/v1/nodes", NODES[0], json!({"metadata": {"labels": {"${ns}": value}}}));
        }
    });
}

fn scale(b: &mut Builder, collection: &str) {
    let replicas = b.rng.below(6);
    b.patch(collection, "x/scale", json!({"spec": {"replicas": replicas}}));
}

/// Returning to an earlier image is a rollback.
fn rollouts(b: &mut Builder, collection: &str, fixed: &Value, options: &Value, resize: fn(&mut Builder)) {
    let object = json!({"spec": merged(spec(fixed), &b.rng.optional_fields(options))});
    b.create(collection, "x", object.clone());
    let is_ordered = collection == STATEFUL_SETS && fixed["podManagementPolicy"].is_null();
    for _ in 0..if is_ordered { fixed["replicas"].as_u64().unwrap_or(1) } else { 1 } {
        b.run_all();
    }
    for _ in 0..N_CHANGES {
        match b.rng.below(12) {
            0..3 => {
                let image = b.rng.one(&["a:1", "b:1", "c:1", STUCK_IMAGE]);
                b.patch(
                    collection,
                    "x",
                    json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}}),
                );
            }
            3..6 => b.run_all(),
            6 | 7 => resize(b),
            8 | 9 => b.change_option(collection, options),
            _ if collection == STATEFUL_SETS => b.disturb_pod(&[Run, Unready, Fail(1), Succeed, Delete, Evict]),
            _ => b.disturb_pod(&[Run, Unready, Fail(1), Succeed, Delete, Evict, Relabel]),
        }
    }
    // A released pod keeps its name, and Kubernetes retries the creation with a growing delay, so later steps would not
    // settle. How far it gets past the pod in parallel depends on its batches.
    if is_ordered && b.rng.chance(1, 4) {
        return b.disturb_pod(&[Relabel]);
    }
    finish(b, collection, object);
}

/// Sometimes deletes the object, and creates it again to adopt what is left.
fn finish(b: &mut Builder, collection: &str, object: Value) {
    if b.rng.chance(1, 2) {
        b.delete(collection, "x");
        b.run_all();
        b.create(collection, "x", object);
    }
}

pub(super) fn job(b: &mut Builder) {
    b.observe(&[JOBS]);
    let restart_policy = b.rng.one(&["Never", "Never", "Never", "OnFailure"]);
    let mut options =
        json!({"parallelism": [0, 1, 2, 3, 3], "suspend": [false, false, true], "backoffLimit": [0, 1, 2]});
    let mut choices = json!({"completions": [0, 1, 2, 4], "podReplacementPolicy": ["Failed"], "ttlSecondsAfterFinished": [HOUR, HOUR, 0]});
    let mut spec = json!({"parallelism": 2, "template": merged(template("a:1"), &json!({"spec": {"restartPolicy": restart_policy}}))});
    let mut actions = vec!["FailJob", "Ignore", "Count"];
    let is_indexed = b.rng.chance(1, 2);
    if is_indexed {
        spec = merged(spec, &json!({"completionMode": "Indexed", "completions": 3}));
        choices["completions"] = json!([2, 4]);
        choices["successPolicy"] =
            json!([{"rules": [{"succeededCount": 1}]}, {"rules": [{"succeededIndexes": "0-1"}]}]);
        if restart_policy == "Never" && b.rng.chance(1, 2) {
            spec["backoffLimitPerIndex"] = b.rng.below(2).into();
            choices["maxFailedIndexes"] = json!([0, 1]);
            actions.push("FailIndex");
        }
    }
    if restart_policy == "Never" {
        let by_code = json!({"action": b.rng.one(&actions), "onExitCodes": {"operator": b.rng.one(&["In", "NotIn"]), "values": [42]}});
        let by_condition = json!({"action": b.rng.one(&actions), "onPodConditions": [{"type": "DisruptionTarget"}]});
        choices["podFailurePolicy"] = json!([{"rules": []}, {"rules": [by_code]}, {"rules": [by_condition, by_code]}]);
    }
    let object =
        json!({"spec": merged(merged(spec, &b.rng.optional_fields(&choices)), &b.rng.optional_fields(&options))});
    b.create(JOBS, "x", object.clone());
    if is_indexed {
        // Which indexes a lower parallelism stops is not defined.
        options.remove_at("parallelism");
    }
    let waits_for_exit =
        ["podReplacementPolicy", "podFailurePolicy"].iter().any(|field| !object["spec"][field].is_null());
    if !waits_for_exit && b.rng.chance(1, 3) {
        // The deletion is a failure at the present time, so its back-off runs. The ledger knows the step by its number.
        let action = b.rng.one(&[Delete, Evict]);
        b.push(Step::Pod(PodStep { action, nth: Some(9) }));
        b.push(Step::Sleep(10));
    }
    for _ in 0..N_CHANGES {
        match b.rng.below(14) {
            0..3 => b.run_all(),
            3..6 => b.change_option(JOBS, &options),
            6 if is_indexed => {
                let n = b.rng.below(5);
                b.patch(JOBS, "x", json!({"spec": {"completions": n, "parallelism": n}}));
            }
            7 if waits_for_exit => b.disturb_pod(&[Delete, Evict]),
            8 if restart_policy == "OnFailure" => b.disturb_pod(&[Crash]),
            _ => b.disturb_pod(&[Succeed, Succeed, Fail(1), Fail(42)]),
        }
    }
    if b.rng.chance(1, 4) {
        b.patch(JOBS, "x", json!({"spec": {"activeDeadlineSeconds": 1}}));
        b.run_all();
    }
    finish(b, JOBS, object);
}
