//! What a worker keeps on disk of its assignments, for a restart without masters: a file for each pod, so that news
//! of one pod costs no more where there are many. Not synced: what a power loss takes, the masters tell again.

use crate::assigned::assignment::Assignment;
use at_rest::{Keyring, frames};
use objects::Value;
use runtime::files::{Owned, replace_as};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The extension of a file that cannot be read. It stays as long as its pod.
const DAMAGED: &str = "json.damaged";

/// All that an earlier worker here kept.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Kept {
    /// By uid.
    pub(crate) assignments: Vec<Assignment>,
    /// What cannot be read, why, and where it was put for a look.
    pub(crate) damaged: Vec<String>,
}

/// Where the files are, each named by its pod's uid.
pub(crate) fn folder(dir: &Path) -> PathBuf {
    dir.join("assignments")
}

/// Where the shared objects are, each named by its ID.
pub(crate) fn objects_dir(dir: &Path) -> PathBuf {
    dir.join("objects")
}

fn object_file(dir: &Path, id: &str) -> PathBuf {
    objects_dir(dir).join(format!("{id}.json"))
}

pub(crate) fn retain_objects(dir: &Path, is_used: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in std::fs::read_dir(objects_dir(dir)).into_iter().flatten() {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().strip_suffix(".json").is_some_and(&is_used) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Reads the shared objects. A damaged file is removed, so that it is written again.
fn read_objects(dir: &Path, keys: &Keyring) -> io::Result<BTreeMap<String, Arc<Value>>> {
    let decode = |path: &Path, bytes: Vec<u8>| {
        let id = path.file_name()?.to_str()?.strip_suffix(".json")?;
        let (plain, is_complete) = frames::decode(keys, bytes);
        if !is_complete {
            return None;
        }
        Some((id.to_string(), Arc::new(serde_json::from_slice(&plain).ok()?)))
    };
    let mut objects = BTreeMap::new();
    let entries = match std::fs::read_dir(objects_dir(dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(objects),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        match decode(&path, std::fs::read(&path)?) {
            Some((id, value)) => drop(objects.insert(id, value)),
            None => drop(std::fs::remove_file(path)),
        }
    }
    Ok(objects)
}

pub(crate) fn has_any(dir: &Path) -> bool {
    std::fs::read_dir(folder(dir)).is_ok_and(|mut files| files.next().is_some())
}

fn file_of(dir: &Path, uid: &str) -> PathBuf {
    folder(dir).join(format!("{uid}.json"))
}

/// Keeps an assignment in place of what was kept of that pod.
pub(crate) fn put(dir: &Path, assignment: &Assignment, keys: &Keyring) -> io::Result<()> {
    let own = Owned { mode: 0o600, group: None }; // It may hold a Secret.
    for object in assignment.shared.iter().filter(|object| !object_file(dir, &object.id).exists()) {
        std::fs::create_dir_all(objects_dir(dir))?;
        replace_as(&object_file(dir, &object.id), frames::encode(keys, serde_json::to_vec(&object.value)?), own)?;
    }
    std::fs::create_dir_all(folder(dir))?;
    replace_as(&file_of(dir, &assignment.uid()), frames::encode(keys, serde_json::to_vec(assignment)?), own)
}

/// Keeps nothing of a pod any more.
pub(crate) fn remove(dir: &Path, uid: &str) -> io::Result<()> {
    let path = file_of(dir, uid);
    for path in [path.with_extension(DAMAGED), path] {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Reads what was kept. A damaged file is put aside; the others count.
pub(crate) fn read(dir: &Path, keys: &Keyring) -> Kept {
    let mut kept = Kept::default();
    let names = match std::fs::read_dir(folder(dir)).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            kept.damaged.push(format!("{}: {error}", folder(dir).display()));
            Vec::new()
        }
    };
    let objects = read_objects(dir, keys).map_err(|error| format!("{}: {error}", objects_dir(dir).display()));
    for name in &names {
        // Beside these there may be damaged ones, and what a worker was writing when it ended.
        let Some(uid) = name.strip_suffix(".json") else { continue };
        match read_file(&file_of(dir, uid), uid, keys, &objects) {
            Ok(assignment) => kept.assignments.extend(assignment),
            Err(why) => kept.damaged.push(why),
        }
    }
    kept.assignments.sort_by_key(Assignment::uid);
    kept
}

/// Reads a file, or puts it aside.
fn read_file(
    path: &Path,
    uid: &str,
    keys: &Keyring,
    objects: &Result<BTreeMap<String, Arc<Value>>, String>,
) -> Result<Option<Assignment>, String> {
    let read = match std::fs::read(path) {
        // The file may be intact, so it stays for the next start.
        Err(error) => return Err(format!("{}: {error}", path.display())),
        // A power loss came before the disk had any of it.
        Ok(bytes) if bytes.is_empty() => return Ok(None),
        Ok(bytes) => match frames::decode(keys, bytes) {
            (plain, true) => match objects {
                Ok(objects) => parse(&plain, uid, objects),
                Err(unread) => return parse(&plain, uid, &BTreeMap::new()).map(Some).map_err(|_| unread.clone()),
            },
            (_, false) => Err("the file cannot be decrypted".into()),
        },
    };
    read.map(Some).map_err(|why| {
        let aside = path.with_extension(DAMAGED);
        match std::fs::rename(path, &aside) {
            Ok(()) => format!("{why}; the file was moved to {}", aside.display()),
            Err(error) => format!("{}: {why}; failed to rename the file: {error}", path.display()),
        }
    })
}

fn parse(bytes: &[u8], uid: &str, objects: &BTreeMap<String, Arc<Value>>) -> Result<Assignment, String> {
    let mut assignment: Assignment = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    for object in &mut assignment.shared {
        let missing = || format!("the cached object {} is missing or unreadable", object.id);
        object.value = objects.get(&object.id).ok_or_else(missing)?.clone();
    }
    if assignment.uid() == uid { Ok(assignment) } else { Err(format!("the file does not contain pod {uid}")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt;

    fn put(dir: &Path, assignment: &Assignment) -> io::Result<()> {
        super::put(dir, assignment, &Keyring::default())
    }

    fn read(dir: &Path) -> Kept {
        super::read(dir, &Keyring::default())
    }

    fn of(uid: &str) -> Assignment {
        let pod = json!({"metadata": {"uid": uid}});
        Assignment { pod, objects: vec![json!({"kind": "Secret"})], stopped: true, ..Assignment::default() }
    }

    #[test]
    fn what_is_kept_is_read_back_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()), Kept::default());
        for uid in ["b", "a", "c"] {
            put(dir.path(), &of(uid)).unwrap();
        }
        remove(dir.path(), "c").unwrap();
        remove(dir.path(), "c").unwrap();
        std::fs::write(folder(dir.path()).join(".d.json.new"), "half").unwrap();
        assert_eq!(read(dir.path()), Kept { assignments: vec![of("a"), of("b")], damaged: Vec::new() });
        let mode = std::fs::metadata(file_of(dir.path(), "a")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_damaged_file_is_told_and_put_aside_and_the_others_count() {
        for damaged in ["{", "[]", "{}", r#"{"pod": {"metadata": {"uid": "a"}}}"#] {
            let dir = tempfile::tempdir().unwrap();
            put(dir.path(), &of("a")).unwrap();
            put(dir.path(), &of("b")).unwrap();
            std::fs::write(file_of(dir.path(), "b"), damaged).unwrap();
            let kept = read(dir.path());
            assert_eq!(kept.assignments, [of("a")], "{damaged}");
            assert!(kept.damaged.len() == 1 && kept.damaged[0].ends_with("b.json.damaged"), "{:?}", kept.damaged);
            assert_eq!(read(dir.path()).damaged, Vec::<String>::new(), "only once");
            remove(dir.path(), "b").unwrap();
            assert!(!file_of(dir.path(), "b").with_extension(DAMAGED).exists());
        }
    }

    #[test]
    fn a_shared_object_is_stored_and_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let shared =
            vec![crate::assigned::assignment::SharedObject { id: "1-7".into(), value: Arc::new(json!("content")) }];
        let pods = ["a", "b"].map(|uid| Assignment { shared: shared.clone(), ..of(uid) });
        pods.iter().for_each(|pod| put(dir.path(), pod).unwrap());
        assert!(!std::fs::read_to_string(file_of(dir.path(), "a")).unwrap().contains("content"));
        retain_objects(dir.path(), |id| id == "1-7").unwrap();
        let read_back = read(dir.path()).assignments;
        assert_eq!(read_back, pods);
        assert!(Arc::ptr_eq(&read_back[0].shared[0].value, &read_back[1].shared[0].value));
        retain_objects(dir.path(), |_| false).unwrap();
        assert_eq!(read(dir.path()).damaged.len(), 2);
    }

    #[test]
    fn an_empty_file_is_what_a_power_loss_leaves() {
        let dir = tempfile::tempdir().unwrap();
        put(dir.path(), &of("a")).unwrap();
        std::fs::write(file_of(dir.path(), "a"), "").unwrap();
        assert_eq!(read(dir.path()), Kept::default());
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_put_aside() {
        let dir = tempfile::tempdir().unwrap();
        // Reading a directory fails.
        std::fs::create_dir_all(file_of(dir.path(), "a")).unwrap();
        assert_eq!(read(dir.path()).damaged.len(), 1);
        assert!(file_of(dir.path(), "a").exists());
    }
}
