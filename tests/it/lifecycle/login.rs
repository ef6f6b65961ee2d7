//! The `balsa` command with a token, a token file and a credential plugin.

use crate::cluster::Cluster;
use crate::encryption::balsa;
use serde_json::{Value, json};
use testkit::eventually;

pub(super) fn tokens_and_plugins_log_in(cluster: &Cluster) {
    cluster.words("create serviceaccount reader").unwrap();
    cluster.words("create rolebinding reader --clusterrole=view --serviceaccount=default:reader").unwrap();
    let token = cluster.words("create token reader").unwrap().trim().to_string();
    let version = "client.authentication.k8s.io/v1";
    let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": {"token": token}});
    std::fs::write(cluster.dir.join("reader.token"), format!("{token}\n")).unwrap();
    let admin: Value = serde_json::from_str(&cluster.words("config view --raw -o json").unwrap()).unwrap();
    let get = |user: &Value, resource: &str| {
        let (mut config, file) = (admin.clone(), cluster.dir.join("reader.kubeconfig"));
        config["users"][0]["user"] = user.clone();
        std::fs::write(&file, config.to_string()).unwrap();
        balsa(&["get", resource, "--kubeconfig", file.to_str().unwrap()])
    };
    let plugin = json!({"apiVersion": version, "command": "echo", "args": [credential.to_string()]});
    for user in [json!({"token": token}), json!({"tokenFile": "reader.token"}), json!({"exec": plugin})] {
        eventually("the binding to apply", || get(&user, "serviceaccounts"));
        assert!(get(&user, "secrets").unwrap_err().contains("system:serviceaccount:default:reader"));
    }
    assert!(get(&json!({"token": "wrong"}), "serviceaccounts").is_err());
    let missing = json!({"exec": {"apiVersion": version, "command": "no-such-plugin", "installHint": "ask Jane"}});
    assert!(get(&missing, "pods").unwrap_err().contains("ask Jane"));
}
