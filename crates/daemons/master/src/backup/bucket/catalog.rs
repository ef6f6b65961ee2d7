//! The lists that the commands print and choose from.

use super::progress::{Progress, Run};
use crate::backup::Keeper;
use anyhow::Result;
use api::move_plan::{self, Member};
use backup_catalog::Backup;
use backup_catalog::api::{Catalog, Claim, Claims, Listed, State};
use backup_store::layout;
use objects::views::PersistentVolumeClaim;
use objects::volumes::backup::{self, Status};
use objects::{Key, Record, Timestamp, registry};
use state::View;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The list of claims is useful without the bucket, so it does not wait for one that hangs.
const LIST_MAX: Duration = Duration::from_secs(20);

/// The name of a namespace's repository.
pub(super) fn repository_of(namespace: &str, view: &View) -> Option<String> {
    Some(view.get(&Key::new(registry::NAMESPACE, "", namespace))?.header.uid.to_string())
}

/// `times_ms` are those of its backups in the bucket, unless that was not read.
fn describe(claim: &Arc<Record>, view: &View, times_ms: Option<Vec<i64>>) -> Claim {
    let status =
        Status::of(&claim.value()).unwrap_or_else(|why| Status { error: why.to_string(), ..Status::default() });
    let secret = claim.annotation(backup::SECRET).unwrap_or_default();
    let recorded = || status.backups.iter().filter_map(|one| Some(Timestamp::parse(&one.time)?.0)).collect();
    let times_ms: Vec<i64> = if secret.is_empty() { times_ms.unwrap_or_else(recorded) } else { recorded() };
    let member = Member::of(claim, view);
    let requested = claim.view::<PersistentVolumeClaim>().spec().resources().requests().storage();
    Claim {
        namespace: claim.key.namespace.to_string(),
        name: claim.key.name.to_string(),
        uid: claim.header.uid.to_string(),
        phase: claim.header.phase.as_deref().unwrap_or("Pending").into(),
        capacity: requested.as_str().unwrap_or_default().into(),
        node: member.map_or("", |member| member.node()).into(),
        handle: member.map_or("", |member| member.handle()).into(),
        is_node_ready: member.is_some_and(|member| move_plan::is_ready(member.node(), view)),
        bytes_on_disk: None,
        secret: secret.into(),
        unprotected: api::backup_policy::unprotected(claim, view).unwrap_or_default().into(),
        n_backups: times_ms.len(),
        oldest_ms: times_ms.iter().min().copied(),
        newest_ms: times_ms.iter().max().copied(),
        status,
    }
}

fn last_success(run: &Run) -> String {
    match run.succeeded_ms {
        0 => String::new(),
        at => format!("{}: {}", Timestamp(at).rfc3339(), run.result),
    }
}

impl Keeper {
    /// The times of the backups of each claim, by its UID.
    async fn times(&self, namespace: &str, view: &View) -> Result<BTreeMap<String, Vec<i64>>> {
        let mut times: BTreeMap<String, Vec<i64>> = BTreeMap::new();
        let start = match repository_of(namespace, view) {
            Some(repository) => layout::records_of(&repository),
            None if namespace.is_empty() => layout::CLAIM_RECORDS.into(),
            None => return Ok(times),
        };
        let Some(store) = self.store(view)? else { return Ok(times) };
        let _turn = self.gateway.turn(namespace).await;
        for backup in store.backups(&start).await?.by_name.values() {
            times.entry(backup.claim_uid.clone()).or_default().push(backup.time_ms);
        }
        Ok(times)
    }

    /// An empty namespace stands for all.
    pub(super) async fn claims(&self, namespace: &str) -> Result<Claims> {
        let view = self.front.store.read().await?;
        let times = tokio::time::timeout(LIST_MAX, self.times(namespace, &view)).await;
        let times = times.unwrap_or_else(|_| Err(anyhow::anyhow!("the bucket does not respond")));
        let items = view.list(registry::PERSISTENT_VOLUME_CLAIM, namespace, None).map(|claim| {
            let own =
                times.as_ref().ok().map(|times| times.get(claim.header.uid.as_str()).cloned().unwrap_or_default());
            describe(claim, &view, own)
        });
        let items = items.collect();
        Ok(Claims { items, warning: times.err().map(|error| format!("{error:#}")).unwrap_or_default() })
    }

    /// An administrator also gets the backups of earlier namespaces with this name, and the grants to restore them in `target`.
    pub(super) async fn catalog(&self, namespace: &str, target: &str, is_administrator: bool) -> Result<Catalog> {
        let view = self.front.store.read().await?;
        let Some(store) = self.store(&view)? else { return Ok(Catalog::default()) };
        let mut catalog = Catalog { has_bucket: true, ancestry: self.ancestry(&view), ..Catalog::default() };
        let own = repository_of(namespace, &view);
        let target = repository_of(target, &view);
        drop(view);
        let start = match &own {
            _ if is_administrator => layout::CLAIM_RECORDS.into(),
            Some(repository) => layout::records_of(repository),
            None => return Ok(catalog),
        };
        let _turn = self.gateway.turn(namespace).await;
        let records = store.backups(&start).await?;
        let listed = |backup: &Backup| {
            let other = target.as_ref().filter(|target| is_administrator && **target != backup.repository);
            let grant = other.map(|target| store.key.grant(target, &backup.repository, &backup.id));
            Listed { backup: backup.clone(), grant: grant.unwrap_or_default() }
        };
        let backups = records.by_name.values().filter(|backup| backup.namespace == namespace);
        catalog.items = backups.map(|backup| listed(backup)).collect();
        catalog.items.sort_by_key(|item| std::cmp::Reverse(item.backup.sequence));
        catalog.unreadable = records.unreadable;
        catalog.unreadable.retain(|name| layout::repository_of_record(name) == own.as_deref());
        Ok(catalog)
    }

    pub(super) async fn state(&self) -> Result<State> {
        let view = self.front.store.read().await?;
        let mut state = State { master: self.identity.name.clone(), ..State::default() };
        state.local = self.local_backups().await?.iter().map(|(_, path)| path.display().to_string()).collect();
        let failure = self.local.failure.lock().clone();
        state.problems.extend(failure.map(|why| format!("the backup on the disk of {} failed: {why}", state.master)));
        let (Some(store), Some(progress)) = (self.store(&view)?, Progress::of(&view)) else { return Ok(state) };
        state.url = store.destination.url.clone();
        state.verified = last_success(&progress.verified);
        state.pruned = last_success(&progress.pruned);
        for (what, run) in
            [("backup", &progress.saved), ("verification", &progress.verified), ("prune", &progress.pruned)]
        {
            if !run.error.is_empty() {
                state.problems.push(format!("the last {what} failed at {}", run.error));
            }
        }
        match tokio::time::timeout(LIST_MAX, store.state_backups()).await {
            Ok(Ok(records)) => {
                state.items = records.to_vec();
                state.items.sort_by_key(|backup| std::cmp::Reverse(backup.revision));
                state.problems.extend(records.unreadable.iter().map(|name| format!("the record {name} is damaged")));
            }
            Ok(Err(error)) => state.problems.push(format!("{error:#}")),
            Err(_) => state.problems.push("the bucket does not respond".into()),
        }
        Ok(state)
    }
}
