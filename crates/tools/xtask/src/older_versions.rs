//! Builds the previous release, which the upgrade tests start from, and records its data.

use crate::{cargo, root, setup, step, target_dir};
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The only release that can run in one cluster with this version.
pub(crate) const PREVIOUS: Release = Release { level: 6, commit: "d475446" };
/// Names a build of the previous release, for the tests and for this program.
pub(crate) const VARIABLE: &str = "BALSA_PREVIOUS_BINARY";

pub(crate) struct Release {
    pub(crate) level: u32,
    pub(crate) commit: &'static str,
}

/// The build of the previous release: the one that `VARIABLE` names, or else the one in the cache.
pub(crate) fn previous(setup: &setup::Setup) -> Result<PathBuf> {
    match std::env::var_os(VARIABLE) {
        Some(path) => Ok(path.into()),
        None => build(setup, &PREVIOUS),
    }
}

/// `cargo xtask freeze`: records the data of the previous release in `tests/frozen`.
pub(crate) fn freeze() -> Result<()> {
    let binary = previous(&setup::prepare_local(setup::Purpose::Test)?)?;
    let mut record = Command::new(root().join("tests/frozen/record.sh"));
    record.arg(binary).env("PATH", setup::path_for_tests(true)?);
    step(&format!("recording the data of feature level {}", PREVIOUS.level), "a minute", &mut record)
}

/// Builds in this version's target directory, to reuse its dependencies. That removes this version's binary.
fn build(setup: &setup::Setup, release: &Release) -> Result<PathBuf> {
    let Release { level, commit } = release;
    let cache = setup::cache()?;
    let (kept, source) = (cache.join(format!("balsa-level-{level}")), cache.join("older-source"));
    if kept.exists() {
        return Ok(kept);
    }
    if source.exists() {
        std::fs::remove_dir_all(&source)?;
    }
    export(commit, &[], &source)?;
    link_sandbox_statically(&source)?;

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

/// The sandbox of version 0.6 cannot start if the host's `libgcc_s` is in a directory that only `ld.so.conf` names.
fn link_sandbox_statically(source: &Path) -> Result<()> {
    let script = source.join("crates/node/runtime/build.rs");
    let text = std::fs::read_to_string(&script)?;
    Ok(std::fs::write(
        script,
        text.replace(r#""-Cpanic=abort""#, r#""-Cpanic=abort", "-Ctarget-feature=+crt-static""#),
    )?)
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
