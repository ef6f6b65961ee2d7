//! Reads the requests that a worker of feature level 6 sends as JSON in a `VolumeCall`, until it has its first list of jobs.

use crate::{Error, Job, Outcome, Request, Response};
use objects::{Value, json};
use serde::Deserialize;

/// The kind ID, namespace, name and UID.
#[derive(Deserialize)]
pub struct Subject(u16, String, String, String);

impl From<Subject> for crate::Subject {
    fn from(Subject(kind, namespace, name, uid): Subject) -> crate::Subject {
        crate::Subject { kind, namespace, name, uid }
    }
}

#[derive(Debug, Deserialize)]
pub enum Call {
    Credentials(Job),
    MayCreateRepository(Job),
    Progress(Job, u8),
    Finished(Job, Result<Outcome, String>),
}

impl Call {
    pub fn into_request(self) -> (Job, Request) {
        match self {
            Call::Credentials(job) => (job, Request::Repository),
            Call::MayCreateRepository(job) => (job, Request::CreateRepository),
            Call::Progress(job, percent) => (job, Request::Progress(percent)),
            Call::Finished(job, result) => (job, Request::Finished(result)),
        }
    }
}

pub fn encode_response(result: Result<Response, Error>) -> Result<Value, String> {
    match result.map_err(|error| error.to_string())? {
        Response::Done | Response::Address(_) | Response::Use(_) => Ok(Value::Null),
        Response::Repository { credentials, .. } => Ok(json!(credentials)),
        Response::Turn(is_granted) => Ok(is_granted.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_the_form_that_level_6_sends() {
        const SENT: &str = r#"{"Progress":[{"subject":[7,"ns","c","u"],"driver":"d","handle":"h","work":{"Backup":{"started_ms":1,"keep":2}}},9]}"#;
        let call: Call = serde_json::from_str(SENT).unwrap();
        assert_eq!(encode_response(Err(Error::Withdrawn)), Err("the job was withdrawn".into()));
        let (job, request) = call.into_request();
        assert_eq!((job.subject.namespace.as_str(), request), ("ns", Request::Progress(9)));
    }
}
