//! The checks of `balsa doctor`.

use super::{Finding, Level, firewall};
use crate::Config;
use member::config::{MasterConfig, WorkerConfig};
use member::encryption::{KEY_IN_USE, Stored};
use member::files::DataDir;
use std::io::{self, ErrorKind};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn all(config: &Config) -> Vec<Finding> {
    let mut findings = vec![space(config.data_dir()), encryption(config)];
    match config {
        Config::Master(master) => {
            let own = [("apiPort", master.api_port), ("peerPort", master.peer_port)];
            findings.extend(own.map(|one| port(&master.address, one, is_running(config, "lock"))));
            findings.push(sync(master));
            findings.extend(vip(master));
            findings.extend(super::network::of_master(master));
            findings.push(firewall::check(&firewall::of_master(master, &firewall::Peers::of(master))));
            findings.extend(master.join.iter().flat_map(|join| server(&join.server, config)));
        }
        Config::Worker(worker) => {
            let ingress =
                [("ingress.httpPort", worker.ingress.http_port), ("ingress.httpsPort", worker.ingress.https_port)];
            let own = || ingress.into_iter().filter(|(_, port)| *port != 0);
            // The edge process keeps the ports while the worker is stopped.
            let has_edge = DataDir(worker.data_dir.clone()).run_dir().is_ok_and(|dir| netd::edge::is_running(&dir));
            let is_serving = has_edge || is_running(config, "worker.lock");
            findings.extend(own().map(|one| port(&worker.address, one, is_serving)));
            findings.extend(dns_port(netplan::DNS_PORT, is_serving));
            findings.push(runtime(worker));
            findings.extend(built_in_registry(worker));
            findings.extend(disk_pressure(worker));
            findings.extend(super::volumes::check(worker));
            if worker.runtime != "process" {
                findings.push(cgroups());
                findings.push(kernel());
                findings.extend(super::trials::check(worker));
                findings.extend(super::network::of_worker(worker));
                findings.push(firewall::check_forwarding(worker));
                findings.extend(swap(&read("/proc/swaps"), &read("/proc/sys/kernel/osrelease"), worker.pod_swap));
            }
            findings.push(firewall::check(&firewall::of_worker(worker, &firewall::tunnels())));
            findings.extend(worker.masters.iter().flat_map(|master| server(master, config)));
        }
    }
    findings
}

/// The worker configures its own containerd.
fn built_in_registry(worker: &WorkerConfig) -> Option<Finding> {
    use member::image_source::{HOST_DIRECTORY, directory, is_linked};
    worker.runtime_socket.as_ref()?;
    let dir = DataDir(worker.data_dir.clone());
    let setting = format!("config_path = {HOST_DIRECTORY:?} in the registry table of containerd's CRI plugin");
    if is_linked(Path::new(HOST_DIRECTORY), &dir) {
        return Some(Finding::ok(
            "registry",
            format!("the settings for balsa.internal are linked; they need {setting}"),
        ));
    }
    let remedy = format!(
        "Set {setting}, run `mkdir -p {HOST_DIRECTORY} && ln -sfn {}/balsa.internal {HOST_DIRECTORY}/`, and restart \
         containerd and the worker.",
        directory(&dir).ok()?.display()
    );
    Some(Finding::new(
        Level::Warning,
        "registry",
        format!("{HOST_DIRECTORY} has no settings for balsa.internal"),
        remedy,
    ))
}

/// Reads /proc/locks, because taking the lock could make a starting member fail.
fn is_running(config: &Config, lock: &str) -> bool {
    let Ok(file) = std::fs::metadata(config.data_dir().join(lock)) else { return false };
    read("/proc/locks").lines().any(|line| line.contains("FLOCK") && line.contains(&format!(":{} ", file.ino())))
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

pub(super) fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."))
}

pub(super) fn has_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(name).is_file())
}

fn port(address: &str, (field, port): (&str, u16), is_running: bool) -> Finding {
    let failed = |why: String, remedy: String| Finding::new(Level::Error, "ports", why, remedy);
    match TcpListener::bind((address, port)) {
        Ok(_) => Finding::ok("ports", format!("{port} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse && is_running => {
            Finding::ok("ports", format!("{port} is in use, and this member is running"))
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => failed(
            format!("{port} is in use"),
            format!("Stop the program that `ss -ltnp sport = :{port}` shows, or change {field}."),
        ),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            failed(format!("{port} requires root"), format!("Run as root, or change {field}."))
        }
        Err(error) => {
            failed(format!("cannot listen on {address}: {error}"), "Set address to an address of this host.".into())
        }
    }
}

/// The DNS server listens on one address only, so only a program on all addresses is in its way.
fn dns_port(port: u16, is_running: bool) -> Option<Finding> {
    let unused = (std::net::Ipv4Addr::new(127, 0, 53, 53), port);
    let results = [TcpListener::bind(unused).map(drop), std::net::UdpSocket::bind(unused).map(drop)];
    let is_taken =
        results.iter().any(|result| result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse));
    let level = if is_running { Level::Warning } else { Level::Error };
    let remedy = format!("Stop the program that `ss -ltunp sport = :{port}` shows.");
    is_taken.then(|| {
        Finding::new(level, "ports", format!("{port}, the port of the cluster's DNS server, is in use"), remedy)
    })
}

pub(super) fn clock() -> Finding {
    #[expect(unsafe_code, reason = "nix does not wrap adjtimex")]
    // SAFETY: an all-zero timex is valid, and with its modes at 0 the call only fills it.
    let state = unsafe { nix::libc::adjtimex(&mut std::mem::zeroed()) };
    match state {
        -1 | nix::libc::TIME_ERROR => Finding::new(
            Level::Warning,
            "clock",
            "the kernel does not report the clock as synchronized",
            "Run a time service, such as chrony or systemd-timesyncd.",
        ),
        _ => Finding::ok("clock", "synchronized"),
    }
}

/// Whether a master is reachable and, once this member has the CA, how far its clock is from this host's.
fn server(address: &str, config: &Config) -> Vec<Finding> {
    let connect = || {
        let resolved = address.to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
        TcpStream::connect_timeout(&resolved, TIMEOUT)
    };
    if let Err(error) = connect() {
        let remedy = "Start that master, and allow its port in the firewalls between the hosts.";
        return vec![Finding::new(Level::Warning, "masters", format!("cannot connect to {address}: {error}"), remedy)];
    }
    let offset = || {
        let trust = outbound::Trust::bundle(DataDir(config.data_dir().into()).ca().ok()?.as_bytes()).ok()?;
        let call = outbound::Call { trust: Some(trust), ..outbound::Call::within(TIMEOUT) };
        let request = http::Request::get(format!("https://{address}/livez")).body(Default::default()).ok()?;
        let response = cli_support::multi_thread("doctor", 1).ok()?.block_on(call.send(request)).ok()?;
        let parser = jiff::fmt::rfc2822::DateTimeParser::new();
        let theirs = parser.parse_timestamp(response.headers().get("date")?.as_bytes()).ok()?;
        Some(cli_support::now().0 / 1000 - theirs.as_second())
    };
    let reachable = Finding::ok("masters", format!("{address} is reachable"));
    [reachable].into_iter().chain(offset().map(|seconds| skew(address, seconds))).collect()
}

fn skew(address: &str, seconds: i64) -> Finding {
    let (message, remedy) =
        (format!("{seconds} s from the clock of {address}"), "Synchronize both hosts with one time source.");
    match seconds.abs() {
        0..=2 => Finding::ok("clock", message),
        3..=10 => Finding::new(Level::Warning, "clock", message, remedy),
        _ => Finding::new(Level::Error, "clock", message, remedy),
    }
}

fn space(data_dir: &Path) -> Finding {
    let found = nix::sys::statvfs::statvfs(existing(data_dir));
    let mib = found.map_or(0, |found| (found.blocks_available() * found.fragment_size()) >> 20);
    let (message, remedy) = (format!("{mib} MiB free for {}", data_dir.display()), "Free some space, or move dataDir.");
    match mib {
        0..256 => Finding::new(Level::Error, "disk", message, remedy),
        256..2048 => Finding::new(Level::Warning, "disk", message, remedy),
        _ => Finding::ok("disk", message),
    }
}

fn disk_pressure(worker: &WorkerConfig) -> Option<Finding> {
    let found = nix::sys::statvfs::statvfs(existing(&worker.data_dir)).ok()?;
    let bytes = |blocks: u64| (blocks * found.fragment_size()) as i64;
    let threshold = worker.eviction.protection().ok()?.disk.of(bytes(found.blocks()));
    let message = format!(
        "less than {} of the disk is free, so the worker evicts the pods that fill it",
        worker.eviction.disk_available
    );
    (bytes(found.blocks_available()) < threshold)
        .then(|| Finding::new(Level::Warning, "disk", message, "Free some space, or lower eviction.diskAvailable."))
}

/// The sorted times of overwriting and syncing a block, as the Raft log does, for at most three seconds.
fn sync_times(directory: &Path) -> io::Result<Vec<Duration>> {
    let (file, started, mut times) = (tempfile::tempfile_in(directory)?, Instant::now(), Vec::new());
    file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_all())?;
    while times.is_empty() || times.len() < 200 && started.elapsed() < Duration::from_secs(3) {
        let began = Instant::now();
        file.write_all_at(&[2; 4096], 0).and_then(|()| file.sync_data())?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times)
}

fn sync(master: &MasterConfig) -> Finding {
    let directory = existing(&master.data_dir);
    if nix::sys::statfs::statfs(directory).is_ok_and(|found| found.filesystem_type() == nix::sys::statfs::TMPFS_MAGIC) {
        return Finding::new(
            Level::Error,
            "disk",
            "dataDir is in memory and is lost at a reboot",
            "Move dataDir to a disk.",
        );
    }
    match sync_times(directory) {
        Ok(times) => rate_sync(&times, &master.profile),
        Err(error) => {
            let message = format!("cannot write in {}: {error}", directory.display());
            Finding::new(Level::Error, "disk", message, "Run as root, or change dataDir.")
        }
    }
}

/// A few stalls cause at most a warning. An error needs a disk that is slow most of the time.
fn rate_sync(times: &[Duration], profile: &str) -> Finding {
    let percentile = |percent: usize| times.get(times.len() * percent / 100).copied().unwrap_or_default();
    let latency = percentile(99);
    let message = format!("a sync takes up to {:.1} ms (99th percentile)", latency.as_secs_f64() * 1000.0);
    match (latency.as_millis(), profile) {
        (0..50, _) | (50..250, "slow-disk" | "wan") => Finding::ok("disk", message),
        (50..250, _) => Finding::new(
            Level::Warning,
            "disk",
            message,
            "Use a faster disk, or set `profile: slow-disk` on all masters.",
        ),
        _ => Finding::new(
            if percentile(75).as_millis() < 50 { Level::Warning } else { Level::Error },
            "disk",
            message,
            "Move dataDir to a faster disk that other programs do not saturate.",
        ),
    }
}

fn vip(master: &MasterConfig) -> Option<Finding> {
    let vip = master.vip.as_ref()?;
    let is_on_link = |one: &crate::host::Interface| one.name == vip.interface && one.address.contains(&vip.address);
    Some(if !crate::host::interfaces().unwrap_or_default().iter().any(is_on_link) {
        let message = format!("{} is not in a network of interface {}", vip.address, vip.interface);
        Finding::new(Level::Error, "vip", message, "Correct vip.interface; `ip address` lists the interfaces.")
    } else if !has_program("ip") || !has_program("nft") {
        Finding::new(
            Level::Error,
            "vip",
            "ip or nft is missing",
            format!("As root, {}.", host_os::packages::advice(&["iproute2", "nftables"])),
        )
    } else {
        Finding::ok("vip", format!("{} can be held on {}", vip.address, vip.interface))
    })
}

fn encryption(config: &Config) -> Finding {
    let (file, dir) = (config.key_file(), DataDir(config.data_dir().into()));
    let warning = |message: String, remedy: String| Finding::new(Level::Warning, "encryption", message, remedy);
    let keys = match dir.read(KEY_IN_USE).ok().flatten().filter(|id| !id.is_empty()) {
        Some(id) => file.keys_for(&Stored::Encrypted(vec![id])).map(Some),
        None => file.read(),
    };
    let path = file.path.display();
    match keys {
        Err(error) => Finding::new(
            Level::Error,
            "encryption",
            format!("{error:#}"),
            "Restore the key file before the next restart.",
        ),
        Ok(_) if file.enabled == Some(false) => Finding::ok("encryption", "disabled in the configuration"),
        Ok(None) if file.enabled.is_none() && dir.path("identity.json").exists() => warning(
            "the data is not encrypted".into(),
            "Run `balsa encryption enable --config FILE`, and restart.".into(),
        ),
        Ok(None) => Finding::ok("encryption", "a key will be created"),
        Ok(Some(_)) if std::fs::metadata(&file.path).is_ok_and(|found| found.mode() & 0o007 != 0) => {
            warning(format!("every user can access {path}"), format!("Run: chmod 600 {path}"))
        }
        Ok(Some(_)) if file.path.starts_with(&dir.0) => warning(
            "the key is in the data directory, so a copy of the directory includes it".into(),
            format!("Move {path}, and set encryption.keyFile."),
        ),
        Ok(Some(_)) => Finding::ok("encryption", format!("the key is in {path}")),
    }
}

fn runtime(worker: &WorkerConfig) -> Finding {
    let failed = |message: String, remedy: &str| Finding::new(Level::Error, "runtime", message, remedy);
    if worker.runtime == "process" {
        return Finding::new(
            Level::Warning,
            "runtime",
            "the process runtime provides no isolation",
            "Set `runtime: containerd`.",
        );
    }
    if !nix::unistd::geteuid().is_root() {
        return failed("containerd requires root".into(), "Run this command and the worker as root.");
    }
    match (&worker.runtime_socket, runtime::containerd::missing_programs()) {
        (Some(socket), _) => match std::os::unix::net::UnixStream::connect(socket) {
            Ok(_) => Finding::ok("runtime", format!("{} accepts connections", socket.display())),
            Err(error) => {
                failed(format!("{}: {error}", socket.display()), "Start the runtime, or correct runtimeSocket.")
            }
        },
        (None, missing) if missing.is_empty() => crun(worker),
        (None, missing) => failed(
            format!("missing: {}", missing.join(", ")),
            &format!("As root, {}.", runtime::containerd::install_advice(&missing)),
        ),
    }
}

/// Reports the result of the worker's trial.
fn crun(worker: &WorkerConfig) -> Finding {
    let run_dir = DataDir(worker.data_dir.clone()).run_dir();
    let Some(why) = run_dir.ok().and_then(|dir| runtime::containerd::crun_failure(&dir)) else {
        return Finding::ok("runtime", "containerd, runc and the network tools are installed");
    };
    let message = format!("crun cannot start a pod: {why}");
    if worker.oci_runtime.as_deref() == Some("crun") {
        return Finding::new(Level::Error, "runtime", message, "Upgrade crun, or remove ociRuntime.");
    }
    Finding::new(Level::Warning, "runtime", message, "Pods use runc instead. Upgrade crun for faster starts.")
}

/// `swaps` is the text of /proc/swaps, and `release` is the kernel's version.
fn swap(swaps: &str, release: &str, pods_may_swap: bool) -> Option<Finding> {
    swaps.lines().nth(1)?;
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).take(2).collect();
    Some(if version < vec![6, 4] {
        Finding::ok("swap", "Secret volumes do not use it; before Linux 6.4, an emptyDir in memory can")
    } else if pods_may_swap {
        Finding::ok("swap", "pods can use it; volumes in memory do not")
    } else {
        Finding::ok("swap", "pods do not use it")
    })
}

fn cgroups() -> Finding {
    let (root, unified) = (Path::new("/sys/fs/cgroup"), read("/sys/fs/cgroup/cgroup.controllers"));
    let is_v2 = root.join("cgroup.controllers").exists();
    let has =
        |name: &str| if is_v2 { unified.split_whitespace().any(|one| one == name) } else { root.join(name).is_dir() };
    match ["cpu", "memory", "pids"].into_iter().filter(|name| !has(name)).collect::<Vec<_>>()[..] {
        [] => Finding::ok("cgroups", format!("v{} with cpu, memory and pids", if is_v2 { 2 } else { 1 })),
        ref missing => Finding::new(
            Level::Error,
            "cgroups",
            format!("missing controllers: {}", missing.join(", ")),
            "Mount /sys/fs/cgroup, and enable them on the kernel command line, for example with cgroup_enable=memory.",
        ),
    }
}

/// The list of the kernel's modules. It is empty if the host has none.
fn modules() -> String {
    let modules = Path::new("/lib/modules").join(read("/proc/sys/kernel/osrelease").trim());
    read(modules.join("modules.dep")) + &read(modules.join("modules.builtin"))
}

fn is_known(name: &str, available: &str) -> bool {
    match name {
        _ if Path::new("/sys/module").join(name).exists() || available.contains(&format!("/{name}.ko")) => true,
        "overlay" => read("/proc/filesystems").contains("overlay"),
        "bridge" => Path::new("/proc/sys/net/bridge").exists(),
        "nf_tables" => firewall::read().is_ok(),
        "veth" => read("/proc/kallsyms").contains(" veth_"),
        "sch_ingress" => read("/proc/kallsyms").contains(" ingress_init"),
        "cls_bpf" => read("/proc/kallsyms").contains(" cls_bpf_"),
        _ => false,
    }
}

fn kernel() -> Finding {
    let available = modules();
    let needed = ["overlay", "bridge", "veth", "vxlan", "nf_tables", "nf_conntrack", "sch_ingress", "cls_bpf"];
    match needed.into_iter().filter(|name| !is_known(name, &available)).collect::<Vec<_>>()[..] {
        [] => Finding::ok("kernel", needed.join(", ")),
        ref missing => Finding::new(
            // Without a list of modules, a feature may still be built in.
            if available.is_empty() { Level::Warning } else { Level::Error },
            "kernel",
            format!("not found: {}", missing.join(", ")),
            "Install the modules of the running kernel, or use a kernel that includes them.",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_is_rated_by_the_profile() {
        let rate = |ms, profile| rate_sync(&[Duration::from_millis(ms)], profile).level;
        let with_stalls = [vec![Duration::from_millis(1); 198], vec![Duration::from_millis(400); 2]].concat();
        assert_eq!(rate_sync(&with_stalls, "lan").level, Level::Warning);
        assert_eq!(
            [rate(5, ""), rate(80, "lan"), rate(80, "slow-disk"), rate(300, "wan")],
            [Level::Ok, Level::Warning, Level::Ok, Level::Error]
        );
        assert_eq!([1, -5, 60].map(|seconds| skew("m", seconds).level), [Level::Ok, Level::Warning, Level::Error]);
    }

    #[test]
    fn swap_is_a_warning_where_secrets_can_reach_it() {
        let level = |swaps, release| swap(swaps, release, false).map(|finding| finding.level);
        assert_eq!(level("Filename\n", "6.1.0-9-amd64"), None);
        assert_eq!(level("Filename\n/swap file\n", "6.1.0-9-amd64"), Some(Level::Ok));
        assert_eq!(level("Filename\n/swap file\n", "6.12.4"), Some(Level::Ok));
    }

    #[test]
    fn a_port_in_use_is_an_error_unless_the_member_runs() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let check = |is_running| port("127.0.0.1", ("apiPort", listener.local_addr().unwrap().port()), is_running);
        assert_eq!((check(false).level, check(true).level), (Level::Error, Level::Ok));
        assert!(check(false).remedy.contains("apiPort"));
    }

    #[test]
    fn a_program_on_the_dns_port_is_reported() {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        assert_eq!(dns_port(socket.local_addr().unwrap().port(), false).unwrap().level, Level::Error);
    }

    #[test]
    fn an_external_containerd_needs_a_setting_for_the_built_in_registry() {
        let check = |socket: Option<&str>| {
            let config = serde_json::json!({"name": "", "dataDir": "/none", "address": "", "masters": [], "runtimeSocket": socket});
            built_in_registry(&serde_json::from_value(config).unwrap())
        };
        assert!(check(None).is_none());
        assert!(check(Some("/s")).unwrap().remedy.starts_with("Set config_path = \"/etc/containerd/certs.d\""));
    }
}
