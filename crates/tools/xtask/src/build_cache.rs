//! Keeps Cargo's target directory usable: undamaged after an interrupted build, bounded in size, and with room to build.

use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;
use testkit::dev::output;

const GIB: u64 = 1 << 30;
/// The size of a complete test build, with its incremental cache and clippy's files.
const TEST_BUILD_BYTES: u64 = 10 * GIB;
/// Cargo never deletes outdated files. A test build of this size consists mostly of them.
const TEST_BUILD_BYTES_MAX: u64 = 3 * TEST_BUILD_BYTES;
/// Room for the clusters of the tests, whose workers evict pods when the disk is nearly full.
const CLUSTER_BYTES: u64 = 3 * GIB;
/// Exists in a profile's directory while a build runs.
const MARKER: &str = ".build-in-progress";

/// Runs `build`, which writes to the directory `profile`. If the previous build there was interrupted, this first removes
/// the incremental cache, because a damaged cache makes later builds fail at link time.
pub(crate) fn guarded<T>(profile: &Path, build: impl FnOnce() -> Result<T>) -> Result<T> {
    let marker = profile.join(MARKER);
    if marker.exists() {
        eprintln!("== the previous build was interrupted; removing its incremental cache");
        remove(&profile.join("incremental"))?;
    }
    std::fs::create_dir_all(profile)?;
    std::fs::write(&marker, "")?;
    let result = build();
    std::fs::remove_file(&marker)?;
    result
}

/// Prunes the test build if it is too large, and fails if the disk has no room for the build and the tests.
pub(crate) fn make_room(target: &Path) -> Result<()> {
    let profile = target.join("debug");
    std::fs::create_dir_all(&profile)?;
    for part in [profile.join("incremental"), profile.clone()] {
        if size_of(&profile)? > TEST_BUILD_BYTES_MAX {
            eprintln!("== the test build exceeds {} GiB; removing {}", TEST_BUILD_BYTES_MAX / GIB, part.display());
            remove(&part)?;
        }
    }
    std::fs::create_dir_all(&profile)?;
    let disk = nix::sys::statvfs::statvfs(target).with_context(|| format!("measuring {}", target.display()))?;
    let available = disk.blocks_available().saturating_mul(disk.fragment_size());
    check_room(size_of(&profile)?, available)
        .with_context(|| format!("the disk of {} is nearly full", target.display()))
}

fn check_room(built: u64, available: u64) -> Result<()> {
    let needed = TEST_BUILD_BYTES.saturating_sub(built) + CLUSTER_BYTES;
    ensure!(
        available >= needed,
        "the build and the tests need {} GiB, but {} GiB are free; free some space, or set CARGO_TARGET_DIR",
        needed.div_ceil(GIB),
        available / GIB
    );
    Ok(())
}

fn size_of(directory: &Path) -> Result<u64> {
    let printed = output(Command::new("du").args(["--summarize", "--block-size=1"]).arg(directory), "")?;
    printed.split_whitespace().next().unwrap_or_default().parse().with_context(|| format!("du printed {printed:?}"))
}

fn remove(directory: &Path) -> Result<()> {
    if directory.exists() {
        std::fs::remove_dir_all(directory).with_context(|| format!("removing {}", directory.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interrupted_build_loses_its_incremental_cache() {
        let profile = tempfile::tempdir().unwrap();
        let (profile, cache) = (profile.path(), profile.path().join("incremental"));
        std::fs::create_dir(&cache).unwrap();
        guarded(profile, || -> Result<()> { anyhow::bail!("a compile error") }).unwrap_err();
        assert!(guarded(profile, || Ok(cache.exists())).unwrap());
        std::panic::catch_unwind(|| guarded(profile, || -> Result<()> { panic!("interrupted") })).unwrap_err();
        assert!(!guarded(profile, || Ok(cache.exists())).unwrap());
    }

    #[test]
    fn a_first_build_needs_more_room_than_a_later_one() {
        let error = check_room(0, 5 * GIB).unwrap_err().to_string();
        assert!(error.contains("need 13 GiB, but 5 GiB are free"), "{error}");
        check_room(TEST_BUILD_BYTES, 5 * GIB).unwrap();
        check_room(TEST_BUILD_BYTES_MAX, GIB).unwrap_err();
    }
}
