//! The hooks by which a kind changes the generic handling of writes, and its place in the default roles.

use crate::{Key, KindId, Record, Status, Value, ValueExt};
use std::sync::Arc;
use stdx::Rng;

/// Read access to the stored objects, for hooks that depend on them.
pub trait Objects {
    fn get(&self, key: &Key) -> Option<&Arc<Record>>;
    /// The objects of a kind in all namespaces, in key order.
    fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_>;
}

/// Completes an object from the stored objects. `old` is `None` on creation.
pub type Admit = fn(object: &mut Value, old: Option<&Value>, &dyn Objects, &mut Rng) -> Result<(), Status>;

/// What the default roles `view`, `edit` and `admin` may do with a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// `view` reads it and `edit` writes it.
    Application,
    /// All three read it and none writes it.
    Observed,
    /// `edit` reads and writes it.
    Confidential,
    /// `admin` reads and writes it.
    Administration,
    /// None of the three has access.
    Cluster,
}

#[derive(Clone, Copy)]
pub struct Strategy {
    /// Runs on a new object before defaulting.
    pub prepare_create: fn(&mut Value),
    /// Runs on a changed object before defaulting. The last argument is the subresource.
    pub prepare_update: fn(new: &mut Value, old: &Value, &str),
    /// Runs after defaulting and before validation.
    pub admit: Admit,
    /// Runs on a valid object, and draws or checks the values that `claims` then claims.
    pub allocate: Admit,
    /// The keys of the claim objects that exist exactly as long as the object has these values.
    pub claims: Option<fn(&Value) -> Vec<Key>>,
    /// Seconds between a deletion request and the removal, given the requested period. `None`: no grace period.
    pub grace_period: Option<fn(&Value, Option<i64>) -> i64>,
    /// Runs when an object is marked as deleted.
    pub prepare_delete: fn(&mut Value),
    /// Whether something other than `metadata.finalizers` prevents the removal.
    pub is_held: fn(&Value) -> bool,
    /// A creation keeps the `status` of the request.
    pub creates_status: bool,
    /// The response to a deletion is the object and not a `Status`.
    pub returns_deleted: bool,
    pub deletes_collections: bool,
    /// A PUT to a name that does not exist creates the object.
    pub creates_on_update: bool,
}

impl Strategy {
    pub const DEFAULT: Strategy = Strategy {
        prepare_create: |_| {},
        prepare_update: |_, _, _| {},
        admit: |_, _, _, _| Ok(()),
        allocate: |_, _, _, _| Ok(()),
        claims: None,
        grace_period: None,
        prepare_delete: |_| {},
        is_held: |_| false,
        creates_status: false,
        returns_deleted: false,
        deletes_collections: true,
        creates_on_update: false,
    };

    pub const CREATES_ON_UPDATE: Strategy = Strategy { creates_on_update: true, ..Strategy::DEFAULT };
    pub const RETURNS_DELETED: Strategy = Strategy { returns_deleted: true, ..Strategy::DEFAULT };
}

/// Sets `path` of `object` to what `old` has there.
pub fn restore(object: &mut Value, old: &Value, path: &str) {
    match old.at(path) {
        Value::Null => drop(object.remove_at(path)),
        kept => object.set(path, kept.clone()),
    }
}
