//! Turns an action into a transaction, through the same defaulting, validation and claims as a user's request.

use crate::Action;
use objects::{Status, registry};
use state::{Check, Txn, View};

/// The transaction of an action; `None` if the action changes nothing.
pub fn transaction(action: Action, view: &View, context: &mut api::Context) -> Result<Option<Txn>, Status> {
    let mut txn = Txn::default();
    add(action, view, context, &mut txn)?;
    Ok((!txn.ops.is_empty()).then_some(txn))
}

fn add(action: Action, view: &View, context: &mut api::Context, txn: &mut Txn) -> Result<(), Status> {
    let op = match action {
        Action::Create { kind, object } => {
            let (op, checks) = api::creation(object, registry::must(kind), view, context)?;
            txn.checks.extend(checks);
            Some(op)
        }
        Action::Update { record, object } => api::change(&record, object),
        Action::Delete { record, grace, propagation } => api::deletion(&record, grace, propagation, context),
        Action::Together { actions, reads } => {
            txn.checks.extend(reads.iter().map(|record| Check::At(record.key.clone(), record.header.revision)));
            return actions.into_iter().try_for_each(|action| add(action, view, context, txn));
        }
    };
    txn.ops.extend(op.into_iter().flat_map(|op| api::with_claims(op, view, context)));
    Ok(())
}
