//! `cargo xtask demo`: runs a two-tier application, then rolls it, kills the leader and crashes a host under load.

use crate::setup::{self, Purpose};
use crate::{binary, build_binaries, build_test_binaries, root, target_dir};
use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::dev::{Dev, http, wait};

const DIR: &str = ".balsa";
const MANIFEST: &str = "cluster-configs/examples/visits.yaml";
const HOST: &str = "visits.example";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests the application by its Service name, and logs one line for each request.
const CLIENT: &str = "{apiVersion: v1, kind: Pod, metadata: {name: client, labels: {app: client}}, spec: {
    terminationGracePeriodSeconds: 0, containers: [{name: client, image: 'registry.local/busybox:1', command: [sh, -c,
    'while :; do timeout 5 wget -q -O - http://visits 2>/dev/null || echo FAILED; usleep 20000; done']}]}}";

#[derive(Debug, Default)]
struct Requests {
    succeeded: usize,
    failures: Vec<String>,
}

impl Requests {
    fn print(&self, way: &str) {
        println!("Requests {way}: {}", self.succeeded + self.failures.len());
        self.failures.iter().take(5).for_each(|failure| println!("  {failure}"));
    }
}

fn say(text: &str) {
    println!("\n== {text}");
}

fn build(is_release: bool) -> Result<PathBuf> {
    let setup = setup::prepare_local(Purpose::Run)?;
    if is_release {
        build_binaries(&setup, &["balsa"])?;
        return Ok(binary());
    }
    build_test_binaries(&setup, &["balsa"])?;
    Ok(target_dir().join("debug/balsa"))
}

pub(crate) fn run(is_release: bool) -> Result<()> {
    let dev = Dev { dir: DIR.into(), binary: build(is_release)? };
    say("Starting three masters and three workers");
    if !dev.command(&["dev", "up"]).status()?.success() {
        bail!("balsa dev up failed; `balsa dev down` removes what is left");
    }
    let has_containers = dev.topology()?["runtime"] == "containerd";
    let files = if has_containers { setup::application_files() } else { Err(anyhow!("it needs root and containerd")) };
    let n_failed = match files {
        Ok(files) => application(&dev, &files)?.iter().map(|load| load.failures.len()).sum(),
        Err(why) => {
            say(&format!("The full demo cannot run here: {why:#}"));
            plain_pods(&dev, has_containers).map(|()| 0)?
        }
    };
    say("The cluster is left running");
    println!("  export KUBECONFIG={}", root().join(DIR).join("kubeconfig").display());
    println!("  kubectl get pods,services,ingresses     (kubectl 1.30 or newer)");
    println!("  {} dev status", dev.binary.display());
    println!("  {} dev down     (removes everything)", dev.binary.display());
    if n_failed > 0 {
        bail!("{n_failed} requests failed; the members' logs are in {DIR}/nodes/*/log");
    }
    Ok(())
}

/// Shows only scheduling and failover.
fn plain_pods(dev: &Dev, has_containers: bool) -> Result<()> {
    say("Running three pods");
    if has_containers {
        print!("{}", dev.run(&["dev", "image", "registry.local/busybox:1", "/bin/busybox"])?);
    }
    print!("{}", dev.run(&["apply", "-f", "cluster-configs/examples/web.yaml"])?);
    dev.wait_for_pods("app=web", 3, |_| true)?;
    let killed = kill_leader(dev)?;
    print!("{}", dev.run(&["get", "pods", "-o", "wide"])?);
    dev.run(&["dev", "start", &killed]).map(drop)
}

fn kill_leader(dev: &Dev) -> Result<String> {
    let old = dev.leader()?;
    let started = Instant::now();
    dev.run(&["dev", "kill", &old])?;
    let new = wait("a new leader", || Ok(Some(dev.leader()?).filter(|leader| *leader != old)))?;
    println!("Killed the leader, {old}. {new} reported itself as leader {} ms later.", started.elapsed().as_millis());
    Ok(old)
}

fn get(address: SocketAddr) -> Result<String> {
    let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let body = http(stream, ("GET", HOST, "/"), "")?;
    if !body.starts_with("visit ") {
        bail!("unexpected response {body:?}");
    }
    Ok(body)
}

/// Sends requests to the workers' proxies in turn.
fn load(addresses: &[SocketAddr], stop: &AtomicBool) -> Requests {
    let mut requests = Requests::default();
    for address in addresses.iter().cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        match get(*address) {
            Ok(_) => requests.succeeded += 1,
            Err(error) => requests.failures.push(format!("{address}: {error:#}")),
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    requests
}

/// Runs `balsa dev image` in a mount namespace in which `files` complete /usr.
fn make_image(dev: &Dev, files: &Path, arguments: &[&str]) -> Result<String> {
    const WITH_FILES: &str = r#"mount -t overlay files -o "lowerdir=$0:/usr" /usr && exec "$@""#;
    let plain = dev.command(&[&["dev", "image"], arguments].concat());
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "sh", "-c", WITH_FILES]).arg(files).arg(plain.get_program()).args(plain.get_args());
    command.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    testkit::dev::output(command.current_dir(root()), "")
}

/// Deploys the first version, and returns the addresses of the Ingress.
fn deploy(dev: &Dev, files: &Path, manifest: &str) -> Result<Vec<SocketAddr>> {
    say("Making images of nginx, Redis and BusyBox");
    let lua = [
        "/usr/lib/nginx/modules/ndk_http_module.so",
        "/usr/lib/nginx/modules/ngx_http_lua_module.so",
        "/usr/share/lua/5.1",
    ];
    let nginx: Vec<&str> = ["registry.local/nginx:1", "/usr/sbin/nginx"]
        .into_iter()
        .chain(lua.into_iter().flat_map(|path| ["--add", path]))
        .collect();
    for image in [
        &nginx[..],
        &["registry.local/redis:1", "/usr/bin/redis-server"],
        &["registry.local/busybox:1", "/bin/busybox"],
    ] {
        print!("{}", make_image(dev, files, image)?);
    }
    say(&format!("Deploying {MANIFEST}"));
    print!("{}", dev.apply(manifest)?);
    dev.wait_for_pods("app=visits", 3, has_version("v1"))?;
    let addresses = wait("the addresses of the Ingress", || {
        let ingress = dev.json(&["get", "ingress", "visits"])?;
        let entries = ingress["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
        let addresses: Vec<SocketAddr> =
            entries.filter_map(|entry| Some(SocketAddr::new(entry["ip"].as_str()?.parse().ok()?, 80))).collect();
        addresses.iter().try_for_each(|address| get(*address).map(drop))?;
        Ok((!addresses.is_empty()).then_some(addresses))
    })?;
    for kind in ["pods", "services", "ingresses"] {
        print!("\n{}", dev.run(&["get", kind])?);
    }
    Ok(addresses)
}

fn has_version(version: &str) -> impl Fn(&Value) -> bool {
    move |pod| pod["spec"]["containers"][0]["env"][0]["value"] == version
}

/// Returns the requests during the rollout, through the Ingress and by Service name, and those during the crash.
fn application(dev: &Dev, files: &Path) -> Result<[Requests; 3]> {
    let manifest = std::fs::read_to_string(root().join(MANIFEST))?;
    let addresses = deploy(dev, files, &manifest)?;
    dev.apply(CLIENT)?;
    dev.wait_for_pods("app=client", 1, |_| true)?;
    say("Reaching the application");
    print!(
        "From a pod, http://visits: {}",
        dev.run(&["exec", "client", "--", "wget", "-q", "-O", "-", "http://visits"])?
    );
    print!("From this machine, curl -H 'Host: {HOST}' http://{}: {}", addresses[0].ip(), get(addresses[0])?);

    say("Rolling out version v2 and killing the leader, under load");
    let through_ingress = under_load(&addresses, || roll(dev, &manifest.replace("value: v1", "value: v2")))?;
    print!("The rollout is complete: {}", get(addresses[0])?);
    let log = dev.run(&["logs", "client"])?;
    dev.run(&["delete", "pod", "client"])?;
    let by_name = Requests {
        succeeded: log.lines().filter(|line| line.starts_with("visit ")).count(),
        failures: log.lines().filter(|line| !line.starts_with("visit ")).map(String::from).collect(),
    };
    through_ingress.print("through the Ingress");
    by_name.print("by Service name");
    let during_crash = crash(dev)?;
    during_crash.print("through the Ingress");
    let all = [through_ingress, by_name, during_crash];
    println!("\nFailed requests: {}", all.iter().map(|requests| requests.failures.len()).sum::<usize>());
    Ok(all)
}

fn under_load(addresses: &[SocketAddr], work: impl FnOnce() -> Result<()>) -> Result<Requests> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let loading = scope.spawn(|| load(addresses, &stop));
        let result = work();
        stop.store(true, Ordering::Relaxed);
        result.map(|()| loading.join().expect("the load does not panic"))
    })
}

/// Crashes a host with a replica. Redis has no second copy, so its host is spared, and receives the requests.
fn crash(dev: &Dev) -> Result<Requests> {
    let node = |pod: &Value| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string();
    let redis = dev.wait_for_pods("app=redis", 1, |_| true)?.remove(0);
    let proxy = SocketAddr::new(redis["status"]["hostIP"].as_str().unwrap_or_default().parse()?, 80);
    let replicas = dev.wait_for_pods("app=visits", 3, |_| true)?;
    let victim = replicas.iter().map(node).find(|name| *name != node(&redis));
    let victim = victim.context("all replicas run on the host of Redis")?;
    say(&format!("Crashing the host of {victim}, under load"));
    under_load(&[proxy], || {
        std::thread::sleep(Duration::from_secs(1));
        let started = Instant::now();
        dev.run(&["dev", "crash", &victim])?;
        wait("three replicas on the other hosts", || {
            let pods = dev.json(&["get", "pods", "-l", "app=visits"])?;
            let is_serving =
                |pod: &&Value| node(pod) != victim && pod["status"]["containerStatuses"][0]["ready"] == true;
            Ok((pods["items"].as_array().into_iter().flatten().filter(is_serving).count() == 3).then_some(()))
        })?;
        println!("Its replica ran on another host {:.1} s later.", started.elapsed().as_secs_f64());
        dev.run(&["dev", "start", &victim]).map(drop)
    })
}

/// Kills the leader while pods of both versions exist.
fn roll(dev: &Dev, manifest: &str) -> Result<()> {
    dev.apply(manifest)?;
    wait("the first pod of version v2", || {
        let pods = dev.json(&["get", "pods", "-l", "app=visits"])?;
        Ok(pods["items"].as_array().into_iter().flatten().any(has_version("v2")).then_some(()))
    })?;
    let killed = kill_leader(dev)?;
    dev.wait_for_pods("app=visits", 3, has_version("v2"))?;
    dev.run(&["dev", "start", &killed]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_fails_during_a_rollout_a_failover_and_a_crash_exclusive() {
        const NAME: &str = "no_request_fails_during_a_rollout_a_failover_and_a_crash_exclusive";
        if !testkit::wanted(NAME) {
            return;
        }
        let run = |dev: &Dev| {
            (dev.topology()?["runtime"] == "containerd")
                .then(|| application(dev, &setup::application_files()?))
                .transpose()
        };
        let Some(all) = Dev::temporary(&binary(), "demo", run).unwrap() else {
            return testkit::skip(NAME, "needs root and containerd");
        };
        for requests in all {
            assert_eq!(requests.failures, [""; 0]);
            assert!(requests.succeeded >= 20, "{requests:?}");
        }
    }
}
