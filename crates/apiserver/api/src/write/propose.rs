//! Turns the result of the pipeline into one transaction, or into the response to a dry run.

use super::{apply, with_claims};
use crate::outcome::{Pending, Reply, Step};
use crate::{Context, Request};
use objects::views::Object;
use objects::{Status, Value};
use state::{Check, Op, Txn, View};

pub(super) enum Proposal {
    /// The stored object is already as the request asks.
    Unchanged(Reply),
    Change(Change),
}

pub(super) struct Change {
    pub(super) op: Op,
    pub(super) checks: Vec<Check>,
    /// Updates of the disruption budgets that an eviction draws on.
    pub(super) charges: Vec<Op>,
    pub(super) pending: Pending,
    /// The `resourceVersion` in the body of a creation, which a dry run returns.
    pub(super) given_version: Option<Value>,
}

impl Change {
    pub(super) fn new(op: Op, pending: Pending) -> Change {
        Change { op, checks: Vec::new(), charges: Vec::new(), pending, given_version: None }
    }
}

pub(super) fn propose(
    request: &Request,
    view: &View,
    context: &mut Context,
    proposal: Proposal,
) -> Result<Step, Status> {
    let Change { op, checks, charges, pending, given_version } = match proposal {
        Proposal::Unchanged(reply) => return Ok(Step::Answer(reply)),
        Proposal::Change(change) => change,
    };
    let mut txn = Txn { ops: with_claims(op, view, context), checks, ..Txn::default() };
    if !(request.options.dry_run && request.options.skips_quota) {
        crate::quota::charge(&mut txn, view)?;
    }
    if request.options.dry_run {
        let version = match txn.ops.first() {
            Some(Op::Update { assumed, .. } | Op::Delete { assumed, .. }) => Some(assumed.to_string().into()),
            _ => given_version,
        };
        return Ok(Step::Answer(dry_run_reply(request, pending, version)));
    }
    txn.ops.iter_mut().filter(|op| *op.key() == pending.key).for_each(|op| apply::note_creator(request, view, op));
    txn.ops.extend(charges);
    Ok(Step::Propose(Txn { client_request: request.client_request, ..txn }, pending))
}

fn dry_run_reply(request: &Request, pending: Pending, version: Option<Value>) -> Reply {
    let Pending { instead, written, created, warnings, .. } = pending;
    let value = instead.unwrap_or_else(|| {
        let Some(written) = written else { return Value::Null };
        let mut object: Value = serde_json::from_slice(&written).expect("it was just encoded");
        if let Some(version) = version {
            Object::edit(&mut object).metadata().resource_version().set(version);
        }
        if let Some((to_served, _)) = request.served.convert {
            to_served(&mut object);
        }
        object
    });
    Reply::Value { value, created, warnings }
}
