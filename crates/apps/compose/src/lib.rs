//! Translates a Compose project. Format: github.com/compose-spec/compose-spec.

pub mod arguments;
pub mod backends;
pub mod builds;
mod claims;
pub mod colocation;
mod container;
mod dockerfile;
pub mod environments;
mod extensions;
mod fields;
mod files;
pub mod images;
pub mod isolation;
mod load;
mod mounts;
mod network;
pub mod peers;
mod placement;
mod pod;
mod ports;
pub mod release;
pub mod routes;
mod running;
mod service;
pub mod sharing;
mod tasks;
#[cfg(test)]
mod tests;
mod words;

pub use claims::{SCHEDULED_BY_FILE, is_anonymous, is_volume_of};
pub use fields::label;
pub use load::variables::Variables;
pub use load::{Located, Model, Source, is_project, read_env_file};

use anyhow::{Result, ensure};
use claims::{Claims, Origin};
use fields::{Fields, is_true};
use inventory::Inventory;
use inventory::entry::{Category, Entry};
use inventory::pods;
use inventory::volume::{Location, Volume};
use objects::compose::{Condition, WorkloadKind};
use objects::features::Feature;
use objects::kinds::net::texts;
use objects::views::Object;
use objects::{Value, ValueExt, json};
use placement::{Pins, Placer};
use service::Translated;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The kinds that a service can become.
pub const WORKLOADS: [&str; 4] = ["Deployment", "DaemonSet", "Job", "CronJob"];
/// On a pod template.
pub const SECRETS_DIGEST: &str = "balsa.dev/compose-digest";
/// On a pod: the name of its workload.
pub const NAME: &str = "app.kubernetes.io/name";
/// On a mount that `volumes_from` adds: the service that defines it.
const OWNER: &str = "x-owner";
const SERVICES_MAX: usize = 1_000;

#[derive(Clone, Default)]
pub struct Options {
    pub profiles: Vec<String>,
    /// For data that is not yet on a node.
    pub node: Option<String>,
    /// Of the host that runs the command.
    pub host_name: String,
    pub is_stopped: bool,
    /// For a lone Dockerfile.
    pub published: Vec<u16>,
}

#[derive(Debug, Default)]
pub struct Translation {
    pub namespace: String,
    /// Workloads follow all other objects, in the order of their starts.
    pub entries: Vec<Entry>,
    pub volumes: Vec<Volume>,
    /// One line for each host path.
    pub data_not_copied: Vec<String>,
}

/// What a service needs to know of the whole project.
struct Project<'a> {
    model: &'a Model,
    /// Those that are enabled.
    services: &'a BTreeMap<String, Value>,
    claims: Claims,
    aliases: BTreeMap<String, BTreeSet<String>>,
    /// Of the services that are translated so far.
    kinds: BTreeMap<String, WorkloadKind>,
    /// Services whose completion another one waits for.
    awaited: BTreeSet<String>,
    has_several_networks: bool,
    neighbors: isolation::Neighbors,
    /// Every worker of the target implements `objects::compose`.
    has_containerd: bool,
}

impl Model {
    fn docker_volume(&self, key: &str) -> String {
        let definition = self.volume_definition(key);
        match definition.at("name").as_str().or(definition.at("external.name").as_str()) {
            Some(name) => name.into(),
            None if is_true(definition.at("external")) => key.into(),
            None => format!("{}_{key}", self.name),
        }
    }

    fn volume_definition(&self, key: &str) -> &Value {
        self.document.at("volumes").get(key).unwrap_or(&Value::Null)
    }

    /// The enabled services, or the named ones with all that they depend on. Naming a service enables its profile.
    pub fn select(&self, names: &[String], options: &mut Options) -> Result<BTreeSet<String>> {
        if names.is_empty() {
            return Ok(enabled_services(self, options, &mut Vec::new())?.into_keys().collect());
        }
        let (mut selected, mut pending) = (BTreeSet::new(), Vec::from_iter(names.iter().map(String::as_str)));
        for name in names {
            let known = || Vec::from_iter(self.services().map(|(name, _)| name.as_str())).join(", ");
            ensure!(!self.service(name).is_null(), "the project has no service {name:?}; it has {}", known());
            options.profiles.extend(texts(self.service(name), "profiles").into_iter().take(1).map(String::from));
        }
        while let Some(name) = pending.pop() {
            if selected.insert(name.to_string()) {
                pending.extend(running::awaited_by(self.service(name)).into_keys());
            }
        }
        let enabled = enabled_services(self, options, &mut Vec::new())?;
        selected.retain(|name| enabled.contains_key(name));
        Ok(selected)
    }

    /// The new name of each service that was renamed, by its earlier name.
    pub fn renames(&self) -> Result<BTreeMap<String, String>> {
        let mut renames = BTreeMap::new();
        for (new, service) in self.services() {
            let Some(old) = service.get(extensions::RENAMED_FROM).and_then(Value::as_str) else { continue };
            let key = format!("services.{new}.{}", extensions::RENAMED_FROM);
            ensure!(
                self.service(old).is_null(),
                "{key}: the project has a service {old}; rename in one deploy, and reuse the name in another"
            );
            ensure!(
                renames.insert(old.to_string(), new.clone()).is_none(),
                "{key}: another service was also renamed from {old}"
            );
        }
        Ok(renames)
    }

    /// A path of the model on this host.
    fn local(&self, path: &str) -> PathBuf {
        match path.strip_prefix('~').zip(self.variables.values.get("HOME")) {
            Some((rest, home)) => format!("{home}{rest}").into(),
            None => self.directory.join(path).components().collect(),
        }
    }
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// The workload of a service in the cluster.
pub fn earlier_workload<'a>(cluster: &'a Inventory, namespace: &str, name: &str) -> Option<&'a Value> {
    WORKLOADS.iter().find_map(|kind| cluster.get(kind, namespace, name))
}

/// The enabled services, each with the mounts of its `volumes_from`.
fn enabled_services(model: &Model, options: &Options, skipped: &mut Vec<Entry>) -> Result<BTreeMap<String, Value>> {
    let listed =
        model.variables.values.get("COMPOSE_PROFILES").into_iter().flat_map(|all| all.split(',')).map(str::trim);
    let profiles = BTreeSet::from_iter(listed.chain(options.profiles.iter().map(String::as_str)));
    let mut services = BTreeMap::new();
    for (name, service) in model.services() {
        let wanted = texts(service, "profiles");
        if wanted.is_empty() || profiles.contains("*") || wanted.iter().any(|profile| profiles.contains(profile)) {
            services.insert(name.clone(), service.clone());
        } else {
            skipped.push(Entry::about(
                "Compose service",
                name,
                Category::Skipped,
                "its profile is not enabled; pass --profile",
            ));
        }
    }
    ensure!(services.len() <= SERVICES_MAX, "it has more than {SERVICES_MAX} services; split the project");
    let host_names = BTreeSet::from_iter(services.keys().map(|name| label(name)));
    ensure!(host_names.len() == services.len(), "two services have the same name as host names; rename one");
    for name in running::start_order(&services.clone())? {
        let Some(mut service) = services.remove(name) else { continue };
        let mut mounts = service.items("volumes").to_vec();
        for (other, mode) in
            texts(&service, "volumes_from").iter().map(|entry| entry.split_once(':').unwrap_or((entry, "")))
        {
            for mut mount in services.get(other).into_iter().flat_map(|other| other.items("volumes")).cloned() {
                mount.default_to(OWNER, other);
                if mode == "ro" {
                    mount.set("read_only", true);
                }
                if mounts.iter().all(|own| own.at("target") != mount.at("target")) {
                    mounts.push(mount);
                }
            }
        }
        service.set("volumes", mounts);
        services.insert(name.into(), service);
    }
    Ok(services)
}

impl Project<'_> {
    /// What concerns no single service.
    fn entry(&self) -> Entry {
        let base = load::Base { project: &self.model.directory, directory: &self.model.directory };
        let files = Vec::from_iter(self.model.files.iter().map(|file| base.path(&file.to_string_lossy())));
        let first = self.model.files.first().map(|file| file.display().to_string()).unwrap_or_default();
        let mut entry =
            Entry::about("Compose file", &first, Category::Translated, format!("read {}", files.join(", ")));
        let (mut top, mut notes) = (Fields::of("", self.model.document.clone()), self.claims.notes.clone());
        if !top.take("version").is_null() {
            entry.note(Category::Translated, "version has no effect, as in Docker");
        }
        let applied: [(&str, &[&str]); 4] = [
            ("volumes", &["name"]),
            ("networks", &["internal"]),
            ("secrets", &["file", "environment"]),
            ("configs", &["file", "environment", "content"]),
        ];
        for (section, keys) in applied {
            for (name, mut definition) in top.pairs(section) {
                if section == "networks" && isolation::external_label(self.model, &name).is_some() {
                    drop(["external", "name"].map(|key| definition.remove_at(key)));
                }
                keys.iter().for_each(|key| drop(definition.remove_at(key)));
                if ["local", "bridge"].contains(&definition.text("driver")) {
                    definition.remove_at("driver");
                }
                if definition.text("name") == format!("{}_{name}", self.model.name) {
                    definition.remove_at("name");
                }
                notes.extend(Fields::of(&format!("{section}.{name}."), definition).unsupported());
            }
        }
        drop((top.take("services"), top.take("name")));
        notes.extend(top.unsupported());
        notes.extend(
            self.model.variables.unset.iter().map(|name| format!("the variable {name} is not set, so it is empty")),
        );
        if !self.has_containerd {
            notes.push(
                "a worker lacks containerd. So depends_on orders nothing, one-shot services \
                 run again, volumes do not get the image's files, and names resolve to pods. Install containerd there, and import again"
                    .into(),
            );
        }
        notes.into_iter().for_each(|note| entry.note(Category::Limited, note));
        entry
    }

    fn volume(&self, claim: &str, origin: &Origin, may_copy: bool) -> Volume {
        let location = match origin {
            Origin::Volume(key) => Location::DockerVolume(self.model.docker_volume(key)),
            Origin::Directory(source) => {
                let path = self.model.local(source);
                let is_copied = may_copy && self.has_containerd && files::small_directory(&path).is_some();
                Location::Directory { written: source.clone(), path, is_copied }
            }
            Origin::Anonymous { service, target } => {
                let named = self.services.get(service).and_then(|one| one.at("container_name").as_str());
                let name = named.map_or_else(|| format!("{}-{service}-1", self.model.name), String::from);
                Location::DockerContainer { name, path: target.clone() }
            }
        };
        Volume { namespace: self.model.namespace.clone(), claim: claim.into(), location }
    }

    /// `translated` is in the order of the starts.
    fn report(&self, translated: Vec<Translated>, cluster: &Inventory, options: &Options) -> Translation {
        let namespace = self.model.namespace.as_str();
        let mut report = Translation { namespace: namespace.into(), ..Translation::default() };
        let present = WORKLOADS.iter().flat_map(|kind| cluster.all(kind, namespace));
        let in_use = BTreeSet::from_iter(present.filter_map(pods::spec).flat_map(pods::claims));
        let mut objects = Vec::new();
        for claim in
            BTreeSet::from_iter(translated.iter().filter_map(|one| pods::spec(&one.workload)).flat_map(pods::claims))
        {
            objects.push(self.claims.object(self.model, claim, cluster.get("PersistentVolumeClaim", namespace, claim)));
            let may_copy = !options.is_stopped && !in_use.contains(claim);
            report
                .volumes
                .extend(self.claims.origins_of(claim).next().map(|origin| self.volume(claim, origin, may_copy)));
        }
        objects.extend(translated.iter().flat_map(|one| one.parts.objects.clone()));
        let mut seen = BTreeSet::new();
        objects.retain(|one| seen.insert((Object::of(one).kind().to_string(), Object::of(one).name().to_string())));
        let entry = |mut object: Value| {
            Object::edit(&mut object).metadata().namespace().set(namespace);
            Entry { category: Category::Translated, ..Entry::of(object) }
        };
        if !translated.is_empty() {
            let own = inventory::namespace(namespace);
            report.entries.extend(own.map(|object| Entry { category: Category::Translated, ..Entry::of(object) }));
        }
        report.entries.extend(objects.into_iter().map(entry));
        for Translated { workload, mut parts, .. } in translated {
            let spec = pods::spec(&workload).unwrap_or_default();
            let node = spec.node_selector().get(pods::HOSTNAME).unwrap_or("the pod's node");
            let line =
                |path: &str| format!("Service {}: the host path {path} is that of {node}; copy it there", parts.name);
            report.data_not_copied.extend(pods::host_paths(spec).map(line));
            let earlier = earlier_workload(cluster, namespace, &parts.name).and_then(pods::spec);
            for claim in
                earlier.into_iter().flat_map(pods::claims).filter(|old| pods::claims(spec).all(|new| new != *old))
            {
                parts.unsupported.push(format!(
                    "it no longer mounts the claim {claim}, which keeps its data; copy that if it is needed"
                ));
            }
            let entry = report.entries.push_mut(entry(workload));
            parts.notes.into_iter().for_each(|note| entry.note(Category::Translated, note));
            parts.unsupported.into_iter().for_each(|note| entry.note(Category::Limited, note));
        }
        report.entries.push(self.entry());
        report
    }
}

pub fn translate(model: &Model, cluster: &Inventory, options: &Options) -> Result<Translation> {
    translate_with(model, cluster, options, Pins::All, |service| {
        isolation::label_imported(&mut service.workload, model, cluster);
        arguments::hide(service, model, arguments::Naming::Commands);
    })
}

/// `adjust` changes each service after it is placed.
fn translate_with(
    model: &Model,
    cluster: &Inventory,
    options: &Options,
    pins: Pins,
    adjust: impl FnMut(&mut Translated),
) -> Result<Translation> {
    claims::check_origins(&model.namespace, cluster)?;
    let mut left_out = Vec::new();
    let services = &enabled_services(model, options, &mut left_out)?;
    let awaited =
        services.values().flat_map(running::awaited_by).filter(|(_, condition)| *condition == Condition::Complete);
    let mut project = Project {
        model,
        services,
        claims: Claims::assign(model, services, cluster),
        aliases: network::aliases(services),
        kinds: BTreeMap::new(),
        awaited: awaited.map(|(name, _)| name.into()).collect(),
        has_several_networks: BTreeSet::from_iter(services.values().flat_map(network::networks_of)).len() > 1,
        neighbors: isolation::Neighbors::of(&model.name, &model.namespace, cluster),
        has_containerd: cluster.all_workers_have(&Feature::ImageContents.capability()),
    };
    let mut translated = Vec::new();
    for (name, definition) in
        running::start_order(services)?.into_iter().filter_map(|name| services.get_key_value(name))
    {
        match service::translate(&project, name, definition) {
            Ok(service) => {
                project.kinds.insert(name.clone(), service.kind);
                translated.push(service);
            }
            Err(error) => {
                left_out.push(Entry::about("Compose service", name, Category::Unsupported, format!("{error:#}")))
            }
        }
    }
    Placer { namespace: &model.namespace, cluster, options, pins }.place(&mut translated);
    translated.iter_mut().for_each(adjust);
    for service in &mut translated {
        if let Some(schedule) = &service.schedule {
            service.workload = schedule.cron_job(&service.workload);
        }
    }
    let mut report = project.report(translated, cluster, options);
    report.entries.extend(left_out);
    Ok(report)
}
