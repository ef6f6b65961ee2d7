//! An object that a command plans to write, with the notes about it.

use objects::{Value, ValueExt};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Category {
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

/// What `--apply` does with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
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
pub enum Outcome {
    Created,
    Updated,
    Unchanged,
    /// The target has an object of this name that was not imported.
    Kept,
    Failed(String),
}

#[derive(Debug, Serialize)]
pub struct Entry {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub category: Category,
    pub notes: Vec<String>,
    /// The notes of the category `Limited`.
    #[serde(skip)]
    pub limits: Vec<String>,
    /// `None` without a target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<Action>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// `None` if nothing is created.
    #[serde(skip)]
    pub object: Option<Value>,
    /// The objects of the target that are deleted first.
    #[serde(skip)]
    pub replaces: Vec<Value>,
    /// It serves a webhook.
    #[serde(skip)]
    pub is_server: bool,
}

impl Entry {
    /// An entry for something that is not created.
    pub fn about(kind: &str, name: &str, category: Category, note: impl Into<String>) -> Entry {
        let (kind, name, notes) = (kind.into(), name.into(), vec![note.into()]);
        Entry { kind, name, category, notes, object: None, ..Entry::of(Value::Null) }
    }

    pub fn of(object: Value) -> Entry {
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

    pub fn note(&mut self, category: Category, note: impl Into<String>) {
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

    pub fn subject(&self) -> String {
        match self.namespace.as_str() {
            "" => format!("{} {}", self.kind, self.name),
            namespace => format!("{} {namespace}/{}", self.kind, self.name),
        }
    }
}
