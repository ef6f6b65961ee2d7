//! What a worker may do in the bucket while it has a job: use one namespace's repositories, and record one backup.

use super::catalog::repository_of;
use super::gateway::Repository;
use super::routes::{document, failed, respond};
use crate::backup::Keeper;
use anyhow::{Context, Result, anyhow, ensure};
use axum::extract::Request;
use axum::response::Response;
use backup_catalog::Backup;
use backup_catalog::api::{JobAccess, Recorded, Snapshot};
use backup_catalog::choice::{self, Scope, Wanted};
use backup_catalog::generation;
use backup_store::{Store, layout};
use objects::views::PersistentVolumeClaim;
use objects::volumes::backup::{self, LISTED_MAX, Stored};
use objects::volumes::protocol::Source;
use objects::{Record, Status, Timestamp, Value, json};
use state::View;
use std::sync::Arc;
use volume_protocol::{Job, Owner, Work};

/// Of the labels and annotations in a record.
const METADATA_BYTES_MAX: usize = 16 << 10;

/// A job that the state gives to the calling node at present.
struct Running {
    job: Job,
    claim: Arc<Record>,
    owner: Owner,
    store: Arc<Store>,
    repository: String,
    ancestry: Vec<u64>,
}

/// What is needed to create the claim again, without what concerns its present volume.
fn manifest(claim: &Record) -> Value {
    let claim = claim.view::<PersistentVolumeClaim>();
    let is_setting = |key: &str| match key.split_once('/').map_or("", |(domain, _)| domain) {
        "balsa.dev" => [backup::SCHEDULE, backup::KEEP, backup::CHECK_SCHEDULE].contains(&key),
        domain => !domain.ends_with("kubernetes.io") || domain == "app.kubernetes.io",
    };
    let mut n_bytes = 0;
    let mut fits = |(key, value): &(&str, &str)| {
        let is_kept = is_setting(key) && n_bytes + key.len() + value.len() <= METADATA_BYTES_MAX;
        n_bytes += if is_kept { key.len() + value.len() } else { 0 };
        is_kept
    };
    let labels = Value::from_iter(claim.metadata().labels().iter().filter(&mut fits));
    let annotations = Value::from_iter(claim.metadata().annotations().iter().filter(&mut fits));
    let spec = claim.spec();
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {"accessModes": spec.access_modes(), "resources": spec.resources(), "storageClassName": spec.storage_class_name()},
    })
}

impl Running {
    /// The claim's own backups, the newest first. Copies of the cluster have others.
    async fn own_backups(&self) -> Result<Vec<Backup>> {
        let start = layout::records_of_claim(&self.repository, &self.owner.claim_uid);
        let mut backups = self.store.backups(&start).await?.to_vec();
        backups.retain(|backup| self.ancestry.contains(&backup.epoch));
        backups.sort_by_key(|backup| std::cmp::Reverse((backup.epoch, backup.sequence)));
        Ok(backups)
    }

    async fn choose(&self, name: &str, id: Option<&str>) -> Result<Backup> {
        let records = self.store.backups(&layout::records_of(&self.repository)).await?;
        let mut backups = records.to_vec();
        backups.retain(|backup| name.split_once('/') == Some((&backup.namespace, &backup.claim)));
        let scope = Scope {
            claim_uid: Some(self.owner.claim_uid.as_str()).filter(|uid| !uid.is_empty()),
            replaces_data: self.owner.replaces_data,
            ancestry: &self.ancestry,
            unreadable: records.unreadable.first().map(String::as_str),
        };
        let chosen = choice::choose(&backups, id.map_or(Wanted::Newest, Wanted::Id), scope);
        chosen.cloned().map_err(|error| anyhow!("{name}: {error}"))
    }

    /// Of the repository for a new backup.
    async fn generation(&self) -> Result<u32> {
        let backups = self.store.backups(&layout::records_of(&self.repository)).await?.to_vec();
        Ok(generation::current(&backups, backup::Status::of(&self.claim.value())?.damaged()))
    }

    async fn access(&self) -> Result<JobAccess> {
        let chosen = match &self.job.work {
            Work::Create { source: Source::Backup { claim, id }, .. } => Some(self.choose(claim, id.as_deref()).await?),
            Work::Verify { .. } => Some(self.own_backups().await?.into_iter().next().context("there is no backup")?),
            _ => None,
        };
        let generation = match &chosen {
            Some(backup) => backup.generation,
            None => self.generation().await?,
        };
        let name = layout::generation(&self.repository, generation);
        let config = self.store.bucket.get(&format!("{}config", layout::repository(&name))).await;
        let has_repository = config.context("cannot read the bucket")?.is_some();
        Ok(JobAccess { generation, password: self.store.key.password(&name), has_repository, chosen })
    }

    /// A job has one record, so a worker cannot displace earlier backups with many new ones.
    async fn record(&self, snapshot: Snapshot, now: Timestamp, sequence: u64) -> Result<Recorded> {
        let Work::Backup { started_ms, .. } = self.job.work else { anyhow::bail!("this job is no backup") };
        ensure!(backup::is_id(&snapshot.id), "the snapshot's ID is invalid");
        let mut backups = self.own_backups().await?;
        if !backups.iter().any(|backup| backup.epoch == self.owner.epoch && backup.started_ms == started_ms) {
            ensure!(snapshot.generation <= self.generation().await?, "the snapshot's repository is not in use");
            let directory = layout::snapshots(&layout::generation(&self.repository, snapshot.generation));
            let names = self.store.names(&format!("{directory}{}", snapshot.id)).await?;
            let [name] = &names[..] else { anyhow::bail!("the bucket does not have the snapshot {}", snapshot.id) };
            let backup = Backup {
                id: name.strip_prefix(&directory).unwrap_or(name).into(),
                repository: self.repository.clone(),
                generation: snapshot.generation,
                namespace: self.claim.key.namespace.to_string(),
                claim: self.claim.key.name.to_string(),
                claim_uid: self.owner.claim_uid.clone(),
                lineage: self.owner.lineage.clone(),
                epoch: self.owner.epoch,
                sequence,
                started_ms,
                time_ms: now.0.saturating_sub(snapshot.age_ms.max(0)).max(started_ms.min(now.0)),
                bytes: snapshot.bytes,
                is_consistent: snapshot.is_consistent,
                manifest: manifest(&self.claim),
            };
            self.store.write(&layout::claim_record(&backup), &backup).await?;
            backups.insert(0, backup);
        }
        let stored = |backup: &Backup| Stored { id: backup.short_id(), time: Timestamp(backup.time_ms).rfc3339() };
        Ok(backups.iter().take(LISTED_MAX).map(stored).collect())
    }
}

impl Keeper {
    fn running(&self, node: &str, token: &str, view: &View) -> Option<Running> {
        let job = Job::from_token(token)?;
        let subject = dispatch::volumes::subject(view, node, &job).ok()?;
        let claim =
            dispatch::volumes::claim_of(view, subject).filter(|claim| claim.annotation(backup::SECRET).is_none())?;
        let store = self.store(view).ok()??;
        let own = repository_of(&claim.key.namespace, view)?;
        let granted = match &job.work {
            Work::Create { source: Source::Backup { id, .. }, .. } => {
                let grant = claim.annotation(backup::RESTORE_GRANT).zip(id.as_deref());
                grant.and_then(|(grant, id)| store.key.granted(grant, &own, id))
            }
            Work::Backup { .. } | Work::Verify { .. } => None,
            _ => return None,
        };
        Some(Running {
            owner: dispatch::volumes::owner(subject, claim, self.identity.epoch),
            repository: granted.map_or(own, String::from),
            ancestry: self.ancestry(view),
            claim: claim.clone(),
            job,
            store,
        })
    }

    /// `path` is `TOKEN/ROUTE`.
    pub(super) async fn serve_job(&self, node: &str, path: &str, request: Request) -> Result<Response, Status> {
        let (token, route) = path.split_once('/').unwrap_or((path, ""));
        let withdrawn = || Status::new(403, "Forbidden", "this node has no such job in the cluster's bucket");
        let running = self.running(node, token, &self.front.store.view()).ok_or_else(withdrawn)?;
        let uid = &running.job.subject.uid;
        let namespace = running.claim.key.namespace.as_str();
        if let Some((generation, file)) = route.strip_prefix("restic/").and_then(|rest| rest.split_once('/')) {
            let generation = generation.parse().map_err(|_| Status::bad_request("the generation is no number"))?;
            let name = layout::generation(&running.repository, generation);
            let may_add = matches!(running.job.work, Work::Backup { .. });
            let repository = Repository { store: &running.store, name: &name, may_add };
            return self.gateway.serve(namespace, uid, repository, file, request).await;
        }
        match (request.method().as_str(), route) {
            ("GET", "error") => respond(Ok(self.gateway.take_error(uid))),
            ("GET", "access") => {
                let _turn = self.gateway.turn(namespace).await;
                respond(running.access().await)
            }
            ("POST", "record") => {
                let snapshot = document(request.into_body()).await?;
                let _turn = self.gateway.recording.take(uid).await;
                let view = self.front.store.read().await.map_err(|error| failed(error.into()))?;
                let running = self.running(node, token, &view).ok_or_else(withdrawn)?;
                respond(running.record(snapshot, self.front.now(), view.revision().0).await)
            }
            _ => Err(Status::new(404, "NotFound", "there is no such route")),
        }
    }
}
