//! `balsa import`: brings applications over from another cluster, from manifests or from a Compose file.
//!
//! A source yields objects, and `classify` or `compose` decides what happens to each. `target` checks them with dry runs,
//! and `requirements` checks what they depend on. After `target` has written them, `readiness` checks the result.
//! `start` is the command that follows an import.

mod add_ons;
mod classes;
mod classify;
mod clean;
mod data;
mod empty_claims;
mod image_volumes;
mod ingress;
mod manifests;
mod readiness;
mod report;
mod requirements;
mod source;
pub mod start;
mod target;
#[cfg(test)]
mod tests;

use anyhow::{Context, Result, bail, ensure};
use cli_support::connection::Where;
use cli_support::rest::Rest;
use cli_support::text::quote;
use cli_support::{eprintln, println};
use inventory::Inventory;
use inventory::entry::{Category, Entry, Outcome};
use inventory::target::REQUEST_MAX;
use objects::ValueExt;
use report::Report;
use source::Source;
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Clone, Copy, Default, PartialEq, clap::ValueEnum)]
enum Format {
    #[default]
    Text,
    Json,
    Yaml,
}

#[derive(clap::Args)]
pub struct Args {
    /// The kubeconfig of a cluster, a manifest, a directory of manifests, or a Compose file or its directory.
    source: PathBuf,
    /// Create the objects. Without this flag, nothing is changed.
    #[arg(long)]
    apply: bool,
    /// Hold the workloads that are created or changed until `balsa start`, so that their data can be copied first.
    #[arg(long)]
    stopped: bool,
    /// Start workloads on empty claims, although their data in the source has not been copied.
    #[arg(long, conflicts_with = "stopped")]
    empty_volumes: bool,
    #[command(flatten)]
    waiting: readiness::Waiting,
    /// Do not check the objects against a Balsa cluster. The report then misses unsupported fields.
    #[arg(long, conflicts_with = "apply")]
    offline: bool,
    /// Context of the source kubeconfig. Defaults to its current context.
    #[arg(long)]
    context: Option<String>,
    /// From a cluster, import only this namespace, and the cluster-scoped objects. Otherwise, the namespace of objects that
    /// have none. Defaults to `default` for manifests, and to the project name for a Compose file.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Compose profile to enable. Can be repeated.
    #[arg(long)]
    profile: Vec<String>,
    /// Node for the Compose services that share data or use host paths. Defaults to this host if it is a node.
    #[arg(long)]
    node: Option<String>,
    /// Image with sh and tar, which the printed copy commands run in the source.
    #[arg(long, default_value = "busybox:stable")]
    copy_image: String,
    /// With -o yaml, also print the Secrets.
    #[arg(long)]
    show_secrets: bool,
    #[command(flatten)]
    at: Where,
    /// Output format. With yaml, the manifests go to standard output, and the report to standard error.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// The Balsa cluster.
struct Target {
    access: client::Access,
    rest: Rest,
    address: String,
}

async fn read_compose(args: &Args, target: Option<&Target>, cluster: &mut Inventory) -> Result<Report> {
    let mut model = compose::Model::read(&args.source)?;
    model.namespace = args.namespace.clone().unwrap_or(model.namespace);
    if let Some(target) = target {
        let kinds = [&compose::WORKLOADS[..], &["PersistentVolumeClaim", "Pod", "Service", "NetworkPolicy"]].concat();
        cluster.load(&target.rest, &kinds, &model.namespace).await?;
    }
    if let Some(node) = &args.node {
        ensure!(
            !cluster.knows("Node", "") || cluster.get("Node", "", node).is_some(),
            "--node: the target has no node {node:?}"
        );
    }
    let options = compose::Options {
        profiles: args.profile.clone(),
        node: args.node.clone(),
        host_name: nix::unistd::gethostname()?.to_string_lossy().to_lowercase(),
        is_stopped: args.stopped || (args.output == Format::Yaml && !args.apply),
        published: Vec::new(),
    };
    let draft = compose::translate(&model, cluster, &options)?;
    let Some(target) = target else {
        let mut report = Report::from(draft);
        let note = "without a target, the images are not inspected, and their VOLUME paths get no claims";
        report.entries.push(Entry::about("Images", &model.namespace, Category::Limited, note));
        return Ok(report);
    };
    let rejected = image_volumes::add(target, cluster, &draft, &mut model).await;
    let mut report = Report::from(compose::translate(&model, cluster, &options)?);
    image_volumes::leave_out(&mut report, &rejected);
    Ok(report)
}

async fn read(args: &Args, source: &Source, target: Option<&Target>, cluster: &mut Inventory) -> Result<Report> {
    let namespace = args.namespace.as_deref();
    match source {
        Source::Compose => read_compose(args, target, cluster).await.with_context(|| args.source.display().to_string()),
        Source::Manifests(files) => Ok(source::manifests(&args.source, files, namespace.unwrap_or("default"))),
        Source::Cluster => {
            let config = client::Kubeconfig::read(&args.source, args.context.as_deref())?;
            if target.is_some_and(|target| target.access.ca == config.access.ca) {
                bail!("the source is the target cluster; pass the Balsa cluster's kubeconfig with --kubeconfig");
            }
            // Other servers in a kubeconfig can belong to other clusters.
            let own = config.access.servers.first().map_or("", |server| server.address.as_str());
            source::cluster(&Rest::new(&config.access.at(own), config.login, REQUEST_MAX)?, namespace).await
        }
    }
}

fn tools(args: &Args, source: &Source) -> Result<data::Tools> {
    let flag = |path: &PathBuf| {
        std::path::absolute(path).map(|path| format!(" --kubeconfig {}", quote(&path.to_string_lossy())))
    };
    let kubectl = match (source, &args.context) {
        (Source::Cluster, Some(context)) => format!("kubectl{} --context {}", flag(&args.source)?, quote(context)),
        (Source::Cluster, None) => format!("kubectl{}", flag(&args.source)?),
        _ => r#"kubectl --kubeconfig "${SOURCE_KUBECONFIG:?}""#.into(),
    };
    let target_flags = if args.offline { String::new() } else { flag(&args.at.path()?)? };
    Ok(data::Tools { kubectl, target_flags, image: args.copy_image.clone() })
}

/// Reads the objects of the target that the imported ones can depend on.
async fn load_referents(rest: &Rest, report: &Report, cluster: &mut Inventory) {
    let mut lists = BTreeSet::new();
    for (entry, object) in report.entries.iter().filter_map(|entry| Some((entry, entry.object.as_ref()?))) {
        lists.extend(requirements::referents(object).into_iter().map(|one| (one.kind, one.namespace)));
        if inventory::pods::spec(object).is_some() && !report.volumes.is_empty() {
            lists.insert((&entry.kind, entry.namespace.clone()));
        }
        match entry.kind.as_str() {
            "NetworkPolicy" => {
                lists.extend(["Deployment", "StatefulSet", "DaemonSet"].map(|kind| (kind, String::new())))
            }
            "Service" => lists.extend([("Pod", entry.namespace.clone())]),
            "Ingress" => lists.extend([("Secret", entry.namespace.clone())]),
            "PersistentVolumeClaim" => lists.extend([("PersistentVolumeClaim", entry.namespace.clone())]),
            _ => {}
        }
    }
    for (kind, namespace) in lists {
        cluster.try_load(rest, &[kind], &namespace).await;
    }
}

/// Keeps an import from rewriting a deployed project, whose Services and Ingresses need the names of its ports.
fn protect_deployed(report: &mut Report, cluster: &Inventory) {
    const KINDS: [&str; 7] = ["Ingress", "Service", "Deployment", "DaemonSet", "Job", "CronJob", "NetworkPolicy"];
    let Some(namespace) = &report.project_namespace else { return };
    for entry in &mut report.entries {
        let mut present = KINDS.iter().filter_map(|kind| cluster.get(kind, namespace, &entry.name));
        if entry.kind != "Namespace" && present.any(|object| object.annotation(inventory::target::PROJECT).is_some()) {
            entry.note(Category::Unsupported, "`balsa deploy` manages it; use that command");
        }
    }
}

async fn plan(args: &Args, target: Option<&Target>) -> Result<Report> {
    let (source, mut cluster, path) = (Source::detect(&args.source)?, Inventory::default(), args.source.display());
    ensure!(args.context.is_none() || matches!(source, Source::Cluster), "--context: {path} is not a kubeconfig");
    ensure!(args.profile.is_empty() || matches!(source, Source::Compose), "--profile: {path} is not a Compose file");
    ensure!(args.node.is_none() || matches!(source, Source::Compose), "--node: {path} is not a Compose file");
    if let Some(target) = target {
        cluster.load(&target.rest, &["Namespace"], "").await.context("cannot read the target cluster")?;
        cluster.try_load(&target.rest, &requirements::CLUSTER_KINDS, "").await;
    }
    let mut report = read(args, &source, target, &mut cluster).await?;
    if let Some(target) = target {
        report.target = Some(target.address.clone());
        load_referents(&target.rest, &report, &mut cluster).await;
        protect_deployed(&mut report, &cluster);
        target::check(&target.rest, &cluster, &mut report).await?;
        image_volumes::protect(&mut report, &cluster);
        if !args.stopped && !args.empty_volumes {
            report.held_namespaces = empty_claims::guard(&mut report, &cluster);
        }
    }
    requirements::check(&mut report, &cluster);
    data::describe(&mut report, &cluster, &tools(args, &source)?);
    Ok(report)
}

async fn import(args: &Args) -> Result<()> {
    ensure!(!args.show_secrets || args.output == Format::Yaml, "--show-secrets needs -o yaml");
    let mut target = None;
    if !args.offline {
        let access = args.at.access()?;
        let rest = Rest::of(&access, REQUEST_MAX)?;
        target = Some(Target { address: target::connect(&rest, &access).await?, access, rest });
    }
    let mut report = plan(args, target.as_ref()).await?;
    let show = |text: String| match args.output {
        Format::Text => println!("{text}"),
        Format::Yaml => eprintln!("{text}"),
        Format::Json => {}
    };
    show(report.text());
    // An implied namespace alone is not worth creating.
    let has_losses = report.entries.iter().any(|entry| entry.category == Category::Unsupported);
    let is_empty =
        report.entries.iter().all(|entry| entry.object.is_none() || (has_losses && entry.kind == "Namespace"));
    if let (Some(Target { access, rest, .. }), true) = (&target, args.apply && !is_empty) {
        target::apply(
            rest,
            &mut report,
            &target::Settings { access, is_stopped: args.stopped, waiting: &args.waiting },
        )
        .await;
        if !args.waiting.no_wait {
            let written = report.entries.iter().filter(|entry| !matches!(entry.outcome, Some(Outcome::Failed(_))));
            let written = Vec::from_iter(written.filter_map(|entry| entry.object.as_ref()));
            report.findings = Some(readiness::wait(rest, &written, &args.waiting).await);
        }
        show(report.outcomes());
    }
    match args.output {
        Format::Json => println!("{}", serde_json::to_string_pretty(&report)?),
        Format::Yaml => {
            cli_support::output::bytes(manifests::yaml(&report, args.show_secrets, args.stopped)?.as_bytes())
        }
        Format::Text if args.apply || is_empty => {}
        Format::Text => eprintln!("Nothing was changed. Pass --apply to create the objects."),
    }
    ensure!(!is_empty, "nothing in {} can be imported", args.source.display());
    if args.apply { report.verdict(args.stopped) } else { Ok(()) }
}

pub fn run(args: &Args) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(import(args))
}
