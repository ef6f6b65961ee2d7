//! The language of writes: operations plus the preconditions under which they hold.

use crate::RequestId;
use bytes::Bytes;
use compact_str::CompactString;
use objects::{Key, Revision, Timestamp};
use serde::{Deserialize, Serialize};

pub type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

/// A leader's identity: no two leaders ever share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaderId {
    pub term: u64,
    pub node: u64,
}

/// One operation on one object. `object` is the encoded JSON without resourceVersion, made by
/// `objects::record::encode`; `apply` never merges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    Create { key: Key, object: Bytes },
    Update { key: Key, assumed: Revision, object: Bytes },
    Delete { key: Key, assumed: Revision },
}

/// `Op` without a copy of its object.
#[derive(Deserialize)]
enum BorrowedOp<'a> {
    Create(Key, &'a [u8]),
    Update(Key, Revision, &'a [u8]),
    Delete(Key, Revision),
}

impl Op {
    pub fn key(&self) -> &Key {
        match self {
            Op::Create { key, .. } | Op::Update { key, .. } | Op::Delete { key, .. } => key,
        }
    }
}

/// What must hold besides the operations' own conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Check {
    /// The object exists at exactly this revision.
    At(Key, Revision),
    Absent(Key),
    Exists(Key),
    /// The namespace exists and is not being deleted.
    NamespaceActive(CompactString),
}

/// All or nothing: every check and operation holds, or nothing changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Txn {
    pub ops: Vec<Op>,
    pub checks: Vec<Check>,
    /// Given by the proposing master, so that a retry is applied once.
    pub request: Option<RequestId>,
    /// Given by a client (`request_id`, hashed with its identity), for the same reason.
    pub client_request: Option<u128>,
    /// The proposer's clock; `apply` takes the maximum of the stamps so far as the time.
    pub stamp: Timestamp,
    /// Set by the manager: refused unless the entry was appended by this very leader.
    pub fence: Option<LeaderId>,
}

impl Txn {
    /// Reads the postcard encoding. The objects are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Txn, DecodeError> {
        let (ops, checks, request, client_request, stamp, fence): (Vec<BorrowedOp>, _, _, _, _, _) =
            postcard::from_bytes(bytes)?;
        let ops = ops.into_iter().map(|op| match op {
            BorrowedOp::Create(key, object) => Op::Create { key, object: bytes.slice_ref(object) },
            BorrowedOp::Update(key, assumed, object) => Op::Update { key, assumed, object: bytes.slice_ref(object) },
            BorrowedOp::Delete(key, assumed) => Op::Delete { key, assumed },
        });
        Ok(Txn { ops: ops.collect(), checks, request, client_request, stamp, fence })
    }

    /// The size of the objects that it writes.
    pub fn object_bytes(&self) -> usize {
        let bytes = |op: &Op| match op {
            Op::Create { object, .. } | Op::Update { object, .. } => object.len(),
            Op::Delete { .. } => 0,
        };
        self.ops.iter().map(bytes).sum()
    }
}

/// What became of a committed `Txn`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The revision each operation was given, in their order.
    Applied(Vec<Revision>),
    Refused(Refusal),
}

/// Why a `Txn` changed nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    AlreadyExists(Key),
    NotFound(Key),
    /// The object is at another revision than assumed.
    Conflict(Key),
    NamespaceTerminating(CompactString),
    NamespaceMissing(CompactString),
    /// Another leader appended it: the plan's author has lost leadership.
    Fenced,
    /// Too old to know whether it was applied; it is not applied (again).
    Forgotten,
    /// The proposer sent bytes that are not an object.
    Malformed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_keeps_every_field_and_copies_no_object() {
        let (key, assumed) = (Key::new(objects::registry::POD, "n", "a"), Revision(300));
        let txn = Txn {
            ops: vec![
                Op::Create { key: key.clone(), object: "{}".into() },
                Op::Update { key: key.clone(), assumed, object: Bytes::new() },
                Op::Delete { key: key.clone(), assumed },
            ],
            checks: vec![Check::Absent(key)],
            request: Some(RequestId { incarnation: 1, seq: 2 }),
            client_request: Some(3),
            stamp: Timestamp(4),
            fence: Some(LeaderId { term: 5, node: 6 }),
        };
        let bytes = Bytes::from(postcard::to_vec(&txn).unwrap());
        let decoded = Txn::decode(&bytes).unwrap();
        assert_eq!(decoded, txn);
        assert!(
            matches!(&decoded.ops[0], Op::Create { object, .. } if bytes.as_ptr_range().contains(&object.as_ptr()))
        );
    }
}
