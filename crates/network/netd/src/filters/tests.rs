//! Rulesets as their programs list them, and the connections that they drop.

use super::*;
use serde_json::{Value, json};

/// The input chains of ufw 0.36 that allows 22, 80 and 443, without those that only log.
const UFW: &str = r#"-P INPUT DROP
-N ufw-after-input
-N ufw-before-input
-N ufw-not-local
-N ufw-skip-to-policy-input
-N ufw-user-input
-A INPUT -j ufw-before-input
-A INPUT -j ufw-after-input
-A ufw-after-input -m addrtype --dst-type BROADCAST -j ufw-skip-to-policy-input
-A ufw-after-input -m limit --limit 3/min --limit-burst 10 -j LOG --log-prefix "[UFW BLOCK] "
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -m conntrack --ctstate INVALID -j DROP
-A ufw-before-input -p icmp -m icmp --icmp-type 8 -j ACCEPT
-A ufw-before-input -p udp -m udp --sport 67 --dport 68 -j ACCEPT
-A ufw-before-input -j ufw-not-local
-A ufw-before-input -d 224.0.0.251/32 -p udp -m udp --dport 5353 -j ACCEPT
-A ufw-before-input -j ufw-user-input
-A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
-A ufw-not-local -j DROP
-A ufw-skip-to-policy-input -j DROP
-A ufw-user-input -p tcp -m tcp --dport 22 -j ACCEPT
-A ufw-user-input -p tcp -m multiport --dports 80,443 -j ACCEPT
"#;

/// The Ingress, DNS, and Raft from two hosts.
fn wanted() -> Vec<Connection> {
    let tcp = |source, port| Connection { source, protocol: "tcp", port, is_ipv6: false, is_translated: false };
    let raft = [2, 3].map(|host| tcp(Source::Host([10, 0, 0, host].into()), 6444));
    [[tcp(Source::Anywhere, 443)].as_slice(), &Connection::to_dns(None, false), &raft].concat()
}

fn with_iptables(listing: &str) -> Option<Blocked> {
    Firewall(vec![Filter::of_iptables(Hook::Input, "ip", listing, "iptables")]).check(&wanted())
}

fn with_nftables(policy: &str, rules: &[(&str, Value)]) -> Option<Blocked> {
    let rules = rules.iter().map(|(chain, statements)| json!({"rule": {"chain": chain, "expr": statements}}));
    let objects = Vec::from_iter([json!({"chain": {"name": "in", "policy": policy}})].into_iter().chain(rules));
    let table = nftables::parse(&json!({"nftables": objects}), "in");
    Firewall(vec![Filter {
        hook: Hook::Input,
        family: "inet".into(),
        table,
        manager: Manager::Nftables("inet t in".into()),
    }])
    .check(&wanted())
}

#[test]
fn ufw_gets_lasting_rules_for_the_pods_and_the_members_only() {
    let blocked = with_iptables(UFW).unwrap();
    assert_eq!(
        blocked.connections,
        "tcp/10053 from pods, udp/10053 from pods, tcp/6444 from 10.0.0.2, tcp/6444 from 10.0.0.3"
    );
    assert_eq!(
        blocked.remedy,
        "Run: ufw prepend allow in on balsa0 to any port 10053 proto tcp comment balsa; \
         ufw prepend allow in on balsa0 to any port 10053 proto udp comment balsa; \
         ufw prepend allow from 10.0.0.2 to any port 6444 proto tcp comment balsa; \
         ufw prepend allow from 10.0.0.3 to any port 6444 proto tcp comment balsa"
    );
}

#[test]
fn a_rule_for_one_source_does_not_open_the_port_for_another() {
    let added = "-A ufw-user-input -i balsa+ -j ACCEPT\n\
        -A ufw-user-input -s 10.0.0.2/32 -p tcp -m multiport --dports 6443:6444 -m comment --comment \"a \\\" -j DROP\" -j ACCEPT";
    assert_eq!(with_iptables(&format!("{UFW}{added}")).unwrap().connections, "tcp/6444 from 10.0.0.3");
}

#[test]
fn only_a_certain_drop_is_reported() {
    for (rules, is_reported) in [
        ("-P INPUT ACCEPT", false),
        ("-P INPUT ACCEPT\n-A INPUT -m set --match-set banned src -j DROP", false),
        ("-P INPUT DROP\n-A INPUT -m set --match-set friends src -j ACCEPT", false),
        ("-P INPUT DROP\n-A INPUT ! -i lo -j ACCEPT", false),
        ("-P INPUT ACCEPT\n-N a\n-A INPUT -g a\n-A INPUT -j DROP", false),
        ("-P INPUT ACCEPT\n-N a\n-A INPUT -j a\n-A INPUT -j REJECT --reject-with icmp-host-prohibited", true),
        ("-P INPUT ACCEPT\n-A INPUT -p udp -j DROP\n-A INPUT -j ACCEPT", true),
    ] {
        assert_eq!(with_iptables(rules).is_some(), is_reported, "{rules}");
    }
}

#[test]
fn nftables_rules_are_followed_through_maps_and_jumps() {
    let test = |left: Value, right: Value| json!({"match": {"op": "==", "left": left, "right": right}});
    let field = |protocol: &str, field: &str| json!({"payload": {"protocol": protocol, "field": field}});
    let accept = json!({"accept": null});
    let states = json!({"key": {"ct": {"key": "state"}}, "data": {"set": [["established", accept], ["invalid", {"drop": null}]]}});
    let members = test(field("ip", "saddr"), json!({"prefix": {"addr": "10.0.0.0", "len": 30}}));
    let rules = [
        ("in", json!([{"vmap": states}])),
        ("in", json!([test(json!({"meta": {"key": "iif"}}), json!("lo")), accept])),
        ("in", json!([test(field("icmp", "type"), json!("echo-request")), accept])),
        ("in", json!([{"counter": {}}, {"jump": {"target": "open"}}])),
        ("open", json!([members, test(field("tcp", "dport"), json!({"range": [6443, 6444]})), accept])),
        ("open", json!([test(field("tcp", "dport"), json!({"set": [443, 10053]})), accept])),
    ];
    assert_eq!(
        with_nftables("drop", &rules).unwrap().remedy,
        "Also add the rules to the saved ones, as in /etc/nftables.conf. \
         Run: nft insert rule inet t in iifname balsa0 udp dport 10053 accept"
    );
    assert_eq!(with_nftables("accept", &rules), None);
    assert_eq!(with_nftables("drop", &[("in", json!([test(field("th", "dport"), json!("@ports")), accept]))]), None);
}

#[test]
fn firewalld_accepts_translated_connections_and_rejects_the_others() {
    let translated = json!({"match": {"op": "in", "left": {"ct": {"key": "status"}}, "right": "dnat"}});
    let rules = |ty: &str| [("in", json!([translated, {"accept": null}])), ("in", json!([{"reject": {"type": ty}}]))];
    let blocked = with_nftables("accept", &rules("icmpx")).unwrap();
    assert_eq!(blocked.connections, "tcp/443, tcp/6444 from 10.0.0.2, tcp/6444 from 10.0.0.3");
    assert_eq!(with_nftables("accept", &rules("icmpv6")), None);
    let remedy = advice::of(&[(&Manager::Firewalld, wanted()[..1].iter().copied().collect())]).unwrap().remedy;
    assert_eq!(remedy, "Run: firewall-cmd --permanent --add-port=443/tcp; firewall-cmd --reload");
}

#[test]
fn a_dormant_table_drops_nothing() {
    let listing =
        |flags: Value| json!({"nftables": [{"table": {"flags": flags}}, {"chain": {"name": "in", "policy": "drop"}}]});
    let drops = |flags| nftables::parse(&listing(flags), "in").drops(&Packet { connection: wanted()[0], route: None });
    assert_eq!([json!("dormant"), json!(["dormant"]), Value::Null].map(drops), [false, false, true]);
}

#[test]
fn an_ipv6_chain_does_not_drop_ipv4() {
    assert_eq!(
        Firewall(vec![Filter::of_iptables(Hook::Input, "ip6", "-P INPUT DROP", "ip6tables")]).check(&wanted()),
        None
    );
}

#[test]
fn a_final_reject_in_a_forward_chain_is_found() {
    let check = |rules: &str| {
        Firewall(vec![Filter::of_iptables(Hook::Forward, "ip", rules, "iptables")]).blocked_forwarding(
            "eth0",
            &["eth0".into()].into(),
            false,
        )
    };
    let reject = "-A FORWARD -j REJECT --reject-with icmp-host-prohibited";
    let blocked = check(&format!("-A FORWARD -o docker0 -j ACCEPT\n{reject}")).unwrap();
    assert_eq!(blocked.connections.split(", ").count(), 4);
    assert!(
        blocked
            .remedy
            .contains("Run: iptables -I FORWARD -i balsa0 -j ACCEPT; iptables -I FORWARD -o balsa0 -j ACCEPT;")
    );
    let outward = format!("-A FORWARD -i balsa0 -j ACCEPT\n{reject}");
    assert_eq!(check(&outward).unwrap().connections, "traffic to node ports, traffic from other nodes");
    assert_eq!(check(&format!("-A FORWARD -o balsa0 -j ACCEPT\n{outward}")), None);
    assert_eq!(check("-P FORWARD DROP"), None, "the worker appends its rules");
    assert_eq!(check("-A FORWARD -p tcp --dport 25 -j REJECT"), None);
}

#[test]
fn firewalld_needs_a_zone_and_a_policy_for_the_pods() {
    let interface =
        |key: &str, name: &str| json!({"match": {"op": "==", "left": {"meta": {"key": key}}, "right": name}});
    let accepts = |key, name| json!([interface(key, name), {"accept": null}]);
    let check = |rules: Vec<Value>| {
        let rules = rules.into_iter().chain([json!([{"reject": {"type": "icmpx"}}])]);
        let objects = Vec::from_iter(rules.map(|statements| json!({"rule": {"chain": "f", "expr": statements}})));
        let table = nftables::parse(&json!({"nftables": objects}), "f");
        let filter = Filter { hook: Hook::Forward, family: "inet".into(), table, manager: Manager::Firewalld };
        Firewall(vec![filter]).blocked_forwarding("eth0", &["eth0".into()].into(), false)
    };
    let remedy = check(vec![accepts("iifname", "docker0"), accepts("iifname", "balsa0")]).unwrap().remedy;
    assert!(
        remedy.contains("--policy=to-balsa --add-egress-zone=balsa") && remedy.ends_with("; firewall-cmd --reload")
    );
    assert_eq!(check(vec![accepts("iifname", "balsa0"), accepts("oifname", "balsa0")]), None);
}

#[test]
fn a_closed_uplink_matters_only_if_other_nodes_are_routed_through_it() {
    let rules = "-A FORWARD -m conntrack --ctstate DNAT -j ACCEPT\n-A FORWARD -i eth0 -j DROP";
    let firewall = Firewall(vec![Filter::of_iptables(Hook::Forward, "ip", rules, "iptables")]);
    let is_blocked = |routes: &str| firewall.blocked_forwarding("eth0", &peer_interfaces(routes), false).is_some();
    let tunneled = "10.96.0.0/16 dev balsa0 scope link\n10.224.1.0/24 via 10.224.1.0 dev balsa-vxlan onlink";
    assert_eq!(["", tunneled, "10.224.1.0/24 via 10.0.0.2 dev eth0"].map(is_blocked), [false, false, true]);
}
