//! The cluster that the scenarios share, its standing pods, and builders for manifests.

use super::dns_wire::Upstream;
use super::fixture;
use super::probe::Client;
use crate::cluster::Cluster;
use crate::cluster::find_processes;
use host_os::processes::Process;
use serde_json::{Value, json};
use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::NamedTempFile;
use testkit::eventually;

pub(super) const IMAGE: &str = "registry.local/fixture:1";
/// The pods that the label `app=web` selects, on worker-1 and worker-2.
pub(super) const WEB: &[&str] = &["web-1", "web-2"];
/// The search domain in the workers' resolv.conf.
pub(super) const NODE_DOMAIN: &str = "nodes.test";
/// Identifies a pod's process among those of all clusters on this machine.
const PROCESS_MARK: &str = "BALSA_FIXTURE_POD";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Family {
    V4,
    V6,
}

impl Family {
    pub(super) fn of(address: IpAddr) -> Family {
        if address.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    pub(super) fn pick(self, addresses: &[IpAddr]) -> IpAddr {
        let found = addresses.iter().copied().find(|address| Family::of(*address) == self);
        found.unwrap_or_else(|| panic!("{addresses:?} has no {self:?} address"))
    }
}

pub(super) struct Lab {
    pub(super) cluster: Cluster,
    /// The IP families of pods and Services.
    pub(super) families: Vec<Family>,
    pub(super) workers: Vec<u8>,
    pub(super) upstream: Upstream,
    tag: String,
    slot: u64,
    _resolv_conf: NamedTempFile,
}

impl Lab {
    /// Returns `None` if this machine cannot run containers.
    pub(super) fn up(family: &str, masters: u8, workers: u8) -> Option<Lab> {
        Lab::up_by(family, masters, workers, |flags| Cluster::up_with_panics(super::outages::PLANTED, flags))
    }

    /// `start` creates the cluster from these flags of `dev up`.
    pub(super) fn up_by(family: &str, masters: u8, workers: u8, start: impl FnOnce(&[&str]) -> Cluster) -> Option<Lab> {
        pki::tls::install_provider();
        // The file stays empty until the cluster's subnet is known. The workers read it again every ten seconds.
        let resolv_conf = NamedTempFile::new().unwrap();
        let sizes = format!("--ip-family {family} --masters {masters} --workers {workers} --resolv-conf");
        let flags: Vec<&str> = sizes.split(' ').chain(resolv_conf.path().to_str()).collect();
        let cluster = start(&flags);
        if cluster.runtime() != "containerd" {
            return None;
        }
        let topology: Value =
            serde_json::from_slice(&std::fs::read(cluster.dir.join("topology.json")).unwrap()).unwrap();
        let (tag, slot) = (topology["tag"].as_str().unwrap().to_string(), topology["slot"].as_u64().unwrap());
        let machine = format!("10.128.{slot}.254");
        let upstream = Upstream::start(machine.parse().unwrap());
        std::fs::write(&resolv_conf, format!("nameserver {machine}\nsearch {NODE_DOMAIN}\n")).unwrap();
        cluster.dev(&["image", IMAGE, "/bin/busybox", std::env::current_exe().unwrap().to_str().unwrap()]);
        let families = match family {
            "ipv4" => vec![Family::V4],
            "ipv6" => vec![Family::V6],
            _ => vec![Family::V4, Family::V6],
        };
        Some(Lab {
            cluster,
            families,
            workers: (1..=workers).collect(),
            upstream,
            tag,
            slot,
            _resolv_conf: resolv_conf,
        })
    }

    /// Starts the members that are down and creates the standing pods that are missing.
    pub(super) fn restore(&self) {
        self.cluster.dev(&["heal"]);
        self.cluster.dev(&["up"]);
        let web = |n: u8| {
            let mut pod = self.pod(&format!("web-{n}"), n, json!({"app": "web"}));
            merge(&mut pod["spec"], json!({"hostname": format!("host-{n}"), "subdomain": "headless"}));
            // Like the replicas of a Deployment, these pods leave a lost node within seconds.
            let toleration = |key: &str| json!({"key": format!("node.kubernetes.io/{key}"), "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3});
            pod["spec"]["tolerations"] = json!([toleration("not-ready"), toleration("unreachable")]);
            // The port `alt` has a different number in each pod.
            pod["spec"]["containers"][0]["ports"] = json!([
                {"name": "http", "containerPort": 8080},
                {"name": "alt", "containerPort": 8080 + u16::from(n)},
                {"name": "datagrams", "containerPort": 8080, "protocol": "UDP"},
            ]);
            pod
        };
        let client = |n: u8| self.pod(&format!("client-{n}"), n, json!({"role": "frontend"}));
        let pods = [web(1), web(2), client(1), client(*self.workers.last().unwrap())];
        eventually("the standing pods", || {
            let stored = self.cluster.json(&["get", "pods"]);
            let find = |pod: &Value| items(&stored["items"]).iter().find(|one| name_of(one) == name_of(pod));
            let missing: Vec<Value> = pods.iter().filter(|pod| find(pod).is_none()).cloned().collect();
            if !missing.is_empty() {
                self.apply(&missing);
            }
            pods.iter().all(|pod| find(pod).is_some_and(is_ready))
        });
        for pod in &pods {
            self.wait_for_server(&name_of(pod));
        }
    }

    pub(super) fn try_apply(&self, objects: &[Value]) -> Result<(), String> {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, objects.iter().map(Value::to_string).collect::<Vec<_>>().join("\n---\n")).unwrap();
        let output = self.cluster.run(&["apply", "-f", file.path().to_str().unwrap()]);
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    }

    pub(super) fn apply(&self, objects: &[Value]) {
        self.try_apply(objects).unwrap_or_else(|error| panic!("balsa apply failed: {error}"));
    }

    /// Here and in the other methods, a name is `NAME` in the default namespace or `NAMESPACE/NAME`.
    pub(super) fn get(&self, kind: &str, name: &str) -> Value {
        let (namespace, name) = split(name);
        self.cluster.json(&["get", kind, name, "-n", namespace])
    }

    /// Deletes an object and waits until it is gone.
    pub(super) fn delete(&self, kind: &str, name: &str) {
        let (namespace, name) = split(name);
        self.cluster.ok(&["delete", kind, name, "-n", namespace]);
        eventually(&format!("the deletion of {kind} {name}"), || {
            !self.cluster.run(&["get", kind, name, "-n", namespace]).status.success()
        });
    }

    /// Waits until an object satisfies `condition`, and returns it.
    pub(super) fn wait_for(&self, kind: &str, name: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("{kind} {name}"), || {
            let object = self.get(kind, name);
            if condition(&object) { Ok(object) } else { Err(format!("{kind} {name}: expected {what}, got {object}")) }
        })
    }

    /// Sets a key of the ConfigMap `kube-system/balsa-network`.
    pub(super) fn configure(&self, key: &str, value: &str) {
        let mut data = self.get("configmap", "kube-system/balsa-network")["data"].take();
        data[key] = value.into();
        self.apply(&[object("v1", "ConfigMap", "kube-system/balsa-network", json!({"data": data}))]);
    }

    /// A pod that runs the fixture on a worker. It has the label `name` in addition to `labels`.
    pub(super) fn pod(&self, name: &str, worker: u8, mut labels: Value) -> Value {
        labels["name"] = split(name).1.into();
        let env = json!([{"name": fixture::NAME, "value": name}, {"name": PROCESS_MARK, "value": self.mark(name)}]);
        let container = json!({"name": "server", "image": IMAGE, "command": fixture::command(), "env": env});
        let spec = json!({"nodeName": format!("worker-{worker}"), "containers": [container]});
        object("v1", "Pod", name, json!({"metadata": {"labels": labels}, "spec": spec}))
    }

    /// Creates pods and waits until they are ready and respond.
    pub(super) fn start(&self, pods: &[Value]) {
        self.apply(pods);
        for name in pods.iter().map(name_of) {
            self.wait_for("pod", &name, "Ready", is_ready);
            self.wait_for_server(&name);
        }
    }

    fn wait_for_server(&self, name: &str) {
        let (client, address) = (self.in_pod(name), (std::net::Ipv4Addr::LOCALHOST, fixture::LOOPBACK_PORT).into());
        eventually("the pod's server", || {
            client.connect(address).map_err(|error| format!("the server of {name}: {error}"))
        });
    }

    pub(super) fn exec(&self, pod: &str, script: &str) -> String {
        let (namespace, name) = split(pod);
        self.cluster.ok(&["exec", name, "-n", namespace, "-c", "server", "--", "sh", "-c", script])
    }

    pub(super) fn pod_ips(&self, name: &str) -> Vec<IpAddr> {
        addresses(&self.get("pod", name)["status"]["podIPs"])
    }

    /// Applies a Service and returns it as stored.
    pub(super) fn expose(&self, name: &str, spec: Value) -> Value {
        self.apply(&[service(name, spec)]);
        self.get("service", name)
    }

    /// The address of a host on the cluster's link.
    pub(super) fn link_address(&self, host: u8, family: Family) -> IpAddr {
        let text = match family {
            Family::V4 => format!("10.128.{}.{host}", self.slot),
            Family::V6 => format!("fd00:128:{:x}::{host}", self.slot),
        };
        text.parse().unwrap()
    }

    pub(super) fn node_ip(&self, worker: u8, family: Family) -> IpAddr {
        self.link_address(20 + worker, family)
    }

    /// The address of this machine, which is outside the cluster.
    pub(super) fn outside_ip(&self, family: Family) -> IpAddr {
        self.link_address(254, family)
    }

    pub(super) fn outside(&self) -> Client {
        Client::new("outside", None)
    }

    pub(super) fn on_node(&self, worker: u8) -> Client {
        self.on_member(&format!("worker-{worker}"))
    }

    pub(super) fn on_member(&self, name: &str) -> Client {
        Client::new(name, Some(self.namespace(name)))
    }

    /// A client in the network namespace of a running fixture pod.
    pub(super) fn in_pod(&self, name: &str) -> Client {
        let variable = format!("{PROCESS_MARK}={}", self.mark(name));
        let is_server =
            |process: &Process| process.command_line().ends_with("::serve ") && process.has_variable(&variable);
        let process = eventually("the server's process", || {
            find_processes(is_server).first().copied().ok_or_else(|| format!("pod {name} has no server process"))
        });
        Client::new(name, Some(process.path("ns/net")))
    }

    /// Runs a shell script in the network namespace of a member or of the `switch`, and returns its output.
    pub(super) fn shell(&self, member: &str, script: &str) -> String {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(member).display())).args(["sh", "-e"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "on {member}: {script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The last warnings and errors in the workers' logs.
    pub(super) fn warnings(&self) -> String {
        let of_worker = |worker: &u8| {
            let path = self.cluster.dir.join(format!("nodes/worker-{worker}/log"));
            let log = std::fs::read_to_string(path).unwrap_or_default();
            let is_problem = |line: &&str| ["WARN", "ERROR", "panicked"].iter().any(|level| line.contains(level));
            let lines: Vec<&str> = log.lines().filter(is_problem).collect();
            format!("warnings of worker-{worker}:\n{}", lines[lines.len().saturating_sub(10)..].join("\n"))
        };
        self.workers.iter().map(of_worker).collect::<Vec<_>>().join("\n")
    }

    fn namespace(&self, member: &str) -> PathBuf {
        format!("/run/netns/balsa-{}-{member}", self.tag).into()
    }

    fn mark(&self, pod: &str) -> String {
        format!("{}/{pod}", self.tag)
    }
}

fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or(("default", name))
}

fn name_of(object: &Value) -> String {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    if text("namespace") == "default" { text("name").into() } else { format!("{}/{}", text("namespace"), text("name")) }
}

/// Adds the fields of `extra` to `value`. Objects are merged, and other values are replaced.
pub(super) fn merge(value: &mut Value, extra: Value) {
    match extra {
        Value::Object(fields) if value.is_object() => {
            fields.into_iter().for_each(|(name, field)| merge(&mut value[name], field));
        }
        other => *value = other,
    }
}

pub(super) fn object(api_version: &str, kind: &str, name: &str, fields: Value) -> Value {
    let (namespace, name) = split(name);
    let mut object =
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace, "name": name}});
    merge(&mut object, fields);
    object
}

/// A Service of all the cluster's families. Unless `spec` overrides it, TCP and UDP port 80 lead to the `WEB` pods.
pub(super) fn service(name: &str, spec: Value) -> Value {
    let mut all = json!({"ipFamilyPolicy": "PreferDualStack", "selector": {"app": "web"}, "ports": [
        {"name": "http", "port": 80, "targetPort": 8080},
        {"name": "datagrams", "port": 80, "targetPort": 8080, "protocol": "UDP"},
    ]});
    let fields = all.as_object_mut().unwrap();
    fields.extend(spec.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object("v1", "Service", name, json!({"spec": all}))
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Reads a list of addresses, or of objects with the field `ip`.
pub(super) fn addresses(list: &Value) -> Vec<IpAddr> {
    items(list).iter().map(|item| item.get("ip").unwrap_or(item).as_str().unwrap().parse().unwrap()).collect()
}

pub(super) fn cluster_ips(service: &Value) -> Vec<IpAddr> {
    let ips = addresses(&service["spec"]["clusterIPs"]);
    assert!(!ips.is_empty(), "no cluster IP: {service}");
    ips
}

/// The addresses in the status of a Service or an Ingress, in ascending order.
pub(super) fn balancer_ips(object: &Value) -> Vec<IpAddr> {
    let mut ips = addresses(&object["status"]["loadBalancer"]["ingress"]);
    ips.sort();
    ips
}

/// The node ports of the first two ports of a Service, which are TCP and UDP by default.
pub(super) fn node_ports(service: &Value) -> [u16; 2] {
    [0, 1].map(|i| port(&service["spec"]["ports"][i]["nodePort"]))
}

pub(super) fn port(number: &Value) -> u16 {
    number.as_u64().and_then(|number| number.try_into().ok()).unwrap_or_else(|| panic!("{number} is not a port"))
}

pub(super) fn has_condition(pod: &Value, name: &str, status: &str) -> bool {
    items(&pod["status"]["conditions"]).iter().any(|one| one["type"] == name && one["status"] == status)
}

pub(super) fn is_ready(pod: &Value) -> bool {
    has_condition(pod, "Ready", "True") && pod["metadata"].get("deletionTimestamp").is_none()
}
