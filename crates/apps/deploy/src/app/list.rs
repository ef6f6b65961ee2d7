//! `balsa app list`.

use crate::kind::{self, Kind};
use crate::object::{self, LiveState, PROJECT, is_entrance};
use crate::progress::{self, Progress};
use crate::release::{Action, ReleaseState};
use crate::{environment, index, urls};
use anyhow::{Context, Result};
use cli_support::connection::Where;
use cli_support::output::{Format, print_table};
use cli_support::println;
use cli_support::text::printable;
use inventory::Inventory;
use objects::compose::Condition;
use objects::previews::{self, EXPIRES, PARENT, REQUEST};
use objects::views::Object;
use objects::{ValueExt, json};
use serde::Serialize;
use std::collections::BTreeSet;

const KINDS: [Kind; 5] = [Kind::ConfigMap, Kind::Namespace, Kind::Pod, Kind::Ingress, Kind::Service];

#[derive(clap::Args)]
pub struct Args {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    at: Where,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    project: &'a str,
    environment: Option<String>,
    namespace: &'a str,
    /// `None` until this version has recorded one.
    release: Option<u32>,
    ready: usize,
    services: usize,
    expires: Option<&'a str>,
    urls: Vec<String>,
    #[serde(skip)]
    is_down: bool,
}

fn expiry<'a>(live: LiveState<'a>) -> Option<&'a str> {
    let parent = live.cluster.get("Namespace", "", live.namespace)?.label(PARENT)?;
    let mut requests = live.cluster.all("ConfigMap", parent).filter(|request| request.label(REQUEST).is_some());
    requests.find(|request| previews::namespace(parent, object::name(request)) == live.namespace)?.annotation(EXPIRES)
}

fn row(live: LiveState) -> Row {
    let history = index::read(live).unwrap_or_default();
    let current = history.0.iter().rfind(|release| release.state == ReleaseState::Succeeded);
    let works = |workload: &&objects::Value| {
        matches!(progress::of(workload, Condition::Ready, live.cluster), Progress::Done(_) | Progress::Running(_))
    };
    let entrances = live.own(&[Kind::Ingress, Kind::Service]).filter(|object| is_entrance(object));
    Row {
        project: live.project,
        environment: history.intended().and_then(|release| release.setup.environment.clone()),
        namespace: live.namespace,
        release: current.map(|release| release.number),
        ready: live.own(&object::WORKLOADS).filter(works).count(),
        services: live.own(&object::WORKLOADS).count(),
        expires: expiry(live),
        urls: entrances.flat_map(|entrance| urls::of(entrance, live)).collect(),
        is_down: current.is_some_and(|release| release.action == Action::Down),
    }
}

/// Pure.
fn rows(cluster: &Inventory) -> Vec<Row<'_>> {
    const OWNED: [&str; 5] = ["Deployment", "DaemonSet", "Job", "CronJob", "ConfigMap"];
    let places =
        cluster.of_kinds(&OWNED).filter_map(|one| Some((one.annotation(PROJECT)?, Object::of(one).namespace())));
    BTreeSet::from_iter(places)
        .into_iter()
        .map(|(project, namespace)| row(LiveState { project, namespace, cluster }))
        .collect()
}

pub(super) async fn run(args: &Args) -> Result<()> {
    let cluster = environment::connect(&args.at, None).await?;
    let mut objects = Inventory::default();
    let loaded = objects.load(&cluster.rest, &kind::names(&[&object::WORKLOADS[..], &KINDS].concat()), "").await;
    loaded.context("listing the projects needs the role `reader`; use `balsa app ps` for one project")?;
    let rows = rows(&objects);
    if args.output == Format::Json {
        println!("{:#}", json!({"projects": rows}));
        return Ok(());
    }
    let cells = |row: &Row| {
        let ready = if row.is_down { "down".into() } else { format!("{}/{}", row.ready, row.services) };
        let release = row.release.map(|number| number.to_string());
        let cells = [
            Some(row.project),
            row.environment.as_deref(),
            Some(row.namespace),
            release.as_deref(),
            Some(&ready),
            row.expires,
        ];
        cells.map(|cell| printable(cell.unwrap_or("-"))).into_iter().chain([printable(&row.urls.join(" "))]).collect()
    };
    let header =
        ["PROJECT", "ENVIRONMENT", "NAMESPACE", "RELEASE", "READY", "EXPIRES", "URLS"].map(String::from).into();
    print_table(&Vec::from_iter([header].into_iter().chain(rows.iter().map(cells))));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespace_of_a_project_is_a_row_and_a_preview_has_its_expiry() {
        let workload = |namespace: &str| json!({"kind": "Deployment", "metadata": {"namespace": namespace, "annotations": {PROJECT: "shop"}}});
        let request =
            json!({"namespace": "review", "name": "7", "labels": {REQUEST: "true"}, "annotations": {EXPIRES: "soon"}});
        let cluster = Inventory::from_iter([
            workload("shop"),
            workload("review-7"),
            json!({"kind": "Namespace", "metadata": {"name": "review-7", "labels": {PARENT: "review"}}}),
            json!({"kind": "ConfigMap", "metadata": request}),
        ]);
        let found = Vec::from_iter(rows(&cluster).into_iter().map(|row| (row.namespace, row.services, row.expires)));
        assert_eq!(found, [("review-7", 1, Some("soon")), ("shop", 1, None)]);
    }
}
