//! `cargo xtask bench images`: the built-in registry compared with Debian's docker-registry, and the time of `balsa deploy`.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use testkit::dev::{Dev, http, output, wait};

const ROUNDS: usize = 7;
const LAYER_MIB: u64 = 256;
const DEPLOY_MAX_S: f64 = 3.0;
const HOST: &str = "bench.test";
const CURL: &str =
    "curl -fsS --http1.1 --noproxy '*' --cacert balsa-ca.crt --cert balsa-client.cert --key balsa-client.key";

struct Peer(Child);

impl Drop for Peer {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[derive(Debug, Default)]
struct Rates {
    pushes: Vec<f64>,
    pulls: Vec<f64>,
}

fn shell(dir: &Path, script: &str) -> Result<String> {
    output(Command::new("sh").args(["-ec", script]).current_dir(dir), "")
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// With the master's certificate, on loopback and on the same disk. Returns its URL.
fn start_peer(dir: &Path) -> Result<(Peer, String)> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let tls = json!({"certificate": "nodes/master-1/data/master.crt", "key": "nodes/master-1/data/master.key"});
    let storage = json!({"filesystem": {"rootdirectory": dir.join("peer")}, "cache": {"blobdescriptor": "inmemory"}});
    std::fs::write(
        dir.join("peer.yaml"),
        json!({"version": "0.1", "storage": storage, "http": {"addr": address, "tls": tls}}).to_string(),
    )?;
    let mut serve = Command::new("docker-registry");
    serve.args(["serve", "peer.yaml"]).env("OTEL_TRACES_EXPORTER", "none").current_dir(dir);
    let peer = Peer(serve.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    wait("docker-registry", || Ok(TcpStream::connect(address).ok()))?;
    Ok((peer, format!("https://{address}")))
}

/// Pushes the file `layer` with a manifest, and pulls it.
fn measure(dir: &Path, server: &str, digest: &str, rates: &mut Rates) -> Result<()> {
    let (repository, media_type) = (format!("{server}/v2/default/bench"), "application/vnd.oci.image.manifest.v1+json");
    let blob = json!({"mediaType": "application/octet-stream", "digest": digest, "size": LAYER_MIB << 20});
    let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": blob, "layers": [blob]});
    shell(dir, "sync")?;
    let started = Instant::now();
    let location = shell(dir, &format!("{CURL} -X POST -w '%header{{location}}' {repository}/blobs/uploads/"))?;
    let upload =
        format!("{server}{}{}", location.trim_start_matches(server), if location.contains('?') { '&' } else { '?' });
    shell(dir, &format!("{CURL} -T layer '{upload}digest={digest}'"))?;
    shell(dir, &format!("{CURL} -X PUT -H 'Content-Type: {media_type}' -d '{manifest}' {repository}/manifests/1"))?;
    rates.pushes.push(LAYER_MIB as f64 / started.elapsed().as_secs_f64());
    let started = Instant::now();
    let size = shell(dir, &format!("{CURL} -o /dev/null -w '%{{size_download}}' {repository}/blobs/{digest}"))?;
    rates.pulls.push(LAYER_MIB as f64 / started.elapsed().as_secs_f64());
    ensure!(size.parse() == Ok(LAYER_MIB << 20), "{server} sent {size} bytes");
    Ok(())
}

/// Of Balsa and of the peer, in turn.
fn transfer_rates(dev: &Dev) -> Result<[Rates; 2]> {
    dev.run(&["image", "login", "--cert-dir", &dev.dir.to_string_lossy()])?;
    let own = format!("https://{}", dev.json(&["status"])?["members"][0]["apiAddress"].as_str().context("no master")?);
    let ((_peer, other), mut rates) = (start_peer(&dev.dir)?, <[Rates; 2]>::default());
    for _ in 0..ROUNDS {
        let sum = shell(&dev.dir, &format!("head -c {LAYER_MIB}M /dev/urandom | tee layer | sha256sum"))?;
        for (server, rates) in [&own, &other].into_iter().zip(&mut rates) {
            measure(&dev.dir, server, &format!("sha256:{sum:.64}"), rates)?;
        }
    }
    eprintln!("rounds: {rates:.0?}");
    Ok(rates)
}

/// Returns how long the build took, which ends when buildah has tagged the image.
fn deploy(dev: &Dev, page: &str) -> Result<Duration> {
    let site = dev.dir.join("site");
    testkit::write_site(&site, page)?;
    let mut command = dev.command(&["deploy", &site.to_string_lossy(), "-n", "default", "--host", HOST]);
    let mut child =
        command.envs(testkit::builder_environment(&dev.dir)?).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let lines = BufReader::new(child.stderr.take().context("standard error is piped")?).lines();
    let lines = Vec::from_iter(lines.map_while(Result::ok).map(|line| (Instant::now(), line)));
    ensure!(child.wait()?.success(), "balsa deploy failed: {lines:#?}");
    let time_of = |start: &str| lines.iter().find(|(_, line)| line.starts_with(start)).map(|(at, _)| *at);
    let (first, last) =
        time_of("Building ").zip(time_of("Successfully tagged")).context("the build's output has changed")?;
    Ok(last - first)
}

/// Seconds from a changed file until the new page is first served, without the build. Every request must succeed.
fn deploy_times(dev: &Dev) -> Result<Vec<f64>> {
    deploy(dev, "first")?;
    let ingress = dev.json(&["get", "ingress", HOST])?;
    let address =
        ingress["status"]["loadBalancer"]["ingress"][0]["ip"].as_str().context("the Ingress has no address")?;
    let (mut times, mut n_requests) = (Vec::new(), 0);
    for page in (0..ROUNDS).map(|round| round.to_string()) {
        let (started, mut served_after, mut is_last_new) = (Instant::now(), None, false);
        let build = std::thread::scope(|scope| {
            // The old pod stops meanwhile.
            let deploying = scope.spawn(|| deploy(dev, &page).inspect(|_| std::thread::sleep(Duration::from_secs(3))));
            while !deploying.is_finished() {
                let is_new = http(TcpStream::connect((address, 80))?, ("GET", HOST, "/"), "")? == page;
                if is_new && served_after.is_none() {
                    served_after = Some(started.elapsed());
                }
                is_last_new = is_new;
                n_requests += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
            deploying.join().expect("deploying does not panic")
        })?;
        ensure!(is_last_new, "the old page is still served");
        times.push((served_after.context("the new page was not served")? - build).as_secs_f64());
    }
    eprintln!("rounds: {times:.2?}, with {n_requests} requests, of which none failed");
    Ok(times)
}

pub(crate) fn bench(balsa: &Path) -> Result<()> {
    let flags = ["--masters", "1", "--workers", "1"];
    let (mut times, [own, peer]) =
        Dev::temporary_with(balsa, "images", &flags, |dev| Ok((deploy_times(dev)?, transfer_rates(dev)?)))?;
    let mut is_met = median(&mut times) <= DEPLOY_MAX_S;
    println!(
        "a changed file is first served after {:.2} s without the build  target: at most {DEPLOY_MAX_S} s",
        median(&mut times)
    );
    println!("{:<12} {:>6} {:>16} {:>6}  target: at least 1", "", "Balsa", "docker-registry", "ratio");
    for (what, rates) in [("push, MiB/s", [own.pushes, peer.pushes]), ("pull, MiB/s", [own.pulls, peer.pulls])] {
        let [own, peer] = rates.map(|mut rates| median(&mut rates));
        println!("{what:<12} {own:>6.0} {peer:>16.0} {:>6.2}", own / peer);
        is_met &= own >= peer;
    }
    ensure!(is_met, "a target was missed");
    Ok(())
}
