//! The decisions about the objects of a k3s cluster.

use super::*;
use objects::json;

const K3S: &str = r#"
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop, uid: d, resourceVersion: "9"}, status: {replicas: 1}}
{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web-1, namespace: shop, ownerReferences: [{apiVersion: apps/v1, kind: Deployment}]}}
{apiVersion: apps/v1, kind: Deployment, metadata: {name: coredns, namespace: kube-system}}
{apiVersion: apps/v1, kind: Deployment, metadata: {name: coredns, namespace: shop}}
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: svclb-web-1f, namespace: kube-system}}
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: "system:metrics-server"}}
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop, uid: s}, spec: {clusterIP: 10.43.0.9, selector: {a: b}}}
{apiVersion: v1, kind: Service, metadata: {name: db, namespace: shop, uid: t}, spec: {clusterIP: None}}
{apiVersion: v1, kind: Endpoints, metadata: {name: web, namespace: shop}}
{apiVersion: v1, kind: Endpoints, metadata: {name: db, namespace: shop}}
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, namespace: shop}, spec: {ingressClassName: traefik}}
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: shop}}
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: auth, namespace: shop}}
{apiVersion: batch/v1, kind: Job, metadata: {name: migrate, namespace: shop}, status: {conditions: [{type: Complete, status: "True"}]}}
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop}, spec: {volumeName: pv, storageClassName: local-path}}
{apiVersion: v1, kind: PersistentVolume, metadata: {name: pv, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}, spec: {local: {path: /var/x}}}
{apiVersion: v1, kind: PersistentVolume, metadata: {name: nfs, uid: v}, spec: {nfs: {}, persistentVolumeReclaimPolicy: Delete, claimRef: {name: c, uid: u}}}
{apiVersion: a.example/v1, kind: Node, metadata: {name: custom, namespace: shop}, status: {id: 7}}
"#;

fn all(objects: Vec<Value>) -> Report {
    let mut report = super::all(objects, Surroundings::default());
    data::describe(&mut report, &Inventory::default(), &data::Tools::default());
    report
}

fn report() -> Report {
    all(K3S.trim().lines().map(|line| serde_saphyr::from_str(line).unwrap()).collect())
}

fn created(report: &Report, kind: &str, name: &str) -> Value {
    report.entries.iter().find(|entry| entry.kind == kind && entry.name == name).unwrap().object.clone().unwrap()
}

#[test]
fn each_object_has_its_category() {
    let report = report();
    let of = |category: Category| {
        let entries = report.entries.iter().filter(|entry| entry.category == category);
        entries
            .map(|entry| format!("{} {}", entry.kind, entry.name))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>()
            .join(", ")
    };
    assert_eq!(of(Category::Replaced), "ClusterRole system:metrics-server, DaemonSet svclb-web-1f, Deployment coredns");
    assert_eq!(of(Category::Regenerated), "Endpoints web, PersistentVolume pv, ReplicaSet web-1");
    assert_eq!(
        of(Category::Translated),
        "Ingress web, IngressClass traefik, PersistentVolume nfs, StorageClass local-path"
    );
    assert_eq!(of(Category::Limited), "PersistentVolumeClaim data");
    assert_eq!([of(Category::Unsupported), of(Category::Skipped)], ["Middleware auth", "Job migrate"]);
    assert_eq!(
        report.data_not_copied,
        ["PersistentVolumeClaim shop/data starts empty; its data is in /var/x on its node"]
    );
}

#[test]
fn add_ons_that_would_take_over_the_hosts_do_not_run_unchanged() {
    let category =
        |object: Value| all(vec![object]).entries.into_iter().find(|entry| entry.name == "a").unwrap().category;
    let metadata = json!({"name": "a", "namespace": "any"});
    for (image, expected) in [
        ("quay.io/cilium/cilium:v1.16", Category::Replaced),
        ("calico/node", Category::Replaced),
        ("mirror.test/metallb/speaker@sha256:0", Category::Replaced),
        ("rancher/system-upgrade-controller:v0.14", Category::Replaced),
        ("quay.io/cilium/starwars", Category::Unchanged),
    ] {
        let spec = json!({"template": {"spec": {"containers": [{"image": image}]}}});
        assert_eq!(
            category(json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata, "spec": spec})),
            expected,
            "{image}"
        );
    }
    for (version, kind) in [
        ("cilium.io/v2", "CiliumNetworkPolicy"),
        ("crd.projectcalico.org/v1", "NetworkPolicy"),
        ("metallb.io/v1beta1", "IPAddressPool"),
    ] {
        assert_eq!(category(json!({"apiVersion": version, "kind": kind, "metadata": metadata})), Category::Unsupported);
    }
}

#[test]
fn objects_are_created_after_what_they_need() {
    let report = report();
    let mut kinds: Vec<&str> =
        report.entries.iter().filter(|entry| entry.object.is_some()).map(|entry| entry.kind.as_str()).collect();
    kinds.dedup();
    assert_eq!(
        kinds.join(" "),
        "Namespace IngressClass StorageClass Node Service PersistentVolume Endpoints NetworkPolicy PersistentVolumeClaim Deployment Ingress"
    );
}

#[test]
fn assigned_fields_are_removed_and_shared_storage_is_retained() {
    let report = report();
    assert_eq!(created(&report, "Service", "web")["spec"], json!({"selector": {"a": "b"}}));
    assert_eq!(created(&report, "Service", "db")["spec"]["clusterIP"], "None");
    assert_eq!(created(&report, "PersistentVolumeClaim", "data")["spec"], json!({"storageClassName": "local-path"}));
    assert_eq!(created(&report, "StorageClass", "local-path")["provisioner"], "local.balsa.dev");
    assert_eq!(
        created(&report, "PersistentVolume", "nfs")["spec"],
        json!({"nfs": {}, "persistentVolumeReclaimPolicy": "Retain", "claimRef": {"name": "c"}})
    );
    assert!(created(&report, "Deployment", "web").get("status").is_none());
    assert_eq!(created(&report, "Node", "custom")["status"]["id"], 7);
}

#[test]
fn the_later_of_two_definitions_is_used() {
    let map = |value: &str| objects::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "default"}, "data": {"k": value}});
    let report = all(vec![map("first"), map("second")]);
    let maps = report.entries.iter().filter(|entry| entry.kind == "ConfigMap");
    let values: Vec<&str> = maps.filter_map(|entry| Some(entry.object.as_ref()?.text("data.k"))).collect();
    assert_eq!(values, ["second"]);
    assert!(report.text().contains("it is defined twice"));
}

/// The imported form of the object of this kind.
fn imported(kind: &str, source: &str) -> Value {
    let report = all(cli_support::manifests::parse(source.as_bytes()).unwrap());
    report.entries.into_iter().find(|entry| entry.kind == kind).unwrap().object.unwrap()
}

#[test]
fn passthrough_is_on_only_if_the_sources_controller_has_its_flag() {
    for (flag, expected) in [("--v=2", "false"), ("--enable-ssl-passthrough", "true")] {
        let source = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: a}}, spec: {{ingressClassName: nginx}}}}\n---\n\
             {{apiVersion: apps/v1, kind: Deployment, metadata: {{name: c}}, spec: {{template: {{spec: {{containers: [{{args: [{flag}]}}]}}}}}}}}"
        );
        assert_eq!(imported("IngressClass", &source).annotation(PASSTHROUGH), Some(expected));
    }
}

#[test]
fn a_port_that_traefik_reaches_with_tls_gets_its_protocol() {
    let source = "
{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {ports: [{name: web, port: 443}, {name: https, port: 8443}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a},
 spec: {ingressClassName: traefik, defaultBackend: {service: {name: s, port: {name: web}}}}}";
    let service = imported("Service", source);
    assert_eq!(Vec::from_iter(service.items("spec.ports").iter().map(|port| port.text("appProtocol"))), ["https", ""]);
}
