//! Encryption of data directories and backups.

use crate::cluster::{Cluster, IMAGE, binary, wanted};
use age::secrecy::ExposeSecret;
use serde_json::json;
use std::path::Path;
use std::process::Command;
use testkit::eventually;

pub(crate) const PLANTED: &str = "planted-secret-value-0123";
/// The start of its base64 form.
const ENCODED: &str = "cGxhbnRlZC1zZWNyZXQtdmFsdWUtMDEy";

/// The files that contain the planted value. The tmpfs volumes of running pods are not on the disk.
pub(crate) fn files_with_secret(path: &Path) -> String {
    let script = r#"find "$0" -xdev -type f -print0 | xargs -0r grep -lF -e "$1" -e "$2""#;
    String::from_utf8(
        Command::new("sh").args(["-c", script]).arg(path).args([PLANTED, ENCODED]).output().unwrap().stdout,
    )
    .unwrap()
}

/// Runs a command that takes no cluster, and returns its output or its error.
pub(crate) fn balsa(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(binary()).args(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
#[expect(deprecated, reason = "the age-keygen of distributions makes X25519 keys")]
fn a_secret_is_on_no_disk_and_keys_rotate() {
    if !wanted("a_secret_is_on_no_disk_and_keys_rotate") {
        return;
    }
    let cluster = Cluster::up_with(&["--masters", "3", "--workers", "1"]);
    if cluster.runtime() != "containerd" {
        return testkit::skip("a_secret_is_on_no_disk_and_keys_rotate", "needs root and containerd");
    }
    let path = |name: &str| cluster.dir.join(name).display().to_string();
    cluster.put("Secret", "s", json!({"stringData": {"value": PLANTED}}));
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "1000"], "volumeMounts": [{"name": "s", "mountPath": "/s"}]});
    cluster.put(
        "Pod",
        "p",
        json!({"spec": {"containers": [container], "volumes": [{"name": "s", "secret": {"secretName": "s"}}]}}),
    );
    let is_read = || cluster.run(&["exec", "p", "--", "cat", "/s/value"]).stdout == PLANTED.as_bytes();
    eventually("the pod to read its Secret", is_read);
    assert_eq!(files_with_secret(&cluster.dir), "");

    for (member, role) in
        [("master-1", "master"), ("master-2", "master"), ("master-3", "master"), ("worker-1", "worker")]
    {
        let (config, key_file) =
            (path(&format!("nodes/{member}/config.yaml")), path(&format!("nodes/{member}/data/encryption.key")));
        assert!(balsa(&["encryption", "rotate", "--config", &config]).unwrap().contains("Restart the"));
        let keys = std::fs::read_to_string(&key_file).unwrap();
        let newest = keys.lines().next().unwrap();
        cluster.dev(&["kill", member]);
        std::fs::write(&key_file, newest).unwrap();
        // A master starts only on the host that has its address.
        let mut start = Command::new("nsenter");
        start.arg(format!("--net={}", cluster.namespace(member))).arg(binary()).args([role, "--config", &config]);
        let ended = start.output().unwrap();
        assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("Nothing was changed"));
        std::fs::write(&key_file, &keys).unwrap();
        cluster.dev(&["up"]);
        cluster.dev(&["kill", member]);
        std::fs::write(&key_file, newest).unwrap();
        cluster.dev(&["up"]);
    }
    eventually("the pod to read its Secret", is_read);
    assert_eq!(files_with_secret(&cluster.dir), "");

    let (identity, backup, key) = (age::x25519::Identity::generate(), path("encrypted.backup"), path("age.key"));
    std::fs::write(&key, identity.to_string().expose_secret()).unwrap();
    cluster.ok(&["backup", "save", &backup, "--recipient", &identity.to_public().to_string()]);
    assert!(balsa(&["backup", "inspect", &backup]).unwrap_err().contains("--identity"));
    let config = json!({"name": "restored", "dataDir": path("restored"), "address": "127.0.0.1"});
    std::fs::write(path("restored.yaml"), config.to_string()).unwrap();
    balsa(&["backup", "restore", &backup, "--identity", &key, "--config", &path("restored.yaml")]).unwrap();
    assert_eq!(files_with_secret(&cluster.dir), "");
    cluster.ok(&["backup", "save", &path("plain.backup")]);
    assert_eq!(files_with_secret(&cluster.dir).trim(), path("plain.backup"));
}
