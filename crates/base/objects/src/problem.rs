//! The kinds Problem and PastProblem: what is wrong in a cluster, and what was. Only masters write them.

use crate::{Key, Timestamp, Value, json, registry};
use serde::{Deserialize, Serialize};
use std::fmt;

pub const GROUP: &str = "balsa.dev";
/// The namespace of the problems of the cluster itself.
pub const CLUSTER_NAMESPACE: &str = "kube-system";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// It is listed, and never sent.
    #[default]
    Notice,
    Warning,
    Critical,
}

/// An object, or a part of the cluster such as a master.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ObjectName {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub kind: String,
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Affected {
    pub object: ObjectName,
    /// The symptom.
    pub reason: String,
}

/// The copy of an Event, which outlives it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptEvent {
    pub time: Time,
    pub object: ObjectName,
    pub reason: String,
    pub message: String,
}

/// A time that is written in RFC 3339 form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Time(pub Timestamp);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub creation_timestamp: Time,
}

/// `kinds::problem` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Problem {
    pub metadata: Metadata,
    pub severity: Severity,
    pub reason: String,
    pub object: ObjectName,
    pub summary: String,
    pub cause: String,
    pub remedy: String,
    pub since: Time,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silenced_until: Option<Time>,
    pub affected: Vec<Affected>,
    pub affected_count: usize,
    pub events: Vec<KeptEvent>,
    /// This is a namespace's copy of the problem of the same name in `CLUSTER_NAMESPACE`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    pub announcement: u64,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Notice => "Notice",
            Severity::Warning => "Warning",
            Severity::Critical => "Critical",
        }
    }
}

impl ObjectName {
    pub fn new(kind: &str, namespace: &str, name: &str) -> ObjectName {
        ObjectName { namespace: namespace.into(), kind: kind.into(), name: name.into() }
    }
}

/// For a built-in kind.
impl From<&Key> for ObjectName {
    fn from(key: &Key) -> ObjectName {
        ObjectName::new(registry::must(key.kind).kind, &key.namespace, &key.name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

impl From<Time> for String {
    fn from(time: Time) -> String {
        time.0.rfc3339()
    }
}

impl TryFrom<String> for Time {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Time, &'static str> {
        Timestamp::parse(&text).map(Time).ok_or("must be a time in RFC 3339 form")
    }
}

impl Problem {
    /// `NAMESPACE/NAME`, as the commands accept it.
    pub fn id(&self) -> String {
        format!("{}/{}", self.metadata.namespace, self.open_name())
    }

    /// The name that it has while it is open. A PastProblem appends a dot and a part of its UID.
    pub fn open_name(&self) -> &str {
        let name = self.metadata.name.as_str();
        if self.ended.is_some() { name.rsplit_once('.').map_or(name, |(open, _)| open) } else { name }
    }

    /// As the API serves it.
    pub fn to_object(&self) -> Value {
        let kind = registry::must(if self.ended.is_some() { registry::PAST_PROBLEM } else { registry::PROBLEM });
        let mut object = json!(self);
        crate::views::Object::edit(&mut object).api_version().set(kind.api_version());
        crate::views::Object::edit(&mut object).kind().set(kind.kind);
        object
    }

    /// The names of the first affected objects, for people. Empty if there are none.
    pub fn affected_text(&self, n_max: usize) -> String {
        let names = Vec::from_iter(self.affected.iter().take(n_max).map(|one| one.object.to_string()));
        match self.affected_count.saturating_sub(names.len()) {
            0 => names.join(", "),
            n_more => format!("{}, and {n_more} more", names.join(", ")),
        }
    }

    /// Whether this problem is about the object, or lists it as affected.
    pub fn concerns(&self, object: &ObjectName) -> bool {
        self.object == *object || self.affected.iter().any(|one| one.object == *object)
    }
}

/// Open problems before ended ones, then by severity, and then the newest first.
pub fn sort(problems: &mut [Problem]) {
    problems.sort_by_key(|one| std::cmp::Reverse((one.ended.is_none(), one.ended, one.severity, one.since)));
}
