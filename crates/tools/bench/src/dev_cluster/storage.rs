//! `cargo xtask bench storage`: writes to a `sized` volume, beside a `local` volume on the same disk.

use anyhow::{Result, bail};
use serde_json::json;
use std::path::Path;
use std::time::Instant;
use testkit::dev::Dev;

const CLASSES: [&str; 2] = ["sized", "local"];
const ROUNDS: usize = 5;
const RATIO_MIN: f64 = 0.8;
const IMAGE: &str = "registry.local/dd:1";
/// What is measured, how many of its unit one round writes, and the operands of dd.
const LOADS: [(&str, f64, &str); 2] = [
    ("sequential, MiB/s", 512.0, "bs=1M count=512 conv=fsync"),
    ("synced 8 KiB writes/s", 3_000.0, "bs=8k count=3000 conv=notrunc oflag=dsync"),
];

fn start(dev: &Dev) -> Result<()> {
    dev.run(&["dev", "image", IMAGE, "/bin/busybox", "--add", "/usr/bin/dd"])?;
    for class in CLASSES {
        let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
        dev.apply(
            &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": class}, "spec": spec})
                .to_string(),
        )?;
    }
    let mounts = CLASSES.map(|class| json!({"name": class, "mountPath": format!("/{class}")}));
    let volumes = CLASSES.map(|class| json!({"name": class, "persistentVolumeClaim": {"claimName": class}}));
    let container = json!({"name": "dd", "image": IMAGE, "command": ["sleep", "9999"], "volumeMounts": mounts});
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes});
    dev.apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "dd", "labels": {"app": "dd"}}, "spec": spec})
            .to_string(),
    )?;
    dev.wait_for_pods("app=dd", 1, |_| true).map(drop)
}

/// The median rates of the classes, measured in turn. The synced writes overwrite the file, as those to a database's log do.
fn rates(dev: &Dev, amount: f64, operands: &str) -> Result<[f64; 2]> {
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (class, own) in CLASSES.iter().zip(&mut rates) {
            let (script, started) =
                (format!("/usr/bin/dd if=/dev/zero of=/{class}/file status=none {operands}"), Instant::now());
            dev.run(&["exec", "dd", "--", "sh", "-c", &script])?;
            own.push(amount / started.elapsed().as_secs_f64());
        }
    }
    eprintln!("rounds of {CLASSES:?}: {rates:.0?}");
    Ok(rates.map(|mut own| {
        own.sort_by(f64::total_cmp);
        own[ROUNDS / 2]
    }))
}

pub(crate) fn bench(balsa: &Path) -> Result<()> {
    let results = Dev::temporary(balsa, "storage", |dev| {
        start(dev)?;
        LOADS.iter().map(|(_, amount, operands)| rates(dev, *amount, operands)).collect::<Result<Vec<_>>>()
    })?;
    println!("{:<24} {:>10} {:>10} {:>6}  target: at least {RATIO_MIN}", "", "sized", "directory", "ratio");
    let mut missed = Vec::new();
    for ((what, ..), [sized, local]) in LOADS.iter().zip(results) {
        println!("{what:<24} {sized:>10.0} {local:>10.0} {:>6.2}", sized / local);
        if sized / local < RATIO_MIN {
            missed.push(*what);
        }
    }
    if !missed.is_empty() {
        bail!("targets missed: {}", missed.join("; "));
    }
    Ok(())
}
