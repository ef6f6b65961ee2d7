//! One TCP stream between pods on two workers: plain, through wireguard-go, encrypted, and relayed.

use super::traffic::serve;
use super::{Lab, Row, Running, SETTLE, Target, median};
use anyhow::{Context, Result};
use serde_json::Value;
use std::process::Command;
use testkit::dev::{output, wait};

const ROUNDS: usize = 3;
const PATHS: [&str; 4] = ["plain", "wireguard-go", "encrypted", "relayed"];
const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
const GROWTH_MB_MAX: f64 = 10.0;

#[derive(Clone, Copy)]
struct Sample {
    megabits: f64,
    round_trip_ms: f64,
    /// Of the whole machine, so of both ends and the relay.
    cpu_seconds_per_gb: f64,
}

fn shell(lab: &Lab, worker: &str, script: &str) -> Result<String> {
    output(lab.inside(worker, "sh").args(["-ec", script]), "")
}

fn busy_seconds() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/stat")?;
    let ticks = Vec::from_iter(text.split_whitespace().skip(1).map_while(|word| word.parse::<f64>().ok()));
    let [user, nice, system, _idle, _waiting, irq, softirq] = ticks.first_chunk().context("/proc/stat is too short")?;
    Ok((user + nice + system + irq + softirq) / 100.0)
}

fn sample(lab: &Lab, sink: &str) -> Result<Sample> {
    let pings = shell(lab, WORKERS[1], &format!("busybox ping -c 50 -i 0.02 {sink}"))?;
    let times = Vec::from_iter(pings.split("time=").filter_map(|rest| rest.split(' ').next()?.parse().ok()));
    let before = busy_seconds()?;
    let report = lab.dev.run(&["exec", "tunnel-source", "--", "iperf3", "--json", "--time", "3", "--client", sink])?;
    let (busy, total) =
        (busy_seconds()? - before, serde_json::from_str::<Value>(&report)?["end"]["sum_received"].take());
    let (bits, bytes) = total["bits_per_second"].as_f64().zip(total["bytes"].as_f64()).context(report)?;
    Ok(Sample { megabits: bits / 1e6, round_trip_ms: median(times), cpu_seconds_per_gb: busy / (bytes / 1e9) })
}

/// Routes the two pods through wireguard-go, with its defaults, until the processes are dropped.
fn start_peer(lab: &Lab, pods: &[String; 2]) -> Result<Vec<Running>> {
    let keys = [output(Command::new("wg").arg("genkey"), "")?, output(Command::new("wg").arg("genkey"), "")?];
    let mut processes = Vec::new();
    for (own, other) in [(0, 1), (1, 0)] {
        let (worker, device) = (WORKERS[own], format!("wg{own}-{}", lab.tag));
        let mut command = lab.inside(worker, "wireguard-go");
        processes.push(Running::start(command.args(["--foreground", &device]), &lab.file(&format!("{device}.log")))?);
        let (public, address) =
            (output(Command::new("wg").arg("pubkey"), &keys[other])?, lab.address(21 + other as u8));
        let config = format!(
            "[Interface]\nListenPort=51820\nPrivateKey={}[Peer]\nPublicKey={public}Endpoint={address}:51820\nAllowedIPs=0.0.0.0/0\n",
            keys[own]
        );
        wait("wireguard-go", || {
            output(lab.inside(worker, "wg").args(["setconf", &device, "/dev/stdin"]), &config).map(Some)
        })?;
        // The node's own pings must return through the tunnel too.
        let addresses = format!("198.18.0.{} peer 198.18.0.{}", own + 1, other + 1);
        shell(
            lab,
            worker,
            &format!(
                "ip link set {device} up; ip address add {addresses} dev {device}; ip route add {} dev {device}",
                pods[other]
            ),
        )?;
    }
    Ok(processes)
}

fn wait_for_paths(lab: &Lab, kind: &str) -> Result<()> {
    wait(&format!("a {kind} path"), || {
        let status = lab.dev.json(&["network", "status"])?;
        Ok([0, 1].iter().all(|i| status["nodes"][i]["peers"][0]["path"] == kind).then_some(()))
    })
}

/// In the order of `PATHS`.
fn round(lab: &Lab, pods: &[String; 2]) -> Result<[Sample; 4]> {
    let plain = sample(lab, &pods[0])?;
    let peer = start_peer(lab, pods).and_then(|_running| sample(lab, &pods[0]))?;
    lab.dev.run(&["network", "encryption", "on"])?;
    wait_for_paths(lab, "direct")?;
    let direct = sample(lab, &pods[0])?;
    let chain = "chain input { type filter hook input priority 0; iifname eth0 udp dport 51871 drop; }";
    shell(lab, WORKERS[0], &format!("nft 'table inet blocked {{ {chain}; }}'"))?;
    wait_for_paths(lab, "relayed")?;
    let relayed = sample(lab, &pods[0])?;
    shell(lab, WORKERS[0], "nft delete table inet blocked")?;
    lab.dev.run(&["network", "encryption", "off"])?;
    Ok([plain, peer, direct, relayed])
}

fn growth_mb(lab: &Lab) -> Result<f64> {
    let settled = || {
        std::thread::sleep(SETTLE);
        crate::dev_cluster::idle::largest(&lab.dev.dir, "worker")
    };
    let before = settled()?;
    lab.dev.run(&["network", "encryption", "on"])?;
    wait_for_paths(lab, "direct")?;
    let after = settled()?;
    lab.dev.run(&["network", "encryption", "off"])?;
    Ok(after - before)
}

pub(super) fn measure(lab: &Lab) -> Result<Vec<Row>> {
    let growth = growth_mb(lab)?;
    let [sink, _] = serve(lab, ("tunnel-sink", WORKERS[0]), "/usr/bin/iperf3", "exec iperf3 --server", 5201)?;
    let [source, _] = serve(lab, ("tunnel-source", WORKERS[1]), "/usr/bin/iperf3", "exec sleep 3600", 5201)?;
    let pods = [sink, source];
    let rounds = (0..ROUNDS).map(|_| round(lab, &pods)).collect::<Result<Vec<_>>>()?;
    println!("{:<14} {:>10} {:>16} {:>14}", "path", "Mbit/s", "round trip, ms", "CPU s per GB");
    let [_, peer, direct, relayed] = std::array::from_fn(|i| {
        let of = |field: fn(Sample) -> f64| median(rounds.iter().map(|round| field(round[i])).collect());
        let (megabits, round_trip, cpu) =
            (of(|one| one.megabits), of(|one| one.round_trip_ms), of(|one| one.cpu_seconds_per_gb));
        println!("{:<14} {megabits:>10.0} {round_trip:>16.2} {cpu:>14.1}", PATHS[i]);
        megabits
    });
    Ok(vec![
        Row { what: "encrypted, Mbit/s", balsa: direct, peer: ("wireguard-go", peer), target: Target::AtLeast(1.5) },
        Row { what: "relayed, Mbit/s", balsa: relayed, peer: ("direct", direct), target: Target::AtLeast(0.5) },
        Row {
            what: "encrypted idle worker, more MB",
            balsa: growth,
            peer: ("limit", GROWTH_MB_MAX),
            target: Target::AtMost(1.0),
        },
    ])
}
