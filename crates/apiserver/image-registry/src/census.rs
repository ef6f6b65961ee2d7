//! Which master has which layer. That is not replicated state: each master asks the others, so that a lost disk or a
//! damaged file cannot leave a record of a copy behind.

use crate::replication::{Member, QUICK};
use crate::route::LAYERS_PATH;
use crate::{Catalog, Error, Registry};
use axum::body::Body;
use http::{HeaderValue, StatusCode, header};
use oci::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Of a list of digests: about 900,000.
pub(crate) const LIST_BYTES_MAX: usize = 64 << 20;

#[derive(Clone)]
struct Inventory {
    version: HeaderValue,
    digests: Arc<BTreeSet<Digest>>,
}

/// The inventories of the reachable masters, by their IDs.
#[derive(Clone, Default)]
pub(crate) struct Copies(BTreeMap<u64, Inventory>);

/// The layers of the whole catalog.
#[derive(Default)]
pub(crate) struct Listed {
    pub(crate) sizes: BTreeMap<Digest, u64>,
    pub(crate) of_images: BTreeSet<Digest>,
}

/// What this master found last.
#[derive(Clone, Default)]
pub(crate) struct Census {
    pub(crate) copies: Copies,
    pub(crate) listed: Arc<Listed>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Health {
    pub layers: u64,
    pub bytes: u64,
    pub bytes_max: u64,
    /// Layers that a reachable master has, but not a majority of the voters.
    pub under_replicated: u64,
    /// Layers that no reachable master has.
    pub missing: u64,
}

impl Copies {
    pub(crate) fn count(&self, digest: Digest) -> usize {
        self.0.values().filter(|inventory| inventory.digests.contains(&digest)).count()
    }

    /// `None` if the master is not reachable.
    fn has(&self, id: u64, digest: Digest) -> Option<bool> {
        Some(self.0.get(&id)?.digests.contains(&digest))
    }
}

impl Registry {
    pub(crate) fn inventory_version(&self) -> HeaderValue {
        self.start_id.wrapping_add(self.files.generation()).into()
    }

    async fn inventory_of(&self, member: &Member, last: Option<&Inventory>) -> Option<Inventory> {
        if member.id == self.masters.own_id() {
            let version = self.inventory_version();
            let unchanged = last.filter(|last| last.version == version).cloned();
            return unchanged.or_else(|| Some(Inventory { version, digests: self.files.digests().into() }));
        }
        let mut request = http::Request::get(LAYERS_PATH);
        if let Some(last) = last {
            request = request.header(header::IF_NONE_MATCH, &last.version);
        }
        let mut response = self.call(member, request, Body::empty(), QUICK).await.ok()?;
        if response.status() == StatusCode::NOT_MODIFIED {
            return last.cloned();
        }
        let version = response.headers().get(header::ETAG)?.clone();
        let body = crate::serve::read_body(response.body_mut(), LIST_BYTES_MAX).await.ok()??;
        Some(Inventory { version, digests: serde_json::from_slice(&body).ok()? })
    }

    /// Asks every master.
    pub(crate) async fn count_copies(&self) -> Copies {
        let (last, members) = (self.census.lock().copies.clone(), self.masters.members());
        let asked = Vec::from_iter(members.iter().map(|member| self.inventory_of(member, last.0.get(&member.id))));
        let found = futures::future::join_all(asked).await.into_iter().zip(&members);
        let copies = Copies(found.filter_map(|(inventory, member)| Some((member.id, inventory?))).collect());
        self.census.lock().copies = copies.clone();
        copies
    }

    pub(crate) fn list_layers(&self) -> Result<Arc<Listed>, Error> {
        let catalog = Catalog::of(&self.front.store.view(), "")?;
        Ok(Arc::new(Listed { sizes: catalog.layers(), of_images: catalog.layers_of_images() }))
    }

    /// By the last census and the current membership. This waits for nothing.
    pub fn health(&self) -> Health {
        let Census { copies, listed } = self.census.lock().clone();
        let (layers, bytes, voters) = (listed.sizes.len() as u64, listed.sizes.values().sum(), self.voters());
        let mut health = Health { layers, bytes, bytes_max: self.limits.total_bytes, ..Health::default() };
        for &digest in &listed.of_images {
            if copies.count(digest) == 0 {
                health.missing += 1;
            } else if voters.iter().filter(|voter| copies.has(voter.id, digest) == Some(true)).count()
                <= voters.len() / 2
            {
                health.under_replicated += 1;
            }
        }
        health
    }

    /// Asks every master first.
    pub async fn n_missing(&self) -> Result<u64, Error> {
        self.take_census(true).await.map(|()| self.health().missing)
    }

    /// Makes the other masters check their copies, and replace the damaged ones, while the member that leaves still responds.
    /// The removal of a lost member does not wait for that.
    async fn check_copies_beside(&self, id: u64) -> Result<(), Error> {
        let (Copies(inventories), members) = (self.count_copies().await, self.masters.members());
        let mut checks = Vec::new();
        for other in members.iter().filter(|member| member.id != id && inventories.contains_key(&id)) {
            checks.extend(inventories.get(&other.id).map(|inventory| self.fetch_on(other, &inventory.digests)));
        }
        let checked = tokio::time::timeout(QUICK, futures::future::join_all(checks)).await;
        checked
            .map(drop)
            .map_err(|_| Error::Unavailable("the other masters are verifying their image layers; try again".into()))
    }

    /// The images with a layer that no other reachable master has, and that the member has or may have.
    pub async fn images_only_on(&self, id: u64) -> Result<Vec<String>, Error> {
        let catalog = self.compute("", || Catalog::of(&self.front.store.view(), "")).await?;
        if catalog.0.is_empty() {
            return Ok(Vec::new());
        }
        self.check_copies_beside(id).await?;
        let copies = self.count_copies().await;
        let is_last = |digest: Digest| match copies.has(id, digest) {
            Some(has) => has && copies.count(digest) == 1,
            None => copies.count(digest) == 0,
        };
        Ok(self.compute("", || catalog.images_with(is_last)).await)
    }
}
