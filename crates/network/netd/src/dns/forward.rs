//! Resolves names outside the cluster at the node's upstream servers, and caches the results.

use super::respond::PAYLOAD_BYTES_MAX;
use super::{read_message, write_message};
use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Queries that wait for an upstream server; each has a socket. Further ones get SERVFAIL.
const IN_FLIGHT_MAX: usize = 512;
/// Three servers are tried within the five seconds that a client waits by default.
const UPSTREAMS_MAX: usize = 3;
const UPSTREAM_TIMEOUT: Duration = Duration::from_millis(1_500);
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
    /// A server that failed moves to the end.
    upstreams: Mutex<Vec<SocketAddr>>,
    /// Each result with the time at which it expires.
    cache: Mutex<HashMap<Question, (Instant, Resolved)>>,
    in_flight: Arc<Semaphore>,
}

impl Default for Forwarder {
    fn default() -> Forwarder {
        Forwarder {
            upstreams: Mutex::default(),
            cache: Mutex::default(),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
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
        *self.upstreams.lock() = upstreams;
    }

    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        self.in_flight.clone().try_acquire_owned().ok()
    }

    pub(super) fn cached(&self, question: &Question) -> Option<Resolved> {
        let cache = self.cache.lock();
        let (expires, resolved) = cache.get(question)?;
        let left = expires.checked_duration_since(Instant::now())?.as_secs() as u32;
        let mut resolved = resolved.clone();
        resolved.records().for_each(|record| record.ttl = left);
        Some(resolved)
    }

    /// `None` if no upstream server responds.
    pub(super) async fn resolve(&self, question: &Question) -> Option<Resolved> {
        let upstreams = self.upstreams.lock().clone();
        let mut last = None;
        for upstream in upstreams.into_iter().take(UPSTREAMS_MAX) {
            let Ok(Ok(message)) = tokio::time::timeout(UPSTREAM_TIMEOUT, exchange(upstream, question)).await else {
                tracing::debug!(%upstream, "an upstream DNS server did not respond");
                self.upstreams.lock().sort_by_key(|server| *server == upstream);
                continue;
            };
            let code = message.response_code;
            let Message { answers, authorities, additionals, .. } = message;
            let resolved = last.insert(Resolved { code, answers, authorities, additionals });
            if ![ResponseCode::ServFail, ResponseCode::Refused].contains(&code) {
                self.remember(question, resolved);
                break;
            }
        }
        last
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
