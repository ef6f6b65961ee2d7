//! What a cluster accepts and applies before and after it reaches a feature level.

use super::*;

fn at_level_3() -> Cluster {
    let mut cluster = Cluster { state: State::before_first_entry(), rng: Rng::new(1) };
    cluster.state.raise(3);
    cluster.object(&request(Verb::Create, "namespaces", "", json!({"metadata": {"name": "default"}})));
    cluster
}

fn with(mut object: Value, more: Value) -> Value {
    objects::patch::merge_patch(&mut object, &more).unwrap();
    object
}

fn claim(more: Value) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    with(json!({"metadata": {"name": "a"}, "spec": spec}), more)
}

fn backed_up(key: &str, value: &str) -> Value {
    claim(json!({"metadata": {"annotations": {"balsa.dev/backup-secret": "s", key: value}}}))
}

#[test]
fn a_field_of_level_4_is_rejected_until_the_level_rises() {
    let container = json!({"name": "c", "image": "i:1", "volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]});
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "a"}});
    let device = json!({"spec": {"containers": [container], "volumes": [volume]}});
    let restored = backed_up("balsa.dev/restore-from", "default/b");
    let stateful_set = with(deployment("a"), json!({"spec": {"serviceName": "a", "volumeClaimTemplates": [restored]}}));
    for (plural, object, field) in [
        ("pods", with(pod("a"), device.clone()), "volumeDevices"),
        ("deployments", with(deployment("a"), json!({"spec": {"template": device}})), "volumeDevices"),
        ("statefulsets", stateful_set, "restore-from"),
        ("persistentvolumeclaims", restored, "restore-from"),
        ("persistentvolumeclaims", backed_up("balsa.dev/backup-schedule", "@daily"), "backup-schedule"),
        ("persistentvolumeclaims", claim(json!({"spec": {"volumeAttributesClassName": "b"}})), "ClassName"),
        ("storageclasses", json!({"metadata": {"name": "a"}, "provisioner": "sized.balsa.dev"}), "sized.balsa.dev"),
    ] {
        let (mut cluster, create) = (at_level_3(), request(Verb::Create, plural, "", object));
        let status = cluster.run(&create).unwrap_err();
        let expected = format!("{field} needs feature level 4, but the cluster is at level 3; upgrade all masters");
        assert!(status.code == 503 && status.message.ends_with(&expected), "{plural}: {}", status.message);
        cluster.state.raise(4);
        cluster.object(&create);
    }
}

#[test]
fn an_update_cannot_add_a_field_of_level_4() {
    let mut cluster = at_level_3();
    let stored = cluster.object(&request(Verb::Create, "persistentvolumeclaims", "", claim(json!({}))));
    let changed = with(stored, backed_up("balsa.dev/backup-now", "1"));
    assert_eq!(cluster.run(&request(Verb::Update, "persistentvolumeclaims", "a", changed)).unwrap_err().code, 503);
}

#[test]
fn what_level_3_stored_without_acting_on_it_stays_accepted() {
    let mut cluster = at_level_3();
    let inline = with(pod("a"), json!({"spec": {"volumes": [{"name": "v", "csi": {"driver": "d.test"}}]}}));
    cluster.object(&request(Verb::Create, "pods", "", inline));
    cluster.object(&request(Verb::Create, "csidrivers", "", json!({"metadata": {"name": "d.test"}, "spec": {}})));
}

#[test]
fn an_ingress_with_a_restriction_stays_closed_until_level_4() {
    let annotations = json!({"nginx.ingress.kubernetes.io/allowlist-source-range": "10.0.0.0/8"});
    let (mut cluster, ingress) = (at_level_3(), json!({"metadata": {"annotations": annotations}}));
    let before = edge_config::nginx::read(&ingress, &cluster.view());
    assert!(before.is_closed && before.options.is_none());
    assert!(before.problems.iter().any(|problem| problem.contains("need feature level 4")), "{before:?}");
    cluster.state.raise(4);
    let after = edge_config::nginx::read(&ingress, &cluster.view());
    assert!(!after.is_closed && after.options.is_some() && after.problems.is_empty(), "{after:?}");
}

#[test]
fn defaults_for_claims_need_level_6_and_reach_no_container() {
    let limit = json!({"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}, "default": {"storage": "1Gi"}});
    let create =
        request(Verb::Create, "limitranges", "", json!({"metadata": {"name": "a"}, "spec": {"limits": [limit]}}));
    let mut cluster = at_level_3();
    assert_eq!(cluster.run(&create).unwrap_err().code, 503);
    cluster.state.raise(6);
    cluster.object(&create);
    let pod = cluster.object(&request(Verb::Create, "pods", "", pod("a")));
    assert!(!pod["spec"]["containers"].to_string().contains("storage"), "{pod}");
}
