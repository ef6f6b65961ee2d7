//! The container settings of a Compose service.

use super::Model;
use super::fields::{Fields, scalar};
use super::load::variables::Variables;
use super::service::Parts;
use anyhow::{Context, Result, bail};
use objects::views::{Container, SecurityContext};
use objects::{Value, ValueExt, json};
use std::collections::BTreeMap;

/// Kubernetes would expand `$(NAME)`, and reduce `$$`.
fn literal(words: Vec<String>) -> Value {
    words.iter().map(|word| word.replace('$', "$$")).collect()
}

/// `None` if the key is absent.
fn words(fields: &mut Fields, key: &'static str) -> Result<Option<Vec<String>>> {
    match fields.take(key) {
        Value::Null => Ok(None),
        Value::String(line) => super::words::split(&line).map(Some).context(key),
        Value::Array(items) if items.iter().all(|item| scalar(item).is_some()) => {
            Ok(items.iter().map(scalar).collect())
        }
        _ => bail!("{key}: must be text, or a list of texts"),
    }
}

pub(crate) fn seconds(fields: &mut Fields, key: &str) -> Result<Option<u64>> {
    let Some(text) = fields.text(key) else { return Ok(None) };
    let ms = objects::time::parse_duration_ms(&text)
        .with_context(|| format!("{key}: {text:?} is not a duration such as 30s"))?;
    Ok(Some(ms.unsigned_abs().div_ceil(1000)))
}

/// Compose's `512m` and `1gb` are binary units.
pub(crate) fn bytes(text: &str) -> Result<String> {
    const UNITS: [(char, u32); 4] = [('T', 40), ('G', 30), ('M', 20), ('K', 10)];
    let plain = text.to_uppercase().replace([' ', 'B', 'I'], "");
    let (number, shift) =
        UNITS.iter().find_map(|(unit, shift)| Some((plain.strip_suffix(*unit)?, *shift))).unwrap_or((&plain, 0));
    let number: f64 = number.parse().ok().with_context(|| format!("{text:?} is not a size such as 512m"))?;
    let n_bytes = (number * (1_u64 << shift) as f64) as u64;
    let exact = UNITS.iter().find(|(_, shift)| n_bytes > 0 && n_bytes.trailing_zeros() >= *shift);
    Ok(exact.map_or(n_bytes.to_string(), |(unit, shift)| format!("{}{unit}i", n_bytes >> shift)))
}

/// The assignments of the entries of `env_file` or `label_file`.
pub(crate) fn read_files(
    model: &Model,
    scope: &Variables,
    key: &str,
    entries: Vec<Value>,
) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    for mut entry in entries.into_iter().map(|entry| Fields::of("", entry)) {
        let path = entry.text("path").unwrap_or_default();
        let text = match std::fs::read(model.local(&path)) {
            Ok(bytes) => cli_support::manifests::decode(&bytes).with_context(|| format!("{key} {path}"))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && !entry.flag_or("required", true) => continue,
            Err(error) => bail!("{key}: cannot read {path}: {error}"),
        };
        match entry.text("format").as_deref() {
            None => scope.read_file(&text, &mut all).with_context(|| format!("{key} {path}"))?,
            Some("raw") => {
                for line in text.lines().map(str::trim_start).filter(|line| !line.starts_with('#')) {
                    let pair = line.split_once('=').or_else(|| Some((line, scope.values.get(line)?)));
                    all.extend(pair.map(|(name, value)| (name.into(), value.into())));
                }
            }
            Some(other) => bail!("{key}.format: {other:?} must be raw"),
        }
    }
    Ok(all)
}

pub(crate) fn environment(model: &Model, fields: &mut Fields) -> Result<BTreeMap<String, String>> {
    let (own, mut scope) = (fields.pairs("environment"), model.variables.clone());
    for (name, value) in own.iter().filter_map(|(name, value)| Some((name, scalar(value)?))) {
        scope.values.entry(name.clone()).or_insert(value);
    }
    let mut all = read_files(model, &scope, "env_file", fields.list("env_file"))?;
    for (name, value) in own {
        // A name without a value also removes the value of a file.
        match scalar(&value) {
            Some(value) => all.insert(name, value),
            None => all.remove(&name),
        };
    }
    Ok(all)
}

/// Docker does not restart an unhealthy container, so the check becomes a readiness probe.
fn probe(mut check: Fields, parts: &mut Parts) -> Result<Option<Value>> {
    let test = check.text("test").map_or_else(|| check.texts("test"), |line| vec!["CMD-SHELL".into(), line]);
    let command = match test.split_first() {
        _ if check.flag("disable") => return Ok(None),
        Some((kind, command)) if kind == "CMD" => command.to_vec(),
        Some((kind, line)) if kind == "CMD-SHELL" => vec!["/bin/sh".into(), "-c".into(), line.join(" ")],
        Some((kind, _)) if kind == "NONE" => return Ok(None),
        Some(_) => bail!("healthcheck.test must start with CMD, CMD-SHELL or NONE"),
        None => {
            if !check.unsupported().is_empty() {
                parts.unsupported.push("healthcheck has no test, and an image's HEALTHCHECK is not run".into());
            }
            return Ok(None);
        }
    };
    // A pod receives no traffic before its first check, so a long interval would delay it.
    const PERIOD_MAX_S: u64 = 10;
    let (period, timeout) =
        (seconds(&mut check, "interval")?.unwrap_or(PERIOD_MAX_S), seconds(&mut check, "timeout")?.unwrap_or(30));
    let retries: u32 = check.text("retries").map_or(Ok(3), |text| text.parse()).context("healthcheck.retries")?;
    for key in ["start_period", "start_interval"].into_iter().filter(|key| !check.take(key).is_null()) {
        parts.notes.push(format!("healthcheck.{key} has no effect; a start can take any time"));
    }
    parts.unsupported.extend(check.unsupported());
    Ok(Some(json!({
        "exec": {"command": literal(command)}, "periodSeconds": period.clamp(1, PERIOD_MAX_S),
        "timeoutSeconds": timeout.max(1), "failureThreshold": retries.max(1),
    })))
}

fn security(fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<Value> {
    let mut context = json!({});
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
            "no-new-privileges" | "no-new-privileges:true" => {
                SecurityContext::edit(&mut context).allow_privilege_escalation().set(false)
            }
            "no-new-privileges:false" => {}
            "seccomp:unconfined" => SecurityContext::edit(&mut context).seccomp_profile().type_().set("Unconfined"),
            "apparmor:unconfined" | "label:disable" => unsupported.push(format!("security_opt {option} is ignored")),
            _ => bail!("security_opt: {option} cannot be applied"),
        }
    }
    Ok(context)
}

fn resources(fields: &mut Fields, deploy: &mut Fields, unsupported: &mut Vec<String>) -> Result<Value> {
    let (mut all, mut declared) = (json!({}), deploy.nested("resources"));
    if let Some(quota) = fields.text("cpu_quota") {
        let quota: i64 = quota.parse().context("cpu_quota")?;
        let period: i64 = fields.text("cpu_period").map_or(Ok(100_000), |text| text.parse()).context("cpu_period")?;
        if quota > 0 && period > 0 {
            all.set("limits.cpu", format!("{}m", (quota.saturating_mul(1_000) / period).max(1)));
        }
    }
    for (section, field, older) in
        [("limits", "limits", ["cpus", "mem_limit"]), ("reservations", "requests", ["", "mem_reservation"])]
    {
        let (mut amounts, [cpu_key, memory_key]) = (declared.nested(section), older);
        let cpu = amounts.text("cpus").or(fields.text(cpu_key)).map(|text| text.parse::<f32>());
        let cpu = cpu.transpose().context("cpus")?.map(|cpus| cpus.to_string());
        let memory =
            amounts.text("memory").or(fields.text(memory_key)).as_deref().map(bytes).transpose().context("memory")?;
        for (name, amount) in [("cpu", cpu), ("memory", memory)] {
            // Zero means no limit.
            amount
                .into_iter()
                .filter(|amount| amount != "0")
                .for_each(|amount| all.set(&format!("{field}.{name}"), amount));
        }
        unsupported.extend(amounts.unsupported());
    }
    // Without a request, Kubernetes reserves the whole limit, and Docker reserves nothing.
    for name in all.at("limits").as_object().cloned().unwrap_or_default().keys() {
        all.default_to(&format!("requests.{name}"), "0");
    }
    unsupported.extend(declared.unsupported());
    Ok(all)
}

fn command(container: &mut Value, fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<()> {
    let (entrypoint, arguments) = match (words(fields, "entrypoint")?, words(fields, "command")?) {
        // An empty entrypoint removes the image's.
        (Some(entrypoint), command) if entrypoint.concat().is_empty() => {
            if command.is_none() {
                unsupported.push("an empty entrypoint is ignored without a command; specify the command".into());
            }
            (command, None)
        }
        both => both,
    };
    for (field, words) in [("command", entrypoint), ("args", arguments)] {
        if let Some(words) = words.filter(|words| !words.is_empty()) {
            container.set(field, literal(words));
        }
    }
    Ok(())
}

fn lifecycle(container: &mut Value, fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<()> {
    for (key, field) in
        [("post_start", "lifecycle.postStart.exec.command"), ("pre_stop", "lifecycle.preStop.exec.command")]
    {
        match fields.list(key).as_mut_slice() {
            [] => {}
            [hook] if hook.as_object().is_some_and(|keys| keys.len() == 1) => {
                container.set(field, words(&mut Fields::of("", hook.take()), "command")?.context(key)?);
            }
            _ => unsupported.push(format!("{key} is ignored; it can have only one hook, with only a command")),
        }
    }
    if let Some(written) = fields.text("stop_signal") {
        let signal = format!("SIG{}", written.to_uppercase().trim_start_matches("SIG"));
        match objects::signal::number(&signal) {
            Some(_) => Container::edit(container).lifecycle().stop_signal().set(signal),
            None => unsupported.push(format!("stop_signal: {written} is ignored; use a name such as SIGQUIT")),
        }
    }
    Ok(())
}

pub(crate) fn container(fields: &mut Fields, deploy: &mut Fields, parts: &mut Parts) -> Result<Value> {
    let (name, unsupported) = (&parts.name, &mut parts.unsupported);
    let is_built = !fields.take("build").is_null();
    let image =
        fields.text("image").context("it has no image; build it with `balsa deploy`, or name one in `image`")?;
    if is_built {
        unsupported.push(format!("build is not run; {image} must be in a registry or an image archive"));
    }
    let policy = match fields.text("pull_policy").as_deref() {
        Some("always") => "Always",
        Some("never") => "Never",
        None | Some("missing" | "if_not_present") => "IfNotPresent",
        Some(other) => {
            unsupported.push(format!("pull_policy: {other} is not supported; only a missing image is pulled"));
            "IfNotPresent"
        }
    };
    let mut container = json!({
        "name": name, "image": image, "imagePullPolicy": policy, "stdin": fields.flag("stdin_open"), "tty": fields.flag("tty"),
        "securityContext": security(fields, unsupported)?, "resources": resources(fields, deploy, unsupported)?,
    });
    command(&mut container, fields, unsupported)?;
    lifecycle(&mut container, fields, unsupported)?;
    fields.text("working_dir").into_iter().for_each(|path| Container::edit(&mut container).working_dir().set(path));
    probe(fields.nested("healthcheck"), parts)?
        .into_iter()
        .for_each(|probe| Container::edit(&mut container).readiness_probe().set(probe));
    Ok(container)
}
