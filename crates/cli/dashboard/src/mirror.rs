//! Copies of the kinds that the page shows. Each follows a watch, so a refresh costs the masters nothing.

use crate::rows::{Query, Row};
use cli_support::connection::{cluster, objects_client};
use client::Access;
use parking_lot::Mutex;
use protos::objects::{self as pb, watch_event::Type};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::Code;

const LIST_PAGE: u32 = 2_000;
const RETRY: Duration = Duration::from_secs(1);
/// A kind that the page has not shown for this long is dropped.
const IDLE_MAX: Duration = Duration::from_secs(600);

type Events = tonic::Streaming<pb::WatchEvent>;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Kind {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) resource: String,
    /// Empty for all namespaces.
    pub(crate) namespace: String,
}

#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Failure {
        Failure { code: error.status().map_or(Code::Unavailable, tonic::Status::code), message: error.to_string() }
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        client::Error::from(status).into()
    }
}

struct Mirror {
    kind: Kind,
    rows: Mutex<BTreeMap<(String, String), Row>>,
    /// `None` during the first list.
    health: watch::Sender<Option<Result<(), Failure>>>,
    used: Mutex<Instant>,
}

impl Mirror {
    fn key(&self) -> Option<pb::Key> {
        let Kind { group, version, resource, namespace } = self.kind.clone();
        Some(pb::Key { group, version, resource, namespace, name: String::new() })
    }

    fn row(&self, object: &pb::Object) -> Result<Row, Failure> {
        let row = Row::of(&self.kind.group, &self.kind.resource, &object.json);
        row.map_err(|error| Failure { code: Code::Internal, message: error.to_string() })
    }

    /// Returns the list's revision.
    async fn list(&self, client: &client::Client) -> Result<u64, Failure> {
        let (mut rows, mut token) = (BTreeMap::new(), String::new());
        loop {
            let request =
                pb::ListRequest { key: self.key(), limit: LIST_PAGE, r#continue: token, ..Default::default() };
            let page = client.call(async |channel| objects_client(channel).list(request.clone()).await).await?;
            for object in &page.items {
                let row = self.row(object)?;
                rows.insert(row.key.clone(), row);
            }
            if page.r#continue.is_empty() {
                *self.rows.lock() = rows;
                return Ok(page.revision);
            }
            token = page.r#continue;
        }
    }

    /// Lists unless `revision` is known, and then starts a watch.
    async fn open(&self, client: &client::Client, revision: &mut Option<u64>) -> Result<Events, Failure> {
        let after_revision = match *revision {
            Some(known) => {
                // A master without a quorum would accept the watch. It fails a list, so the client moves to another.
                let probe = pb::ListRequest { key: self.key(), limit: 1, ..Default::default() };
                client.call(async |channel| objects_client(channel).list(probe.clone()).await).await?;
                known
            }
            None => *revision.insert(self.list(client).await?),
        };
        let request = pb::WatchRequest { key: self.key(), after_revision, ..Default::default() };
        Ok(client.call(async |channel| objects_client(channel).watch(request.clone()).await).await?)
    }

    async fn follow(&self, mut events: Events, revision: &mut Option<u64>) -> Result<(), Failure> {
        self.health.send_replace(Some(Ok(())));
        while let Some(event) = events.message().await? {
            let Some(object) = &event.object else { continue };
            match event.r#type() {
                Type::Added | Type::Modified => {
                    let row = self.row(object)?;
                    self.rows.lock().insert(row.key.clone(), row);
                }
                Type::Deleted => drop(self.rows.lock().remove(&self.row(object)?.key)),
                Type::Bookmark | Type::Unspecified => {}
            }
            *revision = Some(object.revision);
        }
        Ok(())
    }

    async fn keep(&self, access: &Access) {
        let (client, mut revision) = (cluster(access), None);
        loop {
            let started = Instant::now();
            let opened = self.open(&client, &mut revision).await;
            let was_following = opened.is_ok();
            let ended = async { self.follow(opened?, &mut revision).await }.await;
            let Err(failure) = ended else {
                tokio::time::sleep(RETRY.saturating_sub(started.elapsed())).await;
                continue;
            };
            let has_worked = revision.is_some();
            if !matches!(failure.code, Code::Unavailable | Code::Unknown | Code::DeadlineExceeded) {
                revision = None;
            }
            // A stream that ran for a while is reopened at once, so that a failover does not show as an error.
            if !has_worked || !was_following || started.elapsed() < RETRY {
                self.health.send_replace(Some(Err(failure)));
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn until_idle(&self) {
        while self.used.lock().elapsed() < IDLE_MAX {
            tokio::time::sleep(IDLE_MAX / 10).await;
        }
    }
}

pub(crate) struct Mirrors {
    access: Access,
    all: Arc<Mutex<HashMap<Kind, Arc<Mirror>>>>,
}

impl Mirrors {
    pub(crate) fn new(access: Access) -> Mirrors {
        Mirrors { access, all: Arc::default() }
    }

    async fn ready(&self, kind: Kind) -> Result<Arc<Mirror>, Failure> {
        let start = |kind: &Kind| {
            let (health, used) = (watch::Sender::new(None), Mutex::new(Instant::now()));
            let mirror = Arc::new(Mirror { kind: kind.clone(), rows: Mutex::default(), health, used });
            let (kept, all, access) = (mirror.clone(), self.all.clone(), self.access.clone());
            // The futures of `Client::call` cannot move between threads. The thread has its own runtime, because a timer
            // of the server's would panic when that shuts down.
            std::thread::spawn(move || {
                let follow = async {
                    tokio::select! {
                        () = kept.keep(&access) => {}
                        () = kept.until_idle() => {}
                    }
                };
                match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => runtime.block_on(follow),
                    Err(error) => drop(kept.health.send_replace(Some(Err(tonic::Status::from(error).into())))),
                }
                all.lock().remove(&kept.kind);
            });
            mirror
        };
        let mirror = self.all.lock().entry(kind).or_insert_with_key(start).clone();
        *mirror.used.lock() = Instant::now();
        let health = mirror.health.subscribe().wait_for(Option::is_some).await.ok().and_then(|health| health.clone());
        health.unwrap_or(Ok(())).map(|()| mirror)
    }

    /// A user who cannot list all namespaces gets a mirror of the chosen one.
    async fn ready_in(&self, kind: Kind, namespace: &str) -> Result<Arc<Mirror>, Failure> {
        match self.ready(kind.clone()).await {
            Err(failure) if failure.code == Code::PermissionDenied && !namespace.is_empty() => {
                self.ready(Kind { namespace: namespace.into(), ..kind }).await
            }
            other => other,
        }
    }

    /// One page as JSON.
    pub(crate) async fn page(&self, kind: Kind, query: &Query) -> Result<String, Failure> {
        let mirror = self.ready_in(kind, &query.namespace).await?;
        let rows = mirror.rows.lock();
        Ok(serde_json::to_string(&query.run(rows.values())).unwrap_or_default())
    }
}
