//! The PodStatus: phase, conditions and container statuses from what was observed.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle.

use crate::{BACKOFF, Memory, Observed, State, World, containers, hooks, probes, resize, restart_policy, restarts};
use objects::kinds::pod::is_sidecar;
use objects::views::{ContainerStatus, Pod, RestartPolicy};
use objects::{Timestamp, Value, ValueExt, json};

/// What the cluster remembers of a container.
pub(crate) fn old_status<'a>(pod: &'a Value, name: &str) -> Option<&'a Value> {
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    lists.iter().flat_map(|list| pod.at("status").items(list)).find(|status| status.text("name") == name)
}

fn terminated(pod: &Value, observed: &Observed) -> Option<Value> {
    let State::Exited { started, finished, code, reason, message } = &observed.state else { return None };
    let mut terminated = json!({
        "exitCode": code, "reason": reason, "startedAt": started.rfc3339(), "finishedAt": finished.rfc3339(),
        "containerID": observed.id,
    });
    let message = beginning(message, message_max(pod));
    if !message.is_empty() {
        terminated.set("message", message);
    }
    Some(terminated)
}

/// Bytes of last words that a container's status holds: so many, and all containers' together no more
/// than three times as many.
///
/// Rule: kubernetes.io/docs/tasks/debug/debug-application/determine-reason-pod-failure.
pub const MESSAGE_MAX: usize = 4096;

fn message_max(pod: &Value) -> usize {
    MESSAGE_MAX.min(3 * MESSAGE_MAX / containers(pod).count().max(1))
}

/// As much of a text as fits, ending between characters.
fn beginning(text: &str, bytes_max: usize) -> &str {
    let mut end = bytes_max.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// `NAME_NAMESPACE(UID)`, as messages name a pod.
pub(crate) fn full_name(pod: &Value) -> String {
    format!("{}_{}({})", pod.text("metadata.name"), pod.text("metadata.namespace"), pod.text("metadata.uid"))
}

fn waiting(reason: &str, message: &str) -> Value {
    match message {
        "" => json!({"waiting": {"reason": reason}}),
        message => json!({"waiting": {"reason": reason, "message": message}}),
    }
}

fn seconds_text(ms: u64) -> String {
    let seconds = ms / 1000;
    if seconds < 60 { format!("{seconds}s") } else { format!("{}m{}s", seconds / 60, seconds % 60) }
}

fn container_status(pod: &Value, container: &Value, is_init: bool, world: &World, memory: &Memory) -> Value {
    let name = container.text("name");
    let (is_sidecar, deleting) = (is_init && is_sidecar(container), !pod.at("metadata.deletionTimestamp").is_null());
    let is_init = is_init && !is_sidecar;
    let old = old_status(pod, name);
    let latest = world.latest(name);
    let mut status = json!({
        "name": name, "image": container.at("image"), "imageID": "", "ready": false, "started": false,
        "restartCount": latest.map_or(old.map_or(0, |o| o.at("restartCount").as_u64().unwrap_or(0)), |l| u64::from(l.attempt)),
        "lastState": {},
    });
    let failure = memory.failures.get(name);
    let idle = if pod.at("spec.initContainers").is_array() { "PodInitializing" } else { "ContainerCreating" };
    let Some(latest) = latest else {
        let ran = old.filter(|old| !old.text("containerID").is_empty());
        status["state"] = match (failure, ran) {
            (Some(failure), _) => failed(failure, container),
            // What has ended stays ended; what ran and is gone ended somehow.
            (None, Some(old)) if !old.at("state.terminated").is_null() => old.at("state").clone(),
            (None, Some(old)) if crate::first_attempt(pod, name).is_none() => json!({"terminated": {
                "exitCode": 137, "reason": "ContainerStatusUnknown", "containerID": old.text("containerID"),
                "message": "The container could not be located when the pod was deleted.  The container used to be Running",
            }}),
            _ => waiting(idle, ""),
        };
        if let Some(old) = ran {
            status["containerID"] = old.at("containerID").clone();
            let is_next_attempt = !old.at("state.terminated").is_null() && status.at("state.terminated").is_null();
            status["lastState"] = old.at(if is_next_attempt { "state" } else { "lastState" }).clone();
            status["imageID"] = old.text("imageID").into();
            status["ready"] = (is_init && status.at("state.terminated.exitCode") == 0).into();
        }
        return status;
    };
    status["containerID"] = latest.id.as_str().into();
    status["imageID"] = latest.image_id.as_str().into();
    if let Some(previous) = world.previous(name, latest.attempt).and_then(|previous| terminated(pod, previous)) {
        status["lastState"] = json!({"terminated": previous});
    } else if let Some(old) = old.filter(|old| old.at("lastState").is_object() && latest.attempt > 0) {
        status["lastState"] = match old.at("state.terminated") {
            Value::Null => old.at("lastState").clone(),
            ended if old.text("containerID") != latest.id => json!({"terminated": ended}),
            _ => old.at("lastState").clone(),
        };
    }
    match &latest.state {
        State::Created => status["state"] = waiting("ContainerCreating", ""),
        State::Running { .. } if !hooks::is_begun(pod, container, latest, memory) => {
            status["state"] = waiting(idle, "")
        }
        State::Running { started } => {
            status["state"] = json!({"running": {"startedAt": started.rfc3339()}});
            status["started"] = probes::is_started(container, &latest.id, memory).into();
            // A container that is about to be restarted takes its pod out of the Services first.
            let is_leaving = memory.halt.is_some()
                || !world.has_ready_sandbox()
                || memory.superseded.contains(&latest.id)
                || (memory.is_selected && !deleting && memory.ending.contains_key(&latest.id));
            status["ready"] = (!is_init && !is_leaving && probes::is_ready(container, &latest.id, memory)).into();
        }
        State::Exited { code, .. } => {
            let mut ended = terminated(pod, latest).expect("it exited");
            let again = match is_sidecar {
                _ if memory.halt.is_some() => false,
                true => {
                    !deleting
                        && memory.evicted.is_none()
                        && !["Succeeded", "Failed"].contains(&pod.text("status.phase"))
                }
                false if memory.evicted.is_some() || memory.overran => false,
                false => !deleting && restarts(pod, is_init, latest, memory),
            };
            let is_replaced =
                memory.sizes.replaced.contains(&latest.id) && !deleting && memory.evicted.is_none() && !memory.overran;
            // As `terminated`, it would count as complete.
            let can_complete = is_init || restart_policy::of(Pod::of(pod), name) == RestartPolicy::OnFailure;
            let is_unfinished = again && can_complete && *code == 0 && memory.interrupted.contains_key(&latest.id);
            if again && memory.superseded.contains(&latest.id) {
                let superseded = || waiting(restart_policy::SUPERSEDED, restart_policy::SUPERSEDED_MESSAGE);
                status["state"] = failure.map_or_else(superseded, |failure| failed(failure, container));
                ended["reason"] = restart_policy::SUPERSEDED.into();
                status["lastState"] = json!({"terminated": ended});
            } else if let Some(failure) = failure.filter(|_| again || is_replaced) {
                status["state"] = failed(failure, container);
                status["lastState"] = json!({"terminated": ended});
            } else if is_replaced || (is_unfinished && latest.attempt == 0) {
                status["state"] = waiting("ContainerCreating", "");
                status["lastState"] = json!({"terminated": ended});
            } else if again && latest.attempt > 0 && (world.has_ready_sandbox() || is_unfinished) {
                let forgiven = memory.forgiven.get(name).copied().unwrap_or(0);
                let delay = BACKOFF.delay_ms(latest.attempt.saturating_sub(forgiven));
                let message = format!(
                    "back-off {} restarting failed container={name} pod={}",
                    seconds_text(delay),
                    full_name(pod)
                );
                status["state"] = waiting("CrashLoopBackOff", &message);
                status["lastState"] = json!({"terminated": ended});
            } else {
                status["state"] = json!({"terminated": ended});
            }
            status["ready"] = (is_init && *code == 0 && !again).into();
        }
    }
    if status.at("state.waiting").is_null() && !latest.image.is_empty() {
        status["image"] = latest.image.as_str().into();
    }
    status
}

fn describe_mounts(container: &Value, memory: &Memory, status: &mut Value) {
    let describe = |mount: &Value| {
        let mut described = json!({"name": mount.at("name"), "mountPath": mount.at("mountPath")});
        if mount.at("readOnly") == true {
            let is_recursive = memory.support.is_recursive(mount);
            described.set("readOnly", true);
            described.set("recursiveReadOnly", if is_recursive { "Enabled" } else { "Disabled" });
        }
        described
    };
    if !container.items("volumeMounts").is_empty() {
        status.set("volumeMounts", container.items("volumeMounts").iter().map(describe).collect::<Value>());
    }
}

/// After the first failure an image is said to be backed off.
pub(crate) fn is_image_backed_off(failure: &crate::Failure) -> bool {
    failure.reason == "ErrImagePull" && failure.n_failures > 1
}

fn failed(failure: &crate::Failure, container: &Value) -> Value {
    match failure.reason.as_str() {
        // The error is kept in the message.
        "ErrImagePull" if is_image_backed_off(failure) => {
            let message =
                format!("Back-off pulling image {:?}: ErrImagePull: {}", container.text("image"), failure.message);
            waiting("ImagePullBackOff", &message)
        }
        reason => waiting(reason, &failure.message),
    }
}

fn phase(pod: &Value, inits: &[Value], mains: &[Value]) -> &'static str {
    let was = pod.text("status.phase");
    for terminal in ["Succeeded", "Failed"] {
        if was == terminal {
            return terminal;
        }
    }
    let code = |status: &Value| {
        let ended = status.at("state.terminated.exitCode").as_i64();
        ended.or(status.at("lastState.terminated.exitCode").as_i64())
    };
    let is = |status: &Value, state: &str| status.at("state").get(state).is_some();
    let deleting = !pod.at("metadata.deletionTimestamp").is_null();
    let ended = |status: &Value| status.at("state.terminated.exitCode").as_i64();
    let is_final = |status: &Value, is_init: bool| {
        let name = ContainerStatus::of(status).name();
        ended(status).is_some_and(|code| !restart_policy::applies(Pod::of(pod), name, is_init, code, code != 0))
    };
    if inits.iter().any(|init| ended(init) != Some(0) && is_final(init, true)) {
        return "Failed";
    }
    let ever = |status: &Value| is(status, "running") || code(status).is_some();
    // In a new sandbox, the init containers run again.
    let initializes = !mains.iter().any(ever) || inits.iter().any(|init| is(init, "running"));
    if inits.iter().any(|init| ended(init) != Some(0)) && initializes {
        return "Pending";
    }
    if mains.iter().any(|status| is(status, "waiting") && code(status).is_none()) {
        return "Pending";
    }
    if mains.iter().any(|status| is(status, "running")) {
        return "Running";
    }
    let all_zero = mains.iter().all(|status| code(status) == Some(0));
    let is_over = mains.iter().all(|status| if deleting { ended(status).is_some() } else { is_final(status, false) });
    match is_over {
        true if all_zero => "Succeeded",
        true => "Failed",
        false if mains.iter().any(ever) => "Running",
        false => "Pending",
    }
}

pub(crate) fn status(pod: &Value, world: &World, memory: &Memory, now: Timestamp, host_ip: &str) -> Value {
    let (mut inits, mut mains) = (Vec::new(), Vec::new());
    // Of a pod that was never admitted there is nothing to tell but why.
    let rejected = pod.text("status.phase") == "Failed" && pod.at("status.containerStatuses").is_null();
    for (container, is_init) in containers(pod) {
        let mut status = container_status(pod, container, is_init, world, memory);
        if memory.support.resizing {
            resize::describe(pod, container, world, memory, &mut status);
            describe_mounts(container, memory, &mut status);
        }
        if is_init { inits.push(status) } else { mains.push(status) }
    }
    // Sidecars count for readiness, and not for the phase.
    let is_of_sidecar = |status: &Value| {
        pod.items("spec.initContainers").iter().any(|init| is_sidecar(init) && init.at("name") == status.at("name"))
    };
    let (sidecars, plain_inits): (Vec<Value>, Vec<Value>) = inits.iter().cloned().partition(is_of_sidecar);
    let mut phase = phase(pod, &plain_inits, &mains);
    let mut status = json!({
        "qosClass": objects::kinds::pod::qos_class(pod.at("spec")),
        "startTime": memory.started.unwrap_or(now).rfc3339(), "hostIP": host_ip, "hostIPs": [{"ip": host_ip}],
    });
    let is_terminal = |phase: &str| ["Succeeded", "Failed"].contains(&phase);
    let deadline = pod
        .at("spec.activeDeadlineSeconds")
        .as_i64()
        .zip(memory.started)
        .map(|(seconds, started)| started.plus_secs(seconds));
    let is_overdue = deadline.is_some_and(|deadline| now >= deadline) && (memory.overran || !is_terminal(phase));
    let overdue =
        is_overdue.then_some(("DeadlineExceeded", "Pod was active on the node longer than the specified deadline"));
    let cause = memory.evicted.as_deref().map(|why| (crate::shutdown::reason_of(why), why)).or(overdue);
    let is_ending = cause.is_some()
        || crate::cannot_initialize(pod, world, memory)
        || !pod.at("metadata.deletionTimestamp").is_null();
    if is_terminal(pod.text("status.phase")) {
        // The phase and its reason are final.
    } else if is_ending && world.containers.iter().any(crate::must_be_stopped) {
        // A pod in a terminal phase is replaced at once, so none of its containers may still run.
        phase = if is_terminal(phase) { "Running" } else { phase };
    } else if let Some((reason, message)) = cause {
        phase = "Failed";
        status.set("reason", reason);
        status.set("message", message);
    } else if is_ending && !is_terminal(phase) {
        // It was deleted before all its containers had run, or it lost its sandbox and cannot initialize.
        phase = "Failed";
    }
    for kept in ["reason", "message", "nominatedNodeName"] {
        if pod.text("status.phase") == phase && !pod.at("status").at(kept).is_null() && status.get(kept).is_none() {
            status.set(kept, pod.at("status").at(kept).clone());
        }
    }
    status.set("phase", phase);
    if let Some(ip) = world.sandbox.as_ref().and_then(|sandbox| sandbox.ips.first()) {
        let ips = world.sandbox.iter().flat_map(|sandbox| &sandbox.ips);
        status.set("podIPs", ips.map(|ip| json!({"ip": ip})).collect::<Vec<_>>());
        status.set("podIP", ip.as_str());
    } else if is_terminal(phase) {
        // The last address stays in the status, although another pod may get it.
        for field in ["podIP", "podIPs"] {
            objects::strategy::restore(&mut status, pod.at("status"), field);
        }
    }
    let mut conditions = conditions(pod, world, phase, [&plain_inits, &sidecars, &mains], now);
    conditions.extend(restart_policy::condition(Pod::of(pod), world, memory, now));
    if memory.is_disrupted {
        let old = pod.items("status.conditions").iter().find(|old| old.text("reason") == "TerminationByKubelet");
        conditions.push(old.cloned().unwrap_or_else(|| json!({"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet", "message": memory.evicted, "lastTransitionTime": now.rfc3339()})));
    }
    status.set("conditions", conditions);
    if memory.support.resizing {
        resize::describe_pod(pod, world, memory, now, &mut status);
    }
    if rejected && world.containers.is_empty() {
        return status;
    }
    if !inits.is_empty() {
        status.set("initContainerStatuses", inits);
    }
    if !pod.items("spec.ephemeralContainers").is_empty() {
        let mut once = pod.clone();
        once.set("spec.restartPolicy", "Never");
        let of = |container: &Value| {
            let mut status = container_status(&once, container, false, world, memory);
            status["ready"] = false.into();
            status.remove_at("started");
            status
        };
        // One that is added to a finished pod never runs.
        let counts =
            |one: &&Value| !is_terminal(pod.text("status.phase")) || old_status(pod, one.text("name")).is_some();
        status.set(
            "ephemeralContainerStatuses",
            Vec::from_iter(pod.items("spec.ephemeralContainers").iter().filter(counts).map(of)),
        );
    }
    mains.sort_by(|a, b| a.text("name").cmp(b.text("name")));
    status.set("containerStatuses", mains);
    status
}

fn conditions(
    pod: &Value,
    world: &World,
    phase: &str,
    [inits, sidecars, mains]: [&[Value]; 3],
    now: Timestamp,
) -> Vec<Value> {
    let names = |statuses: &[Value], good: fn(&Value) -> bool| {
        let bad: Vec<&str> = statuses.iter().filter(|s| !good(s)).map(|s| s.text("name")).collect();
        bad.join(" ")
    };
    let unready = names(&[sidecars, mains].concat(), |status| status.at("ready") == true);
    let unfinished = names(inits, |status| status.at("state.terminated.exitCode") == 0);
    let unfinished =
        format!("{unfinished} {}", names(sidecars, |status| status.at("started") == true)).trim().to_string();
    let main_ran = mains.iter().any(|m| !m.text("containerID").is_empty());
    let ready: (bool, &str, String) = match phase {
        "Succeeded" => (false, "PodCompleted", String::new()),
        "Failed" => (false, "PodFailed", String::new()),
        _ if unready.is_empty() => (true, "", String::new()),
        _ => (false, "ContainersNotReady", format!("containers with unready status: [{unready}]")),
    };
    let initialized = match phase {
        "Succeeded" => (true, "PodCompleted", String::new()),
        _ if unfinished.is_empty() || main_ran => (true, "", String::new()),
        _ => (false, "ContainersNotInitialized", format!("containers with incomplete status: [{unfinished}]")),
    };
    let all = [
        ("PodReadyToStartContainers", (world.has_ready_sandbox(), "", String::new())),
        ("Initialized", initialized),
        ("Ready", ready.clone()),
        ("ContainersReady", ready),
        ("PodScheduled", (true, "", String::new())),
    ];
    let condition = |(ty, (holds, reason, message)): (&str, (bool, &str, String))| {
        let value = if holds { "True" } else { "False" };
        let old = pod.items("status.conditions").iter().find(|c| c.text("type") == ty && c.text("status") == value);
        let since = old.map_or_else(|| now.rfc3339(), |old| old.text("lastTransitionTime").to_string());
        let mut condition = json!({"type": ty, "status": value, "lastProbeTime": null, "lastTransitionTime": since});
        if !reason.is_empty() {
            condition.set("reason", reason);
        }
        if !message.is_empty() {
            condition.set("message", message);
        }
        condition
    };
    all.into_iter().map(condition).collect()
}
