//! Applies what `netplan` plans: nftables rules, routes, the DNS server and address announcements.
//!
//! Rules and routes stay in the kernel when the worker exits. The servers, and the crate `proxy`, run in a process of
//! their own, `edge`.

mod affinity;
mod announce;
mod bpf;
mod checksum;
mod claims;
pub mod cni;
mod command;
mod conntrack;
mod dns;
pub mod edge;
pub mod encryption;
pub mod filters;
mod firewall;
mod health;
mod host;
mod host_replies;
mod isolation;
pub mod mtu;
pub mod neighbour;
mod nft_netlink;
mod probes;
pub mod resolv;
mod route_watch;
mod rule_watch;
mod stamps;
mod stranded;

pub use edge::Counters as IngressCounts;
pub use host::{filter_bridges, links_without_carrier, network_of, networks, source_for};
pub use proxy::Ports as IngressPorts;
pub use route_watch::{RouteWatch, foreign_routes};
pub use stranded::each_connection;

use mesh::config::Masters;
use netplan::host::{Host, Link};
use netplan::model::Name;
use netplan::suspicion::{Findings, Suspects};
use netplan::{Changes, Cluster, Diff, Dirty, Local, LocalPod, Planner, nft};
use proxy::listeners::Task;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::mem::take;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::sync::watch;

/// The longest time for which the edge process can delay the next change of the rules.
const EDGE_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the CNI configuration.
    pub cni_conf: PathBuf,
    /// A `cni::Server` connects the pods, instead of the plugin `bridge`.
    pub serves_cni: bool,
    /// The directory in which CNI records the addresses of this node's pods.
    pub ipam: PathBuf,
    /// The directory of the worker's sockets.
    pub run_dir: PathBuf,
    /// The directory of the worker's certificate and keys.
    pub data_dir: PathBuf,
    /// The file that names the upstream DNS servers.
    pub resolv_conf: PathBuf,
    pub ingress: IngressPorts,
    /// The file that the proxy logs requests to, if that is turned on.
    pub access_log: PathBuf,
    /// The result of `filter_bridges`.
    pub bridge_is_filtered: bool,
    /// See `netplan::Local::masters`.
    pub masters: Vec<SocketAddr>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("`{command}` failed: {reason}")]
    Command { command: String, reason: String },
    #[error("cannot {action}: {source}")]
    Io { action: String, source: std::io::Error },
    #[error("{0}")]
    Invalid(String),
}

/// Names the action that an I/O error belongs to.
pub(crate) fn failed(action: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Io { action: action.into(), source }
}

/// What `Daemon::plan` computed and `Daemon::apply` carries out.
pub struct Update {
    diff: Diff,
    revision: u64,
}

/// What the host's firewall dropped at the last inspection.
#[derive(Default)]
pub struct FirewallFindings {
    pub dns: Option<filters::Blocked>,
    pub forwarding: Option<filters::Blocked>,
}

pub struct Daemon {
    options: Options,
    node: String,
    /// The first address of the node, by the last plan.
    address: Option<std::net::IpAddr>,
    planner: Planner,
    links: Vec<Link>,
    host: Host,
    /// `host` must be planned again, and applied again.
    host_is_stale: bool,
    /// The kernel's rules are not known to equal the plan, so the tables must be replaced.
    rules_are_stale: bool,
    /// Addresses whose flows are deleted once the rules are in effect.
    released: std::collections::BTreeSet<std::net::IpAddr>,
    stamps: stamps::Stamps,
    rule_watch: rule_watch::RuleWatch,
    isolation: isolation::Isolation,
    limits: isolation::Limits,
    settings: edge::Settings,
    /// `None` before the first update, and after the edge process has failed.
    edge: Option<edge::Link>,
    announcers: announce::Announcers,
    problems: Vec<Error>,
    open_ports: BTreeSet<u16>,
    encryption: encryption::Encryption,
    masters: Masters,
    api: BTreeSet<SocketAddr>,
    blocked: FirewallFindings,
    prober: probes::Prober,
    /// The suspects whose unanswered flows have been deleted.
    freed: Suspects,
    /// Addresses whose connections are reset once the rules are in effect.
    evicted: BTreeSet<std::net::IpAddr>,
}

impl Daemon {
    /// `findings` receives the results of the probes of other nodes. The next update acts on them.
    pub fn new(
        node: String,
        options: Options,
        report: watch::Sender<encryption::Report>,
        findings: watch::Sender<Findings>,
    ) -> Daemon {
        Daemon {
            settings: edge::Settings {
                ports: options.ingress,
                resolv_conf: options.resolv_conf.clone(),
                access_log: options.access_log.clone(),
                ..Default::default()
            },
            edge: None,
            encryption: encryption::Encryption::new(report, &options.run_dir),
            limits: isolation::Limits { covers_bridge: options.bridge_is_filtered, ..Default::default() },
            options,
            node,
            address: None,
            planner: Planner::default(),
            links: Vec::new(),
            host: Host::default(),
            host_is_stale: true,
            rules_are_stale: true,
            released: Default::default(),
            stamps: stamps::Stamps::new(RandomState::new().hash_one(())),
            rule_watch: rule_watch::RuleWatch::start(),
            isolation: isolation::Isolation::default(),
            announcers: announce::Announcers::default(),
            problems: Vec::new(),
            open_ports: BTreeSet::new(),
            masters: Masters::default(),
            api: BTreeSet::new(),
            blocked: FirewallFindings::default(),
            prober: probes::Prober::start(findings),
            freed: Suspects::default(),
            evicted: BTreeSet::new(),
        }
    }

    pub fn ingress_counts(&self) -> std::sync::Arc<IngressCounts> {
        std::sync::Arc::new(edge::Counters(self.options.run_dir.clone()))
    }

    /// The ports that the proxy had open after the last update.
    pub fn open_ports(&self) -> &BTreeSet<u16> {
        &self.open_ports
    }

    /// The ports of the proxy's sockets. In `open_ports`, 80 and 443 stand for the configured ones.
    pub fn proxy_sockets(&self) -> Vec<u16> {
        let actual = |port: &u16| match port {
            80 => self.options.ingress.http_port,
            443 => self.options.ingress.https_port,
            other => *other,
        };
        self.open_ports.iter().map(actual).collect()
    }

    /// The MTU of pods, by the last plan.
    pub fn mtu(&self) -> u32 {
        self.host.mtu
    }

    /// Returns when the edge process has applied an update late, has exited or hangs. In the last two cases, the next
    /// update starts a new one.
    pub async fn edge_changed(&mut self) {
        let Some(link) = &mut self.edge else { return std::future::pending().await };
        let Some(outcome) = link.next().await else {
            self.edge = None;
            let message = "the process that serves DNS and Ingress has exited or does not respond; replacing it";
            return self.problems.push(Error::Invalid(message.into()));
        };
        self.problems.extend(outcome.problems.into_iter().map(Error::Invalid));
        self.open_ports = outcome.open_ports;
    }

    /// Sets the masters whose relays the tunnel uses.
    pub fn set_masters(&mut self, masters: Masters) {
        self.host_is_stale |= self.masters != masters && self.encryption.rules.is_some();
        self.masters = masters;
    }

    /// See `netplan::Local::api`.
    pub fn set_api(&mut self, api: BTreeSet<SocketAddr>) {
        self.api = api;
    }

    /// Returns when the tunnel process has failed or has new findings.
    pub fn tunnel_changed(&self) -> impl Future<Output = encryption::Change> + use<> {
        self.encryption.next_change(&self.options)
    }

    /// The next update acts on the change.
    pub fn accept_tunnel_change(&mut self, change: encryption::Change) {
        self.encryption.accept(change);
        self.host_is_stale = true;
    }

    /// Whether the edge process is due to be started again.
    pub fn lacks_edge(&self) -> bool {
        self.edge.is_none()
    }

    /// The failures since the last call that did not prevent the rules from being applied.
    pub fn take_problems(&mut self) -> Vec<Error> {
        take(&mut self.problems)
    }

    /// Makes the next update announce this node's addresses again, after a change of a link.
    pub fn announce_again(&mut self) {
        self.announcers.restart();
    }

    /// Returns when another program has changed nftables, so that `inspect` is due.
    pub fn rules_disturbed(&self) -> impl Future<Output = ()> + use<> {
        self.rule_watch.disturbed()
    }

    /// Reads the machine's state, so that the next update repairs what another program has changed.
    pub async fn inspect(&mut self) {
        let began = self.rule_watch.begin_inspection();
        match host::links().await {
            Ok(links) => self.links = links,
            Err(error) => self.problems.push(error),
        }
        self.host_is_stale = true;
        match firewall::chains().await {
            Ok(chains) => {
                let own = firewall::own(&chains);
                let is_intact = firewall::has_all(&own, self.planner.chains())
                    && self.isolation.is_intact().await
                    && self.stamps.check(&own).await;
                if !is_intact && !self.rules_are_stale {
                    tracing::warn!(
                        "another program has flushed or replaced the worker's nftables rules; restoring them"
                    );
                    self.rules_are_stale = true;
                }
                self.problems.extend(firewall::open_forwarding(&chains, !self.rules_are_stale).await);
                self.check_firewall(&chains).await;
            }
            Err(error) => self.problems.push(error),
        }
        self.rule_watch.end_inspection(began, self.rules_are_stale);
    }

    pub fn firewall_findings(&self) -> &FirewallFindings {
        &self.blocked
    }

    async fn check_firewall(&mut self, chains: &[firewall::Chain]) {
        let is_ipv6 = self.host.dns.is_some_and(|dns| dns.is_ipv6());
        let subnet = self.host.pod_cidrs.iter().find(|subnet| subnet.addr().is_ipv6() == is_ipv6);
        let queries = filters::Connection::to_dns(subnet.map(|subnet| cni::gateway(*subnet)), is_ipv6);
        let firewall = match filters::Firewall::of(chains).await {
            Ok(firewall) => firewall,
            Err(error) => return self.problems.push(error),
        };
        self.blocked.dns = firewall.check(&queries);
        let Some(uplink) = self.links.iter().find(|link| Some(link.network.addr()) == self.address) else { return };
        match firewall.check_forwarding(&uplink.name, uplink.network.addr().is_ipv6()).await {
            Ok(blocked) => self.blocked.forwarding = blocked,
            Err(error) => self.problems.push(error),
        }
    }

    /// Computes the update. This does no I/O, so the caller may hold a lock on `cluster`, which is at `revision`.
    pub fn plan(&mut self, cluster: &Cluster, revision: u64, dirty: Dirty, pods: BTreeMap<Name, LocalPod>) -> Update {
        self.host_is_stale |= dirty.everything || dirty.nodes;
        if self.host_is_stale {
            self.address = cluster.nodes.get(self.node.as_str()).and_then(|own| own.addresses.first().copied());
            self.host = netplan::host::plan(cluster, &self.node, &self.links);
            self.encryption.plan(cluster, &self.node, &self.links, &self.masters, &mut self.host);
            self.limits.destinations = self.encrypted_destinations(cluster);
            self.settings.dns = self.host.dns;
            self.settings.networks = [&cluster.settings.pod_cidrs[..], &cluster.settings.service_cidrs[..]].concat();
            self.settings.stub_domains = cluster.settings.stub_domains.clone();
        }
        self.limits.hosts = self.encryption.rules.as_ref().and_then(|rules| host_replies::Hosts::of(rules, &self.api));
        self.settings.suspects = self.prober.plan(cluster, &self.node, self.host_is_stale);
        let namespaces =
            pods.iter().flat_map(|(name, local)| local.pod.addresses.iter().map(|ip| (*ip, name.0.to_string())));
        self.settings.namespaces = namespaces.collect();
        let (bridge_is_filtered, has_tunnel) = (self.options.bridge_is_filtered, self.host.tunnel.is_some());
        let ingress_ports = [(80, self.options.ingress.http_port), (443, self.options.ingress.https_port)];
        let local = Local {
            node: self.node.clone(),
            bridge_is_filtered,
            has_tunnel,
            encryption: self.encryption.rules.clone(),
            masters: self.options.masters.clone(),
            api: self.api.clone(),
            ingress_ports: ingress_ports.into_iter().filter(|(_, configured)| *configured != 0).collect(),
            pods,
            suspects: self.settings.suspects.clone(),
        };
        Update { diff: self.planner.update(cluster, &local, dirty), revision }
    }

    /// Where a pod's packet can go without nftables and not be plain text on the network. `None` if plain text is allowed.
    fn encrypted_destinations(&self, cluster: &Cluster) -> Option<Vec<ipnet::IpNet>> {
        let rules = self.encryption.rules.as_ref()?;
        if rules.phase != mesh::Phase::Enforced || !self.limits.covers_bridge {
            return None;
        }
        let on_this_host = rules.own.iter().chain(&self.host.dns).map(|address| ipnet::IpNet::from(*address));
        Some(cluster.settings.pod_cidrs.iter().copied().chain(on_this_host).collect())
    }

    /// Applies an update. After an error the rules are not in effect, and the next call replaces them all.
    pub async fn apply(&mut self, Update { mut diff, revision }: Update) -> Result<(), Error> {
        self.problems.extend(take(&mut diff.problems).into_iter().map(Error::Invalid));
        self.announcers.update(take(&mut diff.announced), revision);
        self.released.append(&mut diff.released);
        self.evicted.append(&mut diff.evicted);
        let for_kernel = Diff { rules: take(&mut diff.rules), udp: take(&mut diff.udp), ..Diff::default() };
        // The DNS server can listen only after the host has its address.
        let result = if self.host_is_stale {
            let result = self.program(for_kernel).await;
            self.serve(diff);
            result
        } else {
            self.serve(diff);
            self.program(for_kernel).await
        };
        // A process that is behind with an earlier update is not waited for.
        if self.edge.as_ref().is_some_and(|link| link.n_pending == 1) {
            tokio::time::timeout(EDGE_WAIT_MAX, self.edge_changed()).await.ok();
        }
        result
    }

    async fn program(&mut self, diff: Diff) -> Result<(), Error> {
        // The rules apply also without a tunnel, so that nothing falls back to plain text.
        let mut tunnel = Ok(());
        if self.host_is_stale {
            tunnel = self.encryption.prepare(&self.options, &self.links, &mut self.problems).await;
        }
        if let Err(error) = &tunnel {
            self.encryption.fail(error);
        }
        let is_whole = std::mem::replace(&mut self.rules_are_stale, true);
        let (script, udp) = match is_whole {
            true => (self.whole_script().await, self.planner.all_udp()),
            false => (nft::script(&diff.rules), diff.udp),
        };
        self.limits.isolated = self.planner.isolated();
        let script = script + &self.isolation.prepare(&self.limits, is_whole).await;
        if !script.is_empty() {
            let applied = command::run("nft", &["-f", "-"], &(script + &self.stamps.next(is_whole))).await;
            if applied.is_err() && !is_whole {
                // The rules are now stale, so `inspect` will not report the cause.
                tracing::warn!("another program may have flushed or replaced the nftables rules; restoring them");
            }
            applied?;
            self.rule_watch.count_own_transaction();
        }
        self.rules_are_stale = false;
        if is_whole {
            let isolated = self.limits.isolated.clone();
            let forgotten = tokio::task::spawn_blocking(move || stranded::forget_unchecked(&isolated)).await;
            let forgotten = forgotten.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
            self.problems.extend(forgotten.map_err(failed("delete the flows that began without the rules")).err());
        }
        self.problems.extend(self.isolation.complete(&self.limits, self.host_is_stale).await.err());
        self.forget_flows(udp).await;
        self.free_stranded().await;
        if take(&mut self.host_is_stale) {
            tunnel = tunnel.and(self.encryption.pin_connections().await);
            self.problems.extend(host::apply(&self.host, &self.links, &self.options).await);
            if tunnel.is_ok() {
                tunnel = self.encryption.complete(&self.options).await;
            }
            self.problems.extend(tunnel.err());
        }
        self.problems.extend(self.announcers.start(&self.links));
        Ok(())
    }

    async fn whole_script(&mut self) -> String {
        let rules = nft::reset() + &nft::script(&self.planner.all_rules());
        let clients = affinity::save(self.planner.affinity_sets()).await.map_err(failed("keep the session affinity"));
        rules + &clients.map_err(|error| self.problems.push(error)).unwrap_or_default()
    }

    /// Queues an update for the edge process. A new one gets the complete state.
    fn serve(&mut self, diff: Diff) {
        let (mut link, Diff { records, health, routes, .. }) = match self.edge.take() {
            Some(link) => (link, diff),
            None => match edge::Link::start(&self.options.run_dir) {
                Ok(link) => (link, self.planner.all_served()),
                Err(error) => {
                    return self.problems.push(failed("start the process that serves DNS and Ingress")(error));
                }
            },
        };
        let routes = routes.map(|new| {
            let known = std::mem::replace(&mut link.routes, new.clone());
            new.without_known(&known)
        });
        link.send(edge::Update { settings: self.settings.clone(), records, health, routes });
        self.edge = Some(link);
    }

    /// Must follow the rules, or the next packet of a deleted flow could take the same way again.
    async fn free_stranded(&mut self) {
        let (suspects, evicted) = (self.settings.suspects.clone(), take(&mut self.evicted));
        let has_new_suspects = std::mem::replace(&mut self.freed, suspects.clone()) != suspects && !suspects.is_empty();
        if !has_new_suspects && evicted.is_empty() {
            return;
        }
        let free = move || {
            if has_new_suspects {
                stranded::forget_unanswered(&suspects)?;
            }
            if evicted.is_empty() { Ok(()) } else { stranded::reset(&evicted) }
        };
        let freed = tokio::task::spawn_blocking(free).await;
        let freed = freed.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
        self.problems.extend(freed.map_err(failed("delete the flows to a dead node")).err());
    }

    async fn forget_flows(&mut self, changes: conntrack::Frontends) {
        let released = self.released.clone();
        if changes.is_empty() && released.is_empty() {
            return;
        }
        let deleted = tokio::task::spawn_blocking(move || conntrack::delete_stale(&changes, &released)).await;
        let deleted = deleted.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
        if deleted.is_ok() {
            self.released.clear();
        }
        self.problems.extend(deleted.map_err(failed("delete stale UDP flows")).err());
    }
}

/// Keeps a map in step with the changes to it.
pub(crate) fn apply_changes<K: Ord, V, T>(
    map: &mut BTreeMap<K, T>,
    changes: Changes<K, V>,
    put: impl Fn(Option<T>, V) -> T,
) {
    for (key, change) in changes {
        let old = map.remove(&key);
        map.extend(change.new.map(|new| (key, put(old, new))));
    }
}

/// Empties the worker's nftables tables, so that this host serves no address or port of a Service.
pub async fn clear_rules() -> Result<(), Error> {
    let script = nft::reset() + &isolation::Isolation::default().prepare(&isolation::Limits::default(), true).await;
    command::run("nft", &["-f", "-"], &script).await.map(drop)
}

/// Has `nft` and the kernel check a sample of each kind of rule. Nothing is changed.
pub async fn try_rules(family: nft::Family) -> Result<(), Error> {
    command::run("nft", &["--check", "-f", "-"], &netplan::sample::script(family)).await.map(drop)
}
