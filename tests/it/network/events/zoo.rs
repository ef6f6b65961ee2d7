//! The applications of the generator. None of them sets a toleration or an annotation.

use crate::cluster::find_processes;
use crate::network::fixture;
use crate::network::lab::{IMAGE, Lab, items, node_ports, object, service};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

const MARK: &str = "BALSA_ZOO";
pub(super) const SITE: &str = "site";
/// A StatefulSet on a local claim.
pub(super) const STORE: &str = "store";
/// No connection to it is allowed.
pub(super) const VAULT: &str = "vault";
/// Each has one pod, and must never have two.
pub(super) const STATEFUL: [&str; 6] = ["job", "bare", "operated", "writer", STORE, VAULT];
/// No controller replaces these pods after they have failed or were evicted.
pub(super) const MORTAL: [&str; 3] = ["job", "bare", "operated"];
pub(super) const STATELESS: [(&str, usize); 2] = [(SITE, 2), ("single", 1)];

fn mark(lab: &Lab, app: &str) -> String {
    format!("{}/{app}", lab.cluster.dir.display())
}

fn template(lab: &Lab, app: &str, mut volume: Value) -> Value {
    volume["name"] = "data".into();
    let env = json!([{"name": fixture::NAME, "value": app}, {"name": MARK, "value": mark(lab, app)}]);
    let mounts = json!([{"name": "data", "mountPath": "/data"}]);
    let container =
        json!({"name": "server", "image": IMAGE, "command": fixture::command(), "env": env, "volumeMounts": mounts});
    let policy = if app == "job" { "Never" } else { "Always" };
    json!({"metadata": {"labels": {"app": app}}, "spec": {"restartPolicy": policy, "containers": [container], "volumes": [volume]}})
}

fn workload(lab: &Lab, app: &str, shared: &Path) -> Value {
    let pod = template(
        lab,
        app,
        match app {
            STORE => json!({"persistentVolumeClaim": {"claimName": STORE}}),
            // All hosts of a development cluster share this machine's files.
            "writer" | "operated" => json!({"hostPath": {"path": shared}}),
            _ => json!({"emptyDir": {}}),
        },
    );
    let replicas = STATELESS.iter().find(|(name, _)| *name == app).map_or(1, |(_, replicas)| *replicas);
    let mut spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": pod});
    match app {
        "job" => object("batch/v1", "Job", app, json!({"spec": {"backoffLimit": 0, "template": pod}})),
        "bare" => object("v1", "Pod", app, pod),
        "operated" => {
            let mut pod = object("v1", "Pod", app, pod);
            let uid = lab.get("database", app)["metadata"]["uid"].take();
            pod["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "zoo.test/v1", "kind": "Database", "name": app, "uid": uid, "controller": true}]);
            pod
        }
        STORE | VAULT => object("apps/v1", "StatefulSet", app, json!({"spec": spec})),
        _ => {
            spec["strategy"] = json!({"type": if app == "writer" { "Recreate" } else { "RollingUpdate" }});
            object("apps/v1", "Deployment", app, json!({"spec": spec}))
        }
    }
}

pub(super) fn all() -> impl Iterator<Item = (&'static str, usize)> {
    STATEFUL.into_iter().map(|app| (app, 1)).chain(STATELESS)
}

fn create_owner(lab: &Lab) {
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"kind": "Database", "plural": "databases"});
    let spec = json!({"group": "zoo.test", "scope": "Namespaced", "names": names, "versions": [version]});
    let metadata = json!({"name": "databases.zoo.test"});
    lab.apply(&[json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec})]);
    testkit::eventually("the new kind", || lab.try_apply(&[object("zoo.test/v1", "Database", "operated", json!({}))]));
}

/// Returns the node ports of `SITE` and `STORE`.
pub(super) fn create(lab: &Lab, shared: &Path) -> [u16; 2] {
    create_owner(lab);
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}});
    let policy = json!({"spec": {"podSelector": {"matchLabels": {"app": VAULT}}}});
    lab.apply(&[
        object("v1", "PersistentVolumeClaim", STORE, claim),
        object("networking.k8s.io/v1", "NetworkPolicy", VAULT, policy),
    ]);
    lab.apply(&Vec::from_iter(all().map(|(app, _)| workload(lab, app, shared))));
    [SITE, STORE].map(|app| {
        lab.apply(&[service(app, json!({"type": "NodePort", "selector": {"app": app}}))]);
        node_ports(&lab.get("service", app))[0]
    })
}

/// Recreates an application of `MORTAL`.
pub(super) fn revive(lab: &Lab, app: &str, shared: &Path) {
    let kind = if app == "job" { "job" } else { "pod" };
    if lab.cluster.run(&["get", kind, app]).status.success() {
        lab.delete(kind, app);
    }
    lab.apply(&[workload(lab, app, shared)]);
}

pub(super) fn delete(lab: &Lab) {
    for (app, _) in all() {
        lab.delete(&workload(lab, app, Path::new("/"))["kind"].as_str().unwrap().to_lowercase(), app);
    }
    lab.delete("pvc", STORE);
}

/// The IDs of an application's processes, whatever the masters believe.
pub(super) fn processes(lab: &Lab, app: &str) -> BTreeSet<i32> {
    let variable = format!("{MARK}={}", mark(lab, app));
    let found =
        find_processes(|process| process.command_line().ends_with("::serve ") && process.has_variable(&variable));
    found.iter().map(|process| process.id).collect()
}

/// The number of the host that has an application's pod.
pub(super) fn host_of(pods: &Value, app: &str) -> Option<u8> {
    let pod = items(&pods["items"])
        .iter()
        .find(|pod| pod["metadata"]["labels"]["app"] == app && pod["status"]["phase"] == "Running")?;
    pod["spec"]["nodeName"].as_str()?.strip_prefix("worker-")?.parse().ok()
}
