//! The pods of a layout, their servers, and the requests between them.
//!
//! The pods only sleep. The servers and the clients are threads of the test in their network namespaces.

use super::sites::{IMAGE, Sites, client};
use crate::cluster::find_processes;
use crate::network::lab::{addresses, cluster_ips, items, object};
use crate::network::probe::Client;
use generators::layouts::{BALANCED_PORT, Host};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

/// Every request between two workers has it, and so has its response.
pub(super) const MARKER: &str = "secret-marker";
pub(super) const PORT: u16 = 7_001;
/// The server's end of the last connection that asked for `/hold`.
static HELD: Mutex<Option<TcpStream>> = Mutex::new(None);

/// Both ends of a silent connection.
pub(super) struct Held {
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
}

/// A worker with its two pods.
pub(super) struct Worker {
    pub(super) host: Host,
    pub(super) pod: Client,
    pod_ips: Vec<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    Pod,
    /// The Service of a `hostNetwork` pod.
    HostService,
    /// An address that a Node lists.
    Node,
}

#[derive(Clone, Debug)]
pub(super) struct Flow {
    pub(super) from: Client,
    pub(super) to: SocketAddr,
    pub(super) target: Target,
    /// The client's host, and the server's.
    pub(super) hosts: [&'static str; 2],
}

/// Responds to `GET /TEXT/LENGTH` with the server's name, the text, and so many spaces.
fn respond(mut stream: TcpStream, name: &str) -> io::Result<()> {
    let head =
        Vec::from_iter(BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    if path == "/hold" {
        *HELD.lock().unwrap() = Some(stream.try_clone()?);
        return stream.write_all(b"!");
    }
    let (text, length) = path.rsplit_once('/').unwrap_or_default();
    let body = format!("{name} {text}{}", " ".repeat(length.parse().unwrap_or(0)));
    stream.write_all(
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len()).as_bytes(),
    )
}

fn serve(namespace: &Client, name: String) {
    let listener = namespace.enter(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT)).unwrap());
    let name: &'static str = name.leak();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || respond(stream, name));
        }
    });
}

fn open(from: &Client, to: SocketAddr, path: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut stream = from.enter(|| TcpStream::connect_timeout(&to, timeout))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: site\r\nconnection: close\r\n\r\n").as_bytes())?;
    Ok(stream)
}

/// Requires a response from the server of this name.
pub(super) fn request(
    from: &Client,
    to: SocketAddr,
    path: &str,
    server: &str,
    timeout: Duration,
) -> Result<(), String> {
    let mut response = String::new();
    let result = open(from, to, path, timeout).and_then(|mut stream| stream.read_to_string(&mut response));
    result.map_err(|error| format!("{} -> {to} ({server}): {error}", from.name))?;
    if response.contains(&format!("\r\n\r\n{server} /")) {
        Ok(())
    } else {
        Err(format!("{} -> {to} ({server}): {response:.200}", from.name))
    }
}

impl Flow {
    pub(super) fn request(&self, length: usize, timeout: Duration) -> Result<(), String> {
        let server = format!("{}-{}", if self.target == Target::Pod { "pod" } else { "host" }, self.hosts[1]);
        request(&self.from, self.to, &format!("/{MARKER}/{length}"), &server, timeout)
    }

    /// Only one call may run at a time.
    pub(super) fn hold(&self, timeout: Duration) -> Held {
        let mut client = open(&self.from, self.to, "/hold", timeout).unwrap();
        client.read_exact(&mut [0]).unwrap();
        Held { client, server: HELD.lock().unwrap().take().unwrap() }
    }
}

/// Runs `work` for all items at once, and returns the results in their order.
pub(super) fn for_all<T: Sync, R: Send>(all: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(all.iter().map(|one| scope.spawn(|| work(one))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// The pod sleeps for a time that identifies its process.
fn pod(name: &str, host: &Host, seconds: usize) -> Value {
    let container = json!({"name": "sleep", "image": IMAGE, "command": ["sleep", seconds.to_string()]});
    let spec = json!({
        "nodeName": host.name, "hostNetwork": name.starts_with("host-"), "tolerations": [{"operator": "Exists"}],
        "containers": [container],
    });
    object("v1", "Pod", name, json!({"metadata": {"labels": {"name": name}}, "spec": spec}))
}

fn service(name: &str, pod: &str, ty: &str, port: u16) -> Value {
    let ports = json!([{"port": port, "targetPort": PORT}]);
    let spec = json!({"type": ty, "selector": {"name": pod}, "ipFamilyPolicy": "PreferDualStack", "ports": ports});
    object("v1", "Service", name, json!({"spec": spec}))
}

/// Starts two pods on each worker, each with a Service. The Ingress and the load balancer lead to `pod-far`.
pub(super) fn deploy(sites: &Sites) -> Vec<Worker> {
    const SECONDS: usize = 100_000;
    let backend = json!({"service": {"name": "pod-far", "port": {"number": PORT}}});
    let mut objects = vec![
        object("networking.k8s.io/v1", "Ingress", "site", json!({"spec": {"defaultBackend": backend}})),
        service("balanced", "pod-far", "LoadBalancer", BALANCED_PORT),
    ];
    for (i, host) in sites.topology.workers().enumerate() {
        for (name, seconds) in
            [(format!("pod-{}", host.name), SECONDS + i), (format!("host-{}", host.name), 2 * SECONDS)]
        {
            objects.extend([pod(&name, host, seconds), service(&name, &name, "ClusterIP", PORT)]);
        }
    }
    sites.apply(&objects);
    let pods = sites.wait_for_ready("pods", 2 * sites.topology.workers().count());
    let worker = |(i, host): (usize, &Host)| {
        let name = format!("pod-{}", host.name);
        let process = find_processes(|process| process.command_line() == format!("sleep {} ", SECONDS + i))
            .pop()
            .expect("the pod has its process");
        let pod = Client::new(&name, Some(process.path("ns/net")));
        serve(&client(host.name), format!("host-{}", host.name));
        serve(&pod, name.clone());
        Worker { host: *host, pod, pod_ips: addresses(&named(&pods, &name)["status"]["podIPs"]) }
    };
    sites.topology.workers().enumerate().map(worker).collect()
}

pub(super) fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    items(&list["items"])
        .iter()
        .find(|one| one["metadata"]["name"] == name)
        .unwrap_or_else(|| panic!("{name} is missing"))
}

/// Every kind of connection from one worker to another.
pub(super) fn flows(sites: &Sites, workers: &[Worker]) -> Vec<Flow> {
    let (services, nodes, mut flows) = (sites.get("services"), sites.get("nodes"), Vec::new());
    for (from, to) in workers.iter().flat_map(|from| workers.iter().map(move |to| (from, to))) {
        if from.host == to.host {
            continue;
        }
        let mut add = |client: &Client, addresses: Vec<IpAddr>, target| {
            let hosts = [from.host.name, to.host.name];
            flows.extend(addresses.into_iter().map(|ip| Flow {
                from: client.clone(),
                to: (ip, PORT).into(),
                target,
                hosts,
            }));
        };
        let service = |kind: &str| cluster_ips(named(&services, &format!("{kind}-{}", to.host.name)));
        add(&from.pod, [to.pod_ips.clone(), service("pod")].concat(), Target::Pod);
        add(&client(from.host.name), to.pod_ips.clone(), Target::Pod);
        add(&from.pod, service("host"), Target::HostService);
        let listed = items(&named(&nodes, to.host.name)["status"]["addresses"]).iter();
        let listed = listed.filter_map(|entry| entry["address"].as_str()?.parse().ok());
        // Two hosts can have the same private address.
        add(
            &from.pod,
            listed.filter(|ip| sites.topology.receiver(&from.host, *ip) != Some(&from.host)).collect(),
            Target::Node,
        );
    }
    flows
}
