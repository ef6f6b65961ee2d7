//! Runs docs/operations/deploying.md block by block, from the .deb, on hosts whose firewalls allow only the guide's port table.
//! The runbooks then run on the same cluster.

mod container;
mod first_project;
mod hosts;
mod rented_server;
mod runbooks;
mod total_loss;

use crate::{binary, package, root};
use anyhow::{Context, Result, ensure};
use hosts::Host;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use testkit::dev::output;

const HOSTS: [(&str, &str); 5] = [
    ("master-1", "10.0.0.1"),
    ("master-2", "10.0.0.2"),
    ("master-3", "10.0.0.3"),
    ("worker-1", "10.0.0.11"),
    ("worker-2", "10.0.0.12"),
];
/// The guide's image, which the test makes from this host's BusyBox.
const IMAGE: &str = "docker.io/library/busybox:1.37";

/// Boots hosts in the state that the guide starts from: connected, with a firewall and a copy of the .deb.
struct Site<'a> {
    guide: &'a str,
    deb: PathBuf,
    switch: &'a Host,
}

impl Site<'_> {
    fn boot(&self, dir: &Path, name: &'static str, address: &str) -> Result<Host> {
        let host = Host::boot(dir, name)?;
        host.connect(self.switch, address)?;
        host.run(&format!("cp {} .", self.deb.display()))?;
        output(&mut host.shell("nft -f -"), &firewall(self.guide, &name[..6]))?;
        Ok(host)
    }
}

/// The shell blocks, without their indentation.
fn blocks(guide: &str) -> Vec<String> {
    let (mut lines, mut blocks) = (guide.lines(), Vec::new());
    while let Some(fence) = lines.find(|line| line.trim() == "```sh") {
        let indent = fence.len() - fence.trim_start().len();
        let body = lines.by_ref().take_while(|line| line.trim() != "```");
        blocks.push(body.map(|line| format!("{}\n", line.get(indent..).unwrap_or_default())).collect());
    }
    blocks
}

/// A ruleset that drops everything except the table's rows for `role`.
fn firewall(guide: &str, role: &str) -> String {
    let rule = |line: &str| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", on, protocols, ports, from, _, ""] = cells[..] else { return None };
        let source = match from {
            "Masters" => "ip saddr 10.0.0.1-10.0.0.3",
            "Workers" => "ip saddr 10.0.0.11-10.0.0.12",
            "Pods (`balsa0`)" => "iifname balsa0",
            _ => "",
        };
        let protocols = protocols.to_lowercase();
        (on.to_lowercase().starts_with(role))
            .then(|| format!("{source} meta l4proto {{ {protocols} }} th dport {{ {ports} }} accept\n"))
    };
    let rules: String = guide.lines().filter_map(rule).collect();
    format!(
        "table inet host {{\nchain input {{ type filter hook input priority 0; policy drop;\niifname lo accept\n\
         ct state established,related accept\n{rules}}}\nchain forward {{ type filter hook forward priority 0; policy drop; }}\n}}\n"
    )
}

/// Whether a block that starts with `# On {on}` runs on `host`.
fn runs_on(on: &str, host: &Host) -> bool {
    match on {
        "every host" => true,
        "every master" => host.name.starts_with("master"),
        names => names.contains(host.name),
    }
}

/// Runs each block on the hosts that it names, and returns the output of the last.
fn follow(guide: &str, hosts: &[Host]) -> Result<String> {
    let (mut variables, mut last) = (BTreeMap::new(), String::new());
    for block in blocks(guide) {
        let on = block
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("# On "))
            .with_context(|| format!("no host in:\n{block}"))?;
        for worker in hosts.iter().filter(|host| host.name.starts_with("worker") && block.contains("kind: Deployment"))
        {
            worker.run(&format!(
                "balsa dev image {IMAGE} /bin/busybox --out image.tar; ctr -a /run/balsa/*/containerd.sock -n k8s.io images import image.tar"
            ))?;
        }
        for host in hosts.iter().filter(|host| runs_on(on, host)) {
            let script = format!("{block}echo \"${{KUBECONFIG:-}}\" >.kubeconfig-path");
            let mut shell = host.shell(&format!("export KUBECONFIG=$(cat .kubeconfig-path 2>/dev/null)\n{script}"));
            last = output(shell.envs(&variables), "").with_context(|| format!("on {}", host.name))?;
            eprintln!("{}: {}", host.name, block.lines().nth(1).unwrap_or_default());
            for (variable, prefix) in [("MASTER_TOKEN", "balsa.master."), ("WORKER_TOKEN", "balsa.worker.")] {
                variables.extend(
                    last.split_whitespace()
                        .find(|word| word.starts_with(prefix))
                        .map(|token| (variable, token.to_string())),
                );
            }
        }
    }
    Ok(last)
}

fn check(dir: &Path, hosts: &mut Vec<Host>, switch: &Host) -> Result<()> {
    let guide = std::fs::read_to_string(root().join("docs/operations/deploying.md"))?;
    let deb = package::build_deb(&binary(), dir)?;
    switch.run("ip link add link0 type bridge; ip link set link0 up")?;
    let site = Site { guide: &guide, deb, switch };
    for (name, address) in HOSTS {
        hosts.push(site.boot(dir, name, address)?);
    }
    let last = follow(&guide, hosts)?;
    ensure!(last.matches("Hello from web-").count() == 3, "the last block printed:\n{last}");
    ensure!(hosts[0].run("kill -0 $(cat /run/balsa-master.pid)").is_err(), "master-1 is still running");
    let verified = hosts[0].run("systemd-analyze verify /usr/lib/systemd/system/balsa-*.service 2>&1")?;
    ensure!(!verified.contains("balsa"), "systemd-analyze reported:\n{verified}");

    let containers = "ctr -a /run/balsa/*/containerd.sock -n k8s.io tasks list | sort";
    let before = hosts[3].run(containers)?;
    hosts[3].run("systemctl restart balsa-worker; curl -fsS --retry 20 --retry-delay 1 --retry-all-errors -H 'Host: web.example' http://10.0.0.11/")?;
    ensure!(before.contains("RUNNING") && hosts[3].run(containers)? == before, "a container was restarted");

    runbooks::check(dir, &site, hosts)
}

#[test]
fn the_deployment_guide_and_runbooks_work_exclusive() {
    on_hosts("the_deployment_guide_and_runbooks_work_exclusive", check);
}

/// Gives `check` a directory and a switch, and removes the hosts that it boots.
fn on_hosts(test: &str, check: fn(&Path, &mut Vec<Host>, &Host) -> Result<()>) {
    if !testkit::wanted(test) {
        return;
    }
    if output(std::process::Command::new("sh").args(["-ec", "command -v containerd; unshare --net true"]), "").is_err()
    {
        return testkit::skip(test, "needs root and containerd");
    }
    let (dir, mut hosts) = (testkit::dev::new_temp_dir("guide").unwrap(), Vec::new());
    let result = Host::boot(&dir, "switch").and_then(|switch| check(&dir, &mut hosts, &switch));
    if let Err(error) = &result {
        eprintln!("{error:#}");
        for host in &hosts {
            eprintln!("== {}\n{}", host.name, host.run("tail -n 15 *.log").unwrap_or_default());
        }
    }
    drop(hosts);
    std::fs::remove_dir_all(&dir).unwrap();
    result.unwrap();
}
