//! The user's application in a scenario: what is deployed and probed, and the verdict on its requests.

use crate::lines::Run;
use crate::scenario::{Choice, Fault, Group, Scenario, Target};
use crate::span::Millis;
use crate::verdict::{Report, Verdict, Violation, printable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

const RATE_MAX: u32 = 200;
const PROBES_MAX: usize = 16;
const TASKS_MAX: usize = 16;
const TIMEOUT_MAX: Millis = Millis(10_000);
/// A successful request is slow if it takes longer than this.
pub(crate) const SLOW_US: u64 = 500_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Application {
    /// Files or directories, relative to the scenario file.
    pub manifests: Vec<PathBuf>,
    /// An existing namespace. By default, the one that the run creates.
    pub namespace: Option<String>,
    pub images: Vec<Image>,
    pub probes: Vec<Probe>,
    /// A shell command that runs before the manifests are created.
    pub setup: Option<String>,
    pub tasks: Vec<Task>,
    /// A shell command that must succeed once all faults are reverted.
    pub verify: Option<String>,
    /// A shell command that undoes `setup` and the tasks.
    pub teardown: Option<String>,
}

/// A shell command that runs again and again beside the faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Task {
    pub name: String,
    pub run: String,
    /// The pause before each run.
    pub every: Millis,
}

/// An image that `balsa dev image` makes from a program of this host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Image {
    pub name: String,
    pub program: String,
    #[serde(default)]
    pub add: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    pub name: String,
    pub url: String,
    /// Connect to the addresses of this Ingress instead of resolving the URL's host.
    #[serde(default)]
    pub ingress: Option<String>,
    /// Connect to this Service instead: to its load balancer's addresses, or with `from` to its cluster IPs.
    #[serde(default)]
    pub service: Option<String>,
    /// A label selector. The requests leave from the network namespaces of these pods.
    #[serde(default)]
    pub from: Option<String>,
    /// A label selector. Of the Ingress's addresses, only those of the nodes that run these pods are used.
    #[serde(default)]
    pub via: Option<String>,
    /// Requests per second.
    #[serde(default = "default_rate")]
    pub rate: u32,
    #[serde(default = "default_timeout")]
    pub timeout: Millis,
    /// Text that the response must contain.
    #[serde(default)]
    pub contains: Option<String>,
}

fn default_rate() -> u32 {
    10
}

fn default_timeout() -> Millis {
    Millis(2_000)
}

/// A number of requests, or a percentage such as `0.5%`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "limits.failedRequests must be a number of requests, or a percentage such as 0.5%")]
pub enum Share {
    Count(u64),
    Percent(String),
}

impl Share {
    fn of(&self, total: usize) -> Option<f64> {
        match self {
            Share::Count(n) => Some(*n as f64),
            Share::Percent(text) => {
                let percent = text.strip_suffix('%')?.trim().parse::<f64>().ok()?;
                (0.0..=100.0).contains(&percent).then(|| percent * total as f64 / 100.0)
            }
        }
    }
}

/// A line of timeline.jsonl.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Event {
    /// The masters report another leader, or none.
    Leader { at_us: u64, leader: Option<String> },
    Request {
        probe: String,
        at_us: u64,
        took_us: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// A message has announced a problem, or its end. `objects` are the names of its object and of those that it affects.
    Problem { at_us: u64, uid: String, name: String, reason: String, objects: Vec<String>, is_open: bool },
    /// The anonymous resident memory of one of Balsa's processes.
    Memory { process: String, at_us: u64, bytes: u64 },
    Task {
        task: String,
        at_us: u64,
        took_us: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    pub name: String,
    pub requests: usize,
    pub failed: usize,
    /// Successful, but after more than 500 ms.
    #[serde(default)]
    pub slow: usize,
    /// Of the successful requests.
    pub latency: Option<crate::Percentiles>,
    /// How often each error occurred.
    pub errors: BTreeMap<String, usize>,
}

fn probes(scenario: &Scenario) -> &[Probe] {
    scenario.application.as_ref().map_or(&[], |application| &application.probes)
}

fn tasks(scenario: &Scenario) -> &[Task] {
    scenario.application.as_ref().map_or(&[], |application| &application.tasks)
}

fn check_tasks(tasks: &[Task]) -> Result<(), String> {
    if tasks.len() > TASKS_MAX {
        return Err(format!("application.tasks: {} exceeds the maximum of {TASKS_MAX}", tasks.len()));
    }
    for (i, Task { name, every, .. }) in tasks.iter().enumerate() {
        if name.is_empty() || *name != printable(name) || tasks[..i].iter().any(|other| other.name == *name) {
            return Err(format!("application.tasks[{i}].name: must be unique, printable and not empty"));
        }
        if every.0 == 0 {
            return Err(format!("application.tasks[{i}].every: must be greater than 0s"));
        }
    }
    Ok(())
}

pub(crate) fn check(scenario: &Scenario) -> Result<(), String> {
    check_tasks(tasks(scenario))?;
    let probes = probes(scenario);
    if probes.len() > PROBES_MAX {
        return Err(format!("application.probes: {} exceeds the maximum of {PROBES_MAX}", probes.len()));
    }
    for (i, probe) in probes.iter().enumerate() {
        if probe.name.is_empty()
            || probe.name != printable(&probe.name)
            || probes[..i].iter().any(|other| other.name == probe.name)
        {
            return Err(format!("application.probes[{i}].name: must be unique, printable and not empty"));
        }
        if probe.ingress.is_some() && probe.service.is_some() {
            return Err(format!("application.probes[{i}].service: not allowed with `ingress`; use two probes"));
        }
        if probe.from.is_some() && probe.ingress.is_none() && probe.service.is_none() {
            return Err(format!("application.probes[{i}].from: requires `service` or `ingress`"));
        }
        if probe.via.is_some() && probe.ingress.is_none() {
            return Err(format!("application.probes[{i}].via: requires `ingress`"));
        }
        if !(1..=RATE_MAX).contains(&probe.rate) {
            return Err(format!("application.probes[{i}].rate: must be between 1 and {RATE_MAX}"));
        }
        if !(1..=TIMEOUT_MAX.0).contains(&probe.timeout.0) {
            return Err(format!("application.probes[{i}].timeout: must be between 1ms and {TIMEOUT_MAX}"));
        }
    }
    if scenario.application.as_ref().is_some_and(|one| !one.manifests.is_empty()) && scenario.cluster.workers == 0 {
        return Err("application.manifests: pods require workers; set cluster.workers".into());
    }
    match &scenario.limits.failed_requests {
        Some(_) if probes.is_empty() => return Err("limits.failedRequests: requires application.probes".into()),
        Some(share) if share.of(1).is_none() => {
            return Err("limits.failedRequests: must be a number of requests, or a percentage from 0% to 100%".into());
        }
        _ => {}
    }
    for (i, rule) in scenario.faults.iter().enumerate() {
        let is_one_of = |words: &[&str]| matches!(&rule.target, Target::Word(word) if words.contains(&word.as_str()));
        let is_of_masters = is_one_of(&["leader", "follower", "master", "masters"])
            || matches!(rule.target, Target::Any(Choice { of: Group::Masters | Group::Followers, .. }));
        let is_among_workers =
            is_one_of(&["worker"]) || matches!(rule.target, Target::Any(Choice { of: Group::Workers, .. }));
        let can_select = is_among_workers && scenario.application.is_some();
        let problem = match rule.fault {
            Fault::KillPod if scenario.application.is_none() => "fault: kill-pod requires an `application` section",
            Fault::KillPod if !is_one_of(&["pod", "pods"]) => {
                "target: must be `pod` (one, at random) or `pods` (all) for kill-pod"
            }
            Fault::Drain if is_of_masters => "target: only workers can be drained",
            fault if fault != Fault::KillPod && rule.selector.is_some() && !can_select => {
                "selector: requires kill-pod, or an `application` section and a target that chooses among workers"
            }
            _ if rule.except.is_some() && !can_select => {
                "except: requires an `application` section and a target that chooses among workers"
            }
            _ => continue,
        };
        return Err(format!("faults[{i}].{problem}"));
    }
    Ok(())
}

/// Each result is a duration and an error.
fn summarize<'a>(name: &str, results: impl Iterator<Item = (u64, &'a Option<String>)>) -> Summary {
    let (mut summary, mut times) = (Summary { name: name.into(), ..Summary::default() }, Vec::new());
    for (took_us, error) in results {
        match error {
            Some(error) => {
                summary.failed += 1;
                *summary.errors.entry(printable(error)).or_default() += 1;
            }
            None => times.push(took_us),
        }
    }
    summary.slow = times.iter().filter(|us| **us > SLOW_US).count();
    Summary { requests: summary.failed + times.len(), latency: crate::Percentiles::of(times), ..summary }
}

/// Adds the results of the probes and tasks to a report.
pub fn judge(report: &mut Report, scenario: &Scenario, run: &Run, events: &[Event]) {
    if probes(scenario).len() + tasks(scenario).len() > 0 && events.len() as u64 != run.timeline_lines {
        report.inconclusive.push(format!("timeline.jsonl has {} of {} lines", events.len(), run.timeline_lines));
    }
    for probe in probes(scenario) {
        let results = events.iter().filter_map(|event| match event {
            Event::Request { probe: name, took_us, error, .. } if *name == probe.name => Some((*took_us, error)),
            _ => None,
        });
        let summary = summarize(&probe.name, results);
        let Summary { name, requests, failed, .. } = &summary;
        let limit = scenario.limits.failed_requests.as_ref().and_then(|share| share.of(*requests));
        if let Some(limit) = limit.filter(|limit| *failed as f64 > *limit) {
            let what = format!(
                "limits.failedRequests: {failed} of {requests} requests of probe {name} failed; the limit is {}",
                limit.floor()
            );
            report.violations.push(Violation { invariant: "limits".into(), what });
        }
        report.inconclusive.extend((*requests == 0).then(|| format!("probe {name} sent no request")));
        report.probes.push(summary);
    }
    for Task { name, .. } in tasks(scenario) {
        let results = events.iter().filter_map(|event| match event {
            Event::Task { task, took_us, error, .. } if task == name => Some((*took_us, error)),
            _ => None,
        });
        let summary = Summary { slow: 0, ..summarize(name, results) };
        report
            .inconclusive
            .extend((summary.failed == summary.requests).then(|| format!("task {name} never succeeded")));
        report.tasks.push(summary);
    }
    crate::memory::judge(report, scenario, run, events);
    if !report.violations.is_empty() {
        report.verdict = Verdict::Violated;
    } else if !report.inconclusive.is_empty() {
        report.verdict = Verdict::Inconclusive;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn scenario(fault: &str, rest: &str) -> Result<Scenario, String> {
        Scenario::parse(&format!(
            "{{name: '<b>&', cluster: {{workers: 2}}, duration: 9s, faults: [{{every: 1s, for: 1s, {fault}}}], {rest}}}"
        ))
    }

    /// A run in which 2 of 100 requests failed, and one was slow.
    pub(crate) fn judged(limit: &str) -> (Report, Run, Vec<Event>) {
        let rest =
            format!("application: {{probes: [{{name: web, url: 'http://a/'}}]}}, limits: {{failedRequests: {limit}}}");
        let scenario = scenario("fault: kill-pod, target: pod", &rest).unwrap();
        let request = |i: u64| Event::Request {
            probe: "web".into(),
            at_us: i * 1000,
            took_us: if i == 99 { 1_000_000 } else { 500 },
            error: (i < 2).then(|| "<script>".into()),
        };
        let (run, events) = (Run { timeline_lines: 100, ..Run::default() }, (0..100).map(request).collect::<Vec<_>>());
        let mut report = crate::verdict::judge(&scenario, &run, &[], &[]);
        (report.verdict, report.violations, report.inconclusive) = (Verdict::Clean, Vec::new(), Vec::new());
        judge(&mut report, &scenario, &run, &events);
        (report, run, events)
    }

    #[test]
    fn failed_requests_are_limited_by_count_or_share() {
        let verdicts = ["2", "1", "2%", "1.9%"].map(|limit| judged(limit).0.verdict);
        assert_eq!(verdicts, [Verdict::Clean, Verdict::Violated, Verdict::Clean, Verdict::Violated]);
        assert_eq!(judged("2").0.probes[0].errors, [("<script>".to_string(), 2)].into());
    }

    #[test]
    fn a_task_may_fail_but_must_succeed_once_and_verify_must_pass() {
        let rest = "application: {tasks: [{name: deploy, run: x, every: 1s}], verify: y}";
        let scenario = scenario("fault: crash, target: worker", rest).unwrap();
        let event = |error: Option<&str>| Event::Task {
            task: "deploy".into(),
            at_us: 0,
            took_us: 1,
            error: error.map(String::from),
        };
        let judged = |events: &[Event], unverified: Option<&str>| {
            let run = Run { unverified: unverified.map(String::from), ..Run::default() };
            let mut report = crate::verdict::judge(&scenario, &run, &[], &[]);
            judge(&mut report, &scenario, &run, events);
            report.text()
        };
        let text = judged(&[event(Some("no leader"))], Some("row 7 is missing"));
        assert!(text.contains("task deploy never succeeded") && text.contains("violated verifies: row 7"), "{text}");
        let text = judged(&[event(Some("no leader")), event(None)], None);
        assert!(text.contains("deploy: 1 of 2 runs failed") && !text.contains("never") && !text.contains("violated v"));
    }

    #[test]
    fn a_rule_that_cannot_work_is_rejected_with_its_field() {
        for (fault, rest, field) in [
            ("fault: kill-pod, target: pod", "", "faults[0].fault"),
            ("fault: kill-pod, target: worker", "application: {}", "faults[0].target"),
            ("fault: drain, target: leader", "", "faults[0].target"),
            ("fault: kill, target: worker, selector: a=b", "", "faults[0].selector"),
            ("fault: crash, target: leader, except: a=b", "application: {}", "faults[0].except"),
            ("fault: drain, target: worker", "limits: {failedRequests: 1}", "limits.failedRequests"),
            (
                "fault: drain, target: worker",
                "application: {probes: [{name: a, url: b, rate: 0}]}",
                "application.probes[0].rate",
            ),
            (
                "fault: drain, target: worker",
                "application: {probes: [{name: a, url: b, from: a=b}]}",
                "application.probes[0].from",
            ),
            (
                "fault: drain, target: worker",
                "application: {probes: [{name: a, url: b, service: c, via: a=b}]}",
                "application.probes[0].via",
            ),
        ] {
            let error = scenario(fault, rest).unwrap_err();
            assert!(error.starts_with(field), "{error}");
        }
    }
}
