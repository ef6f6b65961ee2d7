//! Automatic HTTPS with pebble as the CA. It runs on loopback, and relays connect it to the cluster's link.

use super::gateway::{self, API};
use super::http::Request;
use super::ingress::{certificate, ingress, rule};
use super::lab::{Family, Lab, items, object, service};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use testkit::eventually;

/// A certificate is renewed after two thirds of this.
const VALIDITY_S: u64 = 18;

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

fn start(command: &mut Command) -> Running {
    Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("pebble is installed"))
}

fn free_address() -> SocketAddr {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap()
}

/// `target` receives the first bytes of each connection, and may block.
fn relay(on: IpAddr, target: impl Fn(&str) -> SocketAddr + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind((on, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut start = [0; 1_024];
            let size = client.peek(&mut start).unwrap_or(0);
            let Ok(server) = TcpStream::connect(target(&String::from_utf8_lossy(&start[..size]))) else { continue };
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(std::net::Shutdown::Both)));
            }
        }
    });
    address
}

struct Pebble {
    _processes: [Running; 2],
    _files: tempfile::TempDir,
    directory: String,
    server_certificate: String,
    root: String,
}

impl Pebble {
    /// All names resolve to loopback, where challenges are sent to `http_port`.
    fn start(link: IpAddr, http_port: u16) -> Pebble {
        let (files, [api, management, dns, dns_management]) =
            (tempfile::tempdir().unwrap(), [(); 4].map(|()| free_address()));
        let server = rcgen::generate_simple_self_signed([link.to_string(), "127.0.0.1".into()]).unwrap();
        let config = json!({"pebble": {
            "listenAddress": api, "managementListenAddress": management, "certificate": "cert", "privateKey": "key",
            "httpPort": http_port, "tlsPort": http_port, "certificateValidityPeriod": VALIDITY_S,
        }});
        let contents = [server.cert.pem(), server.signing_key.serialize_pem(), config.to_string()];
        for (name, text) in ["cert", "key", "config"].into_iter().zip(contents) {
            std::fs::write(files.path().join(name), text).unwrap();
        }
        let mut resolver = Command::new("pebble-challtestsrv");
        resolver.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6=", "-defaultIPv4=127.0.0.1"]);
        resolver.args([format!("-dns01={dns}"), format!("-management={dns_management}")]);
        let mut pebble = Command::new("pebble");
        pebble.args(["-config=config", &format!("-dnsserver={dns}")]).current_dir(&files);
        pebble.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
        let processes = [start(&mut resolver), start(&mut pebble)];
        let root = eventually("Pebble's root certificate", || {
            let mut curl = Command::new("curl");
            curl.args(["-fsS", "--noproxy", "*", "--cacert", "cert", &format!("https://{management}/roots/0")]);
            let output = curl.current_dir(&files).output().unwrap();
            let text = |bytes| String::from_utf8(bytes).unwrap();
            if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
        });
        let directory = format!("https://{}/dir", relay(link, move |_| api));
        Pebble { _processes: processes, _files: files, directory, server_certificate: server.cert.pem(), root }
    }
}

/// The reasons and messages of the events about an object.
fn events(lab: &Lab, name: &str) -> String {
    let all = lab.cluster.json(&["get", "events"]);
    let own = items(&all["items"]).iter().filter(|event| event["involvedObject"]["name"] == name);
    own.map(|event| format!("{} x{} {}\n", event["reason"], event["count"], event["message"])).collect()
}

fn wait_for_event(lab: &Lab, name: &str, part: &str) -> String {
    eventually("an event", || {
        let events = events(lab, name);
        if events.contains(part) { Ok(events) } else { Err(format!("{name} has no event with {part}:\n{events}")) }
    })
}

fn secured(name: &str, annotations: serde_json::Value) -> serde_json::Value {
    let host = format!("{name}.test");
    let tls = json!([{"hosts": [host], "secretName": name}]);
    let mut object = ingress(name, json!({"tls": tls, "rules": [rule(&host, &[("Prefix", "/", "acme")])]}));
    object["metadata"]["annotations"] = annotations;
    object
}

/// Creates a Gateway whose HTTPS listener has no Secret yet, and returns its address.
fn gateway_address(lab: &Lab) -> IpAddr {
    gateway::install(lab);
    let listeners = json!([
        {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "acme-gateway.test"},
        {"name": "https", "port": 443, "protocol": "HTTPS", "hostname": "acme-gateway.test",
            "tls": {"certificateRefs": [{"name": "acme-gateway"}]}},
    ]);
    let spec = json!({"gatewayClassName": "balsa", "listeners": listeners});
    let metadata = json!({"annotations": {"balsa.dev/acme": "true"}});
    lab.apply(&[object(API, "Gateway", "acme-gateway", json!({"metadata": metadata, "spec": spec}))]);
    let stored = lab.wait_for("gateway", "acme-gateway", "an address", |one| one["status"]["addresses"][0].is_object());
    stored["status"]["addresses"][0]["value"].as_str().unwrap().parse().unwrap()
}

pub(super) fn issued_and_renewed_across_a_leader_kill(lab: &Lab) {
    let (node, of_gateway) = (lab.node_ip(1, Family::V4), gateway_address(lab));
    wait_for_event(lab, "acme-gateway", "until acmeDirectory is set");
    // The first challenge of the Ingress waits until `release` is dropped.
    let ((arrived, arrivals), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let challenges = relay(Ipv4Addr::LOCALHOST.into(), move |request| {
        if request.contains("acme-gateway.test") {
            return (of_gateway, 80).into();
        }
        if arrived.send(()).is_ok() {
            released.recv().ok();
        }
        (node, 80).into()
    });
    let pebble = Pebble::start(lab.outside_ip(Family::V4), challenges.port());
    let data =
        json!({"acmeDirectory": pebble.directory, "acmeEmail": "a@acme.test", "acmeCA": pebble.server_certificate});
    lab.apply(&[object("v1", "ConfigMap", "kube-system/balsa-edge", json!({"data": data}))]);
    wait_for_event(lab, "acme-gateway", "CertificateIssued");
    let (client, root) = (lab.outside(), pebble.root.clone());
    let get = |host| Request { ca: Some(&root), ..Request::get(host, "/") };
    get("acme-gateway.test").wait_for(&client, (of_gateway, 443).into(), 404);
    lab.delete("gateway", "acme-gateway");

    let (_, mut foreign) = certificate("acme-foreign", "acme-foreign.test");
    foreign["metadata"]["annotations"] = json!({"cert-manager.io/certificate-name": "theirs"});
    lab.apply(&[foreign, service("acme", json!({}))]);
    let foreign = lab.get("secret", "acme-foreign");
    lab.apply(&[
        secured("acme-foreign", json!({"balsa.dev/acme": "true"})),
        secured("acme", json!({"balsa.dev/acme": "true", "nginx.ingress.kubernetes.io/force-ssl-redirect": "true"})),
    ]);
    eventually("the CA to check the challenge", || arrivals.try_recv());
    lab.cluster.dev(&["kill", &lab.cluster.leader()]);
    drop(release);
    let issued = wait_for_event(lab, "acme", "CertificateIssued");
    assert!(issued.contains("\"OrderCreated\" x1") && issued.contains("OrderResumed"), "{issued}");
    get("acme.test").wait_for(&client, (node, 443).into(), 200);

    let chain = || lab.get("secret", "acme")["data"]["tls.crt"].take();
    let first = chain();
    let (response, second) = eventually("the renewal", || {
        let response = get("acme.test").send(&client, (node, 443).into());
        if response.is_err() {
            return Ok((response, first.clone()));
        }
        let second = chain();
        if second == first { Err(events(lab, "acme")) } else { Ok((response, second)) }
    });
    response.expect("the certificate never expires");
    drop(pebble);
    wait_for_event(lab, "acme", "CertificateFailed");
    assert_eq!(chain(), second);
    wait_for_event(lab, "acme-foreign", "belongs to cert-manager");
    assert_eq!(lab.get("secret", "acme-foreign"), foreign);

    lab.delete("ingress", "acme");
    eventually("the order's Secret to be deleted", || {
        let secrets = lab.cluster.ok(&["get", "secrets", "-n", "kube-system"]);
        if secrets.contains("balsa-acme-order-") { Err(secrets) } else { Ok(()) }
    });
}
