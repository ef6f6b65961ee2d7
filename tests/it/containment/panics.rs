//! Planted panics, and the inputs that once caused real ones.

use super::pod;
use crate::cluster::{Cluster, IMAGE};
use crate::workloads::template;
use serde_json::{Value, json};
use testkit::eventually;

pub(super) const PLANTED: &str = "request:bad-request,reconcile:bad-set,schedule:bad-placement,pod:bad-pod";
const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];

fn workload(app: &str, replicas: u32) -> Value {
    json!({"spec": {"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": template(app, "sleep 9999")}})
}

fn reports_internal_error(cluster: &Cluster, name: &str) {
    cluster.eventually_prints(&format!("get events --field-selector involvedObject.name={name}"), "InternalError");
}

pub(super) fn a_planted_panic_affects_only_its_object(cluster: &Cluster) {
    let error = cluster.words("create configmap bad-request").unwrap_err();
    assert!(error.contains("internal error"), "{error}");
    cluster.words("create configmap good-request").unwrap();

    cluster.put("ReplicaSet", "bad-set", workload("bad-set", 1));
    cluster.put("Pod", "bad-placement", template("bad", "sleep 9999"));
    cluster.put("Pod", "bad-pod", pod("sleep 9999"));
    for name in ["bad-set", "bad-placement", "bad-pod"] {
        reports_internal_error(cluster, name);
    }
    eventually("the internal error", || {
        cluster.object_if("pod", "bad-pod", |pod| {
            pod["status"]["phase"] == "Failed" && pod["status"]["reason"] == "InternalError"
        })
    });

    // The same controller, the scheduler and the same worker serve the next object.
    let mut good = workload("good-set", 1);
    good["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "worker-1"});
    cluster.put("ReplicaSet", "good-set", good);
    eventually("the next ReplicaSet", || {
        cluster.object_if("replicaset", "good-set", |set| set["status"]["readyReplicas"] == 1)
    });
    assert!(cluster.items("pods", "app=bad-set").is_empty());
    assert!(cluster.object("pod", "bad-placement")["spec"]["nodeName"].is_null());
    cluster.words("delete replicaset/bad-set replicaset/good-set pod/bad-placement pod/bad-pod").unwrap();
}

pub(super) fn a_worker_restarts_with_a_panicking_pod_in_its_cache(cluster: &Cluster) {
    cluster.put("Pod", "bad-pod", pod("sleep 9999"));
    eventually("the pod to fail", || cluster.object_if("pod", "bad-pod", |pod| pod["status"]["phase"] == "Failed"));
    cluster.dev(&["kill", "worker-1"]);
    cluster.dev(&["start", "worker-1"]);
    cluster.put("Pod", "after-restart", pod("sleep 9999"));
    cluster.ready("after-restart", &Value::Null);
    cluster.words("delete pod bad-pod after-restart").unwrap();
}

pub(super) fn odd_objects_get_their_right_values(cluster: &Cluster) {
    const REVISION: &str = "deployment.kubernetes.io/revision";
    let mut old = workload("adopted", 0);
    old["metadata"] = json!({"labels": {"app": "adopted"}, "annotations": {REVISION: "-1"}});
    old["spec"]["template"]["metadata"]["labels"]["v"] = "old".into();
    let mut new = workload("adopted", 0);
    new["metadata"] = json!({"labels": {"app": "adopted"}});
    cluster.put("ReplicaSet", "adopted-old", old);
    cluster.put("ReplicaSet", "adopted-new", new);
    cluster.put("Deployment", "adopted", workload("adopted", 0));
    eventually("the adoption", || {
        cluster.object_if("replicaset", "adopted-new", |set| set["metadata"]["annotations"][REVISION] == "1")
    });

    let rule = json!([{"rule": "'%.70000f'.format([self]) != ''"}]);
    let schema = json!({"type": "object", "properties": {"x": {"type": "number", "x-kubernetes-validations": rule}}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let spec = json!({"group": "test.dev", "scope": "Namespaced", "names": {"kind": "Odd", "plural": "odds"}, "versions": [version]});
    cluster.put("CustomResourceDefinition", "odds.test.dev", json!({"spec": spec}));
    cluster.words("wait --for=condition=Established crd/odds.test.dev").unwrap();
    let odd = json!({"apiVersion": "test.dev/v1", "kind": "Odd", "metadata": {"name": "o"}, "x": 1.5});
    let error = cluster.try_kubectl(&["create", "-f", "-"], &odd.to_string()).unwrap_err();
    assert!(error.contains("precision") && !error.contains("internal error"), "{error}");

    // The container ignores SIGTERM, so it runs for as long as the grace period says.
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "9999"]});
    cluster.put("Pod", "patient", json!({"spec": {"nodeName": "worker-1", "containers": [container]}}));
    cluster.ready("patient", &Value::Null);
    cluster.words("delete pod patient --grace-period=999999999999 --wait=false").unwrap();
    cluster.eventually_prints("get events --field-selector involvedObject.name=patient", "Killing");
    assert_eq!(cluster.object("pod", "patient")["status"]["phase"], "Running");
    cluster.words("delete pod patient --grace-period=1").unwrap();
}

pub(super) fn paused_masters_serve_the_api(cluster: &Cluster) {
    let restart = |is_paused: &str| {
        cluster.set_variable("BALSA_PAUSE_CONTROLLERS", is_paused);
        for verb in ["kill", "start"] {
            MASTERS.iter().for_each(|master| drop(cluster.dev(&[verb, master])));
        }
        eventually("the API", || cluster.words("delete configmap good-request --ignore-not-found"));
    };
    restart("true");
    cluster.put("ReplicaSet", "waiting", workload("waiting", 1));
    // No controller may act within this time.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(cluster.items("pods", "app=waiting").is_empty());
    restart("false");
    eventually("the controllers to resume", || {
        cluster.object_if("replicaset", "waiting", |set| set["status"]["readyReplicas"] == 1)
    });
    cluster.words("delete replicaset waiting").unwrap();
}
