//! What an import does with each object, as data and as text.

use crate::data::Volume;
use crate::readiness::{self, Finding};
use crate::requirements::addresses::Addresses;
use objects::{Value, ValueExt};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Category {
    Unchanged,
    Translated,
    /// Imported, but not known to act as it did.
    Limited,
    Replaced,
    /// State that each cluster keeps for itself.
    Regenerated,
    /// Left out on purpose.
    Skipped,
    Unsupported,
    /// In the target, but no longer in the source.
    Leftover,
}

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

/// What `--apply` does with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    Create,
    Update,
    /// Deletes an earlier object first.
    Replace,
    /// The source has not changed since the last import.
    Keep,
    /// The target has an object of this name that was not imported.
    KeepOwn,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Outcome {
    Created,
    Updated,
    Unchanged,
    /// The target has an object of this name that was not imported.
    Kept,
    Failed(String),
}

#[derive(Debug, Serialize)]
pub(crate) struct Entry {
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) category: Category,
    pub(crate) notes: Vec<String>,
    /// The notes of the category `Limited`.
    #[serde(skip)]
    pub(crate) limits: Vec<String>,
    /// `None` without a target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) action: Option<Action>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<Outcome>,
    /// `None` if nothing is created.
    #[serde(skip)]
    pub(crate) object: Option<Value>,
    /// The objects of the target that are deleted first.
    #[serde(skip)]
    pub(crate) replaces: Vec<Value>,
    /// It serves a webhook.
    #[serde(skip)]
    pub(crate) is_server: bool,
}

impl Entry {
    /// An entry for something that is not created.
    pub(crate) fn about(kind: &str, name: &str, category: Category, note: impl Into<String>) -> Entry {
        let (kind, name, notes) = (kind.into(), name.into(), vec![note.into()]);
        Entry { kind, name, category, notes, object: None, ..Entry::of(Value::Null) }
    }

    pub(crate) fn of(object: Value) -> Entry {
        let [kind, namespace, name] =
            ["kind", "metadata.namespace", "metadata.name"].map(|path| object.text(path).into());
        let category = Category::Unchanged;
        Entry {
            kind,
            namespace,
            name,
            category,
            notes: Vec::new(),
            limits: Vec::new(),
            action: None,
            outcome: None,
            object: Some(object),
            replaces: Vec::new(),
            is_server: false,
        }
    }

    pub(crate) fn note(&mut self, category: Category, note: impl Into<String>) {
        self.category = self.category.max(category);
        let note = note.into();
        if !self.notes.iter().any(|earlier| earlier.contains(&note)) {
            self.limits.extend((category == Category::Limited).then(|| note.clone()));
            self.notes.push(note);
        }
        if self.category > Category::Limited {
            (self.object, self.action) = (None, None);
        }
    }

    pub(crate) fn subject(&self) -> String {
        match self.namespace.as_str() {
            "" => format!("{} {}", self.kind, self.name),
            namespace => format!("{} {namespace}/{}", self.kind, self.name),
        }
    }
}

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

/// Text from the source must not control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() || letter.is_whitespace() { ' ' } else { letter }).collect()
}

fn counts<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    words.for_each(|word| *counts.entry(word).or_default() += 1);
    printable(&counts.iter().map(|(word, n)| format!("{n} {word}")).collect::<Vec<_>>().join(", "))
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
