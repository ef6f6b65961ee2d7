//! What a rule returns. A finding becomes a problem once it has lasted, unless a root cause absorbs it.

use objects::problem::{Affected, CLUSTER_NAMESPACE, ObjectName, Severity};
use objects::{Key, Timestamp, registry};

/// With the time that grouping and sending take, a message leaves within 30 s of a fault.
pub(crate) const HOLD_MS: i64 = 20_000;
pub(crate) const MINUTE_MS: i64 = 60_000;
pub(crate) const HOUR_MS: i64 = 60 * MINUTE_MS;
/// Leaves room for the topic, the namespace in a silence, and the suffix of a PastProblem.
const NAME_CHARS_MAX: usize = 140;

/// The first part of a problem's name. An object has at most one problem of each topic.
pub(crate) mod topic {
    pub(crate) const AUTOSCALER: &str = "autoscaler";
    pub(crate) const BACKUP: &str = "backup";
    pub(crate) const CERTIFICATE: &str = "certificate";
    pub(crate) const CLAIM: &str = "claim";
    pub(crate) const CLUSTER: &str = "cluster";
    pub(crate) const INGRESS: &str = "ingress";
    pub(crate) const MASTER: &str = "master";
    pub(crate) const MOVE: &str = "move";
    pub(crate) const NODE: &str = "node";
    pub(crate) const NODE_CONDITION: &str = "node-condition";
    pub(crate) const NODE_DISK: &str = "node-disk";
    pub(crate) const SERVICE: &str = "service";
    pub(crate) const TUNNEL: &str = "tunnel";
    pub(crate) const VOLUME_SPACE: &str = "volume-space";
}

/// When a finding can be a problem of its own.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Standing {
    /// Unless one of its roots exists.
    Independent,
    /// Never. It only adds its object to a root's list.
    OnlySymptom,
    /// Only with a symptom.
    OnlyRoot,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Finding {
    /// The key of its Problem.
    pub(crate) id: Key,
    pub(crate) object: ObjectName,
    pub(crate) severity: Severity,
    pub(crate) reason: &'static str,
    /// A namespace that suffers from a problem of the cluster sees only this text, so it names no tenant's object.
    pub(crate) summary: String,
    pub(crate) cause: String,
    pub(crate) remedy: String,
    pub(crate) hold_ms: i64,
    pub(crate) standing: Standing,
    /// The findings that would explain this one, the most likely first.
    pub(crate) roots: Vec<Key>,
    /// Whether it explains the findings that name it as a root.
    pub(crate) absorbs: bool,
    /// An operator has caused it. Until this time, it stays a notice whatever it affects.
    pub(crate) planned_until: Option<Timestamp>,
    pub(crate) affects: Vec<Affected>,
    /// The objects whose Events the problem keeps.
    pub(crate) evidence: Vec<Key>,
}

/// The result of examining one subject.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) findings: Vec<Finding>,
    /// The problems that could not be checked. They neither open nor close.
    pub(crate) unknown: Vec<Key>,
}

pub(crate) fn id(topic: &str, namespace: &str, name: &str) -> Key {
    let namespace = if namespace.is_empty() { CLUSTER_NAMESPACE } else { namespace };
    let name = if name.len() <= NAME_CHARS_MAX {
        format!("{topic}.{name}")
    } else {
        format!("{topic}.{name:.100}{:.32}", objects::volumes::digest(name))
    };
    Key::new(registry::PROBLEM, namespace, &name)
}

pub(crate) fn id_of(topic: &str, key: &Key) -> Key {
    id(topic, &key.namespace, &key.name)
}

/// The problem of an object whose topic is its kind, as with workloads.
pub(crate) fn id_by_kind(key: &Key) -> Key {
    id_of(registry::must(key.kind).singular, key)
}

pub(crate) fn topic_of(id: &Key) -> &str {
    id.name.split_once('.').map_or(id.name.as_str(), |(topic, _)| topic)
}

impl Finding {
    /// A warning whose summary is the object's name followed by `predicate`.
    pub(crate) fn new(topic: &str, object: ObjectName, reason: &'static str, predicate: &str) -> Finding {
        Finding {
            id: id(topic, &object.namespace, &object.name),
            summary: format!("{object} {predicate}"),
            object,
            severity: Severity::Warning,
            reason,
            cause: String::new(),
            remedy: String::new(),
            hold_ms: HOLD_MS,
            standing: Standing::Independent,
            roots: Vec::new(),
            absorbs: true,
            planned_until: None,
            affects: Vec::new(),
            evidence: Vec::new(),
        }
    }

    /// The same for an object of a built-in kind.
    pub(crate) fn about(topic: &str, key: &Key, reason: &'static str, predicate: &str) -> Finding {
        Finding { evidence: vec![key.clone()], ..Finding::new(topic, key.into(), reason, predicate) }
    }

    /// The same for a part of the cluster that is no object.
    pub(crate) fn of_cluster(part: &str, reason: &'static str, summary: &str) -> Finding {
        let object = ObjectName::new("Cluster", "", part);
        Finding { summary: summary.into(), ..Finding::new(topic::CLUSTER, object, reason, "") }
    }

    pub(crate) fn cause(self, cause: impl Into<String>) -> Finding {
        Finding { cause: cause.into(), ..self }
    }

    pub(crate) fn remedy(self, remedy: impl Into<String>) -> Finding {
        Finding { remedy: remedy.into(), ..self }
    }

    pub(crate) fn severity(self, severity: Severity) -> Finding {
        Finding { severity, ..self }
    }

    pub(crate) fn after_ms(self, hold_ms: i64) -> Finding {
        Finding { hold_ms, ..self }
    }

    pub(crate) fn explained_by(mut self, roots: impl IntoIterator<Item = Key>) -> Finding {
        self.roots.extend(roots);
        self
    }

    pub(crate) fn only_symptom_of(self, roots: impl IntoIterator<Item = Key>) -> Finding {
        Finding { standing: Standing::OnlySymptom, ..self.explained_by(roots) }
    }
}

impl Found {
    pub(crate) fn add(&mut self, findings: impl IntoIterator<Item = Finding>) {
        self.findings.extend(findings);
    }
}
