//! Records a case on Kubernetes, and replays the recording on the cluster under test.

use crate::case::{Case, Part, Recording};
use crate::difference::{self, Difference};
use crate::ledger::{Entry, Ledger};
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
    pub(crate) accepted: Vec<&'a Entry>,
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
    for (i, (step, expected)) in case.steps.iter().zip(expected).enumerate() {
        let line = |difference: &Difference| format!("{} | {} | {}", case.about, step.about(), difference.text);
        let is_expected =
            |actual: &Value| difference::between(expected, actual).iter().all(|one| ledger.find(&line(one)).is_some());
        let actual = session.run(step, &is_expected).await?;
        outcome.n_steps += 1;
        let (n_findings, n_accepted) = (outcome.findings.len(), outcome.accepted.len());
        for difference in difference::between(expected, &actual) {
            let line = line(&difference);
            match ledger.find(&line) {
                Some(entry) => outcome.accepted.push(entry),
                None => outcome.findings.push(Finding { step: i, kind: format!("{scope} {}", difference.kind), line }),
            }
        }
        if outcome.accepted[n_accepted..].iter().any(|entry| entry.diverges) {
            outcome.findings.truncate(n_findings);
            break;
        }
        let is_success = |observation: &Value| observation["code"].as_u64() < Some(300);
        let has_diverged = step.has_effect() && is_success(expected) != is_success(&actual);
        if has_diverged || (case.part != Part::Api && !outcome.findings.is_empty()) {
            break;
        }
    }
    session.close().await?;
    Ok(outcome)
}
