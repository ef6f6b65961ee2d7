//! The network while masters or workers are down.

use super::dns::{self, address_case};
use super::dns_wire::query;
use super::hosts::all_paths;
use super::http::Request;
use super::ingress::{certificate, ingress, rule};
use super::lab::{Family, Lab, WEB, addresses, balancer_ips, cluster_ips, items, object};
use super::load_balancers::{announcer, balance};
use super::probe::{check, check_now, check_within};
use serde_json::json;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use testkit::eventually;

pub(super) const PLANTED: &str = "connection:/planted-panic,connection:planted-panic";

pub(super) fn api_service_follows_the_masters(lab: &Lab) {
    let access = ::client::Access::read(&lab.cluster.dir.join("kubeconfig")).unwrap();
    let admin = access.identity.clone().unwrap();
    let admin = pki::Credential { certificate: admin.certificate, key: admin.key };
    let api = cluster_ips(&lab.get("service", "kubernetes"))[0];
    let (clients, api_text) = ([lab.in_pod("client-1"), lab.on_node(3)], api.to_string());
    let check_masters = |live: &[u8]| {
        let expected: Vec<IpAddr> = live.iter().map(|n| lab.link_address(10 + n, Family::V4)).collect();
        lab.wait_for("endpoints", "kubernetes", &format!("{expected:?}"), |endpoints| {
            let mut all: Vec<_> =
                items(&endpoints["subsets"]).iter().flat_map(|one| addresses(&one["addresses"])).collect();
            all.sort();
            all == expected
        });
        // Clients verify the certificate against either name. A dead master among three would get one of these 24
        // requests in all but one of 16,000 runs.
        let hosts = ["kubernetes.default.svc", &api_text];
        eventually("the live masters to serve the API's Service", || {
            (0..24).try_for_each(|i| {
                let request = Request::get(hosts[i % 2], "/api/v1/namespaces/default");
                let request = Request { ca: Some(&access.ca), identity: Some(&admin), ..request };
                let response = request.send(&clients[i / 12], (api, 443).into())?;
                (response.body["kind"] == "Namespace").then_some(()).ok_or(format!("{response:?}"))
            })
        });
    };
    check_masters(&[1, 2, 3]);
    let leader = lab.cluster.leader();
    lab.cluster.dev(&["kill", &leader]);
    check_masters(&Vec::from_iter((1..=3).filter(|n| leader != format!("master-{n}"))));
    lab.cluster.dev(&["start", &leader]);
    check_masters(&[1, 2, 3]);
}

pub(super) fn masters_down(lab: &Lab) {
    let service = balance(lab, "lasting", json!({}));
    let (ca, secret) = certificate("lasting", "lasting.test");
    let spec = json!({
        "tls": [{"hosts": ["lasting.test"], "secretName": "lasting"}],
        "rules": [rule("lasting.test", &[("Prefix", "/", "lasting")])],
    });
    let policy = json!({"spec": {"podSelector": {"matchLabels": {"name": "client-1"}}, "policyTypes": ["Ingress"]}});
    lab.apply(&[secret, ingress("lasting", spec), object("networking.k8s.io/v1", "NetworkPolicy", "lasting", policy)]);

    let (outside, pods) = (lab.outside(), ["client-1", "web-2", "client-3"].map(|name| lab.in_pod(name)));
    let mut probes = all_paths(lab);
    probes.extend(balancer_ips(&service).into_iter().map(|ip| outside.tcp(ip, 80).reaches(WEB)));
    probes.extend(lab.pod_ips("client-1").into_iter().map(|ip| pods[2].tcp(ip, 8080).dropped()));
    let name = "lasting.default.svc.cluster.local";
    let records: Vec<_> = cluster_ips(&service).into_iter().map(|ip| address_case(name, &[ip])).collect();
    let dns_server = dns::server(lab);
    let check_servers = || {
        dns::check_records(dns_server, &pods, &records);
        for (worker, (ca, port)) in lab.workers.iter().flat_map(|n| [(n, (None, 80)), (n, (Some(ca.as_str()), 443))]) {
            let request = Request { ca, ..Request::get("lasting.test", "/") };
            let reply = request.wait_for(&outside, (lab.node_ip(*worker, Family::V4), port).into(), 200);
            assert!(WEB.iter().any(|pod| reply["pod"] == *pod), "{reply}");
        }
    };
    check("before the outage", &probes);
    check_servers();

    (1..=3).for_each(|n| drop(lab.cluster.dev(&["kill", &format!("master-{n}")])));
    check_now("without masters", &probes);
    check_servers();

    let workers: Vec<String> = lab.workers.iter().map(|n| format!("worker-{n}")).collect();
    workers.iter().for_each(|worker| drop(lab.cluster.dev(&["kill", worker])));
    for worker in &workers {
        // A reboot would also remove the rules and the routes.
        lab.shell(worker, "nft flush ruleset; ip -4 route flush proto 98; ip -6 route flush proto 98");
        lab.cluster.dev(&["start", worker]);
    }
    check("after the workers restarted without masters", &probes);
    check_servers();

    lab.cluster.dev(&["up"]);
    check_now("after the masters returned", &probes);
    lab.delete("networkpolicy", "lasting");
}

pub(super) fn pool_address_moves(lab: &Lab) {
    // worker-3 has no endpoints. Services are spread over the nodes by name.
    let name = |i| format!("moving-{i}");
    let (name, service) = (0..20)
        .map(|i| (name(i), balance(lab, &name(i), json!({}))))
        .find(|(_, service)| announcer(service) == Some(3))
        .expect("worker-3 announces one of 20 Services");
    let ips = balancer_ips(&service);
    let probes: Vec<_> =
        ips.iter().flat_map(|ip| lab.outside().both(*ip, [80, 80])).map(|one| one.reaches(WEB)).collect();
    check("before the node dies", &probes);
    // Without the cut, the kernel of the dead worker would still forward for clients that know its MAC address.
    lab.cluster.dev(&["cut", "worker-3"]);
    lab.cluster.dev(&["kill", "worker-3"]);
    let moved =
        lab.wait_for("service", &name, "another announcer", |service| matches!(announcer(service), Some(1 | 2)));
    assert_eq!(balancer_ips(&moved), ips);
    // This is shorter than the lifetime of a neighbour entry, so the new node must have announced the address.
    check_within(Duration::from_secs(4), "after the node died", &probes);
}

pub(super) fn a_worker_restarts_without_a_failed_request(lab: &Lab) {
    lab.expose("steady", json!({}));
    lab.apply(&[ingress("steady", json!({"rules": [rule("steady.test", &[("Prefix", "/", "steady")])]}))]);
    let (outside, client, server) = (lab.outside(), lab.in_pod("client-1"), dns::server(lab));
    let proxy = (lab.node_ip(1, Family::V4), 80).into();
    let request = Request::get("steady.test", "/");
    request.wait_for(&outside, proxy, 200);
    let is_done = AtomicBool::new(false);
    let repeat = |attempt: &(dyn Fn() -> Result<(), String> + Sync)| {
        let (mut n_sent, mut failures) = (0, Vec::new());
        while !is_done.load(Ordering::Relaxed) {
            n_sent += 1;
            failures.extend(attempt().err());
            // Paces the load.
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(n_sent > 10 && failures.is_empty(), "{} of {n_sent} failed: {:?}", failures.len(), failures.first());
    };
    let resolve = |is_tcp: bool| match query(&client, server, is_tcp, "A", "steady.default.svc.cluster.local") {
        Ok(answers) if matches!(&answers[..], [only] if only.starts_with("A ")) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    let get = |request: Request| match request.send(&outside, proxy)? {
        response if response.status == 200 => Ok(()),
        response => Err(format!("{response:?}")),
    };
    std::thread::scope(|scope| {
        scope.spawn(|| repeat(&|| resolve(false)));
        scope.spawn(|| repeat(&|| resolve(true)));
        scope.spawn(|| repeat(&|| get(request)));
        scope.spawn(|| repeat(&|| get(Request { is_http2: true, ..request })));
        let restarts = scope.spawn(|| {
            for _ in 0..10 {
                lab.cluster.dev(&["kill", "worker-1"]);
                lab.cluster.dev(&["start", "worker-1"]);
                // Each restart happens under load, and apart from the next.
                std::thread::sleep(Duration::from_millis(500));
            }
        });
        let restarted = restarts.join();
        is_done.store(true, Ordering::Relaxed);
        restarted.unwrap();
    });
    // Only the last edge process is left, and it follows changes.
    lab.delete("ingress", "steady");
    eventually("the route to be removed", || get(request).is_err());
    eventually("one edge process", || {
        match lab.shell("worker-1", "ss -Hlunp sport = :10053").matches("pid=").count() {
            // The edge process has the socket twice.
            2 => Ok(()),
            n => Err(format!("the DNS socket is open {n} times")),
        }
    });
}

/// The process that has the DNS socket of `worker-1`.
fn edge_process(lab: &Lab) -> Option<i32> {
    lab.shell("worker-1", "ss -Hlunp sport = :10053").split_once("pid=")?.1.split(',').next()?.parse().ok()
}

pub(super) fn a_panic_ends_one_request_or_query(lab: &Lab) {
    let (outside, client, server) = (lab.outside(), lab.in_pod("client-1"), dns::server(lab));
    let (proxy, before) = ((lab.node_ip(1, Family::V4), 80).into(), edge_process(lab).unwrap());
    for is_second in [false, true] {
        let request = |path| Request { is_http2: is_second, ..Request::get("unrouted.test", path) };
        assert!(request("/planted-panic").send(&outside, proxy).is_err());
        assert_eq!(request("/").send(&outside, proxy).unwrap().status, 404);
        assert!(query(&client, server, is_second, "A", "planted-panic.default.svc.cluster.local").is_err());
        assert_eq!(query(&client, server, is_second, "A", "kubernetes.default.svc.cluster.local").unwrap().len(), 1);
    }
    assert_eq!(edge_process(lab), Some(before));
}

pub(super) fn a_hung_edge_process_is_replaced(lab: &Lab) {
    let hung = edge_process(lab).unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(hung), nix::sys::signal::Signal::SIGSTOP).unwrap();
    lab.expose("meanwhile", json!({}));
    let (client, server) = (lab.in_pod("client-1"), dns::server(lab));
    eventually("a new edge process", || {
        match query(&client, server, false, "A", "meanwhile.default.svc.cluster.local") {
            Ok(answers) if matches!(&answers[..], [only] if only.starts_with("A ")) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert!(edge_process(lab).is_some_and(|now| now != hung));
}

pub(super) fn session_affinity_outlasts_a_restart(lab: &Lab) {
    let service = lab.expose("loyal", json!({"sessionAffinity": "ClientIP"}));
    let clients = [lab.in_pod("client-1"), lab.in_pod("web-1"), lab.on_node(1)];
    let probes = Vec::from_iter(
        cluster_ips(&service)
            .into_iter()
            .flat_map(|ip| clients.iter().flat_map(move |client| client.both(ip, [80, 80]))),
    );
    let first = Vec::from_iter(probes.iter().map(|probe| eventually("the first reply", || probe.pod())));
    let sticky = Vec::from_iter(probes.into_iter().zip(&first).map(|(probe, pod)| probe.reaches(&[pod])));
    lab.cluster.dev(&["kill", "worker-1"]);
    lab.cluster.dev(&["start", "worker-1"]);
    // Once a new Service works, the new process has written its rules.
    let ip = cluster_ips(&lab.expose("after-the-restart", json!({})))[0];
    check("a new Service", &[clients[0].tcp(ip, 80).reaches(WEB)]);
    check_now("session affinity after a restart", &sticky);
}

pub(super) fn pool_address_leaves_a_dead_link(lab: &Lab) {
    let members = ["worker-1", "worker-2", "master-1"];
    lab.shell("switch", "ip link add clients up type bridge");
    for (n, member) in (1..).zip(members) {
        let host = lab.cluster.namespace(member);
        lab.shell(
            "switch",
            &format!("ip link add to-{member} master clients up type veth peer name eth1 netns {host}"),
        );
        lab.shell(member, &format!("ip address add 198.51.100.{n}/24 dev eth1; ip link set eth1 up"));
    }
    let pool = lab.get("configmap", "kube-system/balsa-network")["data"]["loadBalancerPool"].take();
    let pool = pool.as_str().unwrap();
    lab.configure("loadBalancerPool", &format!("{pool},198.51.100.200-198.51.100.200"));
    let spec = json!({"type": "LoadBalancer", "ipFamilyPolicy": "SingleStack", "loadBalancerIP": "198.51.100.200"});
    lab.expose("second-link", spec);
    let probes = [lab.on_member("master-1").tcp([198, 51, 100, 200].into(), 80).reaches(WEB)];
    check("an address on a second link", &probes);
    let first = announcer(&lab.get("service", "second-link")).unwrap();
    lab.shell("switch", &format!("ip link set to-worker-{first} down"));
    check("after the announcer has lost its carrier", &probes);
    assert_eq!(announcer(&lab.get("service", "second-link")), Some(3 - first));
    lab.delete("service", "second-link");
    lab.configure("loadBalancerPool", pool);
    for member in members {
        lab.shell(member, "ip link delete eth1");
    }
}
