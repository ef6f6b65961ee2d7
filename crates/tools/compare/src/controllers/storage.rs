//! Sequences that bind, use and release persistent volumes.

use super::kubelet::Action::{Delete, Run, Succeed};
use super::{Builder, CLAIMS, N_CHANGES, PODS, template};
use crate::case::merged;
use crate::random::Choose;
use objects::{Value, json};

const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

pub(super) fn claims(b: &mut Builder) {
    b.observe(&[CLAIMS, &format!("{VOLUMES}?labelSelector=case=${{ns}}")]);
    let mut is_immediate = true;
    if b.rng.chance(1, 2) {
        let mut class = b
            .rng
            .optional_fields(&json!({"volumeBindingMode": ["WaitForFirstConsumer"], "allowVolumeExpansion": [true]}));
        class["provisioner"] = b.rng.one(&["example.com/none", "kubernetes.io/no-provisioner"]).into();
        is_immediate = class["volumeBindingMode"].is_null();
        b.create(CLASSES, "${ns}", class);
    }
    // Volumes come before the second claim, because the choice between two waiting claims is not defined.
    for size in b.rng.some(vec![0, 1, 2], 3) {
        if size == 0 { create_claim(b, "a") } else { create_volume(b, size) }
    }
    for _ in 0..N_CHANGES {
        let (claim, volume) = (b.rng.one(&["a", "a", "b"]), b.rng.one(&["${ns}-1", "${ns}-2"]));
        match b.rng.below(11) {
            0 | 1 => create_claim(b, claim),
            2 | 3 => b.delete(CLAIMS, claim),
            4 => b.delete(VOLUMES, volume),
            9 => b.patch(CLAIMS, claim, json!({"metadata": {"finalizers": null}})),
            5 => b.patch(VOLUMES, volume, json!({"spec": {"claimRef": null}})),
            6 => b.patch(CLAIMS, claim, json!({"spec": {"resources": {"requests": {"storage": "3Gi"}}}})),
            // The test does not play the part of the scheduler that binds volumes.
            7 | 8 if is_immediate => {
                let ephemeral =
                    json!({"volumeClaimTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": claim_spec()}});
                let source =
                    b.rng.item(json!([{"persistentVolumeClaim": {"claimName": claim}}, {"ephemeral": ephemeral}]));
                b.create(
                    PODS,
                    "p",
                    merged(template("a:1"), &json!({"spec": {"volumes": [merged(source, &json!({"name": "v"}))]}})),
                );
            }
            _ => b.disturb_pod(&[Run, Succeed, Delete]),
        }
    }
}

fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "${ns}", "resources": {"requests": {"storage": "1Gi"}}})
}

fn create_claim(b: &mut Builder, name: &str) {
    let fields = b.rng.item(json!([
        {}, {}, {"accessModes": ["ReadOnlyMany"]}, {"resources": {"requests": {"storage": "1500Mi"}}}, {"volumeMode": "Block"},
        {"volumeName": "${ns}-2"}, {"selector": {}}, {"selector": {"matchLabels": {"size": "2"}}},
        {"volumeName": "${ns}-1", "resources": {"requests": {"storage": "2Gi"}}},
    ]));
    b.create(CLAIMS, name, json!({"spec": merged(claim_spec(), &fields)}));
}

fn create_volume(b: &mut Builder, size: u32) {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "storageClassName": "${ns}", "capacity": {"storage": format!("{size}Gi")},
        "csi": {"driver": "none.example.com", "volumeHandle": format!("${{ns}}-{size}")},
    });
    let claim = json!({"namespace": "${ns}", "name": if size == 1 { "b" } else { "a" }});
    let fields = b.rng.item(json!([
        {}, {}, {"accessModes": ["ReadWriteOnce", "ReadOnlyMany"]}, {"volumeMode": "Block"}, {"claimRef": claim},
        {"claimRef": claim, "storageClassName": "other"}, {"persistentVolumeReclaimPolicy": "Delete"},
    ]));
    let labels = json!({"case": "${ns}", "size": size.to_string()});
    b.create(
        VOLUMES,
        &format!("${{ns}}-{size}"),
        json!({"metadata": {"labels": labels}, "spec": merged(spec, &fields)}),
    );
}
