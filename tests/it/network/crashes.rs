//! What clients see when a host crashes.
//!
//! Where workers must act by themselves, the only master is paused. So nothing here depends on how fast they are.

use super::fixture::ECHO_PORT;
use super::http::Request;
use super::ingress::{ingress, rule};
use super::lab::{Family, Lab, WEB, balancer_ips, cluster_ips};
use super::load_balancers::{announcer, balance};
use super::probe::{Client, check, check_now, echo, get};
use serde_json::{Value, json};
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;
use testkit::eventually;

/// Longer than a worker takes to probe a node that it has begun to use, or to suspect one.
const SETTLE: Duration = Duration::from_millis(1_500);
/// A client waits this long for the repetitions of its SYN, and for the reply.
const REQUEST_MAX: Duration = Duration::from_secs(20);
/// An idle connection to a crashed host is reset within this time.
const RESET_MAX: Duration = Duration::from_secs(40);
/// Without steering, one of so many connections goes to the dead pod in all but one of a million runs.
const CONNECTIONS: usize = 20;

pub(super) fn on_direct_routes(lab: &Lab) {
    workers_steer_without_a_master(lab);
}

pub(super) fn on_vxlan(lab: &Lab) {
    lab.configure("encapsulation", "vxlan");
    super::hosts::wait_for_routes(lab, "vxlan");
    workers_steer_without_a_master(lab);
    lab.configure("encapsulation", "auto");
}

pub(super) fn on_the_encrypted_network(lab: &Lab) {
    lab.cluster.ok(&["network", "encryption", "on"]);
    workers_steer_without_a_master(lab);
}

/// The pod that replies to a client which waits for the repetitions of its SYN.
fn patient_request(client: &Client, to: SocketAddr) -> Result<Value, String> {
    let stream = client.enter(|| TcpStream::connect_timeout(&to, REQUEST_MAX));
    let reply = stream.and_then(|stream| {
        stream.set_read_timeout(Some(REQUEST_MAX))?;
        get(stream, "steered.test")
    });
    reply.map(|mut reply| reply["pod"].take()).map_err(|error| format!("{} -> {to}: {error}", client.name))
}

fn workers_steer_without_a_master(lab: &Lab) {
    let ips = cluster_ips(&lab.expose("steered", json!({})));
    let sticky = cluster_ips(&lab.expose("sticky", json!({"sessionAffinity": "ClientIP"})));
    let spec = json!({"selector": {"name": "web-2"}, "ports": [{"port": ECHO_PORT}]});
    let only_web_2 = cluster_ips(&lab.expose("only-web-2", spec));
    lab.apply(&[ingress("steered", json!({"rules": [rule("steered.test", &[("Prefix", "/", "steered")])]}))]);
    let (client, outside, proxy) = (lab.in_pod("client-1"), lab.outside(), (lab.node_ip(3, Family::V4), 80).into());
    let reach = |pods: &[&str]| {
        Vec::from_iter(ips.iter().flat_map(|ip| client.both(*ip, [80, 80])).map(|one| one.reaches(pods)))
    };
    check("before the crash", &reach(WEB));
    eventually("the proxy to use web-2", || match Request::get("steered.test", "/").wait_for(&outside, proxy, 200) {
        reply if reply["pod"] == "web-2" => Ok(()),
        reply => Err(format!("the proxy has not used web-2: {reply}")),
    });
    let open_to = |ip: IpAddr, port| {
        eventually("a connection", || client.connect((ip, port).into()).map_err(|error| error.to_string()))
    };
    let idle = Vec::from_iter(only_web_2.iter().map(|ip| open_to(*ip, ECHO_PORT)));
    idle.iter().for_each(|stream| echo(stream, 10).unwrap());
    sticky.iter().for_each(|ip| drop(open_to(*ip, 80)));
    std::thread::sleep(SETTLE);

    lab.cluster.dev(&["pause", "master-1"]);
    lab.cluster.dev(&["kill", "worker-2"]);
    std::thread::sleep(SETTLE);
    check_now("while only the worker's process is gone", &reach(WEB));

    // The first connections are made before the node is suspected.
    let targets = ips.iter().map(|ip| (&client, SocketAddr::new(*ip, 80))).chain([(&outside, proxy)]);
    let targets = Vec::from_iter(targets.flat_map(|target| [target; CONNECTIONS]));
    lab.shell("switch", "ip link set worker-2 down");
    std::thread::scope(|scope| {
        let requests = Vec::from_iter(targets.iter().map(|(from, to)| scope.spawn(|| patient_request(from, *to))));
        lab.cluster.dev(&["crash", "worker-2"]);
        requests.into_iter().for_each(|request| assert_eq!(request.join().unwrap(), Ok(json!("web-1"))));
    });
    check_now("after the crash", &reach(&["web-1"]));
    let bound = Vec::from_iter(sticky.iter().map(|ip| client.tcp(*ip, 80).reaches(&["web-1"])));
    check_now("with session affinity", &bound);
    let last = Vec::from_iter(only_web_2.iter().map(|ip| client.tcp(*ip, ECHO_PORT).dropped()));
    check_now("a Service keeps its last endpoint", &last);
    for stream in &idle {
        assert!(stream.take_error().unwrap().is_none(), "a suspicion resets nothing");
    }

    lab.cluster.dev(&["resume", "master-1"]);
    for mut stream in idle {
        stream.set_read_timeout(Some(RESET_MAX)).unwrap();
        assert_eq!(stream.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset), "{stream:?}");
        assert!(lab.get("pod", "web-2")["metadata"]["deletionTimestamp"].is_string(), "reset before the eviction");
    }
    lab.cluster.dev(&["start", "worker-2"]);
    lab.restore();
    check("after the boot", &reach(WEB));
}

/// The former announcer returns while no master can tell it that the address has moved.
pub(super) fn one_host_answers_for_a_pool_address(lab: &Lab) {
    let (name, service) = (0..20)
        .map(|i| (format!("claimed-{i}"), balance(lab, &format!("claimed-{i}"), json!({}))))
        .find(|(_, service)| announcer(service) == Some(3))
        .expect("worker-3 announces one of 20 Services");
    let (ips, outside) = (balancer_ips(&service), lab.outside());
    let probes = Vec::from_iter(ips.iter().map(|ip| outside.tcp(*ip, 80).reaches(WEB)));
    check("before the cut", &probes);
    lab.cluster.dev(&["cut", "worker-3"]);
    lab.wait_for("service", &name, "another announcer", |service| matches!(announcer(service), Some(1 | 2)));
    check("during the cut", &probes);
    lab.cluster.dev(&["pause", "master-1"]);
    lab.cluster.dev(&["heal"]);
    let address = Family::V4.pick(&ips);
    eventually("one ARP reply", || {
        let replies = lab.shell("master-1", &format!("busybox arping -b -c 1 -w 1 -I eth0 {address} || true"));
        if replies.matches("reply from").count() == 1 { Ok(()) } else { Err(replies) }
    });
    check("after the cut", &probes);
    lab.cluster.dev(&["resume", "master-1"]);
}
