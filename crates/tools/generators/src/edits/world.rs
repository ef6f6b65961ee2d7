//! What a sequence needs of the place where it deploys.

use crate::edits::project::{Entrance, Project};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Default)]
pub struct Setting {
    pub has_pool: bool,
    /// Docker Compose has no hosts, no rollback and no `--dry-run`. Only the results of working versions are checked.
    pub is_docker: bool,
}

/// One run of `balsa deploy`.
#[derive(Default)]
pub struct Run {
    pub flags: Vec<String>,
    /// The version is broken, so the wait can be short.
    pub is_broken: bool,
    /// The command is killed after this share of its work, in percent.
    pub killed_at: Option<u64>,
    /// The world requests these while the command runs.
    pub watched: Vec<Entrance>,
}

#[derive(Default)]
pub struct Outcome {
    pub has_succeeded: bool,
    pub output: String,
    /// What the watched entrances returned. `None` is a failed request.
    pub seen: BTreeSet<(Entrance, Option<String>)>,
}

/// What happens to a cluster between deploys. Each must leave all pages as they were.
#[derive(Debug)]
pub enum Event {
    /// A worker evicts the pod of this service, which stays as a failed pod.
    Eviction(String),
    /// This named volume moves to another node.
    Move(String),
    /// The host of this service crashes, and boots again.
    LostHost(String),
}

/// What the operator has been sent.
pub trait Messages {
    fn n_problems(&self) -> usize;
    /// Waits for a problem of the project.
    fn is_reported(&self, project: &str) -> bool;
    /// Waits for the end of the problems that are not those of the projects `except`, and returns the rest.
    fn unresolved_except(&self, except: &[&str]) -> Vec<String>;
}

/// A service is named as its file writes it.
pub trait World {
    /// Writes the project's files.
    fn write(&mut self, project: &Project);
    /// Moves a tag of the project's stock image.
    fn push(&mut self, project: &str, tag: &str, version: u32);
    fn deploy(&mut self, project: &str, run: &Run) -> Outcome;
    /// As `docker compose stop` or `kubectl scale` does.
    fn stop(&mut self, project: &str, service: &str);
    fn page(&mut self, project: &str, entrance: &Entrance) -> Option<String>;
    /// Whether a container of `from` gets the page of `to` by that name.
    fn reaches(&mut self, project: &str, from: &str, to: (&str, u16)) -> bool;
    /// Whether a container of `from` gets the page of a service of the project `other`.
    fn reaches_project(&mut self, project: &str, from: &str, other: &str, to: (&str, u16)) -> bool;
    /// Starts a scheduled service now, and returns its output.
    fn run_task(&mut self, project: &str, service: &str) -> String;
    /// `balsa app rollback`, to the previous release.
    fn roll_back(&mut self, project: &str) -> Outcome;
    /// Returns when the cluster has dealt with it.
    fn disturb(&mut self, project: &str, event: &Event);
    /// `None` if this world sends no notifications.
    fn messages(&self) -> Option<&dyn Messages> {
        None
    }
    /// The services that have a running container.
    fn running(&mut self, project: &str) -> BTreeSet<String>;
    /// For each object, as `KIND NAMESPACE/NAME`: a text that changes with it.
    fn objects(&mut self, project: &str) -> BTreeMap<String, String>;
}
