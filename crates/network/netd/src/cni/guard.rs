//! Drops what a pod sends from an address that is not its own, because NetworkPolicy identifies a pod by its address. With
//! a neighbour's MAC address as its source, a pod would make the bridge send it that neighbour's packets.
//!
//! The check is a classic BPF filter on the pod's bridge port, and disappears with the port. See tc-bpf(8).

use futures::StreamExt;
use ipnet::IpNet;
use nix::libc::{self, BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W};
use rtnetlink::Handle;
use rtnetlink::packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use std::net::IpAddr;

// From linux/rtnetlink.h, linux/pkt_sched.h and linux/pkt_cls.h.
const TCA_EGRESS_BLOCK: u16 = 14;
const TC_H_MIN_INGRESS: u16 = 0xfff2;
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TC_ACT_OK: u32 = 0;
const TC_ACT_SHOT: u32 = 2;

// Offsets in an Ethernet frame.
const ETHER_SOURCE: u32 = 6;
const ETHER_TYPE: u32 = 12;
const IPV4_SOURCE: u32 = 26;
const ARP_SENDER: u32 = 28;
const IPV6_NEXT_HEADER: u32 = 20;
const IPV6_SOURCE: u32 = 22;
const IPV6_PAYLOAD: u32 = 54;

const ICMPV6: u32 = 58;
const HOP_BY_HOP: u32 = 0;
const NEIGHBOUR_SOLICITATION: u32 = 135;
const NEIGHBOUR_ADVERTISEMENT: u32 = 136;
const LISTENER_REPORT: u32 = 143;

/// The size of a field as BPF names it, its offset, and the value that it must have.
type Field = (u32, u32, u32);

/// A frame passes if it has all fields of one pattern.
fn patterns(address: IpAddr) -> Vec<Vec<Field>> {
    let ether_type = |ty: libc::c_int| (BPF_H, ETHER_TYPE, ty.cast_unsigned());
    match address {
        IpAddr::V4(own) => vec![
            vec![ether_type(libc::ETH_P_IP), (BPF_W, IPV4_SOURCE, own.to_bits())],
            vec![ether_type(libc::ETH_P_ARP), (BPF_W, ARP_SENDER, own.to_bits())],
        ],
        IpAddr::V6(own) => {
            let ipv6 = ether_type(libc::ETH_P_IPV6);
            let word = |i: u32| (BPF_W, IPV6_SOURCE + 4 * i, (own.to_bits() >> (96 - 32 * i)) as u32);
            // The kernel sends these from its link-local address.
            let (link_local, next) = ((BPF_H, IPV6_SOURCE, 0xfe80), |header| (BPF_B, IPV6_NEXT_HEADER, header));
            let payload = |offset: u32, value| (BPF_B, IPV6_PAYLOAD + offset, value);
            vec![
                vec![ipv6, word(0), word(1), word(2), word(3)],
                vec![ipv6, link_local, next(ICMPV6), payload(0, NEIGHBOUR_SOLICITATION)],
                vec![ipv6, link_local, next(ICMPV6), payload(0, NEIGHBOUR_ADVERTISEMENT)],
                vec![ipv6, next(HOP_BY_HOP), payload(0, ICMPV6), payload(1, 0), payload(8, LISTENER_REPORT)],
            ]
        }
    }
}

/// A `struct sock_filter`.
fn instruction(code: u32, skip_if_false: usize, operand: u32) -> Vec<u8> {
    [&(code as u16).to_ne_bytes()[..], &[0, skip_if_false as u8], &operand.to_ne_bytes()].concat()
}

fn program([a, b, c, d, e, f]: [u8; 6], addresses: &[IpNet]) -> Vec<Vec<u8>> {
    let source = [
        (BPF_W, ETHER_SOURCE, u32::from_be_bytes([a, b, c, d])),
        (BPF_H, ETHER_SOURCE + 4, u16::from_be_bytes([e, f]).into()),
    ];
    let mut program = Vec::new();
    for pattern in addresses.iter().flat_map(|address| patterns(address.addr())) {
        // The source comes first, because a load beyond the end of a short frame lets the frame pass.
        let pattern = [&source[..], &pattern].concat();
        for (i, (size, offset, value)) in pattern.iter().enumerate() {
            let to_next_pattern = 2 * (pattern.len() - i) - 1;
            program.push(instruction(BPF_LD | size | BPF_ABS, 0, *offset));
            program.push(instruction(BPF_JMP | BPF_JEQ | BPF_K, to_next_pattern, *value));
        }
        program.push(instruction(BPF_RET | BPF_K, 0, TC_ACT_OK));
    }
    program.push(instruction(BPF_RET | BPF_K, 0, TC_ACT_SHOT));
    program
}

pub(super) async fn attach(
    host: &mut Handle,
    port: i32,
    hardware: [u8; 6],
    addresses: &[IpNet],
) -> Result<(), rtnetlink::Error> {
    let mut queue = TcMessage::with_index(port);
    (queue.header.parent, queue.header.handle) = (TcHandle::INGRESS, TcHandle { major: 0xffff, minor: 0 });
    let shared_filters = DefaultNla::new(TCA_EGRESS_BLOCK, crate::isolation::BLOCK.to_ne_bytes().into());
    queue.attributes = vec![TcAttribute::Kind("clsact".into()), TcAttribute::Other(shared_filters)];
    create(host, RouteNetlinkMessage::NewQueueDiscipline(queue)).await?;
    let program = program(hardware, addresses);
    let options = [
        TcFilterBpfOption::Other(DefaultNla::new(TCA_BPF_OPS_LEN, (program.len() as u16).to_ne_bytes().into())),
        TcFilterBpfOption::Other(DefaultNla::new(TCA_BPF_OPS, program.concat())),
        TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
    ];
    let mut filter = TcMessage::with_index(port);
    filter.header.parent = TcHandle { major: 0xffff, minor: TC_H_MIN_INGRESS };
    // The priority and the protocol.
    filter.header.info = TcHandle { major: 1, minor: (libc::ETH_P_ALL as u16).to_be() }.into();
    filter.attributes =
        vec![TcAttribute::Kind(TcFilterBpf::KIND.into()), TcAttribute::Options(options.map(TcOption::Bpf).into())];
    create(host, RouteNetlinkMessage::NewTrafficFilter(filter)).await
}

async fn create(host: &mut Handle, message: RouteNetlinkMessage) -> Result<(), rtnetlink::Error> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
    let mut responses = host.request(request)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response.payload
            && error.code.is_some()
        {
            return Err(rtnetlink::Error::NetlinkError(error));
        }
    }
    Ok(())
}
