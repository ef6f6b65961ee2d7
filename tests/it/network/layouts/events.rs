//! The event of a layout, under load. What would stay reachable without encryption must stay so with it.

use super::capture::Capture;
use super::checks::{REQUEST_MAX, all_succeed, api_address, settle};
use super::sites::Sites;
use super::traffic::{self, Flow, Held, MARKER, Target, Worker, for_all};
use crate::cluster::find_processes;
use crate::network::lab::items;
use generators::layouts::{Addresses, Event, Families, Host, Layout, Link, Way};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use testkit::eventually;

/// Longer than a node's timeout.
const AFTERMATH: Duration = Duration::from_secs(5);

/// Repeats all flows while `event` runs, and returns the failures of each. `pods` also connect to the API.
fn under_load(sites: &Sites, flows: &[Flow], pods: &[&Worker], event: impl FnOnce() + Send) -> Vec<Result<(), String>> {
    let (api, mut results) = (api_address(sites), vec![Ok(()); flows.len()]);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| {
            event();
            std::thread::sleep(AFTERMATH);
        });
        while !running.is_finished() {
            for (result, new) in results.iter_mut().zip(for_all(flows, |flow| flow.request(0, REQUEST_MAX))) {
                *result = result.clone().and(new);
            }
            for Worker { pod, .. } in pods {
                let connected = pod.enter(|| TcpStream::connect_timeout(&api, REQUEST_MAX));
                connected.unwrap_or_else(|error| panic!("{} -> the API: {error}", pod.name));
            }
            // Paces the load.
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    results
}

fn n_outages(sites: &Sites) -> u64 {
    let events = sites.get("events");
    let outages = items(&events["items"]).iter().filter(|event| event["reason"] == "NodeNotReady");
    outages.map(|event| event["count"].as_u64().unwrap_or(1)).sum()
}

/// Returns a capture that has run since encryption was on.
pub(super) fn switch_on(sites: &Sites, workers: &[Worker]) -> Arc<Capture> {
    let mut flows = traffic::flows(sites, workers);
    // On a lossy link, VXLAN works only by chance.
    flows.retain(|flow| sites.topology.layout.link != Link::Loss || !flow.hosts.contains(&"far"));
    let network = |name: &str| workers.iter().find(|worker| worker.host.name == name).unwrap().host.network;
    let local = Vec::from_iter(
        flows.iter().filter(|flow| flow.target == Target::Pod && network(flow.hosts[0]) == network(flow.hosts[1])),
    );
    eventually("the local flows", || all_succeed(for_all(&local, |flow| flow.request(0, REQUEST_MAX))));
    let mut works = for_all(&flows, |flow| flow.request(0, Duration::from_secs(2)).is_ok()).into_iter();
    flows.retain(|_| works.next() == Some(true));
    let (held, outages) = (Vec::from_iter(flows.iter().map(|flow| flow.hold(REQUEST_MAX))), n_outages(sites));
    let results =
        under_load(sites, &flows, &Vec::from_iter(workers), || drop(sites.balsa("network encryption on").unwrap()));
    let status = settle(sites);
    // An address that could not be proven is dropped or listed.
    let results = flows.iter().zip(results).filter(|(flow, _)| status.exception(flow).is_none());
    all_succeed(results.map(|(_, result)| result).collect())
        .unwrap_or_else(|errors| panic!("during the switch:\n{errors}"));
    assert_eq!(n_outages(sites), outages, "a node was not ready during the switch");

    let capture = Capture::start(&sites.topology);
    let Layout { addresses, families, way, .. } = sites.topology.layout;
    let has_unseen_source = |flow: &Flow| {
        addresses == Addresses::Two && (families == Families::Dual && flow.to.is_ipv6() || way == Way::Balancer)
    };
    let is_excepted = |flow: &Flow| flow.target != Target::Pod && status.has_exceptions(flow.hosts);
    for (flow, Held { client, server }) in flows.iter().zip(&held).filter(|(flow, _)| !is_excepted(flow)) {
        let (mut client, mut server) = (client, server);
        server.write_all(MARKER.as_bytes()).unwrap();
        // The masters cannot see the source of this connection, so it ends. Its packets must still not be readable.
        if has_unseen_source(flow) {
            continue;
        }
        client
            .read_exact(&mut [0; MARKER.len()])
            .unwrap_or_else(|error| panic!("an older connection, {flow:?}: {error}"));
    }
    // Closing the connections of an address outside the tunnel would show in the capture.
    std::mem::forget(held);
    capture
}

fn kill_tunnel(host: &Host) {
    let namespace = |path: std::path::PathBuf| std::fs::metadata(path).map(|file| file.ino()).ok();
    let own = namespace(format!("/run/netns/{}", host.name).into());
    let mut tunnels = find_processes(|process| process.command_line().starts_with("balsa tunnel ")).into_iter();
    let process = tunnels.find(|process| namespace(process.path("ns/net")) == own).expect("the host has a tunnel");
    kill(Pid::from_raw(process.id), Signal::SIGKILL).unwrap();
}

pub(super) fn disturb(sites: &Sites, workers: &[Worker], mut flows: Vec<Flow>) {
    let (topology, outages) = (&sites.topology, n_outages(sites));
    let results = match topology.layout.event {
        Event::StoppedTunnel => {
            let stopped = &workers[0].host;
            flows.retain(|flow| !flow.hosts.contains(&stopped.name));
            let results = under_load(sites, &flows, &Vec::from_iter(&workers[1..]), || {
                sites.stop(stopped, "worker");
                kill_tunnel(stopped);
            });
            sites.start(stopped, "worker");
            sites.wait_for_ready("nodes", workers.len());
            results
        }
        // A restarting master refuses some connections to the API also without encryption.
        Event::MasterRestart => under_load(sites, &flows, &[], || {
            sites.stop(&topology.hosts[0], "master");
            sites.start(&topology.hosts[0], "master");
            eventually("the restarted master", || sites.balsa("get nodes"));
        }),
        Event::CaRotation => under_load(sites, &flows, &Vec::from_iter(workers), || {
            drop(sites.balsa("ca rotate --pod-wait 1s").unwrap())
        }),
        Event::SwitchOn => unreachable!("that cluster starts without encryption"),
    };
    all_succeed(results).unwrap_or_else(|errors| panic!("during the event:\n{errors}"));
    if topology.layout.event != Event::StoppedTunnel {
        assert_eq!(n_outages(sites), outages, "a node was not ready during planned work");
    }
}
