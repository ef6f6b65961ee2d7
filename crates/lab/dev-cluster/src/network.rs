//! The links of a development cluster: a namespace for each member, all plugged into one bridge, and
//! this machine on the same link. Nothing of this machine's own network is changed.

use super::topology::{Topology, cut_rules};
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Whether members can be hosts of their own here; an error says why not.
pub fn supported() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("network namespaces require root");
    }
    for program in ["ip", "nsenter"] {
        if Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_err() {
            bail!(
                "network namespaces require the program {program:?}; {}",
                host_os::packages::advice(&["iproute2", "util-linux"])
            );
        }
    }
    // The masters' common address lies on such an interface.
    if !Path::new("/dev/net/tun").exists() {
        bail!("/dev/net/tun is missing, and members in network namespaces require it for the VIP");
    }
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount", "true"]).stdout(Stdio::null()).stderr(Stdio::null());
    if !unshare.status().is_ok_and(|status| status.success()) {
        bail!("this host does not permit creating network namespaces, as is usual in an unprivileged container");
    }
    Ok(())
}

pub(crate) fn run(program: &str, words: &[&str], input: &str) -> Result<String> {
    let mut child = Command::new(program)
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("starting {program}"))?;
    child.stdin.take().context("cannot open the standard input of the child process")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("{program} {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `ip` with words that hold no blanks.
pub(crate) fn ip(words: &str) -> Result<String> {
    run("ip", &words.split_whitespace().collect::<Vec<_>>(), "")
}

pub fn namespace_path(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

/// Whether the namespace is there; the file without its mount is what a reboot leaves.
pub(crate) fn exists(namespace: &str) -> Result<bool> {
    Ok(runtime::mounts::any_below(&namespace_path(namespace))?)
}

pub(crate) fn make_namespace(namespace: &str) -> Result<()> {
    let path = namespace_path(namespace);
    if path.exists() {
        std::fs::remove_file(&path).with_context(|| format!("removing the stale {}", path.display()))?;
    }
    ip(&format!("netns add {namespace}"))?;
    ip(&format!("-n {namespace} link set lo up")).map(drop)
}

/// Whether some other interface of this machine has an address in the cluster's subnet.
pub fn is_taken(topology: &Topology) -> Result<bool> {
    let machine = topology.machine();
    let (subnet, _) = machine.rsplit_once('.').context("the host's address is not an IPv4 address")?;
    let shown = ip("-o -4 addr show")?;
    let in_subnet =
        |line: &&str| line.contains(&format!(" {subnet}.")) && !line.contains(&format!("{} ", topology.link()));
    Ok(shown.lines().any(|line| in_subnet(&line)) || is_routed(&ip("-o -4 route show")?, &machine, &topology.link()))
}

/// Whether the cluster's link would take addresses from a route of the host, such as a VPN's. A route of more than a
/// /16 counts like the default route, because it covers every slot.
fn is_routed(routes: &str, machine: &str, link: &str) -> bool {
    let Ok(machine) = machine.parse::<std::net::Ipv4Addr>() else { return false };
    let overlaps = |line: &str| {
        let destination = line.split(' ').next()?;
        let (network, length) = destination.split_once('/').unwrap_or((destination, "32"));
        let (network, length) = (network.parse::<std::net::Ipv4Addr>().ok()?, length.parse::<u32>().ok()?);
        Some(length > 16 && (network.to_bits() ^ machine.to_bits()).leading_zeros() >= length.min(24))
    };
    routes.lines().filter(|line| !line.contains(&format!(" dev {link} "))).any(|line| overlaps(line) == Some(true))
}

/// Whether what `ip` shows names an address.
fn has_address(words: &[&str], address: &str) -> bool {
    run("ip", words, "").is_ok_and(|shown| shown.split([' ', '/']).any(|word| word == address))
}

/// Makes what is missing of the links for `names`.
pub fn ensure(topology: &Topology, names: &[String]) -> Result<()> {
    let (switch, link) = (topology.switch(), topology.link());
    if !(exists(&switch)? && has_address(&["-o", "-4", "addr", "show", "dev", &link], &topology.machine())) {
        // Of an `up` that was cut short nothing is worth keeping.
        remove(topology)?;
        make_namespace(&switch)?;
        ip(&format!("-n {switch} link add br0 type bridge"))?;
        ip(&format!("-n {switch} link set br0 up"))?;
        ip(&format!("link add name {link} type veth peer name machine netns {switch}"))?;
        ip(&format!("-n {switch} link set machine master br0 up"))?;
        ip(&format!("link set {link} up"))?;
        if let Some(address) = topology.ipv6_of(&topology.machine()) {
            ip(&format!("addr add {address}/64 dev {link} nodad"))?;
        }
        // Last: with it the switch is whole.
        ip(&format!("addr add {}/24 dev {link}", topology.machine()))?;
    }
    for name in names {
        let namespace = topology.linked_namespace(name);
        if exists(&namespace)? {
            // The route comes last: with it the member is on the link.
            if has_address(&["-n", &namespace, "route", "show", "default"], &topology.machine()) {
                continue;
            }
            ip(&format!("netns del {namespace}"))?;
        }
        make_namespace(&namespace)?;
        let (port, own) = (topology.host_of(name), topology.hardware_address(name));
        // The kernel removes the links of a deleted namespace later.
        if has_port(topology, &port) {
            drop(ip(&format!("-n {switch} link del {port}")));
        }
        ip(&format!("-n {namespace} link add name eth0 address {own} type veth peer name {port} netns {switch}"))?;
        ip(&format!("-n {switch} link set {port} master br0 up"))?;
        ip(&format!("-n {namespace} addr add {}/24 dev eth0", topology.address(name)))?;
        ip(&format!("-n {namespace} link set eth0 up"))?;
        if let Some((own, machine)) =
            topology.ipv6_of(&topology.address(name)).zip(topology.ipv6_of(&topology.machine()))
        {
            ip(&format!("-n {namespace} addr add {own}/64 dev eth0 nodad"))?;
            ip(&format!("-n {namespace} route add default via {machine}"))?;
        }
        if let Some(nat) = topology.nat_of(name) {
            crate::nat::connect(topology, name, nat)?;
        }
        ip(&format!("-n {namespace} route add default via {}", topology.machine()))?;
    }
    Ok(())
}

fn has_port(topology: &Topology, port: &str) -> bool {
    ip(&format!("-n {} link show dev {port}", topology.switch())).is_ok()
}

/// From now on, no packet leaves or reaches a member's host.
pub fn unplug(topology: &Topology, name: &str) -> Result<()> {
    let port = topology.host_of(name);
    match ip(&format!("-n {} link set {port} down", topology.switch())) {
        Err(error) if has_port(topology, &port) => Err(error),
        _ => Ok(()),
    }
}

/// Removes the namespaces of a member's host, with their rules, routes and connections.
pub fn remove_host(topology: &Topology, name: &str) -> Result<()> {
    [topology.namespace(name), topology.linked_namespace(name)].iter().try_for_each(|one| remove_namespace(one))
}

/// Replaces an address of a member's host, if the host has it.
pub fn readdress(topology: &Topology, name: &str, from: &str, to: &str) -> Result<()> {
    let namespace = topology.linked_namespace(name);
    if has_address(&["-n", &namespace, "-o", "-4", "addr", "show", "dev", "eth0"], from) {
        ip(&format!("-n {namespace} addr del {from}/24 dev eth0"))?;
        ip(&format!("-n {namespace} addr add {to}/24 dev eth0"))?;
        ip(&format!("-n {namespace} route replace default via {}", topology.machine()))?;
    }
    Ok(())
}

/// Every namespace of the cluster that is there.
pub fn namespaces(topology: &Topology) -> Vec<String> {
    let prefix = topology.namespace("");
    let entries = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with(&prefix)).collect()
}

/// Ends what still runs in a namespace, and removes it if it exists.
fn remove_namespace(namespace: &str) -> Result<()> {
    if !exists(namespace)? {
        return Ok(runtime::tree::remove_if_present(&namespace_path(namespace))?);
    }
    let started = Instant::now();
    loop {
        let pids = ip(&format!("netns pids {namespace}"))?;
        let pids: Vec<i32> = pids.lines().filter_map(|line| line.trim().parse().ok()).collect();
        if pids.is_empty() {
            return ip(&format!("netns del {namespace}")).map(drop);
        }
        if started.elapsed() > Duration::from_secs(15) {
            bail!("timed out waiting for processes {pids:?} in namespace {namespace} to exit");
        }
        for pid in pids {
            if let Err(error) = kill(Pid::from_raw(pid), Signal::SIGKILL) {
                tracing::debug!(%error, pid, "process already exited");
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Removes every link and namespace of the cluster, and ends what still runs in them.
pub fn remove(topology: &Topology) -> Result<()> {
    namespaces(topology).iter().try_for_each(|namespace| remove_namespace(namespace))?;
    // It goes with its other end, but not at once.
    if Path::new("/sys/class/net").join(topology.link()).exists()
        && let Err(error) = ip(&format!("link del {}", topology.link()))
    {
        tracing::debug!(%error, "link already removed");
    }
    Ok(())
}

/// Makes the switch pass only what these cuts let through.
pub fn apply_cuts(topology: &Topology, groups: &[Vec<String>]) -> Result<()> {
    nft(&topology.switch(), &cut_rules(groups))
}

pub(crate) fn nft(namespace: &str, script: &str) -> Result<()> {
    let inside = format!("--net={}", namespace_path(namespace).display());
    run("nsenter", &[&inside, "nft", "-f", "-"], script).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_of_the_host_takes_a_slot() {
        let is = |route: &str| is_routed(route, "10.128.7.254", "balsa-1");
        assert!(is("10.128.7.0/24 via 10.8.0.1 dev tun0 ") && is("10.128.7.9 dev tun0 ") && is("10.128.4.0/22 dev a "));
        assert!(!is("10.128.7.0/24 dev balsa-1 ") && !is("10.128.8.0/24 dev tun0 ") && !is("default via 10.0.0.1 "));
    }
}
