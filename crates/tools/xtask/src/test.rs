//! `cargo xtask test`: every test, and a list of what was left out.

use crate::setup::{self, Purpose};
use crate::{HELP, binary, build_binaries, cargo, root, step, target_dir};
use anyhow::{Result, bail};
use std::path::PathBuf;
use std::process::Command;

/// Test targets that run with the same settings.
struct Group {
    step: &'static str,
    takes: &'static str,
    targets: &'static [&'static str],
    starts_clusters: bool,
}

const GROUPS: [Group; 3] = [
    Group { step: "running unit tests", takes: "about 5 min", targets: &["--lib"], starts_clusters: false },
    Group { step: "running documentation tests", takes: "a minute", targets: &["--doc"], starts_clusters: false },
    Group {
        step: "running end-to-end tests",
        takes: "about 20 min; a soak, 40",
        targets: &["--bins", "--test", "*"],
        starts_clusters: true,
    },
];

#[derive(Default)]
struct Flags {
    quick: bool,
    no_skips: bool,
    /// Passed to the tests: a part of their names.
    filter: Vec<String>,
}

fn parse(words: &[&str]) -> Result<Flags> {
    let mut flags = Flags::default();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        match *word {
            "--quick" => flags.quick = true,
            "--no-skips" => flags.no_skips = true,
            "--" => flags.filter = rest.by_ref().map(ToString::to_string).collect(),
            other => bail!("test: {other} is not known\n\n{HELP}"),
        }
    }
    Ok(flags)
}

pub(crate) fn run(words: &[&str], soak: bool) -> Result<()> {
    let flags = parse(words)?;
    let setup = setup::prepare(if flags.quick { Purpose::Build } else { Purpose::Test })?;
    let older = if soak { older_binaries(&setup)? } else { Vec::new() };
    // `cargo test` does not build the binary of a package without integration tests, and two tests run the examples.
    build_binaries(&setup, &["balsa", "balsa-bench", "example-rust", "example-operator"])?;
    let skips = root().join("target/skipped-tests.txt");
    std::fs::create_dir_all(root().join("target"))?;
    std::fs::write(&skips, "")?;
    let mut tested = Ok(());
    for group in GROUPS {
        let mut command = cargo(&setup);
        command.args(["test", "--release", "--workspace", "--locked", "--no-fail-fast"]).args(group.targets);
        command.arg("--").args(&flags.filter);
        if !flags.quick {
            command.env("RUN_SLOW_TESTS", "1");
        }
        if !flags.quick && group.starts_clusters {
            // Clusters share the machine's two cores: one at a time, or they time each other out.
            command.arg("--test-threads=1");
        }
        if soak {
            command.env("BALSA_SOAK", "1").envs(older.iter().cloned());
        }
        command.env("BALSA_BINARY", binary()).env("BALSA_SKIPS", &skips);
        tested = tested.and(step(group.step, if flags.quick { "a minute" } else { group.takes }, &mut command));
    }
    let text = std::fs::read_to_string(&skips)?;
    let skipped: Vec<&str> = text.lines().collect();
    if !skipped.is_empty() {
        eprintln!("== skipped: {}", skipped.len());
        skipped.iter().for_each(|line| eprintln!("   {line}"));
    }
    tested?;
    if flags.no_skips && !skipped.is_empty() {
        bail!("{} tests were skipped, and --no-skips allows none", skipped.len());
    }
    if soak && flags.filter.is_empty() {
        crate::vm::run(&[])?;
    }
    Ok(())
}

/// The variables that name the builds from which the soak upgrades a cluster, except those that are already set.
fn older_binaries(setup: &setup::Setup) -> Result<Vec<(String, PathBuf)>> {
    let mut variables = Vec::new();
    for (level, commit) in [(1, "f7885a5"), (2, "08535f5")] {
        let name = format!("BALSA_LEVEL_{level}_BINARY");
        if std::env::var_os(&name).is_none() {
            variables.push((name, older_binary(setup, level, commit)?));
        }
    }
    Ok(variables)
}

/// Builds in this version's target directory, to reuse its dependencies. That removes this version's binary.
fn older_binary(setup: &setup::Setup, level: u32, commit: &str) -> Result<PathBuf> {
    let cache = setup::cache()?;
    let (kept, source) = (cache.join(format!("balsa-level-{level}")), cache.join("older-source"));
    if kept.exists() {
        return Ok(kept);
    }
    if source.exists() {
        std::fs::remove_dir_all(&source)?;
    }
    std::fs::create_dir_all(&source)?;
    // Both levels have the same paths. Only with new modification times does Cargo rebuild their crates.
    let mut export = Command::new("bash");
    export.args(["-o", "pipefail", "-c", r#"git archive "$0" | tar -x -m -C "$1""#, commit]).arg(&source);
    step(&format!("exporting feature level {level}"), "seconds", &mut export)?;
    // The build script of level 1 does not link a shared RocksDB.
    std::fs::copy(root().join("crates/commands/balsa/build.rs"), source.join("crates/balsa/build.rs"))?;

    let mut build = cargo(setup);
    build.args(["build", "--release", "--workspace", "--locked", "--bin", "balsa"]);
    build.arg("--manifest-path").arg(source.join("Cargo.toml")).arg("--target-dir").arg(target_dir());
    build.args(["--config", "profile.release.incremental=false", "--config", "profile.release.debug=false"]);
    // The speed of these binaries is not measured, so their own crates get only quick optimizations.
    for entry in std::fs::read_dir(source.join("crates"))? {
        build.arg("--config").arg(format!("profile.release.package.{}.opt-level=1", entry?.file_name().display()));
    }
    step(&format!("building feature level {level}, once"), "about 10 min", &mut build)?;
    let partial = kept.with_extension("partial");
    std::fs::copy(binary(), &partial)?;
    std::fs::rename(partial, &kept)?;
    std::fs::remove_file(binary())?;
    std::fs::remove_dir_all(&source)?;
    Ok(kept)
}

pub(crate) fn fuzz(seconds: &str) -> Result<()> {
    let mut command = cargo(&setup::prepare(Purpose::Build)?);
    command.args([
        "test",
        "--release",
        "--workspace",
        "--locked",
        "--lib",
        "--",
        "fuzz::",
        "--nocapture",
        "--test-threads=4",
    ]);
    step("fuzzing", &format!("{seconds} s"), command.env("BALSA_FUZZ_SECONDS", seconds))
}
