//! Turns a project's files and images into the objects of a release. Pure, apart from reading the mounted files.

use crate::hosts::{self, Remembered};
use crate::kind::Kind;
use crate::merge;
use crate::object::{self, FILE, LiveState, PROJECT, REMOVED_KINDS};
use crate::release::ReleaseSpec;
use crate::variables::Variables;
use anyhow::{Result, ensure};
use compose::images::Resolved;
use compose::release::{DeployTranslation, HealthPaths};
use compose::routes::{Host, Route};
use compose::{Model, Options, label};
use inventory::entry::{Category, Entry};
use inventory::pods;
use inventory::volume::{Location, Volume};
use objects::Value;
use objects::views::{Object, Pod, Workload};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub(crate) struct Input<'a> {
    pub(crate) model: &'a Model,
    pub(crate) options: &'a Options,
    /// The services to deploy, as the file writes them.
    pub(crate) selected: &'a BTreeSet<String>,
    /// Whether the user has named services. No other service is then changed or deleted.
    pub(crate) is_partial: bool,
    pub(crate) images: &'a BTreeMap<String, Resolved>,
    /// The image that has the files of each of these directories.
    pub(crate) directories: &'a BTreeMap<String, String>,
    pub(crate) hosts: &'a [Host],
    pub(crate) known_hosts: &'a [Remembered],
    pub(crate) variables: &'a Variables,
    pub(crate) health_paths: &'a HealthPaths,
    /// The values of `--health-path`.
    pub(crate) health_flags: &'a [String],
}

/// A release, with what is needed only to create it.
#[derive(Clone, Default)]
pub(crate) struct DesiredState {
    pub(crate) contents: ReleaseSpec,
    pub(crate) secrets: Vec<Value>,
    /// The workloads that stay as they are, with their other objects.
    pub(crate) untouched: BTreeSet<String>,
    /// The workloads of Traefik, which the ingress proxy replaces.
    pub(crate) proxies: Vec<String>,
    /// The directories that are copied into new claims.
    pub(crate) copies: Vec<Volume>,
    /// What chooses the node of new claims that services share.
    pub(crate) options: Options,
    /// The earlier name of each workload that was renamed.
    pub(crate) predecessors: BTreeMap<String, String>,
}

#[derive(Default)]
pub(crate) struct RenderOutput {
    pub(crate) wanted: DesiredState,
    /// The read-only directories that need an image, as the file writes them and on this host.
    pub(crate) large_directories: BTreeMap<String, PathBuf>,
    /// What the hosts have changed in the project.
    pub(crate) route_notes: Vec<String>,
    /// By the subject of an object. They are printed if it changes.
    pub(crate) limits: Vec<(String, String)>,
    pub(crate) warnings: Vec<String>,
}

struct Draft {
    release: DeployTranslation,
    routes: Vec<Route>,
    route_notes: Vec<String>,
    health_paths: HealthPaths,
}

fn health_paths(input: &Input, routes: &[Route]) -> Result<HealthPaths> {
    let mut paths = input.health_paths.clone();
    for flag in input.health_flags {
        let (named, path) = match flag.split_once('=') {
            Some((service, path)) if !service.contains('/') => (Some(service), path),
            _ => (None, flag.as_str()),
        };
        ensure!(path.is_empty() || path.starts_with('/'), "--health-path: {path:?} must start with a slash");
        let mut services = BTreeSet::from_iter(named.map(String::from));
        if services.is_empty() {
            services.extend(routes.iter().map(|route| route.service.clone()));
        }
        if services.is_empty() && input.selected.len() == 1 {
            services.clone_from(input.selected);
        }
        ensure!(
            !services.is_empty() && services.is_subset(input.selected),
            "--health-path: specify one of the services that are deployed, as SERVICE=PATH"
        );
        paths.extend(services.into_iter().map(|service| (service, path.to_string())));
    }
    paths.retain(|service, path| !path.is_empty() && input.model.services().any(|(name, _)| name == service));
    Ok(paths)
}

/// The services in `plain` get nothing from their images.
fn translate(input: &Input, hosts: &[Host], plain: &BTreeSet<&String>, live: LiveState) -> Result<Draft> {
    let (mut model, mut route_notes) = (input.model.clone(), Vec::new());
    for (service, image) in input.images.iter().filter(|(service, _)| !plain.contains(service)) {
        model.use_image(service, image);
    }
    input.directories.iter().for_each(|(directory, image)| model.use_directory_image(directory, image));
    let routes = model.route(hosts, input.options, &mut route_notes)?;
    let health_paths = health_paths(input, &routes)?;
    let release = compose::release::translate(&mut model, &routes, &health_paths, live.cluster, input.options)?;
    Ok(Draft { release, routes, route_notes, health_paths })
}

/// The stock services that Balsa 0.5 deployed, and that would change only because their images are now inspected. Their pods
/// stay, because a database must not restart for that, and its `VOLUME` can have data.
fn unchanged_from_before<'a>(input: &'a Input, hosts: &[Host], live: LiveState) -> BTreeSet<&'a String> {
    let runs_it = |(service, image): &(&String, &Resolved)| {
        let ids = [image.name.rsplit('@').next().unwrap_or_default(), &image.id];
        let is_that_image = |id: &str| ids.iter().any(|own| !own.is_empty() && id.ends_with(own));
        let workload = label(service);
        let mut statuses = live.pods(&workload).flat_map(|pod| Pod::of(pod).status().container_statuses());
        live.workload(&workload).is_some_and(|present| object::image(present) == image.written)
            && statuses.any(|status| is_that_image(status.image_id()))
    };
    let mut candidates = BTreeSet::from_iter(input.images.iter().filter(runs_it).map(|(service, _)| service));
    if candidates.is_empty() {
        return candidates;
    }
    let entries =
        translate(input, hosts, &candidates, live).map(|plain| plain.release.translation.entries).unwrap_or_default();
    let is_unchanged = |wanted: &&Value| {
        let present = live.counterpart(wanted).and_then(object::version);
        object::is_workload(wanted) && present.and_then(|version| version.split('.').next()) == object::version(wanted)
    };
    let unchanged = BTreeSet::from_iter(
        entries.iter().filter_map(|entry| entry.object.as_ref()).filter(is_unchanged).map(object::name),
    );
    candidates.retain(|service| unchanged.contains(label(service).as_str()));
    candidates
}

fn untouched(input: &Input, live: LiveState) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(input.model.services().map(|(name, _)| label(name)));
    if input.is_partial {
        names.extend(live.own(&REMOVED_KINDS).filter_map(object::owner));
    }
    input.selected.iter().for_each(|name| _ = names.remove(&label(name)));
    // A service that is deployed under its new name replaces the old one, also in a deploy of some services.
    for (old, new) in input.model.renames().unwrap_or_default() {
        if input.selected.contains(&new) {
            names.remove(&label(&old));
        }
    }
    names
}

/// Whether every mount of a claim is read-only.
fn is_only_read(claim: &str, objects: &[Value]) -> bool {
    objects.iter().filter_map(pods::spec).all(|spec| {
        let own = spec.volumes().iter().find(|volume| volume.persistent_volume_claim().claim_name() == claim);
        let mut mounts = pods::containers(spec).flat_map(|container| container.volume_mounts());
        mounts.all(|mount| mount.read_only() || Some(mount.name()) != own.map(|volume| volume.name()))
    })
}

impl RenderOutput {
    /// Sorts the objects of the deployed services into the release.
    fn add_entries(&mut self, entries: Vec<Entry>, input: &Input, live: LiveState) -> Result<()> {
        let (mut errors, untouched) = (Vec::new(), &self.wanted.untouched);
        for entry in entries {
            let subject = entry.subject();
            let Some(mut object) = entry.object else {
                if entry.category == Category::Unsupported && !untouched.contains(&label(&entry.name)) {
                    errors.push(format!("{subject}: {}", entry.notes.last().map_or("", String::as_str)));
                }
                self.warnings.extend(entry.limits.iter().map(|note| format!("{subject}: {note}")));
                continue;
            };
            if object::kind(&object) == Kind::Namespace
                || object::owner(&object).is_some_and(|owner| untouched.contains(&owner))
            {
                continue;
            }
            self.limits.extend(entry.limits.into_iter().map(|note| (subject.clone(), note)));
            Object::edit(&mut object).metadata().annotations().insert(PROJECT, live.project);
            if object::is_workload(&object) {
                Object::edit(&mut object).metadata().annotations().insert(FILE, input.model.file_names());
                self.wanted.secrets.extend(input.variables.apply(&mut object));
            }
            let list = if object::kind(&object) == Kind::Secret {
                &mut self.wanted.secrets
            } else {
                &mut self.wanted.contents.objects
            };
            list.push(object);
        }
        ensure!(errors.is_empty(), "the project cannot be deployed:\n  {}", errors.join("\n  "));
        let mounted = BTreeSet::from_iter(self.wanted.contents.workloads().flat_map(object::claims).map(String::from));
        self.wanted
            .contents
            .objects
            .retain(|one| object::kind(one) != Kind::Claim || mounted.contains(object::name(one)));
        Ok(())
    }

    fn add_directories(&mut self, volumes: Vec<Volume>, live: LiveState) {
        let objects = &self.wanted.contents.objects;
        for volume in volumes {
            let (Location::Directory { written, path, is_copied }, claim) = (&volume.location, &volume.claim) else {
                continue;
            };
            if objects.iter().all(|workload| !object::claims(workload).contains(claim.as_str())) {
                continue;
            }
            match (is_only_read(claim, objects), live.get(Kind::Claim, claim).is_some()) {
                (true, false) => _ = self.large_directories.insert(written.clone(), path.clone()),
                (true, true) => self.warnings.push(format!(
                    "{written} is mounted from the claim {claim}, which a deploy does not update; use `balsa volume copy`, or delete that claim"
                )),
                (false, false) if !is_copied && path.read_dir().is_ok_and(|mut entries| entries.next().is_some()) => {
                    self.warnings.push(format!("{written} is not copied, so the claim {claim} starts empty; see `balsa volume copy`"));
                }
                (false, _) => {}
            }
            if *is_copied {
                self.wanted.copies.push(volume);
            }
        }
    }

    /// The release has the other services as they are now.
    fn add_untouched(&mut self, hosts: &[&Host], live: LiveState) {
        let DesiredState { contents, untouched, .. } = &mut self.wanted;
        for present in live.own(&REMOVED_KINDS) {
            let is_kept = match object::owner(present) {
                Some(owner) => untouched.contains(&owner),
                None => hosts.iter().any(|host| host.name == object::name(present)),
            };
            if is_kept && contents.objects.iter().all(|other| !object::is_same(other, present)) {
                contents.objects.push(merge::applied(present));
            }
        }
    }

    fn check_health_paths(&self) -> Result<()> {
        for service in
            self.wanted.contents.health_paths.keys().filter(|one| !self.wanted.untouched.contains(&label(one)))
        {
            let workload = self.wanted.contents.workload(&label(service)).unwrap_or(&Value::Null);
            let container = Workload::of(workload).spec().template().spec().containers().first().unwrap_or_default();
            ensure!(
                container.readiness_probe().http_get().is_set(),
                "{service} has a health path, but no known port; add `expose`, or remove the path with --health-path {service}="
            );
        }
        Ok(())
    }
}

pub(crate) fn render(input: &Input, live: LiveState) -> Result<RenderOutput> {
    let mut rendered = RenderOutput::default();
    rendered.wanted.untouched = untouched(input, live);
    // The service of such a host can be in a profile that is not enabled.
    let is_left_alone = |host: &&Host| {
        let is_as_written = input.known_hosts.iter().any(|known| known.written == host.written);
        let served = live.get(Kind::Ingress, &host.name).map(hosts::workloads).unwrap_or_default();
        is_as_written
            && !served.is_empty()
            && served.iter().all(|workload| rendered.wanted.untouched.contains(*workload))
    };
    let (kept_hosts, routed): (Vec<&Host>, Vec<&Host>) = input.hosts.iter().partition(is_left_alone);
    let routed = Vec::from_iter(routed.into_iter().cloned());
    let translated = translate(input, &routed, &unchanged_from_before(input, &routed, live), live)?;
    let Draft { release: DeployTranslation { translation, dependencies, backends }, routes, route_notes, health_paths } =
        translated;
    rendered.add_entries(translation.entries, input, live)?;
    rendered.add_directories(translation.volumes, live);
    rendered.wanted.contents.objects.extend(routed.iter().map(|host| hosts::ingress(host, &routes, &backends, live)));
    rendered.add_untouched(&kept_hosts, live);
    rendered.wanted.proxies = if input.hosts.is_empty() { Vec::new() } else { input.model.proxies() };
    rendered.route_notes = route_notes;
    rendered.wanted.predecessors = input.model.renames()?.iter().map(|(old, new)| (label(new), label(old))).collect();
    rendered.wanted.options = input.options.clone();
    let contents = &mut rendered.wanted.contents;
    let remember = |ingress: &Value| {
        Some(Remembered { annotations: hosts::inherited(ingress, input.known_hosts), ..Remembered::of(ingress)? })
    };
    contents.hosts = contents.objects.iter().filter_map(remember).collect();
    (contents.dependencies, contents.health_paths) = (dependencies, health_paths);
    (contents.variables, contents.images) = (input.variables.clone(), input.images.clone());
    contents.published.clone_from(&input.options.published);
    contents.interpolated.clone_from(input.model.used_variables());
    rendered.check_health_paths()?;
    Ok(rendered)
}
