//! Compiles Ingresses into shards by host name, so that a change costs a small part of all routes.

use crate::Cluster;
use crate::entry::{Entry, Table};
use crate::holders::Holders;
use crate::ingress::Compiler;
use crate::model::{Certificate, Ingress, IngressPath, Name};
use crate::routes::Offer;
use crate::upstream::{Resolver, Used};
use edge_config::options::ClientAuth;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::contain::{self, Unit};

pub(crate) type ShardId = u8;

pub(crate) fn all() -> BTreeSet<ShardId> {
    (0..=ShardId::MAX).collect()
}

/// The key of a host name is the name. A wildcard has the key `.SUFFIX`, and rules without a host have the empty key.
fn key_of(host: &str) -> &str {
    host.trim_start_matches('*')
}

/// Folds the FNV-1a hash of the host's key.
pub(crate) fn id_of(host: &str) -> ShardId {
    let hash =
        key_of(host).bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    hash.to_le_bytes().into_iter().fold(0, |folded, byte| folded ^ byte)
}

/// The shards to which an Ingress adds something.
pub(crate) fn of_ingress(ingress: &Ingress) -> impl Iterator<Item = ShardId> {
    let is_for_all = ingress.default_backend.is_some() || ingress.tls.iter().any(|tls| tls.hosts.is_empty());
    let routed = ingress.paths.iter().chain(&ingress.canary_paths).map(|path| &path.host).chain(&ingress.bare_hosts);
    let named = routed.chain(ingress.tls.iter().flat_map(|tls| &tls.hosts)).map(String::as_str);
    named.chain(is_for_all.then_some("")).map(id_of)
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Host {
    pub(crate) table: Table,
    /// The default backends of the Ingresses that have rules for this host: the oldest of each namespace.
    pub(crate) fallbacks: Vec<Arc<Entry>>,
    /// The entries of Ingresses with `ssl-passthrough`.
    pub(crate) passthrough: Vec<Arc<Entry>>,
    /// Another Ingress restricts a path, which a connection that is passed through would skip.
    pub(crate) is_restricted: bool,
    /// The client certificate check of each Ingress that has one, with its namespace.
    pub(crate) client_auth: Vec<(String, Arc<ClientAuth>)>,
}

/// (namespace, host).
type HostOf<'a> = (&'a str, &'a str);

/// What the Ingresses of one namespace and host mean for each other.
#[derive(Default)]
struct Siblings<'a> {
    with_regex: BTreeSet<HostOf<'a>>,
    /// The oldest canary for each path.
    canaries: BTreeMap<(HostOf<'a>, &'a str), (&'a Name, &'a IngressPath)>,
    canary_compilers: BTreeMap<&'a Name, Compiler<'a>>,
}

/// `Eq` lets an `Arc` compare equal to itself at once.
impl Eq for Shard {}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// These two are by the key of a host.
    pub(crate) hosts: BTreeMap<String, Host>,
    pub(crate) certificates: BTreeMap<String, Vec<Offer>>,
    /// The namespaces whose `tls` entries name each key, also without an existing Secret.
    pub(crate) secured: BTreeMap<String, BTreeSet<String>>,
    pub(crate) holders: Holders,
    pub(crate) used: Used,
    pub(crate) problems: Vec<String>,
}

/// The part of an Ingress that belongs to one shard.
struct Part<'a> {
    name: &'a Name,
    ingress: &'a Ingress,
    paths: Vec<&'a IngressPath>,
    routed: BTreeSet<&'a str>,
    /// Each host with the name of its Secret.
    secured: Vec<(&'a str, &'a str)>,
}

fn parts<'a>(name: &'a Name, ingress: &'a Ingress) -> BTreeMap<ShardId, Part<'a>> {
    let empty = |id| (id, Part { name, ingress, paths: Vec::new(), routed: BTreeSet::new(), secured: Vec::new() });
    let mut parts: BTreeMap<ShardId, Part> = of_ingress(ingress).map(empty).collect();
    let mut routed =
        BTreeSet::from_iter(ingress.paths.iter().map(|path| &path.host).chain(&ingress.bare_hosts).map(String::as_str));
    let mut add = |host: &str, change: &dyn Fn(&mut Part<'a>)| parts.get_mut(&id_of(host)).into_iter().for_each(change);
    ingress.paths.iter().for_each(|path| add(&path.host, &|part| part.paths.push(path)));
    if ingress.default_backend.is_some() {
        routed.insert("");
    }
    routed.iter().for_each(|host| add(host, &|part| part.routed.extend([*host])));
    let mut covered_all = BTreeSet::new();
    for tls in &ingress.tls {
        let mut hosts = Vec::from_iter(tls.hosts.iter().map(String::as_str));
        if hosts.is_empty() && covered_all.len() < HOSTLESS_SECRETS_MAX && covered_all.insert(&tls.secret_name) {
            hosts.extend(routed.iter().copied().chain([""]));
        }
        hosts.into_iter().for_each(|host| add(host, &|part| part.secured.push((host, &tls.secret_name))));
    }
    parts
}

/// Of the `tls` entries without hosts, the first whose Secret exists is used. Only this many are tried.
const HOSTLESS_SECRETS_MAX: usize = 8;

impl Shard {
    pub(crate) fn add_certificate(&mut self, key: String, namespace: &str, certificate: &Arc<Certificate>) {
        let offers = self.certificates.entry(key).or_default();
        if !offers.iter().any(|older| older.namespace == namespace) {
            offers.push(Offer { namespace: namespace.into(), certificate: certificate.clone() });
        }
    }

    fn add<'a>(
        &mut self,
        part: &Part<'a>,
        compiler: &mut Compiler,
        siblings: &mut Siblings<'a>,
        resolver: &mut Resolver,
    ) {
        let (ingress, namespace) = (part.ingress, &part.name.0);
        let (mut started_canaries, mut with_root) = (BTreeSet::new(), BTreeSet::new());
        let is_restricted = ingress.is_closed || ingress.options.as_ref().is_some_and(|options| options.restricts());
        let has_app_root = ingress.options.as_ref().is_some_and(|options| options.app_root.is_some());
        compiler.start_shard();
        let fallback = ingress.default_backend.clone().map(|backend| IngressPath { backend, ..IngressPath::default() });
        let fallback = fallback.map(|path| Arc::new(compiler.entry(&path, false, resolver)));
        for path in &part.paths {
            let host_of = (namespace.as_str(), path.host.as_str());
            let mut entry = compiler.entry(path, siblings.with_regex.contains(&host_of), resolver);
            if let Some(&(name, path)) = siblings.canaries.get(&(host_of, path.path.as_str()))
                && let Some(compiler) = siblings.canary_compilers.get_mut(name)
            {
                if started_canaries.insert(name) {
                    compiler.start_shard();
                }
                compiler.add_canary(path, &mut entry, resolver);
            }
            let host = self.hosts.entry(key_of(&path.host).into()).or_default();
            // `app-root` applies to the whole host, also if no path of its Ingress is `/`.
            if has_app_root && with_root.insert(&path.host) {
                let root = IngressPath { path: "/".into(), exact: true, ..IngressPath::clone(path) };
                host.table.add(compiler.entry(&root, false, resolver));
            }
            host.is_restricted |= is_restricted && !entry.is_passthrough;
            if entry.is_passthrough && !path.host.is_empty() && ["", "/"].contains(&path.path.as_str()) {
                host.passthrough.push(Arc::new(entry.clone()));
            }
            host.table.add(entry);
        }
        let client_auth = ingress.options.as_ref().and_then(|options| options.client_auth.clone()).map(Arc::new);
        for name in &part.routed {
            self.holders.add(name, namespace, false);
            let host = self.hosts.entry(key_of(name).into()).or_default();
            if !host.fallbacks.iter().any(|older| older.route.1.0 == *namespace) {
                host.fallbacks.extend(fallback.clone());
            }
            if !name.is_empty() {
                host.client_auth.extend(client_auth.clone().map(|auth| (namespace.to_string(), auth)));
            }
        }
        let mut certificates = BTreeMap::new();
        for (host, secret) in &part.secured {
            self.holders.add(host, namespace, false);
            self.secured.entry(key_of(host).into()).or_default().insert(namespace.to_string());
            let stored =
                || resolver.cluster.certificates.get(&(namespace.clone(), (*secret).into())).cloned().map(Arc::new);
            if let Some(certificate) = certificates.entry(secret).or_insert_with(stored) {
                self.add_certificate(key_of(host).into(), namespace, certificate);
            }
        }
    }
}

/// A Gateway on the workers' addresses holds hosts too.
fn add_gateway_holders(cluster: &Cluster, shards: &mut BTreeMap<ShardId, Shard>) {
    let mut add = |host: &str, namespace: &str| {
        if let Some(shard) = shards.get_mut(&id_of(host)) {
            shard.holders.add(host, namespace, true);
        }
    };
    for ((namespace, _), gateway) in &cluster.gateways {
        for listener in gateway.listeners.iter().chain(&gateway.newer_listeners).filter(|one| one.own_port.is_none()) {
            add(&listener.hostname, namespace);
            for rule in listener.rules.iter().chain(&listener.newer_rules) {
                rule.hostnames.iter().for_each(|host| add(host, &rule.route.1.0));
            }
        }
    }
}

pub(crate) fn compile(cluster: &Cluster, wanted: &BTreeSet<ShardId>) -> BTreeMap<ShardId, Shard> {
    let mut shards: BTreeMap<ShardId, Shard> = wanted.iter().map(|id| (*id, Shard::default())).collect();
    let mut ingresses =
        Vec::from_iter(cluster.ingresses.iter().filter(|(_, one)| of_ingress(one).any(|id| wanted.contains(&id))));
    ingresses.sort_by_key(|(name, ingress)| (ingress.created, *name));
    let mut siblings = Siblings::default();
    for &(name, ingress) in &ingresses {
        if let Some(options) = &ingress.options {
            let paths = ingress.paths.iter().filter(|path| options.needs_regex(&path.path));
            siblings.with_regex.extend(paths.map(|path| (name.0.as_str(), path.host.as_str())));
        }
        for path in &ingress.canary_paths {
            siblings.canaries.entry(((&name.0, &path.host), &path.path)).or_insert((name, path));
            siblings.canary_compilers.entry(name).or_insert_with(|| Compiler::new(name, ingress));
        }
    }
    for (name, ingress) in ingresses {
        let mut compiler = Compiler::new(name, ingress);
        for (id, part) in parts(name, ingress) {
            let Some(shard) = shards.get_mut(&id) else { continue };
            let mut resolver = Resolver { cluster, used: std::mem::take(&mut shard.used) };
            if let Err(panic) =
                contain::run(Unit::Network, || shard.add(&part, &mut compiler, &mut siblings, &mut resolver))
            {
                shard.problems.push(format!("Ingress {}/{} is not served: {panic}", part.name.0, part.name.1));
            }
            shard.used = resolver.used;
        }
    }
    add_gateway_holders(cluster, &mut shards);
    shards
}
