//! The list of jobs that a session has been sent.

use crate::volumes::jobs;
use objects::Revision;
use protos::dispatch as pb;
use protos::dispatch::to_worker::Message;
use state::View;

#[derive(Default)]
pub struct Sent {
    position: Option<Revision>,
    last: Option<Message>,
}

impl Sent {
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
        let jobs = records.filter_map(|record| jobs::job_of(view, record, node));
        let due = Message::VolumeJobs(pb::VolumeJobs { jobs: jobs.map(Into::into).collect() });
        if self.last.replace(due.clone()).as_ref() == Some(&due) { None } else { Some(due) }
    }
}
