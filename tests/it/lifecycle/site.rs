//! A site without a registry: image archives on a worker, and a directory of manifests on a master.

use crate::cluster::Cluster;
use crate::workloads::template;
use serde_json::{Value, json};
use std::process::Command;
use testkit::eventually;

pub(super) fn archives_and_manifests_need_no_registry(cluster: &Cluster) {
    const IMAGE: &str = "registry.local/archived:1";
    let [archives, manifests] =
        ["worker-1/data/image-archives", "master-2/data/manifests"].map(|path| cluster.dir.join("nodes").join(path));
    [&archives, &manifests].into_iter().for_each(|directory| std::fs::create_dir(directory).unwrap());
    let archive = archives.join("image.tar");
    cluster.dev(&["image", IMAGE, "/bin/busybox", "--out", archive.to_str().unwrap()]);
    assert!(Command::new("gzip").arg("-1").arg(&archive).status().unwrap().success());
    std::fs::write(archives.join("broken.tar"), "not an archive").unwrap();
    cluster.dev(&["kill", "worker-1"]);
    cluster.dev(&["start", "worker-1"]);

    let mut pod = template("archived", "exec sleep 9999");
    (pod["apiVersion"], pod["kind"], pod["metadata"]["name"]) = ("v1".into(), "Pod".into(), "archived".into());
    pod["spec"]["nodeName"] = "worker-1".into();
    pod["spec"]["containers"][0]["image"] = IMAGE.into();
    pod["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    std::fs::write(manifests.join("a-broken.yaml"), "kind: [").unwrap();
    std::fs::write(manifests.join("pod.json"), pod.to_string()).unwrap();
    cluster.ready("archived", &Value::Null);
    pod["metadata"]["labels"] = json!({"edited": "yes"});
    std::fs::write(manifests.join("pod.json"), pod.to_string()).unwrap();
    eventually("the edit", || {
        assert_eq!(cluster.object("pod", "archived")["metadata"]["labels"], json!({"edited": "yes"}))
    });

    let map =
        |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{a: file}}}}");
    std::fs::write(manifests.join("mixed.yaml"), map("mixed") + "\n---\n{apiVersion: x.io/v1, kind: X}").unwrap();
    eventually("the valid object", || assert_eq!(cluster.object("configmap", "mixed")["data"]["a"], "file"));
    cluster.kubectl(&["patch", "configmap", "mixed", "-p", r#"{"data": {"a": "edited"}}"#], "");
    std::fs::write(manifests.join("next.yaml"), map("next")).unwrap();
    eventually("the next file", || assert_eq!(cluster.object("configmap", "next")["data"]["a"], "file"));
    assert_eq!(cluster.object("configmap", "mixed")["data"]["a"], "edited");
}
