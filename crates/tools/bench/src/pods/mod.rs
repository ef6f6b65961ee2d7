//! `bench pods`: how fast one node starts and removes real pods, beside a kubelet.

mod kubelet;
mod measure;
mod worker;

use crate::kubernetes::Programs;
use crate::process::Folder;
use crate::{At, show};
use anyhow::{Result, bail};
use objects::json;
use reference::node::IMAGE;
use reference::process::output;
use std::path::PathBuf;

/// Each figure with its unit, and the least that Kubernetes' figure divided by Balsa's may be.
const ROWS: [(&str, &str, Option<f64>); 4] = [
    ("One pod, request to Ready", "ms", None),
    ("All pods at once", "s", Some(3.0)),
    ("Removing them", "s", Some(3.0)),
    ("Memory per pod", "MiB", Some(2.0)),
];
/// The start of one pod may take this many times the floor.
const FLOOR_MULTIPLE_MAX: f64 = 2.0;
const FROM_ZERO_MAX_MS: f64 = 500.0;

/// Start and remove pods on one worker, and on a kubelet with the same containerd. Needs root, and an idle machine.
/// Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    peer: Programs,
    /// Number of pods that are created at once.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pods: u16,
    /// Measure only the kubelet, with its files in this directory. The process must be in namespaces of its own.
    #[arg(long, hide = true)]
    inside: Option<PathBuf>,
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    if let Some(dir) = &options.inside {
        return kubelet::measure_inside(options, dir).await;
    }
    let root = Folder::create(options.at.dir.join(format!("bench-pods-{}", std::process::id())))?;
    let worker::Results { figures, floor: (runtime, floor_ms), from_zero_ms } =
        worker::measure(options, &root.0).await?;
    let peer = options.peer.kubernetes.is_some().then(|| kubelet::measure(&root.0)).transpose()?;
    let mut lines = vec![format!(
        "{:<28}{:>13}{:>13}{:>7}{:>8}",
        format!("{} pods", options.pods),
        "Balsa",
        "Kubernetes",
        "Ratio",
        "Target"
    )];
    let mut missed = Vec::from_iter((from_zero_ms >= FROM_ZERO_MAX_MS).then_some("From zero"));
    if figures[0] > FLOOR_MULTIPLE_MAX * floor_ms {
        missed.push(ROWS[0].0);
    }
    for (i, (name, unit, target)) in ROWS.into_iter().enumerate() {
        let shown = target.map(|target| target.to_string()).unwrap_or_default();
        let theirs = peer.map(|peer| format!("{:>9.1} {unit:<3}{:>7.1}{shown:>8}", peer[i], peer[i] / figures[i]));
        lines.push(format!("{name:<28}{:>9.1} {unit:<3}{}", figures[i], theirs.unwrap_or_default()));
        missed.extend(peer.zip(target).is_some_and(|(peer, target)| peer[i] < target * figures[i]).then_some(name));
    }
    lines.push(format!("Floor: {runtime} runs the same bundle in {floor_ms:.1} ms (target for one pod: {FLOOR_MULTIPLE_MAX} times that)"));
    lines
        .push(format!("From zero replicas to the first response: {from_zero_ms:.0} ms (target {FROM_ZERO_MAX_MS} ms)"));
    let names = ROWS.map(|(name, unit, _)| format!("{name}, {unit}"));
    let as_json = || json!({"rows": names, "balsa": figures, "kubernetes": peer, "floorMs": floor_ms, "fromZeroMs": from_zero_ms});
    show(&options.at, || lines.join("\n") + "\n", as_json)?;
    if !missed.is_empty() {
        bail!("targets missed: {}", missed.join("; "));
    }
    Ok(())
}
