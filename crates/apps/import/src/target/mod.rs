//! The Balsa cluster that an import checks its objects against, and writes them to.

mod apply;
mod check;
mod update;
pub(crate) mod webhooks;
mod writer;

pub(crate) use apply::{Settings, apply};
pub(crate) use check::check;

pub(crate) use inventory::target::{DIGEST, connect, remove};

use objects::views::Object;
use objects::{Value, ValueExt};
use sha2::{Digest, Sha256};

/// The object as it is first written.
pub(crate) fn body(object: &Value) -> Value {
    let mut body = object.clone();
    for field in ["metadata.uid", "metadata.ownerReferences", "metadata.managedFields"] {
        body.remove_at(field);
    }
    body
}

fn digest(object: &Value) -> String {
    let mut content = body(object);
    Object::edit(&mut content).status().remove();
    hex::encode(&Sha256::digest(content.to_string())[..12])
}

/// An import changes only what it created, and the default ServiceAccount, which always exists.
fn may_change(present: &Value) -> bool {
    let present = Object::of(present);
    present.annotation(DIGEST).is_some() || (present.kind(), present.name()) == ("ServiceAccount", "default")
}
