//! Many kinds of broken objects at once. Each has one problem with its root cause, in every interface.

use super::receivers::{Alertmanager, Webhook};
use super::{alarms, patiently};
use crate::cluster::{Cluster, IMAGE};
use serde_json::Value;
use std::collections::BTreeSet;
use testkit::{assert_contains, eventually};

/// A line is an object, or after `=>` the name, the reason and a part of the cause of a problem.
const TABLE: &str = include_str!("breakages.txt");

fn three_parts(line: &str) -> [&str; 3] {
    Vec::from_iter(line.splitn(3, ' ')).try_into().unwrap()
}

fn names(problems: &[Value]) -> BTreeSet<String> {
    problems.iter().map(|problem| problem["metadata"]["name"].as_str().unwrap().into()).collect()
}

fn differences(expected: &[[&str; 3]], open: &[Value]) -> Vec<String> {
    let is_met = |[name, reason, cause]: &[&str; 3], problem: &Value| {
        problem["metadata"]["name"] == *name
            && problem["reason"] == *reason
            && problem["cause"].as_str().unwrap().contains(cause)
    };
    let missing = expected.iter().filter(|one| !open.iter().any(|problem| is_met(one, problem)));
    let surplus = open.iter().filter(|problem| !expected.iter().any(|one| is_met(one, problem)));
    let describe = |one: &Value| format!("surplus: {} {} {}", one["metadata"]["name"], one["reason"], one["cause"]);
    missing.map(|one| format!("missing: {one:?}")).chain(surplus.map(describe)).collect()
}

fn every_interface_has_them(cluster: &Cluster) {
    // The pod is ready for a moment after each restart, and the problem follows that.
    eventually("the problem with its symptoms", || {
        let output = cluster.run(&["problems"]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1));
        assert_contains(&text, "CRITICAL: Deployment default/exits has no ready pod");
        assert_contains(&text, "Ingress default/starved, Service default/exits");
    });
    assert_eq!(cluster.run(&["problems", "-n", "absent"]).status.code(), Some(2));
    assert_contains(&cluster.ok(&["logs", "cronjob/often", "--since", "1h"]), "too early");
    assert!(cluster.ok(&["status"]).starts_with("CRITICAL: "));
    assert_contains(&cluster.kubectl(&["get", "problems"], ""), "deployment.exits");
    assert_contains(&cluster.kubectl(&["get", "--raw", "/metrics"], ""), "problem=\"deployment.exits\"");
    assert!(cluster.try_kubectl(&["delete", "problem", "deployment.exits"], "").is_err());
}

fn yesterday_is_still_there(cluster: &Cluster) {
    eventually("the pods to be gone", || cluster.items("pods", "app=exits").is_empty());
    assert_contains(&cluster.ok(&["logs", "deployment/exits", "--since", "7d"]), "last words");
    assert_contains(&cluster.ok(&["logs", "job/once", "--since", "7d"]), "no input");
    let past = cluster.ok(&["problems", "--since", "1d"]);
    assert_contains(&past, "ENDED: Deployment default/huge has no ready pod");
    assert_contains(
        past.lines().find(|line| line.contains("Event:") && line.contains("huge")).unwrap(),
        "Insufficient",
    );
    assert_contains(&cluster.ok(&["top", "--since", "1h"]), "default/deployment/sound");
    assert_contains(&cluster.ok(&["top", "nodes"]), "worker-3");
}

pub(super) fn are_reported_and_resolved(cluster: &Cluster, webhook: &Webhook, alertmanager: &Alertmanager) {
    let (expected, objects): (Vec<&str>, Vec<&str>) = TABLE.lines().partition(|line| line.starts_with("=> "));
    let expected = Vec::from_iter(expected.iter().map(|line| three_parts(&line[3..])));
    assert!(expected.len() >= 25);
    for [kind, name, object] in objects.iter().copied().map(three_parts) {
        cluster.put(kind, name, serde_saphyr::from_str(&object.replace("$IMAGE", IMAGE)).unwrap());
    }
    patiently(|| differences(&expected, &alarms(cluster)));
    let all = names(&alarms(cluster));
    eventually("their messages", || assert!(names(&webhook.problems("opened")).is_superset(&all)));
    eventually("their alerts", || assert_eq!(BTreeSet::from_iter(alertmanager.firing()), all));
    every_interface_has_them(cluster);

    for [kind, name, _] in objects.iter().copied().map(three_parts) {
        // The Deployment stays, so that its logs can be found by its name.
        if (kind, name) == ("Deployment", "exits") {
            cluster.kubectl(&["scale", "deployment/exits", "--replicas=0"], "");
        } else {
            cluster.ok(&["delete", kind, name]);
        }
    }
    patiently(|| differences(&[], &alarms(cluster)));
    patiently(|| alertmanager.firing());
    let uids =
        |list: &str| BTreeSet::from_iter(webhook.problems(list).iter().map(|one| one["metadata"]["uid"].to_string()));
    patiently(|| uids("opened").difference(&uids("ended")).cloned().collect());
    yesterday_is_still_there(cluster);
}
