//! Copies layers between masters. A master always fetches a layer itself, and checks it against its digest.

use crate::files::{End, LayerFile, Partial};
use crate::route::LAYERS_PATH;
use crate::{Error, Registry, blocking};
use async_trait::async_trait;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use http::request::Builder;
use oci::Digest;
use oci::extension::Errors;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// The ID of the member that a request between masters is for. A master that has replaced it at its address rejects it.
pub(crate) const MEMBER_HEADER: &str = "balsa-member";
/// For a response that needs no disk.
pub(crate) const QUICK: Duration = Duration::from_secs(3);
/// For a response that follows the verification of a layer.
pub(crate) const SLOW: Duration = Duration::from_secs(120);
/// For copying the layers of one image: 10 GiB at 100 Mbit/s.
const REPLICATION_MAX: Duration = Duration::from_secs(900);
/// A stored layer is checked against its digest this often.
pub(crate) const SCRUB_EVERY: Duration = Duration::from_secs(24 * 3_600);

#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub id: u64,
    pub name: String,
    /// Of its API, as `HOST:PORT`.
    pub address: String,
    pub is_voter: bool,
}

/// How clients reach this master.
pub struct OwnNames {
    /// The names and IP addresses in its certificate.
    pub hosts: Vec<String>,
    pub port: u16,
}

/// The membership, and requests to the other masters with this master's certificate.
#[async_trait]
pub trait Masters: Send + Sync + 'static {
    fn own_id(&self) -> u64;
    fn own_names(&self, view: &state::View) -> OwnNames;
    fn members(&self) -> Vec<Member>;
    async fn send(&self, to: &Member, request: Request) -> std::io::Result<Response>;
}

#[derive(Default)]
pub(crate) struct Locks(Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>);

impl Locks {
    fn lock(&self, digest: Digest) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&digest).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(digest, Arc::downgrade(&lock));
        lock.lock_owned()
    }
}

pub(crate) fn layer_path(digest: Digest) -> String {
    format!("{LAYERS_PATH}/{digest}")
}

impl Registry {
    pub(crate) fn peers(&self) -> Vec<Member> {
        self.masters.members().into_iter().filter(|member| member.id != self.masters.own_id()).collect()
    }

    pub(crate) fn voters(&self) -> Vec<Member> {
        self.masters.members().into_iter().filter(|member| member.is_voter).collect()
    }

    /// `limit` applies until the response starts.
    pub(crate) async fn call(
        &self,
        to: &Member,
        request: Builder,
        body: Body,
        limit: Duration,
    ) -> Result<Response, Error> {
        let request = request.header(MEMBER_HEADER, to.id).body(body).map_err(Error::internal)?;
        let sent = tokio::time::timeout(limit, self.masters.send(to, request)).await.map_err(std::io::Error::from);
        sent.flatten().map_err(|error| Error::Unavailable(format!("master {} is not reachable: {error}", to.name)))
    }

    /// The other masters that have a layer, in the order of their responses.
    pub(crate) fn holders(&self, digest: Digest) -> impl Stream<Item = Member> + Unpin + Send {
        let ask = move |peer: Member| async move {
            let response =
                self.call(&peer, http::Request::head(layer_path(digest)), Body::empty(), QUICK).await.ok()?;
            response.status().is_success().then_some(peer)
        };
        FuturesUnordered::from_iter(self.peers().into_iter().map(ask)).filter_map(std::future::ready)
    }

    async fn open_locked(&self, digest: Digest, age_max: Duration) -> Option<LayerFile> {
        let files = self.files.clone();
        let opened = blocking(move || Ok(files.open(digest, age_max)?)).await;
        opened.inspect_err(|error| tracing::error!(%digest, %error, "cannot read a layer")).ok()?
    }

    /// This master's copy, unless it is missing, unreadable or damaged.
    pub(crate) async fn open_layer(&self, digest: Digest, age_max: Duration) -> Option<LayerFile> {
        if !self.files.has(digest) {
            return None;
        }
        let _lock = self.layer_locks.lock(digest).await;
        self.open_locked(digest, age_max).await
    }

    /// Returns once this master has a synced and verified copy.
    pub(crate) async fn fetch(&self, digest: Digest) -> Result<(), Error> {
        let (_pin, _lock) = (self.files.pin(digest), self.layer_locks.lock(digest).await);
        if self.open_locked(digest, 2 * SCRUB_EVERY).await.is_some() {
            return Ok(());
        }
        let (mut holders, mut result) = (self.holders(digest), Err(Error::NoCopy(digest)));
        while result.is_err()
            && let Some(holder) = holders.next().await
        {
            result = self.fetch_from(&holder, digest).await;
        }
        result
    }

    async fn fetch_from(&self, holder: &Member, digest: Digest) -> Result<(), Error> {
        let response = self.call(holder, http::Request::get(layer_path(digest)), Body::empty(), SLOW).await?;
        if !response.status().is_success() {
            return Err(Error::NoCopy(digest));
        }
        let (files, size) = (self.files.clone(), crate::serve::content_length(response.headers()));
        let partial = blocking(move || Ok(Partial::create(&files, "")?)).await?;
        let (partial, end) =
            partial.receive(&mut response.into_body(), size.unwrap_or(0), self.room_for_copy()).await?;
        if let End::Interrupted(why) = end {
            return Err(Error::Unavailable(format!("the copy from master {} was interrupted: {why}", holder.name)));
        }
        blocking(move || partial.commit(digest).map(drop)).await
    }

    pub(crate) async fn fetch_all(&self, digests: &BTreeSet<Digest>) -> Result<(), Error> {
        for digest in digests {
            self.fetch(*digest).await?;
        }
        Ok(())
    }

    pub(crate) async fn fetch_on(&self, voter: &Member, digests: &BTreeSet<Digest>) -> Result<(), Error> {
        if voter.id == self.masters.own_id() {
            return self.fetch_all(digests).await;
        }
        let body = crate::serve::json(digests).into_body();
        let response = self.call(voter, http::Request::post(LAYERS_PATH), body, REPLICATION_MAX).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let body = crate::serve::read_body(&mut response.into_body(), 64 << 10).await?;
        let why = body.and_then(|body| Errors::message(&body)).unwrap_or_else(|| status.to_string());
        Err(Error::Unavailable(format!("master {}: {why}", voter.name)))
    }

    /// Returns once a majority of `voters` has all the layers.
    pub(crate) async fn replicate(&self, digests: &BTreeSet<Digest>, voters: &[Member]) -> Result<(), Error> {
        let mut results = FuturesUnordered::new();
        voters.iter().for_each(|voter| results.push(self.fetch_on(voter, digests)));
        let (mut n_lacking, mut failures) = (voters.len() / 2 + 1, Vec::new());
        while (1..=results.len()).contains(&n_lacking) {
            match results.next().await {
                Some(Err(error)) => failures.push(error.to_string()),
                _ => n_lacking -= 1,
            }
        }
        if n_lacking == 0 {
            return Ok(());
        }
        Err(Error::Unavailable(format!("a majority of the masters must store the layers: {}", failures.join("; "))))
    }
}
