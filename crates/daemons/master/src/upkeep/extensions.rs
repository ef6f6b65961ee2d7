//! The leader's work that needs keys or the network, and so is no controller: issuing credentials, ordering
//! certificates, and probing the servers of APIServices.

use super::supervise;
use anyhow::Result;
use authn::upkeep;
use front::Front;
use objects::views::{APIService, APIServiceSpec, NewCondition};
use objects::{KindId, Record, Revision, registry};
use state::{LeaderId, Op, Outcome, Txn, View};
use std::sync::Arc;
use std::time::Duration;
use stdx::contain::{self, Unit};

const RETRY: Duration = Duration::from_millis(250);
const PROBE_EVERY: Duration = Duration::from_secs(3);
const KINDS: [KindId; 3] = [registry::SECRET, registry::SERVICE_ACCOUNT, registry::SIGNING_REQUEST];

/// The objects of a kind that changed after `since`, or all if that is unknown.
fn changed(view: &View, kind: KindId, since: Option<Revision>) -> Vec<Arc<Record>> {
    match since.and_then(|since| view.events_after(kind, since).ok()) {
        Some(events) => events.iter().filter_map(|event| view.get(&event.key)).cloned().collect(),
        None => view.list(kind, "", None).cloned().collect(),
    }
}

fn credentials_due(front: &Front, view: &View, since: Option<Revision>) -> Vec<Op> {
    let mut context = api::Context { now: front.now(), rng: &mut front.rng() };
    let mut secrets = changed(view, registry::SECRET, since);
    if secrets.iter().any(|secret| secret.key == trust::key()) {
        secrets = changed(view, registry::SECRET, None);
    }
    let accounts = since.and_then(|since| view.events_after(registry::SERVICE_ACCOUNT, since).ok()).unwrap_or_default();
    let namespaces: std::collections::BTreeSet<&str> =
        accounts.iter().map(|event| event.key.namespace.as_str()).collect();
    secrets.extend(namespaces.into_iter().flat_map(|namespace| view.list(registry::SECRET, namespace, None)).cloned());
    let mut ops = Vec::from_iter(upkeep::signing_key(view, &mut context));
    for secret in secrets {
        let filled =
            contain::run(Unit::Reconcile, || upkeep::token_secret(&secret, view, &front.services.authenticator));
        ops.extend(filled.unwrap_or_default());
    }
    for request in changed(view, registry::SIGNING_REQUEST, since) {
        ops.extend(
            contain::run(Unit::Reconcile, || upkeep::signing_request(&request, view, &context)).unwrap_or_default(),
        );
    }
    ops
}

/// Whether the write was applied. It is not if `leader` has lost the leadership, or if the object has changed.
pub(super) async fn write(front: &Front, leader: LeaderId, op: Op) -> bool {
    let outcome = front.store.propose_as(leader, Txn { ops: vec![op], ..Txn::default() }).await;
    let outcome =
        outcome.inspect_err(|error| tracing::warn!(%error, "failed to store the result of the leader's upkeep"));
    matches!(outcome, Ok(Outcome::Applied(_)))
}

async fn issue_credentials(front: Front) {
    let (mut leadership, mut kinds, mut since) =
        (front.store.leadership(), KINDS.map(|kind| front.store.watch(kind)), None);
    while let Ok(Some(leader)) = leadership.wait_for(|now| now.active.is_some()).await.map(|now| now.active) {
        kinds.iter_mut().for_each(|kind| kind.mark_unchanged());
        let view = front.store.view();
        let has_key = view.get(&objects::token::signing_secret()).is_some();
        let ops = credentials_due(&front, &view, since);
        let (revision, mut is_done) = (view.revision(), has_key);
        drop(view);
        for op in ops {
            is_done &= write(&front, leader, op).await;
        }
        if !is_done {
            tokio::time::sleep(RETRY).await;
            continue;
        }
        since = Some(revision);
        if futures::future::select_all(kinds.iter_mut().map(|kind| Box::pin(kind.changed()))).await.0.is_err() {
            return;
        }
    }
}

async fn probe(front: &Front, spec: APIServiceSpec<'_>) -> Result<()> {
    let (host, port, trust) = front.extension_server(&spec.tree())?;
    let request = http::Request::get(format!("https://{host}:{port}/apis/{}/{}", spec.group(), spec.version()));
    let request = request
        .header("x-remote-user", objects::kinds::api_service::PROXY_USER)
        .header("x-remote-group", "system:authenticated");
    let call = outbound::Call { trust: Some(trust), ..outbound::Call::within(PROBE_EVERY) };
    let status = front.send(&call, request.body(bytes::Bytes::new())?).await?.status();
    anyhow::ensure!(status.is_success(), "the server responded with {status}");
    Ok(())
}

async fn report_availability(front: &Front, leader: LeaderId, record: Arc<Record>) {
    let mut object = record.value();
    let (status, reason, message) = match !APIService::of(&object).spec().service().is_set() {
        true => ("True", "Local", "Local APIServices are always available".into()),
        false => match probe(front, APIService::of(&object).spec()).await {
            Ok(()) => ("True", "Passed", "all checks passed".into()),
            Err(error) => ("False", "FailedDiscoveryCheck", error.to_string()),
        },
    };
    let available = NewCondition::new("Available", status == "True", reason, &message);
    let old = APIService::of(&object).status().conditions().first().filter(|old| old.status().as_str() == status);
    let since = old.and_then(|old| old.last_transition_time()).unwrap_or_else(|| front.now());
    APIService::edit(&mut object).status().conditions().set(vec![available.since(since)]);
    if let Some(op) = api::change(&record, object) {
        write(front, leader, op).await;
    }
}

async fn probe_servers(front: Front) {
    let (mut leadership, mut changes) = (front.store.leadership(), front.store.watch(registry::API_SERVICE));
    while let Ok(Some(leader)) = leadership.wait_for(|now| now.active.is_some()).await.map(|now| now.active) {
        changes.mark_unchanged();
        let records: Vec<Arc<Record>> = front.store.view().list(registry::API_SERVICE, "", None).cloned().collect();
        let pause = if records.is_empty() { Duration::MAX } else { PROBE_EVERY };
        futures::future::join_all(records.into_iter().map(|record| report_availability(&front, leader, record))).await;
        tokio::time::sleep(RETRY).await;
        drop(tokio::time::timeout(pause, changes.changed()).await);
    }
}

pub(crate) fn start(front: &Front, hub: &Arc<dispatch::Hub>) {
    let (ordering, store, hub) = (front.clone(), front.store.clone(), hub.clone());
    let barrier: acme::Barrier = Arc::new(move |revision| {
        let (store, hub) = (store.clone(), hub.clone());
        Box::pin(async move { hub.barrier(&store, revision).await })
    });
    supervise(move || acme::run(ordering.clone(), barrier.clone()));
    let (issuing, probing) = (front.clone(), front.clone());
    supervise(move || issue_credentials(issuing.clone()));
    supervise(move || probe_servers(probing.clone()));
}
