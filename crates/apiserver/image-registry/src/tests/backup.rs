//! The layers in a backup.

use super::*;
use crate::archive;

#[test]
fn an_archive_has_the_layers_of_other_masters_and_detects_any_damage() {
    let cluster = Cluster::new(1, LIMITS);
    cluster.at(1).push("a/web", "1", &["", "first", "lost"]);
    std::fs::remove_file(cluster.layers_dir(1).join(digest("lost").hex())).unwrap();
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    let pieces = archive::Pieces::of(&cluster.master(2), &cluster.front.store.view()).unwrap();
    let bytes: Vec<u8> = pieces.flat_map(Result::unwrap).collect();
    assert_eq!(archive::read(&mut &bytes[..], None).unwrap(), ["", "first"].map(digest).into());
    archive::read(&mut &bytes[..], cluster.layers_dir(3).parent()).unwrap();
    assert_eq!(cluster.files(3), ["", "first"]);
    for position in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[position] ^= 1;
        assert!(
            archive::read(&mut &flipped[..], None).is_err() && archive::read(&mut &bytes[..position], None).is_err()
        );
    }
}

#[test]
fn the_layers_after_a_damaged_one_are_restored() {
    let (cluster, dir) = (Cluster::new(1, LIMITS), tempfile::tempdir().unwrap());
    cluster.at(1).push("a/web", "1", &["x", "y", "z"]);
    let pieces = archive::Pieces::of(&cluster.master(1), &cluster.front.store.view()).unwrap();
    let mut bytes: Vec<u8> = pieces.flat_map(Result::unwrap).collect();
    bytes[8 + 32] ^= 1;
    archive::read(&mut &bytes[..], Some(dir.path())).unwrap_err();
    assert_eq!(archive::stored_in(dir.path()).unwrap().len(), 2);
}
