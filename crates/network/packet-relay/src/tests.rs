//! The relay, over connections in memory.

use super::*;
use tokio::io::{DuplexStream, ReadHalf, WriteHalf};

const OPEN: Access = Access::Data(Relaying { bytes_per_second: None });

struct Worker {
    reader: Reader<ReadHalf<DuplexStream>>,
    writer: WriteHalf<DuplexStream>,
    access: Arc<Mutex<Access>>,
}

impl Worker {
    async fn connect(relay: &Arc<Relay>, name: &'static str, access: Access) -> io::Result<Worker> {
        let ((own, other), access) = (tokio::io::duplex(1 << 16), Arc::new(Mutex::new(access)));
        let (relay, current) = (relay.clone(), access.clone());
        tokio::spawn(async move { relay.serve(other, name, [192, 0, 2, 1].into(), || *current.lock()).await });
        let (reader, writer) = tokio::io::split(own);
        let mut worker = Worker { reader: Reader::new(reader, Duration::from_secs(1)), writer, access };
        worker.send(Header::Register, &[]).await;
        assert!(matches!(worker.reader.next().await?.header, Header::Welcome(_)));
        Ok(worker)
    }

    async fn send(&mut self, header: Header, payload: &[u8]) {
        self.writer.write_all(&header.frame(payload)).await.unwrap();
    }

    async fn is_closed(&mut self) -> bool {
        self.reader.next().await.is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof)
    }
}

fn data(peer: &str) -> Header {
    Header::Data { peer: peer.into(), stride: 1_400.try_into().unwrap() }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_does_not_read_delays_no_other() {
    let relay = Arc::default();
    let mut a = Worker::connect(&relay, "a", OPEN).await.unwrap();
    let mut b = Worker::connect(&relay, "b", OPEN).await.unwrap();
    let _stuck = Worker::connect(&relay, "stuck", OPEN).await.unwrap();
    for _ in 0..100 {
        a.send(data("stuck"), &[0; 60_000]).await;
    }
    a.send(data("b"), b"x").await;
    assert_eq!(b.reader.next().await.unwrap(), Frame { header: data("a"), payload: "x".into() });
    assert!(relay.counts().dropped_frames >= 80);
}

#[tokio::test(start_paused = true)]
async fn access_is_checked_with_each_heartbeat() {
    let relay = Arc::default();
    assert!(Worker::connect(&relay, "a", Access::Denied).await.is_err());
    let mut a = Worker::connect(&relay, "a", Access::Probes).await.unwrap();
    let mut b = Worker::connect(&relay, "b", Access::Probes).await.unwrap();
    a.send(data("b"), b"x").await;
    a.send(Header::Probe { peer: "b".into() }, b"y").await;
    assert_eq!(b.reader.next().await.unwrap().payload, "y");
    *a.access.lock() = Access::Denied;
    a.send(Header::Register, &[]).await;
    assert!(a.is_closed().await);
}

#[tokio::test(start_paused = true)]
async fn a_node_has_one_connection_which_a_malformed_frame_closes() {
    let relay = Arc::default();
    let mut old = Worker::connect(&relay, "a", OPEN).await.unwrap();
    let mut new = Worker::connect(&relay, "a", OPEN).await.unwrap();
    assert!(old.is_closed().await);
    assert_eq!(relay.counts().connections, 1);
    new.writer.write_all(&[0xff; 4]).await.unwrap();
    assert!(new.is_closed().await);
    assert_eq!(relay.counts(), Counts { connections: 0, forwarded_bytes: 0, dropped_frames: 1 });
}

#[test]
fn only_the_holder_of_a_ticket_learns_its_endpoint() {
    let (relay, address) = (Relay::default(), "192.0.2.1:9".parse().unwrap());
    let reflect = |ticket| relay.reflect(&Datagram::Reflect { ticket, nonce: 4 }.encode(64), address);
    assert_eq!(reflect(relay.ticket), Some(Datagram::Reflected { nonce: 4, address }.encode(0)));
    assert_eq!(reflect(!relay.ticket), None);
}
