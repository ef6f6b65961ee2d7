//! Automatic rollback, canary steps, blue-green rollouts and rollouts on configuration changes.

use super::*;
use objects::rollout::{
    ABORT, AUTO_ROLLBACK, BLUE_GREEN, BLUE_GREEN_PAUSE, CANARY, CONDITION, ON_CONFIG_CHANGE, PROMOTE, STEP,
};

fn deployed(annotations: Value) -> (Cluster, Key) {
    let mut cluster = Cluster::new();
    let spec = json!({"replicas": 10, "progressDeadlineSeconds": 100});
    let deployment =
        cluster.workload(registry::DEPLOYMENT, json!({"metadata": {"annotations": annotations}, "spec": spec}));
    cluster.run_all();
    (cluster, deployment)
}

impl Cluster {
    /// (pods of the first image, other pods, reason of the Rollout condition).
    fn stage(&self, deployment: &Key) -> (usize, usize, String) {
        let deployment = self.get(deployment).unwrap();
        let condition = deployment.items("status.conditions").iter().find(|one| one.text("type") == CONDITION);
        let n_old = self.tags().matches('1').count();
        (n_old, self.n(registry::POD) - n_old, condition.map_or("", |one| one.text("reason")).into())
    }

    fn annotate(&mut self, key: &Key, annotation: &str, value: &str) -> &mut Cluster {
        self.patch(key, json!({"metadata": {"annotations": {annotation: value}}}))
    }

    fn crash_a_new_pod(&mut self) -> &mut Cluster {
        let (pod, _) = self
            .all_pods()
            .into_iter()
            .find(|(_, pod)| pod.items("spec.containers")[0].text("image") == "i:2")
            .unwrap();
        self.patch(&pod, json!({"status": {"conditions": [], "containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}}))
    }
}

#[test]
fn a_missed_deadline_or_a_crash_loop_is_rolled_back() {
    let (mut cluster, web) = deployed(json!({AUTO_ROLLBACK: "true"}));
    assert_eq!(cluster.set_image(&web, "i:2").later(99_000).stage(&web), (8, 5, "Started".into()));
    assert_eq!(cluster.later(3_000).run_all().stage(&web), (10, 0, "RolledBack".into()));
    assert_eq!(cluster.set_image(&web, "i:2").crash_a_new_pod().run_all().stage(&web), (10, 0, "RolledBack".into()));
    // Soon after completion a crash loop still counts, and later it does not.
    assert_eq!(
        cluster.set_image(&web, "i:2").run_all().crash_a_new_pod().run_all().stage(&web),
        (10, 0, "RolledBack".into())
    );
    assert_eq!(
        cluster.set_image(&web, "i:2").run_all().later(120_000).crash_a_new_pod().stage(&web),
        (0, 10, "Completed".into())
    );
}

#[test]
fn a_canary_waits_for_its_pauses_and_promotions() {
    let (mut cluster, web) = deployed(json!({CANARY: "10%:5m,50%:manual,100%"}));
    assert_eq!(cluster.set_image(&web, "i:2").run_all().later(299_000).stage(&web), (9, 1, "StepPaused".into()));
    assert_eq!(cluster.later(1_000).run_all().later(3_600_000).stage(&web), (5, 5, "WaitingForPromotion".into()));
    assert_eq!(cluster.get(&web).unwrap().annotation(STEP), Some("2/2"));
    assert_eq!(cluster.annotate(&web, PROMOTE, "2/1").stage(&web).1, 5);
    assert_eq!(cluster.annotate(&web, PROMOTE, "2/2").run_all().stage(&web), (0, 10, "Completed".into()));
}

#[test]
fn an_aborted_canary_returns_without_steps() {
    let (mut cluster, web) = deployed(json!({CANARY: "50%"}));
    assert_eq!(
        cluster.set_image(&web, "i:2").run_all().annotate(&web, ABORT, "2").run_all().stage(&web),
        (10, 0, "Aborted".into())
    );
    assert_eq!(cluster.set_image(&web, "i:3").run_all().stage(&web), (5, 5, "WaitingForPromotion".into()));
}

#[test]
fn aborting_a_paused_canary_resumes_it() {
    let (mut cluster, web) = deployed(json!({CANARY: "50%"}));
    cluster.set_image(&web, "i:2").run_all().patch(&web, json!({"spec": {"paused": true}}));
    assert_eq!(cluster.annotate(&web, ABORT, "2").run_all().stage(&web), (10, 0, "Aborted".into()));
    cluster.patch(&web, json!({"metadata": {"annotations": {ABORT: null, CANARY: null}}}));
    assert_eq!(cluster.stage(&web), (10, 0, "".into()));
}

#[test]
fn an_undo_at_a_step_completes_and_keeps_the_settings() {
    let (mut cluster, web) = deployed(json!({}));
    cluster.annotate(&web, CANARY, "50%").set_image(&web, "i:2").run_all().annotate(&web, CANARY, "40%");
    for set in cluster.keys(registry::REPLICA_SET) {
        assert_eq!(cluster.get(&set).unwrap().annotation(CANARY), Some("40%"));
    }
    assert_eq!(cluster.set_image(&web, "i:1").run_all().stage(&web), (10, 0, "Completed".into()));
}

#[test]
fn blue_green_switches_the_service_when_all_new_pods_are_available() {
    let (mut cluster, web) = deployed(json!({BLUE_GREEN: "s", BLUE_GREEN_PAUSE: "manual"}));
    let service = cluster.add(
        registry::SERVICE,
        "s",
        json!({"spec": {"selector": {"app": "w"}, "ports": [{"port": 80}]}}),
        json!({}),
    );
    let pinned = |cluster: &Cluster| cluster.field(&service, "spec.selector.pod-template-hash");
    let blue = pinned(&cluster);
    assert_eq!(cluster.set_image(&web, "i:2").run_all().stage(&web), (10, 10, "WaitingForPromotion".into()));
    assert!(blue.is_string() && pinned(&cluster) == blue);
    assert_eq!(cluster.annotate(&web, PROMOTE, "2/1").stage(&web), (0, 10, "Completed".into()));
    assert!(pinned(&cluster).is_string() && pinned(&cluster) != blue);
    cluster.delete(&web, "Background");
    assert_eq!(pinned(cluster.settle()), Value::Null);
}

#[test]
fn only_a_change_of_referenced_data_starts_a_rollout() {
    let mut cluster = Cluster::new();
    let [used, other] =
        ["used", "other"].map(|name| cluster.add(registry::CONFIG_MAP, name, json!({"data": {"a": "1"}}), json!({})));
    let spec = json!({"template": {"spec": {"volumes": [{"name": "v", "configMap": {"name": "used"}}]}}});
    cluster
        .workload(registry::DEPLOYMENT, json!({"metadata": {"annotations": {ON_CONFIG_CHANGE: "true"}}, "spec": spec}));
    let mut n_sets = |key: &Key, changes: Value| cluster.run_all().patch(key, changes).n(registry::REPLICA_SET);
    let data = json!({"data": {"a": "2"}});
    assert_eq!(
        [n_sets(&other, data.clone()), n_sets(&used, json!({"metadata": {"labels": {"a": "b"}}})), n_sets(&used, data)],
        [1, 1, 2]
    );
}

#[test]
fn a_canary_that_is_paused_at_a_step_follows_its_replicas() {
    let (mut cluster, web) = deployed(json!({CANARY: "50%:manual,100%"}));
    cluster.set_image(&web, "i:2").run_all().patch(&web, json!({"spec": {"paused": true}}));
    let (n_old, n_new, _) = cluster.patch(&web, json!({"spec": {"replicas": 16}})).run_all().stage(&web);
    assert_eq!((n_old, n_new), (8, 8));
}
