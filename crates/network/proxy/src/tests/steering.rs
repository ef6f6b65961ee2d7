//! Requests to the endpoints of a suspected node. That node is 127.0.0.2, and its backend never responds.

use super::{Fixture, GET, PATIENCE, Service, read_head};
use netplan::suspicion::Suspects;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

struct Backends {
    fixture: Fixture,
    healthy: TcpListener,
    silent: TcpListener,
}

fn suspects(networks: &[&str]) -> Suspects {
    networks.iter().map(|network| network.parse().unwrap()).collect()
}

async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let mut stream = tokio::time::timeout(PATIENCE, listener.accept()).await.unwrap().unwrap().0;
    let head = read_head(&mut stream).await;
    (stream, head)
}

async fn respond(mut stream: TcpStream, status: u16) {
    let head = format!("HTTP/1.1 {status} OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
}

impl Backends {
    async fn new() -> Backends {
        let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let backends: [SocketAddr; 2] = [&healthy, &silent].map(|listener| listener.local_addr().unwrap());
        let service = Service { path: "/", app_protocol: None, backends: &backends };
        Backends { fixture: Fixture::of(&[service], PATIENCE.as_secs()).await, healthy, silent }
    }

    fn suspect(&self, networks: &[&str]) {
        self.fixture._running.1.set_suspects(suspects(networks));
    }

    /// Sends a request to the silent backend, which then becomes a suspect. Returns both ends of the exchange.
    async fn stranded(&self, method: &str) -> (TcpStream, TcpStream) {
        self.suspect(&["127.0.0.1/32"]);
        let request = format!("{method} / HTTP/1.1\r\nHost: web.example\r\nContent-Length: 4\r\n\r\nbody");
        let client = self.fixture.open(&request).await;
        let (backend, _) = accept(&self.silent).await;
        self.suspect(&["127.0.0.2/32"]);
        (client, backend)
    }
}

#[tokio::test]
async fn an_idempotent_request_is_repeated_with_its_body() {
    let backends = Backends::new().await;
    for method in ["GET", "PUT", "DELETE"] {
        let (mut client, silent) = backends.stranded(method).await;
        // A write waits until its connection ends, as it does at the pod's eviction.
        let _silent = (method == "GET").then_some(silent);
        let ((mut stream, head), mut body) = (accept(&backends.healthy).await, [0; 4]);
        stream.read_exact(&mut body).await.unwrap();
        assert!(head.starts_with(method) && body == *b"body", "{head}");
        respond(stream, 200).await;
        assert!(read_head(&mut client).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test]
async fn a_suspicion_neither_repeats_nor_ends_a_write() {
    let backends = Backends::new().await;
    for method in ["POST", "PATCH", "PUT", "DELETE"] {
        let (mut client, mut suspected) = backends.stranded(method).await;
        // New requests avoid the suspect, and are the only ones that the other backend receives.
        for _ in 0..4 {
            let _next = backends.fixture.open(GET).await;
            let (stream, head) = accept(&backends.healthy).await;
            assert!(head.starts_with("GET"), "{head}");
            respond(stream, 200).await;
        }
        suspected.read_exact(&mut [0; 4]).await.unwrap();
        respond(suspected, 201).await;
        assert!(read_head(&mut client).await.starts_with("HTTP/1.1 201"));
    }
}

#[test]
fn the_last_endpoints_stay_and_a_retry_prefers_a_trusted_one() {
    let targets = [1, 2, 3].map(|host| SocketAddr::from(([10, 0, host, 1], 80)));
    let steering = crate::steering::Steering::default();
    steering.set(suspects(&["10.0.2.0/24"]));
    assert_eq!(*steering.trusted(&targets), [targets[0], targets[2]]);
    assert_eq!(
        [steering.after(targets[0], &targets), steering.after(targets[0], &targets[..2])],
        [targets[2], targets[1]]
    );
    steering.set(suspects(&["10.0.0.0/16"]));
    assert_eq!((&*steering.trusted(&targets), steering.after(targets[2], &targets)), (&targets[..], targets[0]));
}
