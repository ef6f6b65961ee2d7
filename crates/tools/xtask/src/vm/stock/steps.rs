//! What a newcomer does on a stock host, and what happens to that host later. Each step returns what it saw.

use super::{DOCKER_PORT, Host, block, wait};
use crate::older_versions::PREVIOUS;
use anyhow::{Result, ensure};

pub(in crate::vm) type Step = (&'static str, fn(&Host) -> Result<String>);

pub(super) const FIRST_RUN: &[Step] = &[
    ("the provider's setup", provider),
    ("the README", readme),
    ("the doctor's advice", doctor),
    ("a restricted pod", restricted_pod),
    ("a restart of networkd", |host| network_change(host, "systemctl restart systemd-networkd")),
    ("ufw reload", |host| network_change(host, "ufw reload")),
    ("a new DHCP lease", |host| network_change(host, NEW_LEASE)),
    ("a reboot", reboot),
    ("uninstalling", uninstall),
];

pub(super) const UPGRADES: &[Step] = &[
    ("the provider's setup", provider),
    ("the previous release", previous_release),
    ("an upgrade of Balsa", upgrade_balsa),
    ("an upgrade of containerd", upgrade_containerd),
    ("Docker", docker),
    ("uninstalling", uninstall),
];

const UNINSTALLING: &str = "docs/operations/uninstalling.md";
/// The address is removed with the old lease, and the kernel removes the routes through it.
const NEW_LEASE: &str = "networkctl down eth0; rm -f /run/systemd/netif/leases/*; networkctl up eth0
    /usr/lib/systemd/systemd-networkd-wait-online -4 -i eth0; ls /run/systemd/netif/leases/*; networkctl reconfigure eth0";
const ROUTES: &str = "ip route show proto 98";

fn provider(host: &Host) -> Result<String> {
    host.run("systemctl is-system-running --wait || true; ufw allow 22/tcp; ufw allow 80,443/tcp; ufw --force enable")?;
    host.run("for unit in apparmor systemd-networkd systemd-resolved containerd; do systemctl is-active $unit; done")?;
    host.run("grep '^crun ' /sys/kernel/security/apparmor/profiles; ip route show default | grep .; apt-get update")?;
    host.run("containerd --version | cut -d ' ' -f 3").map(|version| format!("containerd {version}"))
}

fn readme(host: &Host) -> Result<String> {
    let printed = host.run(&(block("README.md", "apt-get install")? + &block("README.md", "balsa init")?))?;
    ensure!(printed.ends_with("\nhttp://shop.example.com"), "the commands printed:\n{printed}");
    for text in ["The firewall of this host drops", "warning: node stock: The host's firewall drops"] {
        ensure!(printed.contains(text), "the commands did not print {text:?}:\n{printed}");
    }
    ensure!(host.visit().is_err(), "the site resolved a name through a closed firewall");
    Ok("the site is deployed, and init and deploy name the closed DNS port".into())
}

fn follow_the_doctor(host: &Host) -> Result<String> {
    let report = host.run("balsa doctor")?;
    let advice = Vec::from_iter(report.lines().filter_map(|line| line.trim().strip_prefix("Run: "))).join("; ");
    ensure!(
        advice.split("; ").all(|command| command.starts_with("ufw prepend allow in on balsa0 ")),
        "the report is:\n{report}"
    );
    host.run(&advice)?;
    Ok(advice)
}

fn doctor(host: &Host) -> Result<String> {
    let advice = follow_the_doctor(host)?;
    host.visit()?;
    let report = host.run("balsa doctor")?;
    ensure!(!report.contains("Run: "), "the advice did not help:\n{report}");
    wait("the Node to stop reporting the firewall", || {
        Ok((!host.run("balsa get node stock -o json")?.contains("FirewallBlocksDNS")).then_some(()))
    })?;
    let outside = host.run("balsa exec -n shop deployment/web -- /busybox nslookup -type=a outside.example.")?;
    ensure!(outside.contains("192.0.2.77"), "a name of systemd-resolved is not resolved:\n{outside}");
    host.run("ufw app info Balsa-Members; ufw app info Balsa-Pods")?;
    Ok(advice)
}

/// Starts a new pod of the `restricted` standard, whose shell signals its child.
fn restricted_pod(host: &Host) -> Result<String> {
    host.kubectl("label namespace shop pod-security.kubernetes.io/enforce=restricted")?;
    host.run("balsa apply -f /root/restricted.yaml")?;
    host.kubectl("label namespace shop pod-security.kubernetes.io/enforce-")?;
    let log = wait("the pod's log", || {
        Ok(Some(host.run("balsa logs -n shop restricted")?).filter(|log| log.ends_with("end")))
    })?;
    ensure!(log == "cri-containerd.apparmor.d (enforce)\nsignalled\nend", "the pod printed:\n{log}");
    host.run("grep 'default_runtime_name = \"crun\"' /run/balsa/*/config.toml; balsa delete -n shop pod restricted")?;
    Ok("it signalled its child, under crun and AppArmor".into())
}

fn network_change(host: &Host, script: &str) -> Result<String> {
    let routes = host.run(ROUTES)?;
    host.run(script)?;
    host.wait_for_site()?;
    ensure!(!routes.is_empty() && host.run(ROUTES)? == routes, "the worker's routes were {routes:?}, and have changed");
    Ok("the site serves".into())
}

fn reboot(host: &Host) -> Result<String> {
    host.run_and_reboot("reboot")?;
    host.wait_for_site()?;
    let units =
        host.run("systemctl is-system-running --wait; systemctl show -p NRestarts balsa-master balsa-worker")?;
    ensure!(units.matches("NRestarts=0").count() == 2, "a member was restarted:\n{units}");
    Ok("the site serves, and no unit has failed".into())
}

fn previous_release(host: &Host) -> Result<String> {
    host.run("apt-get install -y /srv/older/balsa_*.deb; balsa init --worker; systemctl enable --now balsa-master balsa-worker")?;
    host.run("balsa deploy --host shop.example.com")?;
    follow_the_doctor(host)?;
    host.wait_for_site()?;
    host.run("balsa version")
}

/// Runs an upgrade, after which the site's processes must be the same, and a new pod must start.
fn upgrade(host: &Host, script: &str, is_done: impl Fn(&Host) -> Result<bool>) -> Result<()> {
    let servers = || host.run("pgrep -f '^/busybox httpd -f -p 8080' -P $(pgrep -d , -f '^/busybox sh -c trap')");
    let before = servers()?;
    host.run(script)?;
    wait("the new version", || Ok(is_done(host)?.then_some(())))?;
    host.wait_for_site()?;
    restricted_pod(host)?;
    ensure!(servers()? == before, "the site's containers were restarted");
    Ok(())
}

fn upgrade_balsa(host: &Host) -> Result<String> {
    upgrade(host, "apt-get install -y ./balsa_*.deb", |host| {
        Ok(!host.run("balsa status")?.contains(&format!("feature level {}", PREVIOUS.level)))
    })?;
    let report = host.run("balsa doctor")?;
    ensure!(!report.contains("Run: "), "the previous release's firewall rules do not suffice:\n{report}");
    host.run("balsa version")
}

fn upgrade_containerd(host: &Host) -> Result<String> {
    let has_new_version = |host: &Host| Ok(host.run("balsa get node stock -o json")?.contains("containerd://2."));
    upgrade(host, "apt-get install -y /srv/newer/containerd_*.deb", has_new_version)?;
    host.run("echo 'Hello again' >api/www/new.html; balsa deploy")?;
    host.visit()?;
    Ok("the site kept its containers, and a new version was deployed".into())
}

fn docker(host: &Host) -> Result<String> {
    host.run(&format!(
        "apt-get install -y docker.io docker-cli; systemctl start docker
         tar -c -C api busybox www | docker import - site
         docker run -d --name site -p {DOCKER_PORT}:8080 site /busybox httpd -f -p 8080 -h /www"
    ))?;
    wait("Docker's container", || host.request(host.ports[1]).map(Some))?;
    host.run("docker run --rm --link site site /busybox wget -q -O - http://site:8080/ | grep Hello")?;
    host.wait_for_site()?;
    restricted_pod(host)?;
    Ok("its containers and the site both serve".into())
}

fn uninstall(host: &Host) -> Result<String> {
    host.run_and_reboot(&block(UNINSTALLING, "apt-get purge")?)?;
    for text in ["/var/lib/balsa-worker", "/var/log/pods", "ufw delete", "buildah rmi"] {
        host.run(&block(UNINSTALLING, text)?)?;
    }
    // /root has the package and the libraries of a binary that links RocksDB dynamically.
    let traces = host.run(
        "{ find / /run /sys/fs/cgroup -xdev '(' -path /root -o -path /srv ')' -prune -o -print; ip link; ip rule; \
         nft list ruleset 2>&1; ufw status; cat /proc/mounts /proc/[0-9]*/comm; buildah images; } | grep -i -e balsa -e kubelet || true",
    )?;
    ensure!(traces.is_empty(), "these remain:\n{traces}");
    Ok("no file, process, mount, cgroup, interface, rule or image remains".into())
}
