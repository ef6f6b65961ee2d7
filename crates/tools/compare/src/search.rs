//! Runs generated cases until the time is over, and reports each kind of difference once.

use crate::case::{Case, Part, Recording};
use crate::check::{self, Finding};
use crate::coverage::{Coverage, Goal};
use crate::ledger::Ledger;
use crate::session::Cluster;
use crate::shrink;
use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The kubelet can hang on a pod that has lost its sandbox. More such cases mean that the reference is broken.
const SKIPPED_MAX: usize = 3;
const EXAMPLES_MAX: usize = 200;

/// Differences in the last step of a case, of kinds that no earlier report has.
struct Report {
    findings: Vec<Finding>,
    recording: Recording,
}

/// The differences that were accepted for one reason.
#[derive(Default)]
struct Accepted {
    n: usize,
    examples: BTreeSet<String>,
}

#[derive(Default)]
struct Tally {
    n_cases: usize,
    n_skipped: usize,
    n_steps: usize,
    /// Differences that a slower run did not repeat.
    races: Vec<String>,
    /// The kinds that are reported, or are being confirmed.
    kinds: BTreeSet<String>,
    accepted: BTreeMap<String, Accepted>,
    coverage: Coverage,
    reports: Vec<Report>,
}

pub(crate) struct Search<'a> {
    reference: &'a Cluster,
    subject: &'a Cluster,
    ledger: &'a Ledger,
    n_parallel: usize,
    tally: RefCell<Tally>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        reference: &'a Cluster,
        subject: &'a Cluster,
        ledger: &'a Ledger,
        n_parallel: usize,
    ) -> Search<'a> {
        Search { reference, subject, ledger, n_parallel, tally: RefCell::default() }
    }

    /// Starts no case after `duration`.
    pub(crate) async fn run(&self, cases: impl Iterator<Item = Case>, duration: Duration) -> Result<()> {
        let run = async |case: Case| {
            let seed = case.seed;
            self.run_case(case).await.with_context(|| format!("seed {seed}"))
        };
        stream::iter(cases)
            .take_until(tokio::time::sleep(duration))
            .map(Ok)
            .try_for_each_concurrent(self.n_parallel, run)
            .await
    }

    async fn run_case(&self, case: Case) -> Result<()> {
        let (part, seed) = (case.part, case.seed);
        let recording = match check::record(self.reference, case, false).await {
            Err(error) if part == Part::Pods && self.tally.borrow().n_skipped < SKIPPED_MAX => {
                self.tally.borrow_mut().n_skipped += 1;
                println!("Skipped: seed {seed} has no result on Kubernetes: {:.80}", error.to_string());
                return Ok(());
            }
            recorded => recorded?,
        };
        let outcome = check::replay(self.subject, &recording, self.ledger, false).await?;
        self.tally.borrow_mut().add(&recording, &outcome);
        for findings in outcome.findings.chunk_by(|a, b| a.step == b.step) {
            let new = self.tally.borrow_mut().claim(findings);
            if new.is_empty() {
                continue;
            }
            let (case, step) = (shrink::up_to(&recording.case, new[0].step), new[0].step);
            let report = if !case.part.settles() && case.steps.len() == 1 {
                // A single request races with nothing.
                Report {
                    findings: new.clone(),
                    recording: Recording { case, expected: vec![recording.expected[step].clone()] },
                }
            } else {
                self.repeat(&case, &new).await?
            };
            self.tally.borrow_mut().settle(&new, report);
        }
        Ok(())
    }

    /// Runs a case slowly, and returns those of `wanted` that occur again.
    async fn repeat(&self, case: &Case, wanted: &[Finding]) -> Result<Report> {
        let recording = check::record(self.reference, case.clone(), true).await?;
        let found = check::replay(self.subject, &recording, self.ledger, true).await?.findings;
        let again = |wanted: &Finding| found.iter().rfind(|one| one.kind == wanted.kind).cloned();
        Ok(Report { findings: wanted.iter().filter_map(again).collect(), recording })
    }

    /// Keeps what it has achieved when `duration` is over.
    pub(crate) async fn shrink(&self, duration: Duration) -> Result<()> {
        let mut reports = std::mem::take(&mut self.tally.borrow_mut().reports);
        let shrink = async |report: &mut Report| {
            let case = report.recording.case.clone();
            let still_differs = async |case: &Case| {
                let smaller = self.repeat(case, &report.findings).await?;
                let is_same = smaller.findings.len() == report.findings.len();
                if is_same {
                    *report = smaller;
                }
                Ok(is_same)
            };
            shrink::shrink(case, still_differs).await.map(drop)
        };
        let all = stream::iter(&mut reports).map(Ok).try_for_each_concurrent(self.n_parallel, shrink);
        let result = tokio::time::timeout(duration, all).await;
        self.tally.borrow_mut().reports = reports;
        result.unwrap_or(Ok(()))
    }

    /// Prints the cases and a summary, and returns the number of kinds.
    pub(crate) fn print(&self, goals: &BTreeSet<Goal>, shows_accepted: bool) -> Result<usize> {
        let tally = self.tally.borrow();
        for Report { findings, recording } in &tally.reports {
            findings.iter().for_each(|finding| println!("Differs: {}", describe(&recording.case, finding)));
            println!("{}", recording.to_text()?);
        }
        tally.races.iter().for_each(|line| println!("Not repeated: {line}"));
        for (reason, Accepted { n, examples }) in &tally.accepted {
            println!("Accepted {n} times: {reason}");
            if shows_accepted {
                examples.iter().for_each(|line| println!("  {line}"));
            }
        }
        tally.coverage.report(goals).iter().for_each(|line| println!("{line}"));
        let n_kinds = tally.reports.iter().map(|report| report.findings.len()).sum();
        let Tally { n_cases, n_steps, races, .. } = &*tally;
        println!("{n_cases} cases, {n_steps} steps, {n_kinds} kinds of difference, {} not repeated", races.len());
        Ok(n_kinds)
    }
}

pub(crate) fn describe(case: &Case, finding: &Finding) -> String {
    format!("seed {}: {}", case.seed, finding.line.replace(char::is_control, " "))
}

impl Tally {
    fn add(&mut self, recording: &Recording, outcome: &check::Outcome) {
        self.n_cases += 1;
        self.n_steps += outcome.n_steps;
        for (step, expected) in recording.case.steps.iter().zip(&recording.expected).take(outcome.n_steps) {
            self.coverage.add(step, expected);
        }
        for (entry, line) in &outcome.accepted {
            let accepted = self.accepted.entry(format!("{:?}: {}", entry.ground, entry.reason)).or_default();
            accepted.n += 1;
            if accepted.examples.len() < EXAMPLES_MAX {
                accepted.examples.insert(line.replace(char::is_control, " "));
            }
        }
    }

    /// Returns the findings of new kinds.
    fn claim(&mut self, findings: &[Finding]) -> Vec<Finding> {
        let mut new = Vec::new();
        for finding in findings {
            if self.kinds.insert(finding.kind.clone()) {
                new.push(finding.clone());
            }
        }
        new
    }

    /// Keeps the report, and releases the claimed kinds that it lacks.
    fn settle(&mut self, claimed: &[Finding], report: Report) {
        for finding in claimed.iter().filter(|finding| report.findings.iter().all(|one| one.kind != finding.kind)) {
            self.kinds.remove(&finding.kind);
            self.races.push(describe(&report.recording.case, finding));
        }
        if !report.findings.is_empty() {
            self.reports.push(report);
        }
    }
}
