//! `cargo xtask bench idle`: what a cluster without pods takes, and how long it is until it stands.

use anyhow::{Context, Result, bail};
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::dev::Dev;

/// The targets of the design: megabytes of an idle master and worker, seconds of `dev up`.
const TARGETS: [(&str, f64); 3] = [("master RSS, MB", 70.0), ("worker RSS, MB", 50.0), ("dev up, s", 5.0)];
/// How long the cluster is left alone before it is measured.
const SETTLE: Duration = Duration::from_secs(15);
const N_PODS: usize = 100;
const CORE_PERCENT_MAX: f64 = 2.0;
const CPU_WINDOW: Duration = Duration::from_secs(60);

pub(crate) fn bench(balsa: &Path) -> Result<()> {
    let measured = measure(balsa)?;
    println!("3 masters and 3 workers, no pods, release build; containerd's own memory is not counted");
    println!("{:<16} {:>9} {:>8}", "", "measured", "target");
    for ((what, target), value) in TARGETS.iter().zip(measured) {
        println!("{what:<16} {value:>9.1} {target:>8.0}");
    }
    let percent = Dev::temporary(balsa, "idle-pods", monitoring_cost)?;
    println!(
        "a worker with {N_PODS} pods uses {percent:.2} % of a core, monitoring included (target: under {CORE_PERCENT_MAX} %)"
    );
    let mut missed = missed(measured);
    missed.extend((percent >= CORE_PERCENT_MAX).then(|| format!("CPU with {N_PODS} pods: {percent:.2} %")));
    match missed.as_slice() {
        [] => Ok(()),
        missed => bail!("targets missed: {}", missed.join("; ")),
    }
}

/// The CPU time of a worker whose pods are idle, as a percentage of one core. Measuring usage is only a part of it.
fn monitoring_cost(dev: &Dev) -> Result<f64> {
    dev.run(&["dev", "image", "registry.local/busybox:1", "/bin/busybox"])?;
    let container = json!({"name": "c", "image": "registry.local/busybox:1", "command": ["sleep", "99999"]});
    let pod = json!({"metadata": {"labels": {"app": "idle"}}, "spec": {"nodeName": "worker-1", "terminationGracePeriodSeconds": 0, "containers": [container]}});
    // In steps, so that each one fits into the time limit of a wait.
    for replicas in (20..=N_PODS).step_by(20) {
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": "idle"}}, "template": pod});
        dev.apply(
            &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "idle"}, "spec": spec})
                .to_string(),
        )?;
        dev.wait_for_pods("app=idle", replicas, |_| true)?;
    }
    std::thread::sleep(SETTLE);
    let pid = std::fs::read_to_string(dev.dir.join("nodes/worker-1/pid"))?;
    // proc_pid_stat(5): user and system time, in hundredths of a second.
    let ticks = || -> Result<f64> {
        let stat = std::fs::read_to_string(format!(
            "/proc/{}/stat",
            pid.split_whitespace().next().context("an empty pid file")?
        ))?;
        stat.rsplit_once(") ")
            .context("a malformed stat file")?
            .1
            .split(' ')
            .skip(11)
            .take(2)
            .map(|field| Ok(field.parse::<f64>()?))
            .sum()
    };
    let before = ticks()?;
    std::thread::sleep(CPU_WINDOW);
    Ok((ticks()? - before) / CPU_WINDOW.as_secs_f64())
}

fn missed(measured: [f64; 3]) -> Vec<String> {
    let over = TARGETS.iter().zip(measured).filter(|((_, target), value)| value > target);
    over.map(|((what, target), value)| format!("{what}: {value:.1}, at most {target:.0}")).collect()
}

/// Memory of the largest master and of the largest worker, in MiB, and the seconds of `dev up`.
pub(crate) fn measure(balsa: &Path) -> Result<[f64; 3]> {
    let dir = testkit::dev::new_temp_dir("idle")?;
    eprintln!("if this is interrupted: {} dev down --dir {}", balsa.display(), dir.display());
    let measured = measure_in(balsa, &dir);
    let down = dev(balsa, "down", &dir).with_context(|| format!("remove {} by hand", dir.display()));
    match (measured, down) {
        (Ok(measured), Ok(())) => Ok(measured),
        (Err(error), Ok(())) | (Ok(_), Err(error)) => Err(error),
        (Err(error), Err(after)) => bail!("{error:#}; and then: {after:#}"),
    }
}

fn dev(balsa: &Path, verb: &str, dir: &Path) -> Result<()> {
    testkit::dev::output(&mut testkit::balsa(balsa, dir, &["dev", verb]), "").map(drop)
}

fn measure_in(balsa: &Path, dir: &Path) -> Result<[f64; 3]> {
    let started = Instant::now();
    dev(balsa, "up", dir)?;
    let seconds = started.elapsed().as_secs_f64();
    std::thread::sleep(SETTLE);
    Ok([largest(dir, "master")?, largest(dir, "worker")?, seconds])
}

/// The resident memory of the largest of the three members with this role, in MiB. A worker includes its helper processes.
pub(crate) fn largest(dir: &Path, role: &str) -> Result<f64> {
    let mut most: f64 = 0.0;
    for i in 1..=3 {
        let pid = std::fs::read_to_string(dir.join(format!("nodes/{role}-{i}/pid")))?;
        let pid = pid.split_whitespace().next().context("an empty pid file")?;
        let mut kib = memory_kib(pid, "VmRSS:")?;
        // These run the same binary as their worker, so their file pages are counted already.
        for child in [child_process(pid, "edge")?, child_process(pid, "tunnel")?].into_iter().flatten() {
            kib += memory_kib(&child, "RssAnon:")?;
        }
        most = most.max(kib / 1024.0);
    }
    Ok(most)
}

fn memory_kib(pid: &str, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).with_context(|| format!("no {field}"))?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// The ID of a member's child that runs a subcommand. A master has none.
fn child_process(member: &str, subcommand: &str) -> Result<Option<String>> {
    for thread in std::fs::read_dir(format!("/proc/{member}/task"))? {
        let children = std::fs::read_to_string(thread?.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace() {
            if std::fs::read(format!("/proc/{child}/cmdline"))
                .is_ok_and(|line| line.starts_with(format!("balsa\0{subcommand}\0").as_bytes()))
            {
                return Ok(Some(child.into()));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missed_is_named() {
        assert!(missed([70.0, 50.0, 5.0]).is_empty());
        assert_eq!(missed([43.0, 50.1, 5.4]), ["worker RSS, MB: 50.1, at most 50", "dev up, s: 5.4, at most 5"]);
    }
}
