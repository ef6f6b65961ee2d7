//! The results of a step of the pipeline.

use crate::Call;
use crate::list::{ListReply, Listing};
use crate::watch::Watch;
use bytes::Bytes;
use objects::{Key, Status, Value};
use state::Txn;

/// What to do next.
#[derive(Debug)]
pub enum Step {
    Answer(Reply),
    /// Propose, then hand the outcome to `concluded`.
    Propose(Txn, Pending),
    /// A long list: let others work, then `go_on`.
    List(Box<Listing>),
    Watch(Watch),
    Worker(WorkerCall),
    /// Make these calls, add the responses to the request, and step again with the same time and randomness.
    Call(Vec<Call>),
    Fail(Status),
}

/// A finished answer.
#[derive(Debug, Clone)]
pub enum Reply {
    /// One object as stored; `created` makes it a 201.
    Object {
        json: Bytes,
        created: bool,
        warnings: Vec<String>,
    },
    List(ListReply),
    /// A value that is not a stored object: a Scale, a Status of success.
    Value {
        value: Value,
        created: bool,
        warnings: Vec<String>,
    },
}

/// What is to be answered once a proposal is applied.
#[derive(Debug, Clone)]
pub struct Pending {
    pub(crate) key: Key,
    /// The encoded object written, to be sealed with its revision; `None` for a plain delete.
    pub(crate) written: Option<Bytes>,
    /// Answer this instead of the object.
    pub(crate) instead: Option<Value>,
    pub(crate) created: bool,
    pub(crate) warnings: Vec<String>,
    /// The caller named the revision it assumed: a conflict is the caller's to solve.
    pub(crate) revision_given: bool,
}

impl Pending {
    /// Adds the warnings of this write to a reply that was rebuilt from the history.
    pub fn warn_in(self, mut reply: Reply) -> Reply {
        if let Reply::Object { warnings, .. } | Reply::Value { warnings, .. } = &mut reply {
            *warnings = self.warnings;
        }
        reply
    }
}

/// A call that only the worker of a pod can answer.
#[derive(Debug, Clone, Default)]
pub struct WorkerCall {
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub container: String,
    /// `log`, `search`, `exec`, `attach`, `portforward`, `proxy`, `metrics` or `image`.
    pub what: String,
    pub params: Vec<(String, String)>,
    /// The request that asked for the stream, whose authorization must last. `None` for the masters' own streams.
    pub request: Option<std::sync::Arc<crate::Request>>,
}

impl From<Status> for Step {
    fn from(status: Status) -> Step {
        Step::Fail(status)
    }
}
