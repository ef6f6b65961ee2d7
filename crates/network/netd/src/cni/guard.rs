//! Drops what a pod sends from an address that is not its own, because NetworkPolicy identifies a pod by its address. With
//! a neighbour's MAC address as its source, or by advertising a neighbour's IP address, a pod would receive that neighbour's
//! packets.
//!
//! The check is a classic BPF filter on the pod's bridge port, and disappears with the port. See tc-bpf(8).

use crate::bpf::{Action, ETHER_TYPE, Field, ICMPV6, IPV6_NEXT_HEADER, Program, Side, Test, has_address, is_ipv6};
use futures::StreamExt;
use ipnet::{IpNet, Ipv6Net};
use nix::libc;
use rtnetlink::Handle;
use rtnetlink::packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use std::net::{IpAddr, Ipv6Addr};

// From linux/pkt_cls.h.
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;

// Offsets in an Ethernet frame.
const ETHER_SOURCE: u32 = 6;
const ARP_SENDER: u32 = 28;
const IPV6_HOP_LIMIT: u32 = 21;
const IPV6_PAYLOAD: u32 = 54;
const ADVERTISED_ADDRESS: u32 = IPV6_PAYLOAD + 8;

const HOP_BY_HOP: u32 = 0;
/// Hop-by-hop options, routing, fragment, authentication and destination options.
const EXTENSION_HEADERS: [u32; 5] = [HOP_BY_HOP, 43, 44, 51, 60];
/// A receiver ignores neighbour discovery with any other hop limit (RFC 4861).
const DISCOVERY_HOP_LIMIT: u32 = 255;
const NEIGHBOUR_SOLICITATION: u32 = 135;
const NEIGHBOUR_ADVERTISEMENT: u32 = 136;
const LISTENER_REPORT: u32 = 143;
const LINK_LOCAL: IpNet = IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 16));

type Rule = (Vec<Test>, Action);

fn ipv4_rules(own: IpNet) -> Vec<Rule> {
    let is_arp = vec![ETHER_TYPE.is(libc::ETH_P_ARP.cast_unsigned())];
    vec![(Side::Source.is_in(own), Action::Pass), ([is_arp, has_address(ARP_SENDER, own)].concat(), Action::Pass)]
}

fn ipv6_rules(own: IpNet) -> Vec<Rule> {
    let payload = |offset: u32| Field::byte(IPV6_PAYLOAD + offset);
    let from = |source: IpNet, rest: &[Test]| [&Side::Source.is_in(source), rest].concat();
    let is_message = |kind: u32| vec![IPV6_NEXT_HEADER.is(ICMPV6), payload(0).is(kind)];
    let advertises = |target| [is_message(NEIGHBOUR_ADVERTISEMENT), has_address(ADVERTISED_ADDRESS, target)].concat();
    let may_hide_discovery =
        [Field::byte(IPV6_HOP_LIMIT).is(DISCOVERY_HOP_LIMIT), IPV6_NEXT_HEADER.is_one_of(&EXTENSION_HEADERS)];
    let is_listener_report = vec![
        is_ipv6(),
        IPV6_NEXT_HEADER.is(HOP_BY_HOP),
        payload(0).is(ICMPV6),
        payload(1).is(0),
        payload(8).is(LISTENER_REPORT),
    ];
    vec![
        (from(own, &advertises(own)), Action::Pass),
        (from(own, &is_message(NEIGHBOUR_ADVERTISEMENT)), Action::Drop),
        (from(own, &may_hide_discovery), Action::Drop),
        (from(own, &[]), Action::Pass),
        // The kernel sends these from its link-local address.
        (from(LINK_LOCAL, &is_message(NEIGHBOUR_SOLICITATION)), Action::Pass),
        (from(LINK_LOCAL, &advertises(LINK_LOCAL)), Action::Pass),
        (is_listener_report, Action::Pass),
    ]
}

fn program([a, b, c, d, e, f]: [u8; 6], addresses: &[IpNet]) -> Program {
    let has_own_mac = [
        Field::word(ETHER_SOURCE).is(u32::from_be_bytes([a, b, c, d])),
        Field::half(ETHER_SOURCE + 4).is(u16::from_be_bytes([e, f]).into()),
    ];
    let mut program = Program::default();
    for own in addresses.iter().map(IpNet::addr) {
        let rules = match own {
            IpAddr::V4(_) => ipv4_rules(own.into()),
            IpAddr::V6(_) => ipv6_rules(own.into()),
        };
        for (tests, action) in rules {
            program.add_rule(&[&has_own_mac[..], &tests].concat(), action);
        }
    }
    program.add_rule(&[], Action::Drop);
    program
}

pub(super) async fn attach(
    host: &Handle,
    port: i32,
    hardware: [u8; 6],
    addresses: &[IpNet],
) -> Result<(), rtnetlink::Error> {
    let mut queue = TcMessage::with_index(port);
    (queue.header.parent, queue.header.handle) = (TcHandle::INGRESS, TcHandle::new(0xffff, 0));
    queue.attributes = vec![TcAttribute::Kind("clsact".into()), TcAttribute::EgressBlock(crate::isolation::BLOCK)];
    create(host, RouteNetlinkMessage::NewQdisc(queue)).await?;
    let program = program(hardware, addresses);
    let options = [
        TcFilterBpfOption::Other(DefaultNla::new(TCA_BPF_OPS_LEN, program.n_instructions().to_ne_bytes().into())),
        TcFilterBpfOption::Other(DefaultNla::new(TCA_BPF_OPS, program.bytes())),
        TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
    ];
    let mut filter = TcMessage::with_index(port);
    filter.header.parent = TcHandle::new(0xffff, TcHandle::MIN_INGRESS);
    // The priority and the protocol.
    filter.header.info = TcHandle::new(1, (libc::ETH_P_ALL as u16).to_be()).into();
    filter.attributes =
        vec![TcAttribute::Kind(TcFilterBpf::KIND.into()), TcAttribute::Options(options.map(TcOption::Bpf).into())];
    create(host, RouteNetlinkMessage::NewFilter(filter)).await
}

async fn create(host: &Handle, message: RouteNetlinkMessage) -> Result<(), rtnetlink::Error> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
    let mut responses = host.request(request)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response?.payload
            && !error.is_ack()
        {
            return Err(rtnetlink::Error::NetlinkError(error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bpf::fixture::{MAC, UDP, frame, octets, run};

    fn check(frame: &[u8], expected: Action) {
        let own = ["10.1.0.5/24", "fd00:1::5/64"].map(|address| address.parse().unwrap());
        assert_eq!(run(&program(MAC, &own), frame, 0), expected, "{frame:02x?}");
    }

    #[test]
    fn a_pod_sends_only_from_its_own_addresses() {
        for (own, other) in [("10.1.0.5", "10.1.0.6"), ("fd00:1::5", "fd00:1::6"), ("fd00:1::5", "fd00:2::5")] {
            let mut honest = frame(own, other, UDP, 255, &[0; 8]);
            check(&honest, Action::Pass);
            check(&frame(other, own, UDP, 64, &[0; 8]), Action::Drop);
            honest[11] ^= 1;
            check(&honest, Action::Drop);
        }
    }

    #[test]
    fn a_pod_advertises_only_its_own_addresses() {
        let message = |target| [vec![136, 0, 0, 0, 0x20, 0, 0, 0], octets(target)].concat();
        let advertisement = |source, target| frame(source, "ff02::1", 58, 255, &message(target));
        check(&advertisement("fd00:1::5", "fd00:1::5"), Action::Pass);
        check(&advertisement("fe80::7", "fe80::7"), Action::Pass);
        check(&advertisement("fd00:1::5", "fd00:1::6"), Action::Drop);
        check(&advertisement("fe80::7", "fd00:1::6"), Action::Drop);
        let behind_options = [vec![58, 0, 1, 4, 0, 0, 0, 0], message("fd00:1::6")].concat();
        for header in [0, 60] {
            check(&frame("fd00:1::5", "ff02::1", header, 255, &behind_options), Action::Drop);
        }
        check(&frame("fd00:1::5", "fd00:1::6", 44, 64, &[0; 16]), Action::Pass);
    }
}
