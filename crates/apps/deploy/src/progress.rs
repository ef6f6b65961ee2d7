//! Decides whether the version that was written works. Pure.

use crate::hosts;
use crate::kind::Kind;
use crate::object::{self, has_condition, is_job, kind, name, version};
use compose::release::VERSION;
use inventory::causes::{self, State};
use inventory::{Inventory, pods};
use objects::compose::Condition;
use objects::views::{Object, Pod, PodPhase, Workload};
use objects::{Value, ValueExt};

/// With the back-off, a program has then had about half a minute to wait for its database.
const RESTARTS_MAX: i64 = 3;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Progress {
    /// With a warning.
    Done(Option<String>),
    /// A Job is running after this many restarts. It is done once that has lasted.
    Running(i64),
    Waiting(String),
    /// It has failed once this has lasted.
    Blocked(String),
    Failed(String),
}

pub(crate) fn current_pods<'a>(workload: &'a Value, cluster: &'a Inventory) -> impl Iterator<Item = &'a Value> {
    cluster.all("Pod", Object::of(workload).namespace()).filter(|pod| {
        pods::selects(&Workload::of(workload).spec().selector().tree(), pod)
            && pod.annotation(VERSION) == version(workload)
            && !object::is_deleted(pod)
            && !object::is_replaced(pod, workload)
    })
}

pub(crate) fn restarts(pod: &Value) -> i64 {
    Pod::of(pod).status().container_statuses().iter().filter_map(|status| status.restart_count()).max().unwrap_or(0)
}

/// The pod of the current version that best explains a failure.
pub(crate) fn worst_pod<'a>(workload: &'a Value, cluster: &'a Inventory) -> Option<&'a Value> {
    current_pods(workload, cluster).max_by_key(|pod| (!has_condition(pod, "Ready"), restarts(pod)))
}

fn cause(pod: &Value, cluster: &Inventory) -> String {
    causes::of_pod(pod, cluster).unwrap_or("its pods are starting".into())
}

fn of_workload(present: &Value, needed: Condition, cluster: &Inventory) -> Progress {
    let has_started = || current_pods(present, cluster).any(|pod| Pod::of(pod).status().phase() == PodPhase::Running);
    if has_condition(present, "Complete") || (needed == Condition::Started && has_started()) {
        return Progress::Done(None);
    }
    let (status, worst) = (Workload::of(present).status(), worst_pod(present, cluster));
    let count = |n: Option<i64>| n.unwrap_or(0);
    let is_available = count(status.available_replicas()) >= count(status.replicas())
        && count(status.number_available().min(status.updated_number_scheduled()))
            >= count(status.desired_number_scheduled());
    let unready =
        worst.filter(|pod| !has_condition(pod, "Ready") && Pod::of(pod).status().phase() != PodPhase::Succeeded);
    // A DaemonSet keeps its pod on a lost node, and does not count that.
    let is_counted = kind(present) != Kind::DaemonSet || !is_available || count(status.desired_number_scheduled()) == 0;
    let unready = if is_counted { unready } else { None };
    match (causes::of(present, cluster), unready) {
        (Some((State::Failed, _)), Some(pod)) => Progress::Failed(cause(pod, cluster)),
        (Some((State::Failed | State::Stopped, why)), _) => Progress::Failed(why),
        (_, Some(pod)) if restarts(pod) >= RESTARTS_MAX && !object::is_running(pod) => {
            Progress::Failed(cause(pod, cluster))
        }
        (_, Some(pod)) => Progress::Waiting(cause(pod, cluster)),
        (Some((State::Waiting, why)), _) if worst.is_none() => Progress::Waiting(why),
        _ if needed == Condition::Complete => Progress::Waiting("it is running".into()),
        (Some((State::Waiting, _)), _) => Progress::Waiting("the new version must stay up".into()),
        _ if !is_available => Progress::Waiting("the new version must stay up".into()),
        _ if is_job(present) => Progress::Running(current_pods(present, cluster).map(restarts).sum()),
        (warning, _) => Progress::Done(warning.map(|(_, text)| text)),
    }
}

fn of_entrance(present: &Value, cluster: &Inventory) -> Progress {
    match (causes::of(present, cluster), hosts::event(present, "SyncLoadBalancerFailed", cluster)) {
        (Some((State::Failed | State::Stopped, why)), _) => Progress::Failed(why),
        (Some((State::Waiting, _)), Some(why)) => Progress::Blocked(why.into()),
        (Some((State::Waiting, why)), None) => Progress::Waiting(why),
        // An event outlasts its cause.
        _ => Progress::Done(None),
    }
}

/// A Job's `Ready` means that it runs or has completed.
pub(crate) fn of(wanted: &Value, needed: Condition, cluster: &Inventory) -> Progress {
    let namespace = Object::of(wanted).namespace();
    let is_known = cluster.knows(kind(wanted).as_str(), namespace)
        && (object::is_entrance(wanted) || cluster.knows("Pod", namespace));
    match cluster.get(kind(wanted).as_str(), namespace, name(wanted)) {
        _ if !is_known => Progress::Waiting("it cannot be read".into()),
        None => Progress::Failed("it was deleted".into()),
        Some(present) if object::is_entrance(wanted) => of_entrance(present, cluster),
        Some(present) if version(present) != version(wanted) => {
            Progress::Failed("another command has replaced this version".into())
        }
        Some(present)
            if Workload::of(present).spec().replicas() == Some(0)
                && Workload::of(wanted).spec().replicas() != Some(0) =>
        {
            Progress::Failed("another command has scaled it to 0 replicas".into())
        }
        Some(present) if object::is_task(present) => Progress::Done(None),
        Some(present) => of_workload(present, needed, cluster),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn workload(kind: &str, version: &str, status: Value) -> Value {
        let template = json!({"metadata": {"annotations": {VERSION: version}}});
        let spec = json!({"replicas": 1, "selector": {}, "template": template});
        json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"namespace": "n", "name": "web"}, "spec": spec, "status": status})
    }

    fn progress(present: Value, pods: &[(&str, Value)]) -> Progress {
        let wanted = workload(kind(&present).as_str(), "new", Value::Null);
        let pod = |(version, status): &(&str, Value)| json!({"kind": "Pod", "metadata": {"namespace": "n", "annotations": {VERSION: version}}, "status": status});
        let mut cluster = Inventory::from_iter(pods.iter().map(pod).chain([present]));
        [kind(&wanted).as_str(), "Pod"].iter().for_each(|kind| cluster.set_complete(kind, "n"));
        of(&wanted, Condition::Ready, &cluster)
    }

    #[test]
    fn only_the_new_versions_crashes_end_the_wait() {
        let after = |version: &str, n_restarts: u8| {
            let status =
                json!({"containerStatuses": [{"restartCount": n_restarts, "state": {"terminated": {"exitCode": 2}}}]});
            progress(workload("Deployment", "new", json!({})), &[(version, status)])
        };
        assert!(matches!(after("new", 3), Progress::Failed(why) if why.contains("exited with 2")));
        assert!(matches!([after("new", 2), after("old", 9)], [Progress::Waiting(_), Progress::Waiting(_)]));
    }

    #[test]
    fn a_ready_workload_is_done_once_it_is_available_in_this_version() {
        let with = |version, available: u8| {
            let status =
                json!({"replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": available});
            progress(workload("Deployment", version, status), &[])
        };
        let found = [with("new", 1), with("new", 0), with("old", 1)];
        assert!(matches!(found, [Progress::Done(None), Progress::Waiting(_), Progress::Failed(_)]), "{found:?}");
    }

    #[test]
    fn an_evicted_pod_does_not_count_against_its_service() {
        let status = json!({"replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": 1});
        let evicted = json!({"phase": "Failed", "reason": "Evicted", "message": "the disk is full"});
        assert_eq!(progress(workload("Deployment", "new", status), &[("new", evicted)]), Progress::Done(None));
    }

    #[test]
    fn a_global_service_does_not_wait_for_a_lost_node() {
        let with = |available: u8| {
            let status = json!({"desiredNumberScheduled": 1, "updatedNumberScheduled": 1, "numberReady": available, "numberAvailable": available});
            progress(workload("DaemonSet", "new", status), &[("new", json!({"phase": "Running"}))])
        };
        assert!(matches!([with(1), with(0)], [Progress::Done(_), Progress::Waiting(_)]));
    }

    #[test]
    fn a_stopped_service_and_an_unread_one_are_not_ready() {
        let mut stopped = workload("Deployment", "new", Value::Null);
        assert!(matches!(of(&stopped, Condition::Ready, &Inventory::default()), Progress::Waiting(_)));
        stopped["spec"]["replicas"] = 0.into();
        assert!(matches!(progress(stopped, &[]), Progress::Failed(_)));
    }
}
