//! The state of an object in one word. The leader decides what is a problem, and the page shows that in its place. Pure.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::views::{Condition, Deployment, Event, Job, Node, Object, PersistentVolumeClaim, Pod, PodPhase, Secret};
use objects::{Timestamp, ValueExt};
use problems::pod::Diagnosis;
use serde::Serialize;
use volume_moves::{Move, Phase};

/// In the order of a list that is sorted by status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tone {
    Bad,
    Warn,
    Good,
    #[default]
    Muted,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Summary {
    pub(crate) tone: Tone,
    pub(crate) status: String,
    pub(crate) reason: String,
    /// The container at fault.
    container: String,
    pub(crate) restarts: u64,
    /// In milliseconds: the start of a claim's last successful backup, or the expiry of a Secret's certificate.
    time: Option<i64>,
}

impl Summary {
    fn of(tone: Tone, status: &str, reason: &str) -> Summary {
        Summary { tone, status: status.into(), reason: reason.into(), ..Summary::default() }
    }
}

fn condition<'a>(object: Object<'a>, ty: &str, status: &str) -> Option<Condition<'a>> {
    object.status().conditions().iter().find(|one| one.type_() == ty && one.status().as_str() == status)
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

fn pod(pod: Pod) -> Summary {
    let containers = pod.status().init_container_statuses().iter().chain(pod.status().container_statuses());
    let restarts = containers.filter_map(|one| u64::try_from(one.restart_count()?).ok()).fold(0, u64::saturating_add);
    let summary = match problems::pod::diagnose(pod, &[]) {
        _ if pod.metadata().deletion_timestamp().is_some() => Summary::of(Tone::Muted, "Terminating", ""),
        _ if pod.status().phase() == PodPhase::Succeeded => Summary::of(Tone::Muted, "Completed", ""),
        Diagnosis::Healthy => Summary::of(Tone::Good, "Running", ""),
        Diagnosis::Faulty(fault) => {
            Summary { container: fault.container, ..Summary::of(Tone::Bad, fault.reason.as_str(), &fault.text) }
        }
        waiting => Summary::of(Tone::Warn, "Starting", &waiting.cause().unwrap_or_default()),
    };
    Summary { restarts, ..summary }
}

fn workload(workload: Deployment) -> Summary {
    let count = |paths: [&str; 2]| paths.iter().find_map(|path| workload.tree().at(path).as_u64()).unwrap_or(0);
    let wanted = count(["spec.replicas", "status.desiredNumberScheduled"]);
    let ready = count(["status.readyReplicas", "status.numberReady"]);
    let updated = count(["status.updatedReplicas", "status.updatedNumberScheduled"]);
    let existing = workload.status().replicas().and_then(|n| u64::try_from(n).ok()).unwrap_or(wanted);
    let step = workload.status().conditions().find("Rollout");
    if [ready, updated, existing] == [wanted; 3] && step.status().as_str() != "False" {
        return Summary::of(Tone::Good, "Complete", "");
    }
    let counts = format!("{ready} of {wanted} replicas are ready, and {updated} are up to date");
    Summary::of(Tone::Warn, if workload.spec().paused() { "Paused" } else { "Incomplete" }, or(step.message(), &counts))
}

fn job(job: Job) -> Summary {
    if let Some(failed) = condition(*job, "Failed", "True") {
        Summary::of(Tone::Bad, "Failed", failed.message())
    } else if condition(*job, "Complete", "True").is_some() {
        Summary::of(Tone::Good, "Complete", "")
    } else {
        Summary::of(Tone::Warn, if job.spec().suspend() == Some(true) { "Suspended" } else { "Running" }, "")
    }
}

fn node(node: Node) -> Summary {
    let ready = node.status().conditions().find("Ready");
    match ready.status().as_str() {
        "True" if node.spec().unschedulable() => Summary::of(Tone::Good, "Cordoned", ""),
        "True" => Summary::of(Tone::Good, "Ready", ""),
        _ => Summary::of(Tone::Bad, "Not ready", ready.message()),
    }
}

fn claim(claim: PersistentVolumeClaim) -> Summary {
    let moving = volume_moves::Status::of(*claim).filter(|status| !status.phase.is_final());
    let summary = match (claim.status().phase().as_str(), moving) {
        (_, Some(status)) => {
            let progress = format!("{:?} from {} to {}: {} %", status.phase, status.from, status.to, status.percent);
            Summary::of(Tone::Warn, "Moving", or(&status.message, &progress))
        }
        ("Bound", None) => Summary::of(Tone::Good, "Bound", ""),
        ("Lost", None) => Summary::of(Tone::Bad, "Lost", ""),
        _ => Summary::of(Tone::Warn, "Unbound", ""),
    };
    let backup = objects::volumes::backup::Status::of(&claim.tree()).unwrap_or_default();
    Summary { time: (backup.succeeded_ms > 0).then_some(backup.succeeded_ms), ..summary }
}

/// The second copy of a move has a PersistentVolume that is never bound.
fn volume(volume: Object) -> Summary {
    let Some(record) = volume.annotation(volume_moves::RECORD).and_then(|text| serde_json::from_str::<Move>(text).ok())
    else {
        return other(volume.cast());
    };
    if record.phase != Phase::Kept {
        return Summary::of(Tone::Muted, "New copy", &format!("of {}, while it moves to {}", record.volume, record.to));
    }
    let until = Timestamp(record.since_ms).plus_ms(volume_moves::KEPT_MS).rfc3339();
    Summary::of(Tone::Muted, "Old copy", &format!("of {} on {}, kept until {until}", record.volume, record.from))
}

fn certificate(secret: Secret) -> Option<Summary> {
    let chain = BASE64_STANDARD.decode(secret.data().get("tls.crt")?).ok()?;
    Some(Summary { time: Some(gateway::key_pair::validity(&chain)?.end.0), ..Summary::default() })
}

/// Any other kind, by the conventions for conditions.
fn other(object: Pod) -> Summary {
    for ty in ["Ready", "Available", "Programmed", "Accepted", "Established"] {
        if let Some(failed) = condition(*object, ty, "False") {
            return Summary::of(Tone::Bad, or(failed.reason(), "Not ready"), failed.message());
        } else if condition(*object, ty, "True").is_some() {
            return Summary::of(Tone::Good, ty, "");
        }
    }
    Summary::of(Tone::Muted, object.status().phase().as_str(), "")
}

pub(crate) fn of(group: &str, resource: &str, object: Object) -> Summary {
    match (group, resource) {
        ("", "pods") => pod(object.cast()),
        ("", "nodes") => node(object.cast()),
        ("", "persistentvolumeclaims") => claim(object.cast()),
        ("", "persistentvolumes") => volume(object),
        ("", "secrets") => certificate(object.cast()).unwrap_or_default(),
        ("", "events") => {
            let event = object.cast::<Event>();
            let tone = if event.type_() == "Warning" { Tone::Warn } else { Tone::Muted };
            Summary::of(tone, event.reason(), event.message())
        }
        ("apps", "deployments" | "statefulsets" | "daemonsets") => workload(object.cast()),
        ("batch", "jobs") => job(object.cast()),
        _ => other(object.cast()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(resource: &str, yaml: &str) -> Summary {
        let group = if resource == "deployments" { "apps" } else { "" };
        of(group, resource, Object::of(&serde_saphyr::from_str(yaml).unwrap()))
    }

    #[test]
    fn each_state_has_its_word() {
        let crashing = "status: {containerStatuses: [{name: b, state: {waiting: {reason: CrashLoopBackOff}}, \
            lastState: {terminated: {exitCode: 3}}}]}";
        let moving = r#"metadata: {annotations: {balsa.dev/move-status:
            '{"phase": "Copying", "from": "a", "to": "b", "percent": 40, "requestedBy": "", "bytes": 0, "copyMs": 0}'}}"#;
        for (resource, yaml, expected) in [
            ("pods", crashing, "Bad CrashLoop: b exited with 3"),
            ("pods", "status: {phase: Pending}", "Warn Starting: "),
            ("pods", "status: {phase: Succeeded}", "Muted Completed: "),
            ("deployments", "spec: {replicas: 0}", "Good Complete: "),
            ("deployments", "spec: {replicas: 1}", "Warn Incomplete: 0 of 1 replicas are ready, and 0 are up to date"),
            (
                "nodes",
                "{spec: {unschedulable: true}, status: {conditions: [{type: Ready, status: 'True'}]}}",
                "Good Cordoned: ",
            ),
            ("persistentvolumeclaims", moving, "Warn Moving: Copying from a to b: 40 %"),
        ] {
            let Summary { tone, status, reason, .. } = summary(resource, yaml);
            assert_eq!(format!("{tone:?} {status}: {reason}"), expected);
        }
    }

    #[test]
    fn a_certificate_has_its_expiry() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = rcgen::date_time_ymd(1970, 1, 5);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = BASE64_STANDARD.encode(params.self_signed(&key).unwrap().pem());
        assert_eq!(summary("secrets", &format!("data: {{tls.crt: {pem}}}")).time, Some(4 * 86_400_000));
        assert_eq!(summary("secrets", "data: {tls.crt: AAAA}").time, None);
    }
}
