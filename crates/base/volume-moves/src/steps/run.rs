//! Runs a list of steps, and undoes what a failed or interrupted run has left.

use crate::steps::{Guard, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    Continue,
    /// The remaining steps are not needed.
    Finished,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// `None` if the journal has failed.
    pub step: Option<Step>,
    pub why: String,
}

/// The node. An operation without guards needs only `perform`.
pub trait Host: Send {
    /// Returns only after every process that the step has started for its work has exited.
    fn perform(&mut self, step: Step) -> impl Future<Output = Result<Flow, String>> + Send;

    /// Replaces the journal, durably. An empty list removes it.
    fn record(&mut self, _guards: &[Guard]) -> impl Future<Output = Result<(), String>> + Send {
        async { Err("this operation has no journal".into()) }
    }

    /// Ends the processes that an earlier run has left, waits for them to exit, and returns its journal.
    fn take_over(&mut self) -> impl Future<Output = Result<Vec<Guard>, String>> + Send {
        async { Err("this operation has no journal".into()) }
    }
}

fn of_journal(why: String) -> Failure {
    Failure { step: None, why }
}

/// Performs `steps`, and leaves no guard unless its undoing fails. Returns the failures of optional steps.
///
/// If an earlier run of the same job may have been interrupted, `recover` must have succeeded first.
pub async fn run(host: &mut impl Host, steps: &[Step]) -> Result<Vec<Failure>, Failure> {
    let mut held = None;
    let advanced = advance(host, steps, &mut held).await;
    let Some(held) = held else { return advanced };
    match (advanced, undo(host, held).await) {
        (advanced, Ok(())) => advanced,
        (Err(failure), Err(_)) => Err(failure),
        // The work is complete. The journal keeps the guard for `recover`.
        (Ok(warnings), Err(failure)) => Ok(warnings.into_iter().chain([failure]).collect()),
    }
}

/// Undoes what an earlier run has left.
pub async fn recover(host: &mut impl Host) -> Result<(), Failure> {
    let held = host.take_over().await.map_err(of_journal)?;
    undo(host, held).await
}

/// `held` stays `None` until the journal is used.
async fn advance(host: &mut impl Host, steps: &[Step], held: &mut Option<Vec<Guard>>) -> Result<Vec<Failure>, Failure> {
    let mut warnings = Vec::new();
    for &step in steps {
        if let Some(guard) = step.takes() {
            let held = held.get_or_insert_default();
            let with_guard = [&held[..], &[guard]].concat();
            host.record(&with_guard).await.map_err(of_journal)?;
            *held = with_guard;
        }
        match host.perform(step).await {
            Ok(Flow::Continue) => {}
            Ok(Flow::Finished) => break,
            Err(why) if step.is_optional() => warnings.push(Failure { step: Some(step), why }),
            Err(why) => return Err(Failure { step: Some(step), why }),
        }
        // The journal can keep the guard for now, because undoing it twice is harmless.
        if let Some(held) = held {
            held.retain(|guard| !step.undoes(*guard));
        }
    }
    Ok(warnings)
}

/// Undoes the guards, the newest first. One that fails stays in the journal, and does not keep the others.
async fn undo(host: &mut impl Host, held: Vec<Guard>) -> Result<(), Failure> {
    let (mut kept, mut first_failure) = (Vec::new(), None);
    for guard in held.into_iter().rev() {
        let step = guard.undone_by();
        if let Err(why) = host.perform(step).await {
            kept.insert(0, guard);
            first_failure.get_or_insert(Failure { step: Some(step), why });
        }
    }
    let recorded = host.record(&kept).await.map_err(of_journal);
    first_failure.map_or(recorded, Err)
}
