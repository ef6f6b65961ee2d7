//! What an import does with each object, as data and as text.

use crate::readiness::{self, Finding};
use crate::requirements::addresses::Addresses;
use anyhow::{Result, ensure};
use cli_support::text::printable;
use inventory::entry::{Action, Category, Entry, Outcome};
use inventory::volume::Volume;
use objects::Value;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

const HEADINGS: [(Category, &str); 8] = [
    (Category::Unchanged, "Runs unchanged"),
    (Category::Translated, "Translated"),
    (Category::Replaced, "Replaced by a built-in feature"),
    (Category::Regenerated, "Not copied, because the cluster creates its own"),
    (Category::Skipped, "Skipped"),
    (Category::Limited, "Imported, but needs attention"),
    (Category::Unsupported, "Unsupported"),
    (Category::Leftover, "Left in the target by an earlier import"),
];

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// The address of the Balsa cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<String>,
    pub(crate) entries: Vec<Entry>,
    /// One line for each volume whose contents stay behind.
    pub(crate) data_not_copied: Vec<String>,
    /// Lines for a POSIX shell.
    pub(crate) copy_commands: Vec<String>,
    /// What does not work after `--apply`. `None` if that was not checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) findings: Option<Vec<Finding>>,
    /// The namespaces whose new workloads wait for their data, even without `--stopped`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) held_namespaces: BTreeSet<String>,
    #[serde(skip)]
    pub(crate) volumes: Vec<Volume>,
    #[serde(skip)]
    pub(crate) addresses: Addresses,
    /// The workloads of the ingress controllers that the proxy replaces.
    #[serde(skip)]
    pub(crate) controller_pods: Vec<Value>,
    /// The namespace of a Compose project, all of whose imported objects the report should contain.
    #[serde(skip)]
    pub(crate) project_namespace: Option<String>,
}

fn counts<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    words.for_each(|word| *counts.entry(word).or_default() += 1);
    printable(&counts.iter().map(|(word, n)| format!("{n} {word}")).collect::<Vec<_>>().join(", "))
}

impl From<compose::Translation> for Report {
    fn from(translation: compose::Translation) -> Report {
        let compose::Translation { namespace, entries, volumes, data_not_copied } = translation;
        Report { entries, volumes, data_not_copied, project_namespace: Some(namespace), ..Report::default() }
    }
}

impl Report {
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        let mut line = |indent: usize, content: &str| _ = writeln!(text, "{:indent$}{}", "", printable(content));
        if let Some(address) = &self.target {
            line(0, &format!("Target: the Balsa cluster at {address}"));
            line(0, "");
        }
        for (category, heading) in HEADINGS {
            let entries: Vec<&Entry> = self.entries.iter().filter(|entry| entry.category == category).collect();
            if entries.is_empty() {
                continue;
            }
            line(0, &format!("{heading} ({})", entries.len()));
            if matches!(category, Category::Regenerated | Category::Replaced) {
                let mut by_note: BTreeMap<String, Vec<String>> = BTreeMap::new();
                entries
                    .iter()
                    .for_each(|entry| by_note.entry(entry.notes.join("; ")).or_default().push(entry.subject()));
                for (note, subjects) in by_note {
                    line(2, &note);
                    subjects.chunks(3).for_each(|some| line(6, &some.join(", ")));
                }
            } else {
                for entry in entries {
                    let action = match entry.action {
                        None => "",
                        Some(Action::Create) => " (create)",
                        Some(Action::Update) => " (update)",
                        Some(Action::Replace) => " (replace)",
                        Some(Action::Keep | Action::KeepOwn) => " (keep)",
                    };
                    line(2, &(entry.subject() + action));
                    entry.notes.iter().for_each(|note| line(6, note));
                }
            }
            line(0, "");
        }
        if !self.data_not_copied.is_empty() {
            line(0, &format!("Data that is NOT copied ({})", self.data_not_copied.len()));
            self.data_not_copied.iter().for_each(|volume| line(2, volume));
        }
        if !self.copy_commands.is_empty() {
            line(0, "");
            line(0, "To move the data, import with --apply --stopped, stop the application in the source, and run:");
            for (n, command) in (1..).zip(&self.copy_commands) {
                line(2, &format!("{command}{}", if n < self.copy_commands.len() { " &&" } else { "" }));
            }
        }
        text.trim_end().into()
    }

    /// Fails unless `--apply` has imported everything, and all of it works or was held on request.
    pub(crate) fn verdict(&self, is_stopped: bool) -> Result<()> {
        let n_failed = self.entries.iter().filter(|entry| matches!(entry.outcome, Some(Outcome::Failed(_)))).count();
        ensure!(n_failed == 0, "{n_failed} objects were not imported; correct the causes and run the command again");
        ensure!(
            self.held_namespaces.is_empty(),
            "the new workloads of {} are held, because data is still in the source. Run the copy commands above, \
             or only `balsa start` to start on empty volumes",
            printable(&Vec::from_iter(self.held_namespaces.iter().map(String::as_str)).join(", "))
        );
        let n_left_out = self.entries.iter().filter(|entry| entry.category == Category::Unsupported).count();
        ensure!(
            n_left_out == 0,
            "the import has left out {n_left_out} of the entries; see \"Unsupported\" in the report"
        );
        let findings = self.findings.as_deref().unwrap_or_default();
        ensure!(
            is_stopped || findings.iter().all(|finding| !finding.is_held),
            "workloads are still held; run `balsa start`"
        );
        readiness::verdict(findings)
    }

    /// The result of `--apply`.
    pub(crate) fn outcomes(&self) -> String {
        let mut text = String::from("\n");
        let has_failed = self.entries.iter().any(|entry| matches!(entry.outcome, Some(Outcome::Failed(_))));
        if let Some(findings) = &self.findings
            && !(findings.is_empty() && has_failed)
        {
            text += &(readiness::text(findings) + "\n");
        }
        let mut words = Vec::new();
        for entry in &self.entries {
            words.push(match &entry.outcome {
                None => continue,
                Some(Outcome::Created) => "created",
                Some(Outcome::Updated) => "updated",
                Some(Outcome::Unchanged) => "unchanged",
                Some(Outcome::Kept) => "kept",
                Some(Outcome::Failed(why)) => {
                    text += &(printable(&format!("Failed: {}: {why}", entry.subject())) + "\n");
                    "failed"
                }
            });
        }
        format!("{text}Objects: {}", if words.is_empty() { "none".into() } else { counts(words.into_iter()) })
    }
}
