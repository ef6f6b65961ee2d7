//! The time to program 5,000 Services, and to change one endpoint, of a worker and of kube-proxy in nftables mode.
//!
//! Both read the same objects from Balsa's API, run alone in the same network namespace, and are timed from outside:
//! from the start of the process, or of the write, until a new connection reaches the right endpoint.

use super::{Lab, Row, Running, Target, median};
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use std::io::Read;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::dev::{http, output, wait};

const SERVICES: usize = 5_000;
const WRITERS: usize = 20;
const STARTS: usize = 3;
const CHANGES: usize = 5;
const NODE: &str = "worker-3";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
/// Two addresses of this machine on the cluster's link, which serve as the endpoints of the probed Service.
const BACKENDS: [u8; 2] = [254, 253];
/// Marks the routes that a worker adds. It must equal `netplan::host::ROUTE_PROTOCOL`, on which xtask does not depend.
const ROUTE_PROTOCOL: &str = "98";
const PORT: u16 = 18_080;
const PROBE_TIMEOUT: Duration = Duration::from_millis(5);
const WAIT_MAX: Duration = Duration::from_secs(90);

pub(super) struct Service {
    pub(super) name: String,
    pub(super) address: IpAddr,
}

/// The API, through `kubectl proxy` on a socket in the benchmark's private directory.
pub(super) struct Api {
    socket: PathBuf,
    _proxy: Running,
}

impl Api {
    pub(super) fn start(lab: &Lab, programs: &Path) -> Result<Api> {
        let (socket, mut kubectl) = (lab.file("api.sock"), Command::new(programs.join("kubectl")));
        kubectl.arg("proxy").arg("--kubeconfig").arg(lab.dev.dir.join("kubeconfig")).arg("--unix-socket").arg(&socket);
        let api = Api { _proxy: Running::start(&mut kubectl, &lab.file("kubectl.log"))?, socket };
        wait("kubectl proxy", || api.call("GET", "/version", &json!({})).map(Some))?;
        Ok(api)
    }

    pub(super) fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let response = http(UnixStream::connect(&self.socket)?, (method, "localhost", path), &body.to_string())?;
        Ok(serde_json::from_str(&response)?)
    }

    /// Each Service has two endpoints that nothing connects to, except the last, which is probed.
    pub(super) fn create_services(&self, lab: &Lab) -> Result<Vec<Service>> {
        let create = |i: usize| {
            let name = format!("s{i:04}");
            let service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
            let created = self.call("POST", "/api/v1/namespaces/default/services", &service)?;
            let unused = [18, 19].map(|network| format!("198.{network}.{}.{}", i / 250, 1 + i % 250));
            let addresses = if i + 1 == SERVICES { vec![lab.address(BACKENDS[0])] } else { unused.into() };
            let slice = json!({
                "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}}, "addressType": "IPv4",
                "ports": [{"port": PORT}], "endpoints": Vec::from_iter(addresses.iter().map(|one| json!({"addresses": [one]}))),
            });
            self.call("POST", SLICES, &slice)?;
            Ok(Service { name, address: created["spec"]["clusterIP"].as_str().context("no cluster IP")?.parse()? })
        };
        let mut services = Vec::new();
        std::thread::scope(|scope| {
            let writer = |first: usize| {
                scope.spawn(move || (first..SERVICES - 1).step_by(WRITERS).map(create).collect::<Result<Vec<_>>>())
            };
            for handle in Vec::from_iter((0..WRITERS).map(writer)) {
                services.extend(handle.join().expect("a writer does not panic")?);
            }
            services.push(create(SERVICES - 1)?);
            Ok(services)
        })
    }
}

/// Connects from the node until the backend with this number responds.
fn await_backend(lab: &Lab, service: &Service, backend: u8) -> Result<()> {
    let (namespace, address) = (std::fs::File::open(lab.namespace(NODE))?, SocketAddr::new(service.address, 80));
    let probe = move || -> std::io::Result<u8> {
        let (mut stream, mut number) = (TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?, [0]);
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.read_exact(&mut number).map(|()| number[0])
    };
    let probing = std::thread::spawn(move || {
        nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET)?;
        if !testkit::holds_within(WAIT_MAX, Duration::from_millis(2), || probe().ok() == Some(backend)) {
            bail!("{address} did not reach its endpoint within {} s", WAIT_MAX.as_secs());
        }
        Ok(())
    });
    probing.join().expect("the probe does not panic")
}

fn start_backends(lab: &Lab) -> Result<()> {
    let second = format!("{}/24", lab.address(BACKENDS[1]));
    output(Command::new("ip").args(["address", "add", &second, "dev", &format!("balsa-{}", lab.tag)]), "")?;
    for number in BACKENDS {
        let listener = TcpListener::bind((lab.address(number), PORT))?;
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|mut stream| drop(stream.write_all(&[number])))
        });
    }
    Ok(())
}

/// The last of the rules, or of the processes that made them, must be gone before the next round.
fn clear(lab: &Lab) -> Result<()> {
    std::thread::sleep(Duration::from_secs(1));
    output(lab.inside(NODE, "nft").args(["flush", "ruleset"]), "")?;
    // The worker's route to the cluster IPs selects the pod bridge's address as the source, which kube-proxy does not masquerade.
    output(lab.inside(NODE, "ip").args(["route", "flush", "proto", ROUTE_PROTOCOL]), "")?;
    drop(std::fs::remove_file(lab.dev.dir.join(format!("nodes/{NODE}/data/feed"))));
    Ok(())
}

fn start_kube_proxy(lab: &Lab, programs: &Path) -> Result<Running> {
    let config = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "nftables",
        "hostnameOverride": NODE, "clientConnection": {"kubeconfig": lab.dev.dir.join("kubeconfig")},
        // Its default allows one update a second; this lets it apply a change at once.
        "nftables": {"minSyncPeriod": "1ms", "syncPeriod": "1h"},
        "conntrack": {"maxPerCore": 0}, "oomScoreAdj": 0,
    });
    std::fs::write(lab.file("kube-proxy.json"), config.to_string())?;
    let mut command = lab.inside(NODE, programs.join("kube-proxy"));
    Running::start(command.arg("--config").arg(lab.file("kube-proxy.json")), &lab.file("kube-proxy.log"))
}

/// Milliseconds of each change; the probed Service ends with its first endpoint.
fn change_endpoint(lab: &Lab, api: &Api, service: &Service) -> Result<Vec<f64>> {
    let change = |backend: &u8| {
        std::thread::sleep(Duration::from_millis(500));
        let (started, patch) = (Instant::now(), json!({"endpoints": [{"addresses": [lab.address(*backend)]}]}));
        api.call("PATCH", &format!("{SLICES}/{}", service.name), &patch)?;
        await_backend(lab, service, *backend)?;
        Ok(started.elapsed().as_secs_f64() * 1e3)
    };
    BACKENDS.iter().rev().cycle().take(2 * CHANGES).map(change).collect()
}

pub(super) fn measure(lab: &Lab, api: &Api, services: &[Service], programs: &Path) -> Result<Vec<Row>> {
    let probed = services.last().context("there are no Services")?;
    start_backends(lab)?;
    for worker in ["worker-1", "worker-2", NODE] {
        lab.dev.run(&["dev", "kill", worker])?;
    }
    let (mut starts, mut changes) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    for side in [0, 1].into_iter().cycle().take(2 * STARTS) {
        clear(lab)?;
        let started = Instant::now();
        let _running = match side {
            0 => Running::start(&mut lab.dev.command(&["dev", "start", NODE]), &lab.file("start.log"))?,
            _ => start_kube_proxy(lab, programs)?,
        };
        let log = || std::fs::read_to_string(lab.file("kube-proxy.log")).unwrap_or_default();
        await_backend(lab, probed, BACKENDS[0]).with_context(|| format!("kube-proxy's log: {}", log()))?;
        starts[side].push(started.elapsed().as_secs_f64() * 1e3);
        std::thread::sleep(Duration::from_secs(2));
        changes[side].extend(change_endpoint(lab, api, probed)?);
        if side == 0 {
            lab.dev.run(&["dev", "kill", NODE])?;
        }
    }
    eprintln!("starts (Balsa, peer): {starts:.0?}\nchanges: {changes:.0?}");
    let row = |what, [ours, theirs]: [Vec<f64>; 2]| Row {
        what,
        balsa: median(ours),
        peer: ("kube-proxy", median(theirs)),
        target: Target::AtMost(0.5),
    };
    Ok(vec![row("program 5,000 Services, ms", starts), row("change one endpoint, ms", changes)])
}
