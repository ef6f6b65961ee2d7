//! The ingress proxy beside nginx and HAProxy: rates and latencies for each protocol, many routes, and route changes.

use super::peers::{self, HAPROXY, HOST, NGINX, Proxy};
use super::programming::Api;
use super::traffic::{number_after, serve};
use super::{Lab, Row, Target, median};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::dev::{http, output, wait};

const BALSA: Proxy = ("Balsa", [80, 443]);
const ROUNDS: usize = 5;
const ROUTES: usize = 5_000;
const WRITERS: usize = 20;
const CHANGES: usize = 21;
const CHANGE_MS_MAX: f64 = 30.0;
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";

struct Protocol {
    rate: &'static str,
    latency: &'static str,
    is_tls: bool,
    /// For h2load. Each has 64 requests in progress.
    flags: &'static [&'static str],
}

const PROTOCOLS: [Protocol; 3] = [
    Protocol { rate: "HTTP/1.1, requests/s", latency: "HTTP/1.1, p99 in µs", is_tls: false, flags: &["--h1", "-c64"] },
    Protocol { rate: "TLS, requests/s", latency: "TLS, p99 in µs", is_tls: true, flags: &["--h1", "-c64"] },
    Protocol { rate: "HTTP/2, requests/s", latency: "HTTP/2, p99 in µs", is_tls: true, flags: &["-c8", "-m8"] },
];

#[derive(Clone, Copy, Debug)]
struct Load {
    per_second: f64,
    p99_us: f64,
    failed: f64,
}

/// Each line of h2load's log is a start time, a status and a duration in microseconds.
fn p99(log: &str) -> Option<f64> {
    let mut durations: Vec<u64> = log.lines().filter_map(|line| line.split('\t').nth(2)?.parse().ok()).collect();
    durations.sort_unstable();
    durations.get(durations.len() * 99 / 100).map(|duration| *duration as f64)
}

fn load(lab: &Lab, (_, ports): Proxy, protocol: &Protocol) -> Result<Load> {
    let (log, port) = (lab.file("h2load.log"), ports[usize::from(protocol.is_tls)]);
    std::fs::write(&log, "")?;
    let mut h2load = Command::new("h2load");
    h2load.args(protocol.flags).args(["--duration=3", "--warm-up-time=300ms", "--log-file"]).arg(&log);
    h2load.arg(format!("--connect-to={}:{port}", lab.address(21)));
    let report = output(h2load.arg(format!("{}://{HOST}/", if protocol.is_tls { "https" } else { "http" })), "")?;
    let failed = number_after(&report, "succeeded,")? + number_after(&report, "failed,")?;
    let p99_us = p99(&std::fs::read_to_string(log)?).with_context(|| format!("no request was completed:\n{report}"))?;
    let finished = report.split_once("finished in").map_or("", |(_, rest)| rest);
    Ok(Load { per_second: number_after(finished, "s,")?, p99_us, failed })
}

/// The medians of each proxy, measured in turn.
fn alternate<const N: usize>(lab: &Lab, proxies: [Proxy; N], protocol: &Protocol) -> Result<[Load; N]> {
    let mut rounds = proxies.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (proxy, loads) in proxies.iter().zip(&mut rounds) {
            let load = load(lab, *proxy, protocol)?;
            ensure!(load.failed == 0.0, "{} requests to {} failed", load.failed, proxy.0);
            loads.push(load);
        }
    }
    for (proxy, loads) in proxies.iter().zip(&rounds) {
        eprintln!(
            "{} (rate, p99): {:.0?}",
            proxy.0,
            Vec::from_iter(loads.iter().map(|one| (one.per_second, one.p99_us)))
        );
    }
    let of = |loads: &[Load], figure: fn(&Load) -> f64| median(loads.iter().map(figure).collect());
    Ok(rounds.map(|loads| Load {
        per_second: of(&loads, |one| one.per_second),
        p99_us: of(&loads, |one| one.p99_us),
        failed: 0.0,
    }))
}

/// Balsa's load, and the name and the load of the faster peer.
fn compare(lab: &Lab, protocol: &Protocol) -> Result<(Load, &'static str, Load)> {
    let [balsa, nginx, haproxy] = alternate(lab, [BALSA, NGINX, HAPROXY], protocol)?;
    Ok(if nginx.per_second >= haproxy.per_second { (balsa, NGINX.0, nginx) } else { (balsa, HAPROXY.0, haproxy) })
}

fn ingress(name: &str, host: &str) -> Value {
    let backend = json!({"service": {"name": "backend", "port": {"number": 8080}}});
    let rule = json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    json!({"metadata": {"name": name}, "spec": {"rules": [rule]}})
}

fn get(lab: &Lab, port: u16, host: &str) -> Result<String> {
    http(TcpStream::connect((lab.address(21), port))?, ("GET", host, "/"), "")
}

fn create_routes(lab: &Lab, api: &Api) -> Result<()> {
    let create = |i: usize| api.call("POST", INGRESSES, &ingress(&format!("r{i}"), &format!("r{i}.example"))).map(drop);
    std::thread::scope(|scope| {
        let writer = |first: usize| scope.spawn(move || (first..ROUTES).step_by(WRITERS).try_for_each(create));
        let writers = Vec::from_iter((0..WRITERS).map(writer));
        writers.into_iter().try_for_each(|writer| writer.join().unwrap_or_else(|_| bail!("a writer panicked")))
    })?;
    // The controllers are idle once the last Ingress has its address.
    let last = format!("{INGRESSES}/r{}", ROUTES - 1);
    wait("the statuses", || Ok(api.call("GET", &last, &json!({}))?["status"]["loadBalancer"].get("ingress").cloned()))?;
    std::thread::sleep(Duration::from_secs(10));
    get(lab, 80, &format!("r{}.example", ROUTES - 1)).map(drop)
}

/// The time from the start of the write that gives an Ingress a new host, until that host responds.
fn change(lab: &Lab, api: &Api, number: usize) -> Result<f64> {
    let (host, started) = (format!("changed-{number}.example"), Instant::now());
    api.call("PATCH", &format!("{INGRESSES}/r0"), &ingress("r0", &host))?;
    let is_served =
        testkit::holds_within(Duration::from_secs(10), Duration::from_millis(1), || get(lab, 80, &host).is_ok());
    ensure!(is_served, "{host} was not served within 10 s");
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

fn changes(lab: &Lab, api: &Api) -> Result<[Row; 2]> {
    let paced = |number: usize| {
        std::thread::sleep(Duration::from_millis(500));
        change(lab, api, number)
    };
    let times = (0..CHANGES).map(paced).collect::<Result<Vec<_>>>()?;
    eprintln!("changes in ms: {times:.0?}");
    let (loaded, n_changes) = std::thread::scope(|scope| {
        let (loading, mut n_changes) = (scope.spawn(|| load(lab, BALSA, &PROTOCOLS[0])), 0);
        while !loading.is_finished() {
            n_changes += 1;
            change(lab, api, CHANGES + n_changes)?;
        }
        Ok::<_, anyhow::Error>((loading.join().unwrap_or_else(|_| bail!("the load thread panicked"))?, n_changes))
    })?;
    Ok([
        Row {
            what: "route change, ms",
            balsa: median(times),
            peer: ("limit", CHANGE_MS_MAX),
            target: Target::AtMost(1.0),
        },
        Row {
            what: "failed while routes change",
            balsa: loaded.failed,
            peer: ("changes", n_changes as f64),
            target: Target::AtMost(0.0),
        },
    ])
}

pub(super) fn measure(lab: &Lab, api: &Api) -> Result<Vec<Row>> {
    let conf = peers::nginx_conf("/tmp", "1", "server { listen 8080; return 200 \"hello\"; }");
    let script = format!("echo '{conf}' > /tmp/nginx.conf; exec nginx -e stderr -c /tmp/nginx.conf");
    let [pod, _] = serve(lab, ("backend", "worker-2"), "/usr/sbin/nginx", &script, 8080)?;
    let mut openssl = Command::new("openssl");
    openssl.args([
        "req",
        "-x509",
        "-nodes",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-subj",
        "/CN=bench",
    ]);
    let chain = output(openssl.arg("-keyout").arg(lab.file("bench.key")), "")?;
    let key = std::fs::read_to_string(lab.file("bench.key"))?;
    let secret = json!({"metadata": {"name": "bench"}, "stringData": {"tls.crt": chain, "tls.key": key}});
    api.call("POST", "/api/v1/namespaces/default/secrets", &secret)?;
    let mut first = ingress("bench", HOST);
    first["spec"]["tls"] = json!([{"hosts": [HOST], "secretName": "bench"}]);
    api.call("POST", INGRESSES, &first)?;
    let _peers = peers::start(lab, &format!("{pod}:8080"), &(chain + &key))?;
    for (name, [port, _]) in [BALSA, NGINX, HAPROXY] {
        wait(name, || get(lab, port, HOST).map(Some))?;
    }
    let mut rows = Vec::new();
    for protocol in &PROTOCOLS {
        let (balsa, name, peer) = compare(lab, protocol)?;
        rows.extend([
            Row {
                what: protocol.rate,
                balsa: balsa.per_second,
                peer: (name, peer.per_second),
                target: Target::AtLeast(1.0),
            },
            Row { what: protocol.latency, balsa: balsa.p99_us, peer: (name, peer.p99_us), target: Target::AtMost(1.0) },
        ]);
    }
    create_routes(lab, api)?;
    let (balsa, name, peer) = compare(lab, &PROTOCOLS[0])?;
    let (what, target) = ("5,000 routes, requests/s", Target::AtLeast(0.9));
    rows.push(Row { what, balsa: balsa.per_second, peer: (name, peer.per_second), target });
    rows.extend(changes(lab, api)?);
    api.call("DELETE", INGRESSES, &json!({}))?;
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_is_read_from_the_third_column() {
        let log: String = (1..=200).rev().map(|duration| format!("1700000000\t200\t{duration}\n")).collect();
        assert_eq!((p99(&log), p99("")), (Some(199.0), None));
    }
}
