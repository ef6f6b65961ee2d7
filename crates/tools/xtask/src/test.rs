//! `cargo xtask test`: every test, and a list of what was left out.

use crate::setup::{self, Purpose};
use crate::{HELP, binary, build, cargo, root, step};
use anyhow::{Result, bail};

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
    build(&setup)?;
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
            command.env("BALSA_SOAK", "1").env("BALSA_LEVEL_1_BINARY", level_1_binary(&setup)?);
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

/// The build from which the soak upgrades a cluster, unless the environment names one.
fn level_1_binary(setup: &setup::Setup) -> Result<std::path::PathBuf> {
    const COMMIT: &str = "f7885a5";
    if let Some(path) = std::env::var_os("BALSA_LEVEL_1_BINARY") {
        return Ok(path.into());
    }
    let dir = setup::cache()?.join("level-1");
    let built = dir.join("target/release/balsa");
    if !built.exists() {
        std::fs::create_dir_all(&dir)?;
        let mut export = std::process::Command::new("bash");
        export.args(["-o", "pipefail", "-c", r#"git archive "$0" | tar -x -C "$1""#, COMMIT]).arg(&dir);
        step("exporting feature level 1", "seconds", &mut export)?;
        let mut build = cargo(setup);
        build.args(["build", "--release", "--locked", "-p", "balsa", "--manifest-path"]).arg(dir.join("Cargo.toml"));
        if let Some(shared) = std::env::var_os("ROCKSDB_LIB_DIR") {
            build.env("RUSTFLAGS", format!("-Clink-arg=-Wl,-rpath,{}", shared.display()));
        }
        step("building feature level 1, once", "about 15 min", build.arg("--target-dir").arg(dir.join("target")))?;
    }
    Ok(built)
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
