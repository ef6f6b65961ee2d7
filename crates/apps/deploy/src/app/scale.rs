//! `balsa app scale`.

use super::{Scope, workload};
use crate::apply::Executor;
use crate::args::Rollout;
use crate::kind::Kind;
use crate::object::{self, kind, name, path};
use crate::plan::Awaited;
use crate::setup::Setup;
use crate::{environment, guards, transaction};
use anyhow::{Result, bail, ensure};
use objects::compose::Condition;
use objects::views::Workload;
use objects::{Value, json};
use std::time::Duration;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// The number lasts until the file changes its own. A deploy starts a service with 0 replicas again.
    #[arg(value_name = "SERVICE=REPLICAS", required = true, value_parser = parse)]
    services: Vec<(String, u16)>,
    /// Stop a pod although it has data that is in no volume of the project.
    #[arg(long)]
    erase_data: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// How long to wait for a service, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "180", value_parser = cli_support::text::duration)]
    timeout: Duration,
}

fn parse(text: &str) -> Result<(String, u16), String> {
    let parsed = text.split_once('=').and_then(|(service, replicas)| Some((service.into(), replicas.parse().ok()?)));
    parsed.ok_or("must be a service and a number, such as web=3".into())
}

/// Pure.
fn check(workload: &Value, replicas: u16) -> Result<()> {
    let service = name(workload);
    match kind(workload) {
        Kind::Deployment => {}
        Kind::DaemonSet => bail!("{service} is global, so it has one pod on each node"),
        _ => bail!("{service} runs once or on a schedule; give it `restart: always`, or set its `scale` in the file"),
    }
    ensure!(
        replicas <= 1 || !object::stops_first(workload),
        "{service} writes to a volume or uses its host, so only one pod can run. If several containers may use the volume at once, \
         mark it with `x-balsa-shared: true`, and deploy"
    );
    Ok(())
}

pub(super) async fn run(args: &Args) -> Result<()> {
    let project = args.scope.project().await?;
    transaction::locked(&project, Rollout::plain(args.timeout), async |transaction, lock| {
        let live = transaction.live();
        let spec = transaction.history.intended().map(|release| release.contents.clone()).unwrap_or_default();
        let mut scaled = Vec::new();
        for (service, replicas) in &args.services {
            let workload = workload(live, service)?;
            check(workload, *replicas)?;
            let is_reduced = Workload::of(workload).spec().replicas() > Some((*replicas).into());
            if let (true, Some(why)) = (is_reduced && !args.erase_data, guards::lost_data(name(workload), &spec, live))
            {
                bail!("{why}");
            }
            if is_reduced && (*replicas == 0 || args.erase_data) {
                environment::confirm(&Setup::of(&transaction.history), &format!("stops pods of {service}"), args.yes)?;
            }
            scaled.push((workload, replicas));
        }
        let mut awaited = Vec::new();
        for (workload, replicas) in scaled {
            lock.require().await?;
            let object = project.cluster.rest.merge(&path(workload), &json!({"spec": {"replicas": replicas}})).await?;
            awaited.push(Awaited { object, condition: Condition::Ready, is_changed: false });
        }
        let hide = transaction.hider(&spec);
        Executor::new(&project, lock, args.timeout, &hide).wait(&awaited).await?;
        for (service, replicas) in &args.services {
            cli_support::println!("{service} has {replicas} {}", if *replicas == 1 { "replica" } else { "replicas" });
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_whose_pods_can_run_together_gets_several() {
        let error = |kind: &str, shared: &str, replicas: u16| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
            let spec = json!({"volumes": volumes, "containers": [{"volumeMounts": [{"name": "v"}]}]});
            let template =
                json!({"metadata": {"annotations": {"deploy.balsa.dev/shared-claims": shared}}, "spec": spec});
            let workload = json!({"apiVersion": "apps/v1", "kind": kind, "spec": {"template": template}});
            check(&workload, replicas).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!([error("Deployment", "data", 3), error("Deployment", "", 1)], ["", ""]);
        assert!(error("Deployment", "", 2).contains("x-balsa-shared") && error("DaemonSet", "", 1).contains("global"));
    }
}
