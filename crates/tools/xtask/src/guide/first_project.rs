//! Runs docs/guides/deploy.md and environments.md block by block. The switch has the CA, which is pebble, and the visitor of the site.

use super::hosts::Host;
use super::{blocks, on_hosts, runs_on, total_loss};
use crate::{binary, package, root, setup};
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::time::Instant;
use testkit::dev::{output, wait};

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
/// Gives a host the guide's images, the CA's root and the site's address.
const PREPARE: &str = r#"
    buildah pull -q "docker-archive:$IMAGES/python.tar"
    ctr -a /run/balsa/*/containerd.sock -n k8s.io images import "$IMAGES/postgres.tar"
    echo "cacert = $ROOT" >.curlrc
    echo 'connect-to = "::10.0.0.1:"' >>.curlrc
"#;

/// Follows the redirect from HTTP, and verifies the certificate.
fn visit(switch: &Host, address: &str) -> Result<()> {
    let flags = format!("-fsSL -m 5 --cacert root --connect-to ::{address}: -w ' %{{url_effective}}'");
    let page = switch.run(&format!("curl {flags} http://shop.example.com/health"))?;
    ensure!(page == "ok https://shop.example.com/health", "the page is {page:?}");
    Ok(())
}

/// Saves each block that starts with a comment with its file's name.
fn write_files(guide: &str, home: &Path) -> Result<()> {
    std::fs::create_dir(home.join("shop"))?;
    for block in guide.split("```").skip(1).step_by(2) {
        let (_, content) = block.split_once('\n').context("a block is empty")?;
        if let Some(name) = content.lines().next().and_then(|line| line.strip_prefix("# shop/")) {
            std::fs::write(home.join("shop").join(name), content)?;
        }
    }
    Ok(())
}

fn follow(blocks: &[String], hosts: &[Host], token: &str) -> Result<String> {
    let mut printed = String::new();
    for block in blocks {
        let on = block.lines().next().and_then(|line| line.strip_prefix("# On ")).context("a block names no host")?;
        for host in hosts.iter().filter(|host| runs_on(on, host)) {
            let mut shell = host.shell("timeout 240 bash -eo pipefail -c \"$BLOCK\" 2>&1");
            shell
                .envs([("BLOCK", block.as_str()), ("MASTER_TOKEN", token)])
                .envs(testkit::builder_environment(&host.dir)?);
            if !block.contains("cd shop") {
                shell.env("KUBECONFIG", "/var/lib/balsa/admin.kubeconfig");
            }
            printed += &output(&mut shell, "").with_context(|| format!("on {}", host.name))?;
        }
    }
    Ok(printed)
}

/// Runs the blocks of some sections, and compares their output with the guide's.
fn follow_and_compare(sections: &str, hosts: &[Host]) -> Result<String> {
    let printed = follow(&blocks(sections), hosts, "")?;
    let shown = sections.split("```").filter_map(|part| part.strip_prefix("text\n")).flat_map(str::lines);
    if let Some(line) = testkit::missing_line(shown, &printed) {
        bail!("the guide shows {line:?}, but its blocks printed:\n{printed}");
    }
    Ok(printed)
}

/// `script` gives the command a terminal.
fn check_terminals(host: &Host) -> Result<()> {
    for command in ["exec", "run"] {
        let line = format!("balsa app {command} -n shop web -- sh -c 'read -r word; tty; echo $word$word; exit 7'");
        let mut shell =
            host.shell("(sleep 4; echo go; sleep 4) | script -qec \"$LINE\" /dev/null || echo \"status $?\"");
        let printed = output(shell.env("LINE", line), "")?;
        ensure!(
            ["/dev/pts/", "gogo", "status 7"].iter().all(|part| printed.contains(part)),
            "{command} printed:\n{printed}"
        );
    }
    Ok(())
}

/// Runs `work` while the switch visits the site.
fn under_visits(switch: &Host, work: impl FnOnce() -> Result<String> + Send) -> Result<String> {
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            visit(switch, "10.0.0.1")?;
        }
        work.join().expect("following the guide does not panic")
    })
}

/// `web` has its uploads by now.
fn check_releases(switch: &Host, hosts: &[Host]) -> Result<()> {
    const RELEASES: &str = "# On host-1
        cd shop; echo '# A change.' >>app.py; balsa deploy
        cp app.py ../app.py; echo 'import missing' >>app.py
        balsa deploy --timeout 20 web || mv ../app.py app.py";
    let printed = under_visits(switch, || follow(&[RELEASES.into()], hosts, "")).context("during two releases")?;
    ensure!(
        printed.contains("No module named 'missing'") && printed.contains("runs again"),
        "they printed:\n{printed}"
    );
    Ok(())
}

fn check(dir: &Path, hosts: &mut Vec<Host>, switch: &Host) -> Result<()> {
    let local_ca = format!("https://10.0.0.254:14000/dir --from-file=acmeCA={}/home/cert", switch.dir.display());
    let guide = std::fs::read_to_string(root().join("docs/guides/deploy.md"))?.replace(PUBLIC_CA, &local_ca);
    let (one_host, three_hosts) = guide.split_once("## Three hosts").context("the guide has other sections")?;
    let (installation, project) = one_host.split_once("## Deploy").context("the guide has other sections")?;
    let deb = package::build_deb(&binary(), dir)?;
    switch.run(START_CA)?;
    for (name, address) in HOSTS {
        let host = hosts.push_mut(Host::boot(dir, name)?);
        host.connect(switch, address)?;
        host.run(&format!("cp {} .", deb.display()))?;
    }
    write_files(project, &hosts[0].dir.join("home"))?;
    let printed = follow_and_compare(installation, hosts)?;
    let mut prepare = hosts[0].shell(PREPARE);
    prepare.env("IMAGES", setup::base_images()?).env("ROOT", switch.dir.join("home/root"));
    output(prepare.envs(testkit::builder_environment(&hosts[0].dir)?), "")?;
    follow_and_compare(project, hosts)?;
    check_terminals(&hosts[0])?;
    let token =
        printed.split_whitespace().find(|word| word.starts_with("balsa.master.")).context("no token was printed")?;
    let again = follow(&["# On host-1\ncd shop; balsa deploy 2>/dev/null".into()], hosts, "")?;
    ensure!(again == "No changes.\nhttps://shop.example.com\n", "the second run printed:\n{again}");
    check_releases(switch, hosts)?;
    let environments = std::fs::read_to_string(root().join("docs/guides/environments.md"))?;
    follow_and_compare(&environments, hosts)?;
    under_visits(switch, || follow(&blocks(three_hosts), hosts, token)).context("while the cluster grew")?;
    wait("a cluster that tolerates a failure", || {
        let status = hosts[0].run("balsa status")?;
        Ok((status.contains("1 more master may fail") && status.contains("enough copies")).then_some(()))
    })?;
    wait("the shared address", || visit(switch, "10.0.0.200").map(Some))?;

    let saved = total_loss::back_up(switch, hosts).context("setting up the bucket")?;
    hosts[0].run("balsa volume move shop/uploads --to host-2")?;
    hosts[0].disconnect(switch)?;
    let killed = Instant::now();
    drop(hosts.remove(0));
    wait("the site on another host", || visit(switch, "10.0.0.200").map(Some))?;
    eprintln!("the site returned {:.1?} after the first host was killed", killed.elapsed());
    total_loss::recover(dir, &deb, switch, hosts, &saved).context("recovering from a total loss")
}

#[test]
fn a_project_gets_https_and_survives_its_hosts() {
    on_hosts("a_project_gets_https_and_survives_its_hosts", check);
}
