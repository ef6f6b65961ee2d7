//! `balsa app`: the commands for a project that runs.

mod containers;
mod credential;
mod env;
mod list;
mod logs;
mod ps;
pub(crate) mod releases;
mod run;
mod scale;
mod tasks;
mod undeployed;
mod volumes;

use crate::environment;
use crate::object::{self, LiveState};
use crate::origin::Origin;
use crate::project::{self, Project};
use crate::setup::Setup;
use anyhow::{Context, Result, bail, ensure};
use cli_support::connection::Where;
use compose::environments::Environment;
use compose::{Located, Source};
use objects::Value;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum Command {
    /// List all projects of the cluster, with their environments.
    #[command(after_help = "Examples:\n  balsa app list")]
    List(list::Args),
    /// List the services, their state and their URLs.
    #[command(after_help = "Examples:\n  balsa app ps\n  balsa app ps -n shop -o json")]
    Ps(ps::Args),
    /// Print the logs of the services, merged in time order.
    #[command(after_help = "Examples:\n  balsa app logs\n  balsa app logs web worker --tail 50 --follow")]
    Logs(logs::Args),
    /// Run a command in a service's container, with a terminal if you have one.
    #[command(after_help = "Examples:\n  balsa app exec web -- sh\n  balsa app exec db -- pg_dump -U shop > shop.sql")]
    Exec(containers::Exec),
    /// Run a one-off command in a new container, with a service's image, variables and volumes. Without a command, start a
    /// scheduled service now.
    #[command(
        after_help = "Examples:\n  balsa app run web -- python manage.py createsuperuser\n  balsa app run migrate"
    )]
    Run(run::Args),
    /// Replace the pods of services, without changing the release.
    #[command(after_help = "Examples:\n  balsa app restart\n  balsa app restart web")]
    Restart(containers::Restart),
    /// Change the number of replicas of services, without changing the release.
    #[command(after_help = "Examples:\n  balsa app scale web=3 worker=0")]
    Scale(scale::Args),
    /// List the releases.
    #[command(after_help = "Examples:\n  balsa app history")]
    History(releases::HistoryArgs),
    /// Return to an earlier release, with its images and variables. The hosts and the data stay, and no migration runs.
    #[command(after_help = "Examples:\n  balsa app rollback\n  balsa app rollback 7 --keep-env")]
    Rollback(releases::Rollback),
    /// List, set or remove the variables that are stored in the cluster. Only `get` prints a value.
    #[command(
        after_help = "Examples:\n  balsa app env\n  balsa app env set SECRET_KEY db:POSTGRES_LOG=all\n  balsa app env unset DEBUG"
    )]
    #[command(mut_arg("kubeconfig", |flag| flag.global(true)), mut_arg("dir", |flag| flag.global(true)))]
    Env(env::Args),
    /// Stop and delete the services. The volumes, variables and hosts are kept for the next deploy.
    #[command(after_help = "Examples:\n  balsa app down\n  balsa app down --volumes")]
    Down(releases::Down),
    /// Drop old releases and revisions, and free the space of their images.
    #[command(after_help = "Examples:\n  balsa app prune\n  balsa app prune --keep 1")]
    Prune(releases::Prune),
    /// Create, list and revoke kubeconfigs for CI, each of which can deploy one project.
    #[command(after_help = "Examples:\n  balsa app credential create --out ci.kubeconfig\n  balsa app credential list")]
    #[command(mut_arg("kubeconfig", |flag| flag.global(true)), mut_arg("dir", |flag| flag.global(true)))]
    Credential(credential::Args),
    #[command(flatten)]
    Volumes(volumes::Command),
}

/// Selects a project.
#[derive(clap::Args)]
struct Scope {
    /// Namespace of the project. Defaults to that of the project in the current directory.
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    /// Environment, of those in the project's file. A preview is written as TEMPLATE/NAME.
    #[arg(long, value_name = "NAME", global = true, conflicts_with_all = ["namespace", "project"])]
    environment: Option<String>,
    /// Name of the project, if its namespace has several.
    #[arg(short, long, global = true)]
    project: Option<String>,
    /// The project's Compose file, Dockerfile or directory. Defaults to the current directory.
    #[arg(long, value_name = "PATH", global = true)]
    source: Option<PathBuf>,
    #[command(flatten)]
    at: Where,
}

/// A project that a command has found.
struct Found {
    project: Project,
    /// Of the files, if only their directory has selected the project.
    origin: Option<Origin>,
    environment: Option<Environment>,
}

impl Scope {
    fn source(&self) -> Source {
        Source {
            path: self.source.clone().unwrap_or(".".into()),
            environment: compose::Variables::of_process(),
            ..Source::default()
        }
    }

    fn environment(&self, located: Option<&Located>) -> Result<Option<Environment>> {
        match located {
            _ if self.namespace.is_some() => Ok(None),
            Some(located) => environment::select(located, self.environment.as_deref()),
            None if self.environment.is_some() => {
                bail!("--environment needs the project's file; pass --source, or use --namespace")
            }
            None => Ok(None),
        }
    }

    async fn find(&self) -> Result<Found> {
        let located = project::locate(&self.source());
        // With a namespace, the current directory can be anything.
        let located =
            if self.namespace.is_some() && self.source.is_none() { located.unwrap_or(None) } else { located? };
        let environment = self.environment(located.as_ref())?;
        let cluster =
            environment::connect(&self.at, environment.as_ref().and_then(|own| own.cluster.as_deref())).await?;
        environment::require_readable_preview(&cluster, environment.as_ref()).await?;
        let namespace = match (self.namespace.as_ref().or(environment.as_ref().map(|own| &own.namespace)), &located) {
            (Some(namespace), _) => namespace.clone(),
            (None, Some(located)) => cluster.namespace_of(located, None).await?,
            (None, None) => cluster
                .rest
                .access()
                .namespace
                .context("this directory has no Compose file and no Dockerfile; pass --namespace")?,
        };
        let names = cluster.projects(&namespace).await?.with_context(|| {
            format!("you may not read the namespace {namespace}; ask for the role `view` or `edit` there")
        })?;
        let local = located
            .as_ref()
            .map(|located| &located.name)
            .filter(|name| self.namespace.is_none() || names.contains(*name));
        let name = match (self.project.as_ref().or(local), names.first()) {
            (Some(name), _) => name.clone(),
            (None, Some(only)) if names.len() == 1 => only.clone(),
            (None, Some(_)) => {
                bail!("the namespace {namespace} has the projects {}; pass --project", Vec::from_iter(names).join(", "))
            }
            (None, None) => bail!("the namespace {namespace} has no deployed project"),
        };
        ensure!(
            names.contains(&name),
            "the project {name} is not deployed in the namespace {namespace}; run `balsa deploy`, or pass --namespace"
        );
        let is_implied = self.namespace.is_none() && self.project.is_none();
        let origin = if is_implied { located.map(|located| Origin::of(&located.directory)) } else { None };
        let project = Project { name, namespace, cluster };
        if let Some(origin) = &origin {
            require_same(&project, origin, self.environment.as_deref()).await?;
        }
        Ok(Found { project, origin, environment })
    }

    async fn project(&self) -> Result<Project> {
        Ok(self.find().await?.project)
    }
}

/// A directory of the same name must not lead to another project, or to another environment.
async fn require_same(project: &Project, origin: &Origin, environment: Option<&str>) -> Result<()> {
    let (_, history) = project.read_with_history(&[]).await?;
    let Project { name, namespace, .. } = project;
    if let Some((crate::origin::Relation::Different, other)) = history.relation(origin) {
        bail!(
            "the project {name} was deployed from {other}, and this is {origin}; pass -n {namespace} if you mean that project"
        );
    }
    if let Some(why) = Setup::of(&history).other_environment(environment, namespace) {
        bail!("{why}; pass -n {namespace} if you mean that one");
    }
    Ok(())
}

/// The workload of a service, as the file or the cluster names it.
fn workload<'a>(live: LiveState<'a>, service: &str) -> Result<&'a Value> {
    let all = || live.own(&object::WORKLOADS);
    all().find(|workload| object::name(workload) == compose::label(service)).with_context(|| {
        let names = Vec::from_iter(all().map(object::name));
        format!(
            "the project has no service {service:?}; it has {}",
            if names.is_empty() { "none".into() } else { names.join(", ") }
        )
    })
}

/// Returns the exit code.
pub fn run(command: &Command) -> Result<i32> {
    use crate::block_on;
    match command {
        Command::Exec(args) => return block_on(containers::exec(args)),
        Command::Run(args) => return block_on(run::run(args)),
        Command::List(args) => block_on(list::run(args))?,
        Command::Ps(args) => block_on(ps::run(args))?,
        Command::Logs(args) => block_on(logs::run(args))?,
        Command::Restart(args) => block_on(containers::restart(args))?,
        Command::Scale(args) => block_on(scale::run(args))?,
        Command::History(args) => block_on(releases::history(args))?,
        Command::Rollback(args) => block_on(releases::rollback(args))?,
        Command::Env(args) => block_on(env::run(args))?,
        Command::Down(args) => block_on(releases::down(args))?,
        Command::Prune(args) => block_on(releases::prune(args))?,
        Command::Credential(args) => block_on(credential::run(args))?,
        Command::Volumes(command) => volumes::run(command)?,
    }
    Ok(0)
}
