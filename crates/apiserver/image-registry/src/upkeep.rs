//! The registry's background tasks on each master.

use crate::catalog::Contents;
use crate::census::Census;
use crate::collection::Candidates;
use crate::replication::SCRUB_EVERY;
use crate::{Error, Registry, blocking};
use objects::registry::IMAGE_RECORD;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const CENSUS_EVERY: Duration = Duration::from_secs(2);
/// However often the catalog changes.
const CENSUS_PAUSE: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_secs(10);
const TIDY_EVERY: Duration = Duration::from_secs(30);
const COLLECT_EVERY: Duration = Duration::from_secs(300);

fn log(task: &str, result: Result<(), Error>) {
    match result {
        // The loss of the quorum is reported elsewhere.
        Ok(()) | Err(Error::Store(_)) => {}
        Err(error) => tracing::warn!(task, %error, "the image registry cannot finish a task"),
    }
}

impl Registry {
    /// The tasks run until the runtime ends.
    pub fn start(self: &Arc<Registry>) {
        let counted = Arc::new(Notify::new());
        self.runtime.spawn(self.clone().run_census(counted.clone()));
        self.runtime.spawn(self.clone().run_catch_up(counted));
        self.runtime.spawn(self.clone().run_tidying());
        self.runtime.spawn(self.clone().run_collection());
        self.runtime.spawn(self.clone().run_scrub());
    }

    pub(crate) async fn take_census(&self, has_changed: bool) -> Result<(), Error> {
        let mut listed = self.census.lock().listed.clone();
        if has_changed {
            listed = self.compute("", || self.list_layers()).await?;
        }
        if !listed.sizes.is_empty() {
            self.count_copies().await;
        }
        self.census.lock().listed = listed;
        Ok(())
    }

    async fn run_census(self: Arc<Registry>, counted: Arc<Notify>) {
        let (mut changes, mut has_changed) = (self.front.store.watch(IMAGE_RECORD), true);
        loop {
            log("census", self.take_census(has_changed).await);
            counted.notify_one();
            sleep(CENSUS_PAUSE).await;
            has_changed = timeout(CENSUS_EVERY, changes.changed()).await.is_ok();
        }
    }

    /// Makes this master's files match the catalog. The rarest layers are fetched first.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let (Census { copies, listed }, own) = (self.census.lock().clone(), self.files.digests());
        let mut result = Ok(());
        if own.iter().any(|digest| !listed.sizes.contains_key(digest)) {
            result = self.sweep().await;
        }
        let lacking = listed.sizes.iter().filter(|(digest, _)| !own.contains(digest));
        let mut lacking = Vec::from_iter(lacking.map(|(digest, size)| (copies.count(*digest), *size, *digest)));
        lacking.retain(|(n_copies, ..)| *n_copies > 0);
        lacking.sort();
        for (.., digest) in lacking {
            result = result.and(self.fetch(digest).await);
        }
        result
    }

    async fn run_catch_up(self: Arc<Registry>, counted: Arc<Notify>) {
        loop {
            counted.notified().await;
            if let Err(error) = self.catch_up().await {
                log("replication", Err(error));
                sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Checks changed files, ends abandoned uploads, and renews the holds of the pushes that still upload.
    pub(crate) async fn tidy(&self, now: Instant) -> Result<(), Error> {
        let files = self.files.clone();
        let changed = blocking(move || Ok(files.scan()?)).await;
        for digest in changed.as_deref().unwrap_or_default() {
            self.open_layer(*digest, SCRUB_EVERY).await;
        }
        let mut result = changed.map(drop);
        for repository in tokio::task::block_in_place(|| self.uploads.expire(now)) {
            let renewed = self.change(&repository, |view| {
                let (contents, now) = (Contents::of(view, &repository)?, self.front.now());
                Ok(contents.hold(contents.held(now), now))
            });
            result = result.and(renewed.await.map(drop));
        }
        result
    }

    async fn run_tidying(self: Arc<Registry>) {
        loop {
            sleep(TIDY_EVERY).await;
            log("uploads", self.tidy(Instant::now()).await);
        }
    }

    async fn run_collection(self: Arc<Registry>) {
        let mut candidates = Candidates::new();
        loop {
            sleep(COLLECT_EVERY).await;
            let earlier = std::mem::take(&mut candidates);
            let is_leader = self.front.store.leadership().borrow().active.is_some();
            if is_leader && self.front.store.view().list(IMAGE_RECORD, "", None).next().is_some() {
                log("collection", self.collect(&earlier, Instant::now()).await.map(|found| candidates = found));
            }
        }
    }

    /// Reads for at most a fifth of the time.
    async fn run_scrub(self: Arc<Registry>) {
        loop {
            sleep(COLLECT_EVERY).await;
            for digest in self.files.digests() {
                let started = Instant::now();
                self.open_layer(digest, SCRUB_EVERY).await;
                sleep(4 * started.elapsed()).await;
            }
        }
    }
}
