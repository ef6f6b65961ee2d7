//! The pods from which a probe sends its requests. They must run on this host, as those of a development cluster do.

use crate::pod_faults;
use crate::world::World;
use host_os::processes::{self, Process};
use nix::sched::{CloneFlags, setns};
use objects::views::Pod;
use runtime::process_id::ProcessId;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use tokio::net::TcpSocket;

#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) node: String,
    /// The pod's oldest process.
    pub(crate) process: ProcessId,
}

impl Source {
    /// A socket in the pod's network namespace.
    pub(crate) async fn socket(&self, peer: IpAddr) -> io::Result<TcpSocket> {
        let namespace = File::open(format!("/proc/{}/ns/net", self.process.pid))?;
        let (sender, socket) = tokio::sync::oneshot::channel();
        // A thread of the pool would stay in that namespace.
        std::thread::Builder::new().spawn(move || {
            let entered = setns(namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
            let made = entered.and_then(|()| if peer.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() });
            drop(sender.send(made));
        })?;
        socket.await.map_err(io::Error::other)?
    }
}

/// The oldest process in the cgroup of each of these pods, which are given as their nodes by UID.
fn on_this_host(mut nodes: BTreeMap<String, String>) -> io::Result<Vec<Source>> {
    let source = |process: Process| {
        let groups = process.read("cgroup");
        let uid = nodes.keys().find(|uid| groups.contains(&format!("/pod{uid}/")))?.clone();
        Some(Source { node: nodes.remove(&uid)?, process: ProcessId::of(process.id.unsigned_abs()) })
    };
    Ok(processes::all()?.into_iter().filter_map(source).collect())
}

/// The running pods that match a label selector.
pub(crate) async fn find(world: &World, selector: &str) -> Result<Vec<Source>, String> {
    let pods = pod_faults::running(world, selector).await?;
    let nodes = pods.iter().map(Pod::of).map(|pod| (pod.metadata().uid().into(), pod.spec().node_name().into()));
    let nodes = nodes.collect();
    let found = tokio::task::spawn_blocking(move || on_this_host(nodes)).await.map_err(|error| error.to_string())?;
    found.map_err(|error| format!("listing the processes of this host: {error}"))
}
