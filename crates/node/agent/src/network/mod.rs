//! Keeps this node's network in step with the feed and the local pods, through `netd`.
//!
//! Until the feed names this node's pod range, whatever an earlier process set up is left alone.

pub(crate) mod api;
pub(crate) mod clients;
pub(crate) mod detach;
pub(crate) mod dial;
pub(crate) mod feed;
pub(crate) mod names;
pub(crate) mod resolver;

use crate::assigned::Pods;
use crate::connection::Up;
use crate::connection::candidates::{learned, public};
use crate::connection::events::Events;
use crate::{Base, Options, Worlds};
use futures::future::OptionFuture;
use netd::Daemon;
use netplan::model::{Name, Pod};
use netplan::{HostPort, LocalPod, project};
use objects::selector::Labels;
use objects::views::ContainerPort;
use objects::{Event, Value, ValueExt};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The counters of the ingress proxy, once the network has started.
pub(crate) type IngressCounts = Arc<std::sync::OnceLock<Arc<netd::IngressCounts>>>;

/// Reads why the tunnel cannot be set up.
#[derive(Clone)]
pub(crate) struct TunnelHealth(Option<watch::Receiver<netd::encryption::Report>>);

impl TunnelHealth {
    pub(crate) fn failure(&self) -> Option<netd::encryption::Failure> {
        self.0.as_ref()?.borrow().failure.clone()
    }
}

/// What is wrong with the host's network.
#[derive(Default)]
pub(crate) struct Faults {
    /// What the firewall drops and how to allow it, by the type of the Node's condition.
    pub(crate) blocked: BTreeMap<&'static str, String>,
    /// Why the last update of the rules has failed.
    pub(crate) failure: Option<String>,
}

/// The feed, and how far it has been applied.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    up: Up,
    pub(crate) feed: Arc<Mutex<feed::Feed>>,
    /// Counts the requests to update the network.
    pub(crate) network_requests: watch::Sender<u64>,
    pub(crate) network_applied: watch::Sender<Applied>,
    pub(crate) proxy_ports: watch::Sender<std::collections::BTreeSet<u16>>,
    pub(crate) faults: watch::Sender<Faults>,
    /// The highest revision of the feed that every Ready worker is known to have applied.
    pub(crate) barrier_passed: watch::Sender<u64>,
    pub(crate) ingress_counts: IngressCounts,
    /// See `listeners::read`.
    pub(crate) host_ports: watch::Sender<Vec<String>>,
    /// The host's links at the last inspection.
    pub(crate) links: watch::Sender<Option<Vec<String>>>,
    /// The address of the newest session.
    pub(crate) session: watch::Sender<Option<String>>,
    pub(crate) reached: Mutex<api::Reached>,
    /// The results of the probes of other nodes.
    pub(crate) findings: watch::Sender<netplan::suspicion::Findings>,
    /// `None` if pods have no network of their own.
    pub(crate) tunnel: Option<watch::Sender<netd::encryption::Report>>,
}

impl State {
    pub(crate) fn new(Base { options, pods, worlds }: Base, events: Events, up: Up) -> State {
        State {
            feed: Arc::new(Mutex::new(feed::Feed::load(&options.dir, options.keys.clone()))),
            network_requests: watch::Sender::new(0),
            network_applied: watch::Sender::default(),
            proxy_ports: watch::Sender::default(),
            faults: watch::Sender::default(),
            barrier_passed: watch::Sender::new(0),
            ingress_counts: Arc::default(),
            host_ports: watch::Sender::default(),
            links: watch::Sender::default(),
            session: watch::Sender::default(),
            findings: watch::Sender::default(),
            reached: Mutex::new(
                options.network.as_ref().map(|network| api::Reached::load(&network.run_dir)).unwrap_or_default(),
            ),
            tunnel: options
                .network
                .as_ref()
                .map(|network| watch::Sender::new(netd::encryption::Report::load(&network.data_dir))),
            events,
            up,
            options,
            pods,
            worlds,
        }
    }
}

/// How often the kernel's state is compared with the plan.
const INSPECT_EVERY: Duration = Duration::from_secs(10);
/// A sandbox that was being created when the MTU changed can still get the old one.
const MTU_SETTLES: Duration = Duration::from_secs(90);
const RETRY: Duration = Duration::from_secs(1);
/// How long the start of a container waits for its pod's policies.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// What the rules in the kernel cover.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Applied {
    /// The number of the last request for an update.
    request: u64,
    /// The revision of the feed.
    pub(crate) revision: u64,
}

pub(crate) fn labels(pod: &Value) -> Labels {
    Deserialize::deserialize(pod.at("metadata.labels")).unwrap_or_default()
}

fn host_ports(pod: &Value) -> Vec<HostPort> {
    let host_port = |port: ContainerPort| {
        let number = |n: Option<i64>| n.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0);
        Some(HostPort {
            protocol: port.member("protocol").decode().unwrap_or_default(),
            host_ip: port.host_ip().parse().ok().filter(|ip: &std::net::IpAddr| !ip.is_unspecified()),
            host_port: number(port.host_port())?,
            pod_port: number(port.container_port())?,
        })
    };
    project::container_ports(pod).filter_map(host_port).collect()
}

/// The pods that have a network of their own here.
fn local_pods(state: &State) -> BTreeMap<Name, LocalPod> {
    let own_node = &state.options.node.name;
    let subnets =
        state.feed.lock().cluster.nodes.get(own_node.as_str()).map(|own| own.pod_cidrs.clone()).unwrap_or_default();
    let (worlds, pods) = (state.worlds.borrow().clone(), state.pods.lock());
    let local = worlds.iter().filter(|sandbox| sandbox.ready).filter_map(|sandbox| {
        let name = (sandbox.namespace.as_str().into(), sandbox.uid.as_str().into());
        let addresses: Vec<IpAddr> = sandbox.ips.iter().filter_map(|ip| ip.parse().ok()).collect();
        let Some(assignment) = pods.get(&sandbox.uid) else {
            // A pod in the host's network has the node's address.
            let has_own_network = addresses.iter().any(|ip| subnets.iter().any(|subnet| subnet.contains(ip)));
            let pod = Pod { addresses, ..Pod::default() };
            return has_own_network.then(|| (name, LocalPod { pod, host_ports: Vec::new(), has_unknown_labels: true }));
        };
        let assignment = assignment.borrow();
        let object = Some(&assignment.pod).filter(|pod| pod.at("spec.hostNetwork") != true)?;
        let pod = Pod { labels: labels(object), addresses, named_ports: project::named_ports(object) };
        Some((name, LocalPod { pod, host_ports: host_ports(object), has_unknown_labels: false }))
    });
    local.collect()
}

impl State {
    pub(crate) fn tunnel_health(&self) -> TunnelHealth {
        TunnelHealth(self.tunnel.as_ref().map(watch::Sender::subscribe))
    }

    pub(crate) fn tunnel_report(&self) -> Option<protos::dispatch::Tunnel> {
        let report = self.tunnel.as_ref()?.borrow();
        let phase = report.phase.map_or("", mesh::Phase::name).into();
        Some(protos::dispatch::Tunnel { public_key: report.public_key().0.to_vec().into(), phase })
    }

    /// Asks for an update of the network, and returns the request's number.
    pub(crate) fn update_network(&self) -> u64 {
        let mut number = 0;
        self.network_requests.send_modify(|last| {
            *last += 1;
            number = *last;
        });
        number
    }

    /// Waits until the rules cover the current local pods, if a policy may apply to a pod of this namespace. A container
    /// must not start before its pod is isolated.
    pub(crate) async fn isolate(&self, pod: &Value) -> Result<(), String> {
        let namespace = objects::views::Pod::of(pod).namespace();
        if self.options.network.as_ref().is_some_and(|network| !network.bridge_is_filtered)
            && !objects::views::Pod::of(pod).spec().host_network()
            && self.feed.lock().cluster.is_isolated(namespace, &labels(pod))
        {
            return Err("a NetworkPolicy selects this pod, and this node cannot enforce it; load the kernel module \
                        br_netfilter, and restart the worker"
                .into());
        }
        if self.options.network.is_some() && self.feed.lock().is_unknown {
            return Err("the NetworkPolicies are not known until a master is reachable".into());
        }
        if self.options.network.is_none() || !self.feed.lock().cluster.policies.keys().any(|name| name.0 == namespace) {
            return Ok(());
        }
        let (request, mut applied) = (self.update_network(), self.network_applied.subscribe());
        match tokio::time::timeout(SYNC_TIMEOUT, applied.wait_for(|applied| applied.request >= request)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("the pod's NetworkPolicies are not in effect yet; see the events of the node".into()),
        }
    }
}

async fn set_mtu(state: &State, mtu: u32) -> Result<(), netd::Error> {
    let ports = netd::mtu::stale_ports(mtu).await?;
    if ports.is_empty() {
        return Ok(());
    }
    let (worlds, mut namespaces) = (state.worlds.borrow().clone(), Vec::new());
    for sandbox in worlds.iter().filter(|sandbox| sandbox.ready) {
        namespaces.extend(state.options.runtime.network_namespace(&sandbox.id).await.ok().flatten());
    }
    tracing::info!(mtu, n_pods = ports.len(), "changing the MTU of running pods");
    netd::mtu::set(mtu, &namespaces, &ports).await
}

fn report_firewall(state: &State, findings: &netd::FirewallFindings) {
    let all = [
        (netplan::DNS_BLOCKED, &findings.dns, ", so pods cannot resolve names"),
        (netplan::PODS_BLOCKED, &findings.forwarding, ""),
    ];
    let blocked = BTreeMap::from_iter(all.into_iter().filter_map(|(ty, blocked, effect)| {
        let netd::filters::Blocked { connections, remedy } = blocked.as_ref()?;
        Some((ty, format!("The host's firewall drops {connections}{effect}. {remedy}")))
    }));
    let known = state.faults.borrow().blocked.clone();
    for (ty, why) in blocked.iter().filter(|(ty, why)| known.get(*ty) != Some(why)) {
        tracing::warn!(why, "the host's firewall blocks the traffic of pods");
        state.events.about_node(Event::warning(ty, why));
    }
    if blocked != known {
        state.faults.send_modify(|faults| faults.blocked = blocked);
    }
}

fn report_failure(state: &State, error: Option<&netd::Error>) {
    // The message of nft quotes a line of the script, which can differ with each attempt.
    if state.faults.borrow().failure.is_some() != error.is_some() {
        state.faults.send_modify(|faults| faults.failure = error.map(ToString::to_string));
    }
}

async fn read_host(state: &State, daemon: &Daemon) {
    state.links.send_replace(Some(crate::node::addresses::links(&state.options)));
    let own = Vec::from_iter(state.options.node.addresses().iter().filter_map(|address| address.parse().ok()));
    let of_proxy = daemon.proxy_sockets();
    if let Some(ports) = crate::tasks::off_thread(move || crate::node::listeners::read(&own, &of_proxy)).await {
        state.host_ports.send_if_modified(|known| std::mem::replace(known, ports.clone()) != ports);
    }
}

/// Runs as long as the worker does.
pub(crate) async fn keep(state: &State) {
    let Some((options, tunnel)) = state.options.network.clone().zip(state.tunnel.clone()) else {
        return std::future::pending().await;
    };
    let node = state.options.node.name.as_str();
    let mut daemon = Daemon::new(node.into(), options, tunnel, state.findings.clone());
    let mut findings = state.findings.subscribe();
    state.ingress_counts.get_or_init(|| daemon.ingress_counts());
    let (mut requests, mut worlds) = (state.network_requests.subscribe(), state.worlds.clone());
    let (mut inspect_at, mut problems) = (Instant::now(), Problems::default());
    let (mut mtu, mut mtu_changed) = (0, Instant::now());
    let routes = netd::RouteWatch::start()
        .inspect_err(|error| tracing::warn!(%error, "cannot watch the routes; removed ones return within 10 s"))
        .ok();
    loop {
        let has_range = || state.feed.lock().cluster.nodes.get(node).is_some_and(|own| !own.pod_cidrs.is_empty());
        if !has_range() {
            drop(requests.changed().await);
            continue;
        }
        let mut is_inspecting = Instant::now() >= inspect_at;
        if is_inspecting {
            daemon.inspect().await;
            report_firewall(state, daemon.firewall_findings());
            problems.forget_solved();
            inspect_at = Instant::now() + INSPECT_EVERY;
        }
        let request = *requests.borrow_and_update();
        worlds.borrow_and_update();
        findings.mark_unchanged();
        let pods = local_pods(state);
        let reached = state.reached.lock().addresses.clone();
        daemon.set_api(reached.clone());
        let (update, revision) = {
            let mut feed = state.feed.lock();
            let mut dirty = std::mem::take(&mut feed.dirty);
            feed.cluster.set_unresponsive(&state.findings.borrow().unresponsive, &mut dirty);
            let (configured, own) = (state.options.addresses.clone(), learned(&feed.cluster));
            let public = public(&feed.cluster, &configured, &reached);
            daemon.set_masters(mesh::config::Masters { configured, own, public });
            (daemon.plan(&feed.cluster, feed.revision, dirty, pods), feed.revision)
        };
        let (started, applied) = (Instant::now(), daemon.apply(update).await);
        let result = if applied.is_ok() { "success" } else { "failure" };
        telemetry::metrics::NETWORK_UPDATES.with_label_values(&[result]).observe(started.elapsed().as_secs_f64());
        report_failure(state, applied.as_ref().err());
        match applied {
            Ok(()) => drop(state.network_applied.send_replace(Applied { request, revision })),
            Err(error) => {
                problems.report(state, &error);
                tokio::time::sleep(RETRY).await;
                requests.mark_changed();
            }
        }
        if std::mem::replace(&mut mtu, daemon.mtu()) != mtu {
            (mtu_changed, is_inspecting) = (Instant::now(), true);
        }
        if is_inspecting {
            read_host(state, &daemon).await;
        }
        if is_inspecting
            && mtu_changed.elapsed() < MTU_SETTLES
            && let Err(error) = set_mtu(state, mtu).await
        {
            problems.report(state, &error);
        }
        let due_at = if daemon.lacks_edge() { inspect_at.min(Instant::now() + RETRY) } else { inspect_at };
        loop {
            if *state.proxy_ports.borrow() != *daemon.open_ports() {
                state.proxy_ports.send_replace(daemon.open_ports().clone());
            }
            daemon.take_problems().iter().for_each(|problem| problems.report(state, problem));
            tokio::select! {
                _ = requests.changed() => break,
                _ = worlds.changed() => break,
                _ = findings.changed() => break,
                change = daemon.tunnel_changed() => break daemon.accept_tunnel_change(change),
                () = daemon.rules_disturbed() => break inspect_at = Instant::now(),
                () = daemon.edge_changed() => if daemon.lacks_edge() { break },
                Some(()) = OptionFuture::from(routes.as_ref().map(netd::RouteWatch::disturbed)) => {
                    tracing::debug!("the host's routes or links have changed");
                    daemon.announce_again();
                    break inspect_at = Instant::now();
                }
                () = tokio::time::sleep_until(due_at) => break,
            }
        }
    }
}

/// Reports each problem once for as long as it lasts.
#[derive(Default)]
struct Problems {
    current: BTreeSet<String>,
    previous: BTreeSet<String>,
}

impl Problems {
    fn report(&mut self, state: &State, problem: &netd::Error) {
        let message = problem.to_string();
        if self.current.insert(message.clone()) && !self.previous.contains(&message) {
            tracing::warn!(%problem, "the node's network is not fully set up");
            state.events.about_node(Event::warning("NetworkSetupFailed", &message));
        }
    }

    fn forget_solved(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}
