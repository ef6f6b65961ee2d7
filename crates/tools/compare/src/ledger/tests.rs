//! Invented faults that the ledger must report, each beside the accepted difference that it resembles.

use super::*;
use crate::case::{Case, Request};
use objects::{Value, json};
use std::sync::LazyLock;

static LEDGER: LazyLock<Ledger> = LazyLock::new(|| Ledger::load().unwrap());

/// The differences that are not accepted, in a step after a creation that returned `created`.
fn findings_after(about: &str, created: Value, step: Request, expected: Value, actual: Value) -> Vec<String> {
    let steps = vec![Request::new("POST", "/x", created.clone()).into(), step.into()];
    let case = Case { about: about.into(), steps, ..Case::default() };
    let evidence = Evidence { case: &case, earlier: &[json!({"body": created})], expected: &expected, actual: &actual };
    let all = LEDGER.judge(&evidence);
    assert!(!all.is_empty(), "the observations are equal");
    all.into_iter().filter(|one| one.entry.is_none()).map(|one| one.difference.text).collect()
}

fn is_accepted(about: &str, step: &str, expected: Value, actual: Value) -> bool {
    findings_after(about, json!({}), Request::merge("/x", json!({})).about(step), expected, actual).is_empty()
}

fn rejection(message: &str) -> Value {
    json!({"code": 422, "message": message})
}

#[test]
fn the_manual_gives_each_reason() {
    let page = crate::read_data("../../../docs/reference/kubernetes-differences.md").unwrap();
    let page = Regex::new(r"\[([^\]]+)\]\([^)]*\)|\*\*").unwrap().replace_all(&page, "$1");
    let page = Vec::from_iter(page.split_whitespace()).join(" ");
    for entry in &LEDGER.0 {
        assert!(page.contains(&entry.reason), "kubernetes-differences.md does not say: {}", entry.reason);
    }
}

#[test]
fn no_entry_hides_an_ordinary_fault() {
    let (created, body) = (json!({"code": 201}), |body: Value| json!({"body": body}));
    let failed = |n: u32| json!({"state": {"Job": {"x": {"status": {"failed": n}}}}});
    for (about, step, expected, actual) in [
        ("fields Deployment", "create DeploymentSpec.replicas=0", body(json!({"spec": {"replicas": 0}})), json!({})),
        ("fields Pod", "create PodSpec.containers absent", rejection("spec.containers: Required"), created.clone()),
        ("fields Pod", "create", created, json!({"code": 500})),
        ("verbs ConfigMap", "get", body(json!({"data": {"a": ""}})), json!({})),
        ("Job", "POST", failed(1), failed(2)),
    ] {
        assert!(!is_accepted(about, step, expected, actual), "{about} | {step}");
    }
}

#[test]
fn a_claim_gains_a_pod_as_its_owner_only_by_the_retention_policy() {
    let claims = |name: &str, claim: Value| json!({"state": {"PersistentVolumeClaim": {name: claim}}});
    for (policy, claim, n_findings) in [("Delete", "v-x-2", 0), ("Retain", "v-x-2", 1), ("Delete", "v-x-0", 1)] {
        let set = json!({"spec": {"replicas": 3, "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}}});
        let scale = Request::merge("/x/scale", json!({"spec": {"replicas": 1}})).about("{spec:{replicas:1}}");
        let owned = claims(claim, json!({"owners": {"Pod": "[true,true]"}}));
        let found = findings_after("StatefulSet", set, scale, claims(claim, json!({})), owned);
        assert_eq!(found.len(), n_findings, "{policy} {claim}");
    }
}

#[test]
fn an_unready_pod_of_a_stateful_set_is_deleted_only_if_it_blocks_a_rollout() {
    let status = json!({"currentRevision": "a:1", "updateRevision": "c:1"});
    let state = |pods: String| json!({"state": {"pods": pods, "StatefulSet": {"x": {"status": status}}}});
    for (pods, is_stuck) in [
        ("x-0 a:1 Running ready, x-1 b:1 Running", true),
        ("x-0 a:1 Pending", true),
        ("x-0 a:1 Running", false),
        ("x-0 a:1 Running ready, x-1 a:1 Pending", false),
        ("x-0 a:1 Running ready, x-1 c:1 Running", false),
    ] {
        let is_accepted = is_accepted("StatefulSet", "PATCH", state(pods.into()), state(format!("{pods} deleting")));
        assert_eq!(is_accepted, is_stuck, "{pods}");
    }
}

#[test]
fn an_update_may_not_remove_a_setting_of_a_running_container() {
    let pod = |context: Value| json!({"kind": "Pod", "spec": {"containers": [{"securityContext": context}]}});
    for (stored, n_findings) in [(json!({}), 0), (json!({"runAsNonRoot": true}), 1)] {
        let update = Request::merge("/x", json!({})).about("update Container.securityContext absent");
        let expected = rejection(r#"Pod "a" is invalid: spec: Forbidden: pod updates may not change fields"#);
        let actual = json!({"code": 200, "body": pod(Value::Null)});
        assert_eq!(findings_after("fields Pod", pod(stored), update, expected, actual).len(), n_findings);
    }
}

#[test]
fn applying_null_may_only_remove_the_field() {
    let (step, expected) = ("patch apply /spec/a=null", rejection(r#"spec.a: must be of type string: "null""#));
    assert!(is_accepted("custom apply", step, expected.clone(), json!({"code": 200})));
    assert!(!is_accepted("custom apply", step, expected, json!({"code": 500})));
    let stored = |spec: Value| json!({"code": 200, "body": {"spec": spec}});
    assert!(!is_accepted("custom apply", step, stored(json!({"b": 1})), stored(json!({"b": 2}))));
}

#[test]
fn only_a_port_that_cannot_work_is_rejected() {
    for (port, is_unusable) in [(80, false), (65_535, false), (0, true), (65_536, true), (-1, true)] {
        let actual = rejection(&format!("spec.ports[0].port: Invalid value: {port}: must be between 1 and 65535"));
        assert_eq!(is_accepted("fields Service", "create", json!({"code": 201}), actual), is_unusable, "{port}");
    }
}

#[test]
fn an_edit_of_a_sidecar_that_has_not_started_changes_only_that_sidecar() {
    let about = "Always Sidecar OnSignal NeverStarts Unhooked Edit EventLast";
    let before = json!({"phase": "Pending", "x": {"runs": "i:1", "restarts": 0}, "main": {"state": "waiting"}});
    let edited = crate::case::merged(before.clone(), &json!({"x": {"runs": "i:2", "restarts": 1}}));
    let is_accepted = |state: Value| is_accepted(about, "edit", json!({"state": before}), json!({"state": state}));
    assert!(is_accepted(edited.clone()));
    for fault in [json!({"phase": "Failed"}), json!({"main": {"state": "running"}}), json!({"x": {"restarts": 2}})] {
        assert!(!is_accepted(crate::case::merged(edited.clone(), &fault)), "{fault}");
    }
}

#[test]
fn a_warning_excuses_only_what_the_ledger_lists() {
    let warned = |warning: &str| json!({"code": 201, "warnings": [warning]});
    let accepts = |expected: Value, actual: Value| is_accepted("fields Pod", "create", expected, actual);
    let (listed, tolerated) = (rejection("spec.os.name: Required value"), warned("a (Kubernetes rejects this)"));
    assert!(accepts(listed.clone(), tolerated.clone()));
    assert!(!accepts(listed, json!({"code": 201})));
    assert!(!accepts(rejection("spec.hostPID: Forbidden"), tolerated));
    assert!(accepts(json!({"code": 201}), warned("spec.securityContext.windowsOptions: has no effect")));
    assert!(!accepts(json!({"code": 201}), warned("spec.securityContext.runAsUser: has no effect")));
    assert!(!accepts(json!({"code": 201}), rejection("spec.volumes: Forbidden: not supported by Balsa")));
}
