//! What operators see of two workers whose routers block UDP.

use super::wait_for_paths;
use crate::cluster::binary;
use crate::monitoring::browser::Browser;
use crate::monitoring::{dashboard, prometheus};
use crate::network::lab::{Lab, is_ready};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::Duration;
use testkit::{assert_contains, eventually};

pub(super) fn the_dashboard_shows_each_path(lab: &Lab) {
    let (_ui, url) = dashboard::serve(&lab.cluster);
    let browser = &mut Browser::start(&lab.cluster.dir.join("chromium"));
    browser.call("Page.navigate", json!({"url": url}));
    browser.wait_for("Masters");
    dashboard::open(browser, "network", "relayed");
    for (from, to) in [(1, 2), (2, 1)] {
        let row = format!(r"/worker-{from}\s+worker-{to}\s+relayed\s+master-\d\s+[\d.]+ ms\s+\d+ s ago/");
        browser.wait_until(&format!("{row}.test(document.body.innerText)"));
    }
    browser.capture("network");
    assert_eq!(browser.errors, [Value::Null; 0]);
}

pub(super) fn the_doctor_names_blocked_ports(lab: &Lab) {
    let config = lab.cluster.dir.join("nodes/worker-1/config.yaml");
    let expected = ["udp/51871 is blocked on the way to worker-2", "no relay responds on udp/6443"];
    eventually("the doctor's report", || {
        let doctor = || Command::new(binary()).args(["doctor", "--config"]).arg(&config).output().unwrap();
        let report = String::from_utf8(lab.on_node(1).enter(doctor).stdout).unwrap();
        if expected.iter().all(|text| report.contains(text)) { Ok(()) } else { Err(report) }
    });
}

pub(super) fn an_unreachable_peer_raises_the_alert(lab: &Lab) {
    let server = prometheus::Server::start(&lab.cluster, Ipv4Addr::LOCALHOST);
    eventually("Prometheus", || {
        assert!(server.is_ready());
        assert_eq!(server.query("balsa_tunnel_up == 1").len(), 2);
    });
    for (relays, path, n_alerts) in [("none", "unreachable", 2), ("", "relayed", 0)] {
        lab.configure("relays", relays);
        wait_for_paths(lab, |found| found["path"] == path);
        eventually("the alerts", || {
            let alerts = server.query(r#"ALERTS{alertname="BalsaTunnelDown"}"#);
            if alerts.len() == n_alerts { Ok(()) } else { Err(format!("{alerts:?}")) }
        });
    }
}

pub(super) fn a_node_without_its_tunnel_is_not_ready(lab: &Lab) {
    // The tunnel process ends with its device, and the worker starts another within a second.
    let port = eventually("the tunnel's port", || {
        lab.shell("worker-2", "ip link delete balsa-wg || true");
        // The port is free only between the two processes.
        let bind = || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 51_871)).map_err(|error| error.to_string());
        lab.on_node(2).enter(|| testkit::poll(Duration::from_secs(1), Duration::from_millis(1), bind))
    });
    let reason = "cannot use UDP port 51871";
    lab.wait_for("node", "worker-2", reason, |node| !is_ready(node) && node["status"].to_string().contains(reason));
    eventually("the reason in the status", || {
        assert_contains(&lab.cluster.ok(&["network", "status", "worker-2"]), reason)
    });
    drop(port);
    lab.wait_for("node", "worker-2", "Ready", is_ready);
}
