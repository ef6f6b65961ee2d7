//! `balsa init --restore URL`: makes a new master from the newest backup in a bucket.

use super::state_backups::{fetch, fetch_layer};
use crate::backup::restore::{self, Knows, Source};
use anyhow::{Context, Result, bail};
use backup_catalog::choice::choose_state;
use backup_store::Store;
use cli_support::bucket::Restore;
use cli_support::progress::Progress;
use member::config::MasterConfig;
use member::files::DataDir;
use std::io::BufReader;
use std::path::Path;

/// Nothing is written before the key has authenticated a backup.
pub fn run(config: &Path, wanted: Restore) -> Result<()> {
    let runtime = cli_support::multi_thread("restore", 2)?;
    let progress = Progress::start("Reading the bucket");
    let store = runtime.block_on(Store::connect(wanted.destination, wanted.key))?;
    let id = runtime.block_on(store.id())?.context("there are no backups at this URL")?;
    let records = runtime.block_on(store.state_backups())?;
    let backups = records.to_vec();
    let backup = choose_state(&backups, wanted.backup.as_deref()).context("cannot choose a backup for --backup")?;
    if let (Some(name), None) = (records.unreadable.first(), &wanted.backup) {
        bail!("the record {name} is damaged, and may be the newest; to restore another, pass --backup {}", backup.id());
    }
    progress.step("Downloading the backup");
    let dir = DataDir::create(&MasterConfig::load(config)?.data_dir)?;
    let file = fetch(&store, runtime.handle(), backup, &dir.0).with_context(|| {
        let older = backups.iter().filter(|other| other.revision < backup.revision).max_by_key(|other| other.revision);
        let remedy = older.map(|older| format!(" (for the one before, pass --backup {})", older.id()));
        format!("cannot restore the backup {}{}", backup.describe(), remedy.unwrap_or_default())
    })?;
    drop(progress);
    let add_layers = || {
        for digest in &backup.layers {
            if let Err(error) = fetch_layer(&store, runtime.handle(), digest, Some(&dir.0)) {
                eprintln!("warning: {error:#}");
            }
        }
    };
    // The URL and the credentials that have just worked may be newer than the backup.
    let destination = trust::Destination { id, ..store.destination.clone() };
    let source = Source {
        name: format!("the backup {}", backup.describe()),
        plain: Box::new(BufReader::new(store.key.decrypt(file)?)),
        bucket: Some((destination, &add_layers)),
    };
    // Another copy of the cluster may have been restored on a host whose clock was ahead.
    let epoch_above = backups.iter().map(|backup| backup.epoch).max().unwrap_or(0);
    let restored = restore::restore(config, Knows { skip_revisions: None, epoch_above, force: false }, || Ok(source))?;
    println!("Restored {} objects from the backup {}.", restored.manifest.n_objects, backup.describe());
    crate::backup::contents::print_incomplete("These images lack layers. Push them again:", &restored.incomplete);
    Ok(())
}
