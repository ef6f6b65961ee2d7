//! The features that are used through kubectl: `expose`, `port-forward`, the proxy subresources and readiness gates.

use super::fixture::{ECHO_PORT, LOOPBACK_PORT};
use super::lab::{Lab, WEB, cluster_ips, has_condition, is_ready};
use super::probe::{check, echo, get};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use testkit::eventually;

struct Kubectl<'a>(&'a Lab);

/// Kills a process when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Kubectl<'_> {
    /// Reports the scenario as skipped if kubectl is not installed.
    fn find<'a>(lab: &'a Lab, scenario: &str) -> Option<Kubectl<'a>> {
        if Kubectl(lab).command("version --client").output().is_err() {
            testkit::skip(&format!("network::kubectl::{scenario}"), "install kubectl, or name one in KUBECTL");
            return None;
        }
        Some(Kubectl(lab))
    }

    /// The arguments are separated by spaces.
    fn command(&self, arguments: &str) -> Command {
        let dir = &self.0.cluster.dir;
        let mut command = Command::new(std::env::var("KUBECTL").unwrap_or_else(|_| "kubectl".into()));
        command.arg("--kubeconfig").arg(dir.join("kubeconfig")).arg("--cache-dir").arg(dir.join("kubectl-cache"));
        command.args(arguments.split(' ')).stdin(Stdio::null());
        command
    }

    /// Returns the standard output, or the standard error of a failed command.
    fn run(&self, arguments: &str) -> Result<String, String> {
        let output = self.command(arguments).arg("--request-timeout=20s").output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(format!("kubectl {arguments}: {}", String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Starts `port-forward` and returns the local address of each port.
    fn forward<const N: usize>(&self, target: &str, ports: [u16; N], websockets: bool) -> (Running, [SocketAddr; N]) {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = self.command(&format!("port-forward --address=127.0.0.1 {target}"));
        command
            .args(ports.map(|port| format!(":{port}")))
            .env("KUBECTL_PORT_FORWARD_WEBSOCKETS", websockets.to_string());
        let running = Running(command.stdout(log.reopen().unwrap()).spawn().unwrap());
        let addresses = eventually("the forwarded ports", || {
            let text = std::fs::read_to_string(&log).unwrap();
            let address = |line: &str| line.strip_prefix("Forwarding from ")?.split_once(" -> ")?.0.parse().ok();
            let addresses: Vec<SocketAddr> = text.lines().filter_map(address).collect();
            addresses.try_into().map_err(|_| format!("kubectl port-forward {target} printed {text:?}"))
        });
        (running, addresses)
    }
}

pub(super) fn expose(lab: &Lab) {
    let Some(kubectl) = Kubectl::find(lab, "expose") else { return };
    kubectl.run("expose pod web-2 --name=exposed --port=80 --target-port=alt").unwrap();
    let ip = cluster_ips(&lab.get("service", "exposed"))[0];
    check("kubectl expose", &[lab.in_pod("client-1").tcp(ip, 80).reaches(&["web-2"]).on_port(8082)]);
    let table = kubectl.run("get service exposed").unwrap();
    assert!(["ClusterIP", &ip.to_string(), "80/TCP"].iter().all(|cell| table.contains(cell)), "{table}");
}

pub(super) fn port_forward(lab: &Lab) {
    let Some(kubectl) = Kubectl::find(lab, "port_forward") else { return };
    let outside = lab.outside();
    let reply = |address| outside.connect(address).and_then(|stream| get(stream, "localhost"));
    for websockets in [true, false] {
        let (_running, [public, private, echoing]) =
            kubectl.forward("pod/web-2", [8080, LOOPBACK_PORT, ECHO_PORT], websockets);
        // This connection stays open while others come and go.
        let open = outside.connect(echoing).unwrap();
        for (address, port) in [(public, 8080), (private, LOOPBACK_PORT), (public, 8080)] {
            let reply = reply(address).unwrap_or_else(|error| panic!("port {port} (WebSocket: {websockets}): {error}"));
            assert_eq!((&reply["pod"], &reply["port"]), (&json!("web-2"), &json!(port)));
        }
        echo(&open, 16 << 20).unwrap_or_else(|error| panic!("a large transfer (WebSocket: {websockets}): {error}"));
    }
    lab.expose("forwarded", json!({}));
    let (_running, [address]) = kubectl.forward("service/forwarded", [80], true);
    let reply = reply(address).unwrap();
    assert!(WEB.iter().any(|pod| reply["pod"] == *pod) && reply["port"] == 8080, "{reply}");
}

pub(super) fn proxy_subresources(lab: &Lab) {
    let Some(kubectl) = Kubectl::find(lab, "proxy_subresources") else { return };
    let ports =
        json!([{"name": "http", "port": 80, "targetPort": 8080}, {"name": "alt", "port": 81, "targetPort": "alt"}]);
    lab.expose("proxied", json!({"selector": {"name": "web-2"}, "ports": ports}));
    lab.expose("proxied-empty", json!({"selector": {"name": "nothing"}}));
    let raw = |path: &str| kubectl.run(&format!("get --raw /api/v1/namespaces/default/{path}"));
    for (target, pod, port) in [
        ("pods/web-1", "web-1", 8080),
        ("pods/web-1:8083", "web-1", 8083),
        ("pods/http:web-2:8081", "web-2", 8081),
        ("services/proxied:http", "web-2", 8080),
        ("services/proxied:81", "web-2", 8082),
    ] {
        let reply: Value =
            serde_json::from_str(&eventually("the proxy subresource", || raw(&format!("{target}/proxy/a/b?c=d"))))
                .unwrap();
        assert_eq!((&reply["pod"], &reply["port"]), (&json!(pod), &json!(port)), "{target}");
        let path = reply["path"].as_str().unwrap();
        // kubectl adds its timeout to the query.
        assert!(path.starts_with("/a/b?") && path.contains("c=d"), "{target}: {path}");
    }
    for (target, expected) in [("pods/missing", "NotFound"), ("services/proxied-empty:http", "no endpoints available")]
    {
        let result = raw(&format!("{target}/proxy/"));
        assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{target}: {result:?}");
    }
}

pub(super) fn readiness_gates(lab: &Lab) {
    let Some(kubectl) = Kubectl::find(lab, "readiness_gates") else { return };
    const GATE: &str = "example.test/gate";
    let mut pod = lab.pod("gated", 3, json!({}));
    pod["spec"]["readinessGates"] = json!([{"conditionType": GATE}]);
    lab.apply(&[pod]);
    let probe =
        lab.in_pod("client-1").tcp(cluster_ips(&lab.expose("gated", json!({"selector": {"name": "gated"}})))[0], 80);
    let pod = lab.wait_for("pod", "gated", "ready containers", |pod| has_condition(pod, "ContainersReady", "True"));
    assert!(!is_ready(&pod), "{pod}");
    check("a missing gate condition", &[probe.clone().refused()]);
    for (status, expected) in [("True", probe.clone().reaches(&["gated"])), ("False", probe.refused())] {
        let patch = json!({"status": {"conditions": [{"type": GATE, "status": status}]}});
        kubectl.run(&format!("patch pod gated --subresource=status -p {patch}")).unwrap();
        lab.wait_for("pod", "gated", &format!("Ready={status}"), |pod| {
            has_condition(pod, "Ready", status) && has_condition(pod, GATE, status)
        });
        check(&format!("a gate that is {status}"), &[expected]);
    }
}
