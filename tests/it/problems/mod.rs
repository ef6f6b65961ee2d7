//! Problems and their messages on a cluster with real containers.

mod breakages;
pub(crate) mod operator;
mod receivers;

use crate::cluster::{Cluster, wanted};
use crate::workloads::template;
use receivers::{Alertmanager, Webhook};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use testkit::{assert_contains, eventually};

impl Cluster {
    pub(crate) fn dev_each(&self, verb: &str, members: &[&str]) {
        for member in members {
            self.dev(&[verb, member]);
        }
    }
}

fn worse_than_notices(cluster: &Cluster, flags: &[&str]) -> Vec<Value> {
    let output = cluster.run(&[&["problems", "-o", "json"], flags].concat());
    let list: Value = serde_json::from_slice(&output.stdout).unwrap();
    list["problems"].as_array().unwrap().iter().filter(|one| one["severity"] != "Notice").cloned().collect()
}

/// The open problems that are worse than a notice.
pub(crate) fn alarms(cluster: &Cluster) -> Vec<Value> {
    worse_than_notices(cluster, &[])
}

/// The cluster has never had a warning. This host's own disk does not count.
#[track_caller]
pub(crate) fn assert_quiet(cluster: &Cluster) {
    let mut all = worse_than_notices(cluster, &["--since", "1d"]);
    all.retain(|one| one["reason"] != "DiskFilling");
    assert!(all.is_empty(), "{:#}", json!(all));
}

/// Waits until nothing is left. Some problems open after a minute, and a scheduled task first waits for its run.
fn patiently(left: impl Fn() -> Vec<String>) {
    let attempt = || match left() {
        left if left.is_empty() => Ok(()),
        left => Err(left),
    };
    if let Err(left) = testkit::poll(Duration::from_secs(150), Duration::from_secs(2), attempt) {
        panic!("{left:#?}");
    }
}

fn receivers_are_tested_and_stored(cluster: &Cluster, webhook: &Webhook, alertmanager: &Alertmanager) {
    let refused = cluster.run(&["notify", "add", &format!("{}/refuse", webhook.url)]);
    assert_contains(&String::from_utf8_lossy(&refused.stderr), "403 Forbidden");
    assert_contains(&cluster.ok(&["notify", "list"]), "No receiver");
    for _ in 0..2 {
        cluster.ok(&["notify", "add", &format!("{}/messages", webhook.url)]);
    }
    cluster.ok(&["notify", "add", &format!("{}/beat", webhook.url), "--format", "heartbeat"]);
    cluster.ok(&["notify", "add", &format!("http://{}", alertmanager.address), "--format", "alertmanager"]);
    let listed = cluster.json(&["notify", "list"]);
    assert_eq!(listed["receivers"].as_array().unwrap().len(), 3, "{listed}");
    assert!(!listed.to_string().contains("/messages"), "{listed}");
    assert_eq!(webhook.bodies("/messages").len(), 2);
    eventually("a heartbeat after the test", || webhook.bodies("/beat").len() > 1);
    cluster.ok(&["notify", "silence", "default/deployment.other", "--for", "1d"]);
    assert_contains(&cluster.ok(&["notify", "list"]), "default/deployment.other is silenced until");
}

fn the_leaders_host_with_30_pods_is_two_messages(cluster: &Cluster, webhook: &Webhook) {
    let node = cluster.leader().replace("master", "worker");
    let mut pods = template("many", "exec sleep 9999");
    pods["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    let spec = json!({"replicas": 30, "selector": {"matchLabels": {"app": "many"}}, "template": pods});
    cluster.put("Deployment", "many", json!({"spec": spec}));
    eventually("30 pods", || cluster.object_if("deployment", "many", |many| many["status"]["readyReplicas"] == 30));
    assert_eq!((cluster.run(&["problems"]).status.code(), webhook.messages()), (Some(0), Vec::new()));

    let members = [cluster.leader(), node];
    cluster.dev(&["crash", &members[1]]);
    let crashed = Instant::now();
    let message = eventually("a message", || webhook.messages().pop());
    println!("the message came {:?} after the crash", crashed.elapsed());
    assert_eq!(message["title"], format!("[Balsa] Critical: Node {} is down", members[1]), "{message}");
    assert_contains(message["text"].as_str().unwrap(), &format!("Master {}, Deployment default/many", members[0]));
    cluster.dev_each("start", &[&members[0], &members[1]]);
    eventually("30 pods", || cluster.object_if("deployment", "many", |many| many["status"]["readyReplicas"] == 30));
    eventually("its end", || !webhook.problems("ended").is_empty());
    cluster.ok(&["delete", "deployment", "many"]);
    assert_eq!(webhook.messages().len(), 2, "{:#}", json!(webhook.messages()));
}

fn the_last_master_reports_the_lost_quorum(cluster: &Cluster, webhook: &Webhook, alertmanager: &Alertmanager) {
    let has = |list: &str| webhook.problems(list).iter().any(|problem| problem["reason"] == "NoQuorum");
    cluster.put("Service", "earlier", json!({"spec": {"selector": {"app": "absent"}, "ports": [{"port": 80}]}}));
    patiently(|| Vec::from_iter(alertmanager.expiry("service.earlier").is_none().then(|| "no alert".into())));
    cluster.dev_each("kill", &["master-2", "master-3"]);
    let expiry = alertmanager.expiry("service.earlier");
    patiently(|| Vec::from_iter((!has("opened")).then(|| "no message".into())));
    eventually("the earlier alert to be repeated", || alertmanager.expiry("service.earlier") > expiry);
    let output = cluster.run(&["problems"]);
    assert_eq!(output.status.code(), Some(1));
    assert_contains(&String::from_utf8_lossy(&output.stdout), "master-1 cannot reach master-2, master-3");
    assert!(cluster.ok(&["status"]).starts_with("THIS LIST IS NOT CURRENT"));
    assert_contains(&cluster.kubectl(&["get", "--raw", "/metrics"], ""), "reason=\"NoQuorum\"");
    cluster.dev_each("start", &["master-2", "master-3"]);
    eventually("its end", || has("ended"));
}

#[test]
fn what_is_wrong_is_reported_once_with_its_root_cause() {
    const TEST: &str = "what_is_wrong_is_reported_once_with_its_root_cause";
    if !wanted(TEST) {
        return;
    }
    let cluster = Cluster::up_with(&["--masters", "3", "--workers", "3", "--shared-hosts"]);
    if cluster.runtime() != "containerd" || cluster.mode() != "namespaces" {
        return testkit::skip(TEST, "it needs root, containerd and network namespaces");
    }
    let webhook = Webhook::start(&cluster);
    let alertmanager = Alertmanager::start(&cluster);
    receivers_are_tested_and_stored(&cluster, &webhook, &alertmanager);
    the_leaders_host_with_30_pods_is_two_messages(&cluster, &webhook);
    breakages::are_reported_and_resolved(&cluster, &webhook, &alertmanager);
    the_last_master_reports_the_lost_quorum(&cluster, &webhook, &alertmanager);
}
