//! The objects for one Compose service.

use super::fields::{Fields, label, scalar};
use super::mounts::Mounts;
use super::ports::{self, Port};
use super::{Project, container};
use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::{Map, Value, ValueExt, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

const NAME: &str = "app.kubernetes.io/name";
const NETWORK: &str = "network.compose.balsa.dev";

pub(super) struct Translated {
    pub(super) workload: Value,
    /// With the other objects, and the notes.
    pub(super) parts: Mounts,
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn service_ports<'a>(ports: impl Iterator<Item = (u16, &'a Port)>) -> Vec<Value> {
    let distinct: BTreeSet<(u16, u16, &str)> =
        ports.map(|(number, port)| (number, port.target, port.protocol.as_str())).collect();
    let entry = |(number, target, protocol): (u16, u16, &str)| json!({"name": format!("{}-{number}", protocol.to_lowercase()), "port": number, "targetPort": target, "protocol": protocol});
    distinct.into_iter().map(entry).collect()
}

/// The Services and the NetworkPolicy. Returns the labels that the pods need.
fn connect(project: &Project, name: &str, fields: &mut Fields, parts: &mut Mounts) -> Result<Value> {
    let mut ports = Vec::new();
    for entry in fields.list("ports").into_iter().chain(fields.list("expose")) {
        ports.extend(ports::parse(entry, &mut parts.unsupported)?);
    }
    let (mut labels, selector) = (json!({NAME: name}), json!({NAME: name}));
    let mut networks = fields.pairs("networks");
    if networks.is_empty() {
        networks.insert("default".into(), Value::Null);
    }
    let (mut aliases, mut peers) = (Vec::from_iter(fields.text("container_name")), Vec::new());
    for (network, settings) in networks {
        let (key, mut settings) = (format!("{NETWORK}/{}", label(&network)), Fields::of("networks.", settings));
        aliases.extend(settings.texts("aliases"));
        parts.unsupported.extend(settings.unsupported());
        peers.push(json!({"podSelector": {"matchLabels": {&key: "true"}}}));
        labels.object("").insert(key, "true".into());
    }
    // As in Compose, every port is reachable by name, even while the health check fails: it may use that name.
    let inside = service_ports(ports.iter().map(|port| (port.target, port)));
    for alias in aliases.iter().filter(|alias| label(alias) != alias.to_lowercase()) {
        parts.notes.push(format!("{alias} is not a valid host name; other services must use {}", label(alias)));
    }
    let aliases = aliases.iter().map(|alias| label(alias)).filter(|alias| !project.service_names.contains(alias));
    for host in aliases.chain([name.to_string()]).collect::<BTreeSet<_>>() {
        parts.objects.push(object(
            "v1",
            "Service",
            &host,
            json!({"clusterIP": "None", "publishNotReadyAddresses": true, "selector": selector, "ports": inside}),
        ));
    }
    let outside = service_ports(ports.iter().filter_map(|port| Some((port.published?, port))));
    if project.has_several_networks {
        let mut rules = vec![json!({"from": peers})];
        let open: Value = outside
            .iter()
            .map(|port| json!({"port": port.at("targetPort"), "protocol": port.at("protocol")}))
            .collect();
        rules.extend((!outside.is_empty()).then(|| json!({"ports": open})));
        parts.objects.push(object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            name,
            json!({"podSelector": {"matchLabels": selector}, "ingress": rules}),
        ));
    }
    if !outside.is_empty() {
        let spec = json!({"type": "LoadBalancer", "selector": selector, "ports": outside});
        parts.objects.push(object("v1", "Service", &format!("{name}-published"), spec));
    }
    Ok(labels)
}

fn mount_all(project: &Project, name: &str, fields: &mut Fields, parts: &mut Mounts) -> Result<()> {
    for entry in fields.list("volumes") {
        parts.volume(project, name, entry)?;
    }
    for place in [("secrets", "/run/secrets"), ("configs", "/")] {
        for entry in fields.list(place.0) {
            parts.content(project, name, place, entry)?;
        }
    }
    fields.texts("tmpfs").iter().for_each(|entry| parts.tmpfs(entry.split(':').next().unwrap_or(entry)));
    if let Some(size) = fields.text("shm_size") {
        parts.tmpfs("/dev/shm");
        parts
            .volumes
            .last_mut()
            .into_iter()
            .for_each(|volume| volume.set("emptyDir.sizeLimit", container::bytes(&size)));
    }
    Ok(())
}

pub(super) fn translate(project: &Project, written_name: &str, definition: Value) -> Result<Translated> {
    let (name, mut fields, mut parts) = (label(written_name), Fields::of("", definition), Mounts::default());
    if name != written_name {
        parts.unsupported.push(format!("{written_name} is not a valid host name; other services must use {name}"));
    }
    anyhow::ensure!(
        fields.take("extends").is_null(),
        "extends is not supported; import the output of `docker compose config`"
    );
    let mut deploy = fields.nested("deploy");
    let mut container = container::container(&name, &mut fields, &mut deploy, &mut parts.unsupported)?;
    let environment = container::environment(project, &mut fields)?;
    if !environment.is_empty() {
        let data: Map<String, Value> =
            environment.into_iter().map(|(key, value)| (key, BASE64_STANDARD.encode(value).into())).collect();
        parts.objects.push(
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": format!("{name}-env")}, "data": data}),
        );
        container.set("envFrom", json!([{"secretRef": {"name": format!("{name}-env")}}]));
    }
    mount_all(project, &name, &mut fields, &mut parts)?;
    container.set("volumeMounts", parts.mounts.clone());
    let mut template = json!({"spec": container::pod(&mut fields, &mut parts.unsupported)?});
    template.set("spec.containers", vec![container]);
    template.set("spec.volumes", parts.volumes.clone());
    // A later import replaces the pods if their environment or files have changed.
    let secrets = parts.objects.iter().fold(Sha256::new(), |all, one| all.chain_update(one.at("data").to_string()));
    template
        .set("metadata.annotations", json!({"balsa.dev/compose-digest": BASE64_STANDARD.encode(secrets.finalize())}));
    for (key, value) in fields.pairs("labels") {
        if key.starts_with("traefik.") {
            parts.unsupported.push("labels: Traefik's routing labels have no effect; create an Ingress".into());
        } else if objects::validate::qualified_name_problems(&key).is_empty() {
            template.object("metadata.annotations").insert(key, scalar(&value).unwrap_or_default().into());
        } else {
            parts.unsupported.push(format!("labels: {key} is not a valid annotation key, and is ignored"));
        }
    }
    template.set("metadata.labels", connect(project, &name, &mut fields, &mut parts)?);
    if !fields.take("depends_on").is_null() {
        parts.notes.push("depends_on does not order the starts; a container that exits is restarted".into());
    }
    let replicas = deploy
        .text("replicas")
        .or(fields.text("scale"))
        .map_or(Ok(1), |text| text.parse::<u32>())
        .context("deploy.replicas")?;
    let runs_once = fields.text("restart").as_deref() == Some("no")
        && parts.objects.iter().all(|one| one.items("spec.ports").is_empty());
    let workload = if runs_once || project.awaited.contains(written_name) {
        template.set("spec.restartPolicy", "OnFailure");
        object("batch/v1", "Job", &name, json!({"template": template}))
    } else if deploy.text("mode").as_deref() == Some("global") {
        object("apps/v1", "DaemonSet", &name, json!({"selector": {"matchLabels": {NAME: name}}, "template": template}))
    } else {
        // Two versions must not write to one volume.
        let has_claim = parts
            .volumes
            .iter()
            .any(|volume| volume.get("persistentVolumeClaim").is_some() || volume.get("hostPath").is_some());
        let strategy = json!({"type": if has_claim { "Recreate" } else { "RollingUpdate" }});
        object(
            "apps/v1",
            "Deployment",
            &name,
            json!({"replicas": replicas, "strategy": strategy, "selector": {"matchLabels": {NAME: name}}, "template": template}),
        )
    };
    drop(fields.take("profiles"));
    parts.unsupported.extend(fields.unsupported().into_iter().chain(deploy.unsupported()));
    parts.unsupported.dedup();
    Ok(Translated { workload, parts })
}
