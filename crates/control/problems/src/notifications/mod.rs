//! Messages about problems. A receiver is a Secret in `kube-system`, and a ConfigMap of the same name records what it has got.

mod formats;
mod pacing;
mod receiver;
#[cfg(test)]
mod tests;

pub use formats::request;
pub use pacing::Pacer;
pub use receiver::{Format, Receiver, keys};

use crate::{history, stored};
use objects::problem::{CLUSTER_NAMESPACE, Problem, Severity};
use objects::views::ConfigMap;
use objects::{Key, Record, Timestamp, json, record, registry};
use serde::{Deserialize, Serialize};
use state::{Op, View};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The name of a receiver's Secret is this and the receiver's name.
pub const PREFIX: &str = "balsa-notify-";
/// The key in a receiver's ConfigMap.
pub const PROGRESS: &str = "progress.json";
pub const RECEIVERS_MAX: usize = 16;

/// What a receiver has got. A new leader continues from here.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    /// See `identity`.
    pub receiver: String,
    /// The highest `announcement` of an open problem that was sent.
    pub announcement: u64,
    /// The highest revision of a PastProblem that was sent.
    pub past_revision: u64,
    /// Why the last attempt has failed. It does not contain the URL.
    pub error: String,
}

#[derive(Clone, Debug, Default)]
pub struct Message {
    /// New problems, and those that have become more severe.
    pub opened: Vec<Arc<Problem>>,
    pub ended: Vec<Arc<Problem>>,
    pub is_test: bool,
    /// The receiver may have rejected the last attempt for its size.
    pub is_brief: bool,
}

pub fn secrets(view: &View) -> impl Iterator<Item = &Arc<Record>> {
    let key = |name: &str| Key::new(registry::SECRET, CLUSTER_NAMESPACE, name);
    // The dot follows the hyphen in ASCII.
    view.range(key(PREFIX)..key("balsa-notify.")).take(RECEIVERS_MAX)
}

pub fn name_of(secret: &Key) -> &str {
    secret.name.strip_prefix(PREFIX).unwrap_or(&secret.name)
}

/// Any change of its Secret makes a new receiver. A digest of the URL would let readers check their guesses of it.
pub fn identity(secret: &Record) -> String {
    format!("{}/{}", secret.header.uid, secret.header.revision.0)
}

fn progress_key(secret: &Record) -> Key {
    Key::new(registry::CONFIG_MAP, CLUSTER_NAMESPACE, &secret.key.name)
}

fn is_audible(problem: &Problem) -> bool {
    problem.announcement > 0 && problem.silenced_until.is_none() && problem.severity > Severity::Notice
}

/// The open problems that have been announced, and are not silenced.
pub fn firing(view: &View) -> Vec<Arc<Problem>> {
    view.list(registry::PROBLEM, "", None).map(|record| stored(record)).filter(|one| is_audible(one)).collect()
}

/// The message for Alertmanager, which needs all open alerts repeated. `earlier` are those that it got last.
///
/// It identifies an alert by its labels, so a problem whose reason or severity has changed must end its earlier alert.
pub fn as_alerts(news: &Message, earlier: &[Arc<Problem>], view: &View, now: Timestamp) -> Message {
    let opened = firing(view);
    let labels = |one: &Arc<Problem>| (one.metadata.uid.clone(), one.reason.clone(), one.severity);
    let current = BTreeSet::from_iter(opened.iter().chain(&news.ended).map(labels));
    let replaced = earlier.iter().filter(|one| !current.contains(&labels(one)));
    let replaced = replaced.map(|one| Arc::new(history::past(one, &one.metadata.namespace, now)));
    Message { opened, ended: news.ended.iter().cloned().chain(replaced).collect(), ..Message::default() }
}

impl Progress {
    /// A new receiver gets the open problems, and none that has ended before it existed.
    pub fn of(secret: &Record, view: &View) -> Progress {
        let text = view.get(&progress_key(secret)).and_then(|record| record.view::<ConfigMap>().data().get(PROGRESS));
        let stored = text.and_then(|text| serde_json::from_str::<Progress>(text).ok());
        stored.filter(|stored| stored.receiver == identity(secret)).unwrap_or_else(|| Progress {
            receiver: identity(secret),
            past_revision: secret.header.revision.0,
            ..Progress::default()
        })
    }

    /// What is left to send, and the progress once it is sent.
    pub fn pending(&self, view: &View) -> (Message, Progress) {
        let mut message = Message::default();
        let mut after = Progress { error: String::new(), ..self.clone() };
        for problem in view.list(registry::PROBLEM, "", None).map(|record| stored(record)) {
            if problem.announcement > self.announcement && is_audible(&problem) {
                after.announcement = after.announcement.max(problem.announcement);
                message.opened.push(problem);
            }
        }
        for record in view.list(registry::PAST_PROBLEM, "", None) {
            if record.header.revision.0 > self.past_revision && stored(record).announcement > 0 {
                after.past_revision = after.past_revision.max(record.header.revision.0);
                message.ended.push(Arc::new(history::at_home(&stored(record))));
            }
        }
        (message, after)
    }

    /// The Secret owns the ConfigMap, so both are deleted together. `uid` is for a new ConfigMap.
    pub fn store(&self, secret: &Record, view: &View, uid: &str, now: Timestamp) -> Op {
        let key = progress_key(secret);
        let old = view.get(&key);
        let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": secret.key.name, "uid": secret.header.uid});
        let metadata = json!({
            "namespace": key.namespace,
            "name": key.name,
            "uid": old.map_or(uid, |old| &old.header.uid),
            "creationTimestamp": old.and_then(|old| old.header.created).unwrap_or(now).rfc3339(),
            "ownerReferences": [owner],
        });
        let data = json!({PROGRESS: json!(self).to_string()});
        let object =
            record::encode(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}));
        match old {
            Some(old) => Op::Update { key, assumed: old.header.revision, object },
            None => Op::Create { key, object },
        }
    }
}

impl Message {
    pub fn is_empty(&self) -> bool {
        self.opened.is_empty() && self.ended.is_empty() && !self.is_test
    }

    fn problems(&self) -> impl Iterator<Item = &Arc<Problem>> {
        self.opened.iter().chain(&self.ended)
    }
}
