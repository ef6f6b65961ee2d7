//! `balsa app logs`.

use super::{Scope, workload};
use crate::object;
use crate::object::name;
use anyhow::{Result, ensure};
use cli_support::output;
use protos::observe::{LogLine, SearchLogsRequest};
use std::collections::VecDeque;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// The services. Defaults to all. Their recently replaced pods are included.
    services: Vec<String>,
    /// Stream new lines as they are written.
    #[arg(short, long)]
    follow: bool,
    /// Number of recent lines to print. Defaults to all lines.
    #[arg(long)]
    tail: Option<usize>,
    /// Print only the lines that are newer than this duration, such as 30s, 10m or 1h.
    #[arg(long, value_parser = cli_support::text::duration)]
    since: Option<Duration>,
    /// Print only the lines that match this regular expression.
    #[arg(long, value_name = "RE")]
    grep: Option<String>,
    /// Prefix each line with its time.
    #[arg(short, long)]
    timestamps: bool,
}

pub(super) async fn run(args: &Args) -> Result<()> {
    let project = args.scope.project().await?;
    let cluster = project.read(&object::WORKLOADS).await?;
    let live = project.live(&cluster);
    let mut names =
        args.services.iter().map(|service| workload(live, service).map(name)).collect::<Result<Vec<_>>>()?;
    if names.is_empty() {
        names.extend(live.own(&object::WORKLOADS).map(name));
    }
    ensure!(!names.is_empty(), "the project has no services; run `balsa deploy`");
    let width = names.iter().map(|name| name.len()).max().unwrap_or(0);
    let print = |line: &LogLine| {
        let time =
            if args.timestamps { objects::Timestamp(line.time_ns / 1_000_000).rfc3339() + " " } else { String::new() };
        output::bytes(&[format!("{:width$} | {time}", line.container).as_bytes(), &line.text, b"\n"].concat());
    };
    let age_ms = |since: Duration| i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
    let mut request = SearchLogsRequest {
        namespace: project.namespace.clone(),
        label_selector: format!("{} in ({})", compose::NAME, names.join(",")),
        pattern: args.grep.clone().unwrap_or_default(),
        since_ns: args.since.map_or(0, |since| cli_support::now().0.saturating_sub(age_ms(since)).max(0) * 1_000_000),
        ..SearchLogsRequest::default()
    };
    if let Some(n_lines) = args.tail {
        let (mut last, earlier) = (VecDeque::new(), request.clone());
        let keep = |lines: &[LogLine]| {
            request.since_ns = lines.last().map_or(request.since_ns, |line| line.time_ns + 1);
            last.extend(lines.iter().cloned());
            last.drain(..last.len().saturating_sub(n_lines));
        };
        let searched = cli_support::logs::search(&project.cluster.rest.access(), earlier, keep).await;
        last.iter().for_each(print);
        if !args.follow {
            return searched;
        }
    }
    request.follow = args.follow;
    cli_support::logs::search(&project.cluster.rest.access(), request, |lines| lines.iter().for_each(print)).await
}
