//! The kernel's WireGuard against the userspace back end, in a development cluster inside the guest.

use super::{Lab, wait};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

fn balsa(lab: &Lab, arguments: &str) -> Result<String> {
    lab.machine.run(&format!("balsa {arguments} --dir /root/inner"))
}

fn on_worker(lab: &Lab, n: u8, script: &str) -> Result<String> {
    lab.machine.run(&format!("nsenter --net=$(echo /run/netns/*-worker-{n}) sh -ec \"{script}\""))
}

/// Waits until both workers use a path whose description starts with `via`.
fn wait_for_path(lab: &Lab, backends: [&str; 2], via: &str) -> Result<()> {
    wait(&format!("a path via {via}"), || {
        let status: Value = serde_json::from_str(&balsa(lab, "network status -o json")?)?;
        for (i, backend) in backends.into_iter().enumerate() {
            let (node, path) = (&status["nodes"][i], &status["nodes"][i]["peers"][0]);
            let has_path = path["via"].as_str().is_some_and(|text| text.starts_with(via));
            ensure!(node["backend"] == backend && has_path && path["handshakeAgeSeconds"].is_u64(), "{status}");
        }
        Ok(Some(()))
    })
}

/// Sends full packets both ways, once the workers use such a path.
fn exchange(lab: &Lab, backends: [&str; 2], via: &str) -> Result<()> {
    wait_for_path(lab, backends, via)?;
    for (from, to) in [(1, 2), (2, 1)] {
        let node = wait("the Node", || balsa(lab, &format!("get node worker-{to} -o json")).map(Some))?;
        let node: Value = serde_json::from_str(&node)?;
        for subnet in node["spec"]["podCIDRs"].as_array().context("the Node has no subnets")? {
            let (address, _) = subnet.as_str().and_then(|text| text.split_once('/')).context("a malformed subnet")?;
            on_worker(
                lab,
                from,
                &format!("ip route get {address} | grep balsa-wg; busybox ping -c 2 -s 1372 {address}"),
            )?;
        }
    }
    eprintln!("exchanged packets via {via}");
    Ok(())
}

/// Runs `work` while worker-2 drops the tunnel's datagrams in an nftables family.
fn while_blocked(lab: &Lab, family: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    // Relayed packets reach the kernel's WireGuard at the same port, through loopback.
    let chain = "chain input { type filter hook input priority 0; iifname eth0 udp dport 51871 drop; }";
    on_worker(lab, 2, &format!("nft 'table {family} blocked {{ {chain}; }}'"))?;
    work()?;
    on_worker(lab, 2, &format!("nft delete table {family} blocked")).map(drop)
}

fn tunnel_address(lab: &Lab, n: u8) -> Result<String> {
    let node: Value = serde_json::from_str(&balsa(lab, &format!("get node worker-{n} -o json"))?)?;
    let subnet = node["spec"]["podCIDR"].as_str().and_then(|text| text.split_once('/'));
    Ok(subnet.context("the Node has no subnet")?.0.into())
}

/// worker-2 loses its device twice, and its clock is an hour earlier the second time. Only worker-2 has traffic.
fn set_clock_back(lab: &Lab) -> Result<()> {
    let address = tunnel_address(lab, 1)?;
    for step in ["+1 hour", "-1 hour"] {
        lab.machine.run(&format!("date -s '{step}'"))?;
        on_worker(lab, 2, "ip link delete balsa-wg")?;
        wait("the new device", || on_worker(lab, 2, &format!("ip route get {address} | grep balsa-wg")).map(Some))?;
        // WireGuard itself would need the end of the old session, after 180 s.
        on_worker(lab, 2, &format!("busybox ping -w 40 {address} | grep -m 1 'bytes from'"))?;
    }
    Ok(())
}

/// Drops the four types of WireGuard messages, and passes the probes. The direct path is tried at the start, and again after
/// 15 and 30 s. Each attempt loses packets for about 4 s, so a minute of traffic is judged.
fn drop_wireguard(lab: &Lab) -> Result<()> {
    let address = tunnel_address(lab, 2)?;
    let rule = "iifname eth0 udp dport 51871 @th,64,32 { 0x01000000, 0x02000000, 0x03000000, 0x04000000 } drop";
    on_worker(
        lab,
        2,
        &format!("nft 'table inet signature {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}'"),
    )?;
    let printed = on_worker(lab, 1, &format!("busybox ping -c 60 -s 1372 {address} || true"))?;
    let lost = Vec::from_iter((0..60).filter(|n| !printed.contains(&format!(" seq={n} "))));
    eprintln!("of 60 pings behind the firewall, these were lost: {lost:?}");
    ensure!(lost.len() <= 20, "{}", balsa(lab, "network status -o json")?);
    wait_for_path(lab, ["kernel"; 2], "master-1")
}

fn mixed_on_one_link(lab: &Lab) -> Result<String> {
    let backends = ["kernel", "userspace"];
    let up = "dev up --masters 1 --workers 2 --ip-family dual --profile slow-disk";
    wait("the inner cluster", || balsa(lab, up).map(Some))?;
    // A worker keeps the kind of device that it finds.
    balsa(lab, "dev kill worker-2")?;
    wait("encryption", || balsa(lab, "network encryption on").map(Some))?;
    on_worker(lab, 2, "ip tuntap add balsa-wg mode tun")?;
    lab.machine.run("rm /root/inner/nodes/worker-2/data/feed")?;
    wait("worker-2", || balsa(lab, up).map(Some))?;
    for (family, via) in [("ip6", "10.128."), ("inet", "master-1"), ("ip", "[fd00:")] {
        while_blocked(lab, family, || exchange(lab, backends, via))?;
    }
    balsa(lab, "network rotate-keys")?;
    exchange(lab, backends, "")?;
    set_clock_back(lab)?;
    drop_wireguard(lab)?;
    Ok("IPv4 and IPv6 passed both ways: directly in each family, through a relay, with new keys, after a clock was set \
        back, and around a firewall that drops WireGuard"
        .into())
}

fn kernels_behind_nat(lab: &Lab) -> Result<String> {
    let backends = ["kernel"; 2];
    let up = "dev up --masters 1 --workers 2 --nat keep-ports --profile slow-disk";
    wait("the inner cluster", || balsa(lab, up).map(Some))?;
    while_blocked(lab, "inet", || exchange(lab, backends, "master-1"))?;
    exchange(lab, backends, "10.128.")?;
    Ok("packets passed both ways: through a relay, and then directly through two NATs".into())
}

fn with_inner_cluster(lab: &Lab, check: fn(&Lab) -> Result<String>) -> Result<String> {
    let logs = || lab.machine.run("tail -n 20 /root/inner/nodes/worker-*/log").unwrap_or_default();
    // The emulated CPUs cannot serve the guest's own worker beside a whole cluster.
    lab.machine.run("systemctl stop balsa-worker")?;
    let result = check(lab).with_context(logs);
    let removed = balsa(lab, "dev down");
    let seen = result?;
    removed?;
    lab.machine.run("systemctl start balsa-worker")?;
    lab.until_node_is_ready()?;
    Ok(seen)
}

pub(super) fn the_back_ends_exchange_traffic(lab: &Lab) -> Result<String> {
    with_inner_cluster(lab, mixed_on_one_link)
}

pub(super) fn the_kernels_back_end_works_behind_nat(lab: &Lab) -> Result<String> {
    with_inner_cluster(lab, kernels_behind_nat)
}
