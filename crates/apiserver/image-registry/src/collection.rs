//! Removes unused manifests and layers from the catalog, and then their files.

use crate::catalog::Contents;
use crate::catalog::records::{CHANGES_MAX, Changes, Name};
use crate::catalog::references::{Users, users};
use crate::{Catalog, Error, Registry, blocking};
use oci::extension::Pruned;
use oci::{Reference, Repository};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The leader removes an entry after it has found it unused for this long. Meanwhile, a deleted workload can be created
/// again. The times are in memory, so a new leader starts over, and a wrong clock cannot shorten them.
pub(crate) const GRACE: Duration = Duration::from_secs(3_600);

/// When each entry was first found unused.
pub(crate) type Candidates = BTreeMap<Repository, BTreeMap<Name, Instant>>;

fn is_used(users: &Users, repository: &Repository, name: &Name) -> bool {
    let Name::Manifest(digest) = name else { return false };
    users.get(repository).is_some_and(|used| used.contains_key(&Reference::Digest(*digest)))
}

impl Registry {
    /// An empty namespace stands for all.
    async fn find_unused(&self, namespace: &str) -> Result<Vec<(Repository, Vec<Name>)>, Error> {
        let view = self.front.store.read().await?;
        let find = || {
            let (catalog, mut found) = (Catalog::of(&view, namespace)?, Vec::new());
            let users = users(&view, |repository| catalog.0.contains_key(repository));
            for (repository, contents) in &catalog.0 {
                found.push((
                    repository.clone(),
                    contents.unused(|name| is_used(&users, repository, name), self.front.now()),
                ));
            }
            Ok(found)
        };
        self.compute(namespace, find).await
    }

    /// Removes those of `names` that are still unused.
    async fn remove(&self, repository: &Repository, names: &BTreeSet<Name>, pruned: &mut Pruned) -> Result<(), Error> {
        let decide = |view: &View| {
            let users = users(view, |used| used == repository);
            let is_kept = |name: &Name| !names.contains(name) || is_used(&users, repository, name);
            let unused = Contents::of(view, repository)?.unused(is_kept, self.front.now());
            Ok(Changes::removing(unused.into_iter().take(CHANGES_MAX)))
        };
        for _ in 0..names.len().div_ceil(CHANGES_MAX) {
            let removed = match self.change(repository, decide).await {
                Err(Error::NoNamespace(_)) => break,
                changes => changes?.0,
            };
            pruned.manifests += removed.keys().filter(|name| matches!(name, Name::Manifest(_))).count();
            pruned.layers += removed.keys().filter(|name| matches!(name, Name::Layer(_))).count();
        }
        Ok(())
    }

    /// Ends this master's uploads, and releases the holds of all unfinished pushes.
    pub(crate) async fn cancel_pushes(&self, namespace: &str) -> Result<(), Error> {
        tokio::task::block_in_place(|| self.uploads.cancel(namespace));
        let view = self.front.store.read().await?;
        for (repository, contents) in self.compute(namespace, || Catalog::of(&view, namespace)).await?.0 {
            let held = Vec::from_iter(contents.held(self.front.now()));
            for digests in held.chunks(CHANGES_MAX) {
                self.change(&repository, |_| Ok(Changes::removing(digests.iter().copied().map(Name::Hold)))).await?;
            }
        }
        Ok(())
    }

    /// Collects without the grace period.
    pub(crate) async fn prune(&self, namespace: &str) -> Result<Pruned, Error> {
        let mut pruned = Pruned::default();
        for (repository, names) in self.find_unused(namespace).await? {
            self.remove(&repository, &names.into_iter().collect(), &mut pruned).await?;
        }
        self.sweep().await.map(|()| pruned)
    }

    /// One round of the leader.
    pub(crate) async fn collect(&self, earlier: &Candidates, now: Instant) -> Result<Candidates, Error> {
        let (mut candidates, mut pruned) = (Candidates::new(), Pruned::default());
        for (repository, names) in self.find_unused("").await? {
            let (mut due, mut waiting) = (BTreeSet::new(), BTreeMap::new());
            for name in names {
                let since = earlier.get(&repository).and_then(|found| found.get(&name)).copied().unwrap_or(now);
                if now.duration_since(since) >= GRACE {
                    due.insert(name);
                } else {
                    waiting.insert(name, since);
                }
            }
            if let Err(error) = self.remove(&repository, &due, &mut pruned).await {
                tracing::warn!(%repository, %error, "cannot collect unused images");
            }
            candidates.insert(repository, waiting);
        }
        if pruned != Pruned::default() {
            tracing::info!(manifests = pruned.manifests, layers = pruned.layers, "collected unused images");
        }
        Ok(candidates)
    }

    /// Removes this master's files that no repository lists. Without a quorum, it removes none.
    pub(crate) async fn sweep(&self) -> Result<(), Error> {
        let (read_at, files) = (Instant::now(), self.files.clone());
        let view = self.front.store.read().await?;
        let listed = self.compute("", move || Catalog::of(&view, "")).await?.layers();
        blocking(move || Ok(files.sweep(&listed, read_at)?)).await
    }
}
