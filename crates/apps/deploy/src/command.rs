//! `balsa deploy`: builds a project, checks the changes, pushes its images, and makes a release.

use crate::args::Args;
use crate::check::Findings;
use crate::images::Images;
use crate::kind::Kind;
use crate::object::{self, subject};
use crate::plan::Plan;
use crate::project::{self, Project};
use crate::release::ReleaseSpec;
use crate::render::RenderOutput;
use crate::request::{Files, Known, Request};
use crate::setup::{self, Setup};
use crate::stock::Resolver;
use crate::transaction::{self, PlannedRelease, Transaction};
use crate::{environment, guards, isolation, nodes, warn};
use anyhow::{Context, Result, anyhow, bail, ensure};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use compose::environments::Environments;
use compose::{Located, Source, label};
use inventory::resource;
use std::collections::BTreeSet;
use std::path::Path;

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
async fn names_a_service(args: &Args, word: &Path) -> Result<bool> {
    let is_word = !word.to_string_lossy().contains('/') && !word.starts_with(".") && !word.starts_with("..");
    if !args.files.is_empty() || !is_word {
        return Ok(is_word);
    }
    let has_environments = |path: &Path| {
        let located = project::locate(&source(args, path)).ok().flatten();
        located.is_some_and(|located| !matches!(Environments::of(&located), Ok(None)))
    };
    if has_environments(word) || has_environments(Path::new(".")) {
        return Ok(!has_environments(word) && !word.is_file());
    }
    let Ok(Some(outer)) = project::locate(&source(args, Path::new("."))) else { return Ok(false) };
    if !word.exists() {
        return Ok(!outer.is_dockerfile() && word.extension().is_none_or(|end| end != "yaml" && end != "yml"));
    }
    let cluster = environment::connect(&args.at, None).await?;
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

pub(crate) fn locate(source: &Source) -> Result<Located> {
    project::locate(source)?.with_context(|| format!("{} has no Compose file and no Dockerfile", source.path.display()))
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

/// Resolves the stock images, and renders the release with them.
pub(crate) async fn render(
    args: &Args,
    request: &Request,
    images: &mut Images<'_>,
    transaction: &Transaction<'_>,
) -> Result<(RenderOutput, Findings)> {
    let live = transaction.live();
    let history = &transaction.history;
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
    let warnings = [nodes::warnings(live.cluster), resolution.warnings].concat();
    Ok((rendered, Findings { failures: resolution.failures, warnings }))
}

/// Plans and checks the release. It changes nothing.
async fn prepare(
    args: &Args,
    request: &Request,
    images: &mut Images<'_>,
    transaction: &Transaction<'_>,
) -> Result<PlannedRelease> {
    let live = transaction.live();
    let history = &transaction.history;
    let (rendered, findings) = render(args, request, images, transaction).await?;
    let change =
        PlannedRelease { pushed: images.names(), ..request.change(&rendered, history, live, transaction.snapshot.ca) };
    print_notes(&rendered, &change.plan, transaction.hider(&change.wanted.contents));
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
async fn build<'a>(args: &Args, files: &Files, first: &Transaction<'a>) -> Result<(Request, Images<'a>)> {
    let (project, cluster) = (first.project, &first.snapshot.objects);
    if let Some(node) =
        args.node.as_ref().filter(|node| cluster.knows("Node", "") && cluster.get("Node", "", node).is_none())
    {
        bail!("--node: the cluster has no node {node:?}");
    }
    let request = Request::read(args, files, &project.namespace, &first.history)?;
    if let Some(why) = request.misdirection(&first.history, first.live(), args.allowed.take_over) {
        bail!("{why}");
    }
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

async fn release(args: &Args, files: &Files, first: &Transaction<'_>) -> Result<()> {
    let (project, unchanged) = (first.project, "nothing was changed");
    let (request, mut images) = build(args, files, first).await.context(unchanged)?;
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
        if let Some(effect) = setup::destruction(&change.plan, &change.wanted.contents, &change.setup, args.allowed) {
            environment::confirm(&Setup::of(&transaction.history), &effect, args.rollout.yes)?;
        }
        images.push(&transaction.history).await.context("no service was changed")?;
        transaction.commit(lock, &change).await
    })
    .await
}

/// Finds the files and the project's place. A mistake in the files is reported also while the cluster is unreachable.
async fn find(args: &Args) -> Result<(Files, Project)> {
    let mut path = args.source.clone().unwrap_or(".".into());
    let mut services = args.services.clone();
    if args.source.is_some() && names_a_service(args, &path).await? {
        services.insert(0, std::mem::replace(&mut path, ".".into()).to_string_lossy().into());
    }
    ensure!(args.files.is_empty() || path == Path::new("."), "pass either a path or --file, and not both");
    let located = locate(&source(args, &path))?;
    let Some(environment) = environment::select(&located, args.environment.as_deref())? else {
        let cluster = environment::connect(&args.at, None).await?;
        let namespace = cluster.namespace_of(&located, args.namespace.as_deref()).await?;
        let files = Files { source: source(args, &path), environment: None, services };
        return Ok((files, Project { name: located.name, namespace, cluster }));
    };
    ensure!(
        args.files.len() < 2,
        "--file: the environment lists its files; pass only the one that names the environments"
    );
    let cluster = environment::connect(&args.at, environment.cluster.as_deref()).await?;
    let project = Project { name: located.name.clone(), namespace: environment.namespace.clone(), cluster };
    environment::require_no_orphan(&located, &environment, &project).await?;
    Ok((Files { source: environment.source.clone(), environment: Some(environment), services }, project))
}

pub(crate) async fn deploy(args: &Args) -> Result<()> {
    let (files, project) = find(args).await?;
    let services = String::from_iter(files.services.iter().map(|name| format!(" {}", label(name))));
    let environment = files.environment.as_ref();
    let place = environment.map(|environment| format!("{}, in ", environment.name)).unwrap_or_default();
    eprintln!(
        "Deploying{services} to {place}the namespace {} of the cluster at {}",
        project.namespace, project.cluster.address
    );
    if args.dry_run {
        environment::require_readable_preview(&project.cluster, environment).await?;
    } else {
        if let Some(preview) = environment.and_then(|environment| environment.preview.as_ref()) {
            eprintln!("The preview expires at {}", environment::request_preview(&project, preview).await?.rfc3339());
        }
        nodes::wait_for_one(&project.cluster.rest).await;
    }
    let first = Transaction::read(&project, args.rollout, String::new()).await.context("nothing was changed")?;
    // An error can quote a field of the files, with a variable's value in it.
    let mut given = ReleaseSpec::default();
    args.assignments().iter().flatten().for_each(|assignment| given.variables.set(assignment));
    given.variables.shared.extend(environment.and_then(|environment| environment.variables().ok()).unwrap_or_default());
    let hide = first.hider(&given);
    release(args, &files, &first).await.map_err(|error| anyhow!(hide(&format!("{error:#}"))))
}
