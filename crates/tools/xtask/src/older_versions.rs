//! Builds the released versions that the upgrade tests start from, and keeps them in the cache.

use crate::{cargo, root, setup, step, target_dir};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Each released feature level, and its commit.
const RELEASES: [(u32, &str); 5] = [(1, "f7885a5"), (2, "08535f5"), (3, "a82c89f"), (4, "23cc3a5"), (5, "d71ca61")];

/// The variables that name the builds from which the long tier upgrades a cluster.
pub(crate) fn binaries(setup: &setup::Setup) -> Result<Vec<(String, PathBuf)>> {
    RELEASES.into_iter().map(|(level, _)| Ok((variable(level), binary(setup, level)?))).collect()
}

/// The build of one level: the one that its variable names, or else the one in the cache.
pub(crate) fn binary(setup: &setup::Setup, level: u32) -> Result<PathBuf> {
    match std::env::var_os(variable(level)) {
        Some(path) => Ok(path.into()),
        None => build(setup, level, commit(level)?),
    }
}

pub(crate) fn commit(level: u32) -> Result<&'static str> {
    let release = RELEASES.into_iter().find(|(released, _)| *released == level);
    release.map(|(_, commit)| commit).with_context(|| format!("feature level {level} is not released"))
}

fn variable(level: u32) -> String {
    format!("BALSA_LEVEL_{level}_BINARY")
}

/// Builds in this version's target directory, to reuse its dependencies. That removes this version's binary.
fn build(setup: &setup::Setup, level: u32, commit: &str) -> Result<PathBuf> {
    let cache = setup::cache()?;
    let (kept, source) = (cache.join(format!("balsa-level-{level}")), cache.join("older-source"));
    if kept.exists() {
        return Ok(kept);
    }
    if source.exists() {
        std::fs::remove_dir_all(&source)?;
    }
    export(commit, &[], &source)?;
    if level < 3 {
        // These build scripts do not link a shared RocksDB.
        std::fs::copy(root().join("crates/commands/balsa/build.rs"), source.join("crates/balsa/build.rs"))?;
    }

    let mut build = cargo(setup);
    build.args(["build", "--release", "--workspace", "--locked", "--bin", "balsa"]);
    build.arg("--manifest-path").arg(source.join("Cargo.toml")).arg("--target-dir").arg(target_dir());
    build.args(["--config", "profile.release.incremental=false", "--config", "profile.release.debug=false"]);
    // The speed of these binaries is not measured, so their own crates are not optimized.
    for name in crates_in(&source.join("crates"))? {
        build.arg("--config").arg(format!("profile.release.package.{name}.opt-level=0"));
    }
    step(&format!("building feature level {level}, once"), "2 to 15 min", &mut build)?;
    let partial = kept.with_extension("partial");
    let built = crate::target_dir().join("release/balsa");
    std::fs::copy(&built, &partial)?;
    std::fs::rename(partial, &kept)?;
    std::fs::remove_file(built)?;
    std::fs::remove_dir_all(&source)?;
    Ok(kept)
}

/// Writes these paths of a commit, or else all, into `directory`.
pub(crate) fn export(commit: &str, paths: &[&str], directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    // The levels share paths. Only with new modification times does Cargo rebuild their crates.
    let mut export = Command::new("bash");
    export
        .args(["-o", "pipefail", "-c", r#"git archive "$@" | tar -x -m -C "$0""#])
        .arg(directory)
        .arg(commit)
        .args(paths);
    if let Some(history) = std::env::var_os("BALSA_GIT_DIR") {
        export.env("GIT_DIR", history);
    }
    step(&format!("exporting commit {commit}"), "seconds", &mut export)
}

/// The names of the crates in `directory`, or in its groups.
fn crates_in(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().join("Cargo.toml").exists() {
            names.push(entry.file_name().display().to_string());
        } else if entry.path().is_dir() {
            names.extend(crates_in(&entry.path())?);
        }
    }
    Ok(names)
}
