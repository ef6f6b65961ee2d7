//! `balsa backup`: saves the whole state of a cluster to one file, tells of one, restores one.

pub(crate) mod bucket;
mod contents;
mod encryption;
mod host_worker;
mod keeper;
pub(crate) mod local;
mod restore;
mod s3;
pub(crate) mod schedule;
pub(crate) mod service;

pub use bucket::restore::run as restore_from_bucket;
pub(crate) use contents::{Contents, WITH_IMAGES};
pub(crate) use keeper::Keeper;
pub(crate) use restore::{fresh, settle, unchanged};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use cli_support::connection::{self, Where};
use cli_support::output::Format;
use cli_support::progress::Progress;
use client::Access;
use encryption::Envelope;
use objects::{Revision, Timestamp, Value, json, registry};
use protos::cluster as pb;
use protos::cluster::cluster_client::ClusterClient;
use raft_node::Node;
use state::backup::{BEGIN_MAX, Manifest, Reader, revision_after};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

#[derive(Subcommand)]
pub enum Verb {
    /// Save the entire cluster state at one revision to a file.
    ///
    /// The file has mode 0600 because it contains every Secret and the private key of the cluster's CA. Requires an
    /// administrator's certificate.
    #[command(after_help = "Examples:\n  \
        balsa backup save cluster.backup\n  \
        balsa backup save cluster.backup --recipient age1...\n  \
        balsa backup save - | gzip > cluster.backup.gz")]
    Save {
        /// File to write, or - for standard output. An existing backup with this name is replaced after the new one is
        /// verified.
        file: PathBuf,
        /// Encrypt the backup to this public `age` key. Can be repeated.
        #[arg(short, long)]
        recipient: Vec<String>,
        /// Include the layers of the built-in image registry.
        #[arg(long)]
        images: bool,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Verify a backup and print a summary of its contents.
    #[command(after_help = "Examples:\n  \
        balsa backup inspect cluster.backup\n  \
        balsa backup inspect cluster.backup -o json")]
    Inspect {
        /// Backup file, or - for standard input.
        file: PathBuf,
        /// File with the private `age` key of an encrypted backup.
        #[arg(short, long, value_name = "FILE")]
        identity: Option<PathBuf>,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Restore a backup into this host's empty data directory.
    ///
    /// This master becomes the only member of a new epoch of the cluster. Other masters then join it with a token. See
    /// "Restore a backup" in docs/operations/runbooks.md.
    #[command(after_help = "Examples:\n  balsa backup restore cluster.backup --config master-1.yaml")]
    Restore {
        /// Backup file, or - for standard input.
        file: PathBuf,
        /// File with the private `age` key of an encrypted backup.
        #[arg(short, long, value_name = "FILE")]
        identity: Option<PathBuf>,
        /// Path to the master's configuration file.
        #[arg(long)]
        config: PathBuf,
        /// Skip N additional revisions, to allow for clocks that differ by more than 10 s. Required if this host's
        /// clock is found to be that far behind.
        #[arg(long, value_name = "N")]
        skip_revisions: Option<u64>,
        /// Choose an epoch greater than this one. Use it if the same backup was restored before on a host whose clock
        /// was ahead.
        #[arg(long, default_value_t = 0)]
        epoch_above: u64,
        /// Restore even if this host is a member of a running cluster. The other masters of that cluster will shut
        /// down.
        #[arg(long)]
        force: bool,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

pub fn run(verb: Verb) -> Result<()> {
    match verb {
        Verb::Save { file, recipient, images, at, output } => {
            save(&file, &Envelope::new(&recipient).context("--recipient")?, images, &at, output)
        }
        Verb::Inspect { file, identity, output } => inspect(&file, identity.as_deref(), output),
        Verb::Restore { file, identity, config, skip_revisions, epoch_above, force, output } => restore::run(
            &file,
            identity.as_deref(),
            &config,
            restore::Knows { skip_revisions, epoch_above, force },
            output,
        ),
    }
}

/// The state of the scheduled backups. With both a `backup` section and a bucket, this is the one that needs attention.
pub(crate) fn status(view: &state::View) -> Option<pb::BackupStatus> {
    let of_bucket = bucket::progress::Progress::status(view);
    let has_problem = |status: &pb::BackupStatus| !status.failure.is_empty() || !status.untidied.is_empty();
    match (schedule::told(view), of_bucket) {
        (Some(configured), Some(of_bucket)) if has_problem(&configured) && !has_problem(&of_bucket) => Some(configured),
        (configured, of_bucket) => of_bucket.or(configured),
    }
}

/// What a backup taken now by this master says of itself; the rest is the view's.
pub(crate) fn manifest(cluster_id: &str, epoch: u64, node: &Node, now: Timestamp) -> Manifest {
    let members = node.status().members.into_iter().map(|m| (m.member.name, m.member.api_addr));
    let members: BTreeSet<(String, String)> = members.collect();
    let (members, addresses) = members.into_iter().unzip();
    Manifest { cluster_id: cluster_id.into(), epoch, taken_at_ms: now.0, members, addresses, ..Manifest::default() }
}

/// Clocks may differ by so much: 10 s.
const CLOCKS_DIFFER_MAX_MS: i64 = 10_000;

/// Where a group goes on whose newest revision was this one at `as_of`. Refused when this machine's clock is further behind
/// that, and nobody says how many to skip: how long ago it was tells how many there may have been.
pub(crate) fn next_revision(newest: Revision, as_of: Timestamp, skip: Option<u64>) -> Result<Revision> {
    let now = cli_support::now();
    if skip.is_none() && as_of.since_ms(now) > CLOCKS_DIFFER_MAX_MS {
        bail!(
            "this host's clock is {} s behind the old cluster's clock. Correct the clock. If it is already correct, \
             pass --skip-revisions N, where N is one million for each second since the old cluster's last write",
            as_of.since_ms(now) / 1000
        );
    }
    let skip = skip.unwrap_or(0);
    let begins = revision_after(newest, as_of, now).0.checked_add(skip).filter(|begins| *begins <= BEGIN_MAX);
    begins.map(Revision).with_context(|| {
        format!(
            "the first revision would exceed the maximum of {BEGIN_MAX}: --skip-revisions ({skip}) is too large, or \
             this host's clock is far ahead"
        )
    })
}

/// A new file that only its owner can read.
fn create_private(path: &Path) -> Result<std::fs::File> {
    // One that lies there keeps its mode when it is opened; a fresh one has ours.
    if let Err(error) = std::fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(error).with_context(|| format!("replacing {}", path.display()));
    }
    let open = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    open.with_context(|| format!("creating {}", path.display()))
}

/// The same, for this process alone until it is closed, as are its clones. What one that was killed has left is taken over.
fn create_alone(path: &Path) -> Result<std::fs::File> {
    let busy = || format!("{} is being written by another `balsa backup save`; wait for it to finish", path.display());
    let told = || format!("creating {}", path.display());
    let left = match std::fs::OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        opened => Some(opened.with_context(told)?),
    };
    // Held until the new one is there, so that nobody else takes it for left.
    if let Some(left) = &left {
        left.try_lock().with_context(busy)?;
    }
    let new = create_private(path)?;
    new.try_lock().with_context(busy)?;
    Ok(new)
}

/// Pieces of a backup that wait to be written.
const WAITING_MAX: usize = 4;

/// How the name of a file in the making ends.
const PART: &str = ".part";

fn beside(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_os_string();
    name.push(PART);
    path.with_file_name(name)
}

/// The cluster whose backup a file is. `None` if it is damaged, and an error if it may be an intact backup of any cluster.
fn cluster_of(file: impl std::io::Read) -> Result<Option<String>, state::backup::Error> {
    use state::backup::Error::{FeatureLevel, Io};
    match Reader::open(file) {
        Ok(reader) => Ok(Some(reader.manifest().cluster_id.clone())),
        Err(error @ (Io(_) | FeatureLevel { .. })) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Verifies a finished file and gives it its name, durably. What another cluster has there stays.
fn publish(part: &Path, path: &Path, envelope: &Envelope) -> Result<Summary> {
    let summary = open(part)
        .and_then(|file| read_all(envelope.reader(file)?))
        .with_context(|| format!("verifying the backup in {}", part.display()))?;
    let old = if path.try_exists()? { cluster_of(open(path)?) } else { Ok(None) };
    let old = old.map_err(|error| anyhow::anyhow!("cannot overwrite {}: it {error}", path.display()))?;
    let new = &summary.manifest.cluster_id;
    if let Some(old) = old.filter(|old| old != new) {
        bail!(
            "cannot overwrite {}: it is a backup of cluster {old}, but this is cluster {new}; specify another file",
            path.display()
        );
    }
    if let Some(image) = summary.incomplete.first()
        && summary.manifest.has_layers
        && path.try_exists()?
    {
        bail!(
            "cannot overwrite {}: it may have layers of {image} that no reachable master has; specify another file",
            path.display()
        );
    }
    std::fs::rename(part, path).with_context(|| format!("renaming {} to {}", part.display(), path.display()))?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    std::fs::File::open(folder)?.sync_all().with_context(|| format!("syncing {}", folder.display()))?;
    Ok(summary)
}

/// An older backup of that name gives way to the new one, once that is verified, and an empty file; nothing else does.
fn refuse_others(file: &Path) -> Result<()> {
    let what = match std::fs::symlink_metadata(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("checking {}", file.display())),
        Ok(found) if found.is_file() && found.len() == 0 => return Ok(()),
        Ok(found) if found.is_file() && encryption::detect(open(file)?)?.0 => {
            "encrypted, and may be the backup of another cluster"
        }
        Ok(found) if found.is_file() => match open(file).map(Reader::open) {
            Ok(Err(state::backup::Error::Magic)) => "not a backup file",
            // Also a damaged one. `publish` checks whose it is.
            Ok(_) => return Ok(()),
            Err(error) => return Err(error),
        },
        Ok(found) if found.is_dir() => "a directory",
        Ok(found) if found.is_symlink() => "a symbolic link",
        Ok(_) => "a device, a pipe or a socket",
    };
    bail!("cannot overwrite {}: it is {what}; specify another file, or - for standard output", file.display())
}

/// Ctrl-C and TERM: what has come of a backup by then holds secrets, and is of no use.
async fn interrupted<T>() -> Result<T> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        taken = tokio::signal::ctrl_c() => taken?,
        _ = terminated.recv() => {}
    }
    bail!("interrupted; no backup was saved")
}

fn save(file: &Path, envelope: &Envelope, with_images: bool, at: &Where, output: Format) -> Result<()> {
    let to_stdout = file == Path::new("-");
    if !to_stdout {
        refuse_others(file)?;
    }
    let access = at.access()?;
    let part = beside(file);
    // Held until it has its name.
    let held = if to_stdout { None } else { Some(create_alone(&part)?) };
    let out: Box<dyn Write + Send> = match &held {
        None => Box::new(std::io::stdout()),
        Some(file) => Box::new(file.try_clone().with_context(|| format!("creating {}", part.display()))?),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let progress = Progress::bytes("Saving the backup");
    let saving = async {
        let n_bytes = receive(&access, with_images, envelope.writer(Box::new(progress.writer(out)) as _)?).await?;
        progress.step("Verifying the backup");
        if to_stdout {
            return Ok((n_bytes, None));
        }
        let (part, file, envelope) = (part.clone(), file.to_path_buf(), envelope.clone());
        let published = tokio::task::spawn_blocking(move || {
            std::fs::File::open(&part)?.sync_all().context("syncing the backup")?;
            publish(&part, &file, &envelope)
        });
        Ok((n_bytes, Some(published.await??)))
    };
    let saved = runtime.block_on(async {
        tokio::select! {
            saved = saving => saved,
            interrupted = interrupted() => interrupted,
        }
    });
    // What still writes may wait for long.
    runtime.shutdown_background();
    drop(progress);
    if saved.is_err() && !to_stdout {
        drop(std::fs::remove_file(&part));
    }
    drop(held);
    let saved = saved?;
    let n_incomplete = saved.1.as_ref().map_or(0, |summary| summary.incomplete.len());
    match (saved, output) {
        ((n_bytes, None), _) => eprintln!("wrote {n_bytes} bytes; verify the stored copy with `balsa backup inspect`"),
        ((_, Some(summary)), Format::Json) => println!("{}", serde_json::to_string_pretty(&summary.json())?),
        ((_, Some(summary)), Format::Text) => {
            println!("saved {}: {}; cluster {}", file.display(), summary.line(), summary.manifest.cluster_id);
            summary.print_incomplete();
        }
    }
    if with_images && n_incomplete > 0 {
        anyhow::bail!("the backup was saved, but it lacks layers of {n_incomplete} images; see `balsa image list -A`");
    }
    Ok(())
}

/// Writes what a master sends, on a thread of its own: where it goes may take its time, and the connection must stay
/// alive meanwhile. Returns how many bytes it was.
async fn receive(
    access: &Access,
    with_images: bool,
    mut out: encryption::Writer<Box<dyn Write + Send>>,
) -> Result<u64> {
    let cluster = connection::cluster(access);
    let begun = cluster.call(async |channel| {
        let mut client = ClusterClient::new(channel).max_decoding_message_size(service::PIECE_BYTES_MAX * 2);
        client.backup(crate::images::with_flag(pb::BackupRequest {}, WITH_IMAGES, with_images)).await
    });
    let mut stream = begun.await?;
    let (pieces, mut received) = mpsc::channel::<Vec<u8>>(WAITING_MAX);
    let writing = tokio::task::spawn_blocking(move || {
        let mut n_bytes = 0;
        while let Some(piece) = received.blocking_recv() {
            out.write_all(&piece)?;
            n_bytes += piece.len() as u64;
        }
        out.finish().map(|()| n_bytes)
    });
    let told = |status: tonic::Status| anyhow::anyhow!("{}", status.message());
    while let Some(piece) = stream.message().await.map_err(told)? {
        if pieces.send(piece.data.into()).await.is_err() {
            // It says below why it ended.
            break;
        }
    }
    drop(pieces);
    writing.await?.context("writing the backup")
}

/// What a backup that was read to its end holds.
struct Summary {
    manifest: Manifest,
    sha256: String,
    n_bytes: u64,
    by_kind: BTreeMap<&'static str, u64>,
    n_layers: usize,
    /// The images of which the backup lacks a layer.
    incomplete: Vec<String>,
}

impl Summary {
    fn print_incomplete(&self) {
        if self.manifest.has_layers {
            println!("It contains {} image layers.", self.n_layers);
            contents::print_incomplete("No reachable master had all layers of these images:", &self.incomplete);
        } else if !self.incomplete.is_empty() {
            println!(
                "It lacks the layers of {} images; `balsa backup save --images` includes them.",
                self.incomplete.len()
            );
        }
    }

    fn line(&self) -> String {
        let m = &self.manifest;
        format!("{} objects at revision {} ({} bytes), verified", m.n_objects, m.revision, self.n_bytes)
    }

    fn json(&self) -> Value {
        json!({"manifest": self.manifest, "sha256": self.sha256, "bytes": self.n_bytes, "objects": self.by_kind,
            "layers": self.n_layers, "imagesWithoutLayers": self.incomplete})
    }
}

/// Counts what is read through it.
struct Counted<R> {
    source: R,
    n_bytes: u64,
}

impl<R: Read> Read for &mut Counted<R> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let n = self.source.read(into)?;
        self.n_bytes += n as u64;
        Ok(n)
    }
}

fn read_all(source: impl Read) -> Result<Summary> {
    let mut counted = Counted { source, n_bytes: 0 };
    let mut reader = Reader::open(&mut counted)?;
    // Of a head that a restore would refuse nothing is verified.
    reader.stamp()?;
    let (mut by_kind, mut catalog) = (BTreeMap::new(), image_registry::Catalog::default());
    while let Some(row) = reader.next_row()? {
        catalog.add(&row.record)?;
        // A newer build may have written the file.
        let other =
            if row.record.key.kind.is_custom() { "customresources" } else { "of kinds that this build does not know" };
        let kind = registry::kind(row.record.key.kind).map_or(other, |kind| kind.plural);
        *by_kind.entry(kind).or_insert(0) += 1;
    }
    let sha256 = hex::encode(reader.digest().unwrap_or_default());
    let manifest = reader.manifest().clone();
    let layers =
        reader.layers().map(|source| image_registry::archive::read(source, None)).transpose()?.unwrap_or_default();
    let incomplete = catalog.images_with(|digest| !layers.contains(&digest));
    Ok(Summary { manifest, sha256, n_bytes: counted.n_bytes, by_kind, n_layers: layers.len(), incomplete })
}

fn open(file: &Path) -> Result<Box<dyn Read>> {
    Ok(match file == Path::new("-") {
        true => Box::new(std::io::BufReader::new(std::io::stdin())),
        false => {
            let opened = std::fs::File::open(file).with_context(|| format!("opening {}", file.display()))?;
            Box::new(std::io::BufReader::with_capacity(1 << 20, opened))
        }
    })
}

fn inspect(file: &Path, identity: Option<&Path>, output: Format) -> Result<()> {
    let source = encryption::decrypt(open(file)?, identity).with_context(|| format!("{}", file.display()))?;
    let summary = read_all(Progress::bytes("Verifying the backup").reader(source))
        .with_context(|| format!("cannot use this backup (save a new one, or use an older one): {}", file.display()))?;
    let m = &summary.manifest;
    match output {
        Format::Json => println!("{}", serde_json::to_string_pretty(&summary.json())?),
        Format::Text => {
            println!("cluster   {}, epoch {}, masters {}", m.cluster_id, m.epoch, m.members.join(", "));
            println!("taken     {}", Timestamp(m.taken_at_ms).rfc3339());
            println!("contents  {}", summary.line());
            println!("sha256    {}", summary.sha256);
            for (kind, n) in &summary.by_kind {
                println!("{n:>9} {kind}");
            }
            summary.print_incomplete();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_is_not_taken_for_a_damaged_one() {
        assert_eq!(cluster_of(&b"short"[..]).unwrap(), None);
        // Reading a directory fails.
        cluster_of(std::fs::File::open("/").unwrap()).unwrap_err();
    }
}
