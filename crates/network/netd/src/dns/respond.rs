//! Turns a query into a response from the cluster's zone or the cache, or into a query to forward.

use super::State;
use super::forward::{Question, Resolved};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use netplan::dns::{self, Lookup, Zone};
use objects::network::CLUSTER_DOMAIN;
use std::net::IpAddr;

/// The TTL of cluster records and of their absence. It is short because a headless Service changes with its pods.
const TTL_S: u32 = 5;
/// The largest UDP response, which avoids fragmentation (DNS flag day 2020).
pub(super) const PAYLOAD_BYTES_MAX: u16 = 1_232;
/// ExternalName Services that may follow one another.
const ALIASES_MAX: usize = 8;
const HEADER_BYTES: usize = 12;
/// An A record with a compressed name.
const RECORD_BYTES_MIN: usize = 16;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

pub(super) enum Decision {
    Ignore,
    /// `is_reusable`: the same query gets the same response until the zone changes.
    Respond {
        bytes: Vec<u8>,
        is_reusable: bool,
    },
    Forward(Box<Pending>),
}

/// A response that waits for an upstream server.
pub(super) struct Pending {
    response: Message,
    question: Question,
    bytes_max: usize,
    _permit: fairness::Slot<String>,
}

impl Pending {
    pub(super) async fn resolve(mut self, state: &State) -> Vec<u8> {
        match state.forwarder.resolve(&self.question).await {
            Some(resolved) => complete(&mut self.response, resolved),
            None => self.response.metadata.response_code = ResponseCode::ServFail,
        }
        encode(self.response, self.bytes_max)
    }
}

fn complete(response: &mut Message, resolved: Resolved) {
    response.metadata.response_code = resolved.code;
    response.answers.extend(resolved.answers);
    response.authorities = resolved.authorities;
    response.additionals = resolved.additionals;
}

/// Encodes a response. If it is too long, its additional section is dropped. If it is still too long, it is truncated and
/// the TC bit is set, so that the client retries over TCP.
fn encode(mut response: Message, bytes_max: usize) -> Vec<u8> {
    loop {
        match response.to_vec() {
            Ok(bytes) if bytes.len() <= bytes_max => return bytes,
            _ if !response.additionals.is_empty() => response.additionals.clear(),
            _ if response.answers.is_empty() && response.authorities.is_empty() => return Vec::new(),
            _ => {
                response.metadata.truncation = true;
                response.authorities.clear();
                response.answers.truncate(response.answers.len() / 2);
            }
        }
    }
}

pub(super) fn decide(state: &State, bytes: &[u8], transport: Transport, client: IpAddr) -> Decision {
    // Responding to a response could start an endless exchange.
    if bytes.len() < HEADER_BYTES || bytes[2] & 0x80 != 0 {
        return Decision::Ignore;
    }
    let Ok(query) = Message::from_vec(bytes) else {
        let response =
            Message::error_msg(u16::from_be_bytes([bytes[0], bytes[1]]), OpCode::Query, ResponseCode::FormErr);
        return Decision::Respond { bytes: encode(response, HEADER_BYTES), is_reusable: false };
    };
    let bytes_max =
        usize::from(if transport == Transport::Tcp { u16::MAX } else { query.max_payload().min(PAYLOAD_BYTES_MAX) });
    let mut response = Message::new(query.id, MessageType::Response, query.op_code);
    response.metadata.recursion_desired = query.recursion_desired;
    response.metadata.checking_disabled = query.checking_disabled;
    response.metadata.recursion_available = true;
    response.queries.extend(query.queries.first().cloned());
    if query.edns.is_some() {
        response.edns.insert(Edns::new()).set_max_payload(PAYLOAD_BYTES_MAX);
    }
    let mut is_reusable = true;
    match &query.queries[..] {
        _ if query.op_code != OpCode::Query => response.metadata.response_code = ResponseCode::NotImp,
        _ if query.version() > 0 => response.metadata.response_code = ResponseCode::BADVERS,
        [one] if one.query_class != DNSClass::IN || [RecordType::AXFR, RecordType::IXFR].contains(&one.query_type) => {
            response.metadata.response_code = ResponseCode::Refused;
        }
        [one] => {
            let label = one.name.iter().next().and_then(|label| str::from_utf8(label).ok());
            stdx::contain::panic_if_planted(stdx::contain::Unit::Connection, label.unwrap_or(""));
            let foreign = answer_locally(&state.zone.read(), one, bytes_max, &mut response);
            if let Some(name) = foreign {
                let dnssec = query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
                let question = Question {
                    name: name.to_lowercase(),
                    ty: one.query_type,
                    dnssec,
                    unchecked: query.checking_disabled,
                };
                if let Some(cached) = state.forwarder.cached(&question) {
                    complete(&mut response, cached);
                } else if let Some(_permit) = state.forwarder.admit(state.tenant(client)) {
                    return Decision::Forward(Box::new(Pending { response, question, bytes_max, _permit }));
                } else {
                    (response.metadata.response_code, is_reusable) = (ResponseCode::ServFail, false);
                }
            } else if response.answers.len() > 1 && response.answers[0].record_type() != RecordType::CNAME {
                // Many clients use the first address.
                let first = rand::random_range(0..response.answers.len());
                response.answers.rotate_left(first);
                is_reusable = false;
            }
        }
        _ => response.metadata.response_code = ResponseCode::FormErr,
    }
    Decision::Respond { bytes: encode(response, bytes_max), is_reusable }
}

fn absolute(name: &str) -> Name {
    Name::from_labels(name.split('.').map(str::as_bytes)).unwrap_or_else(|_| Name::root())
}

fn lookup<'a>(zone: &'a Zone, name: &Name) -> Lookup<'a> {
    let text = name.to_ascii().to_ascii_lowercase();
    let reverse = text.ends_with(".arpa.").then(|| name.parse_arpa_name().ok()).flatten();
    match reverse.filter(|network| network.prefix_len() == network.max_prefix_len()) {
        Some(network) => zone.lookup_address(network.addr()),
        None => zone.lookup(text.trim_end_matches('.')),
    }
}

fn type_of(record: &dns::Record) -> RecordType {
    match record {
        dns::Record::Address(IpAddr::V4(_)) => RecordType::A,
        dns::Record::Address(IpAddr::V6(_)) => RecordType::AAAA,
        dns::Record::Alias(_) => RecordType::CNAME,
        dns::Record::Service { .. } => RecordType::SRV,
        dns::Record::Pointer(_) => RecordType::PTR,
        dns::Record::Text(_) => RecordType::TXT,
    }
}

fn data(record: &dns::Record) -> RData {
    match record {
        dns::Record::Address(address) => RData::from(*address),
        dns::Record::Alias(target) => RData::CNAME(CNAME(absolute(target))),
        dns::Record::Service { port, target } => RData::SRV(SRV::new(0, 100, *port, absolute(target))),
        dns::Record::Pointer(target) => RData::PTR(PTR(absolute(target))),
        dns::Record::Text(text) => {
            RData::TXT(TXT::try_new([text.as_bytes()].into_iter()).expect("the zone's texts are short constants"))
        }
    }
}

fn start_of_authority() -> Record {
    let (server, mailbox) =
        (absolute(&format!("ns.dns.{CLUSTER_DOMAIN}")), absolute(&format!("hostmaster.{CLUSTER_DOMAIN}")));
    let soa = SOA::new(server, mailbox, 1, 7_200, 1_800, 86_400, TTL_S);
    Record::from_rdata(absolute(CLUSTER_DOMAIN), TTL_S, RData::SOA(soa))
}

/// Adds what the zone has for a query. Returns the name that must be resolved upstream, if the query or its alias
/// leads out of the cluster.
fn answer_locally(zone: &Zone, query: &Query, bytes_max: usize, response: &mut Message) -> Option<Name> {
    let (mut name, wanted) = (query.name.clone(), query.query_type);
    for _ in 0..ALIASES_MAX {
        let records = match lookup(zone, &name) {
            Lookup::Foreign => return Some(name),
            Lookup::Found(records) => records,
            Lookup::NoSuchName => {
                response.metadata.response_code = ResponseCode::NXDomain;
                Default::default()
            }
        };
        response.metadata.authoritative = true;
        if let [alias @ dns::Record::Alias(target)] = &records[..]
            && wanted != RecordType::CNAME
        {
            response.answers.push(Record::from_rdata(
                std::mem::replace(&mut name, absolute(target)),
                TTL_S,
                data(alias),
            ));
            continue;
        }
        let before = response.answers.len();
        let mut matching =
            Vec::from_iter(records.iter().filter(|record| [RecordType::ANY, type_of(record)].contains(&wanted)));
        // One more than can fit, so that the response is marked as truncated.
        let n_max = bytes_max / RECORD_BYTES_MIN + 1;
        if matching.len() > n_max {
            let first = rand::random_range(0..matching.len());
            matching.rotate_left(first);
            matching.truncate(n_max);
        }
        for record in matching {
            response.answers.push(Record::from_rdata(name.clone(), TTL_S, data(record)));
            if let dns::Record::Service { target, .. } = record {
                add_addresses(zone, target, response);
            }
        }
        if wanted == RecordType::SOA && name == absolute(CLUSTER_DOMAIN) {
            response.answers.push(start_of_authority());
        } else if response.answers.len() == before {
            response.authorities.push(start_of_authority());
        }
        return None;
    }
    response.answers.clear();
    response.metadata.response_code = ResponseCode::ServFail;
    None
}

fn add_addresses(zone: &Zone, target: &str, response: &mut Message) {
    let Lookup::Found(records) = zone.lookup(target) else { return };
    let name = absolute(target);
    // A target can have as many addresses as there are targets.
    let has_room = response.additionals.len() <= usize::from(u16::MAX) / RECORD_BYTES_MIN;
    if has_room && response.additionals.last().is_none_or(|last| last.name != name) {
        let addresses = records.iter().filter(|record| matches!(record, dns::Record::Address(_)));
        response.additionals.extend(addresses.map(|address| Record::from_rdata(name.clone(), TTL_S, data(address))));
    }
}
