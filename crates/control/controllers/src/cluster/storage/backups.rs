//! Starts the backups of claims on the node that can read them, and reports those that are overdue.

use super::claims::users;
use crate::workloads::workload::{set_annotation, set_label};
use crate::{Context, Definition, Plan};
use objects::kinds::node::{CAPABILITY_VOLUME_DRIVERS, Summary};
use objects::storage::{Claim, Volume};
use objects::views::Object;
use objects::volumes::backup::{NOW, Policy, SECRET, Status};
use objects::volumes::{self, JOB, JOB_NODE};
use objects::{Event, Key, Record, Timestamp, ValueExt, registry};
use state::View;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "volume-backups",
    primary: Some(registry::PERSISTENT_VOLUME_CLAIM),
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "volume-backup-controller";
/// After a failure, and while a backup waits for its node or runs.
const RETRY_MS: i64 = 60_000;

fn is_usable(node: &str, view: &View) -> bool {
    let summary = view.get(&Key::new(registry::NODE, "", node)).map(|node| Summary::of(node));
    summary.is_some_and(|node| node.ready == "True" && node.has_capability(CAPABILITY_VOLUME_DRIVERS))
}

/// The node of a built-in volume, or a node on which a pod has the volume mounted.
fn reader(claim: &Claim, view: &View) -> Result<String, &'static str> {
    let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &claim.volume)).map(|volume| Volume::of(volume));
    if volume.as_ref().is_some_and(|volume| volume.is_held) {
        return Err("the volume is being moved to another node");
    }
    if let Some(node) = volume.filter(|volume| volumes::is_built_in(&volume.driver)).and_then(|volume| volume.node) {
        return if is_usable(&node, view) {
            Ok(node)
        } else {
            Err("the volume's node is not Ready, or its worker lacks containerd")
        };
    }
    let running = users(&claim.key, view).filter(|pod| pod.header.phase.as_deref() == Some("Running"));
    let node = running.filter_map(|pod| pod.header.node_name.as_deref()).find(|node| is_usable(node, view));
    node.map(String::from).ok_or("this volume can be read only while a pod uses it")
}

fn report_overdue(record: &Record, overdue_at: Timestamp, context: &Context, plan: &mut Plan) {
    if overdue_at > context.now {
        return plan.wake_after(overdue_at.since_ms(context.now));
    }
    let message = format!("No scheduled backup has succeeded by {}", overdue_at.rfc3339());
    plan.tell(record, COMPONENT, Event::warning("BackupOverdue", &message), context);
}

/// When the next scheduled backup, or the next attempt at a failed one, starts. A time in the future counts as never.
fn due_at(policy: &Policy, status: &Status, created: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
    let past = |at: Timestamp| if crate::clock::is_future(at, now) { Timestamp(0) } else { at };
    if !status.error.is_empty() {
        return Some(past(Timestamp(status.started_ms)).plus_ms(RETRY_MS));
    }
    policy.schedule.as_ref()?.next(past(Timestamp(status.succeeded_ms)).max(past(created.unwrap_or_default())))
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan, now) = (context.view, Plan::default(), context.now);
    let may_opt_in = |record: &Record| record.annotation(SECRET).is_some() || record.header.labels.contains_key(JOB);
    let Some(record) = view.get(key).filter(|record| may_opt_in(record)) else { return plan };
    let (mut object, claim) = (record.value(), Claim::of(record));
    let policy = if claim.is_bound && !claim.is_deleting { Policy::of(&object) } else { None };
    let is_running = object.label(JOB).is_some();
    let Some(policy) = policy else {
        if is_running {
            Object::edit(&mut object).metadata().labels().members_mut().remove(JOB);
            plan.update(record, object);
        }
        return plan;
    };
    if let Some(overdue_at) = policy.overdue_at(&object) {
        report_overdue(record, overdue_at, context, &mut plan);
    }
    let mut status = match Status::of(&object) {
        Ok(status) => status,
        Err(why) => {
            plan.tell(record, COMPONENT, Event::warning("BackupFailed", why.to_string()), context);
            plan.wake_after(RETRY_MS);
            return plan;
        }
    };
    if is_running {
        if !is_usable(object.annotation(JOB_NODE).unwrap_or(""), view) {
            status.error = "the node became unavailable during the backup".into();
            plan.tell(record, COMPONENT, Event::warning("BackupFailed", &status.error), context);
            status.store(&mut object);
            Object::edit(&mut object).metadata().labels().members_mut().remove(JOB);
            plan.update(record, object);
        }
        plan.wake_after(RETRY_MS);
        return plan;
    }
    let trigger = object.annotation(NOW).unwrap_or("").to_string();
    let is_triggered = !trigger.is_empty() && trigger != status.trigger;
    let due = if is_triggered { Some(now) } else { due_at(&policy, &status, record.header.created, now) };
    let Some(due) = due else { return plan };
    if due > now {
        plan.wake_after(due.since_ms(now));
        return plan;
    }
    match reader(&claim, view) {
        Ok(node) => {
            plan.tell(record, COMPONENT, Event::normal("BackupStarted", format!("Backing up on node {node}")), context);
            Status { started_ms: now.0, percent: 0, trigger, ..status }.store(&mut object);
            set_annotation(&mut object, JOB_NODE, node);
            set_label(&mut object, JOB, "backup");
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
            keep: 1,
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
