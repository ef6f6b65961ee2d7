//! The DNS server on loopback, with a local upstream server.

use super::*;
use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{self, Name, RData, RecordType};
use netplan::Change;
use std::sync::atomic::AtomicUsize;

const LOOPBACK: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);
const PATIENCE: Duration = Duration::from_secs(20);

struct Fixture {
    server: Server,
    address: SocketAddr,
}

impl Fixture {
    fn new() -> Fixture {
        let mut server = Server::new(PathBuf::new());
        // The UDP port with the number of a free TCP port may be taken.
        let listening = (0..10).find_map(|_| start(&server.state, LOOPBACK).ok()).unwrap();
        let address = listening.address;
        server.listening = Some(listening);
        Fixture { server, address }
    }

    fn set(&self, service: &str, records: Option<Vec<Record>>) {
        let key = Key::Name(format!("local.cluster.svc.shop.{service}").into());
        self.server.update([(key, Change { old: None, new: records })].into());
    }

    async fn send(&self, datagrams: &[&[u8]]) -> Message {
        let socket = tokio::net::UdpSocket::bind(LOOPBACK).await.unwrap();
        for datagram in datagrams {
            socket.send_to(datagram, self.address).await.unwrap();
        }
        let mut buffer = [0; 4_096];
        let size = tokio::time::timeout(PATIENCE, socket.recv(&mut buffer)).await.unwrap().unwrap();
        Message::from_vec(&buffer[..size]).unwrap()
    }

    async fn ask(&self, name: &str) -> Message {
        let query = query(name);
        let response = self.send(&[&query.to_vec().unwrap()]).await;
        assert_eq!(response.id, query.id);
        response
    }
}

fn query(name: &str) -> Message {
    let mut query = Message::query();
    query.queries.push(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    query
}

fn answers(response: &Message) -> Vec<String> {
    response.answers.iter().map(|record| record.data.to_string()).collect()
}

/// A server that gives every name the address 192.0.2.7, and the count of its queries.
async fn upstream() -> (SocketAddr, Arc<AtomicUsize>) {
    let (socket, count) = (tokio::net::UdpSocket::bind(LOOPBACK).await.unwrap(), Arc::<AtomicUsize>::default());
    let (address, counted) = (socket.local_addr().unwrap(), count.clone());
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((size, client)) = socket.recv_from(&mut buffer).await {
            counted.fetch_add(1, Ordering::Relaxed);
            let mut message = Message::from_vec(&buffer[..size]).unwrap();
            message.metadata.message_type = MessageType::Response;
            let data = RData::from(IpAddr::from([192, 0, 2, 7]));
            message.answers.push(rr::Record::from_rdata(message.queries[0].name.clone(), 3_600, data));
            socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        }
    });
    (address, count)
}

#[tokio::test]
async fn a_change_to_the_zone_shows_in_the_next_response() {
    let fixture = Fixture::new();
    for host in [1, 2] {
        fixture.set("web", Some(vec![Record::Address([10, 96, 0, host].into())]));
        for _ in 0..2 {
            assert_eq!(answers(&fixture.ask("WEB.shop.svc.cluster.local.").await), [format!("10.96.0.{host}")]);
        }
    }
    fixture.set("web", None);
    let response = fixture.ask("WEB.shop.svc.cluster.local.").await;
    assert_eq!(
        (response.response_code, response.authorities[0].record_type()),
        (ResponseCode::NXDomain, RecordType::SOA)
    );
}

#[tokio::test]
async fn a_long_response_is_truncated_over_udp_and_complete_over_tcp() {
    let fixture = Fixture::new();
    fixture.set("db", Some((0..200).map(|host| Record::Address([10, 244, 0, host].into())).collect()));
    assert!(fixture.ask("db.shop.svc.cluster.local.").await.truncation);
    let mut stream = TcpStream::connect(fixture.address).await.unwrap();
    write_message(&mut stream, &query("db.shop.svc.cluster.local.").to_vec().unwrap()).await.unwrap();
    let response = Message::from_vec(&read_message(&mut stream, usize::MAX).await.unwrap()).unwrap();
    assert_eq!((response.truncation, response.answers.len()), (false, 200));
}

#[tokio::test]
async fn other_names_are_forwarded_past_a_silent_server_and_cached() {
    let (fixture, silent, (working, count)) = (Fixture::new(), UdpSocket::bind(LOOPBACK).unwrap(), upstream().await);
    assert_eq!(fixture.ask("example.test.").await.response_code, ResponseCode::ServFail);
    fixture.server.state.forwarder.set_upstreams(vec![silent.local_addr().unwrap(), working]);
    let response = fixture.ask("example.test.").await;
    assert_eq!((answers(&response), response.answers[0].ttl), (vec!["192.0.2.7".into()], 30));
    fixture.set("out", Some(vec![Record::Alias("example.test".into())]));
    assert_eq!(answers(&fixture.ask("out.shop.svc.cluster.local.").await), ["example.test.", "192.0.2.7"]);
    assert_eq!(fixture.ask("missing.shop.svc.cluster.local.").await.response_code, ResponseCode::NXDomain);
    assert_eq!(count.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_loop_of_aliases_fails() {
    let fixture = Fixture::new();
    fixture.set("a", Some(vec![Record::Alias("a.shop.svc.cluster.local".into())]));
    assert_eq!(fixture.ask("a.shop.svc.cluster.local.").await.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn malformed_queries_are_rejected_and_responses_are_ignored() {
    let fixture = Fixture::new();
    let valid = query("a.shop.svc.cluster.local.").to_vec().unwrap();
    let mut response = valid.clone();
    response[2] |= 0x80;
    let first = fixture.send(&[b"", b"x", &response, &valid[..valid.len() - 3]]).await;
    assert_eq!(first.response_code, ResponseCode::FormErr);

    let mut rng = stdx::Rng::new(1);
    for _ in 0..5_000 {
        let mut bytes = valid.clone();
        for _ in 0..3 {
            bytes[rng.below(valid.len() as u64) as usize] = rng.next_u64() as u8;
        }
        if let Decision::Respond { bytes: response, .. } =
            respond::decide(&fixture.server.state, &bytes, Transport::Udp, [10, 0, 0, 1].into())
        {
            assert!(response.len() <= 512 && (response.is_empty() || response[..2] == bytes[..2]), "{bytes:?}");
        }
    }
}

/// A server that ignores its first queries, and passes the next one on to a working server after a delay.
async fn unreliable_upstream(n_lost: usize, delay: Duration) -> SocketAddr {
    let (socket, (working, _)) = (tokio::net::UdpSocket::bind(LOOPBACK).await.unwrap(), upstream().await);
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        for _ in 0..n_lost {
            socket.recv_from(&mut buffer).await.unwrap();
        }
        let (size, client) = socket.recv_from(&mut buffer).await.unwrap();
        let relay = tokio::net::UdpSocket::bind(LOOPBACK).await.unwrap();
        relay.send_to(&buffer[..size], working).await.unwrap();
        let size = relay.recv(&mut buffer).await.unwrap();
        tokio::time::sleep(delay).await;
        socket.send_to(&buffer[..size], client).await.unwrap();
    });
    address
}

#[tokio::test]
async fn a_lost_query_is_repeated_and_a_late_response_counts() {
    for (n_lost, delay_ms) in [(1, 0), (0, 1_800)] {
        let fixture = Fixture::new();
        let upstream = unreliable_upstream(n_lost, Duration::from_millis(delay_ms)).await;
        fixture.server.state.forwarder.set_upstreams(vec![upstream]);
        assert_eq!(answers(&fixture.ask("example.test.").await), ["192.0.2.7"]);
    }
}

#[tokio::test]
async fn only_names_of_a_stub_domain_go_to_its_servers() {
    let (fixture, (stub, _)) = (Fixture::new(), upstream().await);
    fixture.server.set_stubs([("corp.test".into(), vec![stub])].into());
    assert_eq!(answers(&fixture.ask("db.Corp.test.").await), ["192.0.2.7"]);
    assert_eq!(fixture.ask("notcorp.test.").await.response_code, ResponseCode::ServFail);
}

#[test]
fn the_pods_of_a_namespace_leave_room_for_the_queries_of_another() {
    let (state, pod) = (State::default(), |host: u8| IpAddr::from([10, 0, 0, host]));
    *state.namespaces.write() = (0..20).map(|host| (pod(host), "hostile".into())).collect();
    let admit = |host| state.forwarder.admit(state.tenant(pod(host)));
    let waiting = Vec::from_iter((0..20).flat_map(|host| std::iter::from_fn(move || admit(host))));
    assert!(waiting.len() == 512 && admit(20).is_some());
}
