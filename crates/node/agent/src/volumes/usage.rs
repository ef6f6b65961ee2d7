//! How much of the disk the volumes take that have a limit.

use objects::{Quantity, Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The usage of what cannot be measured, and the most that is reported: 1 PiB. It exceeds limits, and sums of it fit.
const UNMEASURABLE: u64 = 1 << 50;

/// One measurement of all built-in volumes runs at a time.
static MEASURING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// The limited `emptyDir`s of a pod: their names.
pub(crate) fn limited(pod: &Value) -> Vec<String> {
    let has_limit =
        |volume: &&Value| Quantity::parse(volume.text("emptyDir.sizeLimit")).is_some_and(|limit| limit.value() > 0);
    pod.items("spec.volumes").iter().filter(has_limit).map(|volume| volume.text("name").to_string()).collect()
}

/// Bytes that each of these volumes takes; one that is not there takes none.
pub(crate) fn measure(dir: &Path, names: &[String]) -> BTreeMap<String, i64> {
    names.iter().map(|name| (name.clone(), below(&dir.join(name)))).collect()
}

/// The bytes of these volumes together.
pub(crate) fn total(dir: &Path, names: &[String]) -> i64 {
    measure(dir, names).into_values().fold(0, i64::saturating_add).min(UNMEASURABLE as i64)
}

/// The bytes on disk of each built-in volume, by its handle.
pub(crate) fn of_built_in(data: &Path) -> BTreeMap<String, i64> {
    let _measuring = MEASURING.lock();
    let store = disks::Store::in_data_dir(data);
    let measure = |handle: String| {
        let path = store.locate(&handle).ok()??;
        let meta = path.metadata().ok()?;
        Some((handle, if meta.is_dir() { below(&path) } else { meta.blocks().saturating_mul(512).cast_signed() }))
    };
    store.handles().unwrap_or_default().into_iter().filter_map(measure).collect()
}

/// The space that a copy of each built-in volume needs, by its handle. It leaves out those that cannot be measured. This
/// must run on a thread for blocking work.
pub(crate) fn needs(data: &Path) -> BTreeMap<String, volume_moves::Need> {
    let _measuring = MEASURING.lock();
    let store = disks::Store::in_data_dir(data);
    let measure = |handle: String| {
        let (path, room_bytes) = tokio::runtime::Handle::current().block_on(store.files_and_room(&handle)).ok()??;
        let bytes = Some(below(&path).cast_unsigned()).filter(|bytes| *bytes < UNMEASURABLE)?;
        Some((handle, volume_moves::Need { bytes, room_bytes }))
    };
    store.handles().unwrap_or_default().into_iter().filter_map(measure).collect()
}

/// The number of files in these volumes.
pub(crate) fn count_files(dir: &Path, names: &[String]) -> i64 {
    let counts = names.iter().map(|name| files_below(&dir.join(name)));
    counts.fold(0, i64::saturating_add).min(UNMEASURABLE as i64)
}

pub(crate) fn files_below(dir: &Path) -> i64 {
    add_up(dir, |_| 1)
}

/// Bytes on disk below a directory.
pub(crate) fn below(dir: &Path) -> i64 {
    // The kernel counts in blocks of 512 bytes, whatever the file system's.
    add_up(dir, |meta| meta.blocks().saturating_mul(512))
}

/// A file with several names counts once.
fn add_up(dir: &Path, size: fn(&Metadata) -> u64) -> i64 {
    let (mut sum, mut seen) = (0_u64, BTreeSet::new());
    let walked = runtime::tree::walk(dir, |_, meta| {
        if meta.nlink() <= 1 || meta.is_dir() || seen.insert((meta.dev(), meta.ino())) {
            sum = sum.saturating_add(size(meta));
        }
        Ok(())
    });
    // A worker that has run out of file descriptors or memory must not blame its pods.
    let is_own_fault = |error: &io::Error| {
        matches!(error.raw_os_error(), Some(nix::libc::EMFILE | nix::libc::ENFILE | nix::libc::ENOMEM))
    };
    if let Err(error) = walked
        && error.kind() != io::ErrorKind::NotFound
        && !is_own_fault(&error)
    {
        tracing::warn!(%error, dir = %dir.display(), "cannot measure a directory, so it counts as over its limit");
        sum = UNMEASURABLE;
    }
    sum.min(UNMEASURABLE) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_is_in_a_volume_is_added_up_once_and_nothing_outside() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().join("v"), dir.path().join("outside"));
        std::fs::create_dir_all(volume.join("a/b")).unwrap();
        std::fs::create_dir(&outside).unwrap();
        let empty = below(&volume);
        std::fs::write(outside.join("big"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        std::fs::write(volume.join("a/b/file"), vec![1; 200_000]).unwrap();
        std::fs::hard_link(volume.join("a/b/file"), volume.join("again")).unwrap();
        let grown = below(&volume) - empty;
        assert!((200_000..300_000).contains(&grown), "{grown}");
        let all = measure(dir.path(), &["v".into(), "absent".into()]);
        assert_eq!((all["v"] > 200_000, all["absent"]), (true, 0));
    }

    #[test]
    fn depth_hides_nothing_and_what_cannot_be_measured_exceeds_limits() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("v").join("d/".repeat(400));
        std::fs::create_dir_all(&deep).unwrap();
        std::fs::write(deep.join("file"), vec![1; 8 << 20]).unwrap();
        assert!((8 << 20..12 << 20).contains(&total(dir.path(), &["v".into()])));
        assert_eq!(count_files(dir.path(), &["v".into()]), 401);
        std::fs::write(dir.path().join("file"), "").unwrap();
        assert_eq!(total(dir.path(), &["v".into(), "file".into()]), 1 << 50);
    }

    #[test]
    fn only_what_has_a_limit_is_measured() {
        let pod = json!({"spec": {"volumes": [{"name": "a", "emptyDir": {"sizeLimit": "1Mi"}},
            {"name": "b", "emptyDir": {}}, {"name": "c", "emptyDir": {"sizeLimit": "0"}}]}});
        assert_eq!(limited(&pod), ["a"]);
    }
}
