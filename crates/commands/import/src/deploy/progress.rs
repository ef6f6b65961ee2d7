//! Decides whether the version that was written works. Pure.

use compose::release::{VERSION, is_exclusive};
use inventory::Inventory;
use inventory::causes::{self, State};
use inventory::pods;
use objects::compose::Condition;
use objects::kinds::node::condition;
use objects::views::{Deployment, Object, Pod, PodPhase, Workload};
use objects::{Value, ValueExt};

/// On a ReplicaSet that a run saw working.
pub(super) const WORKED: &str = "deploy.balsa.dev/worked";
/// With the back-off, a program has then had about half a minute to wait for its database.
const RESTARTS_MAX: u64 = 3;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Progress {
    /// With a warning.
    Done(Option<String>),
    Waiting(String),
    Failed(String),
}

pub(super) fn version(workload: &Value) -> Option<&str> {
    Deployment::of(workload).spec().template().annotation(VERSION)
}

fn current_pods<'a>(workload: &'a Value, cluster: &'a Inventory) -> impl Iterator<Item = &'a Value> {
    cluster.all("Pod", Deployment::of(workload).namespace()).filter(|pod| {
        pods::selects(&Deployment::of(workload).spec().selector().tree(), pod)
            && pod.annotation(VERSION) == version(workload)
            && Pod::of(pod).metadata().deletion_timestamp().is_none()
    })
}

fn restarts(pod: &Value) -> u64 {
    Pod::of(pod)
        .status()
        .container_statuses()
        .iter()
        .filter_map(|status| status.restart_count().and_then(|n| u64::try_from(n).ok()))
        .max()
        .unwrap_or(0)
}

/// The pod of the current version that best explains a failure.
pub(super) fn worst_pod<'a>(workload: &'a Value, cluster: &'a Inventory) -> Option<&'a Value> {
    current_pods(workload, cluster).max_by_key(|pod| (condition(pod, "Ready") != "True", restarts(pod)))
}

/// A Job's `Ready` means that it runs or has completed.
pub(super) fn of(wanted: &Value, needed: Condition, cluster: &Inventory) -> Progress {
    let [kind, namespace, name] = ["kind", "metadata.namespace", "metadata.name"].map(|path| wanted.text(path));
    let Some(present) = cluster.get(kind, namespace, name) else {
        let is_known = cluster.knows(kind, namespace);
        return if is_known {
            Progress::Failed("it was deleted".into())
        } else {
            Progress::Waiting("it cannot be read".into())
        };
    };
    if version(present) != version(wanted) {
        return Progress::Failed("another command has replaced this version".into());
    }
    if Workload::of(present).spec().replicas() == Some(0)
        && Workload::of(wanted).spec().replicas() != Some(0)
        && !inventory::hold::is_held(present)
    {
        return Progress::Done(Some("it was scaled to 0 replicas; start it with `kubectl scale`".into()));
    }
    let has_started = || current_pods(present, cluster).any(|pod| Pod::of(pod).status().phase() == PodPhase::Running);
    if condition(present, "Complete") == "True" || (needed == Condition::Started && has_started()) {
        return Progress::Done(None);
    }
    let status = Workload::of(present).status();
    let count = |n: Option<i64>| n.unwrap_or(0);
    let is_available = count(status.available_replicas()) >= count(status.replicas())
        && count(status.number_available().min(status.updated_number_scheduled()))
            >= count(status.desired_number_scheduled());
    let is_crashing = |pod: Pod| {
        restarts(&pod.tree()) >= RESTARTS_MAX
            && pod.status().container_statuses().iter().all(|one| !one.state().running().is_set())
    };
    match causes::of(present, cluster) {
        Some((State::Failed | State::Stopped, why)) => Progress::Failed(why),
        Some((State::Waiting, why)) => match worst_pod(present, cluster) {
            Some(pod) if condition(pod, "Ready") != "True" && !pods::has_finished(pod) => {
                let why = causes::of_pod(pod, cluster).unwrap_or("its pods are starting".into());
                if is_crashing(Pod::of(pod)) { Progress::Failed(why) } else { Progress::Waiting(why) }
            }
            _ => Progress::Waiting(why),
        },
        _ if needed == Condition::Complete => Progress::Waiting("it is running".into()),
        _ if !is_available => Progress::Waiting("its pods are starting".into()),
        warning => Progress::Done(warning.map(|(_, text)| text)),
    }
}

pub(super) fn replica_sets<'a>(workload: &'a Value, cluster: &'a Inventory) -> impl Iterator<Item = &'a Value> {
    let workload = Deployment::of(workload);
    let is_owned = move |set: &&Value| {
        Object::of(set).metadata().owner_references().iter().any(|owner| owner.uid() == workload.uid())
    };
    cluster.all("ReplicaSet", workload.namespace()).filter(is_owned)
}

/// What has become of the previous version of a failed workload, and how to return to it.
pub(super) fn rollback(workload: &Value, cluster: &Inventory) -> Option<String> {
    let [kind, namespace, name] = ["kind", "metadata.namespace", "metadata.name"].map(|path| workload.text(path));
    let command = format!("kubectl -n {namespace} rollout undo {}/{name}", kind.to_lowercase());
    match kind {
        "Job" => {
            return Some("A Job has no earlier version. Correct the files, or revert them, and deploy again.".into());
        }
        "DaemonSet" => return Some(format!("To return to the previous version, run:\n  {command}")),
        _ => {}
    }
    let earlier = Vec::from_iter(replica_sets(workload, cluster).filter(|set| version(set) != version(workload)));
    let rank = |set: &&Value| {
        Some((set.label(WORKED).is_some(), set.annotation("deployment.kubernetes.io/revision")?.parse::<u64>().ok()?))
    };
    let (_, revision) = earlier.iter().filter_map(rank).max()?;
    let state = if earlier
        .iter()
        .any(|set| Workload::of(set).status().ready_replicas().and_then(|n| u64::try_from(n).ok()) > Some(0))
    {
        "The previous version is still serving."
    } else if is_exclusive(Deployment::of(workload).spec().template().spec()) {
        "The previous version was stopped first, because two versions must not share its volume or ports."
    } else {
        "No earlier version is ready."
    };
    Some(format!("{state} To roll back, run:\n  {command} --to-revision={revision}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn workload(kind: &str, version: &str, status: Value) -> Value {
        let template = json!({"metadata": {"annotations": {VERSION: version}}});
        json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"namespace": "n", "name": "web", "uid": "u"}, "spec": {"replicas": 1, "selector": {}, "template": template}, "status": status})
    }

    #[test]
    fn only_the_new_versions_crashes_end_the_wait() {
        let deployment = workload("Deployment", "new", json!({}));
        let progress = |version: &str, n_restarts: u8| {
            let status =
                json!({"containerStatuses": [{"restartCount": n_restarts, "state": {"terminated": {"exitCode": 2}}}]});
            let pod = json!({"kind": "Pod", "metadata": {"namespace": "n", "annotations": {VERSION: version}}, "status": status});
            of(&deployment, Condition::Ready, &Inventory::from_iter([deployment.clone(), pod]))
        };
        assert!(matches!(progress("new", 3), Progress::Failed(why) if why.contains("exited with 2")));
        assert!(matches!([progress("new", 2), progress("old", 9)], [Progress::Waiting(_), Progress::Waiting(_)]));
    }

    #[test]
    fn a_ready_workload_is_done_once_it_is_available_in_this_version() {
        let progress = |version, available: u8| {
            let status =
                json!({"replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": available});
            of(
                &workload("Deployment", "new", Value::Null),
                Condition::Ready,
                &Inventory::from_iter([workload("Deployment", version, status)]),
            )
        };
        let found = [progress("new", 1), progress("new", 0), progress("old", 1)];
        assert!(matches!(found, [Progress::Done(None), Progress::Waiting(_), Progress::Failed(_)]), "{found:?}");
    }

    #[test]
    fn a_rollback_skips_the_versions_that_never_worked() {
        let set = |(revision, worked): (&str, Option<&str>)| {
            let mut set = workload("ReplicaSet", revision, Value::Null);
            let annotations = json!({"deployment.kubernetes.io/revision": revision});
            set["metadata"] = json!({"namespace": "n", "name": revision, "ownerReferences": [{"uid": "u"}], "annotations": annotations, "labels": {WORKED: worked}});
            set
        };
        let cluster =
            Inventory::from_iter([("1", Some("true")), ("2", Some("true")), ("3", None), ("4", None)].map(set));
        let advice = rollback(&workload("Deployment", "4", Value::Null), &cluster).unwrap();
        assert!(advice.ends_with("kubectl -n n rollout undo deployment/web --to-revision=2"), "{advice}");
    }

    #[test]
    fn a_service_that_was_scaled_to_zero_gets_a_warning() {
        let wanted = workload("Deployment", "new", Value::Null);
        let mut present = wanted.clone();
        present.set("spec.replicas", 0);
        assert!(matches!(of(&wanted, Condition::Ready, &Inventory::from_iter([present])), Progress::Done(Some(_))));
    }
}
