//! The state of an object in one word, and what is wrong with it. Pure.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::views::{
    Condition, ContainerStateTerminated, ContainerStatus, Deployment, EndpointSlice, Event, Job, Node, Object,
    PersistentVolumeClaim, Pod, Secret, Service,
};
use objects::{Timestamp, ValueExt};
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

fn condition<'a>(object: Object<'a>, ty: &str, status: &str) -> Option<Condition<'a>> {
    object.status().conditions().iter().find(|one| one.type_() == ty && one.status().as_str() == status)
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

fn exit(terminated: ContainerStateTerminated) -> String {
    let text =
        format!("exited with code {} ({})", terminated.exit_code().unwrap_or(0), or(terminated.reason(), "Error"));
    match terminated.message().trim() {
        "" => text,
        message => format!("{text}: {message}"),
    }
}

fn container_fault(status: ContainerStatus) -> Option<Summary> {
    let (name, waiting) = (status.name(), status.state().waiting().reason());
    let (current, last) = (status.state().terminated(), status.last_state().terminated());
    let has_failed = |terminated: ContainerStateTerminated| terminated.exit_code().is_some_and(|code| code != 0);
    let fault = if waiting == "CrashLoopBackOff" && last.is_object() {
        Summary::of(Tone::Bad, waiting, &format!("{name} {}", exit(last)))
    } else if ["Err", "BackOff", "Invalid"].iter().any(|sign| waiting.contains(sign)) {
        Summary::of(Tone::Bad, waiting, status.state().waiting().message())
    } else if has_failed(current) {
        Summary::of(Tone::Bad, or(current.reason(), "Error"), &format!("{name} {}", exit(current)))
    } else {
        return None;
    };
    Some(Summary { container: name.into(), ..fault })
}

fn pod(pod: Pod) -> Summary {
    let mut containers = pod.status().init_container_statuses().iter().chain(pod.status().container_statuses());
    let restarts = containers
        .clone()
        .filter_map(|one| one.restart_count().and_then(|n| u64::try_from(n).ok()))
        .fold(0, u64::saturating_add);
    let (phase, created) =
        (pod.status().phase().as_str(), pod.metadata().member("creationTimestamp").as_str().unwrap_or_default());
    let summary = if let Some(due) = pod.metadata().member("deletionTimestamp").as_str() {
        Summary { tone: Tone::Muted, ..Summary::passing("Terminating", "", due) }
    } else if phase == "Succeeded" {
        Summary::of(Tone::Muted, "Completed", "")
    } else if phase == "Failed" && !pod.status().reason().is_empty() {
        Summary::of(Tone::Bad, pod.status().reason(), pod.status().message())
    } else if let Some(fault) = containers.clone().find_map(container_fault) {
        fault
    } else if phase == "Failed" {
        Summary::of(Tone::Bad, phase, pod.status().message())
    } else if let Some(waiting) = condition(*pod, "PodScheduled", "False") {
        Summary::waiting("Pending", waiting.message())
    } else if condition(*pod, "Ready", "True").is_some() {
        Summary::of(Tone::Good, "Running", "")
    } else if phase == "Running" {
        let unready = condition(*pod, "Ready", "False").unwrap_or_default();
        Summary::passing(
            "Not ready",
            unready.message(),
            or(unready.member("lastTransitionTime").as_str().unwrap_or_default(), created),
        )
    } else {
        let waiting = containers.find_map(|one| one.state().waiting().present()).unwrap_or_default();
        Summary::passing(or(waiting.reason(), "Pending"), waiting.message(), created)
    };
    Summary { restarts, ..summary }
}

fn workload(workload: Deployment) -> Summary {
    let count = |paths: [&str; 2]| paths.iter().find_map(|path| workload.tree().at(path).as_u64()).unwrap_or(0);
    let wanted = count(["spec.replicas", "status.desiredNumberScheduled"]);
    let ready = count(["status.readyReplicas", "status.numberReady"]);
    let updated = count(["status.updatedReplicas", "status.updatedNumberScheduled"]);
    let failures = [("ReplicaFailure", "True"), ("Rollout", "False"), ("Progressing", "False")];
    if let Some(failure) = failures.iter().find_map(|(ty, status)| condition(*workload, ty, status)) {
        return Summary::of(Tone::Bad, or(failure.reason(), "Failed"), failure.message());
    }
    if [ready, updated, workload.status().replicas().and_then(|n| u64::try_from(n).ok()).unwrap_or(wanted)]
        == [wanted; 3]
    {
        return Summary::of(Tone::Good, "Complete", "");
    }
    let step = condition(*workload, "Rollout", "True").or(condition(*workload, "Rollout", "Unknown"));
    let counts = format!("{ready} of {wanted} replicas are ready, and {updated} are up to date");
    let reason = step.map_or(counts.as_str(), |step| step.message());
    if workload.spec().paused() {
        return Summary::of(Tone::Warn, "Paused", reason);
    }
    // Only a Deployment records when it last made progress. The pods of the others are listed themselves, if they exist.
    let existing = count(["status.replicas", "status.currentNumberScheduled"]);
    match (step, condition(*workload, "Progressing", "True")) {
        (None, Some(progress)) => {
            Summary::passing("In progress", reason, progress.member("lastUpdateTime").as_str().unwrap_or_default())
        }
        // Without a reason, the page shows the latest event.
        (None, None) if existing == ready && existing < wanted => Summary::passing(
            "Missing pods",
            "",
            workload.metadata().member("creationTimestamp").as_str().unwrap_or_default(),
        ),
        _ => Summary::of(Tone::Warn, "In progress", reason),
    }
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
    if condition(*node, "Ready", "True").is_none() {
        let why = condition(*node, "Ready", "False").or(condition(*node, "Ready", "Unknown"));
        return Summary::of(Tone::Bad, "Not ready", why.map_or("", |why| why.message()));
    }
    match ["MemoryPressure", "DiskPressure", "PIDPressure"].iter().find_map(|ty| condition(*node, ty, "True")) {
        Some(pressure) => Summary::of(Tone::Bad, pressure.type_(), pressure.message()),
        None if node.spec().unschedulable() => Summary::of(Tone::Warn, "Cordoned", ""),
        None => Summary::of(Tone::Good, "Ready", ""),
    }
}

fn claim(claim: PersistentVolumeClaim) -> Summary {
    let backup = match objects::volumes::backup::Status::of(&claim.tree()) {
        Ok(backup) => backup,
        Err(why) => return Summary::of(Tone::Bad, "Backup failed", &why.to_string()),
    };
    match claim.status().phase().as_str() {
        "Bound" if !backup.error.is_empty() => Summary::of(Tone::Bad, "Backup failed", &backup.error),
        "Bound" if !backup.check_error.is_empty() => Summary::of(Tone::Bad, "Backup check failed", &backup.check_error),
        "Bound" if let Some(last) = backup.verification.as_ref().filter(|last| !last.error.is_empty()) => {
            Summary::of(Tone::Bad, "Backup check failed", &last.error)
        }
        "Bound" => Summary::of(Tone::Good, "Bound", ""),
        "Lost" => {
            let cause = claim.status().conditions().first().map(|condition| condition.message());
            Summary::of(Tone::Bad, "Lost", cause.unwrap_or("its volume no longer exists"))
        }
        _ => Summary::waiting("Unbound", ""),
    }
}

/// `related` checks the endpoints of a Service that is `Good`.
fn service(service: Service) -> Summary {
    let (ty, selector) = (service.spec().type_().as_str(), service.spec().selector());
    if ty == "LoadBalancer" && service.status().load_balancer().ingress().is_empty() {
        return Summary::waiting("No address", "");
    }
    let has_pods = ty != "ExternalName" && !selector.is_empty();
    Summary::of(if has_pods { Tone::Good } else { Tone::Muted }, "", "")
}

fn endpoint_slice(slice: EndpointSlice) -> Summary {
    let is_ready = slice.endpoints().iter().any(|endpoint| endpoint.conditions().ready() != Some(false));
    Summary::of(if is_ready { Tone::Good } else { Tone::Muted }, "", "")
}

fn certificate(secret: Secret) -> Option<Summary> {
    let pem = BASE64_STANDARD.decode(secret.data().get("tls.crt")?).ok()?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).ok()?;
    let validity = pem.parse_x509().ok()?.validity().clone();
    let (start, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    let notice = EXPIRY_NOTICE_S.min((end - start) / 4);
    let expires = Timestamp(0).plus_secs(end);
    let summary = Summary::of(Tone::Muted, "Certificate", &format!("valid until {}", expires.rfc3339()));
    Some(Summary { problem_from: Some(expires.plus_secs(-notice)), ..summary })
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
        ("", "services") => service(object.cast()),
        ("discovery.k8s.io", "endpointslices") => endpoint_slice(object.cast()),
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

    /// The status and the reason, with the second from which the object is a problem.
    fn check(resource: &str, yaml: &str) -> String {
        let group = if ["deployments", "statefulsets"].contains(&resource) { "apps" } else { "" };
        let summary = of(group, resource, Object::of(&serde_saphyr::from_str(yaml).unwrap()));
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
        let pem = BASE64_STANDARD.encode(
            params.self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem(),
        );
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
