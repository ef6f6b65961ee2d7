//! HorizontalPodAutoscaler: from reports of workers to the replicas of a Deployment.

use super::*;
use metering::{Amount, Report, Traffic};

struct Scaled {
    cluster: Cluster,
    deployment: Key,
    autoscaler: Key,
}

fn scaled(spec: Value) -> Scaled {
    let mut cluster = Cluster::new();
    cluster.node("n");
    let containers = json!([{"name": "c", "image": "i:1", "resources": {"requests": {"cpu": "100m"}}}]);
    let deployment = cluster.workload(
        registry::DEPLOYMENT,
        json!({"spec": {"replicas": 2, "template": {"spec": {"containers": containers}}}}),
    );
    cluster.add(registry::SERVICE, "s", json!({"spec": {"ports": [{"port": 80}]}}), json!({}));
    let base = json!({"spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "w"}, "maxReplicas": 10}});
    let autoscaler = cluster.add(registry::AUTOSCALER, "h", base, json!({"spec": spec}));
    Scaled { cluster, deployment, autoscaler }
}

impl Scaled {
    /// Runs for a while, with this load shared between the pods. `None` means that the worker reports nothing.
    fn run(&mut self, seconds: i64, load: Option<i64>) -> i64 {
        for _ in 0..seconds / 5 {
            let cluster = &mut self.cluster;
            cluster.keys(registry::POD).iter().for_each(|pod| cluster.change(pod, |pod| pod.set("spec.nodeName", "n")));
            cluster
                .view()
                .list(registry::POD, "", None)
                .filter(|pod| pod.header.deletion.is_some())
                .for_each(|pod| cluster.remove(&pod.key));
            let pods = cluster.run_pods().all_pods();
            (cluster.now, cluster.facts.tenure.elapsed_ms) =
                (cluster.now.plus_secs(5), cluster.facts.tenure.elapsed_ms + 5_000);
            if let Some(load) = load {
                let share = Amount { cpu_nano: load * 1_000_000 / pods.len().max(1) as i64, memory: 0 };
                let pods = pods
                    .iter()
                    .map(|(_, pod)| (pod.text("metadata.uid").into(), [("c".into(), share)].into()))
                    .collect();
                let traffic = vec![Traffic {
                    namespace: "default".into(),
                    service: "s".into(),
                    per_second: load as f64,
                    ..Traffic::default()
                }];
                cluster.facts.usage.write().record(
                    "n",
                    Report { sequence: cluster.now.0 as u64, window_ms: 5_000, pods, traffic, ..Report::default() },
                    cluster.now,
                );
            }
            cluster.jump(0);
        }
        self.cluster.field(&self.deployment, "spec.replicas").as_i64().unwrap()
    }

    fn conditions(&self) -> String {
        conditions(&self.cluster.get(&self.autoscaler).unwrap())
    }
}

#[test]
fn replicas_follow_cpu_up_at_once_and_down_after_the_window() {
    let mut scaled = scaled(json!({}));
    assert_eq!(
        [scaled.run(5, Some(400)), scaled.run(60, Some(400)), scaled.run(290, Some(10)), scaled.run(15, Some(10))],
        [5, 5, 5, 1]
    );
    // Once the scale-down has left the policy's period, one replica can grow by four.
    assert_eq!([scaled.run(20, Some(10)), scaled.run(5, Some(9_000)), scaled.run(60, Some(9_000))], [1, 5, 10]);
    assert!(scaled.conditions().contains("ScalingLimited=True TooManyReplicas"), "{}", scaled.conditions());
}

#[test]
fn a_metric_that_is_missing_prevents_a_scale_down_and_not_a_scale_up() {
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 100}}});
    let queue = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}}});
    let mut scaled = scaled(json!({"metrics": [cpu, queue]}));
    assert_eq!([scaled.run(600, None), scaled.run(10, Some(400)), scaled.run(600, Some(0))], [2, 4, 4]);
    assert!(!scaled.conditions().contains("Failed"), "{}", scaled.conditions());
    let (settings, autoscaler) =
        (objects::monitoring::Settings::of(&scaled.cluster.view()), scaled.cluster.get(&scaled.autoscaler).unwrap());
    let query = metering::promql::query(&settings, &autoscaler, &queue).unwrap();
    scaled.cluster.facts.usage.write().queries.insert(query, (scaled.cluster.now, Err("no series".into())));
    assert_eq!(scaled.run(15, Some(0)), 4);
    assert!(
        scaled.conditions().contains("ScalingActive=False FailedGetExternalMetric: cannot read the metric queue"),
        "{}",
        scaled.conditions()
    );
}

#[test]
fn requests_scale_a_deployment_to_zero_and_back() {
    let object = json!({"describedObject": {"kind": "Service", "name": "s"}, "metric": {"name": "requests-per-second"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let mut scaled = scaled(
        json!({"minReplicas": 0, "metrics": [{"type": "Object", "object": object}], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 30}}}),
    );
    assert_eq!([scaled.run(60, Some(0)), scaled.run(5, Some(1)), scaled.run(20, Some(35))], [0, 1, 4]);

    use crate::autoscaler::waking;
    assert_eq!(scaled.run(90, Some(0)), 0);
    let (now, cluster) = (scaled.cluster.now, &mut scaled.cluster);
    assert_eq!(waking::sleepers(&cluster.view(), "default", "web", "other"), []);
    assert_eq!(waking::sleepers(&cluster.view(), "default", "web", "s"), std::slice::from_ref(&scaled.autoscaler));
    cluster.change(&scaled.autoscaler, |autoscaler| *autoscaler = waking::awaited(autoscaler.clone(), now).unwrap());
    assert_eq!(cluster.jump(0).field(&scaled.deployment, "spec.replicas"), 1, "a waiting request needs no report");
    assert_eq!([scaled.run(10, Some(0)), scaled.run(90, Some(0))], [1, 0]);
}

#[test]
fn a_pods_metric_is_read_from_an_installed_adapter() {
    let metric = json!({"name": "queue", "selector": {"matchLabels": {"kind": "mail"}}});
    let pods = json!({"metric": metric, "target": {"type": "AverageValue", "averageValue": "10"}});
    let mut scaled = scaled(json!({"metrics": [{"type": "Pods", "pods": pods}]}));
    assert_eq!(scaled.run(5, Some(0)), 2);
    assert!(scaled.conditions().contains("install a metrics adapter"), "{}", scaled.conditions());

    let service = json!({"namespace": "default", "name": "s"});
    let spec = json!({"group": "custom.metrics.k8s.io", "version": "v1beta2", "service": service, "groupPriorityMinimum": 1, "versionPriority": 1});
    let cluster = &mut scaled.cluster;
    cluster.create(registry::API_SERVICE, json!({"metadata": {"name": "v1beta2.custom.metrics.k8s.io"}, "spec": spec}));
    let autoscaler = cluster.get(&scaled.autoscaler).unwrap();
    let request = crate::adapter_request(&autoscaler, &autoscaler.items("spec.metrics")[0], &cluster.view());
    let path = request.unwrap().unwrap().path;
    assert!(path.starts_with("/apis/custom.metrics.k8s.io/v1beta2/namespaces/default/pods/*/queue?labelSelector="));
    assert!(path.ends_with("&metricLabelSelector=kind%3Dmail"), "{path}");
    let values = cluster.keys(registry::POD).iter().map(|pod| (pod.name.to_string(), 20.0)).collect();
    cluster.facts.usage.write().adapted.insert(path, (cluster.now, Ok(values)));
    assert_eq!(cluster.jump(0).field(&scaled.deployment, "spec.replicas"), 4);
}
