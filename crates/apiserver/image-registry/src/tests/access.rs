//! The rights of users, pods and workers.

use super::*;

/// Gives the service account `b/ci` rights in a namespace.
fn grant(cluster: &Cluster, namespace: &str, verbs: &[&str], names: &[&str]) -> Key {
    let rule = json!({"apiGroups": ["balsa.dev"], "resources": ["images"], "verbs": verbs, "resourceNames": names});
    cluster.create(registry::ROLE, namespace, "images", json!({"rules": [rule]}));
    let subject = json!({"kind": "ServiceAccount", "namespace": "b", "name": "ci"});
    let binding = json!({"roleRef": {"kind": "Role", "name": "images"}, "subjects": [subject]});
    cluster.create(registry::ROLE_BINDING, namespace, "images", binding)
}

#[test]
fn knowing_a_digest_gives_no_access_to_a_layer() {
    let cluster = Cluster::new(1, LIMITS);
    cluster.at(1).push("a/web", "1", &["secret"]);
    cluster.at(1).push("a/base", "1", &["shared"]);
    grant(&cluster, "b", &["*"], &[]);
    grant(&cluster, "a", &["get"], &["base"]);
    let tenant = Client { identity: Some(Identity::service_account("b", "ci")), ..cluster.at(1) };
    let mount =
        |content, from| tenant.send("POST", &format!("b/web/blobs/uploads/?mount={}&from={from}", digest(content)), "");
    mount("shared", "a/base").is(201, "");
    mount("secret", "a/base").is(202, "");
    let upload = mount("secret", "a/web").is(202, "").location();
    tenant.send("PUT", &format!("{upload}?digest={}", digest("secret")), "").is(400, "DIGEST_INVALID");
    tenant.put("b/web", "1", &manifest(&["secret"])).is(400, "MANIFEST_BLOB_UNKNOWN");
    assert_eq!(
        ["a/web", "a/base", "b/web"].map(|repository| tenant.layer("GET", repository, "secret").code),
        [403, 404, 404]
    );
    tenant.send("GET", &format!("_balsa/layers/{}", digest("secret")), "").is(403, "only masters");
    tenant.upload("a/base", "x").is(403, "cannot create");
    tenant.send("GET", "_catalog", "").is(200, r#"["b/web"]"#);
    tenant.send("GET", "_balsa/images", "").is(403, "cluster scope");
    tenant.send("POST", "_balsa/prune?namespace=a", "").is(403, "cannot delete");
    Client { header: Some(("impersonate-user", "unprivileged")), ..cluster.at(1) }
        .layer("GET", "a/web", "secret")
        .is(403, "unprivileged");
}

#[test]
fn a_worker_pulls_with_the_rights_of_its_pods() {
    let cluster = Cluster::new(1, LIMITS);
    cluster.at(1).push("a/web", "1", &["x"]);
    let pull = |node: &str, uid: Option<&'static str>| {
        let identity = Some(with_role(Role::Worker, &format!("system:node:{node}")));
        Client { identity, header: uid.map(|uid| ("balsa-pod", uid)), ..cluster.at(1) }.send(
            "GET",
            "a/web/manifests/1",
            "",
        )
    };
    let pod = json!({"spec": {"nodeName": "n", "serviceAccountName": "ci", "containers": [{"image": "balsa.internal/a/web:1"}]}});
    cluster.create(registry::POD, "b", "guest", pod.clone());
    pull("n", None).is(403, "--serviceaccount b:ci");
    cluster.create(registry::POD, "a", "own", pod);
    assert_eq!([None, Some("own"), Some("guest"), Some("")].map(|uid| pull("n", uid).code), [200, 200, 403, 403]);
    pull("other", Some("own")).is(403, "no pod on node other");
    let binding = grant(&cluster, "a", &["get"], &[]);
    pull("n", Some("guest")).is(200, "");
    cluster.remove(binding);
    pull("n", Some("guest")).is(403, "");
}

#[test]
fn the_target_of_a_move_pulls_for_the_pods_of_its_volume() {
    let cluster = Cluster::new(1, LIMITS);
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let spec = json!({"nodeName": "source", "volumes": volumes, "containers": [{"image": "balsa.internal/a/web:1"}]});
    cluster.create(registry::POD, "a", "p", json!({"spec": spec}));
    let may_pull = |node: &str| {
        crate::access::authorize_node(&cluster.front.store.view(), node, None, &"a/web".parse().unwrap()).is_ok()
    };
    assert!(!may_pull("target"));
    let metadata = json!({"name": "copy", "uid": "copy", "annotations": {objects::storage::SELECTED_NODE: "target"}});
    let mut copy = json!({"metadata": metadata, "spec": {"claimRef": {"namespace": "a", "name": "data"}}});
    let request = volume_moves::Request::To("target".into());
    volume_moves::Move::new("1", ("data", &request), ("source", "target"), 0).store(&mut copy);
    let key = Key::new(registry::PERSISTENT_VOLUME, "", "copy");
    cluster.apply(Op::Create { key, object: objects::record::encode(&copy) });
    assert_eq!(["target", "other"].map(may_pull), [true, false]);
}

#[test]
fn only_an_address_of_the_master_names_an_image() {
    let cluster = Cluster::new(1, LIMITS);
    grant(&cluster, "b", &["*"], &[]);
    for address in ["m.test:6443", "[fd00::1]:6443", "m.test:5000", "docker.io"] {
        let identity = Some(Identity::service_account("b", "ci"));
        Client { identity, header: Some(("host", address)), ..cluster.at(1) }.push("b/web", "1", &["x"]);
    }
    Client { header: Some(("host", "m.test")), ..cluster.at(1) }.push("b/web", "1", &["x"]);
    let view = cluster.front.store.view();
    let users = |address: &str| {
        let name = format!("{address}/b/web:1");
        ["a", "b"].map(|namespace| objects::images::by_pushed_name(&name, namespace, &view).unwrap().is_some())
    };
    assert_eq!(["m.test:6443", "[fd00::1]:6443", "m.test:443"].map(users), [[true; 2]; 3]);
    assert_eq!(["m.test:5000", "docker.io"].map(users), [[false, true], [false; 2]]);
}

#[test]
fn a_push_does_not_replace_addresses_that_cannot_be_read() {
    let cluster = Cluster::new(1, LIMITS);
    let key = cluster.create(registry::IMAGE_RECORD, "b", "addresses", json!({"addresses": {"old.test": "Future"}}));
    let client = Client { header: Some(("host", "m.test")), ..cluster.at(1) };
    client.upload("b/web", "x");
    client.put("b/web", "1", &manifest(&["x"])).is(500, "cannot read");
    assert_eq!(cluster.front.store.view().get(&key).unwrap().value()["addresses"], json!({"old.test": "Future"}));
}

#[test]
fn a_pushed_name_needs_the_same_grant() {
    let cluster = Cluster::new(1, LIMITS);
    Client { header: Some(("host", "m.test:6443")), ..cluster.at(1) }.push("a/web", "1", &["x"]);
    let spec = json!({"nodeName": "w", "serviceAccountName": "ci", "containers": [{"image": "m.test:6443/a/web:1"}]});
    cluster.create(registry::POD, "b", "p", json!({"spec": spec}));
    let check = || {
        let repository = "a/web".parse().unwrap();
        crate::access::authorize_node(&cluster.front.store.view(), "w", Some("p"), &repository)
    };
    assert!(check().unwrap_err().to_string().contains("b/ci may not pull"));
    grant(&cluster, "a", &["get"], &[]);
    check().unwrap();
}
