//! The load measurements: iperf3 through a cluster IP and dnsperf.

use super::programming::Service;
use super::{Lab, Row, Running, Target, median};
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use testkit::dev::output;

const ROUNDS: usize = 5;
const SECONDS: &str = "3";

/// The medians of Balsa and of the peer, measured in turn.
fn alternate(measure: impl Fn(bool) -> Result<f64>) -> Result<(f64, f64)> {
    let rounds = (0..ROUNDS).map(|_| Ok((measure(true)?, measure(false)?))).collect::<Result<Vec<_>>>()?;
    eprintln!("rounds (Balsa, peer): {rounds:.0?}");
    let (ours, theirs) = rounds.into_iter().unzip();
    Ok((median(ours), median(theirs)))
}

pub(super) fn number_after(text: &str, label: &str) -> Result<f64> {
    let word = text.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    word.and_then(|word| word.parse().ok()).with_context(|| format!("no {label:?} in:\n{text}"))
}

/// Runs a pod behind a Service of the same name, and returns the pod's address and the cluster IP.
pub(super) fn serve(
    lab: &Lab,
    (name, node): (&str, &str),
    program: &str,
    script: &str,
    port: u16,
) -> Result<[String; 2]> {
    let image = format!("registry.local/{name}:1");
    lab.dev.run(&["dev", "image", &image, program, "/bin/busybox"])?;
    let container = json!({
        "name": name, "image": image, "command": ["sh", "-c", script], "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
    });
    let spec = json!({
        "nodeName": node, "terminationGracePeriodSeconds": 0, "securityContext": {"runAsUser": 65534},
        "containers": [container], "volumes": [{"name": "tmp"}],
    });
    let metadata = json!({"name": name, "labels": {"app": name}});
    let service = json!({"selector": {"app": name}, "ports": [{"port": port}]});
    for (kind, spec) in [("Pod", spec), ("Service", service)] {
        lab.dev.apply(&json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}).to_string())?;
    }
    let pod = lab.dev.wait_for_pods(&format!("app={name}"), 1, |_| true)?.remove(0);
    let service = lab.dev.json(&["get", "service", name])?;
    Ok([&pod["status"]["podIP"], &service["spec"]["clusterIP"]]
        .map(|address| address.as_str().unwrap_or_default().into()))
}

/// One TCP stream between pods on two workers.
pub(super) fn throughput(lab: &Lab) -> Result<Row> {
    let [pod, cluster_ip] = serve(lab, ("sink", "worker-1"), "/usr/bin/iperf3", "exec iperf3 --server", 5201)?;
    serve(lab, ("source", "worker-2"), "/usr/bin/iperf3", "exec sleep 3600", 5201)?;
    let (balsa, direct) = alternate(|is_balsa| {
        let target = if is_balsa { &cluster_ip } else { &pod };
        let report =
            lab.dev.run(&["exec", "source", "--", "iperf3", "--json", "--time", SECONDS, "--client", target])?;
        let bits = serde_json::from_str::<Value>(&report)?["end"]["sum_received"]["bits_per_second"].as_f64();
        Ok(bits.with_context(|| format!("iperf3 reported no rate: {report}"))? / 1e6)
    })?;
    Ok(Row { what: "cluster IP, Mbit/s", balsa, peer: ("direct", direct), target: Target::AtLeast(0.9) })
}

/// Both servers have the names of all Services, and are queried on worker-1.
pub(super) fn dns(lab: &Lab, services: &[Service]) -> Result<Row> {
    let name = |service: &Service| format!("{}.default.svc.cluster.local", service.name);
    std::fs::write(lab.file("queries"), services.iter().map(|service| name(service) + " A\n").collect::<String>())?;
    std::fs::write(
        lab.file("hosts"),
        services.iter().map(|one| format!("{} {}\n", one.address, name(one))).collect::<String>(),
    )?;
    let mut dnsmasq = lab.inside("worker-1", "/usr/sbin/dnsmasq");
    dnsmasq.args([
        "--keep-in-foreground",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--user=root",
        "--pid-file",
    ]);
    dnsmasq.args(["--bind-interfaces", "--port=5353", "--listen-address", &lab.address(21), "--addn-hosts"]);
    let _dnsmasq = Running::start(dnsmasq.arg(lab.file("hosts")), &lab.file("dnsmasq.log"))?;
    let cluster_dns = lab.dev.json(&["get", "service", "kube-dns", "-n", "kube-system"])?["spec"]["clusterIP"].take();
    std::thread::sleep(std::time::Duration::from_secs(2));
    let (balsa, theirs) = alternate(|is_balsa| {
        let (server, port) =
            if is_balsa { (cluster_dns.as_str().unwrap_or_default().into(), "53") } else { (lab.address(21), "5353") };
        let mut dnsperf = lab.inside("worker-1", "dnsperf");
        let report =
            output(dnsperf.args(["-s", &server, "-p", port, "-l", SECONDS, "-d"]).arg(lab.file("queries")), "")?;
        if number_after(&report, "NOERROR")? != number_after(&report, "Queries completed:")? {
            bail!("queries to {server} failed:\n{report}");
        }
        number_after(&report, "Queries per second:")
    })?;
    Ok(Row { what: "DNS, queries/s", balsa, peer: ("dnsmasq", theirs), target: Target::AtLeast(1.0) })
}
