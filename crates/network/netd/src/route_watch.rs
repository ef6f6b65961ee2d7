//! Notices when a link changes, or another program removes the worker's routes, so that they return at once.
//!
//! systemd-networkd removes the routes that it does not know whenever it configures a link. The kernel removes them
//! with a link's address, without a notification; they can be added again when the link's own route returns.

use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use ipnet::IpNet;
use netplan::host::ROUTE_PROTOCOL;
use proxy::listeners::Task;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol};
use rtnetlink::packet_route::rule::RuleAttribute;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The wait for related changes. It doubles while a program keeps removing the routes.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this time without a removal, the wait is short again.
const QUIET: Duration = Duration::from_secs(2);

pub struct RouteWatch {
    disturbed: Arc<Notify>,
    _task: Task,
}

impl RouteWatch {
    pub fn start() -> std::io::Result<RouteWatch> {
        use MulticastGroup::{Ipv4Route, Ipv4Rule, Ipv6Route, Ipv6Rule, Link};
        let (connection, handle, messages) =
            rtnetlink::new_multicast_connection(&[Ipv4Route, Ipv6Route, Ipv4Rule, Ipv6Rule, Link])?;
        let disturbed = Arc::new(Notify::new());
        // After an error, notifications may have been lost.
        let changes = messages.map(|received| received.map_or(true, |(message, _)| needs_repair(&message.payload)));
        let reporting = report(changes, disturbed.clone());
        let task = Task::spawn(async move {
            // The connection closes with its last handle.
            let _handle = handle;
            if let (Err(error), ()) = tokio::join!(connection, reporting) {
                tracing::warn!(%error, "cannot watch the host's routes any longer; only the periodic inspection repairs them");
            }
        });
        Ok(RouteWatch { disturbed, _task: task })
    }

    /// Returns when routes may be missing.
    pub async fn disturbed(&self) {
        self.disturbed.notified().await;
    }
}

/// The destinations of the host's routes in all tables, apart from those of a worker.
pub async fn foreign_routes() -> std::io::Result<Vec<IpNet>> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let _connection = Task::spawn(connection.map(drop));
    let own_links = [netplan::BRIDGE, netplan::TUNNEL, "lo"].map(|name| nix::net::if_::if_nametoindex(name).ok());
    let destination = |route: &RouteMessage| {
        let is_on_own_link =
            |one: &RouteAttribute| matches!(one, RouteAttribute::Oif(link) if own_links.contains(&Some(*link)));
        if is_own(route) || route.attributes.iter().any(is_on_own_link) {
            return None;
        }
        let address = route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(v4)) => Some(IpAddr::from(*v4)),
            RouteAttribute::Destination(RouteAddress::Inet6(v6)) => Some(IpAddr::from(*v6)),
            _ => None,
        })?;
        IpNet::new(address, route.header.destination_prefix_length).ok()
    };
    let all = handle.route().dump().execute();
    let routes: Vec<RouteMessage> = all.try_collect().await.map_err(std::io::Error::other)?;
    Ok(routes.iter().filter_map(destination).collect())
}

async fn report(mut changes: impl Stream<Item = bool> + Unpin, disturbed: Arc<Notify>) {
    let (mut pause, mut reported) = (PAUSE, Instant::now());
    while let Some(needs_repair) = changes.next().await {
        if needs_repair {
            pause = if reported.elapsed() > QUIET { PAUSE } else { PAUSE_MAX.min(pause * 2) };
            tokio::time::sleep(pause).await;
            // The repair also covers the changes that arrived meanwhile.
            while changes.next().now_or_never().flatten().is_some() {}
            disturbed.notify_one();
            reported = Instant::now();
        }
    }
}

fn needs_repair(payload: &NetlinkPayload<RouteNetlinkMessage>) -> bool {
    match payload {
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelRoute(route)) => is_own(route),
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) => is_of_a_link(route),
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelRule(rule)) => {
            rule.attributes.contains(&RuleAttribute::Table(mesh::PORT.into()))
        }
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link)) => {
            is_outward(link)
        }
        // Notifications were lost.
        NetlinkPayload::Overrun(_) => true,
        _ => false,
    }
}

/// Whether a link is neither a container's nor one that Balsa changes itself.
fn is_outward(link: &LinkMessage) -> bool {
    let is_other = |name: &str| !["veth", "balsa"].iter().any(|prefix| name.starts_with(prefix));
    link.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::IfName(name) if is_other(name)))
}

fn is_own(route: &RouteMessage) -> bool {
    u8::from(route.header.protocol).to_string() == ROUTE_PROTOCOL
        || route.attributes.contains(&RouteAttribute::Table(mesh::PORT.into()))
}

/// The route to the network of an interface. Every container's interface also has a link-local one, which does not count.
fn is_of_a_link(route: &RouteMessage) -> bool {
    let is_link_local = |attribute: &RouteAttribute| matches!(attribute, RouteAttribute::Destination(RouteAddress::Inet6(address)) if address.is_unicast_link_local());
    route.header.table == RouteHeader::RT_TABLE_MAIN
        && matches!(route.header.protocol, RouteProtocol::Kernel | RouteProtocol::Dhcp | RouteProtocol::Ra)
        && !route.attributes.iter().any(is_link_local)
}

#[cfg(test)]
mod tests {
    use super::*;
    use RouteNetlinkMessage::{DelRoute, NewRoute};

    fn route(protocol: u8, destination: &str) -> RouteMessage {
        let mut route = RouteMessage::default();
        (route.header.table, route.header.protocol) = (RouteHeader::RT_TABLE_MAIN, protocol.into());
        route.attributes.push(RouteAttribute::Destination(destination.parse::<std::net::IpAddr>().unwrap().into()));
        route
    }

    #[test]
    fn the_loss_of_an_own_route_and_the_return_of_a_link_need_a_repair() {
        let (own, kernel, bgp) = (98, 2, 186);
        let link = |name: &str| {
            let mut link = LinkMessage::default();
            link.attributes.push(LinkAttribute::IfName(name.into()));
            RouteNetlinkMessage::NewLink(link)
        };
        for (message, expected) in [
            (link("eth1"), true),
            (link("veth12ab"), false),
            (link(netplan::BRIDGE), false),
            (link(mesh::DEVICE), false),
            (DelRoute(route(own, "10.224.1.0")), true),
            (NewRoute(route(kernel, "10.0.0.0")), true),
            (NewRoute(route(own, "10.224.1.0")), false),
            (DelRoute(route(bgp, "198.51.100.0")), false),
            (NewRoute(route(kernel, "fe80::")), false),
        ] {
            assert_eq!(needs_repair(&NetlinkPayload::InnerMessage(message.clone())), expected, "{message:?}");
        }
    }
}
