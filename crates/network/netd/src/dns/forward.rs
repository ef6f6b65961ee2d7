//! Resolves names outside the cluster at the node's upstream servers, and caches the results.

use super::respond::PAYLOAD_BYTES_MAX;
use super::{read_message, write_message};
use fairness::{Slot, Slots};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use objects::network::StubDomains;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::{TcpStream, UdpSocket};

/// Queries that wait for an upstream server; each attempt has a socket. One namespace can have half of them.
/// Further ones get SERVFAIL.
const IN_FLIGHT_MAX: usize = 1_024;
/// A query is sent this often, to the servers in turn. A response to any attempt counts.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_EVERY: Duration = Duration::from_millis(700);
/// Less than the five seconds that a client waits by default.
const RESOLVE_MAX: Duration = Duration::from_millis(4_500);
const CACHED_MAX: usize = 4_096;
/// A result with more records is not cached, which bounds the cache to a few tens of megabytes.
const CACHED_RECORDS_MAX: usize = 32;
const TTL_MAX_S: u32 = 30;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Question {
    pub(super) name: Name,
    pub(super) ty: RecordType,
    /// The client's DO and CD bits.
    pub(super) dnssec: bool,
    pub(super) unchecked: bool,
}

#[derive(Clone)]
pub(super) struct Resolved {
    pub(super) code: ResponseCode,
    pub(super) answers: Vec<Record>,
    pub(super) authorities: Vec<Record>,
    pub(super) additionals: Vec<Record>,
}

pub(super) struct Forwarder {
    /// A server that responds in place of the first one moves to the front.
    upstreams: Mutex<Vec<SocketAddr>>,
    stubs: Mutex<StubDomains>,
    /// Each result with the time at which it expires.
    cache: Mutex<HashMap<Question, (Instant, Resolved)>>,
    in_flight: Slots<String>,
}

impl Default for Forwarder {
    fn default() -> Forwarder {
        Forwarder {
            upstreams: Mutex::default(),
            stubs: Mutex::default(),
            cache: Mutex::default(),
            in_flight: Slots::new(IN_FLIGHT_MAX, 1),
        }
    }
}

impl Resolved {
    fn records(&mut self) -> impl Iterator<Item = &mut Record> {
        self.answers.iter_mut().chain(&mut self.authorities).chain(&mut self.additionals)
    }

    /// Seconds for which the result may be cached. A negative result needs an SOA record (RFC 2308).
    fn lifetime(&mut self) -> u32 {
        let ttl = |record: &mut Record| match &record.data {
            RData::SOA(soa) => record.ttl.min(soa.minimum),
            _ => record.ttl,
        };
        let is_cacheable = [ResponseCode::NoError, ResponseCode::NXDomain].contains(&self.code)
            && self.records().count() <= CACHED_RECORDS_MAX;
        self.records().map(ttl).min().filter(|_| is_cacheable).unwrap_or(0).min(TTL_MAX_S)
    }
}

impl Forwarder {
    pub(super) fn set_upstreams(&self, upstreams: Vec<SocketAddr>) {
        let mut known = self.upstreams.lock();
        // The same servers keep the order of their responsiveness.
        if known.len() != upstreams.len() || !upstreams.iter().all(|server| known.contains(server)) {
            *known = upstreams;
        }
    }

    pub(super) fn admit(&self, tenant: String) -> Option<Slot<String>> {
        self.in_flight.try_take(tenant)
    }

    pub(super) fn cached(&self, question: &Question) -> Option<Resolved> {
        let cache = self.cache.lock();
        let (expires, resolved) = cache.get(question)?;
        let left = expires.checked_duration_since(Instant::now())?.as_secs() as u32;
        let mut resolved = resolved.clone();
        resolved.records().for_each(|record| record.ttl = left);
        Some(resolved)
    }

    pub(super) fn set_stubs(&self, stubs: StubDomains) {
        if std::mem::replace(&mut *self.stubs.lock(), stubs.clone()) != stubs {
            self.cache.lock().clear();
        }
    }

    /// The servers of the longest stub domain that contains the name, or else the node's.
    fn servers(&self, name: &Name) -> Vec<SocketAddr> {
        let name = name.to_ascii().to_lowercase();
        let name = name.trim_end_matches('.');
        let mut domains = std::iter::once(name).chain(name.match_indices('.').map(|(at, _)| &name[at + 1..]));
        let stubs = self.stubs.lock();
        domains.find_map(|domain| stubs.get(domain)).cloned().unwrap_or_else(|| self.upstreams.lock().clone())
    }

    /// `None` if no upstream server responds.
    pub(super) async fn resolve(&self, question: &Question) -> Option<Resolved> {
        let mut failure = None;
        let resolved = tokio::time::timeout(RESOLVE_MAX, self.ask_in_turn(question, &mut failure)).await;
        resolved.ok().flatten().or(failure)
    }

    /// The first useful response. The last SERVFAIL or REFUSED is left in `failure`.
    async fn ask_in_turn(&self, question: &Question, failure: &mut Option<Resolved>) -> Option<Resolved> {
        let mut servers = std::collections::VecDeque::from(self.servers(&question.name));
        let (first, mut attempts) = (servers.front().copied(), FuturesUnordered::new());
        for n_sent in 0.. {
            if n_sent < ATTEMPTS_MAX
                && let Some(server) = servers.pop_front()
            {
                servers.push_back(server);
                attempts.push(async move { (server, exchange(server, question).await) });
            }
            let Ok(ended) = tokio::time::timeout(ATTEMPT_EVERY, attempts.next()).await else { continue };
            let (server, result) = ended?;
            servers.retain(|other| *other != server);
            let Ok(message) = result else { continue };
            let code = message.response_code;
            let Message { answers, authorities, additionals, .. } = message;
            let mut resolved = Resolved { code, answers, authorities, additionals };
            if [ResponseCode::ServFail, ResponseCode::Refused].contains(&code) {
                *failure = Some(resolved);
                continue;
            }
            if Some(server) != first {
                self.upstreams.lock().sort_by_key(|other| *other != server);
            }
            self.remember(question, &mut resolved);
            return Some(resolved);
        }
        None
    }

    fn remember(&self, question: &Question, resolved: &mut Resolved) {
        let (seconds, now) = (resolved.lifetime(), Instant::now());
        resolved.records().for_each(|record| record.ttl = record.ttl.min(TTL_MAX_S));
        if seconds == 0 {
            return;
        }
        let mut cache = self.cache.lock();
        if cache.len() >= CACHED_MAX {
            // Dropping half of the live entries keeps the cost of an insertion constant on average.
            cache.retain(|_, (expires, _)| *expires > now && rand::random());
        }
        cache.insert(question.clone(), (now + Duration::from_secs(seconds.into()), resolved.clone()));
    }
}

/// Asks one server from a new socket, so that both the id and the source port are random.
async fn exchange(upstream: SocketAddr, question: &Question) -> io::Result<Message> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.metadata.checking_disabled = question.unchecked;
    query.queries.push(Query::query(question.name.clone(), question.ty));
    query.edns.insert(Edns::new()).set_max_payload(PAYLOAD_BYTES_MAX).set_dnssec_ok(question.dnssec);
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let parse = |bytes: &[u8]| {
        let is_ours = |message: &Message| {
            message.id == query.id && message.message_type == MessageType::Response && message.queries == query.queries
        };
        Message::from_vec(bytes).ok().filter(is_ours)
    };
    let any: IpAddr = if upstream.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(upstream).await?;
    socket.send(&bytes).await?;
    let mut buffer = vec![0; 4_096];
    loop {
        let size = socket.recv(&mut buffer).await?;
        // A truncated response may not parse, so its flag is read from the header.
        if size > 2 && buffer[..2] == bytes[..2] && buffer[2] & 0x02 != 0 {
            break;
        }
        if let Some(response) = parse(&buffer[..size]) {
            return Ok(response);
        }
    }
    let mut stream = TcpStream::connect(upstream).await?;
    write_message(&mut stream, &bytes).await?;
    parse(&read_message(&mut stream, u16::MAX.into()).await?).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
