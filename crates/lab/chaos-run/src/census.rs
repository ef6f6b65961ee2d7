//! Counts what each host of a development cluster has, for the invariant `leaks`.

use crate::api;
use crate::target::Target;
use crate::world::World;
use anyhow::{Context, Result};
use chaos::leaks::{self, Census, Kind};
use dev_cluster::Cluster;
use dev_cluster::host::Host;
use objects::Value;
use objects::views::{Node, Object, Pod, Service};
use protos::objects as pb;
use runtime::process_id::ProcessId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The directories of pods and volumes are no deeper in a worker's directories.
const DEPTH_MAX: usize = 3;

/// By the names of each host's members.
pub type Hosts = BTreeMap<String, Census>;

/// What the cluster's objects explain.
#[derive(Default)]
struct Objects {
    /// On every host.
    owners: BTreeSet<String>,
    /// The node, UID and number of containers of each pod.
    pods: Vec<(String, String, usize)>,
}

/// The address of a pod network, and the one after it, which the node has.
fn node_addresses(network: &str) -> Vec<String> {
    match network.split('/').next().and_then(|address| address.parse().ok()) {
        Some(IpAddr::V4(first)) => vec![first.to_string(), std::net::Ipv4Addr::from(first.to_bits() | 1).to_string()],
        Some(IpAddr::V6(first)) => vec![first.to_string(), std::net::Ipv6Addr::from(first.to_bits() | 1).to_string()],
        None => Vec::new(),
    }
}

/// The resources whose objects explain what a host has.
pub const RESOURCES: [&str; 4] = ["pods", "services", "nodes", "persistentvolumes"];

async fn list(world: &World) -> Result<[Vec<Value>; 4]> {
    let mut lists = RESOURCES.map(|_| Vec::new());
    for (list, resource) in lists.iter_mut().zip(RESOURCES) {
        let request = pb::ListRequest { key: api::key("", resource, "", ""), ..Default::default() };
        *list = api::list(world, &request).await.map_err(api::failed(&format!("list the {resource}")))?;
    }
    Ok(lists)
}

fn objects([all_pods, services, nodes, volumes]: &[Vec<Value>; 4]) -> Objects {
    let Objects { mut owners, mut pods } = Objects::default();
    for pod in all_pods.iter().map(Pod::of) {
        owners.extend(pod.status().pod_ips().iter().map(|entry| entry.ip().to_string()));
        let containers = 1 + pod.spec().containers().iter().count() + pod.spec().init_containers().iter().count();
        pods.push((pod.spec().node_name().into(), pod.metadata().uid().into(), containers));
    }
    for service in services.iter().map(Service::of) {
        owners.extend(service.spec().cluster_ips().iter().map(String::from));
        owners.extend(service.status().load_balancer().ingress().iter().map(|entry| entry.ip().to_string()));
    }
    for node in nodes.iter().map(Node::of) {
        owners.extend(node.status().addresses().iter().map(|entry| entry.address().to_string()));
        owners.extend(node.spec().pod_cidrs().iter().flat_map(node_addresses));
    }
    owners.retain(|owner| owner.parse::<IpAddr>().is_ok());
    owners.extend(volumes.iter().map(|volume| Object::of(volume).name().to_string()).filter(|name| has_uid(name)));
    Objects { owners, pods }
}

fn has_uid(text: &str) -> bool {
    let fits =
        |(i, byte): (usize, &u8)| if [8, 13, 18, 23].contains(&i) { *byte == b'-' } else { byte.is_ascii_hexdigit() };
    text.as_bytes().windows(36).any(|window| window.iter().enumerate().all(fits))
}

/// The single addresses in a ruleset, apart from those that expire by themselves.
fn addresses_in(rules: &str) -> Vec<String> {
    let words = rules.lines().filter(|line| !line.contains(" expires ")).flat_map(|line| line.split([' ', ',', '\t']));
    let address =
        |word: &str| word.parse().ok().or_else(|| word.parse::<std::net::SocketAddr>().ok().map(|at| at.ip()));
    BTreeSet::from_iter(words.filter_map(address)).iter().map(IpAddr::to_string).collect()
}

/// The uppermost entries below `dir` whose names are wanted.
fn entries(dir: &Path, depth: usize, is_wanted: &impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if is_wanted(&entry.file_name().to_string_lossy()) {
            found.push(entry.path().display().to_string());
        } else if depth > 1 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(entries(&entry.path(), depth - 1, is_wanted));
        }
    }
    found
}

/// The program and its subcommand, such as `balsa edge`.
pub(crate) fn title(process: &ProcessId) -> String {
    let command = process.command();
    let program = command.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let verb = command.get(1).filter(|word| word.chars().all(|c| c.is_ascii_lowercase()));
    verb.map_or_else(|| program.into(), |verb| format!("{program} {verb}"))
}

/// A process's title, and its pod if it has one.
fn describe(process: &ProcessId) -> String {
    let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap_or_default();
    let pod = groups.split('/').find(|part| part.starts_with("pod") && has_uid(part));
    pod.map_or_else(|| title(process), |pod| format!("{} in {}", title(process), pod.trim_end()))
}

/// Files that still have a name are left out, because a master has as many open as its store has.
fn open_files(process: &ProcessId) -> Vec<String> {
    let entries = std::fs::read_dir(format!("/proc/{}/fd", process.pid)).into_iter().flatten().flatten();
    let targets = entries.filter_map(|entry| Some(std::fs::read_link(entry.path()).ok()?.display().to_string()));
    let owner = describe(process);
    let item = |target: String| format!("{} of {owner}", target.split(":[").next().unwrap_or_default());
    targets.filter(|target| !Path::new(target).is_file()).map(item).collect()
}

fn of_host(cluster: &Cluster, host: &Host, objects: &Objects) -> Result<Census> {
    let pods = Vec::from_iter(objects.pods.iter().filter(|(node, ..)| host.members.contains(node)));
    let mut census = Census {
        owners: objects.owners.iter().chain(pods.iter().map(|(_, uid, _)| uid)).cloned().collect(),
        containers: pods.iter().map(|(.., containers)| containers).sum(),
        ..Census::default()
    };
    let mut add = |kind: Kind, items: Vec<String>| census.items.entry(kind).or_default().extend(items);
    let mut processes = host.processes()?;
    add(Kind::OpenFiles, processes.iter().flat_map(open_files).collect());
    add(Kind::Links, host.veth_links()?);
    add(Kind::Addresses, host.addresses()?);
    add(Kind::Rules, addresses_in(&host.rules()?));
    for worker in host.members.iter().filter(|name| name.starts_with("worker-")) {
        let data = cluster.data(worker);
        let (cgroup, dirs): (String, [PathBuf; 2]) = (data.cgroup()?, [data.run_dir()?, data.0]);
        processes.extend(runtime::cgroup::processes(&cgroup).into_iter().map(|pid| ProcessId::of(pid.unsigned_abs())));
        let groups = runtime::cgroup::below(&cgroup).into_iter().map(|group| group.display().to_string());
        add(Kind::Cgroups, groups.filter(|group| group.contains('/') || has_uid(group)).collect());
        let mounts = runtime::mounts::Table::read()?.0.into_iter().map(|mount| mount.point);
        let own = mounts.filter(|point| dirs.iter().any(|dir| point.starts_with(dir)));
        add(Kind::Mounts, own.map(|point| point.display().to_string()).collect());
        for dir in &dirs {
            // A worker marks the logs that it keeps after their pod's deletion, and bounds them.
            let is_retained = |path: &String| Path::new(path).join("deleted.json").exists();
            add(Kind::Files, entries(dir, DEPTH_MAX, &has_uid).into_iter().filter(|path| !is_retained(path)).collect());
            add(Kind::Addresses, entries(dir, DEPTH_MAX + 1, &|name| name.parse::<IpAddr>().is_ok()));
        }
    }
    processes.sort_by_key(|process| process.pid);
    processes.dedup_by_key(|process| process.pid);
    add(Kind::Processes, processes.iter().map(describe).collect());
    Ok(census)
}

/// `lists` has the objects of `RESOURCES`. Blocks.
pub fn count(cluster: &Cluster, lists: &[Vec<Value>; 4]) -> Result<Hosts> {
    let objects = objects(lists);
    cluster.hosts().iter().map(|host| Ok((host.members.join("+"), of_host(cluster, host, &objects)?))).collect()
}

/// One sentence for each kind of which a host has too much.
pub fn excess(before: &Hosts, after: &Hosts) -> Vec<String> {
    let of = |(host, census): (&String, &Census)| Some(leaks::find(host, before.get(host)?, census));
    after.iter().filter_map(of).flatten().collect()
}

pub(crate) async fn take(world: &World, target: &Arc<Target>) -> Result<Hosts> {
    let (lists, target) = (list(world).await?, target.clone());
    let count = move || match &*target {
        Target::Dev(cluster) => count(cluster, &lists),
        _ => Ok(Hosts::new()),
    };
    tokio::task::spawn_blocking(count).await?.context("checking the hosts for leaks")
}

/// What the hosts still have too much of when `limits.converges` is over. Cleaning up takes time.
pub(crate) async fn leaks(world: &World, target: &Arc<Target>, before: &Hosts) -> Result<Vec<String>> {
    let deadline = Instant::now() + Duration::from_millis(world.scenario.limits.converges.0);
    loop {
        let found = excess(before, &take(world, target).await?);
        if found.is_empty() || Instant::now() > deadline {
            return Ok(found);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_name_addresses_with_and_without_ports() {
        let rules = "elements = { 10.96.0.1 . tcp . 443 : goto a,\n\t10.1.0.9 timeout 5s expires 2s }\n\
                     ip saddr 10.1.0.0/24 dnat to 10.1.0.2:80\ndnat to [fd00::2]:80\ndnat to 10.1.0.2:81";
        assert_eq!(addresses_in(rules), ["10.1.0.2", "10.96.0.1", "fd00::2"]);
    }

    #[test]
    fn the_directories_of_pods_are_found_by_their_names() {
        let (dir, uid) = (tempfile::tempdir().unwrap(), "0f8fad5b-d9cb-469f-a165-70867728950e");
        std::fs::create_dir_all(dir.path().join(format!("logs/ns_web_{uid}/{uid}"))).unwrap();
        std::fs::create_dir_all(dir.path().join("logs/0f8fad5b")).unwrap();
        let found = entries(dir.path(), DEPTH_MAX, &has_uid);
        assert_eq!(found, [format!("{}/logs/ns_web_{uid}", dir.path().display())]);
    }
}
