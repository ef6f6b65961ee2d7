//! `balsa app exec` and `balsa app restart`.

use super::{Scope, workload};
use crate::apply::Executor;
use crate::args::Rollout;
use crate::kind::Kind;
use crate::merge::RESTARTED_AT;
use crate::object::{self, has_condition, is_job, name, path};
use crate::plan::Awaited;
use crate::{guards, transaction};
use anyhow::{Context, Result, bail};
use cli_support::println;
use objects::compose::Condition;
use objects::views::Workload;
use objects::{Value, json};
use protos::objects::ExecStart;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Exec {
    #[command(flatten)]
    scope: Scope,
    /// Do not allocate a terminal.
    #[arg(short = 'T', long)]
    no_tty: bool,
    /// The service.
    service: String,
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

#[derive(clap::Args)]
pub struct Restart {
    #[command(flatten)]
    scope: Scope,
    /// The services. Defaults to all that run.
    services: Vec<String>,
    /// Replace a pod although it has data that is in no volume of the project.
    #[arg(long)]
    erase_data: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// How long to wait for a service, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "180", value_parser = cli_support::text::duration)]
    timeout: Duration,
}

pub(super) async fn exec(args: &Exec) -> Result<i32> {
    let project = args.scope.project().await?;
    let cluster = project.read(&[&object::WORKLOADS[..], &[Kind::Pod]].concat()).await?;
    let live = project.live(&cluster);
    let service = name(workload(live, &args.service)?);
    let rank = |pod: &&Value| (!object::is_deleted(pod), has_condition(pod, "Ready"));
    let pod = live.pods(service).filter(|pod| object::is_running(pod)).max_by_key(rank);
    let pod = pod.with_context(|| {
        format!("{service} is not running; see `balsa app ps`, or start a new container with `balsa app run`")
    })?;
    let start = ExecStart {
        namespace: project.namespace.clone(),
        pod: name(pod).into(),
        container: service.into(),
        command: args.command.clone(),
        stdin: true,
        tty: !args.no_tty && cli_support::exec::has_terminal(),
    };
    cli_support::exec::run(&project.cluster.rest.access(), start).await
}

/// A Deployment or a DaemonSet replaces its pods as in an update. A Job replaces those that are deleted.
async fn replace_pods(executor: &Executor<'_>, workload: &Value, pods: Vec<&Value>) -> Result<()> {
    if is_job(workload) {
        for pod in pods {
            executor.delete(pod).await?;
        }
        return Ok(());
    }
    executor.lock.require().await?;
    let time = format!("{}", cli_support::now().0);
    let mut patch = json!({"spec": {"template": {"metadata": {"annotations": {RESTARTED_AT: time}}}}});
    if Workload::of(workload).spec().replicas() == Some(0) {
        let stated = Workload::of(&crate::merge::applied(workload)).spec().replicas();
        Workload::edit(&mut patch).spec().replicas().set(stated.unwrap_or(1).max(1));
    }
    executor.project.cluster.rest.merge(&path(workload), &patch).await?;
    println!("Restarting {}", name(workload));
    Ok(())
}

pub(super) async fn restart(args: &Restart) -> Result<()> {
    let project = args.scope.project().await?;
    let rollout = Rollout::plain(args.timeout);
    transaction::locked(&project, rollout, async |transaction, lock| {
        let live = transaction.live();
        let contents = transaction.history.intended().map(|release| release.contents.clone()).unwrap_or_default();
        let runs_once = |one: &&Value| {
            let has_ended = has_condition(one, "Complete") || has_condition(one, "Failed");
            object::runs_once(one)
                || object::is_task(one)
                || (is_job(one) && (has_ended || contents.is_awaited(name(one))))
        };
        let mut workloads = args.services.iter().map(|service| workload(live, service)).collect::<Result<Vec<_>>>()?;
        if let Some(job) = workloads.iter().copied().find(runs_once) {
            bail!("{0} runs once or on a schedule; run it with `balsa app run {0}`", name(job));
        }
        if workloads.is_empty() {
            let is_stopped = |one: &&Value| Workload::of(&crate::merge::applied(one)).spec().replicas() == Some(0);
            workloads.extend(live.own(&object::WORKLOADS).filter(|one| !runs_once(one) && !is_stopped(one)));
        }
        let lost = workloads.iter().find_map(|one| guards::lost_data(name(one), &contents, live));
        if let (Some(why), false) = (lost.or(guards::uninspected(&transaction.history, live)), args.erase_data) {
            bail!("{why}");
        }
        if args.erase_data {
            crate::environment::confirm(&crate::setup::Setup::of(&transaction.history), "may erase data", args.yes)?;
        }
        let hide = transaction.hider(&contents);
        let executor = Executor::new(&project, lock, args.timeout, &hide);
        let mut awaited = Vec::new();
        for workload in workloads {
            replace_pods(&executor, workload, live.pods(name(workload)).collect()).await?;
            awaited.push(Awaited { object: workload.clone(), condition: Condition::Ready, is_changed: true });
        }
        executor.wait(&awaited).await?;
        executor.drain(&Vec::from_iter(awaited.into_iter().map(|one| one.object)), false).await;
        Ok(())
    })
    .await
}
