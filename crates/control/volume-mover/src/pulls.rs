//! Has the target of a move pull the images of its pods before they stop.
//!
//! The results are kept in memory. A new leader asks again, which costs little for an image that the node has.

use objects::views::Pod;
use objects::{Record, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use volume_moves::Move;

const RETRY_MS: i64 = 15_000;
/// In a row. The move then fails, after about two minutes.
const FAILURES_MAX: u32 = 8;

/// The namespace and the ID of a move.
type MoveId = (String, String);

/// A request to the leader's I/O, which passes it to `Mover::record_pull` with its result.
pub struct Pull {
    id: MoveId,
    pub node: String,
    pub pod: Arc<Record>,
    pub image: String,
    pub policy: String,
}

/// One pull runs at a time.
#[derive(Default)]
struct Progress {
    pulled: BTreeSet<String>,
    is_running: bool,
    n_failures: u32,
    failure: Option<(String, Timestamp)>,
}

#[derive(Default)]
pub(crate) struct Pulls(BTreeMap<MoveId, Progress>);

impl Pulls {
    /// Returns why the pods cannot stop yet, and the pull to start now.
    pub(crate) fn advance(
        &mut self,
        (namespace, moving): (&str, &Move),
        pods: &[&Arc<Record>],
        now: Timestamp,
    ) -> (Option<String>, Option<Pull>) {
        let id = (namespace.to_string(), moving.id.clone());
        let progress = self.0.entry(id.clone()).or_default();
        // An image that does not work on the source either must not keep the volume there.
        let pods = Vec::from_iter(pods.iter().filter(|pod| pod.header.phase.as_deref() == Some("Running")).copied());
        let mut containers =
            pods.iter().flat_map(|pod| pod.view::<Pod>().spec().all_containers().map(move |one| (*pod, one)));
        let is_missing =
            |image: &str| !["", objects::compose::COPY_IMAGE].contains(&image) && !progress.pulled.contains(image);
        let Some((pod, container)) = containers.find(|(_, container)| is_missing(container.image())) else {
            return (None, None);
        };
        let node = &moving.to;
        let image = container.image();
        let delay = match &progress.failure {
            Some((why, _)) => format!("node {node} cannot pull the image {image}: {why}"),
            None => format!("node {node} is pulling the image {image}"),
        };
        let is_early = progress.failure.as_ref().is_some_and(|(_, at)| (0..RETRY_MS).contains(&now.since_ms(*at)));
        if progress.is_running || is_early {
            return (Some(delay), None);
        }
        progress.is_running = true;
        let policy = container.image_pull_policy().to_string();
        (Some(delay), Some(Pull { id, node: node.clone(), pod: pod.clone(), image: image.into(), policy }))
    }

    pub(crate) fn record(&mut self, pull: Pull, result: Result<(), String>, now: Timestamp) {
        let Some(progress) = self.0.get_mut(&pull.id) else { return };
        progress.is_running = false;
        progress.failure = result.err().map(|why| (format!("{why:.400}"), now));
        progress.n_failures = if progress.failure.is_some() { progress.n_failures + 1 } else { 0 };
        if progress.failure.is_none() {
            progress.pulled.insert(pull.image);
        }
    }

    pub(crate) fn has_given_up(&self, namespace: &str, moving: &Move) -> bool {
        self.0.get(&(namespace.into(), moving.id.clone())).is_some_and(|progress| progress.n_failures >= FAILURES_MAX)
    }

    pub(crate) fn retain(&mut self, is_running: impl Fn(&str, &str) -> bool) {
        self.0.retain(|(namespace, id), _| is_running(namespace, id));
    }
}
