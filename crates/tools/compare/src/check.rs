//! Records a case on Kubernetes, and replays the recording on the cluster under test.

use crate::case::{Case, Part, Recording};
use crate::ledger::{Entry, Evidence, Judged, Ledger};
use crate::session::{Cluster, Session};
use anyhow::Result;
use objects::Value;

#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// The index of the step.
    pub(crate) step: usize,
    pub(crate) kind: String,
    /// `CASE | STEP | DIFFERENCE`
    pub(crate) line: String,
}

#[derive(Default)]
pub(crate) struct Outcome<'a> {
    /// The steps that were compared. A replay stops when the two clusters no longer have the same objects.
    pub(crate) n_steps: usize,
    pub(crate) findings: Vec<Finding>,
    /// Each with its line.
    pub(crate) accepted: Vec<(&'a Entry, String)>,
}

pub(crate) async fn record(cluster: &Cluster, case: Case, is_slow: bool) -> Result<Recording> {
    let mut session = Session::open(cluster, &case, is_slow).await?;
    let mut expected = Vec::new();
    for step in &case.steps {
        expected.push(session.run(step, &|_| true).await?);
    }
    session.close().await?;
    Ok(Recording { case, expected })
}

pub(crate) async fn replay<'a>(
    cluster: &Cluster,
    recording: &Recording,
    ledger: &'a Ledger,
    is_slow: bool,
) -> Result<Outcome<'a>> {
    let Recording { case, expected } = recording;
    let mut session = Session::open(cluster, case, is_slow).await?;
    let mut outcome = Outcome::default();
    // Controllers have causes of their own for the same symptom.
    let scope = if case.part == Part::Controllers { case.about.as_str() } else { "" };
    let mut earlier = Vec::new();
    for (i, (step, expected)) in case.steps.iter().zip(expected).enumerate() {
        let judge = |actual: &Value| ledger.judge(&Evidence { case, earlier: &earlier, expected, actual });
        let actual = session.run(step, &|actual| judge(actual).iter().all(|one| one.entry.is_some())).await?;
        outcome.n_steps += 1;
        let judged = judge(&actual);
        let entry_diverges = judged.iter().any(|one| one.entry.is_some_and(|entry| entry.diverges));
        for Judged { difference, line, entry } in judged {
            match entry {
                Some(entry) => outcome.accepted.push((entry, line)),
                None => outcome.findings.push(Finding { step: i, kind: format!("{scope} {}", difference.kind), line }),
            }
        }
        let is_success = |observation: &Value| observation["code"].as_u64() < Some(300);
        let has_diverged = step.has_effect() && is_success(expected) != is_success(&actual);
        if has_diverged || entry_diverges || (case.part.settles() && !outcome.findings.is_empty()) {
            break;
        }
        earlier.push(actual);
    }
    session.close().await?;
    Ok(outcome)
}
