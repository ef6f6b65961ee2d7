//! Autoscalers that follow CPU load, requests through the Ingress, and a Prometheus query.

use super::{http, prometheus};
use crate::cluster::Cluster;
use crate::workloads::template;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use testkit::{assert_contains, assert_empty, eventually};

fn deploy(cluster: &Cluster, name: &str, script: &str, least: u32, metric: Value) {
    let mut pod = template(name, script);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "50m"}, "limits": {"cpu": "200m"}});
    if script.contains("httpd") {
        pod["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1});
    }
    cluster.put("Deployment", name, json!({"spec": {"selector": {"matchLabels": {"app": name}}, "template": pod}}));
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name});
    let behavior = json!({"scaleDown": {"stabilizationWindowSeconds": 5}});
    cluster.put("HorizontalPodAutoscaler", name, json!({"spec": {"scaleTargetRef": target, "minReplicas": least, "maxReplicas": 3, "metrics": [metric], "behavior": behavior}}));
}

fn reaches(cluster: &Cluster, name: &str, replicas: u32) {
    eventually(&format!("the autoscaler of {name}"), || {
        assert_eq!(
            cluster.object("deployment", name)["spec"]["replicas"],
            replicas,
            "{:#}",
            cluster.object("hpa", name)
        );
    });
}

pub(super) fn replicas_follow_cpu(cluster: &Cluster) {
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
    deploy(cluster, "cpu", "while :; do [ -e /busy ] || sleep 1; done", 1, metric);
    eventually("a low CPU usage", || {
        cluster.object_if("hpa", "cpu", |hpa| {
            hpa["status"]["currentMetrics"][0]["resource"]["current"]["averageUtilization"]
                .as_i64()
                .is_some_and(|percent| percent < 40)
        })
    });
    reaches(cluster, "cpu", 1);
    let first = eventually("one pod", || {
        let pods = cluster.items("pods", "app=cpu");
        assert_eq!(pods.len(), 1);
        pods[0]["metadata"]["name"].as_str().map(String::from)
    });
    cluster.ok(&["exec", &first, "--", "touch", "/busy"]);
    let started = Instant::now();
    eventually("more replicas", || {
        cluster.object_if("deployment", "cpu", |deployment| deployment["spec"]["replicas"] != 1)
    });
    eprintln!("the autoscaler reacted to CPU load after {:.1?}", started.elapsed());
    reaches(cluster, "cpu", 3);
    eventually("the usage", || {
        assert_contains(&cluster.kubectl(&["top", "pods"], ""), &first);
        assert_contains(&cluster.kubectl(&["top", "nodes"], ""), "worker-3");
        let newer = cluster.kubectl(&["get", "pods.v1.metrics.k8s.io", &first, "-o", "jsonpath={.apiVersion}"], "");
        assert_eq!(newer, "metrics.k8s.io/v1");
    });
    cluster.ok(&["exec", &first, "--", "rm", "/busy"]);
    reaches(cluster, "cpu", 1);
}

pub(super) fn replicas_follow_requests_from_zero(cluster: &Cluster) {
    cluster.put(
        "Service",
        "shop",
        json!({"spec": {"selector": {"app": "shop"}, "ports": [{"port": 80, "targetPort": 8080}]}}),
    );
    let backend = json!({"service": {"name": "shop", "port": {"number": 80}}});
    cluster.put("Ingress", "shop", json!({"metadata": {"annotations": {"balsa.dev/wait-for-endpoints": "true"}}, "spec": {"defaultBackend": backend}}));
    let object = json!({"describedObject": {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "shop"}, "metric": {"name": "requests-per-second"}, "target": {"type": "AverageValue", "averageValue": "2"}});
    deploy(
        cluster,
        "shop",
        "mkdir /www; echo open > /www/index.html; exec httpd -f -p 8080 -h /www",
        0,
        json!({"type": "Object", "object": object}),
    );
    reaches(cluster, "shop", 0);
    eventually("no pod", || assert_empty(cluster.items("pods", "app=shop")));
    let (proxy, started) = ((cluster.node_ip("worker-2"), 80).into(), Instant::now());
    let get = || http(proxy, "GET / HTTP/1.0\r\nHost: shop", "").map_err(|error| error.to_string());
    let open = Ok((200, "open\n".to_string()));
    assert_eq!(get(), open);
    eprintln!("the first request to a Deployment at zero was served after {:.1?}", started.elapsed());
    let mut failures = Vec::new();
    eventually("three replicas", || {
        failures.extend((0..10).map(|_| get()).filter(|response| *response != open));
        // Paces the load.
        std::thread::sleep(Duration::from_millis(300));
        !failures.is_empty() || cluster.object("deployment", "shop")["spec"]["replicas"] == 3
    });
    assert_empty(failures);
    reaches(cluster, "shop", 0);
}

pub(super) fn replicas_follow_a_query(cluster: &Cluster, server: &prometheus::Server) {
    cluster.put("ConfigMap", "balsa-monitoring", json!({"metadata": {"namespace": "kube-system"}, "data": {"prometheusURL": format!("http://{}", server.address)}}));
    let external = json!({"metric": {"name": "classes"}, "target": {"type": "AverageValue", "averageValue": "1"}});
    deploy(cluster, "queue", "exec sleep 9999", 1, json!({"type": "External", "external": external}));
    // The number of StorageClasses, of which two are built in, stands in for the length of a queue.
    let query = r#"query.balsa.dev/classes=max(balsa_objects{resource=~"storageclasses.*"}) - 1"#;
    cluster.kubectl(&["annotate", "hpa", "queue", query], "");
    for name in ["a", "b"] {
        cluster.put("StorageClass", name, json!({"provisioner": "local.balsa.dev"}));
    }
    reaches(cluster, "queue", 3);
    cluster.ok(&["delete", "storageclass/a", "storageclass/b"]);
    reaches(cluster, "queue", 1);
}
