//! The peers and routes of the encrypted network.

use super::Worker;
use crate::encryption::{self, Known, Plan};
use crate::host::{self, Host, Link};
use expect_test::expect;
use mesh::{Phase, PublicKey};
use objects::json;

/// Each node is its address, and the one that the masters see. The first one is `n1`.
fn planned(phase: Phase, nodes: &[(&str, &str)]) -> (Worker, Plan, Host) {
    let mut worker = Worker::new();
    worker.cluster.settings.encryption.phase = phase;
    for (n, (address, seen_at)) in (1..).zip(nodes) {
        let tunnel = json!({"key": PublicKey([n; 32]), "seen_at": seen_at, "generation": 0});
        let node = json!({"addresses": [address], "pod_cidrs": [format!("10.244.{n}.0/24")], "tunnel": tunnel});
        worker.set(&format!("node/n{n}"), node);
    }
    let links = [Link { name: "eth0".into(), network: format!("{}/24", nodes[0].0).parse().unwrap(), mtu: 1_500 }];
    let mut host = host::plan(&worker.cluster, "n1", &links);
    let plan = encryption::plan(&worker.cluster, "n1", &links, &Known::default(), &host).unwrap();
    plan.reroute(&worker.cluster, &[(PublicKey([3; 32]), 1_320)].into(), &mut host);
    (worker, plan, host)
}

/// The addresses that each peer may send from, besides its subnet.
fn addresses(nodes: &[(&str, &str)]) -> String {
    let (_, plan, _) = planned(Phase::Enforced, nodes);
    format!("{:?}", Vec::from_iter(plan.config.peers.iter().map(|peer| &peer.subnets[1..])))
}

const MIXED: [(&str, &str); 3] =
    [("192.0.2.1", "192.0.2.1"), ("192.0.2.2", "192.0.2.2"), ("192.168.1.2", "198.51.100.3")];

#[test]
fn routes_keep_their_source_and_move_only_when_all_nodes_accept() {
    let (_, _, host) = planned(Phase::Sending, &MIXED);
    let commands = host.route_commands("").join("\n");
    expect![[r#"
        route add 10.96.0.0/16 dev balsa0 proto 98
        route add 10.244.0.0/16 dev balsa-wg src 10.244.1.0 proto 98
        route add 10.244.2.0/24 dev balsa-wg src 192.0.2.1 proto 98
        route add 10.244.3.0/24 dev balsa-wg src 10.244.1.0 mtu 1320 proto 98
        route add fd00:96::/112 dev balsa0 proto 98"#]]
    .assert_eq(&commands);
    assert!(host.route_commands(&commands.replace("route add ", "")).is_empty());
    assert!(host.mtu == 1_420 && host.tunnel.is_some() && planned(Phase::Enforced, &MIXED).2.tunnel.is_none());
    assert!(!planned(Phase::Accepting, &MIXED).2.route_commands("").concat().contains(mesh::DEVICE));
}

#[test]
fn a_worker_gets_only_an_address_that_is_shown_to_be_its_own() {
    assert_eq!(addresses(&MIXED), "[[192.0.2.2/32], []]");
    let claims =
        [MIXED[0], ("192.0.2.2", "192.0.2.9"), MIXED[1], ("10.244.1.5", "10.244.1.5"), ("192.0.2.77", "192.0.2.8")];
    assert_eq!(addresses(&claims), "[[], [192.0.2.2/32], [], []]");
    let homes =
        [MIXED[2], ("192.168.1.3", "198.51.100.3"), ("192.168.1.3", "203.0.113.1"), ("192.168.1.2", "203.0.113.2")];
    assert_eq!(addresses(&homes), "[[], [], []]");
    let (_, plan, _) = planned(Phase::Enforced, &homes);
    let neighbour = "192.168.1.3".parse().unwrap();
    assert!(plan.rules.hosts.contains(&neighbour) && plan.config.peers[0].unproven == [neighbour]);
}

/// What `n1`, at 10.0.0.1/24, does with the addresses of one other node. It has a key unless `seen_at` is empty.
fn handling(addresses: &[&str], links: &[&str], seen_at: &str) -> String {
    handling_with(addresses, links, seen_at, &Known::default())
}

fn handling_with(addresses: &[&str], links: &[&str], seen_at: &str, known: &Known) -> String {
    let (mut worker, ..) = planned(Phase::Enforced, &[("10.0.0.1", "10.0.0.1")]);
    let mut node = json!({"addresses": addresses, "links": links, "pod_cidrs": ["10.244.2.0/24"]});
    if !seen_at.is_empty() {
        node["tunnel"] = json!({"key": PublicKey([2; 32]), "seen_at": seen_at, "generation": 0});
    }
    worker.set("node/n2", node);
    let links = [Link { name: "eth0".into(), network: "10.0.0.1/24".parse().unwrap(), mtu: 1_500 }];
    let plan = encryption::plan(&worker.cluster, "n1", &links, known, &Host::default()).unwrap();
    let tunneled = plan.config.peers.iter().flat_map(|peer| &peer.subnets[1..]).map(|host| host.addr());
    assert!(tunneled.clone().all(|address| plan.rules.hosts.contains(&address)));
    let attracted = tunneled.filter(|address| !plan.rules.replies_only.contains(address));
    let mut lines = Vec::from_iter(attracted.map(|address| format!("{address} tunneled")));
    for exception in &plan.config.exceptions {
        assert_eq!(plan.rules.hosts.contains(&exception.address), exception.reason.is_dropped());
        lines.push(format!("{} {:?}", exception.address, exception.reason));
    }
    lines.join(", ")
}

#[test]
fn every_address_is_tunneled_dropped_or_a_listed_private_one_behind_nat() {
    for (addresses, links, seen_at, expected) in [
        (&["192.0.2.2"][..], &["192.0.2.1/24"][..], "192.0.2.1", "192.0.2.1 tunneled, 192.0.2.2 Unproven"),
        (&["10.9.0.2"], &["192.0.2.1/24"], "192.0.2.1", "192.0.2.1 tunneled, 10.9.0.2 Unproven"),
        (&["192.168.1.2", "2001:db8::2"], &[], "192.0.2.1", "192.168.1.2 BehindNat, 2001:db8::2 Unproven"),
        (&["192.168.1.2", "2001:db8::2"], &[], "2001:db8::2", "2001:db8::2 tunneled, 192.168.1.2 Unproven"),
        (&["192.0.2.2"], &[], "198.51.100.1", "192.0.2.2 Unproven"),
        // A load balancer on this node's link.
        (&["10.0.0.2"], &[], "10.0.0.254", "10.0.0.2 Unproven"),
        (&["10.0.0.2"], &[], "198.51.100.1", "10.0.0.2 BehindNat"),
        // A revoked worker.
        (&["10.0.0.2"], &[], "", "10.0.0.2 NoKey"),
    ] {
        assert_eq!(handling(addresses, links, seen_at), expected);
    }
}

#[test]
fn a_proof_puts_an_address_into_the_tunnel_unless_the_node_has_no_key() {
    for (name, address, seen_at, expected) in [
        ("n2", "10.0.0.2", "198.51.100.1", "tunneled"),
        ("n2", "192.0.2.2", "198.51.100.1", "tunneled"),
        ("n3", "192.0.2.2", "198.51.100.1", "Unproven"),
        ("n2", "2001:db8::2", "198.51.100.1", "tunneled"),
        ("n3", "2001:db8::2", "198.51.100.1", "Unproven"),
        ("n2", "10.0.0.2", "", "NoKey"),
    ] {
        let mut known = Known::default();
        known.proven.insert((name.into(), address.parse().unwrap()));
        assert_eq!(handling_with(&[address], &[], seen_at, &known), format!("{address} {expected}"));
    }
    let (_, plan, _) = planned(Phase::Accepting, &MIXED);
    assert_eq!(
        format!("{:?}", Vec::from_iter(plan.config.peers.iter().map(|peer| &peer.unproven))),
        "[[], [192.168.1.2]]"
    );
}

#[test]
fn a_node_starts_sending_only_when_its_paths_to_the_ready_nodes_work() {
    let (mut worker, ..) = planned(Phase::Sending, &MIXED);
    for (applied, verified, absent, expected) in [
        (Some(Phase::Accepting), &[2][..], &[][..], Phase::Accepting),
        (Some(Phase::Accepting), &[2, 3], &[], Phase::Sending),
        (Some(Phase::Accepting), &[2], &["n3"], Phase::Sending),
        (Some(Phase::Sending), &[], &[], Phase::Sending),
        // The worker has restarted.
        (None, &[], &[], Phase::Accepting),
    ] {
        worker.cluster.settings.encryption.is_rising = true;
        worker.cluster.settings.encryption.absent = absent.iter().map(|name| (*name).into()).collect();
        let known =
            Known { applied, verified: verified.iter().map(|n| PublicKey([*n; 32])).collect(), ..Known::default() };
        let plan = encryption::plan(&worker.cluster, "n1", &[], &known, &Host::default()).unwrap();
        assert_eq!(
            (plan.rules.phase, plan.config.checked.len()),
            (expected, if expected == Phase::Sending { 0 } else { 2 })
        );
    }
    // On the way to `Off`, the others can still be enforcing.
    worker.cluster.settings.encryption.is_rising = false;
    let plan = encryption::plan(&worker.cluster, "n1", &[], &Known::default(), &Host::default()).unwrap();
    assert_eq!(plan.rules.phase, Phase::Sending);
}

#[test]
fn a_public_address_is_a_candidate_and_is_tunneled_only_if_one_node_is_seen_there() {
    let (public, other) = ("203.0.113.2".parse().unwrap(), "203.0.113.3");
    for (seen_at, is_tunneled) in
        [(["203.0.113.2", other], true), ([other, "192.0.2.9"], false), (["203.0.113.2"; 2], false)]
    {
        let (mut worker, ..) =
            planned(Phase::Enforced, &[MIXED[0], ("10.0.0.2", seen_at[0]), ("10.0.0.3", seen_at[1])]);
        worker.cluster.nodes.get_mut("n2").unwrap().public = vec![public];
        let [peer, own] = ["n1", "n2"]
            .map(|name| encryption::plan(&worker.cluster, name, &[], &Known::default(), &Host::default()).unwrap());
        assert!(peer.config.peers[0].endpoints.contains(&(public, mesh::PORT).into()));
        let is_listed = peer.config.exceptions.iter().any(|exception| exception.address == public);
        assert_eq!(
            [peer.rules.hosts.contains(&public), !is_listed, own.rules.translated == [public]],
            [is_tunneled; 3]
        );
        assert!(!own.rules.hosts.contains(&public));
    }
}

#[test]
fn only_the_neighbours_of_a_listed_address_can_be_the_source_of_an_older_connection() {
    let (mut worker, ..) = planned(Phase::Enforced, &MIXED);
    for (name, links) in [("n2", ["192.0.2.2/24", "192.0.2.22/24", "172.17.0.1/16"]), ("n3", ["192.168.1.3/24"; 3])] {
        worker.cluster.nodes.get_mut(name).unwrap().links = links.map(|link| link.parse().unwrap()).into();
    }
    let plan = encryption::plan(&worker.cluster, "n1", &[], &Known::default(), &Host::default()).unwrap();
    assert_eq!(format!("{:?}", plan.rules.unlisted), "{192.0.2.22}");
}

#[test]
fn an_address_of_two_nodes_is_not_reached_in_plain_text() {
    let (_, plan, _) = planned(Phase::Enforced, &[MIXED[0], MIXED[1], MIXED[1]]);
    assert_eq!((plan.rules.hosts.len(), plan.problems.len()), (1, 1));
    assert!(plan.config.peers.iter().all(|peer| peer.subnets.len() == 1));
}

#[test]
fn switching_on_and_off_leaves_no_rule_behind() {
    let (mut worker, plan, _) = planned(Phase::Accepting, &MIXED);
    let (mut kernel, mut before) = (super::kernel::Kernel::default(), super::kernel::Kernel::default());
    let first = crate::nft::script(&worker.update().rules);
    kernel.run(&first);
    before.run(&first);
    for phase in [Phase::Accepting, Phase::Sending, Phase::Enforced, Phase::Sending, Phase::Accepting, Phase::Off] {
        worker.local.encryption =
            (phase != Phase::Off).then(|| encryption::Rules { phase, ..plan.rules.clone() }.into());
        kernel.run(&crate::nft::script(&worker.update().rules));
        assert_eq!(format!("{kernel:?}").contains("ip saddr 10.244.0.0/16 counter drop"), phase == Phase::Enforced);
    }
    assert_eq!(kernel, before);
}
