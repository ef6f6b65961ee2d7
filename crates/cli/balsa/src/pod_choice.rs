//! The pod that `balsa logs` and `balsa exec` use for an argument such as `deployment/web`.

use crate::user::{self, Scope};
use anyhow::{Context, Result, ensure};
use objects::kinds::cron_job::POD_LABEL;
use objects::views::{Condition, Pod, PodPhase};
use objects::{Value, registry};

const WORKLOADS: [objects::KindId; 7] = [
    registry::REPLICATION_CONTROLLER,
    registry::DEPLOYMENT,
    registry::STATEFUL_SET,
    registry::DAEMON_SET,
    registry::REPLICA_SET,
    registry::JOB,
    registry::CRON_JOB,
];

fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref().and_then(client::Error::status).is_some_and(|status| status.code() == tonic::Code::NotFound)
}

/// The label selector of the workload that `word` names. `None` if it names anything else.
pub(crate) fn selector(scope: &Scope, word: &str) -> Result<Option<String>> {
    let Some((kind, name)) = word.split_once('/') else { return Ok(None) };
    let Some(kind) = registry::by_alias(kind).filter(|kind| WORKLOADS.contains(&kind.id)) else { return Ok(None) };
    ensure!(!name.is_empty(), "{word}: specify a name after the slash");
    let access = scope.at.access()?;
    let selector = match user::get_one(&access, kind, scope.namespace(&access), name) {
        // The logs of a Job outlive it.
        Err(error) if kind.id == registry::JOB && is_not_found(&error) => {
            format!("batch.kubernetes.io/job-name={name}")
        }
        found if kind.id == registry::CRON_JOB => found.map(|_| format!("{POD_LABEL}={name}"))?,
        found => kind.scale_selector(&found?),
    };
    ensure!(!selector.is_empty(), "{word} has no selector; specify a pod");
    Ok(Some(selector))
}

/// Prefers a pod that is not terminating, then a ready one, a started one, and the newest.
fn best(pods: &[Value]) -> Option<&Value> {
    let is_ready = |condition: Condition| (condition.type_(), condition.status().as_str()) == ("Ready", "True");
    pods.iter().max_by_key(|pod| {
        (
            Pod::of(pod).metadata().deletion_timestamp().is_none(),
            Pod::of(pod).status().conditions().iter().any(is_ready),
            Pod::of(pod).status().phase() != PodPhase::Pending,
            Pod::of(pod).metadata().member("creationTimestamp").as_str().unwrap_or_default(),
        )
    })
}

pub(crate) fn resolve(scope: &Scope, subcommand: &str, word: &str) -> Result<String> {
    let Some(selector) = selector(scope, word)? else { return user::pod_name(subcommand, word) };
    let access = scope.at.access()?;
    let pods = user::list(&access, registry::must(registry::POD), scope.namespace(&access), &selector)?;
    let pod = best(&pods).with_context(|| format!("{word} has no pods; run `balsa describe {word}`"))?;
    let name = Pod::of(pod).name();
    if pods.len() > 1 {
        eprintln!("Found {} pods, using pod/{name}", pods.len());
    }
    Ok(name.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_ready_pod_that_stays_is_preferred() {
        let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let pods = [
            json!({"status": ready}),
            json!({"status": {"phase": "Running"}}),
            json!({"status": {"phase": "Pending"}}),
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "status": ready}),
        ];
        (0..=4).for_each(|first| assert_eq!(best(&pods[first..]), pods.get(first)));
    }
}
