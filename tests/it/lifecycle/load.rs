//! An application that must not notice an upgrade, and the clients that use it and the API meanwhile.

use crate::cluster::Cluster;
use crate::encryption::PLANTED;
use crate::workloads::template;
use serde_json::{Value, json};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;
use testkit::eventually;

const SERVER: &str = "mkdir /www; echo ok > /www/index.html; trap exit TERM; httpd -f -p 8080 -h /www & wait";
const CLIENT: &str = "until wget -qO- http://$STEADY_SERVICE_HOST; do sleep 1; done 2>/dev/null; \
                      while :; do timeout 5 wget -qO- http://steady || echo FAILED; usleep 100000; done";
/// Between two calls of a client.
const PAUSE: Duration = Duration::from_millis(50);
/// With `PAUSE`, a client runs for over 16 min.
const CALLS_MAX: usize = 20_000;
/// The same as in `CLIENT`.
const REQUEST_MAX: Duration = Duration::from_secs(5);

/// Creates the Deployment and Service `steady`, the pod `caller`, which keeps resolving and calling that Service, and the
/// Secret `planted`.
pub(crate) fn deploy(cluster: &Cluster) {
    let mut pod = template("steady", SERVER);
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"httpGet": {"port": 8080}, "periodSeconds": 1});
    let selector = json!({"app": "steady"});
    let spec = json!({"replicas": 4, "selector": {"matchLabels": selector}, "template": pod});
    cluster.put("Deployment", "steady", json!({"spec": spec}));
    let spec = json!({"selector": selector, "ports": [{"port": 80, "targetPort": 8080}]});
    cluster.put("Service", "steady", json!({"spec": spec}));
    cluster.put("Secret", "planted", json!({"stringData": {"value": PLANTED}}));
    eventually("the replicas", || assert_eq!(cluster.object("deployment", "steady")["status"]["readyReplicas"], 4));
    cluster.put("Pod", "caller", template("steady-caller", CLIENT));
    cluster.ready("caller", &Value::Null);
}

/// The ID and the restart count of each container that `deploy` has started.
pub(crate) fn containers(cluster: &Cluster) -> Vec<[Value; 2]> {
    let of = |pod: Value| ["containerID", "restartCount"].map(|key| pod["status"]["containerStatuses"][0][key].clone());
    cluster.items("pods", "app in (steady,steady-caller)").into_iter().map(of).collect()
}

/// Runs `change` while the build `client` writes to the API, and requests go to the Service and, on both workers, to an
/// Ingress. No write or request may fail, no write may be lost, and no container may restart. Call `deploy` first.
pub(crate) fn run_during(cluster: &Cluster, client: &Path, change: impl FnOnce() + Send) {
    cluster.words("create ingress steady --rule steady.test/*=steady:80").unwrap();
    let proxies = ["worker-1", "worker-2"].map(|worker| proxy_address(cluster, worker));
    eventually("the Ingress", || proxies.into_iter().try_for_each(request));
    let before = containers(cluster);

    let n_written = std::thread::scope(|scope| {
        let change = scope.spawn(change);
        let is_done = || change.is_finished();
        std::thread::scope(|clients| {
            for proxy in proxies {
                clients.spawn(move || {
                    let n_requests = repeat(is_done, |i| {
                        request(proxy).unwrap_or_else(|error| panic!("request {i} to the Ingress at {proxy}: {error}"));
                    });
                    eprintln!("{n_requests} requests to the Ingress at {proxy}; none failed");
                });
            }
            repeat(is_done, |i| write(cluster, client, i))
        })
    });

    assert!(n_written > 50, "only {n_written} writes");
    assert_eq!(cluster.items("configmaps", "app=load").len(), n_written);
    assert_eq!(containers(cluster), before);
    let responses = cluster.ok(&["logs", "caller"]);
    assert!(responses.lines().count() > 50 && responses.lines().all(|line| line == "ok"), "{responses}");
    eprintln!("{n_written} writes and {} requests to the Service; none failed", responses.lines().count());
}

/// Returns the number of calls.
fn repeat(is_done: impl Fn() -> bool, call: impl Fn(usize)) -> usize {
    let mut n_calls = 0;
    while n_calls < CALLS_MAX && !is_done() {
        call(n_calls);
        n_calls += 1;
        std::thread::sleep(PAUSE);
    }
    n_calls
}

fn write(cluster: &Cluster, client: &Path, i: usize) {
    let metadata = json!({"name": format!("load-{i}"), "labels": {"app": "load"}});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
    let mut apply = testkit::balsa(client, &cluster.dir, &["apply", "-f", "-"]);
    testkit::output(&mut apply, &map.to_string()).unwrap_or_else(|error| panic!("write {i}: {error}"));
}

fn proxy_address(cluster: &Cluster, worker: &str) -> SocketAddr {
    let config = std::fs::read_to_string(cluster.dir.join(format!("nodes/{worker}/config.yaml"))).unwrap();
    let config: Value = config.parse().unwrap();
    SocketAddr::new(config["address"].as_str().unwrap().parse().unwrap(), 80)
}

fn request(proxy: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&proxy, REQUEST_MAX)?;
    stream.set_read_timeout(Some(REQUEST_MAX))?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: steady.test\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if response.split(' ').nth(1) != Some("200") || !response.ends_with("\r\n\r\nok\n") {
        return Err(io::Error::other(format!("the response is {response:?}")));
    }
    Ok(())
}
