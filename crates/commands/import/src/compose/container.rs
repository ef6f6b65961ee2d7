//! The container and pod settings of a Compose service.

use super::Project;
use super::fields::{Fields, scalar};
use anyhow::{Context, Result, bail};
use objects::{Value, ValueExt, json};
use std::collections::BTreeMap;

/// Kubernetes would expand `$(NAME)`, and reduce `$$`.
fn literal(words: Vec<String>) -> Value {
    words.iter().map(|word| word.replace('$', "$$")).collect()
}

fn words(fields: &mut Fields, key: &str) -> Result<Vec<String>> {
    match fields.text(key) {
        Some(line) => shlex::split(&line).with_context(|| format!("{key}: a quote is not closed")),
        None => Ok(fields.texts(key)),
    }
}

fn seconds(fields: &mut Fields, key: &str) -> Result<Option<u64>> {
    let Some(text) = fields.text(key) else { return Ok(None) };
    let ms = objects::time::parse_duration_ms(&text)
        .with_context(|| format!("{key}: {text:?} is not a duration such as 30s"))?;
    Ok(Some(ms.unsigned_abs().div_ceil(1000)))
}

/// Compose's `512m` and `1gb` are binary units.
pub(super) fn bytes(text: &str) -> String {
    let text = text.to_uppercase().replace([' ', 'B', 'I'], "");
    if text.ends_with(['K', 'M', 'G', 'T']) { text + "i" } else { text }
}

pub(super) fn environment(project: &Project, fields: &mut Fields) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    for entry in fields.list("env_file") {
        let path = entry.as_str().unwrap_or(entry.text("path"));
        match std::fs::read(project.directory.join(path)) {
            Ok(bytes) => all.extend(
                project
                    .variables
                    .read_file(&cli_support::manifests::decode(&bytes)?)
                    .with_context(|| format!("env_file {path}"))?,
            ),
            Err(_) if *entry.at("required") == false => {}
            Err(error) => bail!("env_file: cannot read {path}: {error}"),
        }
    }
    for (name, value) in fields.pairs("environment") {
        let value = scalar(&value).or_else(|| project.variables.values.get(&name).cloned());
        all.extend(value.map(|value| (name, value)));
    }
    Ok(all)
}

/// Docker does not restart an unhealthy container, so the check becomes a readiness probe.
fn probe(mut check: Fields, unsupported: &mut Vec<String>) -> Result<Option<Value>> {
    let test = check.text("test").map_or_else(|| check.texts("test"), |line| vec!["CMD-SHELL".into(), line]);
    let command = match test.split_first() {
        _ if check.flag("disable") => return Ok(None),
        Some((kind, command)) if kind == "CMD" => command.to_vec(),
        Some((kind, line)) if kind == "CMD-SHELL" => vec!["/bin/sh".into(), "-c".into(), line.join(" ")],
        _ => return Ok(None),
    };
    // A pod receives no traffic before its first check, so a long interval would delay it.
    const PERIOD_MAX_S: u64 = 10;
    let (period, timeout) =
        (seconds(&mut check, "interval")?.unwrap_or(PERIOD_MAX_S), seconds(&mut check, "timeout")?.unwrap_or(30));
    let retries: u32 = check.text("retries").map_or(Ok(3), |text| text.parse()).context("healthcheck.retries")?;
    ["start_period", "start_interval"].into_iter().for_each(|key| drop(check.take(key)));
    unsupported.extend(check.unsupported());
    Ok(Some(json!({
        "exec": {"command": literal(command)}, "periodSeconds": period.clamp(1, PERIOD_MAX_S),
        "timeoutSeconds": timeout.max(1), "failureThreshold": retries.max(1),
    })))
}

fn security(fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<Value> {
    let mut context = json!({});
    for (id, field) in fields.text("user").unwrap_or_default().split_terminator(':').zip(["runAsUser", "runAsGroup"]) {
        let number = if id == "root" { Ok(0) } else { id.parse::<u32>() };
        context.set(field, number.ok().with_context(|| format!("user: {id:?} is a name; use the numeric ID"))?);
    }
    for (key, field) in [("privileged", "privileged"), ("read_only", "readOnlyRootFilesystem")] {
        if fields.flag(key) {
            context.set(field, true);
        }
    }
    for (key, field) in [("cap_add", "capabilities.add"), ("cap_drop", "capabilities.drop")] {
        let names: Vec<String> =
            fields.texts(key).iter().map(|name| name.to_uppercase().trim_start_matches("CAP_").into()).collect();
        if !names.is_empty() {
            context.set(field, names);
        }
    }
    for option in fields.texts("security_opt") {
        match option.replace('=', ":").as_str() {
            "no-new-privileges" | "no-new-privileges:true" => context.set("allowPrivilegeEscalation", false),
            "seccomp:unconfined" => context.set("seccompProfile.type", "Unconfined"),
            "apparmor:unconfined" | "label:disable" => unsupported.push(format!("security_opt {option} is ignored")),
            _ => bail!("security_opt: {option} cannot be applied"),
        }
    }
    Ok(context)
}

fn resources(fields: &mut Fields, deploy: &mut Fields, unsupported: &mut Vec<String>) -> Value {
    let (mut all, mut declared) = (json!({}), deploy.nested("resources"));
    for (section, field, older) in
        [("limits", "limits", ["cpus", "mem_limit"]), ("reservations", "requests", ["", "mem_reservation"])]
    {
        let (mut amounts, [cpu_key, memory_key]) = (declared.nested(section), older);
        let cpu = amounts.text("cpus").or(fields.text(cpu_key));
        let memory = amounts.text("memory").or(fields.text(memory_key)).as_deref().map(bytes);
        for (name, amount) in [("cpu", cpu), ("memory", memory)] {
            amount.into_iter().for_each(|amount| all.set(&format!("{field}.{name}"), amount));
        }
        unsupported.extend(amounts.unsupported());
    }
    // Without a request, Kubernetes reserves the whole limit, and Docker reserves nothing.
    for name in all.at("limits").as_object().cloned().unwrap_or_default().keys() {
        all.default_to(&format!("requests.{name}"), "0");
    }
    unsupported.extend(declared.unsupported());
    all
}

pub(super) fn container(
    name: &str,
    fields: &mut Fields,
    deploy: &mut Fields,
    unsupported: &mut Vec<String>,
) -> Result<Value> {
    let is_built = !fields.take("build").is_null();
    let image = fields.text("image").context("it has no image; build and push one, and name it in `image`")?;
    if is_built {
        unsupported.push(format!("build is not run; {image} must be in a registry or an image archive"));
    }
    let policy = match fields.text("pull_policy").as_deref() {
        Some("always") => "Always",
        Some("never") => "Never",
        _ => "IfNotPresent",
    };
    let mut container = json!({
        "name": name, "image": image, "imagePullPolicy": policy, "stdin": fields.flag("stdin_open"), "tty": fields.flag("tty"),
        "securityContext": security(fields, unsupported)?, "resources": resources(fields, deploy, unsupported),
    });
    for (key, field) in [("entrypoint", "command"), ("command", "args")] {
        let words = words(fields, key)?;
        if !words.is_empty() {
            container.set(field, literal(words));
        }
    }
    fields.text("working_dir").into_iter().for_each(|path| container.set("workingDir", path));
    probe(fields.nested("healthcheck"), unsupported)?
        .into_iter()
        .for_each(|probe| container.set("readinessProbe", probe));
    Ok(container)
}

pub(super) fn pod(fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<Value> {
    // Variables such as `REDIS_PORT=tcp://...` break programs that read the same names.
    let mut spec = json!({"enableServiceLinks": false, "automountServiceAccountToken": false});
    spec.set("terminationGracePeriodSeconds", seconds(fields, "stop_grace_period")?.unwrap_or(10));
    fields.text("hostname").into_iter().for_each(|name| spec.set("hostname", super::fields::label(&name)));
    match fields.text("network_mode").as_deref() {
        None | Some("bridge") => {}
        Some("host") => {
            spec.set("hostNetwork", true);
            spec.set("dnsPolicy", "ClusterFirstWithHostNet");
        }
        Some(other) => bail!("network_mode: {other} is not supported"),
    }
    for (key, field) in [("pid", "hostPID"), ("ipc", "hostIPC")] {
        match fields.text(key) {
            Some(mode) if mode == "host" => spec.set(field, true),
            Some(mode) => unsupported.push(format!("{key}: {mode} is not supported, and is ignored")),
            None => {}
        }
    }
    // The pod's first process then reaps orphans, as an init does.
    if fields.flag("init") && spec.get("hostPID").is_none() {
        spec.set("shareProcessNamespace", true);
    }
    let sysctls =
        fields.pairs("sysctls").into_iter().map(|(name, value)| json!({"name": name, "value": scalar(&value)}));
    spec.set("securityContext.sysctls", sysctls.collect::<Value>());
    let mut aliases = Vec::new();
    for (entry, value) in fields.pairs("extra_hosts") {
        let (host, ip) =
            value.as_str().map_or_else(|| entry.split_once(':').unwrap_or((&entry, "")), |ip| (&entry, ip));
        match ip.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) => aliases.push(json!({"ip": ip, "hostnames": [host]})),
            Err(_) => unsupported.push(format!("extra_hosts: {ip} is not an IP address, so {host} is ignored")),
        }
    }
    spec.set("hostAliases", aliases);
    Ok(spec)
}
