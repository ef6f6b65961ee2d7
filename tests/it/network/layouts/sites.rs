//! Builds a topology, and sets its cluster up as a user would: with the printed commands and the guide's settings.

use crate::cluster::binary;
use crate::network::lab::{is_ready, items};
use crate::network::probe::Client;
use generators::layouts::{API_PORT, Addresses, Event, Families, Host, Topology};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use testkit::eventually;

/// Only the built-in registry has it.
pub(super) const IMAGE: &str = "balsa.internal/default/busybox:1";
const MOUNTS: &str = r#"
    for directory in /run /var/lib /var/log; do mount -t tmpfs none $directory; done
    mkdir run /run/balsa; mount --bind run /run/balsa; mount --bind hosts /etc/hosts
    touch resolv.conf; mount --bind resolv.conf /etc/resolv.conf
"#;

pub(super) struct Sites {
    pub(super) topology: Topology,
    dir: PathBuf,
    /// By host and role.
    members: Mutex<BTreeMap<(&'static str, &'static str), Child>>,
}

pub(super) fn client(namespace: &str) -> Client {
    Client::new(namespace, Some(Path::new("/run/netns").join(namespace)))
}

/// Returns what a command prints, or else its error.
pub(super) fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Passes a connection on to the first master that accepts it.
fn balance(client: TcpStream, masters: &[SocketAddr]) -> Option<()> {
    let master = masters.iter().find_map(|master| TcpStream::connect(master).ok())?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        drop(to.set_nodelay(true).and_then(|()| std::io::copy(&mut from, &mut to)));
        drop(to.shutdown(Shutdown::Both));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| copy(&client, &master));
        copy(&master, &client);
    });
    Some(())
}

impl Sites {
    pub(super) fn build(topology: Topology, dir: &Path) -> Sites {
        std::fs::write(dir.join("hosts"), topology.hosts_file()).unwrap();
        output(Command::new("bash").args(["-ec", &format!("{MOUNTS}{}", topology.script())]).current_dir(dir)).unwrap();
        let sites = Sites { topology, dir: dir.into(), members: Mutex::default() };
        sites.start_balancer();
        sites
    }

    fn start_balancer(&self) {
        let Some(host) = self.topology.balancer() else { return };
        let own = |master: &Host| SocketAddr::new(self.topology.address(master, self.topology.is_ipv4()), API_PORT);
        let (mut masters, address) = (Vec::from_iter(self.topology.masters().map(own)), self.topology.private_api());
        let serve = move || {
            for connection in TcpListener::bind(address).unwrap().incoming().flatten() {
                masters.rotate_left(1);
                let masters = masters.clone();
                std::thread::spawn(move || balance(connection, &masters));
            }
        };
        let namespace = client(host.name);
        std::thread::spawn(move || namespace.enter(serve));
    }

    /// A command in a namespace, with the first master's kubeconfig.
    pub(super) fn on(&self, namespace: &str, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{namespace}")).arg(program.as_ref()).current_dir(&self.dir);
        command.env("KUBECONFIG", self.kubeconfig()).env("KUBECACHEDIR", self.dir.join("kubectl"));
        command
    }

    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.dir.join("m1/data/admin.kubeconfig")
    }

    pub(super) fn balsa(&self, arguments: &str) -> Result<String, String> {
        output(self.on("m1", binary()).args(arguments.split(' ')))
    }

    pub(super) fn get(&self, what: &str) -> Value {
        let printed = eventually("the API", || self.balsa(&format!("get {what} -o json")));
        serde_json::from_str(&printed).unwrap()
    }

    pub(super) fn apply(&self, objects: &[Value]) {
        std::fs::write(
            self.dir.join("objects.json"),
            serde_json::json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
        )
        .unwrap();
        eventually("the objects to be applied", || {
            output(self.on("m1", "kubectl").args(["apply", "-f", "objects.json"]))
        });
    }

    /// Waits until so many objects of a kind are ready.
    pub(super) fn wait_for_ready(&self, kind: &str, n: usize) -> Value {
        eventually("the objects to be ready", || {
            let list = self.get(kind);
            let waiting =
                Vec::from_iter(items(&list["items"]).iter().filter(|one| !is_ready(one)).map(|one| &one["status"]));
            if items(&list["items"]).len() == n && waiting.is_empty() {
                Ok(list.clone())
            } else {
                Err(format!("{kind}: {waiting:?}"))
            }
        })
    }

    /// `balsa init` or `balsa join`, with the flags that depend on the host.
    fn set_up_command(&self, host: &Host, words: &str) -> Command {
        let (mut command, name) = (self.on(host.name, binary()), host.name);
        command.args(words.split(' ')).args([
            "--name",
            name,
            "--config-dir",
            name,
            "--data-dir",
            &format!("{name}/data"),
        ]);
        if let Some(public) = self.topology.public_flag(host)
            && !words.contains("--public-address")
        {
            command.args(["--public-address", &public]);
        }
        if self.topology.layout.addresses == Addresses::Two {
            command.args(["--address", &self.topology.address(host, self.topology.is_ipv4()).to_string()]);
        }
        command
    }

    fn init(&self) -> String {
        let (topology, mut words) = (&self.topology, "init --profile slow-disk".to_string());
        let first = &topology.hosts[0];
        if let Some(public) = first.public_address() {
            let mistaken = output(self.on(first.name, binary()).args(["init", "--address", &public.to_string()]));
            assert!(mistaken.unwrap_err().contains("--public-address"));
        }
        words += match topology.layout.families {
            Families::Ipv4 => "",
            Families::Ipv6 => " --pod-network fd00:10:224::/48",
            Families::Dual => " --pod-network 10.224.0.0/11,fd00:10:224::/48",
        };
        if let Some((vip, [first, last])) = topology.virtual_ip().zip(topology.pool()) {
            words += &format!(" --vip {vip} --load-balancer-pool {first}-{last}");
        }
        if first.is_worker {
            words += " --worker";
        }
        words += &format!(" --encrypt-network={}", topology.layout.event != Event::SwitchOn);
        output(&mut self.set_up_command(first, &words)).unwrap()
    }

    /// The command of `printed` that is meant for a host. The guide replaces its address by that of a load balancer.
    fn join_command(&self, host: &Host, printed: &str) -> String {
        let commands = Vec::from_iter(
            printed.lines().filter_map(|line| line.strip_prefix("  balsa ")).filter(|line| line.starts_with("join ")),
        );
        let is_public = self.topology.joins_publicly(host);
        let plain = if self.topology.layout.event == Event::SwitchOn { " --allow-plain-network" } else { "" };
        if host.is_master {
            return commands[0].replace(" --worker", "") + plain;
        }
        let command = if is_public { commands[1] } else { commands[commands.len() - 1] };
        if self.topology.balancer().is_none() {
            return format!("{command}{plain}");
        }
        let address = match self.topology.public_api() {
            Some((public, port)) if is_public => format!("{public}:{port}"),
            _ => self.topology.private_api().to_string(),
        };
        format!("join {address} --token {}{plain}", command.rsplit(' ').next().unwrap())
    }

    /// Adds what the guide says, and what lets several workers share this machine.
    fn start_host(&self, host: &Host) {
        let append = |role: &str, text: String| {
            let path = self.dir.join(format!("{}/{role}.yaml", host.name));
            std::fs::File::options().append(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
        };
        if host.is_master {
            if self.topology.balancer().is_some() {
                let public = self.topology.public_api().map(|(public, _)| public);
                let names = Vec::from_iter(public.into_iter().chain([self.topology.private_api().ip().to_string()]));
                append("master", format!("altNames: {names:?}\n"));
            }
            self.start(host, "master");
        }
        if host.is_worker {
            append(
                "worker",
                format!(
                    "kubeletDir: /run/kubelet-{}\nlogs: {{hostDir: ''}}\nimages: {{highPercent: 100}}\n",
                    host.name
                ),
            );
            if self.topology.layout.families == Families::Dual {
                append("worker", format!("secondaryAddress: '{}'\n", self.topology.address(host, false)));
            }
            self.start(host, "worker");
        }
    }

    pub(super) fn start(&self, host: &Host, role: &'static str) {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.join(format!("{}/{role}.log", host.name)))
            .unwrap();
        let mut command = self.on(host.name, binary());
        command
            .args([role, "--config", &format!("{}/{role}.yaml", host.name)])
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        self.members.lock().unwrap().insert((host.name, role), command.stderr(log).spawn().unwrap());
    }

    pub(super) fn stop(&self, host: &Host, role: &'static str) {
        let mut child = self.members.lock().unwrap().remove(&(host.name, role)).unwrap();
        kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).unwrap();
        child.wait().unwrap();
    }

    pub(super) fn set_up(&self) {
        let printed = self.init();
        self.start_host(&self.topology.hosts[0]);
        for host in self.topology.hosts[1..].iter().filter(|host| host.is_master || host.is_worker) {
            output(&mut self.set_up_command(host, &self.join_command(host, &printed))).unwrap();
            self.start_host(host);
        }
        self.push_image();
        self.wait_for_ready("nodes", self.topology.workers().count());
        if self.topology.masters().count() > 1 {
            eventually("three masters", || {
                self.balsa("status")
                    .and_then(|text| if text.contains("1 more master may fail") { Ok(()) } else { Err(text) })
            });
        }
    }

    fn push_image(&self) {
        self.balsa("dev image busybox:1 /bin/busybox --out busybox.tar").unwrap();
        eventually("the login", || self.balsa("image login --cert-dir certs"));
        // skopeo does not accept an IPv6 address as a registry.
        let first: IpAddr = self.topology.address(&self.topology.hosts[0], self.topology.is_ipv4());
        writeln!(std::fs::File::options().append(true).open("/etc/hosts").unwrap(), "{first} m1").unwrap();
        let copy =
            "--insecure-policy copy --dest-cert-dir certs oci-archive:busybox.tar docker://m1:6443/default/busybox:1";
        eventually("the push", || output(self.on("m1", "skopeo").args(copy.split(' '))));
    }
}

impl Drop for Sites {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for arguments in ["network status", "get nodes -o wide", "get pods -o wide"] {
                println!("{}", self.balsa(arguments).unwrap_or_else(|error| error));
            }
        }
        testkit::keep_logs_on_failure(&self.dir);
    }
}
