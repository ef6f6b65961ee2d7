//! The server in the tests' pods. It is this test executable, which an ignored test turns into a server.
//!
//! An HTTP request or a UDP datagram gets a JSON reply with the pod's name, the local port and the client's address.
//! The pod `NAME` responds to `/fail/NAME` with status 500.

use serde_json::{Map, Value, json};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::signal::unix::{SignalKind, signal};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// HTTP and UDP on every address of the pod.
const PORTS: [u16; 4] = [8080, 8081, 8082, 8083];
/// HTTP on 127.0.0.1 only.
pub(super) const LOOPBACK_PORT: u16 = 8090;
/// Sends back what it receives.
pub(super) const ECHO_PORT: u16 = 8091;
/// The gRPC health service. `GET /serving/NAME` and `GET /not-serving/NAME` set the status of the service `NAME`.
pub(super) const GRPC_PORT: u16 = 9090;
/// The environment variable that holds the name with which the server replies.
pub(super) const NAME: &str = "BALSA_FIXTURE_NAME";

/// The command of a container that runs the server.
pub(super) fn command() -> Value {
    let program = std::env::current_exe().expect("the test executable has a path");
    let program = format!("/bin/{}", program.file_name().expect("the path names a file").display());
    json!([program, "--ignored", "--exact", "--nocapture", "network::fixture::serve"])
}

#[tokio::test]
#[ignore = "not a test: the network tests run it as the server in their pods"]
async fn serve() {
    let Ok(name) = std::env::var(NAME) else { return };
    let name: &'static str = name.leak();
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let (health, service) = tonic_health::server::health_reporter();
    let everywhere = |port| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    tokio::spawn(tonic::transport::Server::builder().add_service(service).serve(everywhere(GRPC_PORT)));
    tokio::spawn(echo(TcpListener::bind(everywhere(ECHO_PORT)).await.unwrap()));
    for address in PORTS.map(everywhere).into_iter().chain([(Ipv4Addr::LOCALHOST, LOOPBACK_PORT).into()]) {
        tokio::spawn(datagrams(UdpSocket::bind(address).await.unwrap(), name));
        let (listener, health) = (TcpListener::bind(address).await.unwrap(), health.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(respond(stream, name, health.clone()));
            }
        });
    }
    terminate.recv().await;
    // Open connections are not drained, as in an application without a graceful shutdown.
    std::process::exit(0);
}

fn reply(name: &str, local: SocketAddr, peer: SocketAddr) -> Value {
    json!({"pod": name, "port": local.port(), "peer": peer.ip().to_canonical()})
}

async fn datagrams(socket: UdpSocket, name: &str) -> std::io::Result<()> {
    loop {
        let (_, peer) = socket.recv_from(&mut [0; 64]).await?;
        drop(socket.send_to(reply(name, socket.local_addr()?, peer).to_string().as_bytes(), peer).await);
    }
}

async fn echo(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let (mut reader, mut writer) = stream.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
    }
}

async fn respond(mut stream: TcpStream, name: &str, health: HealthReporter) -> std::io::Result<()> {
    let mut body = reply(name, stream.local_addr()?, stream.peer_addr()?);
    let mut lines = BufReader::new(&mut stream).lines();
    let Some(request) = lines.next_line().await? else { return Ok(()) };
    let mut headers = Map::new();
    while let Some((name, value)) = lines.next_line().await?.as_deref().and_then(|line| line.split_once(':')) {
        // Repeated headers are joined, so that a test sees all of them.
        let name = name.to_ascii_lowercase();
        let earlier = headers.get(&name).and_then(Value::as_str).map(|text| format!("{text}, ")).unwrap_or_default();
        headers.insert(name, (earlier + value.trim()).into());
    }
    let path = request.split(' ').nth(1).unwrap_or_default();
    for (prefix, status) in [("/serving/", ServingStatus::Serving), ("/not-serving/", ServingStatus::NotServing)] {
        if let Some(service) = path.strip_prefix(prefix) {
            health.set_service_status(service, status).await;
        }
    }
    let status = if path.strip_prefix("/fail/") == Some(name) { "500 Failed" } else { "200 OK" };
    (body["path"], body["headers"]) = (path.into(), headers.into());
    let body = body.to_string();
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await
}
