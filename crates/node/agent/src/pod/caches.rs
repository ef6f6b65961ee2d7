//! Converts the files in which a worker caches Secrets to the current encryption key, before the worker starts.

use crate::{assigned::kept, network::feed};
use at_rest::{Keyring, frames};
use runtime::files::{Owned, replace_as};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// The cache files. Those that cannot be read are reported when the worker loads them.
fn files(dir: &Path) -> impl Iterator<Item = (PathBuf, Vec<u8>)> {
    let entries = [kept::folder(dir), kept::objects_dir(dir)].into_iter().flat_map(std::fs::read_dir).flatten();
    let pods: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    let paths = pods.into_iter().chain([feed::FILE, crate::images::cache::FILE].map(|name| dir.join(name)));
    paths.filter_map(|path| std::fs::read(&path).ok().filter(|bytes| !bytes.is_empty()).map(|bytes| (path, bytes)))
}

/// The IDs of the keys that the caches need. Files that were set aside as damaged need none.
pub fn key_ids(dir: &Path) -> Vec<String> {
    let in_use = files(dir).filter(|(path, _)| path.extension().is_none_or(|extension| extension == "json"));
    let ids: BTreeSet<String> = in_use.filter_map(|(_, bytes)| frames::key_id(&bytes).map(String::from)).collect();
    ids.into_iter().collect()
}

/// Deletes the stored pods, which are outdated. What runs is then left alone until a master has listed the node's pods.
pub fn forget_pods(dir: &Path) -> io::Result<()> {
    runtime::tree::remove_if_present(&kept::folder(dir))
}

/// Forgets the epoch of an earlier cluster, for which the masters of a new one would be rejected.
pub fn forget_epoch(dir: &Path) -> io::Result<()> {
    runtime::tree::remove_if_present(&crate::connection::epoch::path(dir))
}

pub fn convert(dir: &Path, keys: &Keyring) -> io::Result<()> {
    for (path, stored) in files(dir) {
        let id = frames::key_id(&stored);
        if id != keys.current().map(|key| key.id()) && id.is_none_or(|id| keys.find(id).is_some()) {
            let (plain, _) = frames::decode(keys, stored);
            replace_as(&path, frames::encode(keys, plain), Owned { mode: 0o600, group: None })?;
        }
    }
    Ok(())
}

/// Whether a name has the form of the UIDs that masters give to pods. The worker creates no other in `volumes` and `logs`.
pub fn is_uid(name: &str) -> bool {
    name.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && name.bytes().all(|c| c == b'-' || c.is_ascii_hexdigit())
}

/// Unmounts the volumes of all pods, which must have stopped.
pub fn unmount_pods(dir: &Path) -> std::io::Result<()> {
    let pods = match std::fs::read_dir(crate::assigned::paths::volumes_dir(dir)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };
    for pod in pods {
        let pod = pod?;
        if pod.file_name().to_str().is_some_and(is_uid) {
            crate::volumes::kubelet_layout::remove(&pod.path())?;
            runtime::mounts::unmount_below(&pod.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assigned::assignment::Assignment;
    use serde_json::json;

    #[test]
    fn cached_pods_follow_the_current_key() {
        let dir = tempfile::tempdir().unwrap();
        let pod = Assignment { pod: json!({"metadata": {"uid": "planted"}}), ..Assignment::default() };
        kept::put(dir.path(), &pod, &Keyring::default()).unwrap();
        let (first, second) = (at_rest::generate(), at_rest::generate());
        let both = Keyring::parse(&(second + &first)).unwrap();
        for keys in [Keyring::parse(&first).unwrap(), both.clone(), both.read_only()] {
            convert(dir.path(), &keys).unwrap();
            assert_eq!(key_ids(dir.path()), Vec::from_iter(keys.current().map(|key| key.id())));
            assert_eq!(kept::read(dir.path(), &keys).assignments, std::slice::from_ref(&pod));
            let is_plain = files(dir.path()).any(|(_, bytes)| String::from_utf8_lossy(&bytes).contains("planted"));
            assert_eq!(is_plain, keys.current().is_none());
        }
    }
}
