//! Opens a master's Raft storage with its key, and converts it when the key has changed.

use crate::serve::{JOINED, storage_error};
use anyhow::{Context, Result};
use at_rest::{Key, Keyring};
use member::encryption::{KeyFile, Stored};
use member::files::DataDir;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use raft_disk::RocksDisk;
use raft_disk::encrypted::{self, KEY_ID};
use raft_node::Disk;
use std::sync::Arc;

/// The copy that is being written, or the old storage after the exchange. It can always be deleted.
const CONVERTING: &str = "converting";

/// The keys for storage with this `KEY_ID` value, and the one among them that decrypts it.
pub(crate) fn keys(file: &KeyFile, id: Option<&[u8]>, plain: Stored) -> Result<(Keyring, Option<Arc<Key>>)> {
    let id = id.map(|id| String::from_utf8_lossy(id).into_owned());
    let keys = file.keys_for(&id.clone().map_or(plain, |id| Stored::Encrypted(vec![id])))?;
    let key = id.and_then(|id| keys.find(&id).cloned());
    Ok((keys, key))
}

pub(crate) fn open(dir: &DataDir, name: &str, file: &KeyFile) -> Result<Arc<dyn Disk>> {
    let path = dir.path(name);
    // The key is checked before RocksDB rewrites any file.
    let id = RocksDisk::peek(&path, KEY_ID).map_err(storage_error)?;
    let is_new = id.is_none() && RocksDisk::peek(&path, JOINED).map_err(storage_error)?.is_none();
    let (keys, old) = keys(file, id.as_deref(), if is_new { Stored::Nothing } else { Stored::PlainText })?;
    dir.remove_all(CONVERTING)?;
    let open = || RocksDisk::open(&path).map(Arc::new).map_err(storage_error);
    let (raw, current) = (open()?, keys.current());
    let disk = if old.as_ref().map(|key| key.id()) == current.map(|key| key.id()) {
        encrypted::over(raw, current)
    } else if raw.scan(b"", &[0xFF], 1).map_err(storage_error)?.is_empty() {
        encrypted::create(raw, current).map_err(storage_error)?
    } else {
        tracing::info!(key = current.map_or("none", |key| key.id()), "rewriting the Raft storage");
        let converted = convert(dir, name, encrypted::over(raw, old.as_ref()), current);
        dir.remove_all(CONVERTING)?;
        converted.with_context(|| {
            format!(
                "cannot rewrite the Raft storage with the current encryption key (no data was lost); {} needs free \
                 space for a second copy",
                dir.0.display()
            )
        })?;
        encrypted::over(open()?, current)
    };
    for (old_log, _) in dir.epochs()?.into_iter().filter(|(other, _)| other != name && !keys.ids().is_empty()) {
        if let Err(error) = convert_old_log(dir, &old_log, file) {
            tracing::warn!(
                "cannot rewrite {} with the current encryption key; it is the Raft log from before a recovery, and you \
                 can delete it: {error:#}",
                dir.path(&old_log).display()
            );
        }
        dir.remove_all(CONVERTING)?;
    }
    file.announce(dir, &keys);
    Ok(disk)
}

/// A recovery keeps the previous storage, which holds Secrets too.
fn convert_old_log(dir: &DataDir, name: &str, file: &KeyFile) -> Result<()> {
    let (keys, old) = keys(file, RocksDisk::peek(&dir.path(name), KEY_ID)?.as_deref(), Stored::PlainText)?;
    if old.as_ref().map(|key| key.id()) == keys.current().map(|key| key.id()) {
        return Ok(());
    }
    convert(dir, name, encrypted::over(Arc::new(RocksDisk::open(&dir.path(name))?), old.as_ref()), keys.current())
}

/// Writes a complete copy and exchanges the two directories atomically, so that no old file remains in use.
fn convert(dir: &DataDir, name: &str, old: Arc<dyn Disk>, key: Option<&Arc<Key>>) -> Result<()> {
    let new = encrypted::create(Arc::new(RocksDisk::open(&dir.path(CONVERTING))?), key)?;
    encrypted::copy(&*old, &*new)?;
    drop((old, new));
    renameat2(AT_FDCWD, &dir.path(CONVERTING), AT_FDCWD, &dir.path(name), RenameFlags::RENAME_EXCHANGE)
        .context("exchanging the directories")?;
    Ok(std::fs::File::open(&dir.0)?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_node::{Batch, Origin};
    use std::path::{Path, PathBuf};

    fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let mut paths: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        let read = |path: PathBuf| {
            if path.is_dir() { files(&path) } else { vec![(path.clone(), std::fs::read(path).unwrap())] }
        };
        paths.into_iter().flat_map(read).collect()
    }

    #[test]
    fn the_log_from_before_a_recovery_is_encrypted_too() {
        let home = tempfile::tempdir().unwrap();
        let dir = DataDir::create(&home.path().join("data")).unwrap();
        let file = KeyFile { path: home.path().join("key"), enabled: Some(true) };
        let mut batch = Batch::default();
        batch.put("L1", "planted-value");
        RocksDisk::open(&dir.path("raft")).unwrap().write(batch, true).unwrap();
        drop(open(&dir, "raft-2", &file).unwrap());
        assert!(!files(&dir.0).iter().any(|(_, bytes)| String::from_utf8_lossy(bytes).contains("planted-value")));
        assert_eq!(open(&dir, "raft", &file).unwrap().get(b"L1").unwrap().unwrap(), "planted-value");
    }

    #[test]
    fn storage_is_encrypted_rotated_and_decrypted_without_loss() {
        let home = tempfile::tempdir().unwrap();
        let dir = DataDir::create(&home.path().join("data")).unwrap();
        let file = |enabled| KeyFile { path: home.path().join("key"), enabled };
        let check = |enabled, is_plain: bool| {
            let disk = open(&dir, "raft", &file(enabled)).unwrap();
            assert_eq!([b"L1", b"O1"].map(|key| disk.get(key).unwrap().unwrap()), ["planted-value"; 2]);
            drop(disk);
            let shows = |(_, bytes): &(PathBuf, Vec<u8>)| String::from_utf8_lossy(bytes).contains("planted-value");
            assert_eq!(files(&dir.0).iter().any(shows), is_plain);
        };
        let disk = RocksDisk::open(&dir.path("raft")).unwrap();
        let mut batch = Batch::default();
        batch.put("L1", "planted-value");
        disk.write(batch, true).unwrap();
        disk.write_rows(Origin::Checkpoint, &mut [(b"O1".to_vec(), Some("planted-value".into()))].into_iter()).unwrap();
        crate::serve::mark_joined(&disk).unwrap();
        drop(disk);
        check(None, true);
        check(Some(true), false);

        file(None).add_key().unwrap();
        check(None, false);
        let newest = std::fs::read_to_string(file(None).path).unwrap().lines().next().unwrap().to_string();
        std::fs::write(file(None).path, at_rest::generate()).unwrap();
        let before = files(&dir.0);
        assert!(open(&dir, "raft", &file(None)).err().unwrap().to_string().contains("Nothing was changed"));
        assert!(files(&dir.0) == before);

        std::fs::write(file(None).path, newest).unwrap();
        check(Some(false), true);
    }
}
