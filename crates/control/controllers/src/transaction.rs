//! Turns an action into a transaction, through the same defaulting, validation and claims as a user's request.

use crate::Action;
use crate::workloads::auto_resize;
use crate::workloads::stateful_set::growth;
use api::{Responses, Stop};
use objects::views::Object;
use objects::{Event, Key, Timestamp, registry};
use state::{Check, Txn, View};

/// The transaction of an action; `None` if the action changes nothing.
pub fn transaction(
    action: Action,
    view: &View,
    context: &mut api::Context,
    responses: &Responses,
) -> Result<Option<Txn>, Stop> {
    let (mut txn, is_charged) = (Txn::default(), action.charged().is_some());
    if let Some((old, resized)) = action.resized() {
        api::review_resize(resized, &old.value(), view, responses)?;
    }
    if let Some((old, grown)) = action.grown() {
        api::review_growth(grown, &old.value(), view, responses)?;
    }
    add(action, view, context, responses, &mut txn)?;
    if is_charged {
        api::quota::charge(&mut txn, view)?;
    }
    Ok((!txn.ops.is_empty()).then_some(txn))
}

fn add(
    action: Action,
    view: &View,
    context: &mut api::Context,
    responses: &Responses,
    txn: &mut Txn,
) -> Result<(), Stop> {
    let op = match action {
        Action::Create { kind: registry::EVENT, object } => {
            let (op, check) = api::events::creation(object, context)?;
            txn.checks.push(check);
            Some(op)
        }
        Action::Create { kind, object } => {
            let (op, checks) = api::reviewed_creation(
                object,
                crd::kind_by_id(view, kind).unwrap_or(&registry::CUSTOM),
                view,
                context,
                responses,
            )?;
            txn.checks.extend(checks);
            Some(op)
        }
        Action::Update { record, object } => api::change(&record, object),
        Action::Delete { record, grace, propagation, account } => {
            if let Some(account) = account {
                api::review_deletion(&record, account, propagation, view, responses)?;
            }
            api::deletion(&record, grace, propagation, context)
        }
        Action::Together { actions, reads } => {
            txn.checks.extend(reads.iter().map(|record| Check::At(record.key.clone(), record.header.revision)));
            return actions.into_iter().try_for_each(|action| add(action, view, context, responses, txn));
        }
    };
    txn.ops.extend(op.into_iter().flat_map(|op| api::with_claims(op, view, context)));
    Ok(())
}

/// The event that reports why admission rejected an action.
pub fn rejection_event(action: &Action, why: &str, view: &View, now: Timestamp) -> Option<Action> {
    if let Action::Delete { record, account: Some(account), .. } = action {
        // A terminating namespace accepts no event.
        let namespace = view.get(&Key::new(registry::NAMESPACE, "", &record.key.namespace));
        let about = namespace.filter(|namespace| namespace.header.deletion.is_some()).unwrap_or(record);
        return Some(crate::event(view, about, account, Event::warning("FailedDelete", why), now));
    }
    if let Some((claim, _)) = action.grown() {
        return Some(crate::event(view, claim, growth::COMPONENT, Event::warning(growth::FAILED, why), now));
    }
    match action.resized() {
        Some((pod, _)) => {
            Some(crate::event(view, pod, auto_resize::COMPONENT, Event::warning(auto_resize::FAILED, why), now))
        }
        None => failed_creation(Object::of(action.created()?.1), why, view, now),
    }
}

/// The event that tells an object's owner why the object was rejected.
fn failed_creation(object: Object, why: &str, view: &View, now: Timestamp) -> Option<Action> {
    let owner = object.metadata().owner_references().first()?;
    let kind = crd::kind_named(view, owner.api_version(), owner.kind())?;
    let owner = view.get(&Key::new(kind.id, object.namespace(), owner.name()))?;
    // With the drawn name in it, every attempt would be a new event.
    let name = object.name();
    let why =
        if name.is_empty() { why.into() } else { why.replace(name, object.metadata().generate_name().unwrap_or(name)) };
    Some(crate::event(
        view,
        owner,
        &format!("{}-controller", kind.singular),
        Event::warning("FailedCreate", format!("Error creating: {why}")),
        now,
    ))
}
