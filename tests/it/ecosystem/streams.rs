//! The stream protocols that clients other than a current kubectl use.

use crate::cluster::Cluster;
use crate::wire::Wire;
use crate::workloads::template;
use serde_json::Value;

const POD: &str = "/api/v1/namespaces/default/pods/streams";

pub(super) fn spdy_and_websockets_work(cluster: &Cluster) {
    cluster.put("Pod", "streams", template("streams", "echo started; httpd -f -p 8080"));
    cluster.ready("streams", &Value::Null);
    cluster.eventually_prints("logs streams", "started");

    // With this variable, kubectl uses client-go's SPDY executor.
    let script = "head -c 3000000 /dev/zero | kubectl exec -i streams -- sh -c 'wc -c; echo warned >&2; exit 3'";
    let mut command = std::process::Command::new("sh");
    command.env("KUBECONFIG", cluster.dir.join("kubeconfig")).env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false");
    let output = command.args(["-c", script]).output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(3), &b"3000000\n"[..]), "{output:?}");
    assert!(output.stderr.starts_with(b"warned\n"), "{output:?}");

    let wire = Wire::new(cluster, "master-1");
    let admin = wire.authority.issue(authz::Role::Admin, "admin", &[]).unwrap();
    let read = |path: &str, protocol: &str, n| wire.websocket(&admin, (path, protocol), n);
    let watched = read("/api/v1/namespaces/default/pods?watch=true&labelSelector=app%3Dstreams", "", 1);
    assert_eq!(serde_json::from_slice::<Value>(&watched[0]).unwrap()["object"]["metadata"]["name"], "streams");
    assert_eq!(read(&format!("{POD}/log"), "", 9).concat(), b"started\n");
    assert_eq!(read(&format!("{POD}/exec?command=echo&command=hi&stdout=true"), "base64.channel.k8s.io", 9), ["1aGkK"]);
    // Each of a port's two channels starts with its number, 8080.
    assert_eq!(read(&format!("{POD}/portforward?ports=8080"), "", 2), [&[0, 0x90, 0x1F][..], &[1, 0x90, 0x1F]]);
    cluster.words("delete pod streams").unwrap();
}
