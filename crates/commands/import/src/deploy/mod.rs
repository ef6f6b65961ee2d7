//! `balsa deploy`: builds a project, pushes its images, and rolls it out.
//!
//! `images` builds, and `plan` decides and checks every change before the first is made. `rollout` makes the changes in their
//! order, and `progress` decides when each has worked. `hosts` has the Ingresses.

mod hosts;
mod images;
mod nodes;
mod plan;
mod progress;
mod rollout;

use crate::report::Report;
use crate::{Target, target};
use anyhow::{Context, Result, ensure};
use cli_support::connection::Where;
use cli_support::rest::Rest;
use cli_support::text::printable;
use cli_support::{eprintln, println};
use compose::Model;
use compose::routes::Host;
use image_build::{Builder, Packer, Remote};
use inventory::entry::Category;
use inventory::target::REQUEST_MAX;
use inventory::{Inventory, resource};
use objects::ValueExt;
use objects::views::Object;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// On every object that this command writes: the name of its project.
const PROJECT: &str = "deploy.balsa.dev/project";
const DOCKERFILES: [&str; 2] = ["Dockerfile", "Containerfile"];

#[derive(clap::Args)]
pub struct Args {
    /// A Compose file, a Dockerfile, or the directory of one.
    #[arg(default_value = ".")]
    source: PathBuf,
    /// Serve the project at this DNS name, with a certificate if the cluster has a CA. Can be repeated. Defaults to the
    /// hosts of the last run.
    #[arg(long, value_name = "NAME[=SERVICE[:PORT]]")]
    host: Vec<Host>,
    /// Remove the project's hosts.
    #[arg(long, conflicts_with = "host")]
    no_host: bool,
    /// Also delete the project's services that were deployed from a file with another name.
    #[arg(long)]
    remove_orphans: bool,
    /// Build the images, and print the changes without making them.
    #[arg(long)]
    dry_run: bool,
    /// Namespace to use or create. Defaults to the project's name.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Program that builds the images. Defaults to the first that works.
    #[arg(long, value_enum, env = "BALSA_BUILDER")]
    builder: Option<Builder>,
    /// Platforms to build for, such as linux/amd64,linux/arm64. Defaults to those in the file, or else those of the nodes.
    #[arg(long, value_delimiter = ',')]
    platform: Vec<String>,
    /// Compose profile to enable. Can be repeated.
    #[arg(long)]
    profile: Vec<String>,
    /// Node for the services that share data or use host paths. Defaults to this host if it is a node.
    #[arg(long)]
    node: Option<String>,
    /// How long to wait for a service or a certificate, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "180", value_parser = cli_support::text::duration)]
    timeout: Duration,
    #[command(flatten)]
    at: Where,
}

fn warn(text: &str) {
    eprintln!("warning: {}", printable(text));
}

/// Keeps an import from rewriting a deployed project, whose Services and Ingresses need the names of its ports.
pub(crate) fn protect(report: &mut Report, cluster: &Inventory) {
    let Some(namespace) = &report.project_namespace else { return };
    for entry in &mut report.entries {
        let mut present = plan::REMOVED_KINDS.iter().filter_map(|kind| cluster.get(kind, namespace, &entry.name));
        if entry.kind != "Namespace" && present.any(|object| object.annotation(PROJECT).is_some()) {
            entry.note(Category::Unsupported, "`balsa deploy` manages it; use that command");
        }
    }
}

fn read_model(source: &Path) -> Result<Model> {
    let name = source.file_name().unwrap_or_default().to_string_lossy();
    if source.is_file() && DOCKERFILES.iter().any(|known| name.contains(known)) {
        return Model::of_dockerfile(source);
    }
    if !source.is_dir() || compose::is_project(source) {
        return Model::read(source).with_context(|| source.display().to_string());
    }
    let found = DOCKERFILES.iter().map(|name| source.join(name)).find(|file| file.is_file());
    Model::of_dockerfile(&found.with_context(|| format!("{} has no Compose file and no Dockerfile", source.display()))?)
}

/// The role `edit` in the namespace is enough. What it cannot read stays unknown.
async fn read_cluster(rest: &Rest, namespace: &str) -> Result<Inventory> {
    let own = rest.get(&resource("Namespace").path("", namespace)).await?;
    ensure!(
        own.as_ref().is_none_or(|own| Object::of(own).metadata().deletion_timestamp().is_none()),
        "the namespace {namespace} is being deleted; wait for that"
    );
    let mut cluster = Inventory::from_iter(own);
    cluster.load(rest, &plan::REMOVED_KINDS, namespace).await?;
    cluster.load(rest, &["PersistentVolumeClaim", "Pod", "Secret"], namespace).await?;
    cluster.try_load(rest, &["Node", "StorageClass", "IngressClass"], "").await;
    Ok(cluster)
}

async fn deploy(args: &Args) -> Result<()> {
    let mut model = read_model(&args.source)?;
    model.namespace = args.namespace.clone().unwrap_or(model.namespace);
    ensure!(oci::is_component(&model.namespace), "--namespace: {:?} is not a valid name", model.namespace);
    let access = args.at.access()?;
    let (rest, remote) = (Rest::of(&access, REQUEST_MAX)?, Remote::new(&access)?);
    let target = Target { address: target::connect(&rest, &access).await?, access, rest };
    eprintln!("Deploying to the namespace {} of the cluster at {}", model.namespace, target.address);
    if !args.dry_run {
        nodes::wait_for_one(&target.rest).await;
    }
    let options = compose::Options {
        profiles: args.profile.clone(),
        node: args.node.clone(),
        host_name: nix::unistd::gethostname()?.to_string_lossy().to_lowercase(),
        is_stopped: false,
    };
    let mut packer = Packer::new(&remote);
    let planned = async {
        let builds = model.builds(&options)?;
        let packages = images::build(args, &builds, &mut model, &target.rest, &remote, &mut packer).await?;
        let cluster = read_cluster(&target.rest, &model.namespace).await?;
        nodes::warnings(&cluster).iter().for_each(|warning| warn(warning));
        anyhow::Ok((packages, plan::Plan::of(args, &mut model, &options, &target.rest, cluster).await?))
    };
    let (packages, plan) = planned.await.context("nothing was changed")?;
    if args.dry_run {
        plan.changes().iter().for_each(|line| println!("{}", printable(line)));
        return Ok(());
    }
    let mut rollout = rollout::Rollout::new(&target, &plan, args.timeout);
    rollout.write_all(|entry| entry.kind == "Namespace").await?;
    images::push(&packages, &mut packer).await?;
    rollout.run(&remote).await
}

pub fn run(args: &Args) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(deploy(args))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_does_not_rewrite_a_deployed_service() {
        let objects = [("web", Some("p")), ("db", None)].map(|(name, project)| {
            objects::json!({"kind": "Deployment", "metadata": {"namespace": "n", "name": name, "annotations": {PROJECT: project}}})
        });
        let entries = objects.clone().map(inventory::entry::Entry::of).into();
        let mut report = Report { entries, project_namespace: Some("n".into()), ..Report::default() };
        protect(&mut report, &objects.into_iter().collect());
        assert_eq!(Vec::from_iter(report.entries.iter().map(|entry| entry.object.is_some())), [false, true]);
    }
}
