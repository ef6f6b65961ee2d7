//! The settings of a Compose service that belong to its pod. Pure.

use super::container::seconds;
use super::fields::{Fields, label, scalar};
use anyhow::{Result, bail};
use objects::views::{DnsPolicy, PodSpec};
use objects::{Value, ValueExt, json};
use std::collections::BTreeSet;

/// Docker lets every user listen on any port, and ping.
const NETWORK_SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

fn namespaces(spec: &mut Value, fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<()> {
    let mut sysctls = fields.pairs("sysctls");
    match fields.text("network_mode").as_deref() {
        None | Some("" | "bridge" | "default") => {
            for (name, value) in NETWORK_SYSCTLS {
                sysctls.entry(name.into()).or_insert(value.into());
            }
        }
        Some("host") => {
            PodSpec::edit(spec).host_network().set(true);
            PodSpec::edit(spec).dns_policy().set(DnsPolicy::ClusterFirstWithHostNet);
            unsupported.push("network_mode: it has the network of whichever node runs it".into());
        }
        Some(other) => bail!("network_mode: {other} is not supported"),
    }
    let sysctls = sysctls.into_iter().map(|(name, value)| json!({"name": name, "value": scalar(&value)}));
    PodSpec::edit(spec).security_context().sysctls().set(Value::from_iter(sysctls));
    for (key, field) in [("pid", "hostPID"), ("ipc", "hostIPC")] {
        match fields.text(key) {
            Some(mode) if mode == "host" => spec.set(field, true),
            Some(mode) => unsupported.push(format!("{key}: {mode} is not supported, and is ignored")),
            None => {}
        }
    }
    // The pod's first process then reaps orphans, as an init does.
    if fields.flag("init") && spec.get("hostPID").is_none() {
        PodSpec::edit(spec).share_process_namespace().set(true);
    }
    Ok(())
}

fn names(spec: &mut Value, fields: &mut Fields, unsupported: &mut Vec<String>) {
    if let Some(name) = fields.text("hostname") {
        PodSpec::edit(spec).hostname().set(label(&name));
    }
    let (mut aliases, entries) = (Vec::new(), fields.texts("extra_hosts"));
    let pairs = entries.iter().map(|entry| entry.split_once('=').unwrap_or((entry, "")));
    for (host, ip) in BTreeSet::from_iter(pairs.map(|(host, ip)| (host, ip.trim_matches(['[', ']'])))) {
        match ip.parse::<std::net::IpAddr>() {
            Ok(ip) => aliases.push(json!({"ip": ip, "hostnames": [host]})),
            Err(_) => unsupported.push(format!("extra_hosts: {ip} is not an IP address, so {host} is ignored")),
        }
    }
    let option = |text: &String| match text.split_once(':') {
        Some((name, value)) => json!({"name": name, "value": value}),
        None => json!({"name": text}),
    };
    let options = Vec::from_iter(fields.texts("dns_opt").iter().map(option));
    for (field, list) in
        [("hostAliases", aliases), ("dnsConfig.options", options), ("dnsConfig.searches", fields.list("dns_search"))]
    {
        if !list.is_empty() {
            spec.set(field, list);
        }
    }
}

pub(crate) fn spec(fields: &mut Fields, unsupported: &mut Vec<String>) -> Result<Value> {
    // Variables such as `REDIS_PORT=tcp://...` break programs that read the same names.
    let mut spec = json!({"enableServiceLinks": false, "automountServiceAccountToken": false});
    PodSpec::edit(&mut spec)
        .termination_grace_period_seconds()
        .set(seconds(fields, "stop_grace_period")?.unwrap_or(10));
    namespaces(&mut spec, fields, unsupported)?;
    names(&mut spec, fields, unsupported);
    let mut groups = Vec::new();
    for group in fields.texts("group_add") {
        match group.parse::<u32>() {
            Ok(id) => groups.push(id),
            Err(_) => unsupported.push(format!("group_add: {group} is ignored; use the numeric ID")),
        }
    }
    if !groups.is_empty() {
        PodSpec::edit(&mut spec).security_context().supplemental_groups().set(groups);
    }
    if let Some(runtime) = fields.text("runtime").filter(|name| name != "runc") {
        PodSpec::edit(&mut spec).runtime_class_name().set(label(&runtime));
    }
    if let Some(architecture) = fields.text("platform").as_deref().and_then(|platform| platform.split('/').nth(1)) {
        let architecture = architecture.replace("x86_64", "amd64").replace("aarch64", "arm64");
        PodSpec::edit(&mut spec).node_selector().set(json!({"kubernetes.io/arch": architecture}));
    }
    Ok(spec)
}
