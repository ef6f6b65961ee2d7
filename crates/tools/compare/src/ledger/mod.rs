//! The accepted differences, from `ledger.yaml`.

mod causes;

pub(crate) use causes::Evidence;

use crate::difference::{self, Difference};
use anyhow::{Context, Result};
use causes::Cause;
use regex::{Regex, RegexBuilder};
use serde::Deserialize;

/// The only grounds on which a difference is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Ground {
    Deliberate,
    Unsupported,
    /// Harmless input that an earlier release accepted.
    AcceptedEarlier,
    /// Kubernetes 1.36 differs from the reference.
    Version,
    Wording,
    /// Kubernetes responds with 500, and Balsa with a 4xx.
    ServerError,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    pub(crate) ground: Ground,
    /// A quotation from the manual's page of differences.
    pub(crate) reason: String,
    /// Searched in `CASE | STEP | DIFFERENCE`.
    matches: Vec<Pattern>,
    /// What must also be true of the step.
    cause: Option<Cause>,
    /// The other differences of the same step that follow from this one. Searched in `DIFFERENCE`.
    #[serde(default)]
    consequences: Vec<Pattern>,
    /// The clusters no longer have the same objects, so the later steps are not compared.
    #[serde(default)]
    pub(crate) diverges: bool,
}

/// A regular expression. A long one is written as a block, and its line breaks mean nothing.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Pattern(Regex);

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(text: String) -> Result<Pattern, regex::Error> {
        RegexBuilder::new(&text.replace('\n', "")).dot_matches_new_line(true).build().map(Pattern)
    }
}

/// A difference of a step, and the entry that accepts it.
pub(crate) struct Judged<'a> {
    pub(crate) difference: Difference,
    /// `CASE | STEP | DIFFERENCE`
    pub(crate) line: String,
    pub(crate) entry: Option<&'a Entry>,
}

#[derive(Default)]
pub(crate) struct Ledger(Vec<Entry>);

fn any_matches(patterns: &[Pattern], text: &str) -> bool {
    patterns.iter().any(|pattern| pattern.0.is_match(text))
}

impl Ledger {
    pub(crate) fn load() -> Result<Ledger> {
        Ok(Ledger(serde_saphyr::from_str(&crate::read_data("ledger.yaml")?).context("ledger.yaml")?))
    }

    /// All differences of a step.
    pub(crate) fn judge(&self, evidence: &Evidence) -> Vec<Judged<'_>> {
        let has_failed = [500, crate::session::NO_RESPONSE].iter().any(|code| evidence.actual["code"] == *code);
        let judge = |difference: Difference| {
            let line = format!("{} | {} | {}", evidence.case.about, evidence.step().about(), difference.text);
            let accepts = |entry: &&Entry| {
                any_matches(&entry.matches, &line) && entry.cause.is_none_or(|cause| cause.holds(evidence))
            };
            let entry = if has_failed { None } else { self.0.iter().find(accepts) };
            Judged { difference, line, entry }
        };
        let mut all = Vec::from_iter(difference::between(evidence.expected, evidence.actual).into_iter().map(judge));
        let matched = Vec::from_iter(all.iter().filter_map(|one| one.entry));
        for one in all.iter_mut().filter(|one| one.entry.is_none()) {
            one.entry = matched.iter().copied().find(|entry| any_matches(&entry.consequences, &one.difference.text));
        }
        all
    }
}

#[cfg(test)]
mod tests;
