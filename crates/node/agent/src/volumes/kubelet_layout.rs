//! Shows a pod's volumes below the kubelet's directory, where backup tools look for them.
//!
//! Drivers publish their volumes there themselves. The other volumes with data are bound there. A file in the pod's own
//! directory lists those mounts before they are made.

use crate::assigned::sources::Sources;
use crate::volumes::{claims, create_dir};
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::{FsFlags, statvfs};
use objects::storage::LOCAL_DRIVER;
use objects::views::{PersistentVolume, Pod, Volume, VolumeMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A volume's name cannot start with a dot.
const RECORD: &str = ".kubelet.json";

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// `KUBELET_DIR/pods/UID`.
    pod: PathBuf,
    /// Relative to `pod`.
    mounts: BTreeSet<PathBuf>,
}

/// Where a kubelet has a volume, relative to the pod's directory.
#[derive(Debug, PartialEq)]
struct Place {
    path: PathBuf,
    /// A volume of the class `local`. Containers get it from here, without devices.
    is_built_in: bool,
}

/// `None` for a volume that a driver publishes, or that has no data of its own on this node.
fn place_of(sources: &Sources, volume: Volume) -> Option<Place> {
    let name = volume.name();
    let below = |plugin: &str, name: &str| Path::new("volumes").join(format!("kubernetes.io~{plugin}")).join(name);
    let plain = |path| Some(Place { path, is_built_in: false });
    if volume.empty_dir().is_set() {
        return plain(below("empty-dir", name));
    }
    if volume.nfs().is_set() {
        return plain(below("nfs", name));
    }
    if !volume.persistent_volume_claim().is_set() && !volume.ephemeral().is_set() {
        return None;
    }
    let (_, stored) = claims::bound(sources, name).ok()?;
    let stored = PersistentVolume::of(stored);
    let (spec, name) = (stored.spec(), stored.name());
    if spec.volume_mode() == VolumeMode::Block {
        None
    } else if spec.csi().driver() == LOCAL_DRIVER {
        Some(Place { path: below("csi", name).join("mount"), is_built_in: true })
    } else if spec.local().is_set() {
        plain(below("local-volume", name))
    } else if spec.nfs().is_set() {
        plain(below("nfs", name))
    } else {
        None
    }
}

/// The file is not synced, so a power loss can leave it empty. No mount survives that.
fn read(dir: &Path) -> io::Result<Option<Record>> {
    match std::fs::read(dir.join(RECORD)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => runtime::unsynced_record(&read?),
    }
}

/// Binds `source` at `target`, unless it is there already.
fn bind(source: &Path, target: &Path, denies_devices: bool) -> io::Result<()> {
    let identity = |path: &Path| path.metadata().map(|meta| (meta.dev(), meta.ino()));
    create_dir(target, 0o750)?;
    if identity(source)? != identity(target)? {
        if std::fs::read_dir(target)?.next().is_some() || runtime::mounts::any_below(target)? {
            return Err(io::Error::other(format!("{} is in use", target.display())));
        }
        mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
    }
    if !denies_devices {
        return Ok(());
    }
    let present = statvfs(target)?.flags();
    if present.contains(FsFlags::ST_NODEV) {
        return Ok(());
    }
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NODEV;
    flags.set(MsFlags::MS_RDONLY, present.contains(FsFlags::ST_RDONLY));
    flags.set(MsFlags::MS_NOSUID, present.contains(FsFlags::ST_NOSUID));
    flags.set(MsFlags::MS_NOEXEC, present.contains(FsFlags::ST_NOEXEC));
    Ok(mount(None::<&str>, target, None::<&str>, flags, None::<&str>)?)
}

/// The directory of one pod below the kubelet's.
pub(super) struct Layout<'a> {
    /// The pod's own volume directory.
    dir: &'a Path,
    record: Record,
}

impl Layout<'_> {
    /// Creates the directory, which every running pod must have.
    pub(super) fn open<'a>(dir: &'a Path, kubelet_dir: &Path, uid: &str) -> io::Result<Layout<'a>> {
        let pod = kubelet_dir.join(plugins::PODS).join(uid);
        let mut layout = Layout { dir, record: read(dir)?.unwrap_or_default() };
        if layout.record.pod != pod {
            // `kubeletDir` may have changed.
            remove(dir)?;
            layout.record = Record { pod, mounts: BTreeSet::new() };
            layout.save()?;
        }
        create_dir(&layout.record.pod, 0o750)?;
        Ok(layout)
    }

    fn save(&self) -> io::Result<()> {
        runtime::files::replace(&self.dir.join(RECORD), serde_json::to_vec(&self.record)?)
    }

    /// Shows a volume whose data is at `source`. Returns the path from which a container gets it.
    pub(super) fn show(&mut self, sources: &Sources, volume: &objects::Value, source: PathBuf) -> io::Result<PathBuf> {
        let Some(place) = place_of(sources, Volume::of(volume)) else { return Ok(source) };
        if self.record.mounts.insert(place.path.clone()) {
            self.save()?;
        }
        let target = self.record.pod.join(place.path);
        bind(&source, &target, place.is_built_in)?;
        Ok(if place.is_built_in { target } else { source })
    }

    /// For a pod whose containers an older worker started.
    pub(super) fn show_existing(&mut self, sources: &Sources) -> io::Result<()> {
        for volume in Pod::of(&sources.assignment.pod).spec().volumes() {
            let own = self.dir.join(volume.name());
            let is_new = place_of(sources, volume).is_some_and(|place| !self.record.mounts.contains(&place.path));
            // The mount point of an NFS share or of memory is there before its mount, and after a reboot.
            let is_complete = || own.is_symlink() || super::is_mounted(&own).unwrap_or(false);
            let is_plain = volume.empty_dir().is_set() && volume.empty_dir().medium() != "Memory";
            if is_new && own.is_dir() && (is_plain || is_complete()) {
                self.show(sources, &volume.tree(), own.canonicalize()?)?;
            }
        }
        Ok(())
    }
}

/// Unmounts what the pod with the volume directory `dir` has below the kubelet's. Only empty directories are removed.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    let Some(record) = read(dir)? else { return Ok(()) };
    for path in &record.mounts {
        runtime::mounts::unmount_below(&record.pod.join(path))?;
        for directory in path.ancestors() {
            drop(std::fs::remove_dir(record.pod.join(directory)));
        }
    }
    // A driver's volume keeps it until that is unpublished.
    drop(std::fs::remove_dir(&record.pod));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Assignment;
    use objects::{Value, json};

    #[test]
    fn volumes_appear_in_the_layout_of_a_kubelet_and_keep_their_data() {
        if nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).is_err() {
            return testkit::skip("volumes_appear_in_the_layout_of_a_kubelet_and_keep_their_data", "needs root");
        }
        let (none, root) = (None::<&str>, Path::new("/mnt"));
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).unwrap();
        mount(Some("none"), root, Some("tmpfs"), MsFlags::MS_NOSUID, none).unwrap();
        let (dir, data, kubelet) = (root.join("volumes/u"), root.join("persistent/pv"), root.join("kubelet"));
        for directory in [&dir.join("scratch"), &data] {
            std::fs::create_dir_all(directory).unwrap();
            std::fs::write(directory.join("file"), "x").unwrap();
        }
        std::os::unix::fs::symlink(&data, dir.join("claimed")).unwrap();
        let claimed = json!({"name": "claimed", "persistentVolumeClaim": {"claimName": "c"}});
        let objects = vec![
            json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "c", "uid": "c1"}, "spec": {"volumeName": "pv"}}),
            json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": {"claimRef": {"uid": "c1"}, "csi": {"driver": LOCAL_DRIVER}}}),
        ];
        let pod = json!({"spec": {"volumes": [claimed, {"name": "scratch", "emptyDir": {}}]}});
        let assignment = Assignment { pod, objects, ..Assignment::default() };
        let sources = Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null };

        Layout::open(&dir, &kubelet, "u").unwrap().show_existing(&sources).unwrap();
        let shown = Layout::open(&dir, &kubelet, "u").unwrap().show(&sources, &claimed, data.clone()).unwrap();
        assert_eq!(shown, kubelet.join("pods/u/volumes/kubernetes.io~csi/pv/mount"));
        assert!(
            shown.join("file").exists() && kubelet.join("pods/u/volumes/kubernetes.io~empty-dir/scratch/file").exists()
        );
        assert!(statvfs(&shown).unwrap().flags().contains(FsFlags::ST_NODEV | FsFlags::ST_NOSUID));
        assert_eq!(runtime::mounts::points_below(&kubelet).unwrap().len(), 2);

        crate::volumes::remove(&dir).unwrap();
        assert!(!kubelet.join("pods/u").exists() && data.join("file").exists());
    }
}
