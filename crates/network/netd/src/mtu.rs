//! Gives running pods the MTU of new ones, which changes when the node starts or stops using the tunnel.
//!
//! A bridge drops a frame that is too large for a port, and sends no ICMP error.

use crate::Error;
use crate::command::{batch, run};
use crate::host::interfaces;
use netplan::BRIDGE;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The name that containerd gives the interface of a pod.
const POD_INTERFACE: &str = "eth0";

/// The ports of the bridge that have another MTU.
pub async fn stale_ports(mtu: u32) -> Result<Vec<String>, Error> {
    let ports = interfaces(&["link", "show", "master", BRIDGE]).await?;
    Ok(ports.into_iter().filter(|port| port.mtu != mtu).map(|port| port.ifname).collect())
}

/// Sets the MTU inside these network namespaces, and then that of the ports.
pub async fn set(mtu: u32, namespaces: &[PathBuf], ports: &[String]) -> Result<(), Error> {
    let inode = |path: &std::path::Path| path.metadata().map(|meta| meta.ino()).ok();
    let own = inode("/proc/self/ns/net".as_ref());
    for namespace in namespaces.iter().filter(|namespace| inode(namespace) != own) {
        let enter = format!("--net={}", namespace.display());
        let set = run("nsenter", &[&enter, "ip", "link", "set", POD_INTERFACE, "mtu", &mtu.to_string()], "").await;
        // The pod may have stopped meanwhile.
        if namespace.exists() {
            set?;
        }
    }
    batch("ip", &ports.iter().map(|port| format!("link set {port} mtu {mtu}")).collect::<Vec<_>>()).await
}
