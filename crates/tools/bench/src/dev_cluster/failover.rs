//! `cargo xtask bench failover`: what the loss of a leader costs, by `balsa chaos` and its judgement.

use crate::Output;
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Stdio};

/// The targets of the design, in milliseconds: after a kill until writes are accepted, and until a pod is bound;
/// the longest gap between writes when leadership is handed over as planned.
pub(crate) const WRITES_P50_MAX: f64 = 100.0;
pub(crate) const WRITES_P99_MAX: f64 = 200.0;
const BIND_P99_MAX: f64 = 1_000.0;
const HAND_OVER_MAX: f64 = 50.0;

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Number of leaders that are killed with -9. The default takes about 35 minutes.
    #[arg(long, default_value_t = 1_000)]
    kills: u32,
    /// Number of leaders that are frozen, cut off, asked to hand over, and stopped, each. The stops run again with the
    /// masters' data in /dev/shm, which needs 1 GiB.
    #[arg(long, default_value_t = 100)]
    others: u32,
    /// Keep the reports of `balsa chaos` in this directory.
    #[arg(long)]
    report: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

/// A leg of this name has its masters' data in memory. For up to a second after a planned stop there is one master fewer, and
/// the longest gap of a second is that of the disk; where there is none, it is that of the hand-over.
const IN_MEMORY: &str = "-in-memory";
const MEMORY: &str = "/dev/shm";

/// Each leg is named after the fault of which it has many.
fn fault_of(leg: &str) -> &str {
    leg.strip_suffix(IN_MEMORY).unwrap_or(leg)
}

/// Three masters and as many workers (on one alone no pod could be bound twice), 500 writes a second to any surviving
/// master; one fault of the leader after the other, each as soon as the cluster is whole again.
fn scenario(leg: &str, times: u32) -> String {
    let fault = fault_of(leg);
    let minutes = 2 + times.div_ceil(15);
    format!(
        "{{name: bench-{leg}, duration: {minutes}m, cluster: {{masters: 3, workers: 3}},
 faults: [{{fault: {fault}, target: leader, every: recovered, for: recovered, times: {times}}}],
 workload: {{writes: 500, keys: 256, size: 256, assuming: 10, reads: 2, watchers: 2, pods: 10}}}}
"
    )
}

/// Runs one and returns its report; a verdict that is not clean is a failure of the bench.
fn run(balsa: &Path, leg: &str, times: u32, dir: &Path) -> Result<Value> {
    let (file, report) = (dir.join(format!("{leg}.yaml")), dir.join(leg));
    std::fs::write(&file, scenario(leg, times))?;
    eprintln!("== {times} x {leg} of the leader (about {} min)", 1 + times / 30);
    let mut chaos = Command::new(balsa);
    chaos.args(["chaos", "run"]).arg(&file).args(["--seed", "1", "-o", "json", "--report"]).arg(&report);
    if leg.ends_with(IN_MEMORY) {
        chaos.env("TMPDIR", MEMORY);
    }
    let output = chaos.stderr(Stdio::inherit()).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{leg}: no verdict; what is told above says why"))
}

/// Of the faults of a leg, one percentile of one table.
fn ms(leg: &str, report: &Value, table: &str, which: &str) -> Option<f64> {
    report[table][fault_of(leg)][which].as_f64()
}

fn cell(value: Option<f64>) -> String {
    value.map_or_else(|| "-".into(), |value| format!("{value:.0}"))
}

/// A report as a row of at most 80 columns.
fn row(leg: &str, report: &Value) -> String {
    let counts = &report["counts"];
    let columns =
        [("writes", "p50Ms"), ("writes", "p99Ms"), ("writes", "maxMs"), ("gaps", "p99Ms"), ("binds", "p99Ms")];
    let [p50, p99, max, gap, bind] = columns.map(|(table, which)| cell(ms(leg, report, table, which)));
    let [n, lost, double] = ["failovers", "lost", "doubleBinds"].map(|count| counts[count].to_string());
    format!("{leg:<16} {n:>5} {p50:>6} {p99:>6} {max:>6} {gap:>7} {bind:>7} {lost:>5} {double:>8}")
}

/// A figure of a report and what the design allows.
struct Judged {
    what: String,
    ms: Option<f64>,
    max: f64,
}

impl Judged {
    fn is_met(&self) -> bool {
        self.ms.is_some_and(|ms| ms <= self.max)
    }

    fn json(&self) -> Value {
        json!({"what": self.what, "ms": self.ms, "atMostMs": self.max, "met": self.is_met()})
    }

    fn text(&self) -> String {
        let met = if self.is_met() { "met" } else { "MISSED" };
        format!("{:<40} {:>8} {:>8.0} {met}", self.what, cell(self.ms), self.max)
    }
}

/// What has a target; of a freeze and a cut the design names none.
fn judged(leg: &str, report: &Value) -> Vec<Judged> {
    let bounds: &[(&str, &str, &str, f64)] = match leg {
        "kill" => &[
            ("p50 until writes", "writes", "p50Ms", WRITES_P50_MAX),
            ("p99 until writes", "writes", "p99Ms", WRITES_P99_MAX),
            ("p99 until a bind", "binds", "p99Ms", BIND_P99_MAX),
        ],
        "transfer" | "stop-in-memory" => &[("p99 of the longest gap", "gaps", "p99Ms", HAND_OVER_MAX)],
        _ => &[],
    };
    let judge = |(what, table, which, max): &(&str, &str, &str, f64)| Judged {
        what: format!("{leg}: {what}"),
        ms: ms(leg, report, table, which),
        max: *max,
    };
    bounds.iter().map(judge).collect()
}

/// Targets that are missed, faults that were asked for and did not cost a leader, and every violation.
fn wrong(leg: &str, times: u32, report: &Value) -> Vec<String> {
    let missed = judged(leg, report).into_iter().filter(|judged| !judged.is_met());
    let mut wrong: Vec<String> =
        missed.map(|judged| format!("{}: {} ms, at most {:.0}", judged.what, cell(judged.ms), judged.max)).collect();
    let counts = &report["counts"];
    for (what, n) in [
        ("carried out", &counts["faults"][fault_of(leg)]),
        ("followed by an acknowledged write", &counts["failovers"]),
        ("followed by a new bind", &report["binds"][fault_of(leg)]["n"]),
    ] {
        let n = n.as_u64().unwrap_or(0);
        if n < u64::from(times) {
            wrong.push(format!("{leg}: {n} of {times} were {what}"));
        }
    }
    if report["verdict"] != "clean" {
        wrong.push(format!("{leg}: {} {} {}", report["verdict"], report["violations"], report["inconclusive"]));
    }
    wrong
}

pub(crate) fn bench(balsa: &Path, flags: &Flags) -> Result<()> {
    if flags.kills == 0 && flags.others == 0 {
        bail!("bench failover: with --kills 0 and --others 0 nothing is measured");
    }
    let others = ["pause", "cut", "transfer", "stop", "stop-in-memory"].map(|leg| (leg, flags.others));
    let legs = std::iter::once(("kill", flags.kills)).chain(others);
    let asked: Vec<(&str, u32)> = legs.filter(|(_, times)| *times > 0).collect();
    if let Some(report) = &flags.report
        && let Some((leg, _)) = asked.iter().find(|(leg, _)| Path::new(report).join(leg).exists())
    {
        bail!("--report {report}: {leg} is there already; name another folder");
    }
    let dir = match &flags.report {
        Some(report) => {
            std::fs::create_dir_all(report)?;
            report.into()
        }
        None => testkit::dev::new_temp_dir("failover")?,
    };
    // One that fails takes nothing from what the others have measured.
    let (mut reports, mut failed) = (Vec::new(), Vec::new());
    for (leg, times) in asked {
        match run(balsa, leg, times, &dir) {
            Ok(report) => reports.push((leg, times, report)),
            Err(error) => failed.push(format!("{error:#}")),
        }
    }
    let missed = reports.iter().flat_map(|(leg, times, report)| wrong(leg, *times, report));
    let wrong: Vec<String> = missed.chain(failed).collect();
    // What went wrong once in a thousand kills may not do so again.
    match flags.report.is_none() && wrong.is_empty() {
        true => std::fs::remove_dir_all(&dir)?,
        false => eprintln!("the reports are kept in {}", dir.display()),
    }
    let judged: Vec<Judged> = reports.iter().flat_map(|(leg, _, report)| judged(leg, report)).collect();
    if flags.output == Output::Json {
        let judged: Vec<Value> = judged.iter().map(Judged::json).collect();
        let all: serde_json::Map<String, Value> =
            reports.into_iter().map(|(leg, _, report)| (leg.to_string(), report)).collect();
        println!("{}", serde_json::to_string_pretty(&json!({"reports": all, "judged": judged, "wrong": wrong}))?);
    } else {
        println!("3 masters, 500 writes/s open loop to any surviving master; ms from the fault");
        println!(
            "{:<16} {:>5} {:>6} {:>6} {:>6} {:>7} {:>7} {:>5} {:>8}",
            "leader", "n", "p50", "p99", "max", "gap p99", "bind99", "lost", "2x bound"
        );
        for (leg, _, report) in &reports {
            println!("{}", row(leg, report));
            if *leg == "stop" {
                // Of the one that was stopped: it starts, beside the others on one disk.
                let gap = cell(ms(leg, report, "returnGaps", "p99Ms"));
                println!("{:<16} {:>5} {:>6} {:>6} {:>6} {gap:>7}", "its return", "", "-", "-", "-");
            }
        }
        println!("\n{:<40} {:>8} {:>8}", "target, ms", "measured", "at most");
        judged.iter().for_each(|judged| println!("{}", judged.text()));
    }
    match wrong.is_empty() {
        true => Ok(()),
        false => bail!("{}", wrong.join("\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of a leg with `n` faults.
    fn report(leg: &str, n: usize, p50: f64, p99: f64) -> Value {
        let fault = fault_of(leg);
        json!({
            "verdict": "clean", "violations": [], "inconclusive": [],
            "counts": {"faults": {fault: n}, "failovers": n, "lost": 0, "doubleBinds": 0},
            "writes": {fault: {"p50Ms": p50, "p99Ms": p99, "maxMs": p99}},
            "binds": {fault: {"n": n, "p99Ms": 462.0}}, "gaps": {fault: {"p99Ms": p99}},
        })
    }

    #[test]
    fn every_bound_of_a_kill_is_judged() {
        assert!(wrong("kill", 10, &report("kill", 10, 100.0, 200.0)).is_empty());
        let late = wrong("kill", 10, &report("kill", 10, 101.0, 201.0));
        assert_eq!(
            late,
            ["kill: p50 until writes: 101 ms, at most 100", "kill: p99 until writes: 201 ms, at most 200"]
        );
    }

    #[test]
    fn a_hand_over_is_judged_by_its_gap() {
        for leg in ["transfer", "stop-in-memory"] {
            let late = [format!("{leg}: p99 of the longest gap: 51 ms, at most 50")];
            assert_eq!(wrong(leg, 1, &report(leg, 1, 9.0, 51.0)), late);
        }
        assert!(wrong("stop", 1, &report("stop", 1, 9.0, 51.0)).is_empty(), "that is the disk's");
    }

    #[test]
    fn fewer_than_asked_for_are_not_enough() {
        let expected = [
            "kill: 9 of 10 were carried out",
            "kill: 9 of 10 were followed by an acknowledged write",
            "kill: 9 of 10 were followed by a new bind",
        ];
        assert_eq!(wrong("kill", 10, &report("kill", 9, 90.0, 150.0)), expected);
    }

    #[test]
    fn what_was_not_measured_is_missed() {
        let mut report = report("kill", 1, 90.0, 150.0);
        report["binds"] = json!({});
        let expected = ["kill: p99 until a bind: - ms, at most 1000", "kill: 0 of 1 were followed by a new bind"];
        assert_eq!(wrong("kill", 1, &report), expected);
    }
}
