//! A CronJob starts at most one Job for each tick, and a finished Job has counted each of its pods exactly once.
//!
//! Source: kubernetes.io/docs/concepts/workloads/controllers/job, "Job tracking with finalizers".

use crate::chronicle::Chronicle;
use objects::{ValueExt, registry};
use std::collections::{BTreeMap, BTreeSet};

const TICK: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

pub(super) fn ticks(chronicle: &Chronicle) -> Vec<String> {
    let (mut started, mut wrong) = (BTreeSet::new(), Vec::new());
    for (revision, (_, event)) in &chronicle.events {
        let Some(job) = event.new.as_ref().filter(|_| event.key.kind == registry::JOB && event.old.is_none()) else {
            continue;
        };
        let (Some(cron), Some(tick)) = (job.header.controller(), job.value().annotation(TICK).map(String::from)) else {
            continue;
        };
        if !started.insert((cron.uid.clone(), tick.clone())) {
            wrong.push(format!("revision {revision}: {} starts a second Job for {tick}", cron.name));
        }
    }
    wrong
}

/// The simulated Jobs are never suspended or scaled, so none of their pods is discarded.
pub(super) fn counts(chronicle: &Chronicle) -> Vec<String> {
    // By the UID of a Job and of its pod: whether the pod has succeeded.
    let (mut pods, mut wrong) = (BTreeMap::<&str, BTreeMap<&str, bool>>::new(), Vec::new());
    for (revision, (_, event)) in &chronicle.events {
        let Some(record) = &event.new else { continue };
        if let Some(job) =
            record.header.controller().filter(|owner| event.key.kind == registry::POD && owner.kind == "Job")
        {
            *pods.entry(&job.uid).or_default().entry(&record.header.uid).or_default() |=
                record.header.phase.as_deref() == Some("Succeeded");
        }
        let Some(job) = (event.key.kind == registry::JOB)
            .then(|| record.value())
            .filter(|job| objects::kinds::job::outcome(job).is_some())
        else {
            continue;
        };
        let [succeeded, failed] =
            ["status.succeeded", "status.failed"].map(|path| job.at(path).as_u64().unwrap_or(0) as usize);
        let own = pods.entry(&record.header.uid).or_default();
        let n_succeeded = own.values().filter(|has_succeeded| **has_succeeded).count();
        // A pod that is deleted counts as failed at once, and can still succeed afterwards.
        if succeeded + failed != own.len() || succeeded > n_succeeded {
            wrong.push(format!("revision {revision}: {} counts {succeeded} succeeded and {failed} failed of {} pods, of which {n_succeeded} succeeded", event.key, own.len()));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixture::Fixture;
    use objects::{Value, json};

    fn owned(name: &str, owner: &str, status: Value) -> Value {
        let owners = json!([{"apiVersion": "batch/v1", "kind": owner, "name": "o", "uid": "o", "controller": true}]);
        json!({"metadata": {"name": name, "uid": name, "ownerReferences": owners, "annotations": {TICK: "12:00"}}, "status": status})
    }

    #[test]
    fn a_second_job_for_one_tick_is_found() {
        let once = Fixture::default().put(registry::JOB, owned("a", "CronJob", json!({}))).delete(registry::JOB, "a");
        assert_eq!(ticks(&once.chronicle), Vec::<String>::new());
        assert_eq!(ticks(&once.put(registry::JOB, owned("a", "CronJob", json!({}))).chronicle).len(), 1);
    }

    #[test]
    fn a_pod_that_is_counted_twice_or_not_at_all_is_found() {
        let problems = |failed: i64| {
            let status =
                json!({"succeeded": 1, "failed": failed, "conditions": [{"type": "Complete", "status": "True"}]});
            let pods = Fixture::default()
                .pair(owned("a", "Job", json!({"phase": "Failed"})), owned("b", "Job", json!({"phase": "Succeeded"})));
            counts(&pods.put(registry::JOB, owned("o", "CronJob", status)).chronicle).len()
        };
        assert_eq!([0, 1, 2].map(problems), [1, 0, 1]);
    }
}
