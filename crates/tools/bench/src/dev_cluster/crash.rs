//! `cargo xtask bench crash`: what the clients of a Service, an Ingress and a pool address see when a host crashes.

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::dev::{Dev, http, wait};

const MANIFEST: &str = include_str!("crash.yaml");
const POOL: &str = "{apiVersion: v1, kind: Service, metadata: {name: NAME}, spec: {
    type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}";
const HOSTS: usize = 3;
/// 100 requests per second from each client.
const PERIOD: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const WARM_UP: Duration = Duration::from_secs(2);
/// A pod is evicted 7 s after its node's crash.
const RESET_TIMEOUT: Duration = Duration::from_secs(20);
const SERVICE_MAX: Duration = Duration::from_millis(1_500);
const POOL_GAP_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Succeeded,
    NotConnected,
    /// The handshake was complete, so a pod or a proxy had received the request.
    NoResponse,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    begun: Instant,
    took: Duration,
    outcome: Outcome,
}

/// One client's requests around one crash, or around all.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Seen {
    requests: usize,
    not_connected: usize,
    no_response: usize,
    slowest: Duration,
    /// The longest time without a successful response.
    gap: Duration,
}

impl Seen {
    fn of(requests: &[Request]) -> Seen {
        let with = |outcome: Outcome| requests.iter().filter(move |request| request.outcome == outcome);
        let mut moments = Vec::from_iter(with(Outcome::Succeeded).map(|request| request.begun + request.took));
        moments.extend(requests.first().into_iter().chain(requests.last()).map(|request| request.begun));
        moments.sort();
        Seen {
            requests: requests.len(),
            not_connected: with(Outcome::NotConnected).count(),
            no_response: with(Outcome::NoResponse).count(),
            slowest: with(Outcome::Succeeded).map(|request| request.took).max().unwrap_or_default(),
            gap: moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default(),
        }
    }

    fn and(self, other: Seen) -> Seen {
        Seen {
            requests: self.requests + other.requests,
            not_connected: self.not_connected + other.not_connected,
            no_response: self.no_response + other.no_response,
            slowest: self.slowest.max(other.slowest),
            gap: self.gap.max(other.gap),
        }
    }
}

#[derive(Debug)]
struct Crash {
    service: Seen,
    ingress: Seen,
    pool: Seen,
    /// From the crash until the open connection was reset, if that happened with the eviction.
    reset: Option<Duration>,
}

/// (client, result, whether the target is met).
fn table(crashes: &[Crash]) -> [(&'static str, String, bool); 4] {
    let all = |client: fn(&Crash) -> Seen| crashes.iter().map(client).fold(Seen::default(), Seen::and);
    let (service, ingress) = (all(|crash| crash.service), all(|crash| crash.ingress));
    let mut gaps = Vec::from_iter(crashes.iter().map(|crash| crash.pool.gap));
    gaps.sort();
    let (median_gap, gap) = (gaps.get(gaps.len() / 2).copied().unwrap_or_default(), all(|crash| crash.pool).gap);
    let resets = Vec::from_iter(crashes.iter().filter_map(|crash| crash.reset));
    let latest_reset = resets.iter().max().copied().unwrap_or_default();
    let ingress_failed = ingress.not_connected + ingress.no_response;
    [
        (
            "A Service, from a pod",
            format!(
                "{} of {} failed, and {} that the dead pod had received; the slowest took {:.2?}",
                service.not_connected, service.requests, service.no_response, service.slowest
            ),
            service.not_connected == 0 && service.slowest <= SERVICE_MAX,
        ),
        (
            "The Ingress on another worker",
            format!("{ingress_failed} of {} failed; the slowest took {:.2?}", ingress.requests, ingress.slowest),
            ingress_failed == 0,
        ),
        (
            "A pool address of the host",
            format!("silent for {} ms at the median, and {} ms at most", median_gap.as_millis(), gap.as_millis()),
            gap <= POOL_GAP_MAX,
        ),
        (
            "An open connection",
            format!("{} of {} reset at the eviction, after {latest_reset:.1?} at most", resets.len(), crashes.len()),
            resets.len() == crashes.len(),
        ),
    ]
}

fn request(to: SocketAddr) -> Request {
    let begun = Instant::now();
    let respond = |stream: TcpStream| {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        http(stream, ("GET", "web.example", "/"), "")
    };
    let outcome = match TcpStream::connect_timeout(&to, REQUEST_TIMEOUT).map(respond) {
        Ok(Ok(_)) => Outcome::Succeeded,
        Ok(Err(_)) => Outcome::NoResponse,
        Err(_) => Outcome::NotConnected,
    };
    Request { begun, took: begun.elapsed(), outcome }
}

/// An open loop: each request has its own thread, which is in the caller's network namespace.
fn load(to: SocketAddr, stop: &AtomicBool) -> Seen {
    let (mut next, mut threads) = (Instant::now(), Vec::new());
    while !stop.load(Ordering::Relaxed) {
        threads.push(std::thread::spawn(move || request(to)));
        next += PERIOD;
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    Seen::of(&Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a request does not panic"))))
}

/// Runs `work` in the network namespace of a pod.
fn in_pod<T: Send>(pod: &Value, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let group = format!("/pod{}/", text(&pod["metadata"]["uid"]));
    let process = host_os::processes::all()?.into_iter().find(|process| process.read("cgroup").contains(&group));
    let namespace = File::open(process.context("the client pod has no process")?.path("ns/net"))?;
    let entered = || setns(namespace, CloneFlags::CLONE_NEWNET).map_err(Into::into).and_then(|()| work());
    std::thread::scope(|scope| scope.spawn(entered).join().expect("the client does not panic"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn address(ip: &Value, port: u16) -> Result<SocketAddr> {
    Ok(SocketAddr::new(text(ip).parse().with_context(|| format!("{ip} is not an address"))?, port))
}

/// Creates LoadBalancer Services until `worker` announces one, and returns its name and address.
fn pool_address(dev: &Dev, worker: &str) -> Result<(String, SocketAddr)> {
    for name in (0..40).map(|i| format!("pool-{i}")) {
        dev.apply(&POOL.replace("NAME", &name))?;
        let (announcer, at) = wait("a pool address", || {
            let service = dev.json(&["get", "service", &name])?;
            let at = address(&service["status"]["loadBalancer"]["ingress"][0]["ip"], 80)?;
            Ok(service["metadata"]["annotations"]["balsa.dev/announced-by"].as_str().map(|by| (by.to_string(), at)))
        })?;
        if announcer == worker {
            return Ok((name, at));
        }
        dev.run(&["delete", "service", &name])?;
    }
    bail!("{worker} announces none of 40 Services")
}

/// A connection through the Service to one pod, which greets with its name.
fn open_connection(to: SocketAddr, pod: &str) -> Result<TcpStream> {
    wait("a connection to the pod", || {
        let (stream, mut name) = (TcpStream::connect_timeout(&to, REQUEST_TIMEOUT)?, String::new());
        stream.set_read_timeout(Some(RESET_TIMEOUT))?;
        BufReader::new(&stream).read_line(&mut name)?;
        Ok((name.trim() == pod).then_some(stream))
    })
}

/// Crashes the host with this number, and boots it again.
fn crash(dev: &Dev, host: usize) -> Result<Crash> {
    let (worker, other) = (format!("worker-{host}"), format!("worker-{}", host % HOSTS + 1));
    let on = |node: &str, label: &str| {
        let mut pods =
            dev.wait_for_pods(label, HOSTS, |pod| pod["metadata"]["deletionTimestamp"].is_null())?.into_iter();
        pods.find(|pod| pod["spec"]["nodeName"] == node).with_context(|| format!("{node} has no pod with {label}"))
    };
    let (victim, client) = (on(&worker, "app=web")?, on(&other, "app=client")?);
    let victim = text(&victim["metadata"]["name"]);
    let cluster_ip = dev.json(&["get", "service", "web"])?["spec"]["clusterIP"].take();
    let (service, proxy) = (address(&cluster_ip, 80)?, address(&client["status"]["hostIP"], 80)?);
    let (pool_name, pool) = pool_address(dev, &worker)?;
    for to in [proxy, pool] {
        wait(&format!("a response from {to}"), || Ok((request(to).outcome == Outcome::Succeeded).then_some(())))?;
    }
    let mut connection = in_pod(&client, || open_connection(address(&cluster_ip, 8091)?, victim))?;
    let stop = AtomicBool::new(false);
    let mut inject = || {
        std::thread::sleep(WARM_UP);
        let crashed = Instant::now();
        dev.run(&["dev", "crash", &worker])?;
        let is_reset = connection.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::ConnectionReset);
        let took = crashed.elapsed();
        let is_evicted = dev.json(&["get", "pod", victim])?["metadata"]["deletionTimestamp"].is_string();
        anyhow::Ok((is_reset && is_evicted).then_some(took))
    };
    let result = std::thread::scope(|scope| {
        let service = scope.spawn(|| in_pod(&client, || Ok(load(service, &stop))));
        let [ingress, pool] = [proxy, pool].map(|to| (to, &stop)).map(|(to, stop)| scope.spawn(move || load(to, stop)));
        let reset = inject();
        stop.store(true, Ordering::Relaxed);
        let [ingress, pool] = [ingress, pool].map(|thread| thread.join().expect("the load does not panic"));
        anyhow::Ok(Crash { service: service.join().expect("the load does not panic")?, ingress, pool, reset: reset? })
    })?;
    dev.run(&["delete", "service", &pool_name])?;
    dev.run(&["dev", "up"])?;
    Ok(result)
}

fn measure(dev: &Dev, count: usize) -> Result<Vec<Crash>> {
    if dev.topology()?["runtime"] != "containerd" {
        bail!("bench crash needs root and containerd");
    }
    dev.run(&["dev", "image", "registry.local/busybox:1", "/bin/busybox"])?;
    dev.apply(MANIFEST)?;
    let one = |i: usize| {
        let leader: usize =
            wait("a leader", || Ok(dev.leader()?.strip_prefix("master-").and_then(|n| n.parse().ok())))?;
        let (host, role) = if i.is_multiple_of(2) { (leader, "leader") } else { (leader % HOSTS + 1, "follower") };
        let result = crash(dev, host)?;
        eprintln!("== crash {} of {count}, of the {role}'s host", i + 1);
        table(std::slice::from_ref(&result)).iter().for_each(|(client, seen, _)| eprintln!("{client:<30} {seen}"));
        Ok(result)
    };
    (0..count).map(one).collect()
}

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Number of crashes.
    #[arg(long, default_value = "20")]
    crashes: NonZeroUsize,
    /// Encrypt the traffic between the hosts.
    #[arg(long)]
    encrypt_network: bool,
}

pub(crate) fn bench(balsa: &Path, flags: &Flags) -> Result<()> {
    let count = flags.crashes.get();
    let network: &[&str] = if flags.encrypt_network { &["--encrypt-network"] } else { &[] };
    let crashes =
        Dev::temporary_with(balsa, "crash", &[&["--shared-hosts"], network].concat(), |dev| measure(dev, count))?;
    println!("\n{count} crashes of one of {HOSTS} hosts with both roles, every other one of the leader's host");
    let rows = table(&crashes);
    for (client, seen, is_met) in &rows {
        println!("{client:<30} {:<7} {seen}", if *is_met { "met" } else { "MISSED" });
    }
    match Vec::from_iter(rows.iter().filter(|(.., is_met)| !is_met).map(|(client, ..)| *client)) {
        missed if missed.is_empty() => Ok(()),
        missed => bail!("targets missed: {}", missed.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(requests: &[(u64, u64, Outcome)]) -> Seen {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let request =
            |&(at, took, outcome): &(u64, u64, Outcome)| Request { begun: start + ms(at), took: ms(took), outcome };
        Seen::of(&Vec::from_iter(requests.iter().map(request)))
    }

    #[test]
    fn an_address_that_never_responds_again_is_silent_until_the_end() {
        let seen =
            seen(&[(0, 1, Outcome::Succeeded), (10, 5_000, Outcome::NoResponse), (3_001, 5, Outcome::NotConnected)]);
        assert_eq!(
            (seen.gap.as_millis(), seen.slowest.as_millis(), seen.no_response, seen.not_connected),
            (3_000, 1, 1, 1)
        );
    }

    #[test]
    fn each_row_has_its_own_target() {
        let met = |requests: &[(u64, u64, Outcome)], reset: Option<Duration>| {
            let all = seen(requests);
            table(&[Crash { service: all, ingress: all, pool: all, reset }]).map(|(.., is_met)| is_met)
        };
        assert_eq!(met(&[(0, 1_000, Outcome::Succeeded)], Some(PERIOD)), [true; 4]);
        assert_eq!(met(&[(0, 1_501, Outcome::Succeeded)], None), [false, true, false, false]);
        assert_eq!(met(&[(0, 1, Outcome::NoResponse)], Some(PERIOD)), [true, false, true, true]);
        assert_eq!(met(&[(0, 1, Outcome::NotConnected)], Some(PERIOD)), [false, false, true, true]);
    }
}
