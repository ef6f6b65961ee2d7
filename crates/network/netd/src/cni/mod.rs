//! Serves the CNI requests of the worker's own containerd, which `balsa-helper` passes on. The configuration is that of
//! the plugins `bridge` and `host-local`, which would cost three Go processes per pod.

mod addresses;
mod guard;
mod link;

pub(crate) use addresses::gateway;

use crate::Task;
use addresses::Addresses;
use ipnet::IpNet;
use objects::{Value, json};
use parking_lot::Mutex;
use serde::Deserialize;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const VERSION: &str = "0.4.0";
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// The kernel's time to delete a port with its namespace. A closed connection to a dead peer holds both for about 100 s.
const PORT_GRACE: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Config {
    mtu: u32,
    ipam: Ipam,
}

#[derive(Deserialize)]
struct Ipam {
    ranges: Vec<[Range; 1]>,
}

#[derive(Deserialize)]
struct Range {
    subnet: IpNet,
}

struct Request<'a> {
    sandbox: &'a str,
    namespace: &'a str,
    config: Config,
}

fn in_subnet(address: IpAddr, subnet: IpNet) -> IpNet {
    IpNet::new(address, subnet.prefix_len()).unwrap_or(address.into())
}

/// An interface name has at most 15 bytes.
fn port_of(sandbox: &str) -> String {
    format!("veth{sandbox:.11}")
}

async fn delete_port_after(grace: Duration, port: String) {
    tokio::time::sleep(grace).await;
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || link::delete_port(&port)).await {
        tracing::debug!(%error, "failed to delete the port of a stopped sandbox");
    }
}

impl Request<'_> {
    fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.config.ipam.ranges.iter().map(|[range]| range.subnet)
    }

    /// After a failure, containerd sends `DEL`.
    fn add(&self, reserved: &Mutex<Addresses>) -> io::Result<Value> {
        let reserve = |(range, subnet)| Ok(in_subnet(reserved.lock().reserve(self.sandbox, range, subnet)?, subnet));
        let addresses = self.subnets().enumerate().map(reserve).collect::<io::Result<Vec<IpNet>>>()?;
        link::add(&port_of(self.sandbox), &File::open(self.namespace)?, self.config.mtu, &addresses)?;
        let describe = |address: &IpNet| {
            let version = if address.addr().is_ipv4() { "4" } else { "6" };
            json!({"version": version, "interface": 0, "address": address, "gateway": gateway(*address)})
        };
        let ips: Vec<Value> = addresses.iter().map(describe).collect();
        Ok(
            json!({"cniVersion": VERSION, "interfaces": [{"name": link::INTERFACE, "sandbox": self.namespace}], "ips": ips}),
        )
    }

    fn delete(&self, reserved: &Mutex<Addresses>) -> io::Result<()> {
        let with_prefix = |address| Some(in_subnet(address, self.subnets().find(|subnet| subnet.contains(&address))?));
        let addresses: Vec<IpNet> = reserved.lock().of(self.sandbox).into_iter().filter_map(with_prefix).collect();
        // The namespace is gone after a reboot, and has no interface after a failed `ADD`.
        if !addresses.is_empty()
            && let Err(error) = File::open(self.namespace).and_then(|namespace| link::remove(&namespace, &addresses))
        {
            tracing::debug!(%error, sandbox = self.sandbox, "found no address to remove");
        }
        reserved.lock().release(self.sandbox)
    }
}

/// Returns the output of the plugin. Blocks. `retire` receives the port of a sandbox that is deleted.
fn perform(text: &str, reserved: &Mutex<Addresses>, retire: impl FnOnce(String)) -> io::Result<String> {
    let [command, sandbox, namespace, config] = text.splitn(4, '\n').collect::<Vec<_>>()[..] else {
        return Err(io::Error::other("the CNI request is incomplete"));
    };
    let request = Request { sandbox, namespace, config: serde_json::from_str(config)? };
    match command {
        "ADD" => request.add(reserved).map(|result| result.to_string()),
        "DEL" => {
            request.delete(reserved)?;
            retire(port_of(sandbox));
            Ok(String::new())
        }
        "CHECK" => Ok(String::new()),
        other => Err(io::Error::other(format!("the CNI command {other} is not supported"))),
    }
}

async fn respond(mut stream: UnixStream, reserved: Arc<Mutex<Addresses>>) -> io::Result<()> {
    let mut request = String::new();
    (&mut stream).take(REQUEST_BYTES_MAX).read_to_string(&mut request).await?;
    let retire = |port| drop(tokio::spawn(delete_port_after(PORT_GRACE, port)));
    let (code, output) = match tokio::task::spawn_blocking(move || perform(&request, &reserved, retire)).await? {
        Ok(output) => (0, output),
        Err(error) => (1, json!({"cniVersion": VERSION, "code": 100, "msg": error.to_string()}).to_string()),
    };
    stream.write_all(&[&[code], output.as_bytes()].concat()).await
}

/// Serves until it is dropped.
pub struct Server {
    reserved: Arc<Mutex<Addresses>>,
    _task: Task,
}

impl Server {
    /// `ipam` is the directory of the allocated addresses.
    pub fn start(socket: &Path, ipam: &Path) -> io::Result<Server> {
        let reserved = Arc::new(Mutex::new(Addresses::load(ipam.join("balsa"))?));
        drop(std::fs::remove_file(socket));
        let listener = UnixListener::bind(socket)?;
        std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))?;
        let of_server = reserved.clone();
        let serve = async move {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => drop(tokio::spawn(respond(stream, reserved.clone()))),
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a CNI request");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        };
        Ok(Server { reserved: of_server, _task: Task::spawn(serve) })
    }

    /// Releases every address. No sandbox may be running.
    pub fn release_all(&self) -> io::Result<()> {
        self.reserved.lock().release_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_addition_is_undone_by_its_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let reserved = Mutex::new(Addresses::load(dir.path().into()).unwrap());
        let host = netplan::host::Host { pod_cidrs: vec!["10.0.0.0/24".parse().unwrap()], ..Default::default() };
        let config = host.cni("balsa", "/ipam").parse::<Value>().unwrap()["plugins"][0].clone();
        assert!(perform(&format!("ADD\ns1\n/nonexistent\n{config}"), &reserved, drop).is_err());
        assert!(dir.path().join("10.0.0.2").exists());
        let mut retired = Vec::new();
        for _ in 0..2 {
            assert_eq!(perform(&format!("DEL\ns1\n\n{config}"), &reserved, |port| retired.push(port)).unwrap(), "");
        }
        assert!(!dir.path().join("10.0.0.2").exists());
        assert_eq!(retired, ["veths1"; 2]);
    }

    #[tokio::test]
    async fn a_port_that_outlives_its_sandbox_is_deleted_but_no_other_link() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("a_port_that_outlives_its_sandbox_is_deleted_but_no_other_link", "needs root");
        }
        // The threads and processes that this thread starts inherit the namespace.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let bridge = netplan::BRIDGE;
        for link in [
            format!("{bridge} type bridge"),
            format!("vethown master {bridge} type veth"),
            "vethother type veth".into(),
        ] {
            let added = std::process::Command::new("ip").args(["link", "add"]).args(link.split(' ')).status();
            assert!(added.unwrap().success(), "{link}");
        }
        for sandbox in ["own", "other", "absent"] {
            delete_port_after(Duration::ZERO, port_of(sandbox)).await;
        }
        assert_eq!(["vethown", "vethother"].map(|name| nix::net::if_::if_nametoindex(name).is_ok()), [false, true]);
    }
}
