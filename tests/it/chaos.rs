//! `balsa chaos`: every shipped scenario in short form, refusals before anything starts, interruptions, and
//! reports that are judged again.

use crate::cluster::{Cluster, wanted};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;
use testkit::eventually;

/// Without a seed, `balsa chaos run` draws a random schedule.
const SEED: &str = "7";

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../cluster-configs/chaos").join(name)
}

/// A shipped scenario that lasts as long as this; the faults that come first still come.
fn short(dir: &Path, name: &str, duration: &str) -> PathBuf {
    let text = std::fs::read_to_string(shipped(name)).unwrap();
    let lines = text.lines().map(|line| match line.starts_with("duration: ") {
        true => format!("duration: {duration}"),
        false => line.to_string(),
    });
    let path = dir.join(name);
    std::fs::write(&path, lines.collect::<Vec<_>>().join("\n")).unwrap();
    path
}

/// A shipped scenario in which each rule injects one fault that lasts for `lasts`. Each fault starts as soon as the
/// cluster has recovered from the previous one, and the run stops after the last.
fn once_each(dir: &Path, name: &str, lasts: &str) -> PathBuf {
    let text = std::fs::read_to_string(shipped(name)).unwrap();
    let rewrite = |line: &str| {
        let Some(rule) = line.strip_prefix("- {").and_then(|rule| rule.strip_suffix('}')) else {
            return line.to_string();
        };
        let is_timing = |field: &&str| ["every:", "for:", "first:"].iter().any(|key| field.starts_with(key));
        let fields: Vec<&str> = rule.split(", ").filter(|field| !is_timing(field)).collect();
        format!("- {{{}, every: recovered, times: 1, for: {lasts}}}", fields.join(", "))
    };
    // `rest` is not valid with `every: recovered`. The workload of mixed.yaml writes too little to run out of space
    // during one short fault; disk-full.yaml covers that fault.
    let is_omitted =
        |line: &&str| line.starts_with("rest:") || (name == "mixed.yaml" && line.contains("fault: full-disk"));
    let lines: Vec<String> = text.lines().filter(|line| !is_omitted(line)).map(rewrite).collect();
    let path = dir.join(name);
    std::fs::write(&path, lines.join("\n")).unwrap();
    path
}

/// How a shipped scenario is shortened.
#[derive(Clone, Copy)]
enum Length {
    /// The shipped schedule, cut off after this duration.
    Scheduled(&'static str),
    /// One fault per rule, each of this duration.
    OnceEach(&'static str),
}

impl Length {
    /// One fault of `lasts` per rule by default. In a soak run, the shipped schedule for `soak`.
    fn of(lasts: &'static str, soak: &'static str) -> Length {
        testkit::repetitions(Length::OnceEach(lasts), Length::Scheduled(soak))
    }

    /// Writes the shortened scenario to `dir` and returns its path.
    fn write(self, dir: &Path, name: &str) -> PathBuf {
        match self {
            Length::Scheduled(duration) => short(dir, name, duration),
            Length::OnceEach(lasts) => once_each(dir, name, lasts),
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn chaos(cluster: &Cluster, scenario: &Path, report: &Path) -> Output {
    let (scenario, report) = (scenario.to_string_lossy(), report.to_string_lossy());
    cluster.run(&["chaos", "run", &scenario, "--seed", SEED, "--report", &report, "-o", "json"])
}

/// Runs a scenario that must end clean, and returns its report.
fn clean(cluster: &Cluster, dir: &Path, name: &str, length: Length) -> Value {
    let report = dir.join(format!("{name}.report"));
    let started = Instant::now();
    let output = chaos(cluster, &length.write(dir, name), &report);
    assert_eq!(output.status.code(), Some(0), "{name}: {}{}", text(&output.stdout), text(&output.stderr));
    let value: Value = serde_json::from_slice(&output.stdout).unwrap();
    let counts = &value["counts"];
    println!("{name}: {} in {:.1} s", counts["faults"], started.elapsed().as_secs_f64());
    assert!(counts["faults"].as_object().is_some_and(|faults| !faults.is_empty()), "{counts}");
    assert!(counts["acknowledged"].as_u64() > Some(50) && counts["shown"].as_u64() > Some(50), "{counts}");
    value
}

/// Whether the last report but for one line would still be clean.
fn is_violated_without(report: &Path, doomed: impl Fn(&Value) -> bool) -> bool {
    let history = report.join("history.jsonl");
    let whole = std::fs::read_to_string(&history).unwrap();
    let last = whole.lines().filter(|line| doomed(&serde_json::from_str(line).unwrap())).nth(20).unwrap().to_string();
    let revision = serde_json::from_str::<Value>(&last).unwrap()["revision"].clone();
    let kept = |line: &&str| {
        let value: Value = serde_json::from_str(line).unwrap();
        !(value["op"] == "shown" && value["revision"] == revision)
    };
    let planted: Vec<&str> = whole.lines().filter(kept).collect();
    std::fs::write(&history, planted.join("\n")).unwrap();
    let output = Command::new(crate::cluster::binary()).args(["chaos", "check"]).arg(report).output().unwrap();
    std::fs::write(&history, whole).unwrap();
    output.status.code() == Some(1) && text(&output.stdout).contains("but was lost")
}

/// The second scenario mostly waits for timeouts of `balsa chaos`, so both run concurrently, each on its own cluster.
#[test]
fn masters_survive_built_in_and_external_faults_exclusive() {
    if !wanted("masters_survive_built_in_and_external_faults_exclusive") {
        return;
    }
    std::thread::scope(|scope| {
        scope.spawn(masters_die_freeze_and_lose_their_disks);
        scope.spawn(masters_are_harmed_by_commands_that_do_it);
    });
}

fn masters_die_freeze_and_lose_their_disks() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--workers", "0", "--runtime", "process", "--master-disk", "512"]);
    let killed = clean(&cluster, dir.path(), "leader-kill.yaml", Length::Scheduled("4s"));
    assert!(killed["counts"]["failovers"].as_u64() > Some(0), "{killed}");
    let report = dir.path().join("leader-kill.yaml.report");
    assert!(is_violated_without(&report, |line| line["op"] == "write" && line["end"] == "applied"));
    let again = Command::new(crate::cluster::binary()).args(["chaos", "check"]).arg(&report).output().unwrap();
    assert_eq!(again.status.code(), Some(0), "{}", text(&again.stdout));
    clean(&cluster, dir.path(), "rolling-kills.yaml", Length::of("1s", "6s"));
    clean(&cluster, dir.path(), "pause-leader.yaml", Length::of("1s", "4s"));
    clean(&cluster, dir.path(), "partition.yaml", Length::of("2s", "9s"));
    clean(&cluster, dir.path(), "hand-over.yaml", Length::Scheduled(testkit::repetitions("4s", "6s")));
    // A shorter run does not write enough to use up the preallocated log files.
    let full = clean(&cluster, dir.path(), "disk-full.yaml", Length::Scheduled("14s"));
    assert_eq!(full["counts"]["faults"]["full-disk"], 2, "the leader's and a follower's: {full}");
    clean(&cluster, dir.path(), "power-cut.yaml", Length::of("1s", "17s"));
    let failing = clean(&cluster, dir.path(), "failing-disk.yaml", Length::of("2s", "9s"));
    assert_eq!(failing["counts"]["faults"]["failing-disk"], 2, "the leader's and a follower's: {failing}");
    clean(&cluster, dir.path(), "slow-disk.yaml", Length::of("2s", "14s"));
    clean(&cluster, dir.path(), "clock-skew.yaml", Length::of("2s", "14s"));
    clean(&cluster, dir.path(), "bit-flip.yaml", Length::of("2s", "15s"));
}

#[test]
fn overload_is_not_a_violation_exclusive() {
    if !wanted("overload_is_not_a_violation_exclusive") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--workers", "0", "--runtime", "process"]);
    let (scenario, report) = (dir.path().join("overload.yaml"), dir.path().join("report"));
    let overload = json!({
        "name": "overload", "cluster": {"masters": 3, "workers": 0}, "duration": "10s",
        "faults": [{"fault": "kill", "target": "leader", "every": "20s", "for": "2s", "first": "3s"}],
        "workload": {"writes": 1000, "keys": 16, "reads": 2, "watchers": 2, "size": 131072},
    });
    std::fs::write(&scenario, overload.to_string()).unwrap();
    let output = chaos(&cluster, &scenario, &report);
    assert_eq!(output.status.code(), Some(0), "{}{}", text(&output.stdout), text(&output.stderr));
    let run: Value = serde_json::from_slice(&std::fs::read(report.join("run.json")).unwrap()).unwrap();
    assert!(run["unsent"].as_u64() > Some(0), "the cluster was not overloaded: {run}");
}

#[test]
fn disks_that_are_slow_cost_no_leader_exclusive() {
    if !wanted("disks_that_are_slow_cost_no_leader_exclusive") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let group = ["--workers", "0", "--runtime", "process", "--master-disk", "512", "--profile", "slow-disk"];
    clean(&Cluster::up_with(&group), dir.path(), "slow-disks.yaml", Length::of("5s", "14s"));
}

#[test]
fn accidents_are_noticed_and_survived_exclusive() {
    if !wanted("accidents_are_noticed_and_survived_exclusive") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--workers", "2", "--runtime", "process", "--master-disk", "512"]);
    let report = clean(&cluster, dir.path(), "accidents.yaml", Length::of("1s", "2m"));
    let faults = report["counts"]["faults"].as_object().unwrap();
    assert!(faults.keys().eq(["changed-address", "clone", "kill", "missing-disk", "reverted-snapshot"]), "{faults:?}");
}

fn masters_are_harmed_by_commands_that_do_it() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--workers", "0", "--runtime", "process"]);
    let scenario = Length::of("1s", "4s").write(dir.path(), "leader-kill.yaml");
    let run = |kill: &str, start: &str, report: &Path| {
        let commands = dir.path().join("commands.yaml");
        std::fs::write(&commands, json!({"kill": kill, "start": start}).to_string()).unwrap();
        let output = Command::new(crate::cluster::binary())
            .args(["chaos", "run", "--seed", SEED])
            .arg(&scenario)
            .arg("--kubeconfig")
            .arg(cluster.dir.join("kubeconfig"))
            .arg("--commands")
            .arg(commands)
            .args(["--allow-production", "--report"])
            .arg(report)
            .output()
            .unwrap();
        (output.status.code(), text(&output.stdout) + &text(&output.stderr))
    };
    let dev = |verb: &str| {
        format!("{} dev {verb} {{name}} --dir {}", crate::cluster::binary().display(), cluster.dir.display())
    };
    let (code, told) = run(&dev("kill"), &dev("start"), &dir.path().join("killed"));
    assert_eq!(code, Some(0), "{told}");
    // A command that does nothing succeeds too.
    let (code, told) = run("true", "true", &dir.path().join("spared"));
    assert!(
        code == Some(2) && told.contains("the fault had no effect on master-") && told.contains("within 5 s"),
        "{code:?} {told}"
    );
    let brief = std::fs::read_to_string(&scenario).unwrap() + "\nlimits: {converges: 3s}\n";
    std::fs::write(&scenario, brief).unwrap();
    let (code, told) = run(&dev("kill"), "true", &dir.path().join("left"));
    assert!(code == Some(2) && told.contains("did not respond within 3 s"), "{code:?} {told}");
    let (code, told) = run(&dev("kill"), &dev("start"), &dir.path().join("after"));
    assert!(
        code == Some(2) && told.contains("no faults were injected because the cluster is not healthy"),
        "{code:?} {told}"
    );
}

#[test]
fn two_of_five_masters_are_gone_exclusive() {
    if !wanted("two_of_five_masters_are_gone_exclusive") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--masters", "5", "--workers", "0", "--runtime", "process"]);
    clean(&cluster, dir.path(), "two-of-five.yaml", Length::of("2s", "16s"));
}

#[test]
fn workers_die_while_pods_are_placed_exclusive() {
    if !wanted("workers_die_while_pods_are_placed_exclusive") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--runtime", "process", "--master-disk", "256"]);
    // The soak run is long enough for the leader to be killed too, at 8 s.
    let report = clean(&cluster, dir.path(), "workers.yaml", Length::of("2s", "11s"));
    assert!(report["counts"]["bound"].as_u64() > Some(5), "{report}");
    assert_eq!(report["counts"]["doubleBinds"], 0);
    // Each rule begins with a wait: what comes of ten of them in the soak run is a few.
    clean(&cluster, dir.path(), "mixed.yaml", Length::of("1s", "45s"));
}

#[test]
fn what_cannot_be_done_is_refused_before_anything_starts() {
    if !wanted("what_cannot_be_done_is_refused_before_anything_starts") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--masters", "1", "--workers", "0", "--runtime", "process"]);
    let report = dir.path().join("report");
    let refused = |scenario: &str, told: &str| {
        let path = dir.path().join("scenario.yaml");
        std::fs::write(&path, scenario).unwrap();
        let output = chaos(&cluster, &path, &report);
        let error = text(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(told), "{error}");
        assert!(!report.exists(), "nothing had begun");
    };
    let one = "name: x\nduration: 5s\ncluster: {masters: 1}\n";
    refused(&format!("{one}faults: [{{fault: power-cut, target: leader, every: 1s, for: 1s}}]"), "--master-disk");
    refused(&format!("{one}faults: [{{fault: kill, target: folower, every: 1s, for: 1s}}]"), "faults[0].target");
    refused(
        &format!("{one}faults: [{{fault: kill, target: master-9, every: 1s, for: 1s}}]"),
        "the members are master-1",
    );
    refused(
        &format!("{one}faults: [{{fault: kill, target: leader, every: 1m, for: 1s}}]"),
        "no fault would start within 5s",
    );
    refused(&format!("{one}faults: [{{fault: bit-flip, target: leader, bits: 1, every: 1s, for: 1s}}]"), "3 masters");
    let three = one.replace("masters: 1", "masters: 3");
    refused(
        &format!("{three}faults: [{{fault: kill, target: leader, every: 1s, for: 1s}}]"),
        "the scenario requires 3 masters",
    );
    let kubeconfig = cluster.dir.join("kubeconfig");
    let commands = dir.path().join("commands.yaml");
    std::fs::write(&commands, "{kill: 'true', start: 'true'}").unwrap();
    let output = Command::new(crate::cluster::binary())
        .args(["chaos", "run", "--seed", SEED])
        .arg(shipped("leader-kill.yaml"))
        .args(["--kubeconfig"])
        .arg(kubeconfig)
        .args(["--commands"])
        .arg(commands)
        .args(["--report"])
        .arg(&report)
        .output()
        .unwrap();
    assert!(text(&output.stderr).contains("--allow-production"), "{}", text(&output.stderr));
}

#[test]
fn an_interrupted_run_heals_what_it_harmed_exclusive() {
    if !wanted("an_interrupted_run_heals_what_it_harmed_exclusive") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::up_with(&["--workers", "0", "--runtime", "process"]);
    let (scenario, report) = (dir.path().join("scenario.yaml"), dir.path().join("report"));
    let text_of_it =
        "name: x\nduration: 10m\nfaults: [{fault: kill, target: leader, every: 9m, first: 100ms, for: 9m}]";
    std::fs::write(&scenario, text_of_it).unwrap();
    let mut run = Command::new(crate::cluster::binary());
    run.args(["chaos", "run", "--seed", SEED])
        .arg(&scenario)
        .arg("--report")
        .arg(&report)
        .arg("--dir")
        .arg(&cluster.dir);
    let mut running = run.stderr(Stdio::piped()).spawn().unwrap();
    let states = || cluster.json(&["dev", "status"])["processes"].clone();
    let n_down = || states().as_object().unwrap().values().filter(|state| **state == "down").count();
    eventually("a master to be killed", || assert_eq!(n_down(), 1));
    // Nobody listens to what it tells any more, as when `head` has seen enough.
    drop(running.stderr.take());
    interrupt(&running);
    // It is asked for already, and changes nothing.
    interrupt(&running);
    assert_eq!(running.wait().unwrap().code(), Some(2));
    assert_eq!(n_down(), 0, "{}", states());
    let told = |name: &str| serde_json::from_slice::<Value>(&std::fs::read(report.join(name)).unwrap()).unwrap();
    assert_eq!(told("report.json")["verdict"], "inconclusive");
    assert_eq!(told("report.json")["inconclusive"][0], "the run was interrupted: by the user");
    assert!(told("run.json")["lastWrite"].as_u64() > Some(0), "the history is complete, and was judged");
    let is_gone = || !cluster.ok(&["get", "namespaces"]).contains("chaos");
    eventually("the run's namespace to be removed", is_gone);
}

fn interrupt(running: &Child) {
    let interrupted = Command::new("kill").arg("-INT").arg(running.id().to_string()).status().unwrap();
    assert!(interrupted.success());
}

#[test]
fn a_run_that_is_interrupted_before_it_begins_leaves_nothing_exclusive() {
    if !wanted("a_run_that_is_interrupted_before_it_begins_leaves_nothing_exclusive") {
        return;
    }
    let (dir, temp) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let report = dir.path().join("report");
    let mut run = Command::new(crate::cluster::binary());
    run.args(["chaos", "run", "--seed", SEED])
        .arg(shipped("leader-kill.yaml"))
        .arg("--report")
        .arg(&report)
        .env("TMPDIR", temp.path());
    let mut running = run.spawn().unwrap();
    let made = || std::fs::read_dir(temp.path()).unwrap().flatten().map(|entry| entry.path()).next();
    let is_made = || made().is_some_and(|made| made.join("topology.json").exists());
    eventually("the start of a cluster", is_made);
    interrupt(&running);
    assert_eq!(running.wait().unwrap().code(), Some(2));
    assert!(made().is_none() && !report.exists(), "the cluster that had begun to be made is gone");
}

#[test]
fn the_demo_application_survives_kills_and_a_drain_exclusive() {
    const NAME: &str = "the_demo_application_survives_kills_and_a_drain_exclusive";
    if !wanted(NAME) {
        return;
    }
    if !nix::unistd::geteuid().is_root() {
        return testkit::skip(NAME, "needs root and containerd");
    }
    let dir = tempfile::tempdir().unwrap();
    let (scenario, report) = (once_each(dir.path(), "application.yaml", "2s"), dir.path().join("report"));
    let text =
        std::fs::read_to_string(&scenario).unwrap().replace("../examples", &shipped("../examples").to_string_lossy());
    // A drain may move the only Redis, so the limit is not the subject here.
    let drain = "faults:\n- {fault: drain, target: worker, every: recovered, times: 1, for: 2s}";
    let text = text.replace("faults:", drain).replace("limits: {failedRequests: 0}", "");
    std::fs::write(&scenario, text).unwrap();
    let mut command = Command::new(crate::cluster::binary());
    let output = command
        .args(["chaos", "run", "--seed", SEED, "-o", "json", "--report"])
        .args([&report, &scenario])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(result["counts"]["faults"], json!({"crash": 1, "drain": 1, "kill": 2, "kill-pod": 1}));
    assert!(result["probes"][0]["requests"].as_u64() > Some(200), "{result}");
    assert!(result["judged"].as_array().unwrap().contains(&json!("leaks")), "{result}");
    assert!(std::fs::read_to_string(report.join("report.html")).unwrap().contains("leader master-"));
    assert!(std::fs::read_to_string(report.join("junit.xml")).unwrap().contains(r#"failures="0" errors="0""#));
}

#[test]
fn a_hostile_tenant_does_not_disturb_the_demo_application() {
    const NAME: &str = "a_hostile_tenant_does_not_disturb_the_demo_application";
    if !wanted(NAME) {
        return;
    }
    if !nix::unistd::geteuid().is_root() {
        return testkit::skip(NAME, "needs root and containerd");
    }
    let dir = tempfile::tempdir().unwrap();
    let (scenario, report) = (dir.path().join("scenario.yaml"), dir.path().join("report"));
    let shipped_text = std::fs::read_to_string(shipped("hostile-tenant.yaml")).unwrap();
    let sizes = testkit::repetitions("sizes: [1]", "sizes: [1, 10]");
    let examples = shipped("../examples");
    // The shipped scenario is the benchmark for these times. This test checks that the work completes.
    let untimed = shipped_text.replace("boundWithin: 1s, taintedWithin: 5s", "boundWithin: 60s, taintedWithin: 60s");
    assert_ne!(untimed, shipped_text);
    let untimed = untimed.replace("delay: 1s", "delay: 60s");
    std::fs::write(
        &scenario,
        untimed.replace("../examples", &examples.to_string_lossy()).replace("sizes: [1, 10]", sizes),
    )
    .unwrap();
    let mut command = Command::new(crate::cluster::binary());
    let output = command
        .args(["chaos", "run", "--seed", SEED, "-o", "json", "--report"])
        .args([&report, &scenario])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(result["probes"][0]["requests"].as_u64() > Some(200), "{result}");
}
