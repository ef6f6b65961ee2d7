//! `balsa-compare`: runs seeded cases against Balsa and against Kubernetes, and reports where they differ.

#![recursion_limit = "256"]

mod admission;
mod api;
mod case;
mod check;
mod clusters;
mod controllers;
mod coverage;
mod difference;
mod ledger;
mod mask;
mod pods;
mod random;
mod search;
mod session;
mod shrink;

use anyhow::{Context, Result, bail, ensure};
use case::{Case, Part, Recording};
use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use ledger::Ledger;
use reference::control_plane::Programs;
use reference::process::{Folder, stop_signal};
use search::Search;
use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Run seeded cases against Balsa and Kubernetes. Print each new kind of difference as a case, and fail if there is one.
#[derive(Parser)]
#[command(name = "cargo xtask compare")]
struct Options {
    /// The part to compare. `pods` needs root.
    part: Part,
    /// The first seed. Defaults to one from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// Start no case after this time.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Try at most this many seeds.
    #[arg(long, default_value_t = 1_000_000)]
    seeds: u64,
    /// Run only the cases whose description matches, such as `custom` or `StatefulSet`.
    #[arg(long, value_name = "REGEX")]
    only: Option<regex::Regex>,
    /// The time for shrinking the cases that differ.
    #[arg(long, default_value_t = 180)]
    shrink_seconds: u64,
    /// Number of cases that run at once.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..))]
    parallel: u8,
    /// Print examples of the differences that the ledger accepts.
    #[arg(long)]
    show_accepted: bool,
    /// Compare Kubernetes with itself, without the ledger.
    #[arg(long, group = "mode")]
    itself: bool,
    /// Take the cases from this file instead of from seeds.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "seeds"])]
    cases: Option<PathBuf>,
    /// Run the cases only on Kubernetes, and print them with its results.
    #[arg(long, group = "mode")]
    record: bool,
    /// Run the cases of `--cases` only on Balsa, and compare with their recorded results.
    #[arg(long, group = "mode", requires = "cases")]
    replay: bool,
    /// The `balsa` binary.
    #[arg(long, env = "BALSA_BINARY")]
    balsa: PathBuf,
    #[command(flatten)]
    programs: Programs,
    /// The directory of a run that is already in private namespaces.
    #[arg(long, hide = true)]
    inside: Option<PathBuf>,
}

/// Reads a file of this crate, so that a change to it needs no build.
fn read_data(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Options::parse();
    pki::tls::install_provider();
    // Dropping the run stops its clusters.
    tokio::select! {
        biased;
        stopped = stop_signal() => stopped.and_then(|()| bail!("interrupted")),
        result = run(&options) => result,
    }
}

async fn run(options: &Options) -> Result<()> {
    if let Some(dir) = &options.inside {
        return compare(options, dir).await;
    }
    let path = std::env::temp_dir().join(format!("compare-{}", std::process::id()));
    // It will hold keys, and is removed with all that it contains, so it must be new.
    DirBuilder::new().mode(0o700).create(&path).with_context(|| format!("creating {}", path.display()))?;
    let dir = Folder::create(path)?;
    if options.replay {
        return replay(options, &dir.0).await;
    }
    if options.part != Part::Pods {
        return compare(options, &dir.0).await;
    }
    let status = reference::node::isolated(&dir.0, |command| Ok(command.status()?))?;
    ensure!(status.success(), "the comparison failed");
    Ok(())
}

impl Options {
    fn selects(&self, case: &Case) -> bool {
        case.part == self.part && self.only.as_ref().is_none_or(|only| only.is_match(&case.about))
    }

    fn recordings(&self) -> Result<Vec<Recording>> {
        let Some(path) = &self.cases else { return Ok(Vec::new()) };
        let read = || Recording::parse_all(&std::fs::read_to_string(path)?);
        let mut recordings = read().with_context(|| format!("reading {}", path.display()))?;
        recordings.retain(|recording| self.selects(&recording.case));
        ensure!(!recordings.is_empty(), "{} has no case of this part that --only selects", path.display());
        Ok(recordings)
    }
}

async fn compare(options: &Options, dir: &Path) -> Result<()> {
    let recordings = options.recordings()?;
    let ledger = if options.itself { Ledger::default() } else { Ledger::load()? };
    let kubernetes = clusters::kubernetes(options.part, &options.programs, &options.balsa, dir).await?;
    let reference = &kubernetes.cluster;

    let first = options.seed.unwrap_or(session::now().0 as u64 * 100);
    let seeds = first..first.saturating_add(options.seeds);
    let (goals, cases): (_, Box<dyn Iterator<Item = Case>>) = match options.part {
        _ if options.cases.is_some() => (BTreeSet::new(), Box::new(recordings.into_iter().map(|one| one.case))),
        Part::Api => {
            let generator = api::Generator::load(&reference.client).await?;
            (generator.goals(), Box::new(seeds.map(move |seed| generator.case(seed))))
        }
        Part::Admission => {
            let generator = api::admission::Generator::load()?;
            (generator.goals(), Box::new(seeds.map(move |seed| generator.case(seed))))
        }
        Part::Controllers => (BTreeSet::new(), Box::new(seeds.map(controllers::case))),
        Part::Pods => (pods::goals(), Box::new(seeds.map(pods::case))),
    };
    let cases = cases.filter(|case| options.selects(case));
    let duration = Duration::from_secs(options.seconds);
    if options.record {
        let cases = stream::iter(cases).take_until(Box::pin(tokio::time::sleep(duration)));
        let mut recordings =
            cases.map(|case| check::record(reference, case, !options.part.settles())).buffered(options.parallel.into());
        while let Some(recording) = recordings.try_next().await? {
            print!("{}", recording.to_text()?);
        }
        return Ok(());
    }

    let balsa = if options.itself { None } else { Some(clusters::balsa(options.part, &options.balsa, dir).await?) };
    let subject = balsa.as_ref().map_or(reference, |balsa| &balsa.cluster);
    if options.cases.is_none() {
        println!("The first seed is {first}. To repeat one: --seed SEED --seeds 1");
    }
    let search = Search::new(reference, subject, &ledger, options.parallel.into());
    let searched = search.run(cases, duration).await;
    let shrunk = search.shrink(Duration::from_secs(options.shrink_seconds)).await;
    let n_kinds = search.print(&goals, options.show_accepted)?;
    searched.and(shrunk)?;
    ensure!(n_kinds == 0, "found {n_kinds} kinds of difference");
    Ok(())
}

async fn replay(options: &Options, dir: &Path) -> Result<()> {
    let (recordings, ledger) = (options.recordings()?, Ledger::load()?);
    let balsa = clusters::balsa(options.part, &options.balsa, dir).await?;
    let differs = async |recording: &Recording| {
        let mut findings = check::replay(&balsa.cluster, recording, &ledger, false).await?.findings;
        if !findings.is_empty() {
            findings = check::replay(&balsa.cluster, recording, &ledger, true).await?.findings;
        }
        findings.iter().for_each(|finding| println!("Differs: {}", search::describe(&recording.case, finding)));
        anyhow::Ok(!findings.is_empty())
    };
    let results: Vec<bool> =
        stream::iter(&recordings).map(differs).buffer_unordered(options.parallel.into()).try_collect().await?;
    let n_differing = results.into_iter().filter(|differs| *differs).count();
    ensure!(n_differing == 0, "{n_differing} of {} cases differ", recordings.len());
    println!("{} cases agree", recordings.len());
    Ok(())
}
