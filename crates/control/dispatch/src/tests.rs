//! What a worker is told as the cluster changes, and the streams it opens.

use crate::assigned::Assigned;
use crate::*;
use objects::{Key, Value, ValueExt, json, registry};
use state::Op;
use test_cluster::{TestCluster, test_cluster_field};

#[derive(Default)]
struct Cluster {
    base: TestCluster,
    n_writes: usize,
}

test_cluster_field!(Cluster);

impl Cluster {
    fn op(&mut self, key: Key, mut value: Value) -> Op {
        let old_uid = self.view().get(&key).map(|old| old.header.uid.to_string());
        let uid = old_uid.unwrap_or_else(|| format!("{}#{}", key.name, self.n_writes));
        self.n_writes += 1;
        value.set("metadata.namespace", &*key.namespace);
        value.set("metadata.name", &*key.name);
        value.set("metadata.uid", uid);
        self.storing(key, &value)
    }

    fn put(&mut self, key: Key, value: Value) {
        let op = self.op(key, value);
        self.write([op]);
    }

    fn pod(&mut self, name: &str, node: &str) {
        self.put(pod(name), json!({"spec": {"nodeName": node}}));
    }

    fn object(&mut self, kind: objects::KindId, name: &str) {
        self.put(Key::new(kind, "default", name), json!({}));
    }
}

fn pod(name: &str) -> Key {
    Key::new(registry::POD, "default", name)
}

fn node(name: &str) -> Key {
    Key::new(registry::NODE, "", name)
}

/// `+NAME OBJECTS` of each pod that is sent and the objects with it, `-UID` of each that is taken away.
fn due(assigned: &mut Assigned, cluster: &Cluster) -> String {
    let due = assigned
        .due(&cluster.view(), crate::tokens::Issuer { authenticator: &Default::default(), now: objects::Timestamp(0) });
    let name = |object: &bytes::Bytes| -> String {
        serde_json::from_slice::<Value>(object).unwrap().text("metadata.name").into()
    };
    let view = cluster.view();
    let shared = |revision: &u64| {
        let mut all = view.list(registry::CONFIG_MAP, "", None).chain(view.list(registry::SECRET, "", None));
        &all.find(|record| record.header.revision.0 == *revision).unwrap().json
    };
    let sent = due.changed.iter().map(|assignment| {
        let objects = assignment.shared.iter().map(shared).chain(&assignment.objects);
        let objects: String = objects.map(|object| format!(" {}", name(object))).collect();
        format!("+{}{objects}", name(&assignment.pod))
    });
    let removed = due.removed.iter().map(|uid| format!("-{uid}"));
    sent.chain(removed).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_worker_gets_a_pushed_name_as_a_name_of_the_built_in_registry() {
    let mut cluster = Cluster::default();
    let addresses = json!({"addresses": {"m.test:6443": "Cluster", "localhost:5000": "Namespace"}});
    for namespace in ["default", "other"] {
        cluster.put(objects::images::PushAddresses::key(namespace), addresses.clone());
    }
    let cases = [
        ("M.test:6443/other/web:1", "balsa.internal/other/web:1"),
        ("localhost:5000/default/web", "balsa.internal/default/web"),
        ("localhost:5000/other/web", "localhost:5000/other/web"),
        ("m.test:6443/third/web", "m.test:6443/third/web"),
    ];
    let containers = |images: [&str; 4]| Value::from_iter(images.map(|image| json!({"image": image})));
    cluster.put(pod("p"), json!({"spec": {"nodeName": "w1", "containers": containers(cases.map(|case| case.0))}}));
    let issuer = crate::tokens::Issuer { authenticator: &Default::default(), now: objects::Timestamp(0) };
    let sent: Value = serde_json::from_slice(&Assigned::new("w1").due(&cluster.view(), issuer).changed[0].pod).unwrap();
    assert_eq!(sent["spec"]["containers"], containers(cases.map(|case| case.1)));
}

#[test]
fn an_object_of_many_pods_is_sent_once_in_bounded_parts() {
    let mut cluster = Cluster::default();
    let map = |name: &str| Key::new(registry::CONFIG_MAP, "default", name);
    let volumes = ["a", "b", "c"].map(|name| json!({"name": name, "configMap": {"name": name}}));
    for name in ["a", "b", "c"] {
        cluster.put(map(name), json!({"data": {"k": "x".repeat(1_000_000)}}));
    }
    for name in ["p", "q"] {
        cluster.put(pod(name), json!({"spec": {"nodeName": "w1", "volumes": volumes}}));
    }
    // Of each part: its shared objects, its pods, the objects within those, and the released objects.
    let parts = |assigned: &mut Assigned, cluster: &Cluster| -> Vec<[usize; 4]> {
        let issuer = crate::tokens::Issuer { authenticator: &Default::default(), now: objects::Timestamp(0) };
        let counts = |part: pb::Assignments| {
            let n_copies = part.changed.iter().map(|one| one.objects.len()).sum();
            [part.objects.len(), part.changed.len(), n_copies, part.released.len()]
        };
        assigned.due(&cluster.view(), issuer).into_parts(Default::default()).into_iter().map(counts).collect()
    };
    let mut assigned = Assigned::new("w1");
    assert_eq!(parts(&mut assigned, &cluster), [[2, 0, 0, 0], [1, 2, 0, 0]]);
    cluster.put(map("a"), json!({}));
    assert_eq!(parts(&mut assigned, &cluster), [[1, 2, 0, 1]]);
    cluster.remove(&pod("p"));
    assert_eq!(parts(&mut assigned, &cluster), [[0, 0, 0, 0]]);
    cluster.remove(&pod("q"));
    assert_eq!(parts(&mut assigned, &cluster), [[0, 0, 0, 3]]);
}

#[test]
fn a_password_file_of_many_ingresses_has_one_entry() {
    use base64::Engine;
    let (mut cluster, mut feed) = (Cluster::default(), crate::feed::Feed::default());
    let file: String = (0..100).map(|i| format!("u{i}:{{PLAIN}}planted\n")).collect();
    let data = json!({"auth": base64::engine::general_purpose::STANDARD.encode(file)});
    cluster.put(Key::new(registry::SECRET, "default", "s"), json!({"data": data}));
    let annotations =
        json!({"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "s"});
    for name in ["a", "b", "c"] {
        let ingress = json!({"metadata": {"annotations": annotations}, "spec": {"rules": [{"host": name}]}});
        cluster.put(Key::new(registry::INGRESS, "default", name), ingress);
    }
    let n_copies = |entries: &[pb::FeedEntry]| {
        entries.iter().filter(|entry| String::from_utf8_lossy(&entry.value).contains("planted")).count()
    };
    let entries = feed.update(&cluster.view(), None);
    assert!(n_copies(&entries) == 1 && entries[0].key.starts_with("blob/"), "{entries:?}");
}

#[test]
fn a_worker_is_sent_its_pods_when_they_come_and_go() {
    let mut cluster = Cluster::default();
    cluster.pod("a", "w1");
    cluster.pod("b", "w2");
    let mut assigned = Assigned::new("w1");
    assert_eq!(due(&mut assigned, &cluster), "+a", "what was there before");
    assert_eq!(due(&mut assigned, &cluster), "", "once");
    cluster.put(pod("b"), json!({"spec": {"nodeName": "w2", "hostNetwork": true}}));
    assert_eq!(due(&mut assigned, &cluster), "", "another's");
    cluster.pod("c", "");
    assert_eq!(due(&mut assigned, &cluster), "");
    cluster.pod("c", "w1");
    assert_eq!(due(&mut assigned, &cluster), "+c", "bound now");
    cluster.remove(&pod("a"));
    assert_eq!(due(&mut assigned, &cluster), "-a#0");
    cluster.pod("c", "w2");
    assert_eq!(due(&mut assigned, &cluster), "-c#3", "it has gone elsewhere");
    cluster.pod("c", "w1");
    cluster.pod("c", "w2");
    assert_eq!(due(&mut assigned, &cluster), "", "there and away again between two looks");
    cluster.pod("a", "w1");
    assert_eq!(due(&mut assigned, &cluster), "+a");
    cluster.remove(&pod("a"));
    cluster.pod("a", "w1");
    assert_eq!(due(&mut assigned, &cluster), "+a, -a#8", "another of the same name");
    let ops = ["d", "e"].map(|name| cluster.op(pod(name), json!({"spec": {"nodeName": "w1"}})));
    cluster.write(ops);
    assert_eq!(due(&mut assigned, &cluster), "+d, +e", "of one transaction");
}

#[test]
fn after_a_restore_a_unique_pod_waits_for_every_other_node() {
    use objects::settling::SETTLED_EPOCH;
    let mut cluster = Cluster::default();
    let worker = |settled: &str, taint: &str| {
        let annotations = json!({objects::kinds::node::BOOT_ID: "b", SETTLED_EPOCH: settled});
        json!({"metadata": {"annotations": annotations}, "spec": {"taints": [{"key": taint}]}})
    };
    ["w1", "w2", "w3"].into_iter().for_each(|name| cluster.put(node(name), worker("5", "t")));
    cluster.put(node("w4-without-a-worker"), json!({}));
    let owner = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "u"}]);
    cluster.put(pod("db-0"), json!({"metadata": {"ownerReferences": owner}, "spec": {"nodeName": "w1"}}));
    let claim = Key::new(registry::PERSISTENT_VOLUME_CLAIM, "default", "c");
    cluster.put(claim, json!({"spec": {"accessModes": ["ReadWriteOncePod"]}}));
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    cluster.put(pod("once"), json!({"spec": {"nodeName": "w1", "volumes": volumes}}));
    cluster.pod("web", "w1");
    assert_eq!(due(&mut Assigned::new("w1"), &cluster), "+db-0, +once c, +web", "the first epoch");
    let mut assigned = Assigned::in_epoch("w1", 9);
    assert_eq!(due(&mut assigned, &cluster), "+db-0 w2, +once c w2, +web");
    cluster.put(node("w2"), worker("9", "t"));
    assert_eq!(due(&mut assigned, &cluster), "+db-0 w3, +once c w3");
    cluster.put(node("w3"), worker("5", "node.kubernetes.io/out-of-service"));
    assert_eq!(due(&mut assigned, &cluster), "+db-0, +once c");
}

#[test]
fn a_pod_is_sent_again_for_what_its_worker_depends_on() {
    let mut cluster = Cluster::default();
    let mut object = json!({"spec": {"nodeName": "w1"}});
    let mut assigned = Assigned::new("w1");
    let mut change = |path: &str, value: Value| {
        object.set(path, value);
        cluster.put(pod("a"), object.clone());
        due(&mut assigned, &cluster)
    };
    assert_eq!(change("status.phase", json!("Pending")), "+a");
    assert_eq!(change("status.phase", json!("Running")), "", "its status is the worker's own");
    assert_eq!(change("status.phase", json!("Failed")), "+a", "others can end it");
    assert_eq!(
        change("metadata.annotations", json!({intake::OBSERVATION: "boot/1"})),
        "",
        "and so is the report's number"
    );
    assert_eq!(change("metadata.annotations", json!({intake::OBSERVATION: "boot/2", "x": "y"})), "+a");
    assert_eq!(change("metadata.labels", json!({"x": "y"})), "+a");
    assert_eq!(change("metadata.finalizers", json!(["example.com/x"])), "");
    assert_eq!(change("spec.activeDeadlineSeconds", json!(5)), "+a");
    assert_eq!(change("metadata.deletionTimestamp", json!("2026-01-01T00:00:00Z")), "+a");
    assert_eq!(change("metadata.deletionGracePeriodSeconds", json!(1)), "+a", "sooner");
}

#[test]
fn a_pod_is_sent_again_when_what_it_refers_to_comes_changes_or_goes() {
    let mut cluster = Cluster::default();
    let spec = json!({
        "nodeName": "w1",
        "initContainers": [{"envFrom": [{"configMapRef": {"name": "of-init"}}]}],
        "containers": [{
            "env": [{"valueFrom": {"secretKeyRef": {"name": "of-env"}}}],
            "envFrom": [{"secretRef": {"name": "of-env-from"}}],
        }],
        "volumes": [
            {"configMap": {"name": "of-volume"}},
            {"secret": {"secretName": "of-secret"}},
            {"projected": {"sources": [{"secret": {"name": "projected"}}]}},
        ],
    });
    cluster.put(pod("a"), json!({"spec": spec.clone()}));
    cluster.pod("b", "w1");
    let mut assigned = Assigned::new("w1");
    assert_eq!(due(&mut assigned, &cluster), "+a, +b");
    let (map, secret) = (registry::CONFIG_MAP, registry::SECRET);
    for (kind, name, told) in [
        (map, "other", ""),
        (secret, "of-volume", ""),
        (map, "of-volume", "+a of-volume"),
        (map, "of-volume", "+a of-volume"),
        (map, "of-init", "+a of-init of-volume"),
        (secret, "of-env", "+a of-init of-volume of-env"),
    ] {
        cluster.object(kind, name);
        assert_eq!(due(&mut assigned, &cluster), told, "{name}");
    }
    ["of-env-from", "of-secret", "projected"].into_iter().for_each(|name| cluster.object(secret, name));
    assert_eq!(due(&mut assigned, &cluster), "+a of-init of-volume of-env of-env-from of-secret projected");
    cluster.remove(&Key::new(map, "default", "of-volume"));
    assert_eq!(due(&mut assigned, &cluster), "+a of-init of-env of-env-from of-secret projected");
    cluster.remove(&pod("a"));
    assert_eq!(due(&mut assigned, &cluster), "-a#0");
    cluster.object(map, "of-init");
    assert_eq!(due(&mut assigned, &cluster), "", "nobody refers to it any more");
}

#[test]
fn a_change_is_found_when_the_history_does_not_reach_back() {
    let mut cluster = Cluster::default();
    cluster.pod("a", "w1");
    cluster.pod("b", "w1");
    let mut assigned = Assigned::new("w1");
    assert_eq!(due(&mut assigned, &cluster), "+a, +b");
    cluster.remove(&pod("a"));
    cluster.pod("c", "w1");
    cluster.restart();
    assert_eq!(due(&mut assigned, &cluster), "+c, -a#0");
    cluster.pod("d", "w2");
    cluster.restart();
    assert_eq!(due(&mut assigned, &cluster), "");
}

#[tokio::test]
async fn a_stream_is_opened_by_the_worker_that_was_asked() {
    let hub = Hub::new(Arc::default());
    let (down, mut asked) = mpsc::channel(DOWN_MAX);
    hub.register("w1", down, Default::default());
    let opening = tokio::spawn({
        let hub = hub.clone();
        async move { hub.open_here("w1", pb::OpenStream::default()).await }
    });
    let message = asked.recv().await.unwrap().unwrap().message;
    let Some(to_worker::Message::OpenStream(open)) = message else { panic!("{message:?}") };
    assert!(hub.opened("w2", &open.id).is_none(), "another worker was asked");
    let (mut from_client, _to_client) = hub.opened("w1", &open.id).unwrap();
    let stream = opening.await.unwrap().unwrap().unwrap();
    let frame = Frame { channel: 1, data: "x".into() };
    stream.to_worker.send(frame.clone()).await.unwrap();
    assert_eq!(from_client.recv().await, Some(frame));
    assert!(hub.opened("w1", &open.id).is_none(), "it is opened once");
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_a_worker_that_is_reconnecting() {
    let hub = Hub::new(Arc::default());
    let call = WorkerCall { node: "w1".into(), what: "log".into(), ..WorkerCall::default() };
    let failure = hub.open(&call).await.err().unwrap();
    assert_eq!(failure.message, "node w1 is not connected to any reachable master");

    let reconnect = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (down, mut asked) = mpsc::channel(DOWN_MAX);
        hub.register("w1", down, Default::default());
        let message = asked.recv().await.unwrap().unwrap().message;
        let Some(to_worker::Message::OpenStream(open)) = message else { panic!("{message:?}") };
        hub.opened("w1", &open.id)
    };
    let (stream, worker) = tokio::join!(hub.open(&call), reconnect);
    assert!(stream.is_ok() && worker.is_some());
}

#[test]
fn the_feed_lists_the_evicted_pods_of_a_node_while_it_is_lost() {
    let (mut cluster, mut evicted) = (Cluster::default(), crate::evicted::EvictedPods::default());
    let mut change = |key: Key, object: Value| {
        cluster.put(key.clone(), object);
        let entries = evicted.update(&cluster.view(), Some(&[key].into()));
        let from_scratch = evicted.update(&cluster.view(), None);
        assert_eq!(from_scratch, []);
        Vec::from_iter(entries.iter().map(|entry| format!("{}={}", entry.key, String::from_utf8_lossy(&entry.value))))
    };
    let ready = |status: &str| json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
    let on_a = |reason: Option<&str>, host_network: bool| {
        let conditions = json!([{"type": "DisruptionTarget", "status": "True", "reason": reason}]);
        json!({
            "metadata": {"deletionTimestamp": reason.map(|_| "2026-01-01T00:00:00Z")},
            "spec": {"nodeName": "a", "hostNetwork": host_network},
            "status": {"podIPs": [{"ip": "10.0.0.7"}], "conditions": conditions},
        })
    };
    let (by_taint, entry) = (Some("DeletionByTaintManager"), r#"{"node":"a","addresses":["10.0.0.7"]}"#);
    assert!(change(node("a"), ready("True")).is_empty());
    assert!(change(pod("draining"), on_a(Some("EvictionByEvictionAPI"), false)).is_empty());
    assert!(change(pod("running"), on_a(None, false)).is_empty());
    assert!(change(node("a"), ready("Unknown")).is_empty());
    assert!(change(pod("host"), on_a(by_taint, true)).is_empty());
    let terminating = entry.replace('}', r#","is_terminating":true}"#);
    assert_eq!(change(pod("draining"), on_a(by_taint, false)), [format!("evicted/default/draining={terminating}")]);
    // It was deleted without a grace period, and created again.
    assert_eq!(change(pod("running"), json!({"spec": {}})), [format!("evicted/default/running={entry}")]);
    assert!(change(pod("running"), json!({"spec": {"nodeName": "b"}})).is_empty());
    assert_eq!(change(node("a"), ready("True")), ["evicted/default/draining=", "evicted/default/running="]);
}
