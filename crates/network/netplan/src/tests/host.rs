//! The routes to other nodes' pods.

use super::Worker;
use crate::host::{self, Host, Link};
use expect_test::expect;
use objects::json;

/// `n2` is on the link of `n1`, and `n3` is not.
fn planned(peers: &[u8]) -> Host {
    let mut worker = Worker::new();
    for n in peers {
        let addresses = if *n == 2 { ["192.0.2.2", "2001:db8::2"] } else { ["198.51.100.3", "2001:db8:1::3"] };
        let cidrs = [format!("10.244.{n}.0/24"), format!("fd00:244:0:{n}::/64")];
        worker.set(&format!("node/n{n}"), json!({"addresses": addresses, "pod_cidrs": cidrs}));
    }
    let link = |network: &str| Link { name: "eth0".into(), network: network.parse().unwrap(), mtu: 9_000 };
    host::plan(&worker.cluster, "n1", &[link("192.0.2.1/24"), link("2001:db8::1/64")])
}

#[test]
fn only_a_node_on_another_link_needs_the_tunnel() {
    let direct = planned(&[2]);
    assert_eq!((direct.tunnel, direct.mtu), (None, 9_000));
    let mixed = planned(&[2, 3]);
    assert_eq!(mixed.mtu, 8_950);
    expect![[r#"
        route add 10.96.0.0/16 dev balsa0 proto 98
        route add 10.244.2.0/24 via 192.0.2.2 proto 98
        route add 10.244.3.0/24 via 10.244.3.0 dev balsa-vxlan onlink proto 98
        route add fd00:96::/112 dev balsa0 proto 98
        route add fd00:244:0:2::/64 via 2001:db8::2 proto 98
        route add fd00:244:0:3::/64 via fd00:244:0:3:: dev balsa-vxlan onlink proto 98"#]]
    .assert_eq(&mixed.route_commands("").join("\n"));
}

#[test]
fn correct_routes_are_kept_and_others_are_repaired() {
    let shown = "10.96.0.0/16 dev balsa0 scope link\n10.244.2.0/24 via 192.0.2.99 dev eth0\n10.244.7.0/24 via 192.0.2.7 dev eth0\n\
        fd00:96::/112 dev balsa0 metric 1024\nfd00:244:0:2::/64 via 2001:db8::2 dev eth0 metric 1024";
    let expected = ["route del 10.244.7.0/24 proto 98", "route replace 10.244.2.0/24 via 192.0.2.2 proto 98"];
    assert_eq!(planned(&[2]).route_commands(shown), expected);
}

#[test]
fn a_node_that_does_not_see_this_one_on_its_link_is_reached_through_the_tunnel() {
    let links = [Link { name: "eth0".into(), network: "192.0.2.1/24".parse().unwrap(), mtu: 1_500 }];
    for (link, has_tunnel) in [("192.0.2.2/24", false), ("192.0.2.2/32", true)] {
        let mut worker = Worker::new();
        worker.set("node/n2", json!({"addresses": ["192.0.2.2"], "links": [link], "pod_cidrs": ["10.244.2.0/24"]}));
        assert_eq!(host::plan(&worker.cluster, "n1", &links).tunnel.is_some(), has_tunnel, "{link}");
    }
}

#[test]
fn a_direct_ipv6_route_is_deleted_before_it_moves_to_the_tunnel() {
    let commands = planned(&[3]).route_commands("fd00:244:0:3::/64 via 2001:db8::3 dev eth0").join("\n");
    assert!(commands.contains("route del fd00:244:0:3::/64 proto 98\nroute add fd00:244:0:3::/64 via"), "{commands}");
}
