//! What is collected, and what is not.

use super::*;
use crate::collection::{Candidates, GRACE};
use std::time::Instant;

/// From the namespace `a`.
fn allow_pull(cluster: &Cluster, namespace: &str) {
    let rule =
        json!({"apiGroups": [objects::images::GROUP], "resources": [objects::images::RESOURCE], "verbs": ["get"]});
    cluster.create(registry::ROLE, "a", "pull", json!({"rules": [rule]}));
    let subject = json!({"kind": "ServiceAccount", "namespace": namespace, "name": "default"});
    let binding = json!({"roleRef": {"kind": "Role", "name": "pull"}, "subjects": [subject]});
    cluster.create(registry::ROLE_BINDING, "a", namespace, binding);
}

#[test]
fn an_image_stays_while_any_pod_template_or_revision_names_it() {
    let cluster = Cluster::new(1, LIMITS);
    let (client, custom) = (cluster.at(1), KindId(KindId::CUSTOM.start));
    for kind in [registry::POD, registry::REPLICA_SET, registry::CRON_JOB, registry::CONTROLLER_REVISION, custom] {
        let old = client.push("a/web", "1", &["old"]);
        let user = cluster.create(kind, "a", "user", json!({"anywhere": format!("balsa.internal/a/web@{old}")}));
        client.push("a/web", "1", &["new"]);
        client.prune();
        client.send("DELETE", &format!("a/web/manifests/{old}"), "").is(405, "/a/user");
        client.layer("DELETE", "a/web", "old").is(405, "delete that image first");
        assert_eq!(cluster.files(1), ["new", "old"]);
        cluster.remove(user);
        client.prune();
        assert_eq!(cluster.files(1), ["new"]);
    }
    cluster.create(registry::POD, "b", "user", json!({"image": "balsa.internal/a/web:1"}));
    allow_pull(&cluster, "b");
    client.send("DELETE", "a/web/manifests/1", "").is(405, "another namespace");
    client.send("DELETE", "a/web/manifests/1?force=true", "").is(202, "");
}

#[test]
fn a_slow_push_keeps_what_it_has_sent_or_found() {
    let cluster = Cluster::new(1, LIMITS);
    let client = cluster.at(1);
    client.push("a/web", "1", &["found"]);
    client.layer("HEAD", "a/web", "found").is(200, "");
    client.upload("a/web", "sent").is(201, "");
    client.upload("a/abandoned", "lost").is(201, "");
    let slow = client.send("POST", "a/web/blobs/uploads/", "").location();
    client.send("DELETE", "a/web/manifests/1", "").is(202, "");
    for _ in 0..4 {
        cluster.advance(40);
        cluster.run(cluster.master(1).tidy(Instant::now()));
        client.prune();
    }
    client.send("PUT", &format!("{slow}?digest={}", digest("slow")), "slow").is(201, "");
    client.put("a/web", "2", &manifest(&["found", "sent", "slow"])).is(201, "");
    assert_eq!(cluster.files(1), ["found", "sent", "slow"]);
}

#[test]
fn a_signature_is_collected_with_its_image_after_the_grace_period() {
    let cluster = Cluster::new(1, LIMITS);
    let (client, image) = (cluster.at(1), cluster.at(1).push("a/web", "1", &["image"]));
    let signature = manifest(&["signature"]).replacen(
        '{',
        &format!(r#"{{"annotations": {{"a": "b"}}, "subject": {{"digest": "{image}", "size": 1}},"#),
        1,
    );
    client.upload("a/web", "signature");
    client.put("a/web", digest(&signature), &signature).is(201, "");
    cluster.advance(61);
    client.prune();
    client
        .send("GET", &format!("a/web/referrers/{image}"), "")
        .is(200, &digest(&signature).to_string())
        .is(200, r#""annotations":{"a":"b"}"#);
    client.send("DELETE", "a/web/manifests/1", "").is(202, "");
    let (start, mut candidates) = (Instant::now(), Candidates::new());
    for (now, n_files) in [(start, 2), (start + GRACE / 2, 2), (start + GRACE, 0)] {
        candidates = cluster.run(cluster.master(1).collect(&candidates, now));
        cluster.catch_up(1);
        assert_eq!(cluster.files(1).len(), n_files);
    }
}

#[test]
fn the_space_of_a_failed_push_is_freed_on_request() {
    let cluster = Cluster::new(1, LIMITS);
    let client = cluster.at(1);
    client.push("a/web", "1", &["tagged"]);
    for repository in ["a/web", "b/web"] {
        client.upload(repository, repository).is(201, "");
        let open = client.send("POST", &format!("{repository}/blobs/uploads/"), "").location();
        client.send("PATCH", &open, "half").is(202, "");
    }
    client.send("POST", "_balsa/prune?namespace=a&unfinished=true", "").is(200, "");
    assert_eq!(cluster.files(1), ["b/web", "half", "tagged"]);
}

#[test]
fn a_secret_and_a_pushed_name_keep_an_image() {
    let cluster = Cluster::new(1, LIMITS);
    let client = Client { header: Some(("host", "m.test:6443")), ..cluster.at(1) };
    let [first, second, _, _] = ["1", "2", "3", "4"].map(|layer| client.push("a/web", "latest", &[layer]));
    let metadata = json!({"annotations": {objects::images::KEPT_IMAGES: format!("balsa.internal/a/web@{first}")}});
    let object = objects::record::encode(&json!({"metadata": metadata}));
    cluster.apply(Op::Create { key: Key::new(registry::SECRET, "a", "release"), object });
    cluster.create(registry::REPLICA_SET, "a", "old", json!({"image": format!("m.test:6443/a/web:latest@{second}")}));
    client.prune();
    assert_eq!(["1", "2", "3"].map(|layer| client.layer("GET", "a/web", layer).code), [200, 200, 404]);
    client.send("GET", "_balsa/images?namespace=a", "").is(200, "release").is(200, "old");
}

#[test]
fn a_pushed_name_keeps_its_image_while_the_addresses_cannot_be_read() {
    let cluster = Cluster::new(1, LIMITS);
    let client = cluster.at(1);
    let [used, _, _] = ["used", "unused", "tagged"].map(|layer| client.push("a/web", "latest", &[layer]));
    cluster.create(registry::IMAGE_RECORD, "a", "addresses", json!({"addresses": {"m.test": "Future"}}));
    let spec = json!({"nodeName": "w", "containers": [{"image": format!("m.test/a/web@{used}")}]});
    cluster.create(registry::POD, "a", "p", json!({"spec": spec}));
    client.prune();
    assert_eq!(cluster.files(1), ["tagged", "used"]);
    let pull = crate::access::authorize_node(&cluster.front.store.view(), "w", None, &"a/web".parse().unwrap());
    assert!(pull.unwrap_err().to_string().contains("no pod on node w uses"));
}

#[test]
fn another_namespace_keeps_an_image_only_if_it_may_pull_it() {
    let cluster = Cluster::new(1, LIMITS);
    let client = cluster.at(1);
    let [first, second, _] = ["1", "2", "3"].map(|layer| client.push("a/web", "latest", &[layer]));
    allow_pull(&cluster, "friend");
    for (namespace, digest) in [("friend", first), ("stranger", second)] {
        cluster.create(
            registry::REPLICA_SET,
            namespace,
            namespace,
            json!({"image": format!("balsa.internal/a/web@{digest}")}),
        );
    }
    client.prune();
    assert_eq!(["1", "2"].map(|layer| client.layer("GET", "a/web", layer).code), [200, 404]);
}
