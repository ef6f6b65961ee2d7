//! What a request means: path and verb, authorization, admission, conflict rules, tables, errors.
//!
//! Sans-io. A face parses its wire format into a `Request`; `step` turns it and a view into an
//! answer, a `Txn` to propose, a watch to follow or a worker to call; the shell carries that out and,
//! after a proposal, calls `concluded`. Every write of every face and controller passes here.

mod accept;
mod access;
pub mod admission;
pub mod backup_policy;
mod calls;
mod connect;
mod constraints;
pub mod conversion;
pub mod discovery;
pub mod disruption;
pub mod events;
pub mod future_pods;
mod list;
mod managed;
pub mod move_plan;
pub mod openapi;
pub mod openapi_v2;
mod outcome;
mod read;
mod replay;
mod request;
mod restore_plan;
mod review;
pub mod roles;
mod step;
pub mod system_objects;
pub mod table;
pub mod tokens;
pub mod watch;
mod write;

#[cfg(test)]
mod tests;

pub use accept::heaviest;
pub use access::authorize;
pub use admission::hooks;
pub use admission::quota;
pub use calls::{Call, Responses, Stop};
pub use list::{ListReply, Listing, continues_at};
pub use outcome::{Pending, Reply, Step, WorkerCall};
pub use replay::replay;
pub use request::{BearerToken, Body, Context, Options, Origin, Patch, Request, Verb};
pub use review::user_info;
pub use step::{concluded, step};
pub use write::{
    bind_object, change, creation, deletion, predict, review_deletion, review_growth, review_resize, reviewed_creation,
    set_condition, success, with_claims,
};

/// The largest object stored, as in Kubernetes (etcd's request limit): 1.5 MiB.
pub const OBJECT_BYTES_MAX: usize = 3 << 19;
/// The largest request body: an object plus room for patches of it.
pub const BODY_BYTES_MAX: usize = 3 << 20;
