//! What monitoring stacks expect of a kubelet: its port, its pages and its log directories.

use crate::cluster::Cluster;
use crate::workloads::template;
use serde_json::{Value, json};
use std::process::Command;
use testkit::eventually;

/// The status and the body of a request to a worker's own port.
fn get(cluster: &Cluster, path: &str, token: &str) -> (String, String) {
    let port = &cluster.object("node", "worker-1")["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"];
    let url = format!("https://{}:{port}{path}", cluster.node_ip("worker-1"));
    let mut curl = Command::new("curl");
    curl.args(["-sk", "--noproxy", "*", "-m", "20", "-w", "\n%{http_code}", "--oauth2-bearer", token.trim(), &url]);
    let output = String::from_utf8(curl.output().unwrap().stdout).unwrap();
    let (body, status) = output.rsplit_once('\n').unwrap();
    (status.into(), body.into())
}

pub(super) fn pages_and_logs_are_where_a_kubelet_has_them(cluster: &Cluster) {
    let mut pod = template("watched", "echo first line; exec sleep 9999");
    pod["spec"]["nodeName"] = "worker-1".into();
    pod["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "200m"}});
    cluster.put("Pod", "watched", pod);
    cluster.ready("watched", &Value::Null);
    let pod = cluster.object("pod", "watched");
    assert_eq!(pod["status"]["observedGeneration"], 1);
    assert_eq!(pod["metadata"]["annotations"]["balsa.dev/observation"], Value::Null);

    cluster.kubectl(&["create", "serviceaccount", "scraper"], "");
    let token = cluster.kubectl(&["create", "token", "scraper"], "");
    assert_eq!([get(cluster, "/metrics", "forged").0, get(cluster, "/metrics", &token).0], ["401", "403"]);
    let binding = ["--clusterrole=system:monitoring", "--serviceaccount=default:scraper"];
    cluster.kubectl(&[&["create", "clusterrolebinding", "scraper"][..], &binding].concat(), "");
    let (status, page) = get(cluster, "/metrics/cadvisor", &token);
    assert_eq!(status, "200", "{page}");
    for name in
        ["container_memory_rss{", "container_cpu_cfs_periods_total{", "container_network_receive_packets_total{"]
    {
        let is_own =
            |line: &str| line.starts_with(name) && line.contains("pod=\"watched\"") && line.contains("busybox");
        assert!(page.lines().any(is_own), "{name} in {page}");
    }
    assert_eq!([get(cluster, "/stats/summary", &token).0, get(cluster, "/pods", &token).0], ["403", "403"]);
    cluster.kubectl(&["create", "clusterrole", "pod-lister", "--verb=get", "--resource=nodes/proxy"], "");
    cluster.kubectl(&["create", "clusterrolebinding", "pod-lister", "--clusterrole=pod-lister", binding[1]], "");
    for list in
        [get(cluster, "/pods", &token).1, cluster.kubectl(&["get", "--raw", "/api/v1/nodes/worker-1/proxy/pods"], "")]
    {
        let list: Value = serde_json::from_str(&list).unwrap();
        assert!(list["items"].as_array().unwrap().iter().any(|item| item["metadata"]["uid"] == pod["metadata"]["uid"]));
    }
    let summary = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/worker-1/proxy/stats/summary"], "");
    let summary: Value = serde_json::from_str(&summary).unwrap();
    let own = summary["pods"].as_array().unwrap().iter().find(|pod| pod["podRef"]["name"] == "watched").unwrap();
    assert!(own["containers"][0]["memory"]["workingSetBytes"].as_u64() > Some(0), "{own}");

    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap().trim_start_matches("containerd://");
    let link = format!("/var/log/containers/watched_default_c-{id}.log");
    eventually("the link", || std::fs::read_to_string(&link).is_ok_and(|log| log.contains("first line")));
    assert!(std::fs::canonicalize(&link).unwrap().starts_with("/var/log/pods"));
    cluster.ok(&["delete", "pod/watched"]);
}
