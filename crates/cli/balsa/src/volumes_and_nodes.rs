//! Connects `balsa volume` and `balsa node` to the crates that implement them.

use anyhow::Result;
use client::Access;

#[derive(clap::Subcommand)]
pub(crate) enum VolumeVerb {
    #[command(flatten)]
    Copy(volume_copy::Verb),
    /// Move the volume of a claim to another node.
    ///
    /// Copies a volume of the class local or sized while its pods run, evicts them, copies the rest, and starts them on the
    /// new node. Other claims of those pods move too. The old copy stays for a day. It needs the permissions to patch the
    /// claims, to read claims and pods, and to evict pods in their namespace.
    #[command(after_help = "Examples:\n  \
        balsa volume move shop/data\n  \
        balsa volume move data -n shop --to host-4 --rate 50Mi\n  \
        balsa volume move shop/data --cancel")]
    Move(retire::volume::Args),
}

pub(crate) fn run_volume(verb: VolumeVerb) -> Result<()> {
    match verb {
        VolumeVerb::Copy(verb) => volume_copy::run(verb),
        VolumeVerb::Move(args) => retire::volume::run(&args),
    }
}

pub(crate) struct Cluster;

impl retire::Membership for Cluster {
    fn has_retired(&self, access: &Access, node: &str) -> Result<bool> {
        Ok(crate::trust::read(access)?.has_retired(node))
    }

    fn retire_worker(&self, access: &Access, node: &str) -> Result<()> {
        crate::trust::revoke::retire_worker(access, node)
    }

    fn remove_master(&self, access: &Access, name: &str, discards_layers: bool) -> Result<String> {
        crate::members::remove(access, name, discards_layers)
    }
}
