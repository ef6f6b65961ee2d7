//! Applies what `netplan` plans: nftables rules, routes, the DNS server, the ingress proxy and address announcements.
//!
//! Rules and routes stay in the kernel when the worker exits. The servers are threads of the worker's process.

mod announce;
mod command;
mod conntrack;
mod dns;
mod firewall;
mod health;
mod host;
mod ingress;
pub mod neighbour;
pub mod resolv;

pub use host::{filter_bridges, network_of};
pub use ingress::Ports as IngressPorts;
pub use ingress::counts::Counts as IngressCounts;

use netplan::host::{Host, Link};
use netplan::model::Name;
use netplan::{Changes, Cluster, Diff, Dirty, Local, LocalPod, Planner, nft};
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio::task::JoinHandle;

#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the CNI configuration.
    pub cni_conf: PathBuf,
    /// The directory in which CNI records the addresses of this node's pods.
    pub ipam: PathBuf,
    /// The file that names the upstream DNS servers.
    pub resolv_conf: PathBuf,
    pub ingress: IngressPorts,
    /// The result of `filter_bridges`.
    pub bridge_is_filtered: bool,
    /// See `netplan::Local::masters`.
    pub masters: Vec<std::net::SocketAddr>,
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

/// A task that is aborted when this is dropped.
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(tokio::spawn(future))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// What `Daemon::plan` computed and `Daemon::apply` carries out.
pub struct Update(Diff);

pub struct Daemon {
    options: Options,
    node: String,
    planner: Planner,
    links: Vec<Link>,
    host: Host,
    /// `host` must be planned again, and applied again.
    host_is_stale: bool,
    /// The kernel's rules are not known to equal the plan, so the tables must be replaced.
    rules_are_stale: bool,
    dns: dns::Server,
    proxy: ingress::Proxy,
    announcers: announce::Announcers,
    health: health::Servers,
    problems: Vec<Error>,
}

impl Daemon {
    pub fn new(node: String, options: Options) -> Daemon {
        Daemon {
            dns: dns::Server::new(options.resolv_conf.clone()),
            proxy: ingress::Proxy::new(options.ingress),
            options,
            node,
            planner: Planner::default(),
            links: Vec::new(),
            host: Host::default(),
            host_is_stale: true,
            rules_are_stale: true,
            announcers: announce::Announcers::default(),
            health: health::Servers::default(),
            problems: Vec::new(),
        }
    }

    pub fn ingress_counts(&self) -> std::sync::Arc<IngressCounts> {
        self.proxy.counts()
    }

    /// The failures since the last call that did not prevent the rules from being applied.
    pub fn take_problems(&mut self) -> Vec<Error> {
        std::mem::take(&mut self.problems)
    }

    /// Reads the machine's state, so that the next update repairs what another program has changed.
    pub async fn inspect(&mut self) {
        match host::links().await {
            Ok(links) => self.links = links,
            Err(error) => self.problems.push(error),
        }
        self.host_is_stale = true;
        match firewall::chains().await {
            Ok(chains) => {
                self.rules_are_stale |= !firewall::has_all(&chains, self.planner.chains());
                self.problems.extend(firewall::open_forwarding(&chains).await);
            }
            Err(error) => self.problems.push(error),
        }
        self.dns.read_upstreams();
    }

    /// Computes the update. This does no I/O, so the caller may hold a lock on `cluster`.
    pub fn plan(&mut self, cluster: &Cluster, dirty: Dirty, pods: BTreeMap<Name, LocalPod>) -> Update {
        self.host_is_stale |= dirty.everything || dirty.nodes;
        if self.host_is_stale {
            self.host = netplan::host::plan(cluster, &self.node, &self.links);
            self.dns.set_networks([&cluster.settings.pod_cidrs[..], &cluster.settings.service_cidrs[..]].concat());
        }
        let (bridge_is_filtered, has_tunnel) = (self.options.bridge_is_filtered, self.host.tunnel.is_some());
        let local = Local {
            node: self.node.clone(),
            bridge_is_filtered,
            has_tunnel,
            masters: self.options.masters.clone(),
            pods,
        };
        Update(self.planner.update(cluster, &local, dirty))
    }

    /// Applies an update. After an error the rules are not in effect, and the next call replaces them all.
    pub async fn apply(&mut self, Update(diff): Update) -> Result<(), Error> {
        self.problems.extend(diff.problems.into_iter().map(Error::Invalid));
        self.dns.update(diff.records);
        self.health.update(diff.health);
        self.announcers.update(diff.announced);
        if let Some(routes) = diff.routes {
            self.problems.extend(self.proxy.set_routes(routes));
        }
        let is_whole = std::mem::replace(&mut self.rules_are_stale, true);
        let (script, udp) = match is_whole {
            true => (nft::reset() + &nft::script(&self.planner.all_rules()), self.planner.all_udp()),
            false => (nft::script(&diff.rules), diff.udp),
        };
        if !script.is_empty() {
            command::run("nft", &["-f", "-"], &script).await?;
        }
        self.rules_are_stale = false;
        self.forget_flows(udp).await;
        if std::mem::take(&mut self.host_is_stale) {
            self.problems.extend(host::apply(&self.host, &self.options).await);
            self.problems.extend(self.dns.listen(self.host.dns).err());
        }
        self.problems.extend(self.proxy.listen());
        self.problems.extend(self.health.listen());
        self.problems.extend(self.announcers.start(&self.links));
        Ok(())
    }

    async fn forget_flows(&mut self, changes: conntrack::Frontends) {
        if changes.is_empty() {
            return;
        }
        let deleted = tokio::task::spawn_blocking(move || conntrack::delete_stale(&changes)).await;
        let deleted = deleted.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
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
