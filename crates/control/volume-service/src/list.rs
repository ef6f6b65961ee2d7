//! The list of jobs that a session has been sent.

use crate::jobs;
use objects::Revision;
use protos::dispatch as pb;
use protos::dispatch::to_worker::Message;
use state::View;
use volume_protocol::{Job, Work};

pub struct Sent {
    /// The worker has the capability `volume-jobs`.
    is_current: bool,
    position: Option<Revision>,
    last: Option<Message>,
}

impl Sent {
    pub fn new(capabilities: &[String]) -> Sent {
        let is_current = capabilities.iter().any(|name| name == volume_protocol::CAPABILITY);
        // An older worker starts each session with an empty list, and may not know the message.
        let last = if is_current { None } else { Some(Message::VolumeTasks(pb::VolumeTasks::default())) };
        Sent { is_current, position: None, last }
    }

    /// The new list, if it differs from the last one.
    pub fn due(&mut self, view: &View, node: &str) -> Option<Message> {
        let is_quiet = |position: Revision| {
            jobs::kinds(view).all(|kind| {
                view.events_after(kind, position).is_ok_and(|events| {
                    let mut records = events.iter().flat_map(|event| [&event.old, &event.new]).flatten();
                    records.all(|record| jobs::nodes_of(record).is_empty())
                })
            })
        };
        if self.position.replace(view.revision()).is_some_and(is_quiet) {
            return None;
        }
        let records = jobs::kinds(view).flat_map(|kind| view.list(kind, "", None));
        let jobs = records.filter_map(|record| Some((jobs::job_of(view, record, node)?, jobs::is_task(record))));
        let due = if self.is_current {
            Message::VolumeJobs(pb::VolumeJobs { jobs: jobs.map(|(job, _)| job.into()).collect() })
        } else {
            Message::VolumeTasks(for_level_4(jobs))
        };
        if self.last.replace(due.clone()).as_ref() == Some(&due) { None } else { Some(due) }
    }
}

/// Each job comes with whether it is a `VolumeTask`.
fn for_level_4(jobs: impl Iterator<Item = (Job, bool)>) -> pb::VolumeTasks {
    let mut list = pb::VolumeTasks::default();
    for (job, is_task) in jobs {
        if is_task {
            let (name, uid, delete) = (job.subject.name, job.subject.uid, job.work == Work::Delete);
            list.tasks.push(pb::VolumeTask { name, uid, handle: job.handle, delete });
        } else {
            list.jobs.push(objects::json!(job).to_string().into());
        }
    }
    list
}
