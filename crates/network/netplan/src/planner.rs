//! Keeps a worker's plan, and computes again only the owners that a change touches.

use crate::derived::Derived;
use crate::model::{Name, Node, Pod, Protocol};
use crate::nft::{Item, Items};
use crate::routes::Routes;
use crate::rules::{self, Context};
use crate::service_budget::{NAMESPACE_COST_MAX, ServiceBudget};
use crate::suspicion::Suspects;
use crate::{Change, Changes, Cluster, Dirty, dns};
use compact_str::CompactString;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use stdx::contain::{self, Unit};

/// What only this worker knows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Local {
    pub node: String,
    /// Whether the kernel passes bridged packets through netfilter (`br_netfilter`).
    pub bridge_is_filtered: bool,
    pub has_tunnel: bool,
    pub encryption: Option<Arc<crate::encryption::Rules>>,
    /// The addresses at which this worker reaches the masters. A name that was not resolved has the unspecified address.
    pub masters: Vec<SocketAddr>,
    /// The addresses at which a master has responded to this worker. Empty while that is not known.
    pub api: BTreeSet<SocketAddr>,
    /// The proxy's configured ports, by the ports 80 and 443 that they serve.
    pub ingress_ports: BTreeMap<u16, u16>,
    /// The pods that have a network of their own here, by namespace and uid.
    pub pods: BTreeMap<Name, LocalPod>,
    /// New connections avoid these addresses.
    pub suspects: Suspects,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalPod {
    pub pod: Pod,
    pub host_ports: Vec<HostPort>,
    /// The worker cannot read the pod's assignment. Every policy of its namespace isolates it, and none allows it anything.
    pub has_unknown_labels: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HostPort {
    pub protocol: Protocol,
    /// `None` for every address of the node.
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub pod_port: u16,
}

/// An address and port that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frontend {
    /// `None` for every address of the node.
    pub address: Option<IpAddr>,
    pub port: u16,
}

/// What a `healthCheckNodePort` reports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HealthCheck {
    pub service: Name,
    pub local_endpoints: usize,
}

/// How the plan changed.
#[derive(Debug, Default)]
pub struct Diff {
    pub rules: Changes<Item, CompactString>,
    /// The valid targets of each UDP frontend. Tracked flows to other targets must be deleted.
    pub udp: Changes<Frontend, BTreeSet<SocketAddr>>,
    /// The addresses of local pods, and of the peers of policies, that are gone. The next pod with such an address must
    /// not inherit their tracked flows.
    pub released: BTreeSet<IpAddr>,
    /// The addresses of the pods that have been evicted from a lost node. Open connections to them must be reset.
    pub evicted: BTreeSet<IpAddr>,
    pub records: Changes<dns::Key, Vec<dns::Record>>,
    /// The load balancer addresses that this node announces.
    pub announced: Changes<IpAddr, ()>,
    pub health: Changes<u16, HealthCheck>,
    /// The new routes of the ingress proxy, if they changed.
    pub routes: Option<Arc<Routes>>,
    /// Why objects that were planned again are left out.
    pub problems: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Base,
    Pods,
    Policies,
    Evicted,
    Service(Arc<Name>),
}

/// Everything that one owner adds to the plan.
#[derive(Default)]
pub(crate) struct Contribution {
    pub(crate) items: Items,
    pub(crate) udp: BTreeMap<Frontend, BTreeSet<SocketAddr>>,
    pub(crate) records: BTreeMap<dns::Key, Vec<dns::Record>>,
    pub(crate) announced: BTreeMap<IpAddr, ()>,
    pub(crate) evicted: BTreeMap<IpAddr, ()>,
    pub(crate) health: BTreeMap<u16, HealthCheck>,
    pub(crate) problems: Vec<String>,
}

impl Contribution {
    pub(crate) fn add_udp(&mut self, protocol: Protocol, frontend: Frontend, targets: &[SocketAddr]) {
        if protocol == Protocol::Udp {
            self.udp.entry(frontend).or_default().extend(targets);
        }
    }
}

#[derive(Debug, Default)]
pub struct Planner {
    /// The inputs of the last update that `Dirty` does not cover.
    seen: Option<(Local, Node)>,
    /// They are not in `seen`, because a change of them concerns only some Services.
    suspects: Suspects,
    rules: Derived<Owner, Item, CompactString>,
    udp: Derived<Owner, Frontend, BTreeSet<SocketAddr>>,
    records: Derived<Owner, dns::Key, Vec<dns::Record>>,
    announced: Derived<Owner, IpAddr, ()>,
    evicted: Derived<Owner, IpAddr, ()>,
    health: Derived<Owner, u16, HealthCheck>,
    budget: ServiceBudget,
    routes: Arc<Routes>,
    problems: BTreeSet<String>,
}

fn as_additions<K: Ord + Clone, V: PartialEq + Clone>(derived: &Derived<Owner, K, V>) -> Changes<K, V> {
    derived.entries().map(|(key, value)| (key.clone(), Change { old: None, new: Some(value.clone()) })).collect()
}

/// The addresses that local pods have given up.
fn left(before: &Local, now: &Local) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for (name, old) in &before.pods {
        let kept = now.pods.get(name).map_or(&[][..], |local| &local.pod.addresses);
        addresses.extend(old.pod.addresses.iter().filter(|address| !kept.contains(address)));
    }
    addresses
}

impl Planner {
    /// Brings the plan up to date. `dirty` must cover every change to `cluster` since the last call.
    pub fn update(&mut self, cluster: &Cluster, local: &Local, dirty: Dirty) -> Diff {
        let node = cluster.nodes.get(local.node.as_str()).cloned().unwrap_or_default();
        let context = Context { cluster, local, node: &node };
        let without_suspects = Local { suspects: Suspects::default(), ..local.clone() };
        let seen = self.seen.take();
        let everything =
            dirty.everything || seen.as_ref().is_none_or(|(before, own)| before.node != local.node || *own != node);
        let mut released = seen.as_ref().map(|(before, _)| left(before, local)).unwrap_or_default();
        let api_changed = seen.as_ref().is_some_and(|(before, _)| before.api != local.api);
        let local_changed = everything || seen.is_none_or(|(before, _)| before != without_suspects);
        self.seen = Some((without_suspects, node.clone()));
        if local_changed || dirty.nodes {
            self.contribute(Owner::Base, |out| {
                rules::base::plan(context, out);
                out.problems.extend(rules::api::problem(context));
                dns::plan_zone(&mut out.records);
            });
            self.contribute(Owner::Pods, |out| rules::base::plan_pods(context, out));
        }
        if local_changed || dirty.policies || dirty.nodes {
            self.contribute(Owner::Policies, |out| rules::policy::plan(context, out));
        }
        if everything || dirty.nodes || dirty.evicted {
            self.contribute(Owner::Evicted, |out| rules::evicted::plan(context, out));
        }
        let mut services = dirty.services;
        if api_changed {
            services.insert(rules::api::service());
        }
        if everything {
            let owners =
                self.rules.owners().chain(self.records.owners()).chain(self.udp.owners()).chain(self.health.owners());
            services.extend(
                owners
                    .filter_map(|owner| if let Owner::Service(name) = owner { Some(Name::clone(name)) } else { None }),
            );
            services.extend(cluster.services.keys().cloned());
            self.budget = ServiceBudget::default();
        }
        let moved = self.budget.update(&services, |name| rules::service::charged(context, name));
        services.extend(moved);
        let stale = if everything || dirty.ingresses {
            Some(crate::shards::all())
        } else {
            let both = [self.routes.stale_shards(&services, dirty.isolation), dirty.shards];
            both.into_iter().flatten().reduce(|one, other| &one | &other)
        };
        let moves_destinations = local_changed || dirty.nodes || dirty.isolation || !services.is_empty();
        services.extend(self.steered_services(cluster, &local.suspects));
        services.into_iter().for_each(|name| self.plan_service(context, name));
        let routes = match stale {
            Some(stale) => Some(self.routes.updated(cluster, &stale)),
            None if moves_destinations && self.routes.lead_outside() => Some(Routes::clone(&self.routes)),
            None => None,
        };
        let routes = routes
            .map(|routes| routes.with_destinations(cluster, local))
            .filter(|routes| *routes != *self.routes)
            .map(Arc::new);
        if let Some(routes) = &routes {
            self.routes = routes.clone();
            self.problems.extend(routes.problems().cloned());
        }
        let rules = self.rules.take_changes();
        if !dirty.released.is_empty() {
            released.extend(rules::policy::removed_peers(&rules).filter(|address| dirty.released.contains(address)));
        }
        let evicted = self.evicted.take_changes().into_iter().filter(|(_, change)| change.new.is_some());
        Diff {
            rules,
            released,
            evicted: evicted.map(|(address, _)| address).collect(),
            udp: self.udp.take_changes(),
            records: self.records.take_changes(),
            announced: self.announced.take_changes(),
            health: self.health.take_changes(),
            routes,
            problems: std::mem::take(&mut self.problems),
        }
    }

    /// Records the suspects, and returns the Services with an endpoint that has become one or has stopped being one.
    fn steered_services(&mut self, cluster: &Cluster, suspects: &Suspects) -> BTreeSet<Name> {
        if self.suspects == *suspects {
            return BTreeSet::new();
        }
        let before = std::mem::replace(&mut self.suspects, suspects.clone());
        let has_changed = |address: IpAddr| before.contains(address) != suspects.contains(address);
        let changed = cluster.all_endpoints().filter(|(_, endpoint)| has_changed(endpoint.address));
        changed.map(|(service, _)| service.clone()).collect()
    }

    fn plan_service(&mut self, context: Context, name: Name) {
        let (cluster, is_covered) = (context.cluster, self.budget.covers(&name));
        self.contribute(Owner::Service(Arc::new(name.clone())), |out| {
            let Some(service) = cluster.services.get(&name) else { return };
            if !is_covered {
                return out.problems.push(format!(
                    "Service {}/{} is not served: the Services of its namespace have more than {NAMESPACE_COST_MAX} \
                     combinations of ports, addresses and endpoints",
                    name.0, name.1
                ));
            }
            let planned = contain::run(Unit::Network, || {
                rules::service::plan(context, &name, service, out);
                if out.problems.is_empty() {
                    dns::plan_service(cluster, &name, service, &mut out.records);
                }
            });
            if let Err(panic) = planned {
                let problems = vec![format!("Service {}/{} is not served: {panic}", name.0, name.1)];
                *out = Contribution { problems, ..Contribution::default() };
            }
        });
    }

    fn contribute(&mut self, owner: Owner, plan: impl FnOnce(&mut Contribution)) {
        let mut out = Contribution::default();
        plan(&mut out);
        self.problems.extend(out.problems);
        self.rules.set(&owner, out.items.0);
        self.udp.set(&owner, out.udp);
        self.records.set(&owner, out.records);
        self.announced.set(&owner, out.announced);
        self.evicted.set(&owner, out.evicted);
        self.health.set(&owner, out.health);
    }

    /// All rules, as a change to empty tables.
    pub fn all_rules(&self) -> Changes<Item, CompactString> {
        as_additions(&self.rules)
    }

    /// The addresses of the local pods that a policy isolates, in either direction.
    pub fn isolated(&self) -> BTreeSet<IpAddr> {
        const MAPS: &str = "isolated_";
        let of_family = |wanted| {
            self.rules.keys_from(Item::Element(wanted, MAPS.into(), "".into())).map_while(move |item| match item {
                Item::Element(family, map, key) if *family == wanted && map.starts_with(MAPS) => {
                    key.parse::<IpAddr>().ok()
                }
                _ => None,
            })
        };
        crate::nft::Family::ALL.into_iter().flat_map(of_family).collect()
    }

    /// The sets that the kernel fills with the clients of an endpoint.
    pub fn affinity_sets(&self) -> Vec<(crate::nft::Family, String)> {
        let sets = self.rules.entries().map_while(|(item, _)| match item {
            Item::Set(family, name) => Some((*family, name.to_string())),
            _ => None,
        });
        sets.filter(|(_, name)| name.starts_with(crate::rules::affinity::CLIENTS)).collect()
    }

    /// All DNS records and health checks, as additions, and the routes.
    pub fn all_served(&self) -> Diff {
        let (records, health) = (as_additions(&self.records), as_additions(&self.health));
        Diff { records, health, routes: Some(self.routes.clone()), ..Diff::default() }
    }

    /// All UDP frontends, as additions.
    pub fn all_udp(&self) -> Changes<Frontend, BTreeSet<SocketAddr>> {
        as_additions(&self.udp)
    }

    /// The chains that the kernel must have.
    pub fn chains(&self) -> impl Iterator<Item = &Item> {
        let items = self.rules.entries().map(|(item, _)| item);
        items.take_while(|item| !matches!(item, Item::Element(..))).filter(|item| matches!(item, Item::Chain(..)))
    }
}
