//! The I/O around the crate `problems`: the leader's model, the messages, and what a master without a leader reports.

mod facts;
mod model;
mod notifier;
mod outage;

pub(crate) use notifier::send_test;

use crate::backup::Keeper;
use crate::serve::Controllers;
use crate::upkeep::supervise;
use dispatch::Hub;
use front::{BlindSpot, Front};
use image_registry::Registry;
use objects::Timestamp;
use parking_lot::Mutex;
use raft_node::Node;
use state::LeaderId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Masters of an earlier level do not know the kinds.
const LEVEL: u32 = objects::kinds::problem::OPEN.since;
const LEVEL_CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Reporter {
    pub(crate) front: Front,
    pub(crate) node: Node,
    pub(crate) hub: Arc<Hub>,
    pub(crate) images: Arc<Registry>,
    pub(crate) backups: Arc<Keeper>,
    pub(crate) name: String,
    pub(crate) started: Instant,
    pub(crate) leaders: Mutex<Leaders>,
}

/// What this master has seen of the leadership.
#[derive(Default)]
pub(crate) struct Leaders {
    elected: Vec<Instant>,
    absent_since: Option<Timestamp>,
}

impl Reporter {
    fn has_level(&self) -> bool {
        self.front.store.view().state().feature_level() >= LEVEL
    }

    /// Runs `work` whenever this master leads, and ends it with the leadership.
    async fn while_leading<F: Future<Output = ()>>(&self, work: impl Fn(LeaderId) -> F) {
        while !self.has_level() {
            tokio::time::sleep(LEVEL_CHECK_EVERY).await;
        }
        let mut leadership = self.front.store.leadership();
        while let Ok(Some(leader)) = leadership.wait_for(|now| now.active.is_some()).await.map(|now| now.active) {
            tokio::select! {
                () = work(leader) => {}
                () = async { drop(leadership.wait_for(|now| now.active != Some(leader)).await) } => {}
            }
        }
    }

    fn blind_spot(&self, controllers: Controllers) -> Option<BlindSpot> {
        let only = |why: &str| Some(BlindSpot { why: why.into(), problem: None });
        if let Some(problem) = self.outage() {
            let why = format!("{} has no quorum, so it shows only what it last knew", self.name);
            return Some(BlindSpot { why, problem: Some(problem) });
        }
        if !self.has_level() {
            return only("problems are not detected until the upgrade is complete; run `balsa upgrade finish`");
        }
        if controllers == Controllers::Paused {
            return only("problems are not detected while the controllers are paused");
        }
        None
    }

    /// The model has a thread of its own, so that it neither waits for the controllers nor delays them.
    pub(crate) fn start(self, controllers: Controllers) -> std::io::Result<()> {
        let reporter = Arc::new(self);
        let own = reporter.clone();
        reporter.front.services.blind_spot.get_or_init(|| Box::new(move || own.blind_spot(controllers)));
        let own = reporter.clone();
        supervise(move || facts::share_own_report(own.clone()));
        let own = reporter.clone();
        supervise(move || outage::follow_leaders(own.clone()));
        if controllers == Controllers::Paused {
            return Ok(());
        }
        let own = reporter.clone();
        supervise(move || outage::report(own.clone()));
        let own = reporter.clone();
        supervise(move || notifier::keep(own.clone()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let run = move || {
            runtime.block_on(async {
                supervise(move || model::keep(reporter.clone()));
                std::future::pending::<()>().await;
            });
        };
        std::thread::Builder::new().name("problems".into()).spawn(run).map(drop)
    }
}
