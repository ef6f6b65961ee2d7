//! `balsa deploy`: builds a project, checks the changes, pushes its images, and makes a release.

use crate::args::Args;
use crate::check::Findings;
use crate::images::Images;
use crate::kind::Kind;
use crate::object::{self, LiveState, subject};
use crate::origin::Origin;
use crate::plan::{Mode, Plan};
use crate::project::{self, Cluster, Project};
use crate::release::{Action, History, ReleaseSpec};
use crate::render::{self, Input, RenderOutput};
use crate::stock::Resolver;
use crate::transaction::{self, PlannedRelease, Transaction};
use crate::variables::{Assignment, Variables};
use crate::{guards, hosts, isolation, nodes, renames, warn};
use anyhow::{Context, Result, anyhow, bail, ensure};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use compose::images::Resolved;
use compose::{Located, Model, Options, Source, label};
use inventory::resource;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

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
    fn inherited(&self, history: &History) -> Result<ReleaseSpec> {
        let mut earlier = history.intended().map(|release| release.contents.clone()).unwrap_or_default();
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
        render::render(&input, live)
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
            unset_variables: self.model.unset_variables(),
        };
        if let Some(why) = guards::other_project(plan, wanted, &source, history, live, allowed) {
            return vec![why];
        }
        let mut obstacles = [guards::data(plan, wanted, live, allowed), guards::backends(plan, wanted)].concat();
        obstacles.extend(guards::unfinished(wanted, history, live));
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
            wanted: rendered.wanted.clone(),
            plan,
            pushed: BTreeSet::new(),
        }
    }
}

fn source(args: &Args, path: &Path) -> Source {
    let environment = compose::Variables::of_process();
    Source {
        path: path.into(),
        files: args.files.clone(),
        env_files: args.env_file.clone(),
        environment,
        ..Source::default()
    }
}

/// The first word is a service if it names no path. A service often has a directory of its name, which Balsa 0.5 deployed as a
/// project of its own. That stays so, unless only the enclosing project runs.
async fn names_a_service(args: &Args, word: &Path, cluster: &Cluster) -> Result<bool> {
    let is_word = !word.to_string_lossy().contains('/') && !word.starts_with(".") && !word.starts_with("..");
    if !args.files.is_empty() || !is_word {
        return Ok(is_word);
    }
    let Ok(Some(outer)) = project::locate(&source(args, Path::new("."))) else { return Ok(false) };
    if !word.exists() {
        return Ok(!outer.is_dockerfile() && word.extension().is_none_or(|end| end != "yaml" && end != "yml"));
    }
    let runs = async |located: &Located| {
        cluster.has_project(&cluster.namespace_of(located, args.namespace.as_deref()).await?, &located.name).await
    };
    if !word.is_dir() || outer.is_dockerfile() || !runs(&outer).await? {
        return Ok(false);
    }
    match project::locate(&source(args, word))? {
        Some(inner) if runs(&inner).await? => Ok(false),
        _ => Ok(outer.load().is_ok_and(|model| model.services().any(|(name, _)| word == Path::new(name)))),
    }
}

fn locate(source: &Source) -> Result<Located> {
    project::locate(source)?.with_context(|| format!("{} has no Compose file and no Dockerfile", source.path.display()))
}

/// Reads the files with the variables of the cluster.
fn read_request(
    args: &Args,
    mut source: Source,
    names: &[String],
    namespace: &str,
    history: &History,
) -> Result<Request> {
    let mut assignments = Vec::new();
    if locate(&source)?.is_dockerfile() {
        for file in &args.env_file {
            assignments.extend(Assignment::of_file(file)?);
        }
    }
    assignments.extend(args.assignments().context("--env")?);
    let shared = assignments.iter().filter(|one| one.name.service.is_none());
    source.overrides = shared.map(|one| (one.name.name.clone(), one.value.clone())).collect();
    source.defaults = history.intended().map(|release| release.contents.variables.shared.clone()).unwrap_or_default();
    // These choose the files and the project, which are already known.
    [&mut source.overrides, &mut source.defaults]
        .into_iter()
        .for_each(|all| all.retain(|name, _| !name.starts_with("COMPOSE_")));
    let located = locate(&source)?;
    ensure!(
        args.publish.is_empty() || located.is_dockerfile(),
        "--publish is for a Dockerfile; use `ports` in a Compose file"
    );
    let origin = Origin::of(&located.directory);
    let mut model =
        located.load().with_context(|| source.files.first().unwrap_or(&source.path).display().to_string())?;
    model.namespace = namespace.into();
    let mut options = Options {
        profiles: args.profile.clone(),
        node: args.node.clone(),
        host_name: origin.host.clone(),
        is_stopped: false,
        published: args.publish.clone(),
    };
    if let (true, Some(earlier)) = (args.publish.is_empty(), history.intended()) {
        options.published.clone_from(&earlier.contents.published);
    }
    let selected = model.select(names, &mut options)?;
    let hosts =
        hosts::Changes { added: args.host.clone(), removed: args.remove_host.clone(), removes_all: args.no_host };
    Ok(Request {
        model,
        options,
        selected,
        is_partial: !names.is_empty(),
        assignments,
        hosts,
        health_flags: args.health_path.clone(),
        origin,
    })
}

fn print_notes(rendered: &RenderOutput, plan: &Plan, hide: impl Fn(&str) -> String) {
    if plan.writes().any(|write| object::kind(&write.object) == Kind::Ingress && write.changes_routes()) {
        rendered.route_notes.iter().for_each(|note| eprintln!("{}", printable(note)));
    }
    let changed = BTreeSet::from_iter(plan.writes().map(|write| subject(&write.object)));
    let limits = rendered
        .limits
        .iter()
        .filter(|(subject, _)| changed.contains(subject))
        .map(|(subject, note)| format!("{subject}: {note}"));
    limits.chain(rendered.warnings.iter().cloned()).for_each(|warning| warn(&hide(&warning)));
}

/// Plans and checks the release. It changes nothing.
async fn prepare(
    args: &Args,
    request: &Request,
    images: &mut Images<'_>,
    transaction: &Transaction<'_>,
) -> Result<PlannedRelease> {
    let (live, history) = (transaction.live(), &transaction.history);
    let draft = request.render(&Known { services: &images.built, directories: &images.directories }, history, live)?;
    let earlier = request.inherited(history)?.images;
    let resolver = Resolver { project: transaction.project, live, earlier: &earlier, pulls_all: args.pull };
    let mut resolution = resolver.resolve(&request.model, &images.built, &draft.wanted).await;
    if !transaction.snapshot.has_namespace(transaction.project) {
        resolution.warnings.append(&mut resolution.failures);
    }
    resolution.images.extend(images.built.clone());
    let rendered = loop {
        let rendered =
            request.render(&Known { services: &resolution.images, directories: &images.directories }, history, live)?;
        let Some((written, path)) =
            rendered.large_directories.iter().find(|(written, _)| !images.directories.contains_key(*written))
        else {
            break rendered;
        };
        let capability = objects::features::Feature::FileImages.capability();
        ensure!(
            live.cluster.all_workers_have(&capability),
            "{written} does not fit into a Secret, so every worker needs containerd"
        );
        images.add_directory(written, path).await?;
    };
    let change =
        PlannedRelease { pushed: images.names(), ..request.change(&rendered, history, live, transaction.snapshot.ca) };
    print_notes(&rendered, &change.plan, transaction.hider(&change.wanted.contents));
    let findings = Findings {
        failures: resolution.failures,
        warnings: [nodes::warnings(live.cluster), resolution.warnings].concat(),
    };
    let mut obstacles = request.obstacles(&change, history, live, args.allowed);
    if !args.allowed.isolate && !isolation::newly_isolated(&change.plan, live).is_empty() {
        let clients = crate::check::clients(transaction.project).await;
        obstacles.extend(isolation::obstacles(&change.plan, &change.wanted.contents, live, &clients));
    }
    transaction.check(&change, obstacles, findings).await?;
    Ok(change)
}

fn print_plan(change: &PlannedRelease, transaction: &Transaction) {
    let (hide, mut lines) = (transaction.hider(&change.wanted.contents), change.plan.lines());
    if !transaction.snapshot.has_namespace(transaction.project) {
        lines.insert(0, format!("Create Namespace {}", transaction.project.namespace));
    }
    let earlier =
        transaction.history.succeeded().next().map(|release| release.contents.variables.clone()).unwrap_or_default();
    lines.extend(
        earlier.differences(&change.wanted.contents.variables).iter().map(|name| format!("Set the variable {name}")),
    );
    if lines.is_empty() {
        lines.push("No changes.".into());
    }
    lines.iter().for_each(|line| println!("{}", printable(&hide(line))));
}

async fn create_namespace(project: &Project) -> Result<()> {
    let (namespace, path) =
        (inventory::namespace(&project.namespace).unwrap_or_default(), resource("Namespace").path("", ""));
    match project.cluster.create(&path, &namespace).await {
        Ok(_) => println!("Created Namespace {}", project.namespace),
        // Another deploy can have created it.
        Err(_) if project.cluster.rest.get(&object::path(&namespace)).await?.is_some() => {}
        Err(error) => return Err(error.context("cannot create the namespace")),
    }
    Ok(())
}

/// Everything up to the built images, which needs no lock.
async fn build<'a>(
    args: &Args,
    source: Source,
    names: &[String],
    first: &Transaction<'a>,
) -> Result<(Request, Images<'a>)> {
    let (project, cluster) = (first.project, &first.snapshot.objects);
    if let Some(node) =
        args.node.as_ref().filter(|node| cluster.knows("Node", "") && cluster.get("Node", "", node).is_none())
    {
        bail!("--node: the cluster has no node {node:?}");
    }
    let request = read_request(args, source, names, &project.namespace, &first.history)?;
    let mut builds = request.model.builds(&request.options)?;
    builds.retain(|build| !build.users.is_disjoint(&request.selected));
    project.require_rights(!builds.is_empty()).await?;
    if !args.allowed.take_over
        && first.live().own(&object::WORKLOADS).count() > 0
        && let Some(why) = guards::foreign(&first.history, &request.origin)
    {
        bail!("{why}");
    }
    let mut images = Images::new(project, args, cluster);
    images.build(builds, args).await?;
    Ok((request, images))
}

async fn release(args: &Args, source: Source, names: &[String], first: &Transaction<'_>) -> Result<()> {
    let (project, unchanged) = (first.project, "nothing was changed");
    let (request, mut images) = build(args, source, names, first).await.context(unchanged)?;
    if args.dry_run {
        let change = prepare(args, &request, &mut images, first).await.context(unchanged)?;
        print_plan(&change, first);
        return Ok(());
    }
    if !first.snapshot.has_namespace(project) {
        create_namespace(project).await?;
    }
    transaction::locked(project, args.rollout, async |mut transaction, lock| {
        let change = prepare(args, &request, &mut images, &transaction).await.context(unchanged)?;
        images.push(&transaction.history).await.context("no service was changed")?;
        transaction.commit(lock, &change).await
    })
    .await
}

pub(crate) async fn deploy(args: &Args) -> Result<()> {
    let (mut path, mut names) = (args.source.clone().unwrap_or(".".into()), args.services.clone());
    // A mistake in the path is reported also while the cluster is unreachable.
    if path.exists() && !path.is_dir() || args.source.is_none() {
        locate(&source(args, &path))?;
    }
    let cluster = Cluster::connect(&args.at).await?;
    if args.source.is_some() && names_a_service(args, &path, &cluster).await? {
        names.insert(0, std::mem::replace(&mut path, ".".into()).to_string_lossy().into());
    }
    ensure!(args.files.is_empty() || path == Path::new("."), "pass either a path or --file, and not both");
    let (source, located) = (source(args, &path), locate(&source(args, &path))?);
    let namespace = cluster.namespace_of(&located, args.namespace.as_deref()).await?;
    let project = Project { name: located.name, namespace, cluster };
    let what = if names.is_empty() {
        String::new()
    } else {
        format!(" {}", Vec::from_iter(names.iter().map(|name| label(name))).join(", "))
    };
    eprintln!("Deploying{what} to the namespace {} of the cluster at {}", project.namespace, project.cluster.address);
    if !args.dry_run {
        nodes::wait_for_one(&project.cluster.rest).await;
    }
    let first = Transaction::read(&project, args.rollout, String::new()).await.context("nothing was changed")?;
    // An error can quote a field of the files, with a variable's value in it.
    let mut given = ReleaseSpec::default();
    args.assignments().iter().flatten().for_each(|assignment| given.variables.set(assignment));
    let hide = first.hider(&given);
    release(args, source, &names, &first).await.map_err(|error| anyhow!(hide(&format!("{error:#}"))))
}
