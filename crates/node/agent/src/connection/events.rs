//! What people are told: Events about a pod, and about the node itself.

use super::Up;
use super::event_rate::EventRate;
use crate::Options;
use objects::{Event, Value, ValueExt};
use podlife::Note;
use protos::dispatch as pb;
use protos::dispatch::from_worker;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Sends events to the masters.
#[derive(Clone)]
pub(crate) struct Events {
    options: Arc<Options>,
    up: Up,
    n_events: Arc<AtomicU64>,
    rate: Arc<parking_lot::Mutex<EventRate>>,
}

/// The part of a pod that an event is about: one of its containers, or all of it.
fn field_path(pod: &Value, container: &str) -> Option<String> {
    let list = |list: &str| pod.at("spec").items(list).iter().any(|c| c.text("name") == container);
    match container {
        "" => None,
        name if list("initContainers") => Some(format!("spec.initContainers{{{name}}}")),
        name => Some(format!("spec.containers{{{name}}}")),
    }
}

impl Events {
    pub(crate) fn new(options: Arc<Options>, up: Up) -> Events {
        Events { options, up, n_events: Arc::default(), rate: Arc::default() }
    }

    /// Tells something about a pod.
    pub(crate) fn tell(&self, pod: &Value, note: &Note) {
        let event = if note.ty == "Warning" { Event::warning } else { Event::normal };
        self.about_pod(pod, event(note.reason, &note.message), &note.container);
    }

    /// Reports an event about a pod, or one of its containers.
    pub(crate) fn about_pod(&self, pod: &Value, event: Event, container: &str) {
        let mut about = json!({
            "apiVersion": "v1", "kind": "Pod", "name": pod.at("metadata.name"),
            "namespace": pod.at("metadata.namespace"), "uid": pod.at("metadata.uid"),
        });
        if let Some(path) = field_path(pod, container) {
            about.set("fieldPath", path);
        }
        self.send(about, event);
    }

    /// Reports an event about this node.
    pub(crate) fn about_node(&self, event: Event) {
        let name = self.options.node.name.as_str();
        // Kubernetes knows its nodes' events by their names.
        self.send(json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": name}), event);
    }

    fn send(&self, about: Value, Event { ty, reason, message }: Event) {
        let now = self.options.now();
        if about.text("kind") == "Pod" && !self.rate.lock().admits(about.text("uid"), &reason, now) {
            return;
        }
        let node = &self.options.node.name;
        // Names that sort in the order of what happened.
        let n = self.n_events.fetch_add(1, Ordering::Relaxed);
        let base: String = about.text("name").chars().take(200).collect();
        let namespace = if about.text("namespace").is_empty() { "default" } else { about.text("namespace") };
        let event = json!({
            "metadata": {"name": format!("{base}.{:012x}{:04x}", now.0, n & 0xffff), "namespace": namespace},
            "involvedObject": about, "type": ty, "reason": reason, "message": message, "count": 1,
            "source": {"component": "kubelet", "host": node}, "reportingComponent": "kubelet", "reportingInstance": node,
            "firstTimestamp": now.rfc3339(), "lastTimestamp": now.rfc3339(),
        });
        // Events are for people: with no session for long they are dropped, never waited for.
        if self.up.try_send(from_worker::Message::Event(pb::Event { event: event.to_string().into() })).is_err() {
            tracing::debug!(%reason, "an event was dropped");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_names_the_container_where_it_stands() {
        let pod = json!({"spec": {"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}});
        assert_eq!(field_path(&pod, "i").unwrap(), "spec.initContainers{i}");
        assert_eq!(field_path(&pod, "c").unwrap(), "spec.containers{c}");
        assert_eq!(field_path(&pod, ""), None);
    }
}
