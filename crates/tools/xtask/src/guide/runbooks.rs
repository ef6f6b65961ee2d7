//! Runs the restore and lost-quorum runbooks of docs/operations/runbooks.md on the deployment guide's cluster.
//!
//! As in the page's examples, master-2 is restored or survives, master-1 keeps its configuration, and master-3 is a new host.

use super::hosts::Host;
use super::{HOSTS, Site, blocks, follow};
use crate::root;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::time::Instant;
use testkit::dev::wait;

/// Positions in `HOSTS`.
const MASTER_1: usize = 0;
const MASTER_2: usize = 1;
const MASTER_3: usize = 2;
/// Uses the VIP and a kubeconfig from before the backup, both of which must keep working.
const KUBECTL: &str = "kubectl --kubeconfig original.kubeconfig --server https://10.0.0.100:6443 --request-timeout 10s";
const RECOVER: &str = "balsa recover --config /etc/balsa/master.yaml";

/// Expects the hosts as the deployment guide leaves them, with master-1 stopped.
pub(super) fn check(dir: &Path, site: &Site, hosts: &mut [Host]) -> Result<()> {
    let page = std::fs::read_to_string(root().join("docs/operations/runbooks.md"))?;
    let started = Instant::now();
    hosts[MASTER_1].run("systemctl start balsa-master")?;
    hosts[MASTER_2].run("cp admin.kubeconfig original.kubeconfig")?;
    wait_for_three_voters(hosts)?;
    restore(&page, &dir.join("restore"), site, hosts).context("restoring a backup")?;
    recover(&page, &dir.join("recover"), site, hosts).context("recovering from quorum loss")?;
    eprintln!("the runbooks took {} s", started.elapsed().as_secs());
    Ok(())
}

fn restore(page: &str, dir: &Path, site: &Site, hosts: &mut [Host]) -> Result<()> {
    kubectl(hosts, "create configmap before-backup")?;
    follow(section(page, "Back up the cluster")?, hosts)?;
    kubectl(hosts, "create configmap after-backup")?;

    follow(section(page, "Restore a backup")?, hosts)?;
    replace_master_3(dir, site, hosts)?;
    follow(section(page, "Join the masters again")?, hosts)?;

    wait_for_three_voters(hosts)?;
    ensure!(has_config_map(hosts, "before-backup")?, "an object from before the backup is missing");
    ensure!(!has_config_map(hosts, "after-backup")?, "an object from after the backup exists");
    scale_and_request(hosts, 3)
}

fn recover(page: &str, dir: &Path, site: &Site, hosts: &mut [Host]) -> Result<()> {
    kubectl(hosts, "create configmap before-loss")?;
    // Recovery keeps only the writes that reached the survivor.
    kubectl(hosts, "--server https://10.0.0.2:6443 get configmap before-loss")?;
    hosts[MASTER_1].run("kill -KILL $(cat /run/balsa-master.pid); rm -r /var/lib/balsa/*")?;
    replace_master_3(dir, site, hosts)?;
    let write = kubectl(hosts, "--server https://10.0.0.2:6443 create configmap without-quorum");
    ensure!(write.is_err(), "a write succeeded without a quorum");

    // The test has no terminal on which to confirm.
    let steps = section(page, "Recover from quorum loss")?.replace(RECOVER, &format!("{RECOVER} --yes"));
    follow(&steps, hosts)?;
    follow(section(page, "Join the masters again")?, hosts)?;

    wait_for_three_voters(hosts)?;
    ensure!(has_config_map(hosts, "before-loss")?, "an object that the survivor had is missing");
    scale_and_request(hosts, 4)
}

/// The text below a second-level heading, which must contain a shell block.
pub(super) fn section<'a>(page: &'a str, heading: &str) -> Result<&'a str> {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).with_context(|| format!("no heading {heading:?}"))?;
    let text = rest.split_once("\n## ").map_or(rest, |(text, _)| text);
    ensure!(!blocks(text).is_empty(), "{heading:?} has no shell block");
    Ok(text)
}

/// Destroys master-3, and boots a host without Balsa at its address. The new host's files go into `dir`.
fn replace_master_3(dir: &Path, site: &Site, hosts: &mut [Host]) -> Result<()> {
    let (name, address) = HOSTS[MASTER_3];
    std::fs::create_dir(dir)?;
    hosts[MASTER_3].disconnect(site.switch)?;
    hosts[MASTER_3] = site.boot(dir, name, address)?;
    Ok(())
}

fn kubectl(hosts: &[Host], arguments: &str) -> Result<String> {
    hosts[MASTER_2].run(&format!("{KUBECTL} {arguments}"))
}

fn has_config_map(hosts: &[Host], name: &str) -> Result<bool> {
    let found = kubectl(hosts, &format!("get configmap {name} --ignore-not-found -o name"))?;
    Ok(!found.is_empty())
}

fn wait_for_three_voters(hosts: &[Host]) -> Result<()> {
    wait("three reachable voters", || {
        let listed = hosts[MASTER_2].run("balsa members list --kubeconfig admin.kubeconfig -o json")?;
        let members: Vec<Value> = serde_json::from_str(&listed)?;
        let is_reachable_voter = |member: &Value| member["voter"] == true && member["answers"] == true;
        ensure!(members.len() == 3 && members.iter().all(is_reachable_voter), "the members are {listed}");
        Ok(Some(()))
    })
}

/// Adds a pod, and waits until each worker's ingress proxy has reached every pod. Old pods serve without any master,
/// so only a new pod shows that the controllers and both workers follow the new epoch.
fn scale_and_request(hosts: &[Host], replicas: usize) -> Result<()> {
    kubectl(hosts, &format!("scale deployment web --replicas {replicas}"))?;
    for (name, address) in HOSTS.iter().filter(|(name, _)| name.starts_with("worker")) {
        let script = format!(
            "for request in $(seq 12); do curl -fsS -m 5 -H 'Host: web.example' http://{address}/; done | sort -u"
        );
        wait(&format!("{replicas} pods to respond through {name}"), || {
            let responses = hosts[MASTER_2].run(&script)?;
            ensure!(responses.matches("Hello from web-").count() == replicas, "the responses are:\n{responses}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}
