//! Restoring: a backup becomes the first checkpoint of a new group of one master.
//!
//! The new state is made in a folder that nothing names; the identity, written last, makes all of it
//! valid at once. An interrupted restore is run again; what it says is to be removed before, when it came that far.

use super::host_worker::HostWorker;
use crate::recover;
use crate::serve;
use anyhow::{Context, Result, bail};
use authz::Role;
use cli_support::output::Format;
use cli_support::progress::Progress;
use image_registry::archive;
use member::authority::{authority, secret_key};
use member::config::MasterConfig;
use member::encryption::{KeyFile, Stored};
use member::files::{DataDir, Identity, UNBORN};
use member::join;
use objects::{Record, Revision, Timestamp, json};
use protos::cluster as pb;
use raft_disk::{OpenError, RocksDisk};
use raft_node::{Disk, Founding};
use state::backup::{Manifest, Reader, epoch_after};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use trust::{Destination, Trust};

/// Ten years, by which no clock was ahead when a group was made: none would have a greater epoch for as long.
const EPOCH_AHEAD_MAX: u64 = 10 * 365 * 24 * 3_600_000;

/// What the operator knows beyond what the backup tells.
pub(super) struct Knows {
    pub(super) skip_revisions: Option<u64>,
    pub(super) epoch_above: u64,
    /// That a group which serves without this machine is to end.
    pub(super) force: bool,
}

/// The plain text of a backup.
pub(super) struct Source<'a> {
    /// For messages.
    pub(super) name: String,
    pub(super) plain: Box<dyn Read>,
    /// The bucket that it came from, and the function that stores its image layers.
    pub(super) bucket: Option<(Destination, &'a dyn Fn())>,
}

pub(super) struct Restored {
    pub(super) manifest: Manifest,
    /// The images that lack a layer.
    pub(super) incomplete: Vec<String>,
    identity: Identity,
    begins: Revision,
    admin: PathBuf,
}

/// What a restore changes in the cluster's Secret, and adds to the backup.
struct Additions<'a> {
    bucket: Option<(Destination, &'a dyn Fn())>,
    worker: Option<HostWorker>,
}

impl Additions<'_> {
    /// Returns the row of the Secret, if that has changed.
    fn edit(&mut self, record: &Record) -> Result<Option<Vec<u8>>> {
        let mut secret = record.value();
        let before = Trust::read(&secret);
        let mut trust = before.clone();
        if let Some((destination, _)) = &self.bucket {
            let since_ms = before.backups.destination.as_ref().map_or(0, |old| old.since_ms);
            trust.backups.destination = Some(Destination { since_ms, ..destination.clone() });
        }
        if let Some(worker) = &mut self.worker {
            worker.admit(&mut trust)?;
        }
        if trust == before {
            return Ok(None);
        }
        trust.write(&mut secret)?;
        let changed = Record::seal(record.key.clone(), record.header.revision, &objects::record::encode(&secret))?;
        Ok(Some(state::snapshot::record_bytes(&changed)))
    }
}

pub(super) fn run(
    file: &Path,
    identity_file: Option<&Path>,
    config: &Path,
    knows: Knows,
    output: Format,
) -> Result<()> {
    let open = || {
        let name = file.display().to_string();
        let plain = super::encryption::decrypt(super::open(file)?, identity_file).with_context(|| name.clone())?;
        Ok(Source { name, plain, bucket: None })
    };
    let Restored { manifest, incomplete, identity, begins, admin } = restore(config, knows, open)?;
    tell(&identity.name, &identity, begins, &admin, &manifest, &incomplete, output)
}

pub(super) fn restore<'a>(config: &Path, knows: Knows, open: impl FnOnce() -> Result<Source<'a>>) -> Result<Restored> {
    let (path, config) = (config, MasterConfig::load(config)?);
    let site = member::startup::Site::of_master(path, &config)?;
    site.check_place()?;
    let dir = DataDir::create(&config.data_dir)?;
    let _held = dir.hold()?;
    clear(&dir, &config.key_file())?;
    if knows.epoch_above > u64::try_from(cli_support::now().0).unwrap_or(0).saturating_add(EPOCH_AHEAD_MAX) {
        bail!(
            "--epoch-above {} is too large: an epoch is a time in milliseconds since 1970, and this value is more \
             than 10 years in the future",
            knows.epoch_above
        );
    }
    let Source { name, plain, bucket } = open()?;
    let progress = Progress::bytes("Restoring the backup");
    let reader = Reader::open(progress.reader(plain)).with_context(|| name.clone())?;
    let manifest = reader.manifest().clone();
    // The two clocks there are: the master's that took it, and the leaders' that stamped what it holds, of whom one may
    // have been ahead for a while. Too early an instant only skips more revisions.
    let as_of = Timestamp(manifest.taken_at_ms).min(reader.stamp()?);
    let begins = super::next_revision(Revision(manifest.revision), as_of, knows.skip_revisions)?;
    let identity = Identity {
        cluster_id: manifest.cluster_id.clone(),
        node_id: join::fresh_id(),
        name: config.name.clone(),
        epoch: epoch_after(manifest.epoch.max(knows.epoch_above), cli_support::now()),
    };
    let told = || format!("cannot restore {name} (nothing was restored)");
    let mut additions = Additions { bucket, worker: HostWorker::beside(path, &config, &manifest.cluster_id) };
    let alone = || {
        drop(progress);
        looks_around(&dir, &config, &identity, &manifest, knows.force)
    };
    let incomplete = make(&dir, &config, (reader, &mut additions), begins, &identity, alone);
    let incomplete = incomplete.with_context(told).inspect_err(|_| {
        // What there is of it holds every secret, and is of no use without an identity.
        let removed = dir.remove_unborn().and_then(|()| match dir.identity()? {
            None => dir.remove_raft(&identity.raft_dir()).and_then(|()| dir.remove("admin.kubeconfig")),
            Some(_) => Ok(()),
        });
        if let Err(error) = removed {
            eprintln!("warning: {error:#}");
        }
    })?;
    site.reset();
    if let Some(Err(error)) = additions.worker.map(HostWorker::hand_over) {
        eprintln!("warning: this host's worker needs a token from `balsa token create --name NAME`: {error:#}");
    }
    Ok(Restored { manifest, incomplete, identity, begins, admin: dir.path("admin.kubeconfig") })
}

/// Asks the masters that the backup knows, with the certificate that has just come of it, whether they live. Refused where who
/// wants one lost master back would lose all; else warnings.
fn looks_around(
    dir: &DataDir,
    config: &MasterConfig,
    identity: &Identity,
    manifest: &Manifest,
    force: bool,
) -> Result<()> {
    let (own, ca) = (dir.credential(Role::Master.name())?, dir.ca()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Who has been replaced since the backup is not to be found there, but the others may be at the common address.
    let elsewhere = [config.server()].into_iter().chain(config.join.iter().map(|join| join.server.clone()));
    let addresses: BTreeSet<String> = manifest.addresses.iter().cloned().chain(elsewhere).collect();
    let asked = addresses.iter().map(|addr| join::status(addr, &own, &ca));
    let answers = runtime.block_on(futures::future::join_all(asked)).into_iter().flatten();
    let mut told: Vec<pb::StatusResponse> = answers.filter(|told| told.cluster_id == identity.cluster_id).collect();
    told.sort_by_key(|told| told.answered_by_id);
    told.dedup_by_key(|told| told.answered_by_id);
    if !force && let Some(leader) = serves_without(&told, &config.peer_addr()) {
        bail!(
            "the cluster is still running (leader: {leader}), and this host is one of its masters. Restoring would \
             shut down the other masters and discard all writes since the backup.\n\
             To re-add this master, start it with an empty data directory and a join token (`balsa token`).\n\
             To roll back to the backup, stop the other masters first, or pass --force."
        );
    }
    let names = |told: Vec<&pb::StatusResponse>| {
        told.iter().map(|told| told.answered_by.as_str()).collect::<Vec<_>>().join(", ")
    };
    let (old, later): (Vec<_>, Vec<_>) = told.iter().partition(|told| told.epoch <= manifest.epoch);
    if !old.is_empty() {
        eprintln!(
            "warning: masters of the old cluster are still running: {}. They will exit when they contact the restored \
             master, and their writes since the backup will be lost. Stop them before you start this master.",
            names(old)
        );
    }
    if let Some(newer) = other_ca_beside(&dir.0, &ca) {
        eprintln!(
            "warning: this backup is from before a CA rotation: {} has another CA of this cluster. Workers and \
             kubeconfigs of the newer CA will be rejected. Restore a later backup if you have one, or see \"Restore a \
             backup\" in docs/operations/runbooks.md to join the workers again.",
            newer.display()
        );
    }
    if !later.is_empty() {
        eprintln!(
            "warning: the cluster was already restored or recovered after this backup, and is running on {}. Those \
             masters will not detect this restore, which results in two conflicting clusters. Stop one of the two.",
            names(later)
        );
    }
    Ok(())
}

/// A `ca.crt` of the same cluster that has none of the certificates of `bundle`, in a directory next to `data_dir`. The
/// old data directory is moved there before a restore.
fn other_ca_beside(data_dir: &Path, bundle: &str) -> Option<std::path::PathBuf> {
    let bodies = |text: &str| -> BTreeSet<String> {
        let blocks = text.split("-----BEGIN CERTIFICATE-----").skip(1);
        blocks.filter_map(|block| Some(block.split_once("-----END")?.0.split_whitespace().collect())).collect()
    };
    let (cluster, own) = (pki::cluster_of(bundle).ok()?, bodies(bundle));
    let is_other = |file: &std::path::PathBuf| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        pki::cluster_of(&text).is_ok_and(|id| id == cluster) && bodies(&text).is_disjoint(&own)
    };
    std::fs::read_dir(data_dir.parent()?).ok()?.flatten().map(|entry| entry.path().join("ca.crt")).find(is_other)
}

/// Who leads the group of these masters without the one of them that will be reached where this one is.
fn serves_without(told: &[pb::StatusResponse], peer_addr: &str) -> Option<String> {
    let leads_without = |told: &&pb::StatusResponse| {
        let here = told.members.iter().find(|member| member.peer_addr == peer_addr);
        here.is_some_and(|here| !told.leader.is_empty() && told.leader != here.name)
    };
    told.iter().find(leads_without).map(|told| told.leader.clone())
}

/// Makes the group, and last of all the identity. Returns the images that lack a layer.
fn make(
    dir: &DataDir,
    config: &MasterConfig,
    (mut reader, additions): (Reader<impl Read>, &mut Additions),
    begins: Revision,
    identity: &Identity,
    alone: impl FnOnce() -> Result<()>,
) -> Result<Vec<String>> {
    let unchanged = || unchanged(dir);
    let disk = fresh(dir, &config.key_file())?;
    let mut founding = Founding::on(disk.clone());
    let secret_key = secret_key();
    let (mut secret, mut catalog) = (None, image_registry::Catalog::default());
    while let Some(mut row) = reader.next_row()? {
        catalog.add(&row.record)?;
        if row.record.key == secret_key {
            secret = Some(row.record.value());
            row.bytes = additions.edit(&row.record)?.unwrap_or(row.bytes);
        }
        founding.row(&row.record.key, row.bytes).with_context(unchanged)?;
    }
    let secret = secret.context("the backup does not contain the cluster's CA (Secret kube-system/balsa-cluster)")?;
    // The state has its own checksum, so the cluster can be restored even if the layers are damaged or do not fit.
    if let Some(Err(error)) = reader.layers().map(|source| archive::read(source, Some(&dir.0))) {
        eprintln!("warning: not all image layers were restored: {error}");
    }
    if let Some((_, add_layers)) = &additions.bucket {
        add_layers();
    }
    let layers = archive::stored_in(&dir.0)?;
    let own = config.member();
    founding.finish(identity.node_id, own, reader.head_at(begins)?).with_context(unchanged)?;
    settle(dir, disk, identity, || {
        join::first_credentials(dir, config, &authority(&secret), &trust::Trust::read(&secret).bundle())?;
        alone()
    })?;
    Ok(catalog.images_with(|digest| !layers.contains(&digest)))
}

/// Sees to it that nothing is overwritten; what an interrupted restore left goes, on which no master has run.
fn clear(dir: &DataDir, key_file: &KeyFile) -> Result<()> {
    if dir.identity_as(Role::Master)?.is_some() {
        bail!(
            "cannot restore: {} already contains a master's data. A restore requires an empty data directory. Move \
             the directory aside instead of deleting it, because it may contain the only copy of some writes",
            dir.0.display()
        );
    }
    let folders: Vec<String> = dir.epochs()?.into_iter().map(|(folder, _)| folder).collect();
    let has_run = |folder: &String| recover::read(dir, folder, key_file).map_or(true, |remains| remains.has_run());
    // All stay, or none: what a repair made has not run yet, and may hold all there is.
    if folders.iter().any(has_run) {
        let paths: Vec<String> = folders.iter().map(|folder| dir.path(folder).display().to_string()).collect();
        bail!(
            "cannot restore: found Raft storage that a master has used, but no identity.json. Move it aside first: {}",
            paths.join(", ")
        );
    }
    folders.iter().try_for_each(|folder| dir.remove_raft(folder))?;
    dir.remove_unborn()
}

fn tell(
    name: &str,
    identity: &Identity,
    begins: Revision,
    admin: &Path,
    manifest: &Manifest,
    incomplete: &[String],
    output: Format,
) -> Result<()> {
    if output == Format::Json {
        let told = json!({
            "name": name, "epoch": identity.epoch, "revision": begins.0, "kubeconfig": admin.display().to_string(),
            "manifest": manifest, "imagesWithoutLayers": incomplete,
        });
        println!("{}", serde_json::to_string_pretty(&told)?);
        return Ok(());
    }
    println!(
        "Restored {name} with {} objects from the backup taken at {} (revision {}).",
        manifest.n_objects,
        Timestamp(manifest.taken_at_ms).rfc3339(),
        manifest.revision
    );
    println!("  cluster           {}, masters {}", manifest.cluster_id, manifest.members.join(", "));
    println!("  epoch             {} (masters of the old epoch {} are rejected)", identity.epoch, manifest.epoch);
    println!("  revisions         continue at {begins}; existing watches must list again");
    println!("  start the master  balsa master --config FILE");
    println!("  admin kubeconfig  {}", admin.display());
    println!("  add masters       join them with empty data directories and the existing token (`balsa token`);");
    println!("                    restoring the backup on a second host creates a second cluster");
    println!("  workers           connect by themselves, unless the CA was rotated after the backup");
    let heading = "These images lack layers. Running pods continue, but other nodes cannot pull them. Push them again, or \
        copy image-layers from an old data directory before you start the master:";
    super::contents::print_incomplete(heading, incomplete);
    Ok(())
}

/// Of a storage in the making that could not be finished.
pub(crate) fn unchanged(dir: &DataDir) -> String {
    format!(
        "cannot write {} (nothing was changed); if the disk is full, free some space and run this command again",
        dir.path(UNBORN).display()
    )
}

/// The storage in the making.
pub(crate) fn fresh(dir: &DataDir, key_file: &KeyFile) -> Result<Arc<dyn Disk>> {
    let keys = key_file.keys_for(&Stored::Nothing)?;
    let disk = RocksDisk::open(&dir.path(UNBORN)).map_err(|error| match error {
        OpenError::Full { source, .. } => anyhow::Error::from(source).context(format!(
            "the disk of {} is full (nothing was changed); free some space and run this command again",
            dir.0.display()
        )),
        error => error.into(),
    })?;
    raft_disk::encrypted::create(Arc::new(disk), keys.current()).with_context(|| unchanged(dir))
}

/// Makes a founded disk this folder's: closes it, does what else must be there (`rest`), gives it its name,
/// and last of all writes the identity.
pub(crate) fn settle(
    dir: &DataDir,
    disk: Arc<dyn Disk>,
    identity: &Identity,
    rest: impl FnOnce() -> Result<()>,
) -> Result<()> {
    serve::mark_joined(&*disk)?;
    drop(disk);
    rest()?;
    dir.rename(UNBORN, &identity.raft_dir())?;
    dir.save_identity(identity)
}

#[cfg(test)]
mod tests {
    use super::*;
    use member::files::FIRST_EPOCH;

    #[test]
    fn who_belongs_to_a_group_that_serves_does_not_replace_it_unasked() {
        let member =
            |name: &str| pb::Member { name: name.into(), peer_addr: format!("{name}:6444"), ..Default::default() };
        let members = || vec![member("m1"), member("m2")];
        let told =
            |leader: &str| pb::StatusResponse { leader: leader.into(), members: members(), ..Default::default() };
        assert_eq!(serves_without(&[], "m1:6444"), None);
        assert_eq!(serves_without(&[told("m2")], "new:6444"), None, "somebody builds the group anew elsewhere");
        assert_eq!(serves_without(&[told(""), told("m1")], "m1:6444"), None, "it does not serve");
        assert_eq!(serves_without(&[told(""), told("m2")], "m1:6444"), Some("m2".into()));
    }

    /// A start reads what the identity names, and refuses the folder when that is not there.
    #[test]
    fn interrupted_at_any_step_the_identity_names_storage_that_is_there() {
        let home = tempfile::tempdir().unwrap();
        let dir = DataDir::create(home.path()).unwrap();
        let of = |epoch| Identity { cluster_id: "c".into(), node_id: 1, name: "m".into(), epoch };
        let named = || dir.identity().unwrap().unwrap();
        let is_old = |step: &str| {
            assert_eq!(named().epoch, FIRST_EPOCH, "{step}");
            assert!(dir.path(&named().raft_dir()).exists(), "{step}");
        };
        std::fs::create_dir(dir.path(&of(FIRST_EPOCH).raft_dir())).unwrap();
        dir.save_identity(&of(FIRST_EPOCH)).unwrap();
        let settled = |epoch, rest: fn() -> Result<()>| {
            let disk = Arc::new(RocksDisk::open(&dir.path(UNBORN)).unwrap());
            settle(&dir, disk, &of(epoch), rest)
        };
        settled(5, || bail!("no room for a certificate")).unwrap_err();
        is_old("without what else must be there");
        let in_the_way = dir.path(&of(5).raft_dir()).join("in the way");
        std::fs::create_dir_all(&in_the_way).unwrap();
        settled(5, || Ok(())).unwrap_err();
        is_old("without its name");
        let in_the_way = dir.path("identity.json.new");
        std::fs::create_dir(&in_the_way).unwrap();
        settled(6, || Ok(())).unwrap_err();
        is_old("without an identity");
        assert!(dir.path(&of(6).raft_dir()).exists() && !dir.path(UNBORN).exists());
        std::fs::remove_dir(&in_the_way).unwrap();
        settled(7, || Ok(())).unwrap();
        assert_eq!(named().epoch, 7);
        let disk = RocksDisk::open(&dir.path(&named().raft_dir())).unwrap();
        assert!(disk.get(serve::JOINED).unwrap().is_some(), "an empty disk is refused");
    }

    #[test]
    fn a_newer_ca_next_to_the_data_directory_is_found() {
        let ca = |cluster: &str| pki::Authority::generate(cluster).unwrap().credential.certificate;
        let (dir, own) = (tempfile::tempdir().unwrap(), ca("c"));
        let find_with = |text: String| {
            std::fs::create_dir_all(dir.path().join("old")).unwrap();
            std::fs::write(dir.path().join("old/ca.crt"), text).unwrap();
            other_ca_beside(&dir.path().join("data"), &own)
        };
        assert_eq!([own.clone(), ca("c") + &own, ca("another")].map(find_with), [None, None, None]);
        assert_eq!(find_with(ca("c")), Some(dir.path().join("old/ca.crt")));
    }
}
