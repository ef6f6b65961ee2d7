//! Which piece of the cluster's pod network each node has.
//!
//! The ConfigMap `kube-system/balsa-network` says what the whole is, and lists the pieces of the first nodes. Later nodes
//! get a claim for each piece, so that a join costs the same in a cluster of any size. A node gets its piece in the
//! transaction that records it, so that no two ever have the same.

use front::Front;
use ipnet::IpNet;
use objects::{Key, Record, Status, Timestamp, Value, ValueExt, registry};
use state::{Op, Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use store::{Attempt, Failure, FirstRead};

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = api::admission::NETWORK;
/// The networks of all pods, separated by commas.
pub const CLUSTER_CIDRS: &str = "podCIDRs";
/// `node.NAME`: the pieces of a node.
const NODE_PREFIX: &str = "node.";
/// A node's piece, unless a setting gives another size.
const NODE_BITS_V4: u8 = 24;
const NODE_BITS_V6: u8 = 64;
/// Two nodes that come at once race for the same piece; each race is won by one.
const RACES_MAX: usize = 100;
/// The ConfigMap gets no more entries than this.
const LISTED_MAX: usize = 64;
/// The pieces of a network that are searched for a claim.
const PIECES_MAX: u32 = 20;

fn parse(text: &str) -> Option<IpNet> {
    text.trim().parse().ok().filter(|network: &IpNet| network.prefix_len() > 0).map(|network| network.trunc())
}

/// One network of all pods, as it is divided among nodes.
struct Network {
    whole: IpNet,
    bits: u8,
    /// Its subnets that were allocated with another size.
    irregular: Vec<IpNet>,
}

impl Network {
    /// A network no larger than one subnet is one subnet.
    fn new<'a>(whole: IpNet, bits_v4: u8, allocated: impl Iterator<Item = &'a str>) -> Network {
        let bits = if whole.addr().is_ipv6() { NODE_BITS_V6 } else { bits_v4 }.max(whole.prefix_len());
        let suffix = bits.to_string();
        let others =
            allocated.filter(|piece| !piece.ends_with(&suffix)).filter_map(|piece| parse(&piece.replace('_', "/")));
        Network { whole, bits, irregular: others.filter(|piece| whole.contains(piece)).collect() }
    }

    fn is_clear(&self, piece: &IpNet) -> bool {
        !self.irregular.iter().any(|other| other.contains(piece) || piece.contains(other))
    }

    /// The subnets that nodes get, in order.
    fn pieces(&self) -> impl Iterator<Item = String> {
        let all = self.whole.subnets(self.bits).into_iter().flatten();
        all.filter(|piece| self.is_clear(piece)).map(|piece| piece.to_string())
    }
}

/// Whether a text names networks, separated by commas.
pub fn are_networks(text: &str) -> bool {
    !text.is_empty() && text.split(',').all(|part| parse(part).is_some())
}

/// The pieces for `node`: those it has, else one of each network that nobody has, else one whose node
/// is gone. An error names the network that is used up.
fn choose(
    networks: &[Network],
    given: &BTreeMap<String, Vec<String>>,
    exists: impl Fn(&str) -> bool,
    node: &str,
) -> Result<Vec<String>, String> {
    if let Some(own) = given.get(node) {
        return Ok(own.clone());
    }
    let of = |live_only: bool| -> BTreeSet<&String> {
        let nodes = given.iter().filter(|(name, _)| !live_only || exists(name));
        nodes.flat_map(|(_, pieces)| pieces).collect()
    };
    let (all, live) = (of(false), of(true));
    let pick = |network: &Network| {
        let free = |taken: &BTreeSet<&String>| network.pieces().find(|piece| !taken.contains(piece));
        let full = || format!("all subnets of the pod network {} are allocated to nodes", network.whole);
        free(&all).or_else(|| free(&live)).ok_or_else(full)
    };
    networks.iter().map(pick).collect()
}

fn split(text: &str) -> Vec<String> {
    text.split(',').map(|part| part.trim().to_string()).filter(|part| !part.is_empty()).collect()
}

pub(crate) fn map_key() -> Key {
    Key::new(registry::CONFIG_MAP, NAMESPACE, NAME)
}

/// The networks of all pods, as stored.
pub(crate) fn cluster_cidrs(view: &View) -> Vec<String> {
    let record = view.get(&map_key());
    record.map(|record| split(record.value().at("data").text(CLUSTER_CIDRS))).unwrap_or_default()
}

fn claim_key(piece: &str) -> Key {
    Key::new(registry::SUBNET_CLAIM, "", &piece.replace('/', "_"))
}

/// The pieces of a network, from one that depends on the node's name. Nodes that join at once rarely want the same, and
/// one that registers again finds its claim before any free piece.
fn probes(divided: &Network, node: &str) -> impl Iterator<Item = String> {
    let (network, bits) = (divided.whole, divided.bits);
    let n_pieces = 1_u64 << u32::from(bits - network.prefix_len()).min(PIECES_MAX);
    let start = stdx::Rng::new(node.bytes().fold(0_u64, |hash, byte| hash.wrapping_mul(131).wrapping_add(byte.into())))
        .below(n_pieces);
    let all = (0..n_pieces).map(move |i| {
        let offset = u128::from((start + i) % n_pieces) << (network.max_prefix_len() - bits);
        match network.addr() {
            IpAddr::V4(first) => format!("{}/{bits}", Ipv4Addr::from(u32::from(first) + offset as u32)),
            IpAddr::V6(first) => format!("{}/{bits}", Ipv6Addr::from(u128::from(first) + offset)),
        }
    });
    all.filter(|piece| parse(piece).is_some_and(|piece| divided.is_clear(&piece)))
}

/// A piece of each network that the ConfigMap does not list: the node's own, a free one, or that of a node that is gone.
fn claim(networks: &[Network], listed: &BTreeMap<String, Vec<String>>, view: &View, node: &str) -> Option<Vec<String>> {
    let listed: BTreeSet<&String> = listed.values().flatten().collect();
    let holder =
        |piece: &String| view.get(&claim_key(piece)).map(|claim| claim.value().text("spec.parentRef.name").to_string());
    let pick = |network: &Network| {
        let find = |is_usable: &dyn Fn(&str) -> bool| {
            probes(network, node)
                .find(|piece| !listed.contains(piece) && holder(piece).is_none_or(|holder| is_usable(&holder)))
        };
        find(&|holder| holder == node)
            .or_else(|| find(&|holder| view.get(&Key::new(registry::NODE, "", holder)).is_none()))
    };
    networks.iter().map(pick).collect()
}

fn claim_op(piece: &str, node: &objects::Record, view: &View, now: objects::Timestamp) -> Op {
    let key = claim_key(piece);
    let object = objects::record::encode(&objects::kinds::claim::object(&key, &node.key, &node.header.uid, now));
    match view.get(&key) {
        Some(old) => Op::Update { key, assumed: old.header.revision, object },
        None => Op::Create { key, object },
    }
}

/// Lists a node's pieces in the ConfigMap. A piece taken over from a node that is gone is no longer that node's.
fn list(map: &mut Value, node: &str, pieces: &[String]) {
    let is_taken_over = |value: &Value| split(value.as_str().unwrap_or("")).iter().any(|piece| pieces.contains(piece));
    map.object("data").retain(|key, value| !(key.starts_with(NODE_PREFIX) && is_taken_over(value)));
    map.object("data").insert(format!("{NODE_PREFIX}{node}"), pieces.join(",").into());
}

fn has_pieces(node: &Record) -> bool {
    !node.value().items("spec.podCIDRs").is_empty()
}

/// Whether new nodes get claims, in place of entries in the ConfigMap.
fn is_large(view: &View) -> bool {
    if view.list(registry::SUBNET_CLAIM, "", None).next().is_some() {
        return true;
    }
    view.get(&map_key()).is_some_and(|map| listed(&map.value()).len() >= LISTED_MAX)
}

/// The pieces that the ConfigMap lists, by node.
fn listed(map: &Value) -> BTreeMap<String, Vec<String>> {
    let entries = map.at("data").as_object().into_iter().flatten();
    let of_node = |(key, value): (&String, &Value)| {
        Some((key.strip_prefix(NODE_PREFIX)?.to_string(), split(value.as_str().unwrap_or(""))))
    };
    entries.filter_map(of_node).collect()
}

/// The transaction that gives a node its pieces. It is empty if the node has them.
fn allocation(view: &View, name: &str, now: Timestamp) -> Result<Txn, Status> {
    let node = view.get(&Key::new(registry::NODE, "", name));
    if node.is_some_and(|node| has_pieces(node)) {
        return Ok(Txn::default());
    }
    let (Some(node), Some(map)) = (node, view.get(&map_key())) else {
        let why = format!("the cluster's pod network is not set up yet (ConfigMap {NAMESPACE}/{NAME})");
        return Err(Status::unavailable(why));
    };
    let mut stored = map.value();
    let mut given = listed(&stored);
    let setting = objects::network::node_mask_size(stored.at("data").text(objects::network::NODE_CIDR_MASK_SIZE));
    let bits = setting.unwrap_or(NODE_BITS_V4);
    let divide = |text: &String| {
        let claimed = view.list(registry::SUBNET_CLAIM, "", None).map(|claim| claim.key.name.as_str());
        Some(Network::new(parse(text)?, bits, given.values().flatten().map(String::as_str).chain(claimed)))
    };
    let networks: Vec<Network> = cluster_cidrs(view).iter().filter_map(divide).collect();
    let claimed = if is_large(view) && !given.contains_key(name) { claim(&networks, &given, view, name) } else { None };
    let mut ops = Vec::new();
    let pieces = match claimed {
        Some(pieces) => {
            ops.extend(pieces.iter().map(|piece| claim_op(piece, node, view, now)));
            pieces
        }
        None => {
            for claim in view.list(registry::SUBNET_CLAIM, "", None) {
                given.entry(String::new()).or_default().push(claim.key.name.replace('_', "/"));
            }
            let is_in_use = |name: &str| name.is_empty() || view.get(&Key::new(registry::NODE, "", name)).is_some();
            let pieces = choose(&networks, &given, is_in_use, name).map_err(Status::unavailable)?;
            list(&mut stored, name, &pieces);
            pieces
        }
    };
    let mut changed = node.value();
    changed.set("spec.podCIDR", pieces.first().cloned().unwrap_or_default());
    changed.set("spec.podCIDRs", Value::from(pieces));
    ops.extend([api::change(node, changed), api::change(map, stored)].into_iter().flatten());
    Ok(Txn { ops, checks: vec![state::Check::At(map_key(), map.header.revision)], ..Txn::default() })
}

/// Gives the node its piece of the pod network, unless it has one.
pub(crate) async fn ensure(front: &Front, allocating: &tokio::sync::Mutex<()>, name: &str) -> Result<(), Status> {
    if front.store.view().get(&Key::new(registry::NODE, "", name)).is_some_and(|node| has_pieces(node)) {
        return Ok(());
    }
    // All changes to the ConfigMap conflict with each other, so this master makes one at a time.
    let mut turn = None;
    if !is_large(&front.store.view()) {
        turn = Some(allocating.lock().await);
    }
    // The ConfigMap can have filled up during the wait, and claims need no turn.
    turn.take_if(|_| is_large(&front.store.view()));
    let decide = |attempt: Attempt| Ok((allocation(attempt.view, name, front.now())?, ()));
    front.store.transact(FirstRead::Local, store::at_once(RACES_MAX), decide).await.map_err(|failure| match failure {
        Failure::Decision(status) => status,
        Failure::Store(error) => Status::unavailable(error.to_string()),
        Failure::Contended => Status::unavailable(format!(
            "cannot allocate a pod subnet to node {name}: too many concurrent changes to the pod network"
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_of_a_new_size_avoid_those_of_the_old() {
        let network =
            Network::new(parse("10.0.0.0/20").unwrap(), 22, ["10.0.1.0/24", "10.0.9.0_24", "10.0.4.0/22"].into_iter());
        assert_eq!(Vec::from_iter(network.pieces()), ["10.0.4.0/22", "10.0.12.0/22"]);
        assert_eq!(BTreeSet::from_iter(probes(&network, "n")), network.pieces().collect());
    }

    fn chosen(networks: &[&str], given: &[(&str, &str)], node: &str) -> String {
        let networks: Vec<Network> =
            networks.iter().map(|text| Network::new(parse(text).unwrap(), 24, [].into_iter())).collect();
        let given = given.iter().map(|(name, pieces)| (name.to_string(), split(pieces))).collect();
        match choose(&networks, &given, |name| !name.starts_with("gone"), node) {
            Ok(pieces) => pieces.join(" "),
            Err(why) => why,
        }
    }

    #[test]
    fn every_node_has_its_own_piece() {
        let net = ["10.244.0.0/16"];
        assert_eq!(chosen(&net, &[], "a"), "10.244.0.0/24");
        assert_eq!(chosen(&net, &[("a", "10.244.0.0/24")], "b"), "10.244.1.0/24");
        assert_eq!(chosen(&net, &[("a", "10.244.5.0/24")], "a"), "10.244.5.0/24", "it keeps what it had");
        assert_eq!(chosen(&net, &[("gone", "10.244.0.0/24")], "b"), "10.244.1.0/24", "fresh pieces first");
    }

    #[test]
    fn pieces_of_nodes_that_are_gone_are_given_again_at_last() {
        let net = ["10.0.0.0/23"];
        assert_eq!(chosen(&net, &[("a", "10.0.0.0/24"), ("gone", "10.0.1.0/24")], "b"), "10.0.1.0/24");
        let full = chosen(&net, &[("a", "10.0.0.0/24"), ("c", "10.0.1.0/24")], "b");
        assert_eq!(full, "all subnets of the pod network 10.0.0.0/23 are allocated to nodes");
    }

    #[tokio::test]
    async fn a_large_cluster_uses_every_piece_once_and_a_node_keeps_its_own() {
        let store = store::MemoryProposer::store();
        let front = Front::new(
            store,
            std::sync::Arc::new(front::workers::NoWorkers),
            std::sync::Arc::new(|| objects::Timestamp(0)),
            1,
        );
        let write = async |op: Op| drop(front.store.propose(Txn { ops: vec![op], ..Txn::default() }).await);
        let create = |key: Key, object: Value| Op::Create { key, object: objects::record::encode(&object) };
        write(create(map_key(), objects::json!({"metadata": {}, "data": {CLUSTER_CIDRS: "10.0.0.0/17,fd00::/48"}})))
            .await;
        let key = |i: usize| Key::new(registry::NODE, "", &format!("n{i}"));
        let join = async |i: usize| {
            write(create(key(i), objects::json!({"metadata": {}}))).await;
            ensure(&front, &tokio::sync::Mutex::default(), &key(i).name).await.ok()?;
            Some(front.store.view().get(&key(i))?.value().text("spec.podCIDR").to_string())
        };
        let leave = async |i: usize| {
            write(Op::Delete { key: key(i), assumed: front.store.view().get(&key(i)).unwrap().header.revision }).await
        };
        let mut given = Vec::new();
        for i in 0..128 {
            given.push(join(i).await.unwrap());
            leave(i).await;
            assert_eq!(join(i).await.as_ref(), given.last());
        }
        assert_eq!((BTreeSet::from_iter(&given).len(), join(128).await), (128, None));
        assert_eq!(
            front.store.view().get(&map_key()).unwrap().value()["data"].as_object().unwrap().len(),
            LISTED_MAX + 1
        );
        for (gone, new) in [(100, 128), (3, 129)] {
            leave(gone).await;
            assert_eq!(join(new).await.as_ref(), Some(&given[gone]));
        }
    }

    #[test]
    fn both_families_are_given() {
        assert_eq!(chosen(&["10.9.0.0/16", "fd00:9::/48"], &[], "a"), "10.9.0.0/24 fd00:9::/64");
        assert_eq!(chosen(&["10.9.1.128/25"], &[], "a"), "10.9.1.128/25", "a small network is one piece");
        assert!(are_networks("10.0.0.0/8,fd00::/48") && !are_networks("10.0.0.0") && !are_networks("10.0.0.0/40"));
    }
}
