//! Runs docs/guides/deploy.md block by block. The switch has the CA, which is pebble, and the visitor of the site.

use super::hosts::Host;
use super::{blocks, on_hosts, runs_on};
use crate::dev::{output, wait};
use crate::{binary, package, root};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Instant;

const HOSTS: [(&str, &str); 3] = [("host-1", "10.0.0.1"), ("host-2", "10.0.0.2"), ("host-3", "10.0.0.3")];
const PUBLIC_CA: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Every name resolves to the first host.
const START_CA: &str = r#"
    ip link add link0 address 02:00:00:00:00:01 type bridge; ip address add 10.0.0.254/24 dev link0; ip link set link0 up
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -keyout key -out cert \
        -addext subjectAltName=IP:10.0.0.254 -addext basicConstraints=CA:FALSE
    echo '{"pebble": {"listenAddress": "10.0.0.254:14000", "managementListenAddress": "10.0.0.254:15000",
        "certificate": "cert", "privateKey": "key", "httpPort": 80, "tlsPort": 443}}' >config
    pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6= -defaultIPv4=10.0.0.1 -dns01=127.0.0.1:8053 &>dns.log &
    PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config=config -dnsserver=127.0.0.1:8053 &>pebble.log &
    curl -fsS --retry 20 --retry-delay 1 --retry-all-errors --cacert cert https://10.0.0.254:15000/roots/0 >root
"#;
/// The guide's database, from this host's Redis.
const LOAD_DATABASE: &str = "balsa dev image redis:7 /usr/bin/redis-server --out redis.tar
    ctr -a /run/balsa/*/containerd.sock -n k8s.io images import redis.tar";

/// Follows the redirect from HTTP, and verifies the certificate.
fn visit(switch: &Host, address: &str) -> Result<()> {
    let flags = format!("-fsSL -m 5 --cacert root --connect-to ::{address}: -w ' %{{url_effective}}'");
    let page = switch.run(&format!("curl {flags} http://shop.example.com"))?;
    ensure!(page == "web https://shop.example.com/", "the page is {page:?}");
    Ok(())
}

fn follow(blocks: &[String], hosts: &[Host], token: &str) -> Result<String> {
    let mut printed = String::new();
    for block in blocks {
        let on = block.lines().next().and_then(|line| line.strip_prefix("# On ")).context("a block names no host")?;
        for host in hosts.iter().filter(|host| runs_on(on, host)) {
            let mut shell = host.shell("timeout 240 bash -eo pipefail -c \"$BLOCK\"");
            shell
                .envs([("BLOCK", block.as_str()), ("MASTER_TOKEN", token)])
                .envs(testkit::builder_environment(&host.dir)?);
            if block.contains("balsa deploy") {
                host.run(LOAD_DATABASE)?;
            } else {
                shell.env("KUBECONFIG", "/var/lib/balsa/admin.kubeconfig");
            }
            printed += &output(&mut shell, "").with_context(|| format!("on {}", host.name))?;
        }
    }
    Ok(printed)
}

fn check(dir: &Path, hosts: &mut Vec<Host>, switch: &Host) -> Result<()> {
    let local_ca = format!("https://10.0.0.254:14000/dir --from-file=acmeCA={}/home/cert", switch.dir.display());
    let guide = std::fs::read_to_string(root().join("docs/guides/deploy.md"))?.replace(PUBLIC_CA, &local_ca);
    let (one_host, three_hosts) = guide.split_once("## Three hosts").context("the guide has other sections")?;
    let [deb, _] = package::build(&binary(), dir)?;
    switch.run(START_CA)?;
    for (name, address) in HOSTS {
        let host = hosts.push_mut(Host::boot(dir, name)?);
        host.connect(switch, address)?;
        host.run(&format!("cp {} .", deb.display()))?;
    }
    let project = hosts[0].dir.join("home/shop");
    ["web", "api"].iter().try_for_each(|service| testkit::write_site(&project.join(service), service))?;
    let compose =
        guide.split("```").find_map(|part| part.strip_prefix("yaml")).context("the guide has no Compose file")?;
    std::fs::write(project.join("compose.yaml"), compose)?;

    let printed = follow(&blocks(one_host), hosts, "")?;
    let outputs = one_host.split("```").filter_map(|part| part.strip_prefix("text\n"));
    for shown in outputs.flat_map(|output| output.split("...\n")) {
        ensure!(printed.contains(shown), "the guide shows {shown:?}, but its first blocks printed:\n{printed}");
    }
    let token =
        printed.split_whitespace().find(|word| word.starts_with("balsa.master.")).context("no token was printed")?;
    let again = follow(&["# On host-1\nbalsa deploy shop".into()], hosts, "")?;
    ensure!(again == "No changes.\nhttps://shop.example.com\n", "the second run printed:\n{again}");
    std::thread::scope(|scope| {
        let growth = scope.spawn(|| follow(&blocks(three_hosts), hosts, token));
        while !growth.is_finished() {
            visit(switch, "10.0.0.1").context("while the cluster grew")?;
        }
        growth.join().expect("following the guide does not panic")
    })?;
    wait("a cluster that tolerates a failure", || {
        let status = hosts[0].run("balsa status")?;
        Ok((status.contains("1 more master may fail") && status.contains("enough copies")).then_some(()))
    })?;
    wait("the shared address", || visit(switch, "10.0.0.200").map(Some))?;

    hosts[0].disconnect(switch)?;
    let killed = Instant::now();
    drop(hosts.remove(0));
    wait("the site on another host", || visit(switch, "10.0.0.200").map(Some))?;
    eprintln!("the site returned {:.1?} after the first host was killed", killed.elapsed());
    let through_web = "balsa exec -n shop deployment/web -- /busybox wget -qO- http://api:8080";
    wait("the API on another host", || Ok((hosts[0].run(through_web)? == "api").then_some(())))
}

#[test]
fn a_project_gets_https_and_survives_its_first_host() {
    on_hosts("a_project_gets_https_and_survives_its_first_host", check);
}
