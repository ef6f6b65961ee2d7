//! What is wrong in a cluster, and why. Pure.
//!
//! `rules` examine one subject at a time, and return findings. `Model` keeps them current. `grouping` lets each root cause
//! absorb its symptoms, and `writes` opens and closes the stored problems. `notifications` turns those into messages.
//! docs/internals/problems.md has the reasons.

pub mod certificates;
mod events;
mod facts;
mod finding;
mod grouping;
pub mod history;
mod model;
pub mod notifications;
pub mod outage;
pub mod pod;
mod rules;
pub mod silences;
mod subjects;
#[cfg(test)]
mod tests;
mod writes;

pub use facts::{Facts, Master, Registry, StateBackups};
pub use model::Model;
pub use rules::gateways::unmet_condition;

use objects::Record;
use objects::problem::Problem;
use std::sync::Arc;

/// The contents of a Problem or PastProblem, decoded once.
pub fn stored(record: &Record) -> Arc<Problem> {
    record.derived(|| record.decode::<Problem>().unwrap_or_default())
}

/// Text of any origin as one line of limited length.
fn one_line(text: &str, n_chars_max: usize) -> String {
    let mut letters = text.trim().chars().map(|letter| if letter.is_control() { ' ' } else { letter });
    let line = String::from_iter(letters.by_ref().take(n_chars_max));
    if letters.next().is_some() { line + "..." } else { line }
}
