//! Changes to a bound claim that could not take effect.

use super::*;

/// Applies a merge patch to a bound claim whose class has this provisioner.
fn patch_bound(provisioner: &str, patch: Value) -> Result<(), String> {
    let mut cluster = Cluster::new();
    let class = json!({"metadata": {"name": "c"}, "provisioner": provisioner});
    cluster.object(&request(Verb::Create, "storageclasses", "", class));
    let annotations = json!({"balsa.dev/backup-secret": "s", "balsa.dev/restore-from": "default/first"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "c", "resources": {"requests": {"storage": "1Gi"}}});
    let claim = json!({"metadata": {"name": "a", "annotations": annotations}, "spec": spec});
    let mut claim = cluster.object(&request(Verb::Create, "persistentvolumeclaims", "", claim));
    claim.set("status.phase", "Bound");
    let mut bind = request(Verb::Update, "persistentvolumeclaims", "a", claim);
    bind.subresource = "status".into();
    let mut claim = cluster.object(&bind);
    objects::patch::merge_patch(&mut claim, &patch).unwrap();
    cluster.run(&request(Verb::Update, "persistentvolumeclaims", "a", claim)).map(drop).map_err(|status| status.message)
}

#[test]
fn a_bound_claim_can_lose_its_restore_source_but_not_get_another() {
    let source = |value: Value| json!({"metadata": {"annotations": {"balsa.dev/restore-from": value}}});
    let error = patch_bound("sized.balsa.dev", source("default/second".into())).unwrap_err();
    assert!(error.contains("restore-from") && error.contains("create a new claim"), "{error}");
    assert_eq!(patch_bound("sized.balsa.dev", source(Value::Null)), Ok(()));
    assert_eq!(patch_bound("sized.balsa.dev", json!({"metadata": {"labels": {"a": "b"}}})), Ok(()));
}

#[test]
fn only_a_claim_of_a_csi_driver_can_get_an_attributes_class() {
    let patch = json!({"spec": {"volumeAttributesClassName": "fast"}});
    let error = patch_bound("sized.balsa.dev", patch.clone()).unwrap_err();
    assert!(error.contains("remove spec.volumeAttributesClassName"), "{error}");
    assert_eq!(patch_bound("driver.test", patch), Ok(()));
}
