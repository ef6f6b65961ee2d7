//! A report as people read it: report.txt, and what `balsa chaos` prints.

use crate::scenario::{ALARMS, LEAKS, VERIFIES, invariants};
use crate::verdict::{Report, Verdict};

/// A name and what belongs to it, with commas between, on as many lines of 80 columns as that takes.
fn row(name: &str, items: &[String]) -> String {
    let (mut text, mut width) = (format!("  {name:<8}"), 10);
    for (i, item) in items.iter().enumerate() {
        let comma = if i + 1 < items.len() { "," } else { "" };
        if width + 1 + item.len() + comma.len() > 80 {
            text.push_str(&format!("\n{:10}", ""));
            width = 10;
        }
        text.push_str(&format!(" {item}{comma}"));
        width += 1 + item.len() + comma.len();
    }
    text + "\n"
}

impl Report {
    /// For people, at 80 columns.
    pub fn text(&self) -> String {
        let counts = &self.counts;
        let verdict = match self.verdict {
            Verdict::Clean => "clean",
            Verdict::Violated => "VIOLATED",
            Verdict::Inconclusive => "inconclusive",
        };
        let told = |(name, n): (&String, &usize)| match counts.planned.get(name) {
            Some(planned) if planned > n => format!("{n} of {planned} {name}"),
            Some(_) | None => format!("{n} {name}"),
        };
        let lost = counts.lost.map_or_else(|| "loss not checked".into(), |n| format!("{n} lost"));
        let faults: Vec<String> = counts.faults.iter().map(told).collect();
        let faults = if faults.is_empty() { vec!["none".into()] } else { faults };
        let faults = row("faults", &faults);
        let mut text = format!(
            "{}, seed {}: {verdict}\n{faults}  writes   {} acknowledged ({lost}), {} rejected, {} not applied, {} \
             unknown\n  reads    {} succeeded, {} failed; {} watch events received\n",
            self.scenario,
            self.seed,
            counts.acknowledged,
            counts.refused,
            counts.never,
            counts.unknown,
            counts.reads,
            counts.reads_failed,
            counts.shown,
        );
        let usual = invariants().into_iter().filter(|name| ![VERIFIES, LEAKS].contains(name) && !ALARMS.contains(name));
        if !self.judged.iter().filter(|name| !ALARMS.contains(&name.as_ref())).eq(usual) {
            text.push_str(&row("checked", &self.judged));
        }
        if counts.pods + counts.bound > 0 {
            let (pods, bound, doubles) = (counts.pods, counts.bound, counts.double_binds);
            text.push_str(&format!(
                "  pods     {pods} created by clients, {bound} bound in total, {doubles} bound twice\n"
            ));
        }
        for probe in &self.probes {
            let slow = if probe.slow > 0 { format!(", {} took over 500 ms", probe.slow) } else { String::new() };
            text.push_str(&format!(
                "  probe    {}: {} of {} requests failed{slow}\n",
                probe.name, probe.failed, probe.requests
            ));
        }
        for task in &self.tasks {
            text.push_str(&format!("  task     {}: {} of {} runs failed\n", task.name, task.failed, task.requests));
        }
        let growths = self.memory.iter().map(|(process, sizes)| (process, crate::memory::growth(*sizes)));
        if let Some((process, percent)) = growths.max_by(|a, b| a.1.total_cmp(&b.1)) {
            text.push_str(&format!("  memory   largest growth {percent:+.0}% ({process})\n"));
        }
        if counts.unsent > 0 {
            text.push_str(&format!("  unsent   {} requests (too many in flight)\n", counts.unsent));
        }
        if let Some(ms) = self.converged_ms {
            text.push_str(&format!("  cluster healthy {ms} ms after the last fault was reverted\n"));
        }
        if !self.writes.is_empty() {
            text.push_str(&format!(
                "\n  {:<34} {:>5} {:>8} {:>8} {:>8} {:>8}\n",
                "after leader loss, in ms", "n", "p50", "p90", "p99", "max"
            ));
        }
        let tables = [
            ("first write", &self.writes),
            ("longest gap", &self.gaps),
            ("gap on rejoin", &self.return_gaps),
            ("first new binding", &self.binds),
        ];
        for (what, table) in tables {
            for (fault, p) in table.iter().filter(|(fault, _)| table.len() > 2 || *fault != "all") {
                let row = format!("{what} ({fault})");
                text.push_str(&format!(
                    "  {row:<34} {:>5} {:>8.0} {:>8.0} {:>8.0} {:>8.0}\n",
                    p.n, p.p50_ms, p.p90_ms, p.p99_ms, p.max_ms
                ));
            }
        }
        if !self.violations.is_empty() {
            text.push_str("\n  the number after `started at` is a history.jsonl timestamp in microseconds\n");
        }
        for violation in &self.violations {
            text.push_str(&format!("\nviolated {}: {}\n", violation.invariant, violation.what));
        }
        if self.further > 0 {
            text.push_str(&format!("\nand {} more\n", self.further));
        }
        for why in &self.inconclusive {
            text.push_str(&format!("\ninconclusive: {why}\n"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::row;

    #[test]
    fn a_row_goes_on_below_itself() {
        assert_eq!(row("faults", &["none".into()]), "  faults   none\n");
        let many: Vec<String> = (10..40).map(|n| format!("{n} of 99 kill")).collect();
        let text = row("faults", &many);
        assert!(text.lines().all(|line| line.len() <= 80 && !line.ends_with(' ')), "{text}");
        assert_eq!(text.split_whitespace().skip(1).collect::<Vec<_>>().join(" "), many.join(", "));
        assert!(text.lines().skip(1).all(|line| line.starts_with("           ") && !line.starts_with("            ")));
    }
}
