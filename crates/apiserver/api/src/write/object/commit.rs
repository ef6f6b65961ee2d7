//! The stage `commit`: the stored form of the object, as an operation of a transaction.

use super::{Old, Write, Writer};
use crate::accept::encoded;
use crate::outcome::{Pending, Reply};
use crate::write::delete::is_released;
use crate::write::generates_name;
use crate::write::propose::{Change, Proposal};
use crate::{Stop, conversion, read};
use objects::views::Object;
use objects::{Key, Status};
use state::Op;

pub(super) fn run(mut write: Write) -> Result<Proposal, Stop> {
    match write.old.take() {
        None => creation(write),
        Some(old) => update(write, old),
    }
}

fn creation(write: Write) -> Result<Proposal, Stop> {
    let Write { request, view, new: mut object, warnings, checks, given_version, .. } = write;
    let kind = request.served.kind;
    let key = Key::new(kind.id, Object::of(&object).namespace(), Object::of(&object).name());
    if write.writer == Writer::Client {
        if view.get(&key).is_some() && !generates_name(request) {
            return Err(Status::already_exists(kind, &key.name).into());
        }
        conversion::to_stored_form(request, view, &mut object)?;
    }
    let object = encoded(&object)?;
    let written = (write.writer == Writer::Client).then(|| object.clone());
    let pending = Pending { key: key.clone(), written, instead: None, created: true, warnings, revision_given: false };
    Ok(Proposal::Change(Change { checks, given_version, ..Change::new(Op::Create { key, object }, pending) }))
}

fn update(write: Write, old: Old) -> Result<Proposal, Stop> {
    let Write { request, view, new: mut object, warnings, .. } = write;
    let (kind, record) = (request.served.kind, old.record);
    let scale = old.scale.is_some().then(|| read::scale_of(kind, &object));
    conversion::to_stored_form(request, view, &mut object)?;
    let stored = if kind.id.is_custom() { record.value() } else { old.object };
    if object == stored {
        return Ok(Proposal::Unchanged(match scale {
            Some(value) => Reply::Value { value, created: false, warnings },
            None => Reply::Object { json: read::in_served_form(&request.served, record), created: false, warnings },
        }));
    }
    let (written, assumed) = (encoded(&object)?, record.header.revision);
    let op = if is_released(kind, &object) {
        Op::Delete { key: record.key.clone(), assumed }
    } else {
        Op::Update { key: record.key.clone(), assumed, object: written.clone() }
    };
    let pending = Pending {
        key: record.key.clone(),
        written: Some(written),
        instead: scale,
        created: false,
        warnings,
        revision_given: old.is_revision_given,
    };
    Ok(Proposal::Change(Change::new(op, pending)))
}
