//! `balsa app ps`.

use super::Scope;
use super::tasks::{self, Outcome, Runs};
use crate::kind::Kind;
use crate::object::{self, LiveState, REMOVED_KINDS, has_condition, is_entrance, name};
use crate::progress::{self, Progress};
use crate::{hosts, urls};
use anyhow::Result;
use cli_support::output::{Format, print_table};
use cli_support::problems::{self, List};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use inventory::causes;
use objects::compose::Condition;
use objects::problem::Problem;
use objects::views::{Pod, Workload};
use objects::{Timestamp, Value};
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    service: &'a str,
    state: &'static str,
    /// Why it does not work.
    cause: String,
    ready: usize,
    replicas: i64,
    restarts: i64,
    image: &'a str,
    nodes: BTreeSet<&'a str>,
    urls: Vec<String>,
    /// Of a scheduled service.
    #[serde(flatten)]
    runs: Option<Runs>,
}

fn state_of_task(runs: &Runs) -> (&'static str, String) {
    match runs.last_run.as_ref().map(|run| run.result) {
        Some(Outcome::Running) => ("running", String::new()),
        Some(Outcome::Failed) => ("failing", "its last run has failed; see `balsa app logs`".into()),
        _ if runs.next_run.is_none() => ("stopped", String::new()),
        _ => ("scheduled", String::new()),
    }
}

fn print_tasks(rows: &[Row]) {
    let mut table = vec![["TASK", "SCHEDULE", "LAST RUN", "RESULT", "NEXT RUN"].map(String::from).to_vec()];
    for (service, runs) in rows.iter().filter_map(|row| Some((row.service, row.runs.as_ref()?))) {
        let last = runs.last_run.as_ref();
        let cells = [last.map(|run| run.time.as_str()), last.map(|run| run.result.as_str()), runs.next_run.as_deref()];
        let cells = [service, &runs.schedule].into_iter().chain(cells.map(|cell| cell.unwrap_or("-")));
        table.push(cells.map(printable).collect());
    }
    if table.len() > 1 {
        println!("");
        print_table(&table);
    }
}

/// The leader keeps a problem open for some seconds after its repair, for example after a rollback.
fn is_repaired(problem: &Problem, live: LiveState, now: Timestamp) -> bool {
    let workload = live.own(&object::WORKLOADS).find(|one| object::problem_name(one) == problem.object);
    workload.is_some_and(|workload| {
        !object::is_task(workload)
            && matches!(progress::of(workload, Condition::Ready, live.cluster), Progress::Done(_))
            && causes::is_repaired(&problem.reason, progress::current_pods(workload, live.cluster), live.cluster, now)
    })
}

fn row<'a>(workload: &'a Value, live: LiveState<'a>, problems: &List) -> Row<'a> {
    let (view, service) = (Workload::of(workload), name(workload));
    let replicas =
        view.spec().replicas().or(view.spec().parallelism()).or(view.status().desired_number_scheduled()).unwrap_or(0);
    let pods = Vec::from_iter(
        live.pods(service).filter(|pod| !object::is_deleted(pod) && !object::is_replaced(pod, workload)),
    );
    let ready = pods.iter().filter(|pod| has_condition(pod, "Ready")).count();
    let runs = object::is_task(workload).then(|| tasks::runs(workload, live, cli_support::now()));
    let (state, cause) = match progress::of(workload, Condition::Ready, live.cluster) {
        _ if let Some(problem) = problems.about(&object::problem_name(workload)) => {
            ("failing", problems::sentence(problem))
        }
        _ if let Some(runs) = &runs => state_of_task(runs),
        _ if has_condition(workload, "Complete") => ("completed", String::new()),
        _ if view.spec().replicas() == Some(0) => ("stopped", String::new()),
        Progress::Done(_) | Progress::Running(_) => ("running", String::new()),
        Progress::Waiting(why) | Progress::Blocked(why) => ("starting", why),
        Progress::Failed(why) => ("failing", why),
    };
    let leads_here = |entrance: &&Value| {
        object::owner(entrance).as_deref() == Some(service) || hosts::workloads(entrance).contains(&service)
    };
    let entrances = live.own(&[Kind::Ingress, Kind::Service]).filter(|one| is_entrance(one)).filter(leads_here);
    Row {
        service,
        state,
        cause,
        ready,
        replicas,
        restarts: pods.iter().map(|pod| progress::restarts(pod)).sum(),
        image: object::image(workload),
        nodes: pods.iter().map(|pod| Pod::of(pod).spec().node_name()).filter(|node| !node.is_empty()).collect(),
        urls: entrances.flat_map(|entrance| urls::of(entrance, live)).collect(),
        runs,
    }
}

pub(super) async fn run(args: &Args) -> Result<()> {
    let project = args.scope.project().await?;
    let kinds = [&REMOVED_KINDS[..], &[Kind::Pod, Kind::Event]].concat();
    let access = project.cluster.rest.access();
    let (read, mut problems) =
        tokio::join!(project.read_with_history(&kinds), List::fetch_or_doubt(&access, &project.namespace));
    let (cluster, history) = read?;
    let live = project.live(&cluster);
    problems.problems.retain(|problem| !is_repaired(problem, live, cli_support::now()));
    let mut rows = Vec::from_iter(live.own(&object::WORKLOADS).map(|workload| row(workload, live, &problems)));
    rows.sort_by_key(|row| row.service);
    let hide = |text: String| history.0.iter().fold(text, |text, release| release.contents.variables.hide(&text));
    for row in &mut rows {
        row.cause = hide(row.cause.clone());
    }
    if args.output == Format::Json {
        println!("{}", serde_json::to_string_pretty(&objects::json!({"services": rows}))?);
        return Ok(());
    }
    let cells = |row: &Row| {
        let (ready, nodes) =
            (format!("{}/{}", row.ready, row.replicas), Vec::from_iter(row.nodes.iter().copied()).join(","));
        vec![row.service.into(), row.state.into(), ready, row.restarts.to_string(), nodes, row.urls.join(" ")]
    };
    let header = ["SERVICE", "STATE", "READY", "RESTARTS", "NODES", "URLS"].map(String::from).into();
    print_table(&Vec::from_iter([header].into_iter().chain(rows.iter().map(cells))));
    print_tasks(&rows);
    rows.iter()
        .filter(|row| !row.cause.is_empty())
        .for_each(|row| eprintln!("{}: {}", row.service, printable(&row.cause)));
    let is_unmentioned = |problem: &&Problem| {
        let own = live.own(&REMOVED_KINDS).any(|one| problem.concerns(&object::problem_name(one)));
        own && rows.iter().all(|row| !row.cause.starts_with(&problem.summary))
    };
    for problem in problems.alarms().filter(is_unmentioned) {
        eprintln!("{}", printable(&hide(problems::sentence(problem))));
    }
    if let Some(last) = history.intended().filter(|release| release.is_unfinished()) {
        eprintln!("Release {} is not complete; see `balsa app history`.", last.number);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use compose::release::VERSION;
    use inventory::Inventory;
    use objects::json;

    #[test]
    fn a_complete_rollout_repairs_a_crash_unless_its_pods_keep_failing() {
        let repaired = |reason: &str, n_ready: u8, n_restarts: u8| {
            let start = "2027-01-01T00:00:00Z";
            let metadata = json!({"namespace": "n", "name": "web", "creationTimestamp": start, "annotations": {object::PROJECT: "p", VERSION: "1"}});
            let spec = json!({"replicas": 1, "selector": {}, "template": {"metadata": metadata}});
            let counts =
                json!({"replicas": 1, "updatedReplicas": 1, "readyReplicas": n_ready, "availableReplicas": n_ready});
            let exit = json!({"terminated": {"exitCode": 3, "startedAt": start, "finishedAt": start}});
            let container =
                json!({"restartCount": n_restarts, "state": {"running": {"startedAt": start}}, "lastState": exit});
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [container]});
            let mut cluster = Inventory::from_iter([
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec, "status": counts}),
                json!({"kind": "Pod", "metadata": metadata, "status": status}),
            ]);
            ["Deployment", "Pod"].iter().for_each(|kind| cluster.set_complete(kind, "n"));
            let problem = json!({"reason": reason, "object": {"kind": "Deployment", "namespace": "n", "name": "web"}});
            let live = LiveState { project: "p", namespace: "n", cluster: &cluster };
            is_repaired(&serde_json::from_value(problem).unwrap(), live, Timestamp::parse(start).unwrap())
        };
        assert!(repaired("CrashLoop", 1, 0));
        assert!(!repaired("CrashLoop", 0, 0));
        assert!(!repaired("CrashLoop", 1, 5));
        assert!(!repaired("Evicted", 1, 0));
    }
}
