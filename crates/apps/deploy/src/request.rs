//! What the files, the flags and the environment of a deploy ask for, and the pure stages that follow from it.

use crate::args::Args;
use crate::object::{self, LiveState};
use crate::origin::Origin;
use crate::plan::{Mode, Plan};
use crate::release::{Action, History, ReleaseSpec};
use crate::render::{self, Input, RenderOutput};
use crate::setup::{self, Setup};
use crate::transaction::PlannedRelease;
use crate::variables::{Assignment, Name, Variables};
use crate::{guards, hosts, renames};
use anyhow::{Context, Result, ensure};
use compose::environments::Environment;
use compose::images::Resolved;
use compose::{Model, Options, Source};
use std::collections::{BTreeMap, BTreeSet};

/// What a deploy reads.
#[derive(Clone)]
pub(crate) struct Files {
    pub(crate) source: Source,
    pub(crate) environment: Option<Environment>,
    /// The services that the user has named.
    pub(crate) services: Vec<String>,
}

/// What the files and the flags ask for.
pub(crate) struct Request {
    pub(crate) model: Model,
    pub(crate) options: Options,
    pub(crate) selected: BTreeSet<String>,
    pub(crate) is_partial: bool,
    pub(crate) assignments: Vec<Assignment>,
    pub(crate) hosts: hosts::Changes,
    pub(crate) health_flags: Vec<String>,
    pub(crate) origin: Origin,
    pub(crate) setup: Setup,
    /// The variables that have left the environment.
    pub(crate) dropped: Vec<Name>,
    /// Whether the user has said where the project goes.
    pub(crate) names_namespace: bool,
}

/// The images that a request is rendered with.
pub(crate) struct Known<'a> {
    pub(crate) services: &'a BTreeMap<String, Resolved>,
    pub(crate) directories: &'a BTreeMap<String, String>,
}

impl Request {
    /// A rename takes effect when its service is deployed.
    fn renames(&self) -> Result<renames::Renames> {
        let mut renames = self.model.renames()?;
        renames.retain(|_, new| self.selected.contains(new));
        Ok(renames)
    }

    /// The previous release, under the present names of its services.
    pub(crate) fn inherited(&self, history: &History) -> Result<ReleaseSpec> {
        let mut earlier = history.intended().map(|release| release.contents.clone()).unwrap_or_default();
        self.dropped.iter().for_each(|name| _ = earlier.variables.unset(name));
        renames::of_settings(&mut earlier, &self.renames()?);
        Ok(earlier)
    }

    fn variables(&self, earlier: &ReleaseSpec) -> Variables {
        let mut variables = earlier.variables.clone();
        self.assignments.iter().for_each(|assignment| variables.set(assignment));
        variables
    }

    /// Pure, apart from reading the mounted files.
    pub(crate) fn render(&self, known: &Known, history: &History, live: LiveState) -> Result<RenderOutput> {
        let earlier = self.inherited(history)?;
        // The services that are not deployed affect the others, through their networks, aliases and volumes.
        let mut images = known.services.clone();
        for (service, definition) in self.model.services().filter(|(service, _)| !self.selected.contains(*service)) {
            let stand_in = definition.get("build").map(|_| Resolved { name: "unbuilt".into(), ..Resolved::default() });
            if let Some(image) = earlier.images.get(service).cloned().or(stand_in) {
                images.insert(service.clone(), image);
            }
        }
        let mut known_hosts = hosts::remembered(live, history);
        renames::of_hosts(&mut known_hosts, &self.renames()?);
        let input = Input {
            model: &self.model,
            options: &self.options,
            selected: &self.selected,
            is_partial: self.is_partial,
            images: &images,
            directories: known.directories,
            hosts: &hosts::select(&known_hosts, &self.hosts)?,
            known_hosts: &known_hosts,
            variables: &self.variables(&earlier),
            health_paths: &earlier.health_paths,
            health_flags: &self.health_flags,
        };
        let mut rendered = render::render(&input, live)?;
        let contents = &mut rendered.wanted.contents;
        let kept = earlier.former_names.into_iter().filter(|(name, _)| contents.workload(name).is_some());
        contents.former_names = kept.collect();
        Ok(rendered)
    }

    /// Why these files must not reach the project at all. Pure.
    pub(crate) fn misdirection(&self, history: &History, live: LiveState, takes_over: bool) -> Option<String> {
        let other = Setup::of(history).other_environment(self.setup.environment.as_deref(), live.namespace);
        match other {
            Some(why) if !takes_over => Some(format!("{why}; correct that, or pass --take-over")),
            _ if self.names_namespace => None,
            _ => setup::other_overlays(&self.setup, history, live),
        }
    }

    /// A service that already runs so, and does not change, holds up no other.
    fn unkept_volumes(&self, change: &PlannedRelease) -> Vec<String> {
        let workloads = change.plan.writes().map(|write| &write.object).filter(|one| object::is_workload(one));
        let changed = BTreeSet::from_iter(workloads.map(object::name));
        let mut obstacles = Vec::new();
        for (service, image) in &change.wanted.contents.images {
            if !image.written.is_empty() && changed.contains(compose::label(service).as_str()) {
                let why = self.model.replicas_lose_data(service, &image.settings);
                obstacles.extend(why.map(|why| format!("{service}: {why}")));
            }
        }
        obstacles
    }

    /// Why the plan needs a flag, or cannot do what was asked. Pure.
    pub(crate) fn obstacles(
        &self,
        change: &PlannedRelease,
        history: &History,
        live: LiveState,
        allowed: crate::args::Allowed,
    ) -> Vec<String> {
        let (plan, wanted, file) = (&change.plan, &change.wanted, self.model.file_names());
        let source = guards::Provenance {
            origin: &self.origin,
            file: &file,
            hosts: &self.hosts,
            unset_variables: &self.model.unset_variables(&self.selected),
        };
        let misdirection = self.misdirection(history, live, allowed.take_over);
        if let Some(why) = misdirection.or_else(|| guards::other_project(plan, wanted, &source, history, live, allowed))
        {
            return vec![why];
        }
        let mut obstacles = [guards::data(plan, wanted, live, allowed), guards::backends(plan, wanted)].concat();
        obstacles.extend(guards::unfinished(wanted, history, live));
        obstacles.extend(self.unkept_volumes(change));
        if let Some(last) = history.succeeded().next() {
            obstacles.extend(renames::obstacles(wanted, &last.contents, live, allowed.remove_orphans));
        }
        if !plan.is_empty() {
            obstacles.extend(guards::lost_variables(&source, history));
        }
        for Assignment { name, .. } in &self.assignments {
            let is_interpolated = name.service.is_none() && self.model.used_variables().contains(&name.name);
            if !is_interpolated && !wanted.contents.workloads().any(|workload| name.reaches(workload)) {
                obstacles.push(format!(
                    "--env {name}: no service would get it; write SERVICE:{}=VALUE with a service of the project",
                    name.name
                ));
            }
        }
        obstacles
    }

    /// Pure.
    pub(crate) fn change(
        &self,
        rendered: &RenderOutput,
        history: &History,
        live: LiveState,
        ca: hosts::Ca,
    ) -> PlannedRelease {
        let lasting_jobs =
            history.succeeded().next().map(|last| last.contents.lasting_jobs.clone()).unwrap_or_default();
        let plan = Plan::of(&rendered.wanted, live, Mode::Deploy { lasting_jobs: &lasting_jobs }, ca);
        PlannedRelease {
            action: Action::Deploy,
            origin: Some(self.origin.clone()),
            setup: self.setup.clone(),
            wanted: rendered.wanted.clone(),
            plan,
            pushed: BTreeSet::new(),
        }
    }
}

/// Those of the flags override those of the environment.
fn assignments(args: &Args, files: &Files, setup: &mut Setup) -> Result<Vec<Assignment>> {
    let mut all = Vec::new();
    if crate::command::locate(&files.source)?.is_dockerfile() {
        for file in &args.env_file {
            all.extend(Assignment::of_file(file)?);
        }
    }
    for (name, value) in files.environment.as_ref().map(Environment::variables).transpose()?.unwrap_or_default() {
        let name = Name::parse(&name).context("the variables of the environment")?;
        setup.variables.insert(name.to_string());
        all.push(Assignment { name, value });
    }
    all.extend(args.assignments().context("--env")?);
    Ok(all)
}

fn host_changes(args: &Args, environment: Option<&Environment>) -> Result<hosts::Changes> {
    let Some(listed) = environment.and_then(|environment| environment.hosts.clone()) else {
        return Ok(hosts::Changes {
            added: args.host.clone(),
            removed: args.remove_host.clone(),
            removes_others: args.no_host,
        });
    };
    let has_flags = !args.host.is_empty() || !args.remove_host.is_empty() || args.no_host;
    ensure!(!has_flags, "the environment lists its hosts; change them in the project's file");
    Ok(hosts::Changes { added: listed, removed: Vec::new(), removes_others: true })
}

impl Request {
    /// Reads the files with the variables of the cluster.
    pub(crate) fn read(args: &Args, files: &Files, namespace: &str, history: &History) -> Result<Request> {
        let environment = files.environment.as_ref();
        let overlays = args.files.iter().skip(1).filter_map(|file| file.file_name());
        let mut setup = Setup {
            environment: environment.map(|environment| environment.name.clone()),
            is_protected: environment.is_some_and(|environment| environment.is_protected),
            variables: BTreeSet::new(),
            overlays: Some(overlays.map(|name| name.to_string_lossy().into()).collect()),
        };
        let assignments = assignments(args, files, &mut setup)?;
        let earlier = history.intended().cloned().unwrap_or_default();
        let dropped = Vec::from_iter(
            earlier.setup.variables.difference(&setup.variables).filter_map(|name| Name::parse(name).ok()),
        );
        let mut stored = earlier.contents.variables;
        dropped.iter().for_each(|name| _ = stored.unset(name));
        let shared = assignments.iter().filter(|one| one.name.service.is_none());
        let overrides = shared.map(|one| (one.name.name.clone(), one.value.clone())).collect();
        let mut source = Source { overrides, defaults: stored.shared, ..files.source.clone() };
        // These choose the files and the project, which are already known.
        for variables in [&mut source.overrides, &mut source.defaults] {
            variables.retain(|name, _| !name.starts_with("COMPOSE_"));
        }
        let located = crate::command::locate(&source)?;
        ensure!(
            args.publish.is_empty() || located.is_dockerfile(),
            "--publish is for a Dockerfile; use `ports` in a Compose file"
        );
        let origin = Origin::of(&located.directory);
        let mut model =
            located.load().with_context(|| source.files.first().unwrap_or(&source.path).display().to_string())?;
        model.namespace = namespace.into();
        let mut options = Options {
            profiles: [&args.profile[..], environment.map_or(&[], |environment| &environment.profiles)].concat(),
            node: args.node.clone(),
            host_name: origin.host.clone(),
            is_stopped: false,
            published: if args.publish.is_empty() { earlier.contents.published } else { args.publish.clone() },
        };
        Ok(Request {
            selected: model.select(&files.services, &mut options)?,
            is_partial: !files.services.is_empty(),
            hosts: host_changes(args, environment)?,
            health_flags: args.health_path.clone(),
            names_namespace: args.namespace.is_some() || environment.is_some(),
            model,
            options,
            assignments,
            dropped,
            origin,
            setup,
        })
    }
}
