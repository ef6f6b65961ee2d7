//! Automatic rollback under load, a canary, and a rollout on a configuration change.

use super::{Cluster, template};
use serde_json::{Value, json};
use testkit::eventually;

const SERVER: &str = "mkdir /www; echo $VERSION > /www/index.html; trap exit TERM; httpd -f -p 8080 -h /www & wait";

fn deployment(name: &str, replicas: u32, annotations: Value) -> Value {
    let mut pod = template(name, SERVER);
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"httpGet": {"port": 8080}, "periodSeconds": 1});
    pod["spec"]["containers"][0]["env"] = json!([{"name": "VERSION", "value": "1"}]);
    json!({"metadata": {"annotations": annotations}, "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pod}})
}

fn with(mut deployment: Value, field: &str, value: Value) -> Value {
    deployment["spec"]["template"]["spec"]["containers"][0][field] = value;
    deployment
}

fn follow(cluster: &Cluster, name: &str) -> String {
    cluster.ok(&["rollout", "status", name, "--timeout", "120"])
}

pub(super) fn bad_revisions_are_rolled_back_without_a_failed_request(cluster: &Cluster) {
    let good = deployment("web", 2, json!({"balsa.dev/auto-rollback": "true"}));
    cluster.put("Deployment", "web", good.clone());
    cluster.put(
        "Service",
        "web",
        json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}}),
    );
    follow(cluster, "web");
    cluster.put("Pod", "client", template("client", "until wget -qO- http://web; do sleep 1; done 2>/dev/null; while :; do timeout 5 wget -qO- http://web || echo FAILED; usleep 50000; done"));
    cluster.ready("client", &Value::Null);
    // Nothing listens on this port of the worker, so the pull fails.
    let faults = [
        ("image", json!("127.0.0.1:1/missing:1"), "ImagePullBackOff"),
        ("command", json!(["false"]), "CrashLoopBackOff"),
    ];
    for (field, value, reason) in faults {
        cluster.put("Deployment", "web", with(good.clone(), field, value));
        let status = cluster.run(&["rollout", "status", "web", "--timeout", "120"]);
        assert!(!status.status.success() && String::from_utf8_lossy(&status.stderr).contains(reason), "{status:?}");
        let restored = eventually("the rollback", || {
            cluster.object_if("deployment", "web", |web| {
                web["status"]["replicas"] == 2 && web["status"]["updatedReplicas"] == 2
            })
        });
        assert_eq!(
            restored["spec"]["template"]["spec"]["containers"][0][field],
            good["spec"]["template"]["spec"]["containers"][0][field]
        );
    }
    let responses = cluster.ok(&["logs", "client"]);
    assert!(responses.lines().count() > 50 && responses.lines().all(|line| line == "1"), "{responses}");
    eprintln!("{} requests during two rollbacks; none failed", responses.lines().count());
    cluster.ok(&["delete", "deployment/web", "pod/client"]);
}

pub(super) fn a_canary_and_a_configuration_change_roll_out(cluster: &Cluster) {
    let n_at = |app: &str, version: &str| {
        let is_at = |pod: &&Value| {
            pod["metadata"]["deletionTimestamp"].is_null() && pod["spec"]["containers"][0]["env"][0]["value"] == version
        };
        cluster.items("pods", &format!("app={app}")).iter().filter(is_at).count()
    };
    let first = deployment("canary", 10, json!({"balsa.dev/canary": "10%:manual,50%:manual,100%"}));
    cluster.put("Deployment", "canary", first.clone());
    follow(cluster, "canary");
    cluster.put("Deployment", "canary", with(first, "env", json!([{"name": "VERSION", "value": "2"}])));
    for (percent, n_new) in [("10%", 1), ("50%", 5)] {
        assert!(
            follow(cluster, "canary").contains(&format!("({percent}): waiting for `balsa rollout promote canary`"))
        );
        eventually(percent, || assert_eq!((n_at("canary", "1"), n_at("canary", "2")), (10 - n_new, n_new)));
        cluster.ok(&["rollout", "promote", "canary"]);
    }
    assert!(follow(cluster, "canary").ends_with("Revision 2 is fully rolled out\n"));
    assert_eq!((n_at("canary", "1"), n_at("canary", "2")), (0, 10));
    cluster.ok(&["delete", "deployment", "canary"]);

    let source = json!([{"name": "VERSION", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "version"}}}]);
    cluster.put(
        "Deployment",
        "configured",
        with(deployment("configured", 1, json!({"balsa.dev/rollout-on-config-change": "true"})), "env", source),
    );
    for version in ["a", "b"] {
        cluster.put("ConfigMap", "settings", json!({"data": {"version": version}}));
        let serves = |pod: &Value| {
            cluster
                .run(&["exec", pod["metadata"]["name"].as_str().unwrap(), "--", "cat", "/www/index.html"])
                .stdout
                .starts_with(version.as_bytes())
        };
        eventually(
            "the new configuration",
            || matches!(&cluster.items("pods", "app=configured")[..], [pod] if serves(pod)),
        );
    }
    cluster.ok(&["delete", "deployment", "configured"]);
}
