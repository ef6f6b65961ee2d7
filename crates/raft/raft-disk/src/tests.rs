//! What a disk keeps, gives up and refuses, on real files.

use super::*;
use std::collections::BTreeSet;

#[test]
fn it_passes_the_suite_of_disks() {
    raft_node::suite::check(|| {
        let dir = tempfile::tempdir().unwrap();
        Box::new(move || Arc::new(RocksDisk::open(dir.path()).unwrap()))
    });
}

#[test]
fn its_folder_is_its_owner_s_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let (fresh, known) = (dir.path().join("a/raft"), dir.path().join("b"));
    std::fs::create_dir(&known).unwrap();
    std::fs::set_permissions(&known, std::fs::Permissions::from_mode(0o755)).unwrap();
    for path in [fresh, known] {
        RocksDisk::open(&path).unwrap();
        assert_eq!(mode(&path), 0o700, "{}", path.display());
    }
}

fn put(key: &str, value: &str) -> Batch {
    let mut batch = Batch::default();
    batch.put(key.as_bytes(), value.as_bytes().to_vec());
    batch
}

#[test]
fn keeps_what_was_written_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    {
        let disk = RocksDisk::open(dir.path()).unwrap();
        disk.write(put("La", "1"), true).unwrap();
        disk.write(put("Lb", "2"), true).unwrap();
        let mut batch = put("Lc", "3");
        batch.delete_range(b"La".to_vec(), b"Lb".to_vec());
        disk.write(batch, true).unwrap();
    }
    let disk = RocksDisk::open(dir.path()).unwrap();
    let keys: Vec<_> = disk.scan(b"L", b"M", 10).unwrap().into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["Lb", "Lc"]);
    assert_eq!(disk.last(b"L", b"M").unwrap().unwrap().1, "3");
    assert_eq!(disk.get(b"La").unwrap(), None);
}

#[test]
fn a_crash_may_tear_what_was_not_synced() {
    let dir = tempfile::tempdir().unwrap();
    {
        let disk = RocksDisk::open(dir.path()).unwrap();
        disk.write(put("La", "1"), true).unwrap();
        disk.write(put("Lb", &"2".repeat(3_000)), false).unwrap();
    }
    let logs = extents(dir.path()).unwrap().into_iter().filter(|extent| {
        extent.path.parent() == Some(dir.path()) && extent.path.extension().is_some_and(|kind| kind == "log")
    });
    let log = logs.max_by_key(|log| log.n_bytes).unwrap();
    assert!(log.n_bytes > 3_000, "{log:?}");
    std::fs::OpenOptions::new().write(true).open(&log.path).unwrap().set_len(log.n_bytes - 100).unwrap();
    assert_eq!(entries_of(&RocksDisk::open(dir.path()).unwrap()), ["La"]);
}

#[test]
fn without_its_manifest_s_name_a_database_is_not_begun_anew() {
    for part in ["", ROWS] {
        let dir = tempfile::tempdir().unwrap();
        {
            let disk = RocksDisk::open(dir.path()).unwrap();
            disk.write(put("La", "1"), true).unwrap();
            disk.write_rows(Origin::Checkpoint, &mut rows(&[("Oa", Some("2"))])).unwrap();
        }
        let (current, away) = (dir.path().join(part).join(EXISTS), dir.path().join("away"));
        std::fs::rename(&current, &away).unwrap();
        for _ in 0..2 {
            assert!(matches!(RocksDisk::open(dir.path()), Err(OpenError::Damaged { .. })), "{part:?}");
            assert!(matches!(RocksDisk::open_read_only(dir.path()), Err(OpenError::Damaged { .. })), "{part:?}");
        }
        std::fs::rename(&away, &current).unwrap();
        let disk = RocksDisk::open(dir.path()).unwrap();
        assert_eq!((disk.get(b"La").unwrap().unwrap(), disk.get(b"Oa").unwrap().unwrap()), ("1".into(), "2".into()));
    }
}

fn rows(pairs: &[(&str, Option<&str>)]) -> impl Iterator<Item = Row> {
    let row = |(key, value): &(&str, Option<&str>)| {
        (key.as_bytes().to_vec(), value.map(|value| Bytes::copy_from_slice(value.as_bytes())))
    };
    pairs.iter().map(row).collect::<Vec<_>>().into_iter()
}

#[test]
fn a_crash_before_a_table_s_old_name_is_gone_does_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    let write = |disk: &RocksDisk, value: &str| {
        disk.write_rows(Origin::Checkpoint, &mut rows(&[("Oa", Some(value)), ("Ob", None)])).unwrap();
    };
    write(&RocksDisk::open(dir.path()).unwrap(), "1");
    let mut tables = std::fs::read_dir(dir.path().join(ROWS)).unwrap().flatten().map(|entry| entry.path());
    let table = tables.find(|path| path.extension().is_some_and(|kind| kind == "sst")).unwrap();
    std::fs::hard_link(&table, dir.path().join(TABLE)).unwrap();
    let bytes = std::fs::read(&table).unwrap();
    {
        let disk = RocksDisk::open(dir.path()).unwrap();
        assert!(!dir.path().join(TABLE).exists());
        std::fs::hard_link(&table, dir.path().join(TABLE)).unwrap();
        write(&disk, "2, which is longer");
    }
    assert_eq!(std::fs::read(&table).unwrap(), bytes, "it was written over");
    assert_eq!(RocksDisk::open(dir.path()).unwrap().get(b"Oa").unwrap().unwrap(), "2, which is longer");
}

#[test]
fn who_looks_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    drop(DB::open(&log_options(), dir.path()).unwrap());
    assert!(matches!(RocksDisk::open_read_only(dir.path()), Err(OpenError::Io { .. })));
    assert!(!dir.path().join(ROWS).exists());
    drop(RocksDisk::open(dir.path()).unwrap());
    let disk = RocksDisk::open_read_only(dir.path()).unwrap();
    assert!(disk.write(put("La", "1"), true).is_err());
    assert!(disk.write_rows(Origin::Checkpoint, &mut rows(&[("Oa", None)])).is_err());
}

/// The keys of all entries there are.
fn entries_of(disk: &RocksDisk) -> Vec<String> {
    let pairs = disk.scan(b"L", b"M", 100).unwrap();
    pairs.iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect()
}

/// Of the entries' tables.
fn levels(disk: &RocksDisk) -> Vec<i32> {
    let files = disk.log.live_files().unwrap();
    files.iter().filter(|file| file.column_family_name == DEFAULT_COLUMN_FAMILY_NAME).map(|file| file.level).collect()
}

fn by_and_by(is_so: impl Fn() -> bool) {
    let started = std::time::Instant::now();
    while !is_so() {
        assert!(started.elapsed().as_secs() < 10);
        std::thread::yield_now();
    }
}

#[test]
fn a_flush_leaves_nothing_in_memory_and_files_for_the_log_to_write_over() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(dir.path()).unwrap();
    for _ in 0..2 {
        disk.write(put("La", "entry"), true).unwrap();
        disk.write(put("Mvote", "vote"), true).unwrap();
        disk.flush().unwrap();
    }
    let families: BTreeSet<String> =
        disk.log.live_files().unwrap().into_iter().map(|file| file.column_family_name).collect();
    assert_eq!(families.len(), 2, "{families:?}");
    let files = std::fs::read_dir(dir.path()).unwrap().flatten();
    let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
    let sizes: Vec<u64> = logs.map(|file| file.metadata().unwrap().len()).collect();
    assert!(sizes.len() >= 2 && sizes.iter().all(|size| *size >= FILE_BYTES as u64), "{sizes:?}");
}

#[test]
fn what_is_forgotten_goes_with_its_table_once_that_is_synced() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(dir.path()).unwrap();
    for table in [["L1", "L2"], ["L3", "L4"], ["L5", "L6"]] {
        for key in table {
            let mut batch = put(key, "entry");
            batch.put(&b"Mcommitted"[..], key.as_bytes().to_vec());
            disk.write(batch, true).unwrap();
        }
        disk.log.flush().unwrap();
    }
    by_and_by(|| levels(&disk).iter().all(|level| *level > 0));
    assert_eq!(levels(&disk).len(), 3, "none was merged");
    disk.write(Batch { forgotten: Some(b"L4".to_vec()), ..put("Mpurged", "L4") }, false).unwrap();
    disk.write(Batch { forgotten: Some(b"L2".to_vec()), ..put("Mpurged", "L2") }, false).unwrap();
    assert_eq!(disk.forgotten.lock().unwrap().as_deref(), Some(&b"L4"[..]), "not synced");
    disk.write(put("L7", "entry"), true).unwrap();
    by_and_by(|| entries_of(&disk) == ["L5", "L6", "L7"]);
    disk.write(Batch { forgotten: Some(b"L5".to_vec()), ..put("Mpurged", "L5") }, true).unwrap();
    drop(disk);
    let disk = RocksDisk::open(dir.path()).unwrap();
    assert_eq!(entries_of(&disk), ["L5", "L6", "L7"], "another of L5's table is needed");
    assert_eq!(disk.get(b"Mcommitted").unwrap().unwrap(), "L6");
    assert_eq!(disk.last(b"L", b"N").unwrap().unwrap().0, "Mpurged");
}

#[test]
fn each_table_is_new_once_and_known_no_longer_than_it_is_there() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(dir.path()).unwrap();
    let (mut known, mut of_entries) = (BTreeSet::new(), Vec::new());
    // That of what there is one of, which laying out has written.
    chores::new_tables(&disk.log, &mut known).unwrap();
    for key in ["L1", "L2"] {
        disk.write(put(key, "entry"), true).unwrap();
        disk.log.flush().unwrap();
        of_entries.push(chores::new_tables(&disk.log, &mut known).unwrap());
    }
    assert!(of_entries.iter().all(|new| new.len() == 1 && new[0].is_file()), "{of_entries:?}");
    by_and_by(|| levels(&disk).iter().all(|level| *level > 0));
    disk.write(Batch { forgotten: Some(b"L1".to_vec()), ..put("Mpurged", "L1") }, true).unwrap();
    by_and_by(|| entries_of(&disk) == ["L2"]);
    assert_eq!(chores::new_tables(&disk.log, &mut known).unwrap(), [] as [PathBuf; 0]);
    assert!(!known.contains(&of_entries[0][0]) && known.contains(&of_entries[1][0]));
    chores::evict(&of_entries[0][0]).expect("one that has gone meanwhile");
}

#[test]
fn a_truncation_and_what_follows_it_outlast_the_end_of_older_tables() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(dir.path()).unwrap();
    for key in ["L1", "L2", "L3"] {
        disk.write(put(key, "old"), true).unwrap();
    }
    disk.log.flush().unwrap();
    let mut truncation = Batch::default();
    truncation.delete_range(b"L2".to_vec(), b"L4".to_vec());
    disk.write(truncation, true).unwrap();
    disk.write(put("L2", "new"), true).unwrap();
    disk.log.flush().unwrap();
    by_and_by(|| levels(&disk).iter().all(|level| *level > 0));
    disk.write(Batch { forgotten: Some(b"L1".to_vec()), ..put("Mpurged", "L1") }, true).unwrap();
    drop(disk);
    let disk = RocksDisk::open(dir.path()).unwrap();
    let there = disk.scan(b"L2", b"M", 9).unwrap();
    assert_eq!(there.iter().map(|(_, value)| &value[..]).collect::<Vec<_>>(), [b"new"]);
    assert!(disk.write(Batch { forgotten: Some(b"Mpurged".to_vec()), ..Batch::default() }, true).is_err());
}

#[test]
fn rows_and_log_are_read_as_one() {
    let dir = tempfile::tempdir().unwrap();
    {
        let disk = RocksDisk::open(dir.path()).unwrap();
        disk.write_rows(Origin::Snapshot, &mut rows(&[("N", Some("1")), ("Oa", Some("2")), ("Oc", Some("3"))]))
            .unwrap();
        disk.write(put("La", "4"), true).unwrap();
        disk.write(put("Mb", "5"), true).unwrap();
        disk.write_rows(Origin::Checkpoint, &mut rows(&[("N", Some("6")), ("Oa", None), ("Ob", Some("7"))])).unwrap();
        assert!(disk.write(put("Oz", "8"), true).is_err(), "a row");
        let unordered = disk.write_rows(Origin::Checkpoint, &mut rows(&[("Ob", None), ("Oa", None)]));
        assert!(unordered.is_err());
    }
    let disk = RocksDisk::open(dir.path()).unwrap();
    let scan = |from: &[u8], to: &[u8], max| -> Vec<String> {
        let pairs = disk.scan(from, to, max).unwrap();
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        pairs.iter().map(|(key, value)| format!("{}={}", text(key), text(value))).collect()
    };
    assert_eq!(scan(b"", b"\xff", 9), ["La=4", "Mb=5", "N=6", "Ob=7", "Oc=3"]);
    assert_eq!(scan(b"Mb", b"Oc", 2), ["Mb=5", "N=6"]);
    assert_eq!(disk.last(b"", b"\xff").unwrap().unwrap().0, "Oc");
    assert_eq!(disk.last(b"L", b"N").unwrap().unwrap().0, "Mb");
    assert_eq!(disk.get(b"Oa").unwrap(), None);
}

/// Or a master would grow by a block with each of them.
#[test]
fn nothing_of_a_checkpoint_s_table_stays_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(dir.path()).unwrap();
    let cached = || disk.rows.property_int_value(rocksdb::properties::BLOCK_CACHE_USAGE).unwrap().unwrap_or(0);
    let before = cached();
    for value in ["1", "2", "3"] {
        disk.write_rows(Origin::Checkpoint, &mut rows(&[("Oa", Some(value))])).unwrap();
    }
    assert_eq!(cached(), before);
}

#[test]
fn tables_are_not_compressed_with_any_build_of_rocksdb() {
    let (dir, value) = (tempfile::tempdir().unwrap(), "a".repeat(10_000));
    let disk = RocksDisk::open(dir.path()).unwrap();
    disk.write_rows(Origin::Checkpoint, &mut [(b"O1".to_vec(), Some(value.clone().into()))].into_iter()).unwrap();
    let mut files = std::fs::read_dir(dir.path().join("rows")).unwrap().map(|entry| entry.unwrap().path());
    assert!(files.any(|path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(&value)));
}
