//! `balsa top`: the usage of containers, and the requests that it suggests.

mod history;
mod namespaces;

use crate::user::{Scope, print_table};
use anyhow::Result;
use cli_support::connection::call;
use cli_support::output::Format;
use objects::{Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::{Compute, ContainerUsage, UsageRequest};

#[derive(clap::Subcommand)]
enum Subject {
    /// Show what each namespace costs the control plane.
    ///
    /// CPU is in thousandths of a core, averaged over about a minute and summed over the masters. The most expensive
    /// namespace comes first.
    #[command(visible_alias = "ns", after_help = "Examples:\n  balsa top namespaces\n  balsa top namespaces -o json")]
    Namespaces(namespaces::Args),
    /// Show the CPU, memory and disk usage of nodes.
    #[command(after_help = "Examples:\n  balsa top nodes\n  balsa top nodes worker-1 --since 7d")]
    Nodes(history::Args),
    /// Show how much of each claim is used.
    #[command(after_help = "Examples:\n  balsa top volumes -A\n  balsa top volumes data -n shop --since 7d")]
    Volumes(history::Args),
}

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    subject: Option<Subject>,
    #[command(flatten)]
    scope: Scope,
    /// List containers in all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Label selector to filter pods by, such as `app=web`.
    #[arg(short = 'l', long, default_value = "", hide_default_value = true)]
    selector: String,
    /// Also show the requests that each container's usage over the last day suggests.
    #[arg(long)]
    recommend: bool,
    /// Show the usage of each workload over this time, such as 1h or 7d. It includes the pods that were replaced.
    #[arg(long, value_parser = cli_support::text::duration, conflicts_with_all = ["selector", "recommend"])]
    since: Option<std::time::Duration>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// CPU and memory.
fn cells(amounts: Option<Compute>) -> [String; 2] {
    match amounts {
        Some(one) => {
            [format!("{}m", one.cpu_milli), format!("{}Mi", one.memory_bytes.unsigned_abs().div_ceil(1 << 20))]
        }
        None => ["-".into(), "-".into()],
    }
}

fn document(one: &ContainerUsage) -> Value {
    let amounts = |amounts: Option<Compute>| {
        amounts.map(|one| json!({"cpuMilli": one.cpu_milli, "memoryBytes": one.memory_bytes}))
    };
    json!({
        "namespace": one.namespace, "pod": one.pod, "container": one.container, "used": amounts(one.used),
        "requested": amounts(one.requested), "recommended": amounts(one.recommended), "observedSeconds": one.observed_seconds,
    })
}

pub(crate) fn run(args: &Args) -> Result<()> {
    match (&args.subject, args.since) {
        (Some(Subject::Namespaces(args)), _) => namespaces::run(args),
        (Some(Subject::Nodes(args)), _) => history::run(history::Subject::Nodes, args),
        (Some(Subject::Volumes(args)), _) => history::run(history::Subject::Claims, args),
        (None, Some(since)) => {
            let Args { all_namespaces, output, .. } = *args;
            let args = history::Args { name: None, scope: args.scope.clone(), all_namespaces, since, output };
            history::run(history::Subject::Workloads, &args)
        }
        (None, None) => containers(args),
    }
}

fn containers(args: &Args) -> Result<()> {
    let access = args.scope.at.access()?;
    let namespace = if args.all_namespaces { "" } else { args.scope.namespace(&access) };
    let request = UsageRequest { namespace: namespace.into(), label_selector: args.selector.clone() };
    let response = call(&access, async |channel| {
        ObserveClient::new(channel).max_decoding_message_size(64 << 20).usage(request.clone()).await
    })?;
    if matches!(args.output, Format::Json) {
        println!("{:#}", json!({"containers": response.containers.iter().map(document).collect::<Value>()}));
        return Ok(());
    }
    if response.containers.is_empty() {
        eprintln!("No container has been measured. A new container appears after about 10 s.");
        return Ok(());
    }
    let mut header = vec!["NAMESPACE", "POD", "CONTAINER", "CPU", "MEMORY", "CPU-REQUEST", "MEMORY-REQUEST"];
    if args.recommend {
        header.extend(["CPU-RECOMMENDED", "MEMORY-RECOMMENDED", "OBSERVED"]);
    }
    let mut rows = vec![header.into_iter().map(String::from).collect::<Vec<_>>()];
    for one in response.containers {
        let mut row = vec![one.namespace, one.pod, one.container];
        row.extend([cells(one.used), cells(one.requested)].concat());
        if args.recommend {
            row.extend(cells(one.recommended));
            row.push(objects::time::human(one.observed_seconds.saturating_mul(1_000)));
        }
        rows.push(row);
    }
    if !args.all_namespaces {
        rows.iter_mut().for_each(|row| drop(row.remove(0)));
    }
    print_table(&rows);
    Ok(())
}
