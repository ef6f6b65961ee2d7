//! What one namespace's network objects can and cannot do.

use super::http::Request;
use super::ingress::{certificate, ingress, rule};
use super::lab::{Family, Lab, object, service};
use super::probe::check;
use serde_json::{Value, json};
use testkit::eventually;

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// Waits until a request reaches this pod, or gets this status.
fn expect(lab: &Lab, request: Request, expected: &str) {
    let proxy = (lab.node_ip(1, Family::V4), if request.ca.is_some() { 443 } else { 80 });
    eventually("the response", || {
        let response = request.send(&lab.outside(), proxy.into())?;
        let is_right = response.body["pod"] == expected || response.status.to_string() == expected;
        is_right.then_some(()).ok_or(format!("{}{}: expected {expected}, got {response:?}", request.host, request.path))
    });
}

pub(super) fn a_host_belongs_to_its_namespace(lab: &Lab) {
    lab.apply(&[namespace("rival")]);
    lab.start(&[lab.pod("rival/thief", 2, json!({}))]);
    let tls = |secret: &str| json!([{"hosts": ["www.bank.test"], "secretName": secret}]);
    let ((ca, secret), (_, forged)) =
        (certificate("bank", "www.bank.test"), certificate("rival/forged", "www.bank.test"));
    let paths = [("Prefix", "/shop", "bank")];
    let mut own = ingress("bank", json!({"rules": [rule("www.bank.test", &paths)], "tls": tls("bank")}));
    // The rival's Ingress is older, and is edited to name the host later.
    let (wildcard, other) =
        (rule("*.bank.test", &[("Prefix", "/", "thief")]), rule("thief.test", &[("Prefix", "/", "thief")]));
    lab.apply(&[
        service("rival/thief", json!({"selector": {"name": "thief"}})),
        ingress("rival/thief", json!({"rules": [other]})),
    ]);
    lab.apply(&[service("bank", json!({"selector": {"name": "web-1"}})), secret, forged, own.clone()]);
    let get = |path| Request::get("www.bank.test", path);
    expect(lab, get("/shop"), "web-1");
    lab.cluster.eventually_prints("get configmap -n kube-system balsa-hosts.default -o yaml", "www.bank.test");
    let stolen = rule("www.bank.test", &[("Prefix", "/shop/login", "thief")]);
    lab.apply(&[ingress("rival/thief", json!({"rules": [stolen, wildcard, other], "tls": tls("forged")}))]);
    lab.cluster
        .eventually_prints("get events -n rival --field-selector involvedObject.kind=Ingress", "HostnameConflict");
    expect(lab, Request::get("thief.test", "/"), "rival/thief");
    expect(lab, Request::get("other.bank.test", "/"), "rival/thief");
    expect(lab, Request { ca: Some(&ca), ..get("/shop/login") }, "web-1");
    expect(lab, get("/unmatched"), "404");

    own["metadata"]["annotations"] = json!({"balsa.dev/share-hosts-with": "rival"});
    lab.apply(&[own]);
    expect(lab, get("/shop/login"), "rival/thief");
    lab.delete("ingress", "rival/thief");
    lab.delete("ingress", "bank");
}

pub(super) fn unapplied_restrictions_close_an_ingress(lab: &Lab) {
    lab.apply(&[service("guarded", json!({"selector": {"name": "web-1"}}))]);
    let mut guarded = ingress("guarded", json!({"rules": [rule("guarded.test", &[("Prefix", "/", "guarded")])]}));
    guarded["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/auth-type": "digest"});
    let warning =
        lab.cluster.try_kubectl(&["apply", "--warnings-as-errors", "-f", "-"], &guarded.to_string()).unwrap_err();
    assert!(warning.contains("auth-type") && warning.contains("503"), "{warning}");
    expect(lab, Request::get("guarded.test", "/"), "503");
    lab.cluster.words("annotate ingress guarded nginx.ingress.kubernetes.io/auth-type-").unwrap();
    expect(lab, Request::get("guarded.test", "/"), "web-1");
    lab.delete("ingress", "guarded");
}

pub(super) fn a_large_policy_is_enforced(lab: &Lab) {
    lab.apply(&[namespace("wide")]);
    lab.start(&[lab.pod("wide/server", 2, json!({}))]);
    let allowed = Family::V4.pick(&lab.pod_ips("client-1"));
    let blocks =
        (0..500).map(|n| format!("172.{}.{}.0/24", 16 + n / 100, n % 100 * 2)).chain([format!("{allowed}/32")]);
    let from: Vec<Value> = blocks.map(|cidr| json!({"ipBlock": {"cidr": cidr}})).collect();
    let ports: Vec<Value> = (0..400).map(|n| json!({"port": 8080 + 2 * n})).collect();
    let spec = json!({"podSelector": {}, "ingress": [{"from": from, "ports": ports}]});
    lab.apply(&[object("networking.k8s.io/v1", "NetworkPolicy", "wide/blocks", json!({"spec": spec}))]);
    let (server, inside, outside) =
        (Family::V4.pick(&lab.pod_ips("wide/server")), lab.in_pod("client-1"), lab.in_pod("client-3"));
    check(
        "a policy of 501 blocks and 400 ports",
        &[
            inside.tcp(server, 8082).reaches(&["wide/server"]),
            inside.tcp(server, 8081).dropped(),
            outside.tcp(server, 8082).dropped(),
        ],
    );
    assert!(lab.shell("worker-2", "nft list ruleset | grep -c 'dport'").trim().parse::<u32>().unwrap() < 500);
    lab.delete("networkpolicy", "wide/blocks");
}

pub(super) fn a_pod_cannot_send_from_another_address(lab: &Lab) {
    use std::net::IpAddr;
    let mut forger = lab.pod("forger", 3, json!({}));
    forger["spec"]["containers"][0]["securityContext"] = json!({"capabilities": {"add": ["NET_ADMIN"]}});
    lab.start(&[forger, lab.pod("witness", 3, json!({}))]);
    // A VPN makes its tunnel in this way.
    let tunnel = "mkdir /dev/net; mknod /dev/net/tun c 10 200; tunctl -t t0 >/dev/null && ls /sys/class/net";
    assert!(lab.exec("forger", tunnel).contains("t0"));
    for (own, witness) in lab.pod_ips("forger").into_iter().zip(lab.pod_ips("witness")) {
        let unused = match own {
            IpAddr::V4(own) => IpAddr::V4((own.to_bits() & !0xff | 250).into()),
            IpAddr::V6(own) => IpAddr::V6((own.to_bits() & !0xff | 250).into()),
        };
        let ping = |source: IpAddr| format!("ping -c 1 -W 3 -I {source} {witness} | grep -o '. packets received';");
        let script = format!("{} ip address add {unused} dev eth0; sleep 1; {}", ping(own), ping(unused));
        assert_eq!(lab.exec("forger", &script).trim(), "1 packets received\n0 packets received", "{own}");
    }
    let witness = lab.pod_ips("witness")[0];
    let script =
        format!("ip link set eth0 address 02:00:00:00:00:01; ping -c 2 -W 2 {witness} | grep -o '. packets received'");
    assert_eq!(lab.exec("forger", &script).trim(), "0 packets received", "with another MAC address");
}

pub(super) fn a_pod_cannot_advertise_another_address(lab: &Lab) {
    use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sockopt};
    use std::net::{IpAddr, SocketAddrV6};
    use std::os::fd::AsRawFd;
    lab.start(&[lab.pod("advertiser", 2, json!({})), lab.pod("listener", 2, json!({}))]);
    let address = |pod| match Family::V6.pick(&lab.pod_ips(pod)) {
        IpAddr::V6(address) => address,
        IpAddr::V4(_) => unreachable!(),
    };
    let open = || socket::socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6);
    let raw = lab.in_pod("advertiser").enter(open).unwrap();
    socket::setsockopt(&raw, sockopt::Ipv6Ttl, &255).unwrap();
    let listener = SockaddrIn6::from(SocketAddrV6::new(address("listener"), 0, 0, 0));
    // The listener knows both pods, and gets an advertisement for each that overrides the MAC address.
    let believes = |pod| {
        let target = address(pod);
        eventually("a neighbor entry", || lab.exec("listener", &format!("ping -c 1 {target}; true")).contains("ttl="));
        let message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &target.octets(), &[2, 1, 2, 0, 0, 0, 0, 9]].concat();
        socket::sendto(raw.as_raw_fd(), &message, &listener, MsgFlags::empty()).unwrap();
        lab.exec("listener", &format!("sleep 0.5; ip -6 neigh show to {target}")).contains("02:00:00:00:00:09")
    };
    assert!(!believes("web-2"), "another pod's address");
    assert!(believes("advertiser"), "the pod's own address");
}
