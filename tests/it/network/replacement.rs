//! Clients that keep sending while pods are deleted and replaced.

use super::http::Request;
use super::ingress::{ingress, rule};
use super::lab::{Family, Lab, cluster_ips, node_ports};
use super::probe::{ask, check, udp_socket};
use serde_json::json;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::eventually;

/// Bounds the load even if the scenario hangs.
const LOAD_MAX: Duration = Duration::from_secs(90);

/// Makes one request and returns the name of the pod that replied.
type Sender<'a> = Box<dyn Fn() -> Result<String, String> + Sync + 'a>;
/// The results of each sender so far.
type Results = [Mutex<Vec<Result<String, String>>>];

/// Calls each sender repeatedly on its own thread while `scenario` runs.
fn under_load(senders: &[Sender], pause: Duration, scenario: impl FnOnce(&Results)) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (stopped, started) = (AtomicBool::new(false), Instant::now());
    let results: Vec<_> = senders.iter().map(|_| Mutex::new(Vec::new())).collect();
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        for (sender, results) in senders.iter().zip(&results) {
            let stopped = &stopped;
            scope.spawn(move || {
                while !stopped.load(Ordering::Relaxed) && started.elapsed() < LOAD_MAX {
                    let result = sender();
                    results.lock().unwrap().push(result);
                    std::thread::sleep(pause);
                }
            });
        }
        scenario(&results);
    });
}

/// Waits until the latest `n` replies of every sender are from `pod`.
fn wait_for_replies(results: &Results, n: usize, pod: &str) {
    eventually("the replies", || {
        let behind = results.iter().filter_map(|results| {
            let results = results.lock().unwrap();
            let streak = results.iter().rev().take_while(|result| result.as_deref() == Ok(pod)).count();
            (streak < n).then(|| format!("{:?}", results.last()))
        });
        let behind: Vec<String> = behind.collect();
        if behind.is_empty() { Ok(()) } else { Err(format!("no replies from {pod}:\n  {}", behind.join("\n  "))) }
    });
}

/// Each sender keeps one socket, so its conntrack entry never expires and must be deleted.
pub(super) fn steady_udp_sender(lab: &Lab) {
    let pod = |name| {
        let mut pod = lab.pod(name, 2, json!({"app": "steady"}));
        pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080, "hostPort": 7200, "protocol": "UDP"}]);
        pod
    };
    let service = lab.expose("steady", json!({"type": "NodePort", "selector": {"app": "steady"}}));
    let (client, outside, mut probes) = (lab.in_pod("client-1"), lab.outside(), Vec::new());
    for ip in cluster_ips(&service) {
        let node = |worker| lab.node_ip(worker, Family::of(ip));
        probes.extend([client.udp(ip, 80), lab.on_node(3).udp(ip, 80)]);
        probes.push(outside.udp(node(3), node_ports(&service)[1]));
        probes.extend([outside.udp(node(2), 7200), client.udp(node(2), 7200)]);
    }
    let senders = probes.iter().map(|probe| -> Sender {
        let socket = probe.from.enter(|| udp_socket(probe.to)).unwrap();
        Box::new(move || match ask(&socket, Duration::from_millis(100)) {
            Ok(reply) => Ok(reply["pod"].as_str().unwrap_or_default().into()),
            Err(error) => Err(format!("{probe}: {error}")),
        })
    });
    // The senders start before the first pod exists, so their first flows are not translated.
    under_load(&senders.collect::<Vec<_>>(), Duration::from_millis(50), |results| {
        lab.start(&[pod("steady-old")]);
        wait_for_replies(results, 3, "steady-old");
        lab.delete("pod", "steady-old");
        lab.start(&[pod("steady-new")]);
        wait_for_replies(results, 3, "steady-new");
    });
}

/// The fixture exits at once on SIGTERM, and the pods have no `preStop` hook.
pub(super) fn detach_before_stop(lab: &Lab) {
    let names = ["drained-1", "drained-2", "drained-3", "survivor"];
    let pods = names.iter().zip([1, 2, 3, 1]).map(|(name, worker)| lab.pod(name, worker, json!({"app": "drained"})));
    let service = lab.expose("drained", json!({"type": "NodePort", "selector": {"app": "drained"}}));
    lab.apply(&[ingress("drained", json!({"rules": [rule("drained.test", &[("Prefix", "/", "drained")])]}))]);
    lab.start(&pods.collect::<Vec<_>>());
    let (ips, outside) = (cluster_ips(&service), lab.outside());
    let probes = [
        lab.in_pod("client-1").tcp(ips[0], 80),
        lab.in_pod("client-3").tcp(ips[1], 80),
        lab.on_node(2).tcp(ips[0], 80),
        outside.tcp(lab.node_ip(3, Family::V4), node_ports(&service)[0]),
    ];
    check("before the deletions", &probes.clone().map(|probe| probe.reaches(&names)));
    let (request, proxy) = (Request::get("drained.test", "/"), (lab.node_ip(2, Family::V4), 80).into());
    request.wait_for(&outside, proxy, 200);
    let mut senders: Vec<Sender> = probes.iter().map(|probe| -> Sender { Box::new(|| probe.pod()) }).collect();
    senders.push(Box::new(|| {
        let response = request.send(&outside, proxy)?;
        response.body["pod"].as_str().map(String::from).ok_or(format!("Ingress: {response:?}"))
    }));
    under_load(&senders, Duration::from_millis(3), |results| {
        for name in &names[..3] {
            let started = Instant::now();
            lab.delete("pod", name);
            // The grace period is 30 seconds.
            assert!(started.elapsed() < Duration::from_secs(25), "{name} did not receive SIGTERM");
        }
        wait_for_replies(results, 20, "survivor");
        let all: Vec<_> = results.iter().flat_map(|results| results.lock().unwrap().clone()).collect();
        let failures: Vec<&String> = all.iter().filter_map(|result| result.as_ref().err()).collect();
        assert!(failures.is_empty(), "{} of {} connections failed: {failures:#?}", failures.len(), all.len());
        assert!(names.iter().all(|name| all.contains(&Ok(name.to_string()))), "a pod received none of the load");
    });
}
