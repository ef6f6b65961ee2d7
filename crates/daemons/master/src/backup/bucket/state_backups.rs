//! Saves the state and the image layers to the bucket, and reads them back.

use crate::backup::{Keeper, read_all};
use anyhow::{Context, Result, bail, ensure};
use backup_catalog::StateBackup;
use backup_store::{Store, layout};
use image_registry::{Digest, Registry, archive};
use sha2::{Digest as _, Sha256};
use state::View;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Read, Seek, Write};
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;

/// A verification reads no more layers than this. It only looks for the others.
const VERIFIED_BYTES_MAX: u64 = 10 << 30;

/// Downloads a backup to a file without a name. Only a file that its sealed record describes is returned. This blocks.
pub(super) fn fetch(store: &Store, runtime: &Handle, backup: &StateBackup, scratch: &Path) -> Result<File> {
    let name = layout::state_file(backup);
    let mut source = store.download(runtime, &name).take(backup.bytes);
    let mut file = tempfile::tempfile_in(scratch).with_context(|| format!("cannot write to {}", scratch.display()))?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    while let n_bytes @ 1.. = source.read(&mut buffer).with_context(|| format!("cannot download {name}"))? {
        hash.update(&buffer[..n_bytes]);
        file.write_all(&buffer[..n_bytes]).with_context(|| format!("cannot write to {}", scratch.display()))?;
    }
    ensure!(hex::encode(hash.finalize()) == backup.sha256, "{name} in the bucket is damaged, or was replaced");
    file.rewind()?;
    Ok(file)
}

/// Checks a layer against its digest. With `data_dir`, it also stores the layer for that master. This blocks.
pub(super) fn fetch_layer(store: &Store, runtime: &Handle, digest: &str, data_dir: Option<&Path>) -> Result<()> {
    let name = store.layer(digest);
    let read = || {
        let found = archive::read(&mut store.key.decrypt(store.download(runtime, &name))?, data_dir)?;
        ensure!(found.iter().map(ToString::to_string).eq([digest]), "it has other contents");
        Ok(())
    };
    read().with_context(|| format!("cannot read the image layer {digest} from {name}"))
}

/// Returns `false` if no reachable master has the layer. This blocks.
fn save_layer(store: &Store, runtime: &Handle, images: &Arc<Registry>, digest: Digest) -> Result<bool> {
    let mut pieces = archive::Pieces::of_layers(images, [digest]);
    let head = pieces.next();
    if pieces.n_layers() == 0 && head.as_ref().is_none_or(Result::is_ok) {
        return Ok(false);
    }
    let name = store.layer(&digest.to_string());
    store.upload(runtime, &name, head.into_iter().chain(pieces).map(|piece| Ok(piece?))).map(|_| true)
}

/// Uploads the layers that the bucket lacks. Returns those that it then has, and the number of the others. This blocks.
fn save_layers(store: &Store, runtime: &Handle, images: &Arc<Registry>, view: &View) -> Result<(Vec<String>, usize)> {
    let stored = BTreeSet::from_iter(runtime.block_on(store.names(layout::LAYERS))?);
    let mut saved = Vec::new();
    let mut n_missing = 0;
    for digest in archive::layers(view)? {
        if stored.contains(&store.layer(&digest.to_string())) || save_layer(store, runtime, images, digest)? {
            saved.push(digest.to_string());
        } else {
            n_missing += 1;
        }
    }
    Ok((saved, n_missing))
}

/// Later backups would share a damaged file, so it is replaced with a master's copy. This blocks.
fn verify_layer(store: &Store, runtime: &Handle, images: &Arc<Registry>, digest: &str) -> Result<()> {
    let Err(error) = fetch_layer(store, runtime, digest, None) else { return Ok(()) };
    tracing::warn!("uploading a layer again: {error:#}");
    match save_layer(store, runtime, images, digest.parse()?) {
        Ok(true) => fetch_layer(store, runtime, digest, None),
        _ => Err(error),
    }
}

/// Returns how many layers were read. This blocks.
fn verify_layers(store: &Store, runtime: &Handle, images: &Arc<Registry>, backup: &StateBackup) -> Result<usize> {
    let stored = runtime.block_on(store.bucket.objects(layout::LAYERS, backup_store::OBJECTS_MAX))?;
    let sizes = std::collections::BTreeMap::from_iter(stored.into_iter().map(|object| (object.name, object.bytes)));
    let mut layers = backup.layers.clone();
    // Each verification starts at another layer.
    let first = (backup.time_ms.unsigned_abs() as usize).checked_rem(layers.len()).unwrap_or(0);
    layers.rotate_left(first);
    let mut n_bytes = 0;
    let mut n_read = 0;
    for digest in layers {
        let size = sizes.get(&store.layer(&digest));
        n_bytes += size.with_context(|| format!("the bucket lacks the image layer {digest}"))?;
        if n_read == 0 || n_bytes <= VERIFIED_BYTES_MAX {
            verify_layer(store, runtime, images, &digest)?;
            n_read += 1;
        }
    }
    Ok(n_read)
}

impl Keeper {
    /// The record is written last, so an interrupted backup is never listed.
    pub(super) async fn save_state(&self, store: &Arc<Store>, view: View) -> Result<String> {
        let contents = self.contents(view);
        let mut backup = StateBackup {
            epoch: self.identity.epoch,
            revision: contents.view.revision().0,
            time_ms: contents.manifest.taken_at_ms,
            ..StateBackup::default()
        };
        let store = store.clone();
        let images = self.images.clone();
        let runtime = Handle::current();
        let save = move || {
            // The state is worth saving without its images.
            let layers = save_layers(&store, &runtime, &images, &contents.view);
            backup.layers = match &layers {
                Ok((saved, _)) => saved.clone(),
                Err(_) => archive::layers(&contents.view)?.iter().map(ToString::to_string).collect(),
            };
            let name = layout::state_file(&backup);
            (backup.bytes, backup.sha256) = store.upload(&runtime, &name, contents.pieces().map(|piece| Ok(piece?)))?;
            runtime.block_on(store.write(&layout::state_record(&backup), &backup))?;
            match layers.context("the state was saved without all image layers")? {
                (_, 0) => Ok(format!("{}/{name}", store.destination.url.trim_end_matches('/'))),
                (_, n_missing) => bail!(
                    "the state was saved without {n_missing} image layers that no reachable master has; push or delete \
                     the images that `balsa image list -A` shows without copies"
                ),
            }
        };
        tokio::task::spawn_blocking(save).await?
    }

    pub(super) async fn verify_state(&self, store: &Arc<Store>, view: View) -> Result<String> {
        let ancestry = self.ancestry(&view);
        drop(view);
        let records = store.state_backups().await?;
        if let Some(name) = records.unreadable.first() {
            bail!("the record {name} is damaged; delete it from the bucket");
        }
        let own = records.to_vec().into_iter().filter(|backup| ancestry.contains(&backup.epoch));
        let newest = own.max_by_key(|backup| backup.revision).context("the bucket has no backup of the state")?;
        let store = store.clone();
        let scratch = self.dir.0.clone();
        let images = self.images.clone();
        let runtime = Handle::current();
        let verify = move || {
            let file = fetch(&store, &runtime, &newest, &scratch)?;
            let summary = read_all(BufReader::new(store.key.decrypt(file)?))?;
            let n_read = verify_layers(&store, &runtime, &images, &newest)?;
            Ok(format!(
                "backup {} has {} intact objects, and {n_read} of its {} image layers were read",
                newest.id(),
                summary.manifest.n_objects,
                newest.layers.len()
            ))
        };
        tokio::task::spawn_blocking(verify).await?
    }
}
