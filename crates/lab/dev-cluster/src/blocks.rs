//! Blocks parts of the encrypted network on a member's host, for `balsa chaos`.

use crate::Cluster;
use crate::network::{exists, ip, nft};
use anyhow::Result;

#[derive(Clone, Copy, Debug)]
pub enum Block {
    DirectPaths,
    /// The member's connections to relays, and those of its own relay.
    Relays,
}

impl Cluster {
    /// Whether a worker has the device of the encrypted network.
    pub fn is_encrypted(&self) -> bool {
        self.workers()
            .iter()
            .any(|name| ip(&format!("-n {} link show {}", self.topology.namespace(name), mesh::DEVICE)).is_ok())
    }

    /// Replaces the member's block. `None` removes it.
    pub fn block(&self, name: &str, block: Option<Block>) -> Result<()> {
        let mut script = "add table inet balsa_block\ndelete table inet balsa_block\n".to_string();
        let namespace = self.topology.namespace(name);
        let matches = match block {
            None if !exists(&namespace)? => return Ok(()),
            None => return nft(&namespace, &script),
            Some(Block::DirectPaths) => format!("udp sport {}", mesh::PORT),
            Some(Block::Relays) => format!("meta l4proto tcp meta priority 0:{}", mesh::frame::SOCKET_PRIORITY),
        };
        script += &format!(
            "table inet balsa_block {{\nchain output {{ type filter hook output priority 0; oifname eth0 {matches} drop; }}\n}}\n"
        );
        nft(&namespace, &script)
    }
}
