//! `balsa explain` and `balsa plan`: why the scheduler decides as it does, and what it would decide.

use crate::user::{self, Scope, print_table};
use anyhow::{Result, bail};
use cli_support::connection::call;
use cli_support::output::TableFormat;
use objects::scheduling::PLUGINS;
use objects::{Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::{ExplainRequest, NodeReport, Placement, PlanRequest};
use std::path::PathBuf;

/// The rows of a table that is not `wide`.
const NODES_SHOWN: usize = 20;
const HEADINGS: [&str; 7] = ["TAINTS", "NODE-AFFINITY", "RESOURCES", "SPREAD", "POD-AFFINITY", "BALANCE", "IMAGES"];

#[derive(clap::Args)]
pub(crate) struct Explain {
    #[command(flatten)]
    scope: Scope,
    /// The pod, as `pod NAME`, `pod/NAME` or `NAME`.
    #[arg(required = true, num_args = 1..=2, value_name = "POD")]
    words: Vec<String>,
    /// Output format. `wide` lists every node, not only the first 20.
    #[arg(short, long, value_enum, default_value_t)]
    output: TableFormat,
}

#[derive(clap::Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    scope: Scope,
    /// Manifest file or directory, or `-` for standard input. Can be repeated.
    #[arg(short, long = "filename", required = true)]
    files: Vec<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: TableFormat,
}

pub(crate) fn explain(args: &Explain) -> Result<()> {
    let access = args.scope.at.access()?;
    let request = ExplainRequest {
        namespace: args.scope.namespace(&access).into(),
        pod: user::pod_name("explain", &args.words.join("/"))?,
    };
    let found = call(&access, async |channel| {
        ObserveClient::new(channel).max_decoding_message_size(64 << 20).explain(request.clone()).await
    })?;
    if args.output == TableFormat::Json {
        let node = |one: &NodeReport| json!({"node": one.node, "filter": one.filter, "reasons": one.reasons, "scores": one.scores, "total": one.total});
        println!(
            "{:#}",
            json!({"boundTo": found.bound_to, "message": found.message, "nodes": found.nodes.iter().map(node).collect::<Value>()})
        );
        return Ok(());
    }
    let state =
        if found.bound_to.is_empty() { "has no node".into() } else { format!("is bound to {}", found.bound_to) };
    let n_fitting = found.nodes.iter().filter(|one| one.filter.is_empty()).count();
    println!(
        "{}\n",
        format!("Pod {} {state}. {n_fitting} of {} nodes fit now.\n{}", request.pod, found.nodes.len(), found.message)
            .trim_end()
    );
    let row = |one: &NodeReport| {
        let points = [one.filter.is_empty().then_some(&one.total)]
            .into_iter()
            .chain(PLUGINS.map(|(plugin, _)| one.scores.get(plugin)));
        let result =
            if one.filter.is_empty() { "fits".into() } else { format!("{}: {}", one.filter, one.reasons.join(", ")) };
        [one.node.clone()]
            .into_iter()
            .chain(points.map(|points| points.map_or("-".into(), ToString::to_string)))
            .chain([result])
            .collect()
    };
    let shown = if args.output == TableFormat::Wide { usize::MAX } else { NODES_SHOWN };
    let header = ["NODE", "SCORE"].into_iter().chain(HEADINGS).chain(["RESULT"]).map(String::from).collect();
    print_table(&[header].into_iter().chain(found.nodes.iter().take(shown).map(row)).collect::<Vec<_>>());
    if found.nodes.len() > shown {
        println!("... and {} more nodes; pass -o wide to list them", found.nodes.len() - shown);
    }
    Ok(())
}

pub(crate) fn plan(args: &Plan) -> Result<()> {
    let access = args.scope.at.access()?;
    let objects = cli_support::manifests::read(&args.files)?.iter().map(|object| object.to_string().into()).collect();
    let request = PlanRequest { namespace: args.scope.namespace(&access).into(), objects };
    let plan = call(&access, async |channel| {
        ObserveClient::new(channel).max_decoding_message_size(64 << 20).plan(request.clone()).await
    })?;
    plan.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let row = |one: &Placement| {
        let note =
            if one.victims.is_empty() { one.message.clone() } else { format!("preempts {}", one.victims.join(", ")) };
        vec![
            one.namespace.clone(),
            one.pod.clone(),
            if one.node.is_empty() { "<none>".into() } else { one.node.clone() },
            note,
        ]
    };
    let entry = |one: &Placement| json!({"namespace": one.namespace, "pod": one.pod, "node": one.node, "victims": one.victims, "message": one.message});
    match args.output {
        TableFormat::Json => {
            println!("{:#}", json!({"placements": plan.placements.iter().map(entry).collect::<Value>()}))
        }
        _ if plan.placements.is_empty() => eprintln!("The files yield no pods"),
        _ => print_table(
            &[["NAMESPACE", "POD", "NODE", "NOTE"].map(String::from).into()]
                .into_iter()
                .chain(plan.placements.iter().map(row))
                .collect::<Vec<_>>(),
        ),
    }
    match plan.placements.iter().filter(|one| one.node.is_empty()).count() {
        0 => Ok(()),
        n => bail!("{n} of {} pods would not be placed", plan.placements.len()),
    }
}
