//! `balsa app env`.

use super::Scope;
use super::releases::restore;
use crate::args::{Allowed, Rollout};
use crate::baseline::RollbackTarget;
use crate::kind::Kind;
use crate::object;
use crate::object::{LiveState, name};
use crate::release::{Action, History, ReleaseState};
use crate::render::DesiredState;
use crate::setup::Setup;
use crate::variables::{Assignment, Name};
use crate::{environment, transaction};
use anyhow::{Context, Result, ensure};
use cli_support::output::print_table;
use cli_support::text::printable;
use objects::Value;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(clap::Subcommand)]
enum Change {
    /// Print the value of a stored variable.
    #[command(after_help = "Examples:\n  balsa app env get DB_PASSWORD")]
    Get {
        /// As `balsa app env` lists it.
        #[arg(value_name = "[SERVICE:]NAME")]
        variable: String,
    },
    /// Set variables in a new release. Without SERVICE, each service that the project builds gets them.
    #[command(
        after_help = "Examples:\n  balsa app env set LOG_LEVEL=debug db:PGOPTIONS=-v\n  SECRET_KEY=... balsa app env set SECRET_KEY"
    )]
    Set {
        /// Without a value, it is read from the environment.
        #[arg(value_name = "[SERVICE:]NAME[=VALUE]", required_unless_present = "file")]
        variables: Vec<String>,
        /// Also set the variables of this file.
        #[arg(long)]
        file: Option<PathBuf>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Remove variables in a new release.
    #[command(after_help = "Examples:\n  balsa app env unset LOG_LEVEL db:PGOPTIONS")]
    Unset {
        /// As `balsa app env` lists them.
        #[arg(value_name = "[SERVICE:]NAME", required = true)]
        variables: Vec<String>,
        #[command(flatten)]
        settings: Settings,
    },
}

#[derive(clap::Args)]
struct Settings {
    /// Replace a pod although it has data that is in no volume of the project.
    #[arg(long)]
    erase_data: bool,
    #[command(flatten)]
    rollout: Rollout,
}

/// Those that `kubectl set env` has added. They take precedence over all others.
fn added_by_hand<'a>(live: LiveState<'a>) -> impl Iterator<Item = (&'a Value, &'a str)> {
    live.own(&object::WORKLOADS).flat_map(|workload| {
        let container = object::template(workload).spec().containers().first().unwrap_or_default();
        container.env().iter().map(move |variable| (workload, variable.name()))
    })
}

async fn list(scope: &Scope) -> Result<()> {
    let project = scope.project().await?;
    let cluster = project.read(&[&object::WORKLOADS[..], &[Kind::Secret]].concat()).await?;
    let (live, history) = (project.live(&cluster), History::of(project.live(&cluster))?);
    let mut rows = vec![["VARIABLE", "SERVICES", "SET WITH"].map(String::from).to_vec()];
    for (variable, _) in history.intended().into_iter().flat_map(|release| release.contents.variables.all()) {
        let services =
            Vec::from_iter(live.own(&object::WORKLOADS).filter(|workload| variable.reaches(workload)).map(name));
        rows.push(vec![
            variable.to_string(),
            if services.is_empty() { "-".into() } else { services.join(",") },
            "balsa".into(),
        ]);
    }
    rows.extend(
        added_by_hand(live)
            .map(|(workload, variable)| vec![printable(variable), name(workload).into(), "kubectl".into()]),
    );
    print_table(&rows);
    Ok(())
}

async fn get(scope: &Scope, wanted: &Name) -> Result<()> {
    let project = scope.project().await?;
    let history = History::of(project.live(&project.read(&[Kind::Secret]).await?))?;
    let mut all = history.intended().into_iter().flat_map(|release| release.contents.variables.all());
    let (_, value) = all
        .find(|(name, _)| name == wanted)
        .with_context(|| format!("{wanted} is not stored in the cluster; `balsa app env` lists those that are"))?;
    cli_support::println!("{value}");
    Ok(())
}

/// Fails if the environment or kubectl sets the variable.
fn require_no_other_owner(variable: &Name, setup: &Setup, live: LiveState) -> Result<()> {
    ensure!(
        !setup.variables.contains(&variable.to_string()),
        "the environment sets {variable}; change it in the project's file"
    );
    if let Some((workload, _)) =
        added_by_hand(live).find(|(workload, own)| *own == variable.name && variable.reaches(workload))
    {
        let (namespace, kind, workload) =
            (live.namespace, crate::object::kind(workload).as_str().to_lowercase(), name(workload));
        anyhow::bail!(
            "{variable} was set with kubectl; first run `kubectl -n {namespace} set env {kind}/{workload} {}-`",
            variable.name
        );
    }
    Ok(())
}

async fn change(scope: &Scope, settings: &Settings, set: &[Assignment], unset: &[Name]) -> Result<()> {
    let project = scope.project().await?;
    transaction::locked(&project, settings.rollout, async |mut transaction, lock| {
        let (live, history) = (transaction.live(), &transaction.history);
        let running = RollbackTarget::before(history, &DesiredState::default(), live).map(|baseline| baseline.contents);
        // A release that has failed for want of a variable is tried again with it.
        let unfinished = history.intended().filter(|release| release.is_unfinished());
        if let Some(release) = unfinished.filter(|release| release.state != ReleaseState::Failed) {
            anyhow::bail!(
                "release {} was interrupted; first deploy again, or run `balsa app rollback`",
                release.number
            );
        }
        let retried = unfinished.map(|release| release.contents.clone());
        let mut contents = retried.or(running).context("the project has no release; run `balsa deploy --env`")?;
        let setup = Setup::of(history);
        if !unset.is_empty() || settings.erase_data {
            environment::confirm(
                &setup,
                if unset.is_empty() { "may erase data" } else { "removes variables" },
                settings.rollout.yes,
            )?;
        }
        for variable in set.iter().map(|one| &one.name).chain(unset) {
            require_no_other_owner(variable, &setup, live)?;
        }
        for variable in unset {
            ensure!(
                contents.variables.unset(variable),
                "{variable} is not stored in the cluster; `balsa app env` lists those that are"
            );
        }
        for assignment @ Assignment { name, .. } in set {
            let is_interpolated = name.service.is_none() && contents.interpolated.contains(&name.name);
            let is_received =
                contents.objects.is_empty() || contents.workloads().any(|workload| name.reaches(workload));
            ensure!(
                is_received || is_interpolated,
                "no service would get {name}; write SERVICE:{}=VALUE with a service of the project",
                name.name
            );
            if is_interpolated {
                crate::warn(&format!(
                    "the project's files also use {name}, which takes effect there at the next deploy"
                ));
            }
            contents.variables.set(assignment);
        }
        let mut wanted = DesiredState { contents, ..DesiredState::default() };
        for workload in wanted.contents.objects.iter_mut().filter(|object| crate::object::is_workload(object)) {
            wanted.secrets.extend(wanted.contents.variables.apply(workload));
        }
        let action = match unfinished {
            _ if wanted.contents.objects.is_empty() => Action::Down,
            Some(release) if release.action == Action::Deploy => Action::Deploy,
            _ => Action::Variables,
        };
        let origin = history.intended().and_then(|release| release.origin.clone());
        restore(
            &mut transaction,
            lock,
            (action, origin),
            wanted,
            Allowed { erase_data: settings.erase_data, ..Allowed::default() },
        )
        .await
    })
    .await
}

pub(super) async fn run(args: &Args) -> Result<()> {
    match &args.change {
        None => list(&args.scope).await,
        Some(Change::Get { variable }) => get(&args.scope, &Name::parse(variable)?).await,
        Some(Change::Set { variables, file, settings }) => {
            let mut set = file.as_deref().map(Assignment::of_file).transpose()?.unwrap_or_default();
            for text in variables {
                set.push(Assignment::parse(text, |name| std::env::var(name).ok())?);
            }
            change(&args.scope, settings, &set, &[]).await
        }
        Some(Change::Unset { variables, settings }) => {
            let unset = variables.iter().map(|text| Name::parse(text)).collect::<Result<Vec<_>>>()?;
            change(&args.scope, settings, &[], &unset).await
        }
    }
}
