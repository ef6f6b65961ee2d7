//! What an import does with each object, as data and as text.

use objects::{Value, ValueExt};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Category {
    Unchanged,
    Translated,
    /// Imported, but a part of it has no effect.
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
    (Category::Limited, "Imported, with unsupported parts"),
    (Category::Unsupported, "Unsupported"),
    (Category::Leftover, "Left in the target by an earlier import"),
];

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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<Outcome>,
    /// `None` if nothing is created.
    #[serde(skip)]
    pub(crate) object: Option<Value>,
}

impl Entry {
    /// An entry for something that is not created.
    pub(crate) fn about(kind: &str, name: &str, category: Category, note: impl Into<String>) -> Entry {
        let (kind, name, notes) = (kind.into(), name.into(), vec![note.into()]);
        Entry { kind, namespace: String::new(), name, category, notes, outcome: None, object: None }
    }

    pub(crate) fn of(object: Value) -> Entry {
        let [kind, namespace, name] =
            ["kind", "metadata.namespace", "metadata.name"].map(|path| object.text(path).into());
        let category = Category::Unchanged;
        Entry { kind, namespace, name, category, notes: Vec::new(), outcome: None, object: Some(object) }
    }

    pub(crate) fn note(&mut self, category: Category, note: impl Into<String>) {
        self.category = self.category.max(category);
        self.notes.push(note.into());
        if self.category > Category::Limited {
            self.object = None;
        }
    }

    fn subject(&self) -> String {
        match self.namespace.as_str() {
            "" => format!("{} {}", self.kind, self.name),
            namespace => format!("{} {namespace}/{}", self.kind, self.name),
        }
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub(crate) entries: Vec<Entry>,
    /// One line for each volume whose contents stay behind.
    pub(crate) data_not_copied: Vec<String>,
    /// The namespace of a Compose project, all of whose imported objects the report should contain.
    #[serde(skip)]
    pub(crate) project_namespace: Option<String>,
}

/// Text from the source must not control the terminal.
fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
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
        for (category, heading) in HEADINGS {
            let entries: Vec<&Entry> = self.entries.iter().filter(|entry| entry.category == category).collect();
            if entries.is_empty() {
                continue;
            }
            line(0, &format!("{heading} ({})", entries.len()));
            if category == Category::Regenerated {
                line(2, &counts(entries.iter().map(|entry| entry.kind.as_str())));
            } else if category == Category::Replaced {
                let mut by_feature: BTreeMap<String, Vec<&str>> = BTreeMap::new();
                entries
                    .iter()
                    .for_each(|entry| by_feature.entry(entry.notes.join("; ")).or_default().push(&entry.kind));
                by_feature
                    .iter()
                    .for_each(|(note, kinds)| line(2, &format!("{note} ({})", counts(kinds.iter().copied()))));
            } else {
                for entry in entries {
                    line(2, &entry.subject());
                    entry.notes.iter().for_each(|note| line(6, note));
                }
            }
            line(0, "");
        }
        if !self.data_not_copied.is_empty() {
            line(0, &format!("Data that is NOT copied ({})", self.data_not_copied.len()));
            self.data_not_copied.iter().for_each(|volume| line(2, volume));
        }
        text.trim_end().into()
    }

    /// The result of `--apply`.
    pub(crate) fn outcomes(&self) -> String {
        let mut text = String::from("\n");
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
