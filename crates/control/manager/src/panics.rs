//! Reports a contained panic on the object that caused it.

use crate::proposals::transaction;
use controllers::Action;
use front::Front;
use objects::Event;
use objects::Key;
use state::Txn;
use stdx::Backoff;
use stdx::contain::{self, Panic, Unit};

/// When an object that caused a panic is tried again: after 5 s at first, and at least every 5 minutes.
pub(crate) const BACKOFF: Backoff = Backoff::new(5_000, 300_000);

/// The Warning event about the object, if it still exists.
pub(crate) fn event(front: &Front, key: &Key, component: &str, panic: &Panic) -> Option<Action> {
    tracing::error!(%key, component, "an object caused a panic and will be tried again later");
    let view = front.store.view();
    let record = view.get(key)?;
    let warning = Event::warning("InternalError", panic.to_string());
    contain::run(Unit::Reconcile, || controllers::event(&view, record, component, warning, front.now())).ok()
}

/// The same as a transaction.
pub(crate) fn event_txn(front: &Front, key: &Key, component: &str, panic: &Panic) -> Option<Txn> {
    transaction(front, event(front, key, component, panic)?).ok()?
}
