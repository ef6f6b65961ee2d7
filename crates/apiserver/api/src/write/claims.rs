//! Adds the claims of unique values, such as cluster IPs, to the write of the object that holds them.

use crate::Context;
use objects::kinds::claim;
use objects::{Key, Value, record, registry};
use state::{Op, View};
use std::collections::BTreeSet;

/// Returns `op`, followed by the creation of the claims that it adds and the deletion of those that it releases.
///
/// `Op::Create` fails if the claim exists, which is the uniqueness check. If `view` has another version of the object
/// than `op` assumes, `op` itself fails.
pub fn with_claims(op: Op, view: &View, context: &mut Context) -> Vec<Op> {
    let holder = op.key().clone();
    let Some(claims) = registry::must(holder.kind).strategy.claims else { return vec![op] };
    let of =
        |json: &[u8]| BTreeSet::<Key>::from_iter(claims(&serde_json::from_slice::<Value>(json).unwrap_or_default()));
    let before = view.get(&holder).map(|record| of(&record.json)).unwrap_or_default();
    let after = match &op {
        Op::Create { object, .. } | Op::Update { object, .. } => of(object),
        Op::Delete { .. } => BTreeSet::new(),
    };
    let mut ops = vec![op];
    for key in after.difference(&before) {
        let object = record::encode(&claim::object(key, &holder, &context.rng.uuid(), context.now));
        ops.push(Op::Create { key: key.clone(), object });
    }
    let released = before.difference(&after).filter_map(|key| view.get(key));
    ops.extend(released.map(|claim| Op::Delete { key: claim.key.clone(), assumed: claim.header.revision }));
    ops
}
