//! A pod's interface, over netlink. Each operation blocks in the kernel and enters the pod's network namespace, so it
//! has a thread of its own.

use super::addresses::gateway;
use futures::TryStreamExt;
use ipnet::IpNet;
use netplan::BRIDGE;
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute};
use rtnetlink::{AddressMessageBuilder, Handle, LinkBridgePort, LinkUnspec, LinkVeth, RouteMessageBuilder};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;

pub(super) const INTERFACE: &str = "eth0";
/// The first byte of a MAC address that no vendor has assigned.
const LOCAL_UNICAST: u8 = 0x02;

fn failed(action: &'static str) -> impl Fn(rtnetlink::Error) -> io::Error {
    move |error| io::Error::other(format!("cannot {action}: {error}"))
}

/// A connection to the network namespace that this thread is in.
fn connect() -> io::Result<Handle> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    tokio::spawn(connection);
    Ok(handle)
}

fn on_own_thread(work: impl AsyncFnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let run = || tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(work());
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, run)?
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the netlink thread panicked")))
    })
}

/// A kernel without IPv6 has no such setting.
fn set(setting: &str, value: &str) -> io::Result<()> {
    match std::fs::write(format!("/proc/sys/net/{setting}"), value) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

async fn add_port(name: &str, namespace: &File, mtu: u32, addresses: &[IpNet]) -> io::Result<()> {
    let host = connect()?;
    let [a, b, c, d, e, ..] = RandomState::new().hash_one(name).to_ne_bytes();
    let hardware = [LOCAL_UNICAST, a, b, c, d, e];
    let peer = LinkUnspec::new_with_name(INTERFACE)
        .address(hardware.into())
        .mtu(mtu)
        .setns_by_fd(namespace.as_raw_fd())
        .build();
    let pair = LinkVeth::new(name, INTERFACE).set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]));
    let pair = pair.mtu(mtu).controller(if_nametoindex(BRIDGE)?).build();
    host.link().add(pair).execute().await.map_err(failed("create the pod's interface"))?;
    // The port needs no address, and must not accept a pod's router advertisements.
    set(&format!("ipv6/conf/{name}/disable_ipv6"), "1")?;
    let index = if_nametoindex(name)?;
    let guarded = super::guard::attach(&host, index.cast_signed(), hardware, addresses).await;
    guarded
        .map_err(failed("filter the pod's source addresses, which needs the kernel modules sch_ingress and cls_bpf"))?;
    // With hairpin mode, a pod reaches itself through its Service.
    let port = LinkBridgePort::new(index).hairpin(true).up().build();
    host.link().set_port(port).execute().await.map_err(failed("configure the bridge port"))
}

fn address_message(index: u32, address: &IpNet) -> AddressMessage {
    AddressMessageBuilder::<IpAddr>::new().ifindex(index).address(address.addr(), address.prefix_len()).build()
}

async fn configure(addresses: &[IpNet]) -> io::Result<()> {
    let (pod, index) = (connect()?, if_nametoindex(INTERFACE)?);
    // Neighbours may remember another MAC address for a reused IP address.
    set(&format!("ipv4/conf/{INTERFACE}/arp_notify"), "1")?;
    // The bridge would copy these multicasts to every pod.
    set(&format!("ipv6/conf/{INTERFACE}/accept_dad"), "0")?;
    set(&format!("ipv6/conf/{INTERFACE}/router_solicitations"), "0")?;
    for address in addresses {
        let mut request = pod.address().add(address_message(index, address));
        if address.addr().is_ipv6() {
            set(&format!("ipv6/conf/{INTERFACE}/disable_ipv6"), "0")?;
            request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
        }
        request.execute().await.map_err(failed("add the pod's address"))?;
    }
    for index in [if_nametoindex("lo")?, index] {
        let up = LinkUnspec::new_with_ifindex(index).up().build();
        pod.link().set(up).execute().await.map_err(failed("bring up the pod's interface"))?;
    }
    for address in addresses {
        let route = match gateway(*address) {
            IpAddr::V4(via) => RouteMessageBuilder::<Ipv4Addr>::new().gateway(via).output_interface(index).build(),
            IpAddr::V6(via) => RouteMessageBuilder::<Ipv6Addr>::new().gateway(via).output_interface(index).build(),
        };
        pod.route().add_static(route).execute().await.map_err(failed("add the pod's default route"))?;
    }
    Ok(())
}

/// Connects a network namespace to the bridge, through a port of this name.
pub(super) fn add(port: &str, namespace: &File, mtu: u32, addresses: &[IpNet]) -> io::Result<()> {
    on_own_thread(async || {
        add_port(port, namespace, mtu, addresses).await?;
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        configure(addresses).await
    })
}

/// Takes the addresses from a pod. The kernel deletes the interface with its namespace, many at a time; deleting it here
/// would block all other network changes for tens of milliseconds.
pub(super) fn remove(namespace: &File, addresses: &[IpNet]) -> io::Result<()> {
    on_own_thread(async || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        let (pod, index) = (connect()?, if_nametoindex(INTERFACE)?);
        for address in addresses {
            pod.address()
                .del(address_message(index, address))
                .execute()
                .await
                .map_err(failed("remove the pod's address"))?;
        }
        Ok(())
    })
}

/// Deletes a port of the bridge, unless the kernel has done so. Any other link of this name stays.
pub(super) fn delete_port(name: &str) -> io::Result<()> {
    let (Ok(index), Ok(bridge)) = (if_nametoindex(name), if_nametoindex(BRIDGE)) else { return Ok(()) };
    on_own_thread(async || {
        let host = connect()?;
        let mut links = host.link().dump().match_ifindex(index).execute();
        let link = links.try_next().await.map_err(failed("read the pod's port"))?;
        if link.is_some_and(|link| link.attributes.contains(&LinkAttribute::Controller(bridge))) {
            host.link().del_ifindex(index).execute().await.map_err(failed("delete the pod's port"))?;
        }
        Ok(())
    })
}
