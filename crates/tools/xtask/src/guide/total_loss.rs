//! Runs the runbook for a total loss on the three hosts of the first project. The switch has the bucket, which is rclone.

use super::blocks;
use super::hosts::Host;
use super::runbooks::section;
use crate::{root, setup};
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::time::Instant;
use testkit::dev::{output, wait};
use testkit::s3::CREDENTIALS;

const PUBLIC_URL: &str = "https://s3.example.com/acme-backups/balsa";
const URL: &str = "http://10.0.0.254:9000/bucket/balsa";
const NEW_ADDRESS: &str = "10.0.0.9";
const START_S3: &str = r#"
    mkdir -p s3/bucket
    rclone serve s3 --config= --addr 10.0.0.254:9000 --auth-key key-id,key-secret s3 &>rclone.log &
    curl -sS --retry 20 --retry-delay 1 --retry-all-errors http://10.0.0.254:9000/
"#;

/// What the operator keeps, and what the backup must contain.
pub(super) struct Saved {
    key: String,
    n_visits: u64,
}

/// Each visit adds a row, and returns their number.
fn visit(switch: &Host, address: &str) -> Result<u64> {
    let page =
        switch.run(&format!("curl -fsS -m 5 --cacert root --connect-to ::{address}: https://shop.example.com/"))?;
    page.split_whitespace().last().and_then(|word| word.parse().ok()).with_context(|| format!("the page is {page:?}"))
}

fn run(host: &Host, key: &str, script: &str) -> Result<String> {
    let mut shell = host.shell("timeout 240 bash -eo pipefail -c \"$BLOCK\" 2>&1");
    output(shell.envs(CREDENTIALS).envs([("BLOCK", script), ("BALSA_RECOVERY_KEY", key)]), "")
}

pub(super) fn back_up(switch: &Host, hosts: &[Host]) -> Result<Saved> {
    switch.run(START_S3)?;
    let key = hosts[0].run("balsa backup key")?;
    run(&hosts[0], &key, &format!("balsa backup setup {URL}"))?;
    let n_visits = visit(switch, "10.0.0.1")?;
    let printed =
        hosts[0].run("cd shop; for command in backup 'restore --yes' volumes backups; do balsa app $command --environment production; done")?;
    ensure!(printed.contains("Restored shop/data") && printed.contains("ago"), "the commands printed:\n{printed}");
    let next = wait("the restored database", || visit(switch, "10.0.0.1").map(Some))?;
    ensure!(next == n_visits + 1, "the backup had {n_visits} rows, and the next visit is number {next}");
    // The verification must replace every layer, or the recovery fails.
    hosts[0].run("balsa backup now")?;
    switch.run(
        "for layer in s3/bucket/balsa/layers/*; do echo damaged | dd of=$layer bs=1 seek=200 conv=notrunc; done",
    )?;
    hosts[0].run("balsa backup verify")?;
    Ok(Saved { key, n_visits: next })
}

pub(super) fn recover(dir: &Path, deb: &Path, switch: &Host, hosts: &mut Vec<Host>, saved: &Saved) -> Result<()> {
    hosts.clear();
    let host = hosts.push_mut(Host::boot(dir, "host-9")?);
    host.connect(switch, NEW_ADDRESS)?;
    host.run(&format!("cp {} .", deb.display()))?;
    let page = std::fs::read_to_string(root().join("docs/operations/runbooks.md"))?.replace(PUBLIC_URL, URL);
    let steps = section(&page, "Recover from a total loss")?;
    let started = Instant::now();
    let mut printed = String::new();
    for block in blocks(steps) {
        printed += &run(host, &saved.key, &block)?;
    }
    let shown = steps.split("```").filter_map(|part| part.strip_prefix("text\n")).flat_map(str::lines);
    if let Some(line) = testkit::missing_line(shown, &printed) {
        bail!("the runbook shows {line:?}, but its blocks printed:\n{printed}");
    }
    // This image would come from Docker Hub.
    let image = setup::base_images()?.join("postgres.tar");
    host.run(&format!("ctr -a /run/balsa/*/containerd.sock -n k8s.io images import {}", image.display()))?;
    let next = wait("the site on the new host", || visit(switch, NEW_ADDRESS).map(Some))?;
    ensure!(next == saved.n_visits + 1, "the backup had {} rows, and the next visit is number {next}", saved.n_visits);
    eprintln!("the site returned {:.1?} after the first command", started.elapsed());
    host.run("balsa backup now; balsa backup verify").map(drop)
}
