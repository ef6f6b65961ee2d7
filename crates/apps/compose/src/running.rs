//! The kind of workload that keeps a service's restart policy, and the order of the starts. Pure.

use super::fields::{Fields, scalar};
use super::service::Parts;
use super::{NAME, Project, object, tasks};
use anyhow::{Context, Result, bail, ensure};
use objects::compose::{Condition, DEPENDENCIES_MAX, DEPENDS_ON, Dependency, REPLACE_DELETED_PODS, WorkloadKind};
use objects::kinds::net::texts;
use objects::views::{Job, PodTemplateSpec, RestartPolicy};
use objects::{Value, ValueExt, json};
use std::collections::BTreeMap;

/// YAML 1.1 reads `no` as `false`.
const NEVER: [&str; 3] = ["no", "none", "false"];

#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Always,
    /// The file has no policy.
    Unstated,
    Never,
    /// With the number of attempts.
    OnFailure(Option<u32>),
}

/// The services that a service waits for.
pub(crate) fn awaited_by(service: &Value) -> BTreeMap<&str, Condition> {
    let implied = ["links", "volumes_from"].into_iter().flat_map(|key| texts(service, key));
    let implied = implied.filter(|entry| !entry.starts_with("container:")).filter_map(|entry| entry.split(':').next());
    let mut all = BTreeMap::from_iter(implied.map(|name| (name, Condition::Started)));
    for (name, dependency) in service.at("depends_on").as_object().into_iter().flatten() {
        let condition = match dependency.text("condition") {
            "service_healthy" => Condition::Ready,
            "service_completed_successfully" => Condition::Complete,
            _ => Condition::Started,
        };
        all.insert(name, condition);
    }
    all
}

/// Each service comes after those that it waits for.
pub(crate) fn start_order(services: &BTreeMap<String, Value>) -> Result<Vec<&str>> {
    let mut waiting = BTreeMap::from_iter(services.iter().map(|(name, service)| (name.as_str(), awaited_by(service))));
    let mut order = Vec::new();
    while !waiting.is_empty() {
        let free = waiting.iter().filter(|(_, awaited)| awaited.keys().all(|other| !waiting.contains_key(other)));
        let free = Vec::from_iter(free.map(|(name, _)| *name));
        if free.is_empty() {
            bail!("depends_on: there is a cycle among {}", Vec::from_iter(waiting.into_keys()).join(", "));
        }
        for name in free {
            waiting.remove(name);
            order.push(name);
        }
    }
    Ok(order)
}

/// An invalid policy must reach `restart`, which rejects it.
pub(crate) fn restart_always(service: &mut Value) {
    let written = service.get("restart").and_then(Value::as_str).unwrap_or_default();
    let name = written
        .split_once(':')
        .filter(|(_, attempts)| attempts.parse::<u32>().is_ok())
        .map_or(written, |(name, _)| name);
    if ["", "no", "none", "false", "on-failure", "unless-stopped"].contains(&name) {
        service.set("restart", "always");
    }
    if runs_once(service) {
        service.object("deploy").remove("restart_policy");
    }
}

fn restart(fields: &mut Fields, deploy: &mut Fields, parts: &mut Parts) -> Result<Restart> {
    let mut policy = deploy.nested("restart_policy");
    let written = policy.text("condition").or(fields.text("restart")).unwrap_or_default();
    let (name, attempts) = match written.split_once(':') {
        Some((name, attempts)) => (name, Some(attempts.to_string())),
        None if written == "on-failure" => (written.as_str(), policy.text("max_attempts")),
        None => (written.as_str(), None),
    };
    let attempts: Option<u32> =
        attempts.map(|text| text.parse()).transpose().context("restart: the number of attempts")?;
    parts.unsupported.extend(policy.unsupported());
    Ok(match name {
        "always" | "unless-stopped" | "any" => Restart::Always,
        "" => Restart::Unstated,
        _ if NEVER.contains(&name) => Restart::Never,
        "on-failure" => Restart::OnFailure(attempts.filter(|n| *n > 0)),
        _ => bail!("restart: {written:?} must be no, always, on-failure or unless-stopped"),
    })
}

fn replicas(service: &Value) -> Result<u32> {
    let written = scalar(service.at("deploy.replicas")).or(scalar(service.at("scale")));
    written.map_or(Ok(1), |text| text.parse()).context("deploy.replicas")
}

pub(crate) fn is_global(service: &Value) -> bool {
    service.pointer("/deploy/mode").is_some_and(|mode| mode == "global")
}

pub(crate) fn is_single(service: &Value) -> bool {
    !is_global(service) && replicas(service).is_ok_and(|n| n <= 1)
}

/// Whether the file forbids any restart.
pub(crate) fn runs_once(service: &Value) -> bool {
    let mut policies = ["/deploy/restart_policy/condition", "/restart"].into_iter();
    policies
        .find_map(|path| service.pointer(path).and_then(scalar))
        .is_some_and(|policy| NEVER.contains(&policy.as_str()))
}

/// Whether the file asks for another attempt after a failure.
pub(crate) fn restarts_on_failure(service: &Value) -> bool {
    let policies = ["/restart", "/deploy/restart_policy/condition"].map(|path| service.pointer(path).and_then(scalar));
    policies.iter().flatten().any(|policy| !policy.is_empty() && !NEVER.contains(&policy.as_str()))
}

fn dependencies(
    project: &Project,
    definition: &Value,
    fields: &mut Fields,
    parts: &mut Parts,
) -> Result<Vec<Dependency>> {
    for (name, settings) in fields.pairs("depends_on") {
        let mut settings = Fields::of("depends_on.", settings);
        let known = ["service_started", "service_healthy", "service_completed_successfully"];
        if let Some(condition) = settings.text("condition").filter(|text| !known.contains(&text.as_str())) {
            bail!("depends_on.{name}.condition: {condition:?} must be one of {}", known.join(", "));
        }
        if !settings.flag_or("required", true) && project.kinds.contains_key(&name) {
            parts.unsupported.push(format!("depends_on.required: it waits for {name} even if that fails"));
        }
        if settings.flag("restart") {
            parts.unsupported.push(format!("depends_on.restart: it is not restarted with {name}"));
        }
        parts.unsupported.extend(settings.unsupported());
    }
    let mut all = Vec::new();
    for (name, condition) in awaited_by(definition) {
        let (Some(kind), Some(other)) = (project.kinds.get(name), project.services.get(name)) else {
            parts.unsupported.push(format!("depends_on: it starts without {name}, which is not imported"));
            continue;
        };
        if condition == Condition::Ready
            && other.at("healthcheck.test").is_null()
            && other.get(super::images::RESOLVED).is_none()
        {
            parts
                .unsupported
                .push(format!("depends_on: an image's HEALTHCHECK is not run; give {name} a healthcheck.test"));
        }
        ensure!(!tasks::is_scheduled(other), "depends_on: {name} runs on a schedule, so nothing can wait for it");
        if replicas(other)? > 0 {
            all.push(Dependency { kind: *kind, name: super::fields::label(name), condition });
        }
    }
    ensure!(all.len() <= DEPENDENCIES_MAX, "depends_on: it waits for more than {DEPENDENCIES_MAX} services");
    Ok(all)
}

/// A failure is not retried, also after the command has exited.
pub(crate) fn forbid_retries(job: &mut Value) {
    Job::edit(job).spec().backoff_limit().set(0);
    Job::edit(job).spec().template().spec().restart_policy().set(RestartPolicy::Never);
}

fn job(mut template: Value, restart: Restart, replicas: u32, name: &str) -> Value {
    // A failure of the program cannot be distinguished from a reboot of its node.
    let attempts = if let Restart::OnFailure(Some(attempts)) = restart { attempts } else { i32::MAX.unsigned_abs() };
    PodTemplateSpec::edit(&mut template).spec().restart_policy().set(RestartPolicy::OnFailure);
    let spec =
        json!({"template": template, "backoffLimit": attempts, "completions": replicas, "parallelism": replicas});
    let mut job = object("batch/v1", "Job", name, spec);
    if restart == Restart::Never {
        forbid_retries(&mut job);
    } else {
        Job::edit(&mut job).metadata().annotations().set(json!({REPLACE_DELETED_PODS: "true"}));
    }
    job
}

/// Whether a pod has data that the file does not allow a second pod to use.
fn has_own_data(pod: PodTemplateSpec) -> bool {
    let mut data = super::colocation::data_of(pod.spec());
    for claim in super::sharing::shared_claims(pod) {
        data.remove(&super::colocation::Data::Claim(claim.into()));
    }
    !data.is_empty()
}

/// `fields` and `deploy` are those of `definition`.
pub(crate) fn workload(
    project: &Project,
    definition: &Value,
    (fields, deploy): (&mut Fields, &mut Fields),
    mut template: Value,
    parts: &mut Parts,
) -> Result<(WorkloadKind, Value)> {
    let dependencies = dependencies(project, definition, fields, parts)?;
    if !dependencies.is_empty() && project.has_containerd {
        PodTemplateSpec::edit(&mut template).metadata().labels().insert(DEPENDS_ON, "true");
        PodTemplateSpec::edit(&mut template)
            .metadata()
            .annotations()
            .insert(DEPENDS_ON, json!(dependencies).to_string());
        PodTemplateSpec::edit(&mut template).spec().scheduling_gates().set(json!([{"name": DEPENDS_ON}]));
    }
    let (restart, replicas, mode) = (restart(fields, deploy, parts)?, replicas(definition)?, deploy.text("mode"));
    if let Some(mode) = mode.as_deref().filter(|mode| !["global", "replicated"].contains(mode)) {
        parts.unsupported.push(format!("deploy.mode: {mode} is not supported, and is ignored"));
    }
    drop((deploy.take("replicas"), fields.take("scale")));
    let (name, is_global) = (parts.name.clone(), mode.as_deref() == Some("global"));
    let (selector, has_data) = (json!({"matchLabels": {NAME: name}}), has_own_data(PodTemplateSpec::of(&template)));
    if replicas == 1 && !is_global {
        // A program that listens on its service's name must find its own address there.
        PodTemplateSpec::edit(&mut template).spec().hostname().set_default(name.as_str());
    } else {
        parts.notes.push("its name has one address, which spreads the connections over the replicas".into());
    }
    if replicas == 1 && has_data && !is_global {
        // The next pod must not open the data while a deleted one is still stopping.
        let term = json!({"labelSelector": selector, "topologyKey": super::placement::HOSTNAME});
        PodTemplateSpec::edit(&mut template).spec().affinity().pod_anti_affinity().required().set(vec![term]);
    }
    if tasks::is_scheduled(definition) {
        // `restart: always` comes with an anchor of the application's settings, and would repeat the task without end.
        let restart = match restart {
            Restart::OnFailure(attempts) => Restart::OnFailure(attempts.or(Some(tasks::RETRIES))),
            _ => Restart::Never,
        };
        return Ok((WorkloadKind::Job, job(template, restart, replicas, &name)));
    }
    // Without containerd, a one-shot service runs again anyway, so only an explicit policy gives a Job there.
    let is_server =
        is_global || (restart != Restart::Never && (!definition.items("ports").is_empty() || !project.has_containerd));
    if project.awaited.contains(&parts.service) || (restart != Restart::Always && !is_server) {
        parts.notes.push(match restart {
            Restart::Never => "it runs once, and is not restarted after a failure or the loss of its pod".into(),
            _ => "it runs until it exits with 0, and is restarted after a failure or the loss of its pod".into(),
        });
        return Ok((WorkloadKind::Job, job(template, restart, replicas, &name)));
    }
    if restart != Restart::Always {
        parts.notes.push("it counts as a server, and is restarted whenever it exits".into());
    }
    if is_global {
        return Ok((
            WorkloadKind::DaemonSet,
            object("apps/v1", "DaemonSet", &name, json!({"selector": selector, "template": template})),
        ));
    }
    // Two versions must not write to one volume, or listen on one port of the host.
    let strategy =
        if has_data || PodTemplateSpec::of(&template).spec().host_network() { "Recreate" } else { "RollingUpdate" };
    let spec =
        json!({"replicas": replicas, "strategy": {"type": strategy}, "selector": selector, "template": template});
    Ok((WorkloadKind::Deployment, object("apps/v1", "Deployment", &name, spec)))
}
