//! Chooses the ID under which a master continues an interrupted join.

use crate::serve::storage_error;
use anyhow::Result;
use member::files::{DataDir, Identity};
use raft_node::Disk;

/// Empty storage can have lost entries that the master had acknowledged. The leader never sends those to the same ID again.
pub(crate) fn renew_if_empty(dir: &DataDir, identity: Identity, disk: &dyn Disk) -> Result<Identity> {
    if disk.get(raft_node::VOTE).map_err(storage_error)?.is_some() {
        return Ok(identity);
    }
    let renewed = Identity { node_id: member::join::fresh_id(), ..identity };
    dir.save_identity(&renewed)?;
    Ok(renewed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_storage_that_has_followed_a_leader_keeps_its_id() {
        let temporary = tempfile::tempdir().unwrap();
        let (dir, disk) = (DataDir(temporary.path().into()), raft_node::MemoryDisk::default());
        let identity = || Identity { cluster_id: "c".into(), node_id: 7, name: "m".into(), epoch: 1 };
        let renewed = renew_if_empty(&dir, identity(), &disk).unwrap().node_id;
        assert_ne!(renewed, 7);
        assert_eq!(dir.identity().unwrap().unwrap().node_id, renewed);
        let mut batch = raft_node::Batch::default();
        batch.put(raft_node::VOTE, b"1".to_vec());
        disk.write(batch, true).unwrap();
        assert_eq!(renew_if_empty(&dir, identity(), &disk).unwrap().node_id, 7);
    }
}
