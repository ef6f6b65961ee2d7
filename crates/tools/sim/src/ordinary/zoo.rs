//! The applications of every sequence. None of them sets a toleration or an annotation.

use crate::cluster::{Asked, Cluster};
use crate::invariants::at_most_one::WRITER;
use crate::tenants::{call, request};
use api::{Request, Verb};
use objects::{KindId, Value, json, registry};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const RETRY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Nature {
    /// It may be replaced at any time.
    Stateless,
    /// Its controller brings it back.
    Stateful,
    /// No controller replaces its pod after an eviction.
    Mortal,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct App {
    /// Also the start of its pods' names, and the name of its Service.
    pub(super) name: &'static str,
    pub(super) replicas: usize,
    pub(super) nature: Nature,
}

const fn app(name: &'static str, replicas: usize, nature: Nature) -> App {
    App { name, replicas, nature }
}

pub(super) const DATABASE: &str = "set-shared";
/// On a local volume of the first worker.
pub(super) const PINNED: &str = "set-local";
const OPERATED: &str = "set-operated";

pub(super) const APPS: [App; 8] = [
    app("job", 1, Nature::Mortal),
    app("bare", 1, Nature::Mortal),
    app(OPERATED, 1, Nature::Mortal),
    app("site", 2, Nature::Stateless),
    app("single", 1, Nature::Stateless),
    app(WRITER, 1, Nature::Stateful),
    app(DATABASE, 1, Nature::Stateful),
    app(PINNED, 1, Nature::Stateful),
];

fn template(name: &str) -> Value {
    let mut volume = match name {
        PINNED => json!({"persistentVolumeClaim": {"claimName": PINNED}}),
        WRITER | DATABASE | OPERATED => json!({"nfs": {"server": "files", "path": format!("/{name}")}}),
        _ => json!({"emptyDir": {}}),
    };
    volume["name"] = "data".into();
    let container =
        json!({"name": "main", "image": "hollow:1", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let policy = if name == "job" { "Never" } else { "Always" };
    json!({"metadata": {"labels": {"app": name}}, "spec": {"restartPolicy": policy, "containers": [container], "volumes": [volume]}})
}

fn workload(App { name, replicas, .. }: App) -> (KindId, Value) {
    let mut spec =
        json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name)});
    let mut pod = template(name);
    match name {
        "job" => (registry::JOB, json!({"spec": {"backoffLimit": 0, "template": pod}})),
        "bare" => (registry::POD, pod),
        OPERATED => {
            let owner =
                json!({"apiVersion": "sim.test/v1", "kind": "Database", "name": name, "uid": name, "controller": true});
            pod["metadata"]["ownerReferences"] = json!([owner]);
            (registry::POD, pod)
        }
        DATABASE | PINNED => (registry::STATEFUL_SET, json!({"spec": spec})),
        WRITER => {
            spec["strategy"] = json!({"type": "Recreate"});
            (registry::DEPLOYMENT, json!({"spec": spec}))
        }
        _ => (registry::DEPLOYMENT, json!({"spec": spec})),
    }
}

fn local_volume() -> [(KindId, Value); 2] {
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let on_first = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [crate::workers::label(0)]});
    let volume = json!({"accessModes": modes, "storageClassName": "static", "capacity": size, "local": {"path": "/data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_first]}]}}});
    let claim = json!({"accessModes": modes, "storageClassName": "static", "resources": {"requests": size}});
    [
        (registry::PERSISTENT_VOLUME, json!({"spec": volume})),
        (registry::PERSISTENT_VOLUME_CLAIM, json!({"spec": claim})),
    ]
}

/// Repeats a request until it has taken effect.
pub(super) async fn insist(cluster: &Arc<Cluster>, mut request: Request) {
    if !request.served.kind.namespaced {
        request.namespace.clear();
    }
    for master in (0..cluster.n_masters()).cycle() {
        match call(cluster, master, request.clone(), ()).await {
            Asked::Answered(Ok(_)) => return,
            Asked::Answered(Err(status)) if status.reason == "AlreadyExists" => return,
            Asked::Answered(Err(status)) => cluster.trace.note(format_args!("a request fails: {}", status.message)),
            Asked::Lost | Asked::Down => cluster.trace.note("a request is lost"),
        };
        sleep(RETRY).await;
    }
}

/// The order varies, so that the pods meet on different nodes.
pub(super) async fn create(cluster: &Arc<Cluster>) {
    let (mut apps, mut rng) = (APPS.to_vec(), cluster.fork_rng());
    let mut objects = Vec::from_iter(local_volume().map(|object| (PINNED, object)));
    while !apps.is_empty() {
        let app = apps.swap_remove(rng.below(apps.len() as u64) as usize);
        let service = json!({"spec": {"selector": {"app": app.name}, "ports": [{"port": 80}]}});
        objects.extend([(app.name, workload(app)), (app.name, (registry::SERVICE, service))]);
    }
    for (name, (kind, mut object)) in objects {
        object["metadata"]["name"] = name.into();
        let mut create = request(Verb::Create, kind, "");
        create.body.value = object;
        insist(cluster, create).await;
    }
}
