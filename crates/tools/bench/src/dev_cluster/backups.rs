//! `cargo xtask bench backup`: the pause of a pod whose volume is backed up, and the rate beside plain restic.

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::dev::{Dev, output};
use testkit::s3::{CREDENTIALS, Storage};

const ROUNDS: usize = 3;
const PAUSE_MAX_S: f64 = 2.0;
const RATIO_MIN: f64 = 0.8;
const CLEANUP_MAX: Duration = Duration::from_secs(300);
const IMAGE: &str = "registry.local/busybox:1";
/// Writes to the volume ten times a second, and logs the uptime, in which a pause is a gap.
const WRITER: &str = "trap exit TERM; while sleep 0.1; do cat /proc/uptime >> /data/uptimes; done";
/// The name, the number of files, and the size of each.
const SHAPES: [(&str, usize, u64); 2] = [("1 GiB", 8, 128 << 20), ("100,000 files", 100_000, 1 << 10)];

struct Round {
    pause_s: f64,
    own_s: f64,
    restic_s: f64,
    /// From the result until the worker has deleted its copy.
    cleanup_s: f64,
}

/// Returns the volume's directory.
fn start_writer(dev: &Dev, name: &str) -> Result<PathBuf> {
    let metadata = json!({"name": name, "labels": {"app": name}});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
    let container = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", WRITER], "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let pod =
        json!({"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]});
    for (kind, spec) in [("PersistentVolumeClaim", claim), ("Pod", pod)] {
        dev.apply(&json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}).to_string())?;
    }
    dev.wait_for_pods(&format!("app={name}"), 1, |_| true)?;
    let volume = dev.json(&["get", "pvc", name])?["spec"]["volumeName"].take();
    Ok(dev.dir.join("nodes/worker-1/data/persistent").join(volume.as_str().context("the claim has no volume")?))
}

/// Random data, so that neither side can compress it or finds it in its repository.
fn fill(volume: &Path, n_files: usize, bytes: u64) -> Result<()> {
    let random = std::fs::File::open("/dev/urandom")?;
    for n in 0..n_files {
        let directory = volume.join(format!("{}", n / 1_000));
        std::fs::create_dir_all(&directory)?;
        std::io::copy(&mut (&random).take(bytes), &mut std::fs::File::create(directory.join(n.to_string()))?)?;
    }
    nix::unistd::sync();
    Ok(())
}

fn longest_gap_s(volume: &Path) -> Result<f64> {
    let text = std::fs::read_to_string(volume.join("uptimes"))?;
    let uptimes = Vec::from_iter(text.lines().filter_map(|line| line.split(' ').next()?.parse::<f64>().ok()));
    Ok(uptimes.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max))
}

/// Returns how long that took.
fn wait_for_cleanup(volume: &Path) -> Result<f64> {
    let started = Instant::now();
    let store = volume.parent().context("the volume has no directory")?;
    let is_copy = |entry: std::fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"backup-");
    while store.read_dir()?.flatten().any(is_copy) {
        ensure!(started.elapsed() < CLEANUP_MAX, "the worker has not deleted its copy of the volume");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(started.elapsed().as_secs_f64())
}

fn seconds(work: impl FnOnce() -> Result<String>) -> Result<f64> {
    let started = Instant::now();
    work().map(|_| started.elapsed().as_secs_f64())
}

fn measure(dev: &Dev, balsa: &Path) -> Result<Vec<Vec<Round>>> {
    let address = dev.json(&["get", "node", "worker-1"])?["status"]["addresses"][0]["address"].take();
    let network = address.as_str().and_then(|address| address.rsplit_once('.')).context("the node has no address")?.0;
    let storage = Storage::rclone(&format!("{network}.254"))?;
    let mut setup = Command::new(balsa);
    setup.args(["backup", "setup", &format!("{}/balsa", storage.url), "--dir"]).arg(&dev.dir);
    output(setup.envs(CREDENTIALS).env("BALSA_RECOVERY_KEY", dev.run(&["backup", "key"])?), "")?;
    let restic = || {
        let mut command = Command::new("restic");
        command.envs(CREDENTIALS).env("RESTIC_PASSWORD", "p");
        command.args(["--no-cache", "-r", &format!("s3:{}/plain", storage.url)]);
        command
    };
    output(restic().arg("init"), "")?;
    dev.run(&["dev", "image", IMAGE, "/bin/busybox"])?;
    let mut all = Vec::new();
    for (position, (shape, n_files, bytes)) in SHAPES.into_iter().enumerate() {
        let name = format!("data-{position}");
        let volume = start_writer(dev, &name)?;
        dev.run(&["volume", "backup", &name])?;
        let round = |_| {
            fill(&volume, n_files, bytes)?;
            let restic_s = seconds(|| output(restic().arg("backup").arg(&volume), ""))?;
            nix::unistd::sync();
            std::fs::write(volume.join("uptimes"), "")?;
            let own_s = seconds(|| dev.run(&["volume", "backup", &name]))?;
            let pause_s = longest_gap_s(&volume)?;
            let cleanup_s = wait_for_cleanup(&volume)?;
            eprintln!("{shape}: pause {pause_s:.2} s, backup {own_s:.1} s, plain restic {restic_s:.1} s");
            Ok(Round { pause_s, own_s, restic_s, cleanup_s })
        };
        all.push((0..ROUNDS).map(round).collect::<Result<_>>()?);
    }
    Ok(all)
}

pub(crate) fn bench(balsa: &Path) -> Result<()> {
    let measured =
        Dev::temporary_with(balsa, "backup", &["--masters", "1", "--workers", "1"], |dev| measure(dev, balsa))?;
    let mut is_missed = false;
    for ((shape, ..), rounds) in SHAPES.into_iter().zip(measured) {
        let median = |figure: fn(&Round) -> f64| {
            let mut all = Vec::from_iter(rounds.iter().map(figure));
            all.sort_by(f64::total_cmp);
            all[ROUNDS / 2]
        };
        let pause_s = median(|one| one.pause_s);
        let own_s = median(|one| one.own_s);
        let restic_s = median(|one| one.restic_s);
        let ratio = restic_s / own_s;
        println!("{shape:14} pause {pause_s:.2} s (target: at most {PAUSE_MAX_S})");
        println!(
            "{shape:14} {own_s:.1} s, plain restic {restic_s:.1} s, ratio {ratio:.2} (target: at least {RATIO_MIN})"
        );
        println!("{shape:14} the copy is deleted {:.1} s after the result", median(|one| one.cleanup_s));
        is_missed |= pause_s > PAUSE_MAX_S || ratio < RATIO_MIN;
    }
    if is_missed {
        bail!("a target is missed");
    }
    Ok(())
}
