//! The two forms in which members of feature level 4 exchange jobs.
//!
//! A `VolumeTask` creates or deletes an empty `local` volume. Every other job is JSON in `VolumeTasks.jobs`, and its
//! requests are JSON in a `VolumeCall`.

use crate::{Error, Job, Outcome, Request, Response, Work};
use objects::storage::LOCAL_DRIVER;
use objects::volumes::protocol::Source;
use objects::{Value, json, registry};
use protos::dispatch as pb;
use serde::{Deserialize, Serialize};

/// The kind ID, namespace, name and UID.
#[derive(Serialize, Deserialize)]
pub struct Subject(u16, String, String, String);

impl From<Subject> for crate::Subject {
    fn from(Subject(kind, namespace, name, uid): Subject) -> crate::Subject {
        crate::Subject { kind, namespace, name, uid }
    }
}

impl From<crate::Subject> for Subject {
    fn from(crate::Subject { kind, namespace, name, uid }: crate::Subject) -> Subject {
        Subject(kind, namespace, name, uid)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    Credentials(Job),
    MayCreateRepository(Job),
    Progress(Job, u8),
    Finished(Job, Result<Outcome, String>),
}

impl Call {
    /// `None` for a request that level 4 lacks.
    pub fn new(job: Job, request: Request) -> Option<Call> {
        match request {
            Request::Progress(percent) => Some(Call::Progress(job, percent)),
            Request::Repository => Some(Call::Credentials(job)),
            Request::CreateRepository => Some(Call::MayCreateRepository(job)),
            Request::Connect(_) | Request::Copied(_) => None,
            Request::Finished(result) => Some(Call::Finished(job, result)),
        }
    }

    pub fn into_request(self) -> (Job, Request) {
        match self {
            Call::Credentials(job) => (job, Request::Repository),
            Call::MayCreateRepository(job) => (job, Request::CreateRepository),
            Call::Progress(job, percent) => (job, Request::Progress(percent)),
            Call::Finished(job, result) => (job, Request::Finished(result)),
        }
    }

    pub fn decode_response(&self, result: Result<Value, String>) -> Result<Response, Error> {
        let value =
            result.map_err(|why| if why == Error::Withdrawn.to_string() { Error::Withdrawn } else { why.into() })?;
        let response = match self {
            Call::Credentials(_) => serde_json::from_value(value).map(|credentials| Response::Repository {
                credentials,
                is_check_due: false,
                namespace: String::new(),
            }),
            Call::MayCreateRepository(_) => serde_json::from_value(value).map(Response::Turn),
            Call::Progress(..) | Call::Finished(..) => Ok(Response::Done),
        };
        response.map_err(|_| "the master's response is invalid".into())
    }
}

pub fn encode_response(result: Result<Response, Error>) -> Result<Value, String> {
    match result.map_err(|error| error.to_string())? {
        Response::Done | Response::Address(_) | Response::Use(_) => Ok(Value::Null),
        Response::Repository { credentials, .. } => Ok(json!(credentials)),
        Response::Turn(is_granted) => Ok(is_granted.into()),
    }
}

pub fn job_of_task(task: &pb::VolumeTask) -> Job {
    let (name, uid) = (task.name.clone(), task.uid.clone());
    let subject = crate::Subject { kind: registry::PERSISTENT_VOLUME.0, namespace: String::new(), name, uid };
    let create = Work::Create { bytes: 0, fs_type: String::new(), is_block: false, source: Source::Empty };
    let work = if task.delete { Work::Delete } else { create };
    Job { subject, driver: LOCAL_DRIVER.into(), handle: task.handle.clone(), work }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_the_form_that_level_4_sends() {
        const SENT: &str = r#"{"Progress":[{"subject":[7,"ns","c","u"],"driver":"d","handle":"h","work":{"Backup":{"started_ms":1,"keep":2}}},9]}"#;
        let call: Call = serde_json::from_str(SENT).unwrap();
        assert_eq!(serde_json::to_string(&call).unwrap(), SENT);
        assert!(call.decode_response(Err("the job was withdrawn".into())) == Err(Error::Withdrawn));
        let (job, request) = call.into_request();
        assert_eq!((job.subject.namespace.as_str(), request), ("ns", Request::Progress(9)));
    }
}
