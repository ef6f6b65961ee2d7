//! The objects for one Compose service.

use super::fields::{Fields, label, scalar};
use super::load::variables::Variables;
use super::mounts::Mounts;
use super::tasks::Schedule;
use super::{Project, container, network, pod, running};
use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::compose::{DECLARED_VOLUMES, FILL_FROM, FILL_FROM_IMAGE, USER, WorkloadKind};
use objects::views::{Container, PodSpec, PodTemplateSpec, Volume, VolumeMount};
use objects::{Map, Value, ValueExt, json};
use sha2::{Digest, Sha256};

pub(crate) const IMAGE_VOLUME: &str = "image-volumes";

pub(crate) struct Translated {
    pub(crate) kind: WorkloadKind,
    pub(crate) workload: Value,
    pub(crate) parts: Parts,
    /// The workload is then a Job, until all changes to it are made.
    pub(crate) schedule: Option<Schedule>,
}

/// What a service has besides its workload.
#[derive(Default)]
pub(crate) struct Parts {
    /// As the file writes it.
    pub(crate) service: String,
    /// The name of the workload.
    pub(crate) name: String,
    pub(crate) is_privileged: bool,
    /// Secrets, Services and the NetworkPolicy.
    pub(crate) objects: Vec<Value>,
    pub(crate) notes: Vec<String>,
    pub(crate) unsupported: Vec<String>,
}

impl Parts {
    /// Makes a later import replace the pods if their environment or files have changed.
    pub(crate) fn secrets_digest(&self) -> String {
        let secrets = self.objects.iter().fold(Sha256::new(), |all, one| all.chain_update(one.at("data").to_string()));
        BASE64_STANDARD.encode(secrets.finalize())
    }
}

fn annotations(project: &Project, fields: &mut Fields, parts: &mut Parts) -> Result<Map<String, Value>> {
    let files = Vec::from_iter(fields.texts("label_file").into_iter().map(|path| json!({"path": path})));
    let mut labels = container::read_files(project.model, &Variables::default(), "label_file", files)?;
    for (key, value) in fields.pairs("labels").into_iter().chain(fields.pairs("annotations")) {
        labels.insert(key, scalar(&value).unwrap_or_default());
    }
    let mut all = Map::new();
    for (key, value) in labels {
        if key.starts_with("traefik.") {
            parts.unsupported.push("labels: Traefik's routing labels have no effect; create an Ingress".into());
        } else if objects::validate::qualified_name_problems(&key).is_empty() {
            all.insert(key, value.into());
        } else {
            parts.unsupported.push(format!("labels: {key} is not a valid annotation key, and is ignored"));
        }
    }
    all.insert(super::SECRETS_DIGEST.into(), parts.secrets_digest().into());
    Ok(all)
}

/// Returns a user that only the image can resolve.
fn set_user(container: &mut Value, user: String) -> Option<String> {
    let id = |text: &str| if text == "root" { Some(0) } else { text.parse::<u32>().ok() };
    let Some(ids) = user.split_terminator(':').map(id).collect::<Option<Vec<u32>>>() else { return Some(user) };
    for (id, field) in ids.into_iter().zip(["securityContext.runAsUser", "securityContext.runAsGroup"]) {
        container.set(field, id);
    }
    None
}

/// The claims that the pod writes to, and that the file allows two versions to use.
fn shared_claims(project: &Project, volumes: &[Value], mounts: &[Value]) -> Vec<String> {
    let is_written =
        |volume: &Volume| mounts.iter().map(VolumeMount::of).any(|one| one.name() == volume.name() && !one.read_only());
    let claims =
        volumes.iter().map(Volume::of).filter(is_written).map(|volume| volume.persistent_volume_claim().claim_name());
    claims.filter(|claim| !claim.is_empty() && project.claims.is_shared(claim)).map(String::from).collect()
}

fn template(project: &Project, fields: &mut Fields, deploy: &mut Fields, parts: &mut Parts) -> Result<Value> {
    let mut container = container::container(fields, deploy, parts)?;
    let environment = container::environment(project.model, fields)?;
    if !environment.is_empty() {
        let data = Value::from_iter(environment.into_iter().map(|(key, value)| (key, BASE64_STANDARD.encode(value))));
        let name = format!("{}-env", parts.name);
        parts.objects.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}));
        Container::edit(&mut container).env_from().set(json!([{"secretRef": {"name": name}}]));
    }
    parts.is_privileged = Container::of(&container).security_context().privileged() == Some(true);
    let Mounts { mut volumes, mounts, filled, images, .. } = Mounts::of(project, fields, parts)?;
    let mut annotations = annotations(project, fields, parts)?;
    if let Some(user) = fields.text("user").and_then(|user| set_user(&mut container, user)) {
        ensure!(
            project.has_containerd,
            "user: {user:?} is a name; use the numeric ID, or install containerd on every worker"
        );
        annotations.insert(USER.into(), user.into());
    }
    if !images.is_empty() {
        annotations.insert(FILL_FROM.into(), Value::from(images).to_string().into());
    }
    if project.has_containerd {
        volumes.push(json!({"name": IMAGE_VOLUME, "emptyDir": {}}));
        annotations.insert(DECLARED_VOLUMES.into(), IMAGE_VOLUME.into());
        if !filled.is_empty() {
            annotations.insert(FILL_FROM_IMAGE.into(), Vec::from_iter(filled).join(",").into());
        }
    }
    let shared = shared_claims(project, &volumes, &mounts);
    if !shared.is_empty() {
        annotations.insert(super::sharing::SHARED_CLAIMS.into(), shared.join(",").into());
    }
    let mut spec = pod::spec(fields, &mut parts.unsupported)?;
    if Container::of(&container).lifecycle().member("stopSignal").is_set() {
        PodSpec::edit(&mut spec).os().name().set("linux");
    }
    Container::edit(&mut container).volume_mounts().set(mounts);
    PodSpec::edit(&mut spec).containers().set(vec![container]);
    PodSpec::edit(&mut spec).volumes().set(volumes);
    Ok(json!({"metadata": {"annotations": annotations}, "spec": spec}))
}

pub(crate) fn translate(project: &Project, service: &str, definition: &Value) -> Result<Translated> {
    let mut parts = Parts { service: service.into(), name: label(service), ..Parts::default() };
    if !objects::compose::is_dns_name(&service.to_lowercase()) {
        parts.unsupported.push(format!("{service} is not a valid host name; other services must use {}", parts.name));
    }
    let mut fields = Fields::of("", definition.clone());
    let mut deploy = fields.nested("deploy");
    for entry in fields.texts("volumes_from") {
        let other = entry.split(':').next().unwrap_or(&entry);
        ensure!(
            project.services.contains_key(other),
            "volumes_from: {entry} is not an enabled service of this project"
        );
        parts
            .unsupported
            .push(format!("volumes_from: it does not see a VOLUME that only the image of {other} declares"));
    }
    let mut template = template(project, &mut fields, &mut deploy, &mut parts)?;
    PodTemplateSpec::edit(&mut template).metadata().labels().set(network::connect(
        project,
        definition,
        &mut fields,
        &mut parts,
    )?);
    let (kind, workload) = running::workload(project, definition, (&mut fields, &mut deploy), template, &mut parts)?;
    // The project has read these.
    ["profiles", "links", "container_name"].into_iter().for_each(|key| drop(fields.take(key)));
    parts.unsupported.extend(fields.unsupported().into_iter().chain(deploy.unsupported()));
    Ok(Translated { kind, workload, parts, schedule: Schedule::of(definition)? })
}
