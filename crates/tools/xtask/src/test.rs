//! `cargo xtask test`, `soak` and `generate`: run the steps of a tier in order, and stop at the first failure.

use crate::scratch::Scratch;
use crate::setup::{self, Purpose, Setup};
use crate::tiers::{self, Stage};
use crate::{HELP, MINUTES, build_binaries, build_cache, cargo, lint, older_versions, step, target_dir};
use anyhow::{Result, bail};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

/// Every Cargo invocation of the test build selects the same targets, so that dependencies get the same features.
const TARGETS: [&str; 3] = ["--workspace", "--all-targets", "--locked"];
/// The programs that the long tier and the soak take from the release build.
const RELEASE_PROGRAMS: [&str; 4] = ["balsa", "sim", "example-rust", "example-operator"];

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Tier {
    #[default]
    Gate,
    /// The gate without its cluster tests.
    Quick,
    Long,
    /// Every test, with its full repetitions.
    Soak,
}

#[derive(Debug, Default, PartialEq)]
struct Flags {
    tier: Tier,
    no_skips: bool,
    /// Passed to nextest: parts of test names, and its own flags.
    filter: Vec<String>,
}

/// The programs and directories that tests run with.
struct Runner {
    setup: Setup,
    nextest: PathBuf,
    scratch: Scratch,
    variables: Vec<(String, OsString)>,
}

pub(crate) fn run(words: &[&str], soak: bool) -> Result<()> {
    let flags = parse(words, if soak { Tier::Soak } else { Tier::Gate })?;
    let is_gate = matches!(flags.tier, Tier::Gate | Tier::Quick) && flags.filter.is_empty();
    if is_gate {
        step("formatting", "seconds", Command::new("cargo").args(["fmt", "--all", "--check"]))?;
    }
    let mut runner = Runner::prepare(flags.tier, !flags.filter.is_empty())?;
    if is_gate {
        lint::run()?;
    }
    runner.build(flags.tier)?;
    let tested = runner.test(&flags);
    let swept = runner.scratch.sweep();
    let skipped = std::fs::read_to_string(skips_file())?;
    for line in skipped.lines() {
        eprintln!("== skipped: {line}");
    }
    if tested.is_err() && logs_dir().exists() {
        eprintln!("== the members' logs are in {}", logs_dir().display());
    }
    tested.and(swept)?;
    if flags.no_skips && !skipped.is_empty() {
        bail!("{} tests were skipped, and --no-skips allows none", skipped.lines().count());
    }
    if flags.tier == Tier::Soak && flags.filter.is_empty() {
        crate::vm::run(&[])?;
    }
    Ok(())
}

/// Rewrites every generated file, by running the tests that check them.
pub(crate) fn generate() -> Result<()> {
    let mut runner = Runner::prepare(Tier::Gate, false)?;
    runner.build(Tier::Gate)?;
    runner.set("UPDATE_EXPECT", "1");
    runner.run(&tiers::generated(), &[])
}

pub(crate) fn fuzz(seconds: &str) -> Result<()> {
    let mut command = cargo(&setup::prepare_local(Purpose::Build)?);
    command.args([
        "test",
        "--release",
        "--workspace",
        "--locked",
        "--lib",
        "--",
        "fuzz::",
        "--skip=fuzz::more_",
        "--nocapture",
        "--test-threads=4",
    ]);
    step("fuzzing", &format!("{seconds} s"), command.env("BALSA_FUZZ_SECONDS", seconds))
}

fn parse(words: &[&str], tier: Tier) -> Result<Flags> {
    let mut flags = Flags { tier, ..Flags::default() };
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        match *word {
            "--quick" | "--long" if flags.tier != Tier::Gate => {
                bail!("test: pass only one of --quick, --long and soak")
            }
            "--quick" => flags.tier = Tier::Quick,
            "--long" => flags.tier = Tier::Long,
            "--no-skips" => flags.no_skips = true,
            "--" => flags.filter = rest.by_ref().map(ToString::to_string).collect(),
            other => bail!("test: {other} is not known; put a filter after `--`\n\n{HELP}"),
        }
    }
    Ok(flags)
}

fn skips_file() -> PathBuf {
    target_dir().join("skipped-tests.txt")
}

fn logs_dir() -> PathBuf {
    target_dir().join("test-logs")
}

impl Runner {
    /// Checks the disk, and installs what the tests of `tier` need. A filter can select tests of any tier.
    fn prepare(tier: Tier, has_filter: bool) -> Result<Runner> {
        let scratch = Scratch::take(target_dir().join("debug/balsa"), logs_dir())?;
        build_cache::make_room(&target_dir())?;
        let setup = setup::prepare_local(if tier == Tier::Quick { Purpose::Build } else { Purpose::Test })?;
        let nextest = setup::nextest()?;
        let mut runner = Runner { setup, nextest, scratch, variables: Vec::new() };
        if tier != Tier::Quick {
            runner.set("RUN_SLOW_TESTS", "1");
            runner.set("PATH", setup::path_for_tests(tier != Tier::Gate || has_filter)?);
            runner.set("BALSA_DOCKER_COMPOSE", setup::docker_compose()?);
        }
        if (matches!(tier, Tier::Long | Tier::Soak) || has_filter) && setup::can_install() {
            runner.set("BALSA_DOCKER_ENGINE", setup::docker_engine()?);
        }
        if tier == Tier::Soak {
            runner.set("BALSA_SOAK", "1");
        }
        runner.set("TMPDIR", runner.scratch.path().to_owned());
        runner.set("BALSA_SKIPS", skips_file());
        runner.set("BALSA_TEST_LOGS", logs_dir());
        Ok(runner)
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.push((name.into(), value.into()));
    }

    /// Builds the tests and the programs that they run, and then removes what an earlier run left.
    fn build(&mut self, tier: Tier) -> Result<()> {
        let mut build = cargo(&self.setup);
        build.arg("build").args(TARGETS);
        build_cache::guarded(&target_dir().join("debug"), || step("the test build", MINUTES, &mut build))?;
        let mut programs = target_dir().join("debug");
        if matches!(tier, Tier::Long | Tier::Soak) {
            self.set(older_versions::VARIABLE, older_versions::previous(&self.setup)?);
            if tier == Tier::Soak {
                self.set("BALSA_KUBERNETES", crate::compare::kubernetes()?);
                self.set("BALSA_ETCD", crate::etcd::for_kubernetes()?);
            }
            build_binaries(&self.setup, &RELEASE_PROGRAMS)?;
            programs = target_dir().join("release");
        }
        self.set("BALSA_BINARY", programs.join("balsa"));
        self.set("BALSA_SIM", programs.join("sim"));

        self.scratch.sweep()?;
        if logs_dir().exists() {
            std::fs::remove_dir_all(logs_dir())?;
        }
        Ok(std::fs::write(skips_file(), "")?)
    }

    fn test(&self, flags: &Flags) -> Result<()> {
        if !flags.filter.is_empty() {
            return self.run(&tiers::any(), &flags.filter);
        }
        match flags.tier {
            Tier::Long => self.run(&tiers::long(), &[]),
            Tier::Soak => self.run(&tiers::any(), &[]),
            Tier::Quick | Tier::Gate => {
                let has_clusters = flags.tier == Tier::Gate;
                self.run(&tiers::checks(has_clusters), &[])?;
                self.run(&tiers::logic(), &[])?;
                // nextest does not run documentation tests.
                let mut documentation = cargo(&self.setup);
                documentation.args(["test", "--doc", "--workspace", "--locked", "--quiet"]);
                step("documentation tests", "a minute", &mut documentation)?;
                if has_clusters {
                    self.run(&tiers::clusters(), &[])?;
                }
                Ok(())
            }
        }
    }

    fn run(&self, stage: &Stage, filter: &[String]) -> Result<()> {
        let mut command = Command::new(&self.nextest);
        self.setup.link_libraries(&mut command);
        command.args(["nextest", "run", "--profile", stage.profile]).args(TARGETS);
        if let Some(filterset) = &stage.filterset {
            command.args(["--filterset", filterset]);
        }
        command.args(filter).envs(self.variables.iter().cloned());
        step(stage.name, stage.takes, &mut command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_select_one_tier_and_pass_the_filter_on() {
        let flags = parse(&["--no-skips", "--long", "--", "ops::", "--quick"], Tier::Gate).unwrap();
        assert_eq!(flags, Flags { tier: Tier::Long, no_skips: true, filter: vec!["ops::".into(), "--quick".into()] });
        let error = |words: &[&str], tier| parse(words, tier).unwrap_err().to_string();
        assert!(error(&["--quick", "--long"], Tier::Gate).contains("only one of"));
        assert!(error(&["--long"], Tier::Soak).contains("only one of"));
        assert!(error(&["ops::"], Tier::Gate).contains("after `--`"));
    }
}
