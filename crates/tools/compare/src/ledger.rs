//! The accepted differences, from `ledger.yaml`.

use anyhow::{Context, Result};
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
    /// Regular expressions, which are searched in `CASE | STEP | DIFFERENCE`.
    matches: Vec<String>,
    /// The other differences of the step, and of later steps, follow from this one.
    #[serde(default)]
    pub(crate) diverges: bool,
    #[serde(skip)]
    compiled: Vec<Regex>,
}

#[derive(Default)]
pub(crate) struct Ledger(Vec<Entry>);

impl Ledger {
    pub(crate) fn load() -> Result<Ledger> {
        let mut entries: Vec<Entry> =
            serde_saphyr::from_str(&crate::read_data("ledger.yaml")?).context("ledger.yaml")?;
        for entry in &mut entries {
            for pattern in &entry.matches {
                // A long pattern is written as a block, and its line breaks mean nothing.
                entry.compiled.push(RegexBuilder::new(&pattern.replace('\n', "")).dot_matches_new_line(true).build()?);
            }
        }
        Ok(Ledger(entries))
    }

    pub(crate) fn find(&self, line: &str) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.compiled.iter().any(|pattern| pattern.is_match(line)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_gives_each_reason() {
        let page = crate::read_data("../../../docs/reference/kubernetes-differences.md").unwrap();
        let page = Regex::new(r"\[([^\]]+)\]\([^)]*\)|\*\*").unwrap().replace_all(&page, "$1");
        let page = Vec::from_iter(page.split_whitespace()).join(" ");
        for entry in Ledger::load().unwrap().0 {
            assert!(page.contains(&entry.reason), "kubernetes-differences.md does not say: {}", entry.reason);
        }
    }

    #[test]
    fn no_entry_hides_an_ordinary_fault() {
        let ledger = Ledger::load().unwrap();
        for line in [
            "fields Deployment | create DeploymentSpec.replicas=0 | body.spec.replicas: 0 != absent",
            "fields Pod | create PodSpec.containers absent | code: 422 != 201 (spec.containers: Required value) ()",
            "fields Pod | create | code: 201 != 500 () (internal error)",
            "verbs ConfigMap | get | body.data.a: \"\" != absent",
            "Job | POST | state.Job.x.status.failed: 1 != 2",
        ] {
            assert_eq!(ledger.find(line).map(|entry| &entry.reason), None, "{line}");
        }
    }
}
