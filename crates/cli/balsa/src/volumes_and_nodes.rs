//! Connects `balsa backup`, `balsa volume` and `balsa node` to the crates that implement them.

use anyhow::Result;
use client::Access;
use volume_commands::{backup, bucket, list, moves, restore};

#[derive(clap::Subcommand)]
pub(crate) enum BackupVerb {
    #[command(flatten)]
    Bucket(bucket::Verb),
    #[command(flatten)]
    File(master::backup::Verb),
}

#[derive(clap::Subcommand)]
pub(crate) enum VolumeVerb {
    /// List the claims, with their nodes, their sizes on disk and their last backups.
    #[command(after_help = "Examples:\n  balsa volume list -A")]
    List(list::ListArgs),
    /// List the backups of a claim, or of a namespace.
    #[command(after_help = "Examples:\n  balsa volume backups shop/data\n  balsa volume backups -n shop")]
    Backups(list::BackupsArgs),
    /// Back up claims now.
    #[command(after_help = "Examples:\n  balsa volume backup shop/data")]
    Backup(backup::Args),
    /// Restore a claim from a backup, in place or into a new claim.
    ///
    /// In place, the pods run until the backup is downloaded, and then restart on it. The replaced data stays for a day.
    #[command(after_help = "Examples:\n  \
        balsa volume restore shop/data\n  \
        balsa volume restore shop/data --time 36h --into data-copy\n  \
        balsa volume restore shop/data --undo\n  \
        balsa volume restore --lost")]
    Restore(restore::Args),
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
    Move(moves::Args),
}

pub(crate) fn run_backup(verb: BackupVerb) -> Result<()> {
    match verb {
        BackupVerb::Bucket(verb) => bucket::run(&verb),
        BackupVerb::File(verb) => master::backup::run(verb),
    }
}

pub(crate) fn run_volume(verb: VolumeVerb) -> Result<()> {
    match verb {
        VolumeVerb::Copy(verb) => volume_copy::run(verb),
        VolumeVerb::List(args) => list::run_list(&args),
        VolumeVerb::Backups(args) => list::run_backups(&args),
        VolumeVerb::Backup(args) => backup::run(&args),
        VolumeVerb::Restore(args) if args.lost => retire::all_lost(&args.place.api()?, args.selection.yes, &Cluster),
        VolumeVerb::Restore(args) => restore::run(&args),
        VolumeVerb::Move(args) => moves::run(&args),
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
