//! `balsa import` from a Compose file and from another cluster.

use crate::cluster::Cluster;
use serde_json::{Value, json};
use testkit::eventually;

const COMPOSE: &str = r#"
name: shop
x-common: &common
  image: registry.local/busybox:${TAG}
  stop_grace_period: 1s
  restart: always
services:
  web:
    <<: *common
    command: httpd -f -p 8080 -h /www
    volumes: ["./site:/www:ro"]
    ulimits: {nofile: 100}
  client:
    <<: *common
    command: [sh, -c, "until wget -qO /data/page http://web:8080; do sleep 1; done; echo $$WORD $$(cat /data/page); sleep 9999"]
    environment: [WORD=got]
    volumes: [{type: volume, source: pages, target: /data}]
volumes: {pages: }
"#;

const SOURCE: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: moved}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: local-path}, provisioner: rancher.io/local-path}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: coredns, namespace: kube-system}}
"#;

pub(super) fn a_compose_file_runs(cluster: &Cluster) {
    let project = cluster.dir.join("project");
    std::fs::create_dir_all(project.join("site")).unwrap();
    for (name, text) in [("compose.yaml", COMPOSE), (".env", "TAG=1\r\n"), ("site/index.html", "the page")] {
        std::fs::write(project.join(name), text).unwrap();
    }
    let file = project.join("compose.yaml").display().to_string();
    assert!(cluster.ok(&["import", &file]).contains("ulimits is not supported"));
    assert_eq!(cluster.object("namespace", "shop"), Value::Null);
    assert!(super::failure(cluster, &["import", &file, "--apply"]).contains("the new workloads of shop are held"));
    assert!(super::failure(cluster, &["import", &file, "--apply", "--timeout", "1"]).contains("still held"));
    assert_eq!(cluster.json(&["get", "pods", "-n", "shop"])["items"], json!([]));
    cluster.ok(&["start", "-n", "shop"]);
    cluster.eventually_prints("logs -n shop deployment/client", "got the page");

    let changed = COMPOSE.replace("[WORD=got]", "[OTHER=x]").replace(":ro\"]", ":ro\", more:/more]");
    std::fs::write(&file, changed).unwrap();
    assert!(cluster.ok(&["import", &file]).contains("it would start on the claim more"));
    cluster.ok(&["import", &file, "--apply", "--empty-volumes"]);
    assert_eq!(cluster.words("get -n shop secret client-env -o jsonpath={.data}").unwrap(), r#"{"OTHER":"eA=="}"#);
    assert_eq!(cluster.words("get -n shop deployment web -o jsonpath={.spec.strategy.type}").unwrap(), "Recreate");

    std::fs::write(&file, COMPOSE.replace("  web:", "  site:")).unwrap();
    assert!(cluster.ok(&["import", &file]).contains("kubectl delete -n shop services/web"));

    let crashing =
        "{name: crashes, services: {app: {image: 'registry.local/busybox:1', command: 'false', restart: always}}}";
    std::fs::write(&file, crashing).unwrap();
    assert!(super::failure(cluster, &["import", &file, "--apply", "--timeout", "8"]).contains("did not become ready"));
    cluster.words("delete namespace crashes --wait=false").unwrap();
}

pub(super) fn a_cluster_is_copied_with_its_owners(target: &Cluster) {
    let source = Cluster::up_with(&["--masters", "1", "--workers", "0"]);
    source.kubectl(&["apply", "-f", "-"], SOURCE);
    let create = |object: &Value| source.try_kubectl(&["create", "-n", "moved", "-f", "-"], &object.to_string());
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "size": 3});
    eventually("the definition", || source.words("get -n moved widgets"));
    create(&widget).unwrap();
    let field = |cluster: &Cluster, object: &str, path: &str| {
        cluster.words(&format!("get -n moved {object} -o jsonpath={{.{path}}}")).unwrap()
    };
    let uid = field(&source, "widget/w", "metadata.uid");
    let owners = json!([{"apiVersion": "example.com/v1", "kind": "Widget", "name": "w", "uid": uid}]);
    create(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s", "ownerReferences": owners}}))
        .unwrap();

    let kubeconfig = source.dir.join("kubeconfig").display().to_string();
    let report = target.ok(&["import", &kubeconfig, "--apply"]);
    assert!(report.contains("CoreDNS: every worker serves cluster DNS"), "{report}");
    assert_eq!(field(target, "widget/w", "size"), "3");
    assert_eq!(field(target, "secret/s", "metadata.ownerReferences[0].uid"), field(target, "widget/w", "metadata.uid"));
    let provisioner = |name: &str| target.object("storageclass", name)["provisioner"].clone();
    assert_eq!(provisioner("local-path"), provisioner("local"));

    let again = target.ok(&["import", &kubeconfig, "--apply"]);
    let outcomes = again.lines().last().unwrap();
    assert!(
        outcomes.contains("unchanged") && !outcomes.contains("created") && !outcomes.contains("updated"),
        "{again}"
    );
    a_release_that_continues_in_the_target_is_skipped(&source, target, &kubeconfig);
}

fn a_release_that_continues_in_the_target_is_skipped(source: &Cluster, target: &Cluster, kubeconfig: &str) {
    let revision = |n: u32| {
        let metadata = json!({"name": format!("sh.helm.release.v1.r.v{n}"), "labels": {"owner": "helm", "name": "r"}});
        json!({"apiVersion": "v1", "kind": "Secret", "type": "helm.sh/release.v1", "metadata": metadata}).to_string()
    };
    let settings = |value: &str| {
        let annotations = json!({"meta.helm.sh/release-name": "r", "meta.helm.sh/release-namespace": "moved"});
        let metadata = json!({"name": "settings", "annotations": annotations});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"key": value}}).to_string()
    };
    let apply = |cluster: &Cluster, object: String| cluster.kubectl(&["apply", "-n", "moved", "-f", "-"], &object);
    apply(source, revision(1));
    apply(source, settings("first"));
    target.ok(&["import", kubeconfig, "--apply"]);
    apply(target, revision(2));
    apply(source, settings("second"));
    let report = target.ok(&["import", kubeconfig, "--apply"]);
    assert!(report.contains("the Helm release r has its own revisions in the target"), "{report}");
    assert_eq!(target.words("get -n moved configmap settings -o jsonpath={.data.key}").unwrap(), "first");
}
