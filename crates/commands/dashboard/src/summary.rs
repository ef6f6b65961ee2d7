//! The state of an object in one word, and what is wrong with it. Pure.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::{Timestamp, Value, ValueExt};
use serde::Serialize;

/// An object that is merely starting is no problem for this long.
const STARTING_S: i64 = 60;
/// Renewals start at a third of the lifetime, so a certificate is reported at a quarter, and at most this early.
const EXPIRY_NOTICE_S: i64 = 30 * 86_400;

/// In the order in which the front page lists them.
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
    pub(crate) container: String,
    pub(crate) restarts: u64,
    /// From this time on, the object is listed as a problem.
    #[serde(skip)]
    pub(crate) problem_from: Option<Timestamp>,
}

impl Summary {
    pub(crate) fn of(tone: Tone, status: &str, reason: &str) -> Summary {
        let problem_from = (tone == Tone::Bad).then_some(Timestamp(0));
        Summary { tone, status: status.into(), reason: reason.into(), problem_from, ..Summary::default() }
    }

    /// A problem that can end by itself.
    pub(crate) fn waiting(status: &str, reason: &str) -> Summary {
        Summary { problem_from: Some(Timestamp(0)), ..Summary::of(Tone::Warn, status, reason) }
    }

    /// A state that is a problem only if it lasts.
    fn passing(status: &str, reason: &str, since: &str) -> Summary {
        let problem_from = Some(Timestamp::parse(since).unwrap_or_default().plus_secs(STARTING_S));
        Summary { problem_from, ..Summary::of(Tone::Warn, status, reason) }
    }
}

fn condition<'a>(object: &'a Value, ty: &str, status: &str) -> Option<&'a Value> {
    object.items("status.conditions").iter().find(|one| one.text("type") == ty && one.text("status") == status)
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

fn exit(terminated: &Value) -> String {
    let text = format!("exited with code {} ({})", terminated.at("exitCode"), or(terminated.text("reason"), "Error"));
    match terminated.text("message").trim() {
        "" => text,
        message => format!("{text}: {message}"),
    }
}

fn container_fault(status: &Value) -> Option<Summary> {
    let (name, waiting) = (status.text("name"), status.text("state.waiting.reason"));
    let (current, last) = (status.at("state.terminated"), status.at("lastState.terminated"));
    let has_failed = |terminated: &Value| terminated.at("exitCode").as_i64().is_some_and(|code| code != 0);
    let fault = if waiting == "CrashLoopBackOff" && last.is_object() {
        Summary::of(Tone::Bad, waiting, &format!("{name} {}", exit(last)))
    } else if ["Err", "BackOff", "Invalid"].iter().any(|sign| waiting.contains(sign)) {
        Summary::of(Tone::Bad, waiting, status.text("state.waiting.message"))
    } else if has_failed(current) {
        Summary::of(Tone::Bad, or(current.text("reason"), "Error"), &format!("{name} {}", exit(current)))
    } else {
        return None;
    };
    Some(Summary { container: name.into(), ..fault })
}

fn pod(pod: &Value) -> Summary {
    let mut containers = pod.items("status.initContainerStatuses").iter().chain(pod.items("status.containerStatuses"));
    let restarts = containers.clone().filter_map(|one| one.at("restartCount").as_u64()).fold(0, u64::saturating_add);
    let (phase, created) = (pod.text("status.phase"), pod.text("metadata.creationTimestamp"));
    let summary = if let Some(due) = pod.at("metadata.deletionTimestamp").as_str() {
        Summary { tone: Tone::Muted, ..Summary::passing("Terminating", "", due) }
    } else if phase == "Succeeded" {
        Summary::of(Tone::Muted, "Completed", "")
    } else if phase == "Failed" && !pod.text("status.reason").is_empty() {
        Summary::of(Tone::Bad, pod.text("status.reason"), pod.text("status.message"))
    } else if let Some(fault) = containers.clone().find_map(container_fault) {
        fault
    } else if phase == "Failed" {
        Summary::of(Tone::Bad, phase, pod.text("status.message"))
    } else if let Some(waiting) = condition(pod, "PodScheduled", "False") {
        Summary::waiting("Pending", waiting.text("message"))
    } else if condition(pod, "Ready", "True").is_some() {
        Summary::of(Tone::Good, "Running", "")
    } else if phase == "Running" {
        let unready = condition(pod, "Ready", "False").unwrap_or(&Value::Null);
        Summary::passing("Not ready", unready.text("message"), or(unready.text("lastTransitionTime"), created))
    } else {
        let waiting = containers.find_map(|one| one.at("state").get("waiting")).unwrap_or(&Value::Null);
        Summary::passing(or(waiting.text("reason"), "Pending"), waiting.text("message"), created)
    };
    Summary { restarts, ..summary }
}

fn workload(workload: &Value) -> Summary {
    let count = |paths: [&str; 2]| paths.iter().find_map(|path| workload.at(path).as_u64()).unwrap_or(0);
    let wanted = count(["spec.replicas", "status.desiredNumberScheduled"]);
    let ready = count(["status.readyReplicas", "status.numberReady"]);
    let updated = count(["status.updatedReplicas", "status.updatedNumberScheduled"]);
    let failures = [("ReplicaFailure", "True"), ("Rollout", "False"), ("Progressing", "False")];
    if let Some(failure) = failures.iter().find_map(|(ty, status)| condition(workload, ty, status)) {
        return Summary::of(Tone::Bad, or(failure.text("reason"), "Failed"), failure.text("message"));
    }
    if [ready, updated, workload.at("status.replicas").as_u64().unwrap_or(wanted)] == [wanted; 3] {
        return Summary::of(Tone::Good, "Complete", "");
    }
    let step = condition(workload, "Rollout", "True").or(condition(workload, "Rollout", "Unknown"));
    let counts = format!("{ready} of {wanted} replicas are ready, and {updated} are up to date");
    let reason = step.map_or(counts.as_str(), |step| step.text("message"));
    if *workload.at("spec.paused") == true {
        return Summary::of(Tone::Warn, "Paused", reason);
    }
    // Only a Deployment records when it last made progress. The pods of the others are listed themselves, if they exist.
    let existing = count(["status.replicas", "status.currentNumberScheduled"]);
    match (step, condition(workload, "Progressing", "True")) {
        (None, Some(progress)) => Summary::passing("In progress", reason, progress.text("lastUpdateTime")),
        // Without a reason, the page shows the latest event.
        (None, None) if existing == ready && existing < wanted => {
            Summary::passing("Missing pods", "", workload.text("metadata.creationTimestamp"))
        }
        _ => Summary::of(Tone::Warn, "In progress", reason),
    }
}

fn job(job: &Value) -> Summary {
    if let Some(failed) = condition(job, "Failed", "True") {
        Summary::of(Tone::Bad, "Failed", failed.text("message"))
    } else if condition(job, "Complete", "True").is_some() {
        Summary::of(Tone::Good, "Complete", "")
    } else {
        Summary::of(Tone::Warn, if *job.at("spec.suspend") == true { "Suspended" } else { "Running" }, "")
    }
}

fn node(node: &Value) -> Summary {
    if condition(node, "Ready", "True").is_none() {
        let why = condition(node, "Ready", "False").or(condition(node, "Ready", "Unknown"));
        return Summary::of(Tone::Bad, "Not ready", why.map_or("", |why| why.text("message")));
    }
    match ["MemoryPressure", "DiskPressure", "PIDPressure"].iter().find_map(|ty| condition(node, ty, "True")) {
        Some(pressure) => Summary::of(Tone::Bad, pressure.text("type"), pressure.text("message")),
        None if *node.at("spec.unschedulable") == true => Summary::of(Tone::Warn, "Cordoned", ""),
        None => Summary::of(Tone::Good, "Ready", ""),
    }
}

fn claim(claim: &Value) -> Summary {
    let backup = objects::volumes::backup::Status::of(claim);
    match claim.text("status.phase") {
        "Bound" if !backup.error.is_empty() => Summary::of(Tone::Bad, "Backup failed", &backup.error),
        "Bound" if !backup.check_error.is_empty() => Summary::of(Tone::Bad, "Backup check failed", &backup.check_error),
        "Bound" => Summary::of(Tone::Good, "Bound", ""),
        "Lost" => Summary::of(Tone::Bad, "Lost", "its volume no longer exists"),
        _ => Summary::waiting("Unbound", ""),
    }
}

/// `related` checks the endpoints of a Service that is `Good`.
fn service(service: &Value) -> Summary {
    let (ty, selector) = (service.text("spec.type"), service.at("spec.selector").as_object());
    if ty == "LoadBalancer" && service.items("status.loadBalancer.ingress").is_empty() {
        return Summary::waiting("No address", "");
    }
    let has_pods = ty != "ExternalName" && selector.is_some_and(|labels| !labels.is_empty());
    Summary::of(if has_pods { Tone::Good } else { Tone::Muted }, "", "")
}

fn endpoint_slice(slice: &Value) -> Summary {
    let is_ready = slice.items("endpoints").iter().any(|endpoint| endpoint.at("conditions.ready") != false);
    Summary::of(if is_ready { Tone::Good } else { Tone::Muted }, "", "")
}

fn certificate(secret: &Value) -> Option<Summary> {
    let pem = BASE64_STANDARD.decode(secret.at("data").get("tls.crt")?.as_str()?).ok()?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).ok()?;
    let validity = pem.parse_x509().ok()?.validity().clone();
    let (start, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    let notice = EXPIRY_NOTICE_S.min((end - start) / 4);
    let expires = Timestamp(0).plus_secs(end);
    let summary = Summary::of(Tone::Muted, "Certificate", &format!("valid until {}", expires.rfc3339()));
    Some(Summary { problem_from: Some(expires.plus_secs(-notice)), ..summary })
}

/// Any other kind, by the conventions for conditions.
fn other(object: &Value) -> Summary {
    for ty in ["Ready", "Available", "Programmed", "Accepted", "Established"] {
        if let Some(failed) = condition(object, ty, "False") {
            return Summary::of(Tone::Bad, or(failed.text("reason"), "Not ready"), failed.text("message"));
        } else if condition(object, ty, "True").is_some() {
            return Summary::of(Tone::Good, ty, "");
        }
    }
    Summary::of(Tone::Muted, object.text("status.phase"), "")
}

pub(crate) fn of(group: &str, resource: &str, object: &Value) -> Summary {
    match (group, resource) {
        ("", "pods") => pod(object),
        ("", "nodes") => node(object),
        ("", "persistentvolumeclaims") => claim(object),
        ("", "services") => service(object),
        ("discovery.k8s.io", "endpointslices") => endpoint_slice(object),
        ("", "secrets") => certificate(object).unwrap_or_default(),
        ("", "events") => {
            let tone = if object.text("type") == "Warning" { Tone::Warn } else { Tone::Muted };
            Summary::of(tone, object.text("reason"), object.text("message"))
        }
        ("apps", "deployments" | "statefulsets" | "daemonsets") => workload(object),
        ("batch", "jobs") => job(object),
        _ => other(object),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status and the reason, with the second from which the object is a problem.
    fn check(resource: &str, yaml: &str) -> String {
        let group = if ["deployments", "statefulsets"].contains(&resource) { "apps" } else { "" };
        let summary = of(group, resource, &serde_saphyr::from_str(yaml).unwrap());
        format!("{}: {} {:?}", summary.status, summary.reason, summary.problem_from.map(|at| at.0 / 1000))
    }

    #[test]
    fn a_pod_shows_the_cause_of_its_fault() {
        let crashing = "status: {containerStatuses: [{name: a, state: {running: {}}}, {name: b, state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 137, reason: OOMKilled}}}]}";
        for (yaml, expected) in [
            (crashing, "CrashLoopBackOff: b exited with code 137 (OOMKilled) Some(0)"),
            ("status: {phase: Failed, reason: Evicted, message: low on memory}", "Evicted: low on memory Some(0)"),
            (
                "status: {conditions: [{type: PodScheduled, status: 'False', message: no node}]}",
                "Pending: no node Some(0)",
            ),
            ("{metadata: {creationTimestamp: '1970-01-01T00:00:10Z'}, status: {phase: Pending}}", "Pending:  Some(70)"),
            ("status: {phase: Running, conditions: [{type: Ready, status: 'True'}]}", "Running:  None"),
            ("status: {phase: Succeeded}", "Completed:  None"),
        ] {
            assert_eq!(check("pods", yaml), expected);
        }
    }

    #[test]
    fn stuck_rollouts_and_unbound_claims_are_problems() {
        let stuck = "status: {conditions: [{type: Progressing, status: 'False', reason: ProgressDeadlineExceeded, message: m}]}";
        assert_eq!(check("deployments", stuck), "ProgressDeadlineExceeded: m Some(0)");
        assert_eq!(check("statefulsets", "{spec: {replicas: 1}, status: {replicas: 0}}"), "Missing pods:  Some(60)");
        assert_eq!(check("deployments", "spec: {replicas: 0}"), "Complete:  None");
        assert_eq!(check("persistentvolumeclaims", "status: {phase: Pending}"), "Unbound:  Some(0)");
    }

    #[test]
    fn a_certificate_is_a_problem_in_the_last_quarter_of_its_life() {
        let mut params = rcgen::CertificateParams::default();
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(1970, 1, 5));
        let pem = BASE64_STANDARD.encode(params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem());
        let expected = format!("Certificate: valid until 1970-01-05T00:00:00Z Some({})", 3 * 86_400);
        assert_eq!(check("secrets", &format!("data: {{tls.crt: {pem}}}")), expected);
        assert_eq!(check("secrets", "data: {tls.crt: AAAA}"), ":  None");
    }

    #[test]
    fn a_failed_backup_is_a_problem_of_its_claim() {
        let claim =
            r#"{metadata: {annotations: {balsa.dev/backup-status: '{"error": "denied"}'}}, status: {phase: Bound}}"#;
        assert_eq!(check("persistentvolumeclaims", claim), "Backup failed: denied Some(0)");
    }
}
