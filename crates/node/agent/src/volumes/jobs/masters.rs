//! The jobs that the session's master has listed, and the requests about them, in the protocol of that master.

use crate::volumes::{State, calls};
use objects::Event;
use parking_lot::Mutex;
use protos::dispatch as pb;
use tokio::sync::watch;
use volume_protocol::{Error, Job, Request, Response, level4};

#[derive(Clone, Default)]
enum Protocol {
    /// No list has arrived in this session. Every master since level 4 accepts that level's requests.
    #[default]
    Unknown,
    Current,
    /// With the tasks in its list.
    Level4(Vec<pb::VolumeTask>),
}

#[derive(Default)]
pub(crate) struct Jobs {
    pub(super) listed: watch::Sender<Vec<Job>>,
    protocol: Mutex<Protocol>,
}

fn known<E: std::fmt::Display>(job: Result<Job, E>) -> Option<Job> {
    job.inspect_err(|error| tracing::error!(%error, "cannot decode a volume job; upgrade this worker")).ok()
}

impl Jobs {
    /// Running jobs continue until a master says that they are withdrawn.
    pub(crate) fn start_session(&self) {
        *self.protocol.lock() = Protocol::Unknown;
        self.listed.send_replace(Vec::new());
    }

    pub(crate) fn receive(&self, list: pb::VolumeJobs) {
        *self.protocol.lock() = Protocol::Current;
        self.listed.send_replace(list.jobs.into_iter().filter_map(|job| known(job.try_into())).collect());
    }

    pub(crate) fn receive_level_4(&self, list: pb::VolumeTasks) {
        let jobs = list.jobs.iter().filter_map(|json| known(serde_json::from_slice(json)));
        let all = list.tasks.iter().map(level4::job_of_task).chain(jobs).collect();
        *self.protocol.lock() = Protocol::Level4(list.tasks);
        self.listed.send_replace(all);
    }

    pub(super) fn has_level_4_master(&self) -> bool {
        matches!(*self.protocol.lock(), Protocol::Level4(_))
    }
}

/// A task is due while it is listed, and only its success is reported to the master.
fn about_task(state: &State, task: &pb::VolumeTask, request: &Request) -> Result<Response, Error> {
    match request {
        Request::Finished(Ok(_)) => {
            let sent = state.up.try_send(pb::from_worker::Message::VolumeDone(task.clone()));
            sent.map_err(|error| Error::Unavailable(error.to_string()))?;
        }
        Request::Finished(Err(why)) => {
            let reason = if task.delete { "VolumeFailedDelete" } else { "ProvisioningFailed" };
            state.events.about_node(Event::warning(reason, format!("Volume {}: {why}", task.name)));
        }
        _ => {}
    }
    Ok(Response::Done)
}

pub(super) async fn request(state: &State, job: &Job, request: Request) -> Result<Response, Error> {
    let protocol = state.jobs.protocol.lock().clone();
    if let Protocol::Current = protocol {
        return calls::about_job(state, job.clone(), request).await;
    }
    if let Protocol::Level4(tasks) = &protocol
        && let Some(task) = tasks.iter().find(|task| level4::job_of_task(task) == *job)
    {
        return about_task(state, task, &request);
    }
    let call = level4::Call::new(job.clone(), request).ok_or_else(|| Error::Unavailable(calls::NO_RESPONSE.into()))?;
    call.decode_response(calls::in_json(state, &call).await.map_err(Error::Unavailable)?)
}
