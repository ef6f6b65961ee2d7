//! A push with a token, and the pods that may run the image.

use super::run;
use crate::cluster::{Cluster, binary};
use crate::workloads::{cluster, template};
use serde_json::Value;
use std::process::Command;
use testkit::{assert_contains, eventually};

const IMAGE: &str = "balsa.internal/shop/tools:1";

fn kubectl(cluster: &Cluster, line: &str) -> String {
    cluster.kubectl(&Vec::from_iter(line.split(' ')), "")
}

/// Returns the image's ID.
fn push(cluster: &Cluster) -> String {
    let dir = tempfile::tempdir().unwrap();
    let server = client::Access::read(&cluster.dir.join("kubeconfig")).unwrap().servers.remove(0).address;
    let skopeo =
        |line: String| run(Command::new("skopeo").arg("--insecure-policy").args(line.split(' ')).current_dir(&dir));
    run(Command::new(binary()).args(["dev", "image", "tools", "/bin/busybox", "--out", "tools.tar"]).current_dir(&dir))
        .unwrap();
    cluster.ok(&["image", "login", "--cert-dir", dir.path().join("admin").to_str().unwrap()]);
    std::fs::copy(dir.path().join("admin/balsa-ca.crt"), dir.path().join("ca.crt")).unwrap();
    kubectl(cluster, "create namespace shop");
    kubectl(cluster, "-n shop create serviceaccount ci");
    kubectl(cluster, "-n shop create rolebinding ci --clusterrole balsa:image-pusher --serviceaccount shop:ci");
    let token = kubectl(cluster, "-n shop create token ci");
    let copy = |namespace: &str| {
        let login = format!("--dest-cert-dir . --dest-creds token:{}", token.trim());
        skopeo(format!("copy {login} oci-archive:tools.tar docker://{server}/{namespace}/tools:1"))
    };
    assert!(copy("default").unwrap_err().contains("403"));
    copy("shop").unwrap();
    let manifest = skopeo(format!("inspect --raw --cert-dir admin docker://{server}/shop/tools:1")).unwrap();
    serde_json::from_str::<Value>(&manifest).unwrap()["config"]["digest"].as_str().unwrap().into()
}

#[test]
fn a_cached_image_of_another_namespace_needs_a_grant() {
    let Some(cluster) = &cluster("a_cached_image_of_another_namespace_needs_a_grant", 1, 1) else { return };
    let id = push(cluster);
    let start = |name: &str, image: &str| {
        let mut pod = template(name, "exec sleep 9999");
        pod["spec"]["containers"][0]["image"] = image.into();
        cluster.put("Pod", name, pod);
    };
    kubectl(
        cluster,
        "-n shop create rolebinding guest --clusterrole balsa:image-puller --serviceaccount default:default",
    );
    start("granted", IMAGE);
    cluster.ready("granted", &Value::Null);
    assert!(!cluster.run(&["image", "delete", IMAGE]).status.success());

    kubectl(cluster, "-n shop delete rolebinding guest");
    for (name, image, why) in [
        ("by-name", IMAGE, "may not pull from shop/tools"),
        ("by-id", &id, "cannot be used by its ID"),
        ("with-port", "balsa.internal:443/shop/tools:1", "without a port"),
    ] {
        start(name, image);
        eventually(why, || assert_contains(&cluster.json(&["get", "events"]).to_string(), why));
    }
    assert_eq!(cluster.running().len(), 1);

    assert_eq!(cluster.json(&["image", "list", "-A"])["images"][0]["name"], IMAGE);
    kubectl(cluster, "delete namespace shop");
    assert_eq!(cluster.json(&["image", "list", "-A"])["bytes"], 0);
}
