//! `balsa top --since`, `top nodes` and `top volumes`: the usage history.

use crate::user::{Scope, print_table};
use anyhow::Result;
use cli_support::history;
use cli_support::output::Format;
use cli_support::text::{self, printable};
use metering::archive::{CLAIM, NODE};
use objects::Timestamp;
use protos::observe::{HistoryRequest, Series, UsagePoint};
use std::time::Duration;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const CHART_WIDTH: usize = 14;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Subject {
    Workloads,
    Nodes,
    Claims,
}

#[derive(clap::Args)]
pub(super) struct Args {
    /// Show only the one with this name.
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) scope: Scope,
    /// List claims in all namespaces.
    #[arg(short = 'A', long)]
    pub(super) all_namespaces: bool,
    /// The time to cover, up to 7d.
    #[arg(long, default_value = "1h", value_parser = text::duration)]
    pub(super) since: Duration,
    /// Output format. JSON has every point.
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: Format,
}

/// The time that a table covers.
#[derive(Clone, Copy)]
struct Window {
    start: Timestamp,
    end: Timestamp,
    step_ms: i64,
}

struct Measure {
    name: &'static str,
    of: fn(&UsagePoint) -> i64,
    text: fn(i64) -> String,
}

const CPU: Measure = Measure { name: "CPU", of: |point| point.cpu_milli, text: |milli| format!("{milli}m") };
const MEMORY: Measure = Measure { name: "MEMORY", of: |point| point.memory_bytes, text: mebibytes };
const DISK: Measure = Measure { name: "DISK", of: |point| point.disk_bytes, text: mebibytes };

fn mebibytes(bytes: i64) -> String {
    format!("{}Mi", bytes.unsigned_abs().div_ceil(1 << 20))
}

impl Measure {
    /// The last value if it is recent, the peak, and a chart in which a time without a measurement is a dot.
    fn cells(&self, points: &[UsagePoint], window: Window) -> [String; 3] {
        let peak = points.iter().map(self.of).max().unwrap_or(0);
        let span_ms = window.end.since_ms(window.start).max(1);
        let column = |time_ms: i64| {
            let offset_ms = Timestamp(time_ms).since_ms(window.start).clamp(0, span_ms - 1);
            (offset_ms.saturating_mul(CHART_WIDTH as i64) / span_ms) as usize
        };
        let mut columns = [None; CHART_WIDTH];
        for point in points {
            let covered = column(point.time_ms)..=column(point.time_ms.saturating_add(window.step_ms - 1));
            columns[covered].iter_mut().for_each(|column| *column = Some((self.of)(point)).max(*column));
        }
        let bar = |value: i64| BARS[(value.saturating_mul(7) / peak.max(1)).clamp(0, 7) as usize];
        let last = points.last().filter(|last| window.end.since_ms(Timestamp(last.time_ms)) <= 2 * window.step_ms);
        let last = last.map_or("-".into(), |last| (self.text)((self.of)(last)));
        [last, (self.text)(peak), columns.iter().map(|value| value.map_or('.', bar)).collect()]
    }
}

fn table(subject: Subject, all: &[Series], window: Window) -> Vec<Vec<String>> {
    let measures: &[Measure] = if subject == Subject::Claims { &[DISK] } else { &[CPU, MEMORY, DISK] };
    let titles = measures.iter().flat_map(|one| [one.name, "PEAK", "HISTORY"]);
    let mut rows = vec![Vec::from_iter(["NAME"].into_iter().chain(titles).map(String::from))];
    for Series { namespace, kind, name, points } in all {
        let name = match subject {
            Subject::Nodes => name.clone(),
            Subject::Claims => format!("{namespace}/{name}"),
            Subject::Workloads => format!("{namespace}/{}/{name}", kind.to_lowercase()),
        };
        let cells = measures.iter().flat_map(|measure| measure.cells(points, window));
        rows.push([printable(&name)].into_iter().chain(cells).collect());
    }
    rows
}

pub(super) fn run(subject: Subject, args: &Args) -> Result<()> {
    let access = args.scope.at.access()?;
    let start = text::ago(args.since);
    let kind = match subject {
        Subject::Workloads => "",
        Subject::Nodes => NODE,
        Subject::Claims => CLAIM,
    };
    let request = HistoryRequest {
        namespace: if args.all_namespaces { "" } else { args.scope.namespace(&access) }.into(),
        kind: kind.into(),
        name: args.name.clone().unwrap_or_default(),
        since_ms: start.0,
        points_max: 0,
    };
    let response = history::fetch(&access, &request)?;
    for (node, why) in &response.unchecked_nodes {
        eprintln!("warning: the history on {node} is missing: {}", printable(why));
    }
    let window = Window { start, end: cli_support::now(), step_ms: response.step_ms.max(1) };
    match args.output {
        Format::Json => println!("{:#}", history::to_json(&response)),
        Format::Text if response.series.is_empty() => eprintln!("Nothing was measured in this time."),
        Format::Text => print_table(&table(subject, &response.series, window)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_shown_and_an_old_value_is_not_current() {
        let point = |time_ms, cpu_milli| UsagePoint { time_ms, cpu_milli, ..UsagePoint::default() };
        let points = [point(0, 0), point(20, 700), point(40, 100)];
        let until = |end| CPU.cells(&points, Window { start: Timestamp(0), end: Timestamp(end), step_ms: 10 });
        assert_eq!(until(140), ["-", "700m", "▁.█.▂........."]);
        assert_eq!(until(50)[0], "100m");
    }
}
