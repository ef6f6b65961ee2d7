//! report.html: the result and the timeline of a run, in one file without scripts or external resources.

use crate::application::{Event, SLOW_US};
use crate::lines::{FaultLine, Line, Run, WriteEnd};
use crate::verdict::{Report, Verdict, printable};
use std::collections::BTreeMap;

const LEFT: f64 = 150.0;
const PLOT: f64 = 930.0;
const LANE: f64 = 20.0;
const CHART: f64 = 90.0;
/// Requests are drawn in this many intervals, so that a long run gives no larger file.
const BUCKETS: usize = 310;
/// Rows of a table, and faults in the timeline.
const ROWS_MAX: usize = 2_000;

/// Text for HTML or XML, in an element or a quoted attribute.
pub(crate) fn escape(text: &str) -> String {
    printable(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn table(title: &str, header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let cells = |row: Vec<String>| row.iter().map(|cell| format!("<td>{}</td>", escape(cell))).collect::<String>();
    let rows: String = rows.take(ROWS_MAX).map(|row| format!("<tr>{}</tr>\n", cells(row))).collect();
    let header: String = header.iter().map(|cell| format!("<th>{cell}</th>")).collect();
    if rows.is_empty() { rows } else { format!("<h2>{title}</h2><table><tr>{header}</tr>\n{rows}</table>\n") }
}

/// (start, duration, whether it failed), in microseconds.
type Request = (u64, u64, bool);
/// (start and end in microseconds, tooltip).
type Span = ((u64, u64), String);

/// An SVG image with one time axis, drawn from top to bottom.
struct Timeline {
    start_us: u64,
    length_us: u64,
    y: f64,
    shapes: String,
}

impl Timeline {
    fn share(&self, us: u64) -> f64 {
        (us.saturating_sub(self.start_us) as f64 / self.length_us as f64).min(1.0)
    }

    fn text(&mut self, (x, y): (f64, f64), anchor: &str, text: &str) {
        self.shapes += &format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{}</text>\n", escape(text));
    }

    fn bar(&mut self, class: &str, (from_us, to_us): (u64, u64), (y, height): (f64, f64), title: &str) {
        let (x, width) =
            (LEFT + PLOT * self.share(from_us), (PLOT * (self.share(to_us) - self.share(from_us))).max(2.0));
        self.shapes += &format!(
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"><title>{}</title></rect>\n",
            escape(title)
        );
    }

    fn rule(&mut self, y: f64) {
        self.shapes += &format!("<line x1=\"{LEFT}\" x2=\"{}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\n", LEFT + PLOT);
    }

    fn lanes(&mut self, class: &str, lanes: BTreeMap<String, Vec<Span>>) {
        for (label, spans) in lanes {
            self.text((LEFT - 8.0, self.y + 13.0), "end", &label);
            spans.iter().for_each(|(span, title)| self.bar(class, *span, (self.y + 2.0, LANE - 6.0), title));
            self.y += LANE;
        }
        self.y += 12.0;
    }

    /// The slowest successful request of each interval, from 0.1 ms to 10 s on a logarithmic scale, and the failed and
    /// slow ones.
    fn requests(&mut self, label: &str, requests: &[Request]) {
        let mut buckets = [(0, 0_usize, 0_usize); BUCKETS];
        for (at_us, took_us, failed) in requests.iter().filter(|(at_us, ..)| *at_us >= self.start_us) {
            let (slowest, n_failed, n_slow) =
                &mut buckets[((self.share(*at_us) * BUCKETS as f64) as usize).min(BUCKETS - 1)];
            if *failed {
                *n_failed += 1
            } else {
                *slowest = (*slowest).max(*took_us)
            }
            *n_slow += usize::from(!failed && *took_us > SLOW_US);
        }
        let (bottom, step) = (self.y + CHART, self.length_us / BUCKETS as u64);
        let height = |us: u64| CHART * (((us.max(1) as f64).log10() - 2.0) / 5.0).clamp(0.02, 1.0);
        self.text((0.0, self.y + 12.0), "start", label);
        for (us, name) in [(1_000, "1 ms"), (100_000, "100 ms"), (10_000_000, "10 s")] {
            self.rule(bottom - height(us));
            self.text((LEFT - 8.0, bottom - height(us) + 4.0), "end", name);
        }
        self.text((LEFT - 8.0, bottom + 14.0), "end", "failed");
        self.text((LEFT - 8.0, bottom + 28.0), "end", "slow");
        for (i, (slowest, n_failed, n_slow)) in buckets.into_iter().enumerate() {
            let from = self.start_us + i as u64 * step;
            if slowest > 0 {
                let title = format!("slowest: {:.1} ms", slowest as f64 / 1e3);
                self.bar("latency", (from, from + step), (bottom - height(slowest), height(slowest)), &title);
            }
            if n_failed > 0 {
                self.bar("failed", (from, from + step), (bottom + 4.0, 12.0), &format!("{n_failed} failed"));
            }
            if n_slow > 0 {
                self.bar("slow", (from, from + step), (bottom + 18.0, 12.0), &format!("{n_slow} slow"));
            }
        }
        self.y = bottom + 50.0;
    }

    fn finish(mut self, faults: &[&FaultLine]) -> String {
        let front = std::mem::take(&mut self.shapes);
        faults.iter().for_each(|fault| self.bar("shade", (fault.begun_us, fault.healed_us), (0.0, self.y - 12.0), ""));
        let seconds = self.length_us / 1_000_000;
        let step = [1, 2, 5, 10, 30, 60, 300, 600, 3_600]
            .into_iter()
            .find(|step| seconds / step <= 12)
            .unwrap_or(seconds / 12 + 1);
        for at in (0..=seconds).step_by(step as usize) {
            self.text(
                (LEFT + PLOT * self.share(self.start_us + at * 1_000_000), self.y + 4.0),
                "middle",
                &format!("{at} s"),
            );
        }
        format!(
            "<svg role=\"img\" aria-label=\"Timeline\" viewBox=\"0 0 1100 {:.0}\">\n{}{front}</svg>\n",
            self.y + 12.0,
            self.shapes
        )
    }
}

fn timeline(run: &Run, faults: &[&FaultLine], lines: &[Line], events: &[Event]) -> String {
    let (mut requests, mut leaders) = (BTreeMap::<&str, Vec<Request>>::new(), Vec::new());
    let mut tasks = BTreeMap::<String, Vec<Span>>::new();
    for event in events {
        match event {
            Event::Leader { at_us, leader } => leaders.push((*at_us, leader)),
            Event::Memory { .. } | Event::Problem { .. } => {}
            Event::Task { task, at_us, took_us, error } => {
                let title = error.clone().unwrap_or_else(|| "succeeded".into());
                let lane = if error.is_some() { format!("{task} (failed)") } else { task.clone() };
                let spans = tasks.entry(lane).or_default();
                spans.extend((spans.len() < ROWS_MAX).then(|| ((*at_us, at_us.saturating_add(*took_us)), title)));
            }
            Event::Request { probe, at_us, took_us, error } => {
                requests.entry(probe).or_default().push((*at_us, *took_us, error.is_some()));
            }
        }
    }
    let write = |line: &Line| match line {
        Line::Write { invoked_us, answered_us, end, .. } => Some((
            *invoked_us,
            answered_us.saturating_sub(*invoked_us),
            matches!(end, WriteEnd::Unknown | WriteEnd::Never | WriteEnd::Refused),
        )),
        _ => None,
    };
    let writes: Vec<Request> = lines.iter().filter_map(write).collect();
    let end_us = requests.values().flatten().chain(&writes).map(|(at_us, ..)| *at_us).fold(run.over_us, u64::max);
    let length_us = end_us.saturating_sub(run.begun_us).max(1_000_000);
    let mut image = Timeline { start_us: run.begun_us, length_us, y: 0.0, shapes: String::new() };
    let (mut of_faults, mut of_leaders) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for fault in faults {
        let (name, members) = (fault.planned.fault.name(), fault.members.join(", "));
        let lane = if fault.planned.fault == crate::Fault::KillPod || fault.members.len() > 1 {
            name.into()
        } else {
            format!("{name} {members}")
        };
        of_faults.entry(lane).or_default().push(((fault.begun_us, fault.healed_us), format!("{name} {members}")));
    }
    for (i, (at_us, leader)) in leaders.iter().enumerate().take(ROWS_MAX) {
        let (name, until) =
            (leader.as_deref().map(|name| format!("leader {name}")), leaders.get(i + 1).map_or(end_us, |next| next.0));
        name.into_iter().for_each(|name| of_leaders.entry(name.clone()).or_default().push(((*at_us, until), name)));
    }
    image.lanes("fault", of_faults);
    image.lanes("leader", of_leaders);
    if !tasks.is_empty() {
        image.lanes("latency", tasks);
    }
    requests.iter().for_each(|(probe, requests)| image.requests(probe, requests));
    image.requests("API writes", &writes);
    image.finish(faults)
}

pub fn document(report: &Report, run: &Run, faults: &[FaultLine], lines: &[Line], events: &[Event]) -> String {
    let verdict = match report.verdict {
        Verdict::Clean => "clean",
        Verdict::Violated => "violated",
        Verdict::Inconclusive => "inconclusive",
    };
    let seconds = |from_us: u64, to_us: u64| format!("{:.1} s", to_us.saturating_sub(from_us) as f64 / 1e6);
    let violations = report.violations.iter().map(|one| vec![one.invariant.clone(), one.what.clone()]);
    let probes = report.probes.iter().map(|probe| {
        let [p50, p99] =
            probe.latency.as_ref().map_or([0.0; 2], |all| [all.p50_ms, all.p99_ms]).map(|ms| format!("{ms:.1} ms"));
        vec![probe.name.clone(), probe.requests.to_string(), probe.failed.to_string(), probe.slow.to_string(), p50, p99]
    });
    let errors =
        report.probes.iter().chain(&report.tasks).flat_map(|probe| {
            probe.errors.iter().map(|(error, n)| vec![probe.name.clone(), n.to_string(), error.clone()])
        });
    let rows = faults.iter().map(|fault| {
        let times = [seconds(run.begun_us, fault.begun_us), seconds(fault.begun_us, fault.healed_us)];
        let what =
            [fault.planned.fault.name().into(), fault.members.join(", "), fault.leader.clone().unwrap_or_default()];
        times.into_iter().chain(what).chain([fault.error.clone().unwrap_or_default()]).collect()
    });
    let begun: Vec<&FaultLine> = faults.iter().filter(|fault| fault.begun_us > 0).take(ROWS_MAX).collect();
    let name = escape(&report.scenario);
    [
        format!(
            "<!DOCTYPE html>\n<html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\n\
             <title>{name}: {verdict}</title><style>{}</style>\n<h1>{name}: <span class=\"{verdict}\">{verdict}</span></h1>\n\
             <p>Balsa {}, seed {}, started {}, {} masters and {} workers</p>\n",
            include_str!("report.css"),
            escape(&run.version),
            report.seed,
            escape(&run.started),
            run.masters.len(),
            run.workers.len()
        ),
        table("Violations", &["Invariant", "Finding"], violations),
        table("Missing evidence", &["Reason"], report.inconclusive.iter().map(|why| vec![why.clone()])),
        table("Application", &["Probe", "Requests", "Failed", "Slow", "Median", "99th percentile"], probes),
        "<h2>Timeline</h2><p>Each blue bar is the slowest successful request of its interval. A slow request took over 500 ms. Shading marks a fault.</p>\n".into(),
        timeline(run, &begun, lines, events),
        table("Failed requests", &["Probe", "Count", "Error"], errors),
        format!("<h2>Summary</h2><pre>{}</pre>\n", report.text().lines().map(|line| escape(line) + "\n").collect::<String>()),
        table("Faults", &["Start", "Duration", "Fault", "Target", "Leader", "Error"], rows),
        "</html>\n".into(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_report_shows_failures_and_keeps_text_as_text() {
        let (report, run, events) = crate::application::tests::judged("1");
        let page = super::document(&report, &run, &[], &[], &events);
        assert!(page.contains("<h1>&lt;b&gt;&amp;: <span class=\"violated\">"));
        assert!(page.contains("<td>&lt;script&gt;</td>") && page.contains("<title>2 failed</title>"));
        assert!(page.contains("<title>1 slow</title>") && page.contains("<td>100</td><td>2</td><td>1</td>"));
        assert!(!page.contains("<script") && !page.contains("<b>"));
    }
}
