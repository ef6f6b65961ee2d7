//! The audit log: one `audit.k8s.io/v1` Event at the level Metadata for each request, as JSON lines in rotated files.
//!
//! A request never waits for the disk. When the writer falls behind, events are dropped and counted.

use crate::{Answer, Front};
use api::{Origin, Reply, Request, Verb};
use authz::Identity;
use objects::views::Object;
use objects::{Status, Value, json};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use telemetry::metrics::AUDIT_EVENTS;

const QUEUE_MAX: usize = 16_384;
const QUERY_CHARS_MAX: usize = 8_192;

pub struct Settings {
    pub path: PathBuf,
    /// Successful reads of objects other than Secrets are logged too.
    pub reads: bool,
    pub file_bytes: u64,
    /// Rotated files to keep.
    pub keep: usize,
}

pub struct Log {
    lines: SyncSender<String>,
    reads: bool,
}

impl Settings {
    fn open(&self) -> io::Result<File> {
        File::options().create(true).append(true).mode(0o600).open(&self.path)
    }

    fn append(&self, file: &mut File, lines: &str) -> io::Result<()> {
        if file.metadata()?.len() >= self.file_bytes {
            let numbered =
                |n: usize| if n == 0 { self.path.clone() } else { format!("{}.{n}", self.path.display()).into() };
            for n in (0..self.keep).rev().filter(|n| numbered(*n).exists()) {
                std::fs::rename(numbered(n), numbered(n + 1))?;
            }
            *file = self.open()?;
        }
        file.write_all(lines.as_bytes())
    }
}

impl Log {
    pub fn open(settings: Settings) -> io::Result<Log> {
        let (mut file, reads, (lines, queue)) = (settings.open()?, settings.reads, sync_channel::<String>(QUEUE_MAX));
        std::thread::Builder::new().name("audit".into()).spawn(move || {
            let mut is_failing = false;
            while let Ok(first) = queue.recv() {
                let batch: Vec<String> = std::iter::once(first).chain(queue.try_iter().take(256)).collect();
                let written = settings.append(&mut file, &batch.concat());
                AUDIT_EVENTS
                    .with_label_values(&[if written.is_ok() { "written" } else { "dropped" }])
                    .inc_by(batch.len() as u64);
                if let (false, Err(error)) = (std::mem::replace(&mut is_failing, written.is_err()), written) {
                    tracing::error!(%error, "cannot write the audit log");
                }
            }
        })?;
        Ok(Log { lines, reads })
    }
}

fn uri_of(request: &Request) -> String {
    let served = &request.served;
    let root = if served.group.is_empty() { "api" } else { "apis" };
    let scope = if request.namespace.is_empty() { "" } else { "namespaces" };
    let parts = [
        root,
        served.group,
        served.version,
        scope,
        &request.namespace,
        served.kind.plural,
        &request.name,
        &request.subresource,
    ];
    let path: String = parts.iter().filter(|part| !part.is_empty()).flat_map(|part| ["/", part]).collect();
    let path = format!("{path:.1024}");
    if request.params.is_empty() {
        return path;
    }
    // The command of an exec comes first, so that other parameters cannot push it past the limit.
    let (command, others): (Vec<_>, Vec<_>) = request.params.iter().partition(|(name, _)| name == "command");
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(command).extend_pairs(others).finish();
    format!("{path}?{query:.QUERY_CHARS_MAX$}")
}

impl Front {
    fn write_audit(&self, log: &Log, (identity, origin): (&Identity, &Origin), mut event: Value) {
        let common = json!({
            "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "stage": "ResponseComplete", "auditID": self.rng().uuid(),
            "stageTimestamp": self.now().rfc3339_micro(), "sourceIPs": Vec::from_iter(origin.address), "userAgent": origin.user_agent,
            "user": if identity.user.is_empty() { json!({}) } else { api::user_info(origin.impersonator.as_ref().unwrap_or(identity)) },
        });
        common.as_object().into_iter().flatten().for_each(|(field, value)| event[field] = value.clone());
        origin.impersonator.as_ref().inspect(|_| event["impersonatedUser"] = api::user_info(identity));
        if log.lines.try_send(format!("{event}\n")).is_err() {
            AUDIT_EVENTS.with_label_values(&["dropped"]).inc();
        }
    }

    /// Logs a request that is not about an object of the API.
    pub fn audit_path(&self, identity: &Identity, origin: &Origin, (verb, path): (&str, &str), code: u16) {
        let is_read = ["get", "list", "watch"].contains(&verb);
        if let Some(log) = self.services.audit.as_ref().filter(|log| log.reads || !is_read || code >= 400) {
            let event = json!({"verb": verb.to_lowercase(), "requestURI": format!("{path:.1024}"), "responseStatus": {"code": code}});
            self.write_audit(log, (identity, origin), event);
        }
    }

    /// Authorizes a read that is not served by the pipeline. A denial is always logged, and so is access to logs.
    pub fn authorize_read(&self, sender: (&Identity, &Origin), attributes: &authz::Attributes) -> Result<(), Status> {
        let result = self.authorize(sender.0, attributes);
        let is_notable = result.is_err() || attributes.resource == "pods/log";
        let Some(log) = self.services.audit.as_ref().filter(|log| log.reads || is_notable) else { return result };
        let mut event =
            json!({"verb": attributes.verb, "responseStatus": {"code": if result.is_ok() { 200 } else { 403 }}});
        if attributes.path.is_empty() {
            let (resource, subresource) = attributes.resource.split_once('/').unwrap_or((&attributes.resource, ""));
            event["objectRef"] = json!({
                "apiGroup": attributes.group, "resource": resource, "subresource": subresource,
                "namespace": format!("{:.253}", attributes.namespace), "name": format!("{:.253}", attributes.name),
            });
        }
        event["requestURI"] = format!("{:.1024}", sender.1.path).into();
        self.write_audit(log, sender, event);
        result
    }

    pub(crate) fn audit(&self, request: &Request, answer: &Result<Answer, Status>) {
        let Some(log) = self
            .services
            .audit
            .as_ref()
            .filter(|_| request.identity.user != authz::SYSTEM_USER || request.origin.address.is_some())
        else {
            return;
        };
        let (code, created) = match answer {
            Err(status) => (status.code, None),
            Ok(Answer::Reply(Reply::Object { created: true, json, .. })) => (201, Some(json)),
            Ok(Answer::Reply(Reply::Value { created: true, .. })) => (201, None),
            Ok(_) => (200, None),
        };
        let (served, is_read) = (&request.served, matches!(request.verb, Verb::Get | Verb::List | Verb::Watch));
        let is_sensitive =
            served.kind.id == objects::registry::SECRET || matches!(answer, Ok(Answer::Worker(_))) || code == 403;
        if is_read && !is_sensitive && !log.reads {
            return;
        }
        let generated: Option<Value> =
            created.filter(|_| request.object_name().is_empty()).and_then(|json| serde_json::from_slice(json).ok());
        let target = request.target_name();
        let named = if target.is_empty() { request.object_name() } else { &target };
        let name = generated.as_ref().map_or(named, |object| Object::of(object).name());
        let mut event = json!({
            "verb": request.verb.name(), "requestURI": uri_of(request), "responseStatus": {"code": code},
            "objectRef": {"apiGroup": served.group, "apiVersion": served.version, "resource": served.kind.plural, "subresource": request.subresource, "namespace": format!("{:.253}", request.namespace), "name": format!("{name:.253}")},
        });
        if request.options.dry_run {
            event["annotations"] = json!({"balsa.dev/dry-run": "true"});
        }
        self.write_audit(log, (&request.identity, &request.origin), event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { path: dir.path().join("audit"), reads: false, file_bytes: 1, keep: 2 };
        let mut file = settings.open().unwrap();
        ["a", "b", "c", "d"].iter().for_each(|line| settings.append(&mut file, line).unwrap());
        let read = ["audit", "audit.1", "audit.2", "audit.3"]
            .map(|name| std::fs::read_to_string(dir.path().join(name)).unwrap_or_default());
        assert_eq!(read, ["d", "c", "b", ""]);
    }
}
