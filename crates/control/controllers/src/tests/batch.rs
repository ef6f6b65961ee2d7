//! Job and CronJob: counts, back-off, policies, deadlines and ticks.

use super::workloads::template;
use super::*;

const MINUTE: i64 = 60_000;

fn job_spec() -> Value {
    let mut template = template();
    template.set("spec.restartPolicy", "Never");
    json!({"spec": {"template": template}})
}

const MONTH: i64 = 30 * 24 * 60 * MINUTE;

fn job(spec: Value) -> (Cluster, Key) {
    let mut cluster = Cluster::new();
    let job = cluster.add(registry::JOB, "j", job_spec(), json!({"spec": spec}));
    (cluster, job)
}

fn cron(spec: Value) -> (Cluster, Key) {
    let mut cluster = Cluster::new();
    let cron = cluster.add(
        registry::CRON_JOB,
        "c",
        json!({"spec": {"schedule": "* * * * *", "jobTemplate": job_spec()}}),
        json!({"spec": spec}),
    );
    (cluster, cron)
}

impl Cluster {
    fn active(&self) -> Vec<Key> {
        self.all_pods()
            .into_iter()
            .filter(|(_, pod)| pod.text("status.phase") == "Pending")
            .map(|(key, _)| key)
            .collect()
    }

    /// The first active pod exits with this code.
    fn exit(&mut self, code: i64) -> &mut Cluster {
        let state = json!({"terminated": {"exitCode": code, "finishedAt": self.now.rfc3339()}});
        let status = json!({"phase": if code == 0 { "Succeeded" } else { "Failed" }, "containerStatuses": [{"name": "c", "state": state}]});
        self.patch(&self.active()[0], json!({"status": status}))
    }

    /// `SUCCEEDED/FAILED` and the reason of the outcome.
    fn outcome(&self, job: &Key) -> String {
        let job = self.get(job).unwrap();
        let [succeeded, failed] = ["status.succeeded", "status.failed"].map(|path| job.at(path).as_i64().unwrap_or(0));
        format!("{succeeded}/{failed} {}", objects::kinds::job::outcome(&job).map_or("-", |outcome| outcome.reason()))
    }
}

#[test]
fn counts_survive_the_removal_of_finished_pods_and_the_job_expires() {
    let (mut cluster, job) = job(json!({"completions": 3, "parallelism": 2, "ttlSecondsAfterFinished": 60}));
    let first = cluster.active().remove(0);
    assert_eq!(cluster.exit(0).active().len(), 2);
    cluster.remove(&first);
    assert_eq!(cluster.exit(0).active().len(), 1);
    assert_eq!(cluster.exit(0).outcome(&job), "3/0 CompletionsReached");
    assert_eq!(cluster.later(MINUTE - 1).n(registry::JOB), 1);
    assert_eq!((cluster.later(1).n(registry::JOB), cluster.n(registry::POD)), (0, 0));
}

#[test]
fn failures_back_off_until_the_limit() {
    let (mut cluster, job) = job(json!({"backoffLimit": 2}));
    for delay_ms in [10_000, 20_000] {
        assert_eq!((cluster.exit(1).later(delay_ms - 1).active().len(), cluster.later(1).active().len()), (0, 1));
    }
    assert_eq!(cluster.exit(1).outcome(&job), "0/3 BackoffLimitExceeded");
}

#[test]
fn a_failure_policy_ignores_a_failure_or_fails_the_job() {
    let rule = |action: &str, code: i64| json!({"action": action, "onExitCodes": {"operator": "In", "values": [code]}});
    let (mut cluster, job) = job(json!({"podFailurePolicy": {"rules": [rule("Ignore", 2), rule("FailJob", 3)]}}));
    assert_eq!(cluster.exit(2).later(MINUTE).outcome(&job), "0/0 -");
    assert_eq!(cluster.exit(3).outcome(&job), "0/1 PodFailurePolicy");
}

#[test]
fn an_index_fails_on_its_own_and_a_success_policy_ends_early() {
    let (mut cluster, key) = job(json!({"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 1}));
    cluster.exit(1).exit(0).later(MINUTE).exit(1);
    let indexes = ["status.completedIndexes", "status.failedIndexes"].map(|path| cluster.field(&key, path));
    assert_eq!((cluster.outcome(&key), indexes), ("1/2 FailedIndexes".into(), [json!("1"), json!("0")]));
    let (mut cluster, key) = job(
        json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3, "successPolicy": {"rules": [{"succeededIndexes": "0"}]}}),
    );
    assert_eq!((cluster.exit(0).outcome(&key), cluster.active().len()), ("1/0 SuccessPolicy".into(), 0));
}

#[test]
fn the_deadline_does_not_run_while_the_job_is_suspended() {
    let (mut cluster, job) = job(json!({"activeDeadlineSeconds": 60}));
    let suspend = |suspend: bool| json!({"spec": {"suspend": suspend}});
    assert_eq!(cluster.patch(&job, suspend(true)).later(5 * MINUTE).n(registry::POD), 0);
    assert_eq!(cluster.patch(&job, suspend(false)).later(MINUTE - 1).outcome(&job), "0/0 -");
    assert_eq!(cluster.later(1).outcome(&job), "0/1 DeadlineExceeded");
}

#[test]
fn the_concurrency_policy_decides_what_a_tick_does_to_a_running_job() {
    for (policy, jobs) in [("Allow", "c-28333334 c-28333335"), ("Forbid", "c-28333334"), ("Replace", "c-28333335")] {
        assert_eq!(cron(json!({"concurrencyPolicy": policy})).0.later(2 * MINUTE).names(registry::JOB), jobs);
    }
}

#[test]
fn the_pods_of_a_run_name_their_cron_job() {
    let (mut cluster, _) = cron(json!({}));
    let (_, pod) = cluster.later(MINUTE).all_pods().remove(0);
    assert_eq!(objects::views::Pod::of(&pod).label("balsa.dev/cronjob"), Some("c"));
}

#[test]
fn a_replaced_job_is_a_warning() {
    assert!(cron(json!({"concurrencyPolicy": "Replace"})).0.later(2 * MINUTE).reasons().contains("JobReplaced"));
}

#[test]
fn a_success_is_recorded_although_its_job_is_deleted_at_once() {
    let (mut cluster, key) = cron(json!({"jobTemplate": {"spec": {"ttlSecondsAfterFinished": 0}}}));
    assert_eq!(cluster.later(MINUTE).exit(0).n(registry::JOB), 0);
    assert!(objects::views::CronJob::of(&cluster.get(&key).unwrap()).status().last_successful_time().is_some());
}

#[test]
fn the_concurrency_policy_ignores_a_manual_job() {
    for policy in ["Forbid", "Replace"] {
        let (mut cluster, _) = cron(json!({"concurrencyPolicy": policy}));
        let first = cluster.later(MINUTE).keys(registry::JOB).remove(0);
        cluster.patch(&first, json!({"metadata": {"annotations": null}}));
        assert_eq!(cluster.later(MINUTE).names(registry::JOB), "c-28333334 c-28333335");
    }
}

#[test]
fn only_the_latest_missed_tick_starts_and_none_starts_twice() {
    let (mut cluster, _) = cron(json!({"successfulJobsHistoryLimit": 0}));
    assert_eq!(cluster.jump(600 * MINUTE).names(registry::JOB), "c-28333933");
    assert_eq!(cluster.exit(0).jump(-5 * MINUTE).later(5 * MINUTE).names(registry::JOB), "");
    assert_eq!(cluster.later(MINUTE).names(registry::JOB), "c-28333934");
    let (mut late, _) = cron(json!({"startingDeadlineSeconds": 10}));
    assert_eq!((late.jump(MINUTE).n(registry::JOB), late.reasons().contains("MissSchedule")), (0, true));
}

#[test]
fn a_tick_that_expires_during_a_suspension_is_not_missed() {
    let (mut cluster, key) = cron(json!({"suspend": true, "startingDeadlineSeconds": 10}));
    cluster.later(MINUTE).patch(&key, json!({"spec": {"suspend": false}}));
    assert_eq!((cluster.later(1_000).n(registry::JOB), cluster.reasons().contains("MissSchedule")), (0, false));
    assert_eq!(cluster.later(MINUTE).n(registry::JOB), 1);
}

#[test]
fn an_edited_schedule_does_not_apply_to_the_past() {
    // The cluster starts at 22:13 UTC.
    for edit in [json!({"schedule": "0 23 * * *"}), json!({"timeZone": "Asia/Dhaka"})] {
        let (mut cluster, cron) = cron(json!({"schedule": "0 5 * * *"}));
        let now = cluster.jump(120 * MINUTE).now;
        cluster.change(&cron, |object| {
            let old = object.clone();
            objects::patch::merge_patch(object, &json!({"spec": edit})).unwrap();
            objects::kinds::cron_job::note_schedule_change(object, &old, now);
        });
        assert_eq!(cluster.later(MINUTE).n(registry::JOB), 0);
        assert_eq!(cluster.jump(24 * 60 * MINUTE).field(&cron, "status.lastScheduleTime"), "2023-11-15T23:00:00Z");
    }
}

#[test]
fn a_last_run_in_the_future_is_reported_once() {
    let (mut cluster, cron) = cron(json!({}));
    cluster.patch(&cron, json!({"status": {"lastScheduleTime": "2023-11-15T03:00:00Z"}}));
    assert_eq!(cluster.later(2 * MINUTE).reasons(), "LastScheduleInFuture x1");
}

#[test]
fn a_schedule_continues_after_a_clock_that_was_a_month_ahead_is_corrected() {
    let (mut cluster, _) = cron(json!({}));
    assert_eq!(cluster.jump(MONTH).n(registry::JOB), 1);
    assert!(cluster.jump(-MONTH).reasons().contains("ScheduleReset"));
    assert_eq!(cluster.later(2 * MINUTE).n(registry::JOB), 3);
}

#[test]
fn a_job_that_was_started_in_the_future_still_meets_its_deadline_and_expires() {
    let mut cluster = Cluster::new();
    cluster.jump(MONTH);
    let spec = json!({"spec": {"activeDeadlineSeconds": 60, "ttlSecondsAfterFinished": 60}});
    let job = cluster.add(registry::JOB, "j", job_spec(), spec);
    assert!(cluster.jump(-MONTH).later(2 * MINUTE).reasons().contains("DeadlineExceeded"));
    let finished = json!([{"type": "Complete", "status": "True", "lastTransitionTime": "2030-01-01T00:00:00Z"}]);
    let done = cluster.add(registry::JOB, "done", job_spec(), json!({"spec": {"ttlSecondsAfterFinished": 60}}));
    cluster.patch(&done, json!({"status": {"conditions": finished}}));
    assert!(cluster.get(&done).is_some_and(|job| job.at("metadata.deletionTimestamp").is_null()));
    cluster.later(2 * MINUTE);
    assert!(
        [job, done]
            .iter()
            .all(|key| cluster.get(key).is_none_or(|job| !job.at("metadata.deletionTimestamp").is_null()))
    );
}

#[test]
fn a_schedule_follows_its_time_zone() {
    let (mut cluster, cron) = cron(json!({"schedule": "0 9 * * *", "timeZone": "Asia/Kolkata"}));
    assert_eq!(cluster.jump(24 * 60 * MINUTE).field(&cron, "status.lastScheduleTime"), "2023-11-15T03:30:00Z");
}

#[test]
fn a_job_runs_as_many_pods_as_its_quota_allows() {
    let mut cluster = Cluster::new();
    cluster.add(registry::RESOURCE_QUOTA, "q", json!({"spec": {"hard": {"pods": "3"}}}), json!({}));
    cluster.add(registry::JOB, "j", job_spec(), json!({"spec": {"completions": 5, "parallelism": 5}}));
    assert_eq!(cluster.active().len(), 3);
    let events = cluster.keys(registry::EVENT);
    assert_eq!(events.iter().filter(|event| cluster.field(event, "reason") == "SuccessfulCreate").count(), 3);
}

#[test]
fn an_annotated_job_replaces_a_deleted_pod_that_exits_with_zero() {
    let (mut cluster, job) = job(json!({"podReplacementPolicy": "Failed", "backoffLimit": 0}));
    cluster.patch(&job, json!({"metadata": {"annotations": {objects::compose::REPLACE_DELETED_PODS: "true"}}}));
    let pod = cluster.active()[0].clone();
    cluster.delete(&pod, "Background");
    cluster.patch(&pod, json!({"status": {"phase": "Succeeded"}}));
    assert_eq!((cluster.outcome(&job).as_str(), cluster.active().len()), ("0/0 -", 1));
    assert_eq!(cluster.exit(0).outcome(&job), "1/0 CompletionsReached");
}

#[test]
fn the_pods_of_a_failed_job_count_as_failures_while_they_terminate() {
    let (mut cluster, job) = job(json!({"parallelism": 2, "backoffLimit": 0, "podReplacementPolicy": "Failed"}));
    cluster.node("n");
    cluster.patch(&cluster.active()[1], json!({"spec": {"nodeName": "n"}}));
    assert_eq!(cluster.exit(1).outcome(&job), "0/2 -");
    assert_eq!(cluster.exit(0).outcome(&job), "0/2 BackoffLimitExceeded");
}

#[test]
fn a_job_that_is_being_deleted_counts_its_terminating_pods() {
    let (mut cluster, job) = job(json!({}));
    cluster.patch(&cluster.active()[0], json!({"metadata": {"finalizers": ["a.b/c"]}}));
    cluster.delete(&job, "Foreground");
    assert_eq!(cluster.settle().field(&job, "status.active"), Value::Null);
}

#[test]
fn the_last_pods_of_a_work_queue_finish_whatever_the_parallelism() {
    let (mut cluster, job) = job(json!({"parallelism": 2}));
    assert_eq!(cluster.exit(0).patch(&job, json!({"spec": {"parallelism": 0}})).outcome(&job), "1/0 -");
}
