//! Compressed log entries. The pods and Events of one plan are nearly equal, so they compress well.
//!
//! Such an entry is the byte `VERSION`, the transaction's size as 4 little-endian bytes, the log ID, and an LZ4 block.

use crate::types::Command;
use objects::{KindId, registry};
use state::Txn;
use std::io;

pub(crate) const VERSION: u8 = 2;
/// A smaller transaction repeats too little.
const BYTES_MIN: usize = 4 << 10;
/// Other kinds can hold keys. Compressed together with a tenant's text, they could be guessed from the entry's size.
const KINDS: [KindId; 6] = [
    registry::POD,
    registry::EVENT,
    registry::REPLICA_SET,
    registry::DEPLOYMENT,
    registry::NODE,
    registry::RESOURCE_QUOTA,
];

impl Command {
    /// Like `new`, but compressed if that saves a quarter. Such a command cannot be forwarded.
    pub(crate) fn compact(txn: &Txn) -> Command {
        let plain = Command::new(txn);
        let size = plain.txn.len();
        let is_allowed = txn.ops.iter().all(|op| KINDS.contains(&op.key().kind));
        if !is_allowed || size < BYTES_MIN || plain.fits().is_err() {
            return plain;
        }
        let block = lz4_flex::block::compress(&plain.txn);
        if block.len() > size - size / 4 {
            return plain;
        }
        Command { txn: block.into(), entry: None, expanded: Some(size as u32) }
    }

    /// The size without compression.
    pub(crate) fn size(&self) -> usize {
        self.expanded.map_or(self.txn.len(), |size| size as usize)
    }
}

/// The transaction's size and the rest of a compressed entry; `None` for another entry.
pub(crate) fn split(entry: &[u8]) -> Option<(u32, &[u8])> {
    let (size, rest) = entry.strip_prefix(&[VERSION])?.split_first_chunk()?;
    Some((u32::from_le_bytes(*size), rest))
}

/// The size of an entry without compression. The log's limits count this, because they bound the work of applying it.
pub(crate) fn weight(entry: &[u8]) -> usize {
    split(entry).map_or(0, |(size, _)| size as usize).max(entry.len())
}

pub(crate) fn expand(block: &[u8], size: usize) -> io::Result<Vec<u8>> {
    match lz4_flex::block::decompress(block, size) {
        Ok(bytes) if bytes.len() == size => Ok(bytes),
        Ok(_) => Err(crate::codec::invalid("transaction", "truncated")),
        Err(error) => Err(crate::codec::invalid("transaction", error)),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::codec::{entries_from_peer, entry_to_bytes};
    use crate::tests::id;
    use crate::types::Entry;
    use bytes::Bytes;
    use objects::{Key, json, record};
    use openraft::EntryPayload;
    use state::Op;

    pub(crate) fn plan(kind: KindId, n: usize) -> Txn {
        let object = record::encode(&json!({"metadata": {"annotations": {"a": "text ".repeat(200)}}}));
        let create = |i: usize| Op::Create { key: Key::new(kind, "default", &format!("p{i}")), object: object.clone() };
        Txn { ops: (0..n).map(create).collect(), ..Txn::default() }
    }

    fn entry(txn: &Txn) -> Bytes {
        entry_to_bytes(&Entry { log_id: id(7), payload: EntryPayload::Normal(Command::compact(txn)) })
    }

    fn read(bytes: Vec<u8>) -> io::Result<Txn> {
        match entries_from_peer(&[bytes.into()])?.remove(0).payload {
            EntryPayload::Normal(command) => command.txn(),
            _ => Err(io::Error::other("not a transaction")),
        }
    }

    #[test]
    fn a_plan_shrinks_but_keeps_its_weight() {
        let txn = plan(registry::POD, 50);
        let bytes = entry(&txn);
        assert_eq!(weight(&bytes), Command::new(&txn).txn.len());
        assert!(bytes.len() * 10 < weight(&bytes));
        assert_eq!(read(bytes.to_vec()).unwrap(), txn);
        assert_eq!(entry_to_bytes(&entries_from_peer(std::slice::from_ref(&bytes)).unwrap()[0]), bytes);
    }

    #[test]
    fn the_format_is_fixed() {
        // The block is one run of six literals, which encode an empty transaction.
        assert_eq!(read(vec![2, 6, 0, 0, 0, 1, 1, 7, 0x60, 0, 0, 0, 0, 0, 0]).unwrap(), Txn::default());
    }

    #[test]
    fn secrets_and_small_plans_are_not_compressed() {
        let mut mixed = plan(registry::POD, 50);
        mixed.ops.extend(plan(registry::SECRET, 1).ops);
        for txn in [mixed, plan(registry::POD, 1)] {
            assert_eq!(split(&entry(&txn)), None);
        }
    }

    #[test]
    fn a_truncated_entry_or_a_wrong_size_is_rejected() {
        let bytes = entry(&plan(registry::POD, 8));
        for end in 0..bytes.len() {
            assert!(read(bytes[..end].to_vec()).is_err(), "{end}");
        }
        let (size, rest) = split(&bytes).unwrap();
        let with_size = |size: u32| read([&[VERSION][..], &size.to_le_bytes(), rest].concat());
        assert!([0, size - 1, size + 1].into_iter().all(|size| with_size(size).is_err()));
        assert!(with_size(u32::MAX).unwrap_err().to_string().contains("the limit is"));
    }
}
