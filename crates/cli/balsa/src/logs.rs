//! `balsa logs`: the log of one container, or a search across pods.

use crate::pod_choice;
use crate::user::{self, Scope};
use anyhow::Result;
use cli_support::output;
use protos::observe::{LogLine, SearchLogsRequest};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Pod name, or a workload such as deployment/NAME. Optional with --selector, --all-namespaces, --grep or --since.
    #[arg(required_unless_present_any = ["selector", "all_namespaces", "grep", "since"])]
    pod: Option<String>,
    /// Container name. Optional if the pod has only one container; a search covers all containers by default.
    #[arg(short, long, default_value = "", hide_default_value = true)]
    container: String,
    /// Search the pods with these labels, including recently deleted ones, and merge their lines in time order.
    #[arg(short = 'l', long)]
    selector: Option<String>,
    /// Search all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Print only the lines that match this regular expression.
    #[arg(long, value_name = "RE")]
    grep: Option<String>,
    /// Print only the lines that are newer than this duration, such as 10m or 7d. This includes the pods that
    /// were replaced in that time.
    #[arg(long, value_parser = cli_support::text::duration)]
    since: Option<std::time::Duration>,
    /// Stream new log lines as they are written.
    #[arg(short, long)]
    follow: bool,
    /// Print the logs of the previous instance of the container.
    #[arg(short, long, conflicts_with_all = ["selector", "all_namespaces", "grep", "since"])]
    previous: bool,
    /// Number of recent lines to print. Defaults to all lines.
    #[arg(long, conflicts_with_all = ["selector", "all_namespaces", "grep", "since"])]
    tail: Option<i64>,
    /// Prefix each line with its timestamp.
    #[arg(long)]
    timestamps: bool,
}

fn shown(line: &LogLine, args: &Args) -> Vec<u8> {
    let time = if args.timestamps {
        format!(
            "{}.{:09}Z ",
            objects::Timestamp(line.time_ns / 1_000_000).rfc3339().trim_end_matches('Z'),
            line.time_ns % 1_000_000_000
        )
    } else {
        String::new()
    };
    let namespace = if args.all_namespaces { format!("{}/", line.namespace) } else { String::new() };
    [format!("{time}[{namespace}{}/{}] ", line.pod, line.container).as_bytes(), &line.text, b"\n"].concat()
}

async fn search(args: &Args, pod: String) -> Result<()> {
    let access = args.scope.at.access()?;
    let request = SearchLogsRequest {
        namespace: if args.all_namespaces { "" } else { args.scope.namespace(&access) }.into(),
        label_selector: args.selector.clone().unwrap_or_default(),
        pod,
        container: args.container.clone(),
        pattern: args.grep.clone().unwrap_or_default(),
        since_ns: args.since.map_or(0, |since| cli_support::text::ago(since).0.max(1) * 1_000_000),
        follow: args.follow,
    };
    let print =
        |lines: &[LogLine]| output::bytes(&lines.iter().flat_map(|line| shown(line, args)).collect::<Vec<u8>>());
    cli_support::logs::search(&access, request, print).await
}

pub(crate) fn run(mut args: Args) -> Result<()> {
    let word = args.pod.take().unwrap_or_default();
    if args.selector.is_some() || args.all_namespaces || args.grep.is_some() || args.since.is_some() {
        // A search covers all pods of a workload.
        let of_workload = pod_choice::selector(&args.scope, &word)?;
        let pod = if of_workload.is_some() { String::new() } else { user::pod_name("logs", &word)? };
        args.selector = Some(Vec::from_iter(of_workload.into_iter().chain(args.selector)).join(","));
        return tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(search(&args, pod));
    }
    let pod = pod_choice::resolve(&args.scope, "logs", &word)?;
    let Args { scope, container, follow, previous, tail, timestamps, .. } = args;
    user::logs(
        &scope,
        protos::objects::LogsRequest {
            namespace: String::new(),
            pod,
            container,
            follow,
            previous,
            tail_lines: tail,
            timestamps,
        },
    )
}
