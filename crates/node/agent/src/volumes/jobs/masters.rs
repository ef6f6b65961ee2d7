//! The jobs that the session's master has listed.

use protos::dispatch as pb;
use tokio::sync::watch;
use volume_protocol::Job;

#[derive(Default)]
pub(crate) struct Jobs {
    pub(super) listed: watch::Sender<Vec<Job>>,
    pub(super) waiting: super::moment::Waiting,
}

fn known(job: pb::VolumeJob) -> Option<Job> {
    Job::try_from(job)
        .inspect_err(|error| tracing::error!(%error, "cannot decode a volume job; upgrade this worker"))
        .ok()
}

impl Jobs {
    /// Running jobs continue until a master says that they are withdrawn.
    pub(crate) fn start_session(&self) {
        self.listed.send_replace(Vec::new());
    }

    pub(crate) fn receive(&self, list: pb::VolumeJobs) {
        self.listed.send_replace(list.jobs.into_iter().filter_map(known).collect());
    }
}
