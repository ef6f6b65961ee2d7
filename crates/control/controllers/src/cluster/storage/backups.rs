//! Starts the backups of claims and their verifications on the node that can read them, and reports those that are overdue.

use super::claims::users;
use crate::workloads::workload::{set_annotation, set_label};
use crate::{Context, Definition, Plan};
use api::backup_policy;
use objects::kinds::node::{CAPABILITY_VOLUME_DRIVERS, Summary};
use objects::storage::{Claim, Volume};
use objects::views::Object;
use objects::volumes::backup::{self, NOW, Policy, Status, VERIFY_JOB, VERIFY_NOW, Verification};
use objects::volumes::{self, JOB, JOB_NODE};
use objects::{Event, Key, Record, Timestamp, Value, ValueExt, registry};
use state::View;
use std::sync::Arc;
use trust::Trust;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "volume-backups",
    primary: Some(registry::PERSISTENT_VOLUME_CLAIM),
    watches: &[(registry::SECRET, all_if_settings)],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "volume-backup-controller";
/// After the first failure, and while a backup waits for its node or runs.
const RETRY_MS: i64 = 60_000;
/// Each attempt can pause the pods, so the delay doubles up to 64 min.
const DOUBLINGS_MAX: u32 = 6;
/// The pods of a restored volume start first.
const AFTER_RESTORE_MS: i64 = 5 * 60_000;
const VERIFY_AGAIN_MS: i64 = 24 * 3_600_000;
/// Masters of an earlier level would take a verification for a backup.
const VERIFY_LEVEL: u32 = 7;

#[derive(Clone, Copy, PartialEq)]
enum Task {
    Backup,
    Verification,
}

fn all_if_settings(event: &state::Event, view: &View) -> Vec<Key> {
    if event.key != trust::key() {
        return Vec::new();
    }
    crate::wakes::keys_of(view, registry::PERSISTENT_VOLUME_CLAIM, "")
}

fn is_usable(node: &str, capability: &str, view: &View) -> bool {
    let summary = view.get(&Key::new(registry::NODE, "", node)).map(|node| Summary::of(node));
    summary.is_some_and(|node| node.ready == "True" && node.has_capability(capability))
}

/// The node of a built-in volume, or a node on which a pod has the volume mounted.
fn reader(claim: &Claim, capability: &str, view: &View) -> Result<String, &'static str> {
    let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &claim.volume)).map(|volume| Volume::of(volume));
    if volume.as_ref().is_some_and(|volume| volume.is_held) {
        return Err("the volume is being moved or restored");
    }
    if let Some(node) = volume.filter(|volume| volumes::is_built_in(&volume.driver)).and_then(|volume| volume.node) {
        return if is_usable(&node, capability, view) {
            Ok(node)
        } else {
            Err("the volume's node is not Ready, or its worker is too old or lacks containerd")
        };
    }
    let running = users(&claim.key, view).filter(|pod| pod.header.phase.as_deref() == Some("Running"));
    let mut nodes = running.filter_map(|pod| pod.header.node_name.as_deref());
    let node = nodes.find(|node| is_usable(node, capability, view));
    node.map(String::from).ok_or("this volume can be read only while a pod uses it")
}

fn report_overdue(record: &Record, overdue_at: Timestamp, context: &Context, plan: &mut Plan) {
    if overdue_at > context.now {
        return plan.wake_after(overdue_at.since_ms(context.now));
    }
    let message = format!("No scheduled backup has succeeded by {}", overdue_at.rfc3339());
    plan.tell(record, COMPONENT, Event::warning("BackupOverdue", &message), context);
}

/// A time in the future counts as never.
fn past(at: Timestamp, now: Timestamp) -> Timestamp {
    if crate::clock::is_future(at, now) { Timestamp(0) } else { at }
}

/// When the next scheduled backup, or the next attempt at a failed one, starts.
fn due_at(policy: &Policy, status: &Status, created: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
    let started = past(Timestamp(status.started_ms), now);
    if status.is_inconsistent {
        return policy.schedule.as_ref()?.next(started);
    }
    if !status.error.is_empty() {
        let n_doublings = status.n_failures.unwrap_or(0).saturating_sub(1).min(DOUBLINGS_MAX);
        return Some(started.plus_ms(RETRY_MS << n_doublings));
    }
    policy
        .schedule
        .as_ref()?
        .next(past(Timestamp(status.succeeded_ms), now).max(past(created.unwrap_or_default(), now)))
}

/// A claim does not wait for its schedule after it was restored, or after the cluster has got its bucket.
fn first_backup_at(record: &Record, policy: &Policy, status: &Status, context: &Context) -> Option<Timestamp> {
    policy.schedule.as_ref()?;
    if let Some(restored_ms) = status.restored_ms {
        return Some(past(Timestamp(restored_ms), context.now).plus_ms(AFTER_RESTORE_MS));
    }
    let since_ms = Trust::of(context.view)?.backups.destination.as_ref()?.since_ms;
    let is_older = record.header.created.unwrap_or_default().0.max(status.started_ms) < since_ms;
    (is_older && !policy.has_secret).then_some(Timestamp(since_ms))
}

/// Damage in the cluster's bucket is followed by a backup, which goes to a new repository.
fn replacement_at(policy: &Policy, status: &Status, now: Timestamp) -> Option<Timestamp> {
    let found = status.verification.as_ref().filter(|last| !last.damaged.is_empty())?;
    let is_newest = past(Timestamp(found.started_ms), now).0 > status.started_ms;
    (is_newest && policy.schedule.is_some() && !policy.has_secret).then_some(now)
}

fn verification_due_at(
    policy: &Policy,
    status: &Status,
    created: Option<Timestamp>,
    now: Timestamp,
) -> Option<Timestamp> {
    let schedule = policy.check_schedule.as_ref()?;
    match &status.verification {
        _ if status.id.is_empty() => None,
        Some(last) if !last.error.is_empty() => Some(past(Timestamp(last.started_ms), now).plus_ms(VERIFY_AGAIN_MS)),
        Some(last) => schedule.next(past(Timestamp(last.started_ms), now)),
        None => schedule.next(past(created.unwrap_or_default(), now)),
    }
}

fn next_task(record: &Record, policy: &Policy, status: &Status, context: &Context) -> Option<(Task, Timestamp)> {
    let view = context.view;
    let now = context.now;
    let is_new = |key: &str, last: &str| record.annotation(key).is_some_and(|value| !value.is_empty() && value != last);
    if is_new(NOW, &status.trigger) {
        return Some((Task::Backup, now));
    }
    let times = [
        due_at(policy, status, record.header.created, now),
        first_backup_at(record, policy, status, context),
        replacement_at(policy, status, now),
    ];
    let backup = times.into_iter().flatten().min().map(|at| (Task::Backup, at.max(now)));
    if view.state().feature_level() < VERIFY_LEVEL {
        return backup;
    }
    let verification = if is_new(VERIFY_NOW, status.verification.as_ref().map_or("", |last| &last.trigger)) {
        Some(now)
    } else {
        verification_due_at(policy, status, record.header.created, now)
    };
    backup.into_iter().chain(verification.map(|at| (Task::Verification, at.max(now)))).min_by_key(|(_, at)| *at)
}

fn start(task: Task, node: String, mut status: Status, claim: &mut Value, now: Timestamp) {
    let trigger = |key: &str| claim.annotation(key).unwrap_or("").to_string();
    if task == Task::Backup {
        status = Status { started_ms: now.0, percent: 0, trigger: trigger(NOW), restored_ms: None, ..status };
    } else {
        status.verification =
            Some(Verification { started_ms: now.0, trigger: trigger(VERIFY_NOW), ..Default::default() });
    }
    status.store(claim);
    set_annotation(claim, JOB_NODE, node);
    set_label(claim, JOB, if task == Task::Backup { "backup" } else { VERIFY_JOB });
}

/// Ends the running job without a result.
fn withdraw(record: &Arc<Record>, why: Option<&str>, context: &Context, plan: &mut Plan) {
    let mut claim = record.value();
    if let Ok(mut status) = Status::of(&claim) {
        match (claim.label(JOB) == Some(VERIFY_JOB), &mut status.verification, why) {
            (true, Some(verification), _) => verification.error = why.unwrap_or(backup::CANCELLED).into(),
            (false, _, Some(why)) => {
                plan.tell(record, COMPONENT, Event::warning("BackupFailed", why), context);
                status.error = why.into();
                status.is_inconsistent = false;
            }
            _ => {}
        }
        status.store(&mut claim);
    }
    Object::edit(&mut claim).metadata().labels().members_mut().remove(JOB);
    plan.update(record, claim);
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan, now) = (context.view, Plan::default(), context.now);
    let Some(record) = view.get(key) else { return plan };
    let is_running = record.header.labels.contains_key(JOB);
    let is_usable_claim = record.header.phase.as_deref() == Some("Bound") && record.header.deletion.is_none();
    let policy = match is_usable_claim.then(|| backup_policy::of(record, view)) {
        Some(Ok(policy)) => policy,
        _ if is_running => {
            withdraw(record, None, context, &mut plan);
            return plan;
        }
        Some(Err(why)) if backup::request_of(&record.value()).is_some() => {
            plan.tell(record, COMPONENT, Event::warning("BackupWaiting", why), context);
            return plan;
        }
        _ => return plan,
    };
    let mut object = record.value();
    let status = match Status::of(&object) {
        Ok(status) => status,
        Err(why) => {
            plan.tell(record, COMPONENT, Event::warning("BackupFailed", why.to_string()), context);
            plan.wake_after(RETRY_MS);
            return plan;
        }
    };
    if let Some(overdue_at) = backup_policy::overdue_at(&policy, &object, view) {
        report_overdue(record, overdue_at, context, &mut plan);
    }
    if is_running {
        if !is_usable(object.annotation(JOB_NODE).unwrap_or(""), CAPABILITY_VOLUME_DRIVERS, view) {
            withdraw(record, Some("the node became unavailable during the backup"), context, &mut plan);
        }
        plan.wake_after(RETRY_MS);
        return plan;
    }
    let Some((task, due)) = next_task(record, &policy, &status, context) else { return plan };
    if due > now {
        plan.wake_after(due.since_ms(now));
        return plan;
    }
    let capability =
        if policy.has_secret && task == Task::Backup { CAPABILITY_VOLUME_DRIVERS } else { backup::CAPABILITY };
    match reader(&Claim::of(record), capability, view) {
        Ok(node) => {
            if task == Task::Backup {
                let message = format!("Backing up on node {node}");
                plan.tell(record, COMPONENT, Event::normal("BackupStarted", message), context);
            }
            start(task, node, status, &mut object, now);
            plan.update(record, object);
        }
        Err(why) => {
            plan.tell(record, COMPONENT, Event::warning("BackupWaiting", why), context);
            plan.wake_after(RETRY_MS);
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_in_the_future_does_not_delay_the_next() {
        let (now, month) = (Timestamp(1_700_000_000_000), 30 * 86_400_000);
        let policy = Policy {
            schedule: objects::schedule::Schedule::parse("@daily", Some("UTC")).ok(),
            has_secret: true,
            keep: None,
            check_schedule: None,
        };
        let is_due = |ms: i64, error: &str| {
            let status =
                Status { succeeded_ms: now.0 + ms, started_ms: now.0 + ms, error: error.into(), ..Status::default() };
            due_at(&policy, &status, Some(now.plus_ms(ms)), now).unwrap() <= now
        };
        assert_eq!(
            [is_due(0, ""), is_due(0, "failed"), is_due(month, ""), is_due(month, "failed")],
            [false, false, true, true]
        );
    }
}
