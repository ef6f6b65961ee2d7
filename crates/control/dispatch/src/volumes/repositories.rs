//! Gives a job the credentials of its repository, and the right to create it.

use crate::volumes::jobs::{claim_of, subject};
use crate::volumes::{Changes, secret};
use api::backup_policy;
use objects::views::Lease;
use objects::volumes::backup;
use objects::volumes::protocol::Texts;
use objects::{Key, Record, Timestamp, json, registry};
use state::{Op, View};
use std::sync::Arc;
use volume_protocol::{Error, Job};

const LEASE_NAMESPACE: &str = "kube-system";
const LEASE_PREFIX: &str = "balsa-backup-";
/// On a Lease: the namespace of the claim that holds it.
const HELD_FOR: &str = "balsa.dev/namespace";
/// The worker looks for the repository again and creates it, within 60 s each.
const TURN_MS: i64 = 150_000;
/// Of the 256 Leases.
const TURNS_PER_NAMESPACE: usize = 8;

pub(crate) fn credentials(view: &View, node: &str, job: &Job) -> Result<Texts, Error> {
    let claim = claim_of(view, subject(view, node, job)?).ok_or("the claim was deleted")?;
    let Some(name) = claim.annotation(backup::SECRET) else {
        return Ok(backup_policy::cluster_repository(&claim.key.namespace, view).ok_or(backup_policy::NO_BUCKET)?);
    };
    let found = backup::credentials(secret(view, &claim.key.namespace, name)?);
    found.map_err(|why| format!("secret {name:?} {why}").into())
}

fn leases(view: &View) -> impl Iterator<Item = &Arc<Record>> {
    view.list(registry::LEASE, LEASE_NAMESPACE, None).filter(|lease| lease.key.name.starts_with(LEASE_PREFIX))
}

fn has_expired(lease: &Record, now: Timestamp) -> bool {
    lease
        .view::<Lease>()
        .spec()
        .renew_time()
        .is_none_or(|at| at.plus_ms(TURN_MS) < now || controllers::clock::is_future(at, now))
}

fn is_held_by(lease: &Record, job: &Job) -> bool {
    lease.view::<Lease>().spec().holder_identity() == job.subject.uid
}

/// Grants one claim at a time the right to create a repository, through one of 256 Leases.
pub(crate) fn take_turn(changes: &mut Changes, node: &str, job: &Job) -> Result<bool, Error> {
    let (view, now, namespace) = (changes.view, changes.front.now(), job.subject.namespace.as_str());
    let repository = backup::repository_id(&credentials(view, node, job)?);
    let claim = subject(view, node, job)?;
    let status = crate::volumes::jobs::status_of(&claim.value())?;
    let needs_next_generation = claim.annotation(backup::SECRET).is_none() && !status.damaged().is_empty();
    if status.has_backup_in(&repository) && !needs_next_generation {
        return Err(Error::Rejected(format!(
            "the repository is missing, but this claim has had a backup; correct the Secret or restore the repository, \
             or remove the annotation {} to start a new one",
            backup::STATUS
        )));
    }
    let name = format!("{LEASE_PREFIX}{repository:.2}");
    let stored = view.get(&Key::new(registry::LEASE, LEASE_NAMESPACE, &name));
    let of_namespace =
        leases(view).filter(|lease| lease.header.labels.get(HELD_FOR).is_some_and(|own| own == namespace));
    let n_others = of_namespace.filter(|lease| lease.key.name != name && !has_expired(lease, now)).count();
    if n_others >= TURNS_PER_NAMESPACE
        || stored.is_some_and(|lease| !has_expired(lease, now) && !is_held_by(lease, job))
    {
        return Ok(false);
    }
    let new = || json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"namespace": LEASE_NAMESPACE, "name": name}});
    let mut lease = stored.map_or_else(new, |record| record.value());
    Lease::edit(&mut lease).metadata().labels().insert(HELD_FOR, namespace);
    let holder = &job.subject.uid;
    Lease::edit(&mut lease).spec().set(
        json!({"holderIdentity": holder, "leaseDurationSeconds": TURN_MS / 1_000, "renewTime": now.rfc3339_micro()}),
    );
    match stored {
        Some(record) => changes.update(record, lease),
        None => changes.create(registry::LEASE, lease)?,
    }
    Ok(true)
}

/// For a backup that has ended.
pub(crate) fn end_turn(changes: &mut Changes, job: &Job) {
    for lease in leases(changes.view).filter(|lease| is_held_by(lease, job)) {
        changes.txn.ops.push(Op::Delete { key: lease.key.clone(), assumed: lease.header.revision });
    }
}
