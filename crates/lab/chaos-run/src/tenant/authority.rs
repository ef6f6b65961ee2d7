//! A local ACME CA, and the server to which it sends its challenges. That server is also the backend of the routes.

use anyhow::{Context, Result};
use objects::{Value, json};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

/// The challenges for the hosts of this domain get no response.
pub(super) const SILENT_DOMAIN: &str = "hostile.test";
const SILENCE: Duration = Duration::from_secs(60);

/// Everything stops when this is dropped.
pub(super) struct Authority {
    /// The data of the ConfigMap `balsa-edge`.
    pub(super) settings: Value,
    pub(super) directory: SocketAddr,
    pub(super) backend: SocketAddr,
    _processes: [Child; 2],
    _servers: JoinSet<()>,
    _files: tempfile::TempDir,
}

fn free_address(ip: IpAddr) -> Result<SocketAddr> {
    Ok(std::net::TcpListener::bind((ip, 0))?.local_addr()?)
}

fn start(command: &mut Command) -> Result<Child> {
    let started = command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn();
    started.context("tenant.edge needs pebble and pebble-challtestsrv; install the package pebble")
}

/// Passes a challenge on to the proxy, or responds with 200 if there is none.
async fn respond(mut client: TcpStream, proxy: Option<SocketAddr>) -> std::io::Result<()> {
    let mut head = vec![0; 8_192];
    let size = client.read(&mut head).await?;
    let Some(proxy) = proxy else {
        return client.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").await;
    };
    if String::from_utf8_lossy(&head[..size]).contains(SILENT_DOMAIN) {
        tokio::time::sleep(SILENCE).await;
        return Ok(());
    }
    let mut server = TcpStream::connect(proxy).await?;
    server.write_all(&head[..size]).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

async fn serve(listener: TcpListener, proxy: Option<SocketAddr>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(respond(client, proxy));
    }
}

impl Authority {
    /// The CA resolves every name to loopback, and contacts no other host.
    pub(super) async fn start(proxy: SocketAddr) -> Result<Authority> {
        // This host's address on the link of the development cluster.
        let route = std::net::UdpSocket::bind(SocketAddr::new(
            if proxy.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() },
            0,
        ))?;
        let (link, loopback) =
            (route.connect(proxy).and_then(|()| route.local_addr())?.ip(), Ipv4Addr::LOCALHOST.into());
        let (challenges, backend) = (TcpListener::bind((loopback, 0)).await?, TcpListener::bind((link, 0)).await?);
        let (directory, dns, port) = (free_address(link)?, free_address(loopback)?, challenges.local_addr()?.port());
        let (files, server) = (tempfile::tempdir()?, rcgen::generate_simple_self_signed([link.to_string()])?);
        let config = json!({"pebble": {
            "listenAddress": directory, "certificate": "cert", "privateKey": "key", "httpPort": port, "tlsPort": port,
        }});
        for (name, text) in
            [("cert", server.cert.pem()), ("key", server.signing_key.serialize_pem()), ("config", config.to_string())]
        {
            std::fs::write(files.path().join(name), text)?;
        }
        let mut resolver = Command::new("pebble-challtestsrv");
        resolver.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6=", "-defaultIPv4=127.0.0.1"]);
        resolver.args([format!("-dns01={dns}"), format!("-management={}", free_address(loopback)?)]);
        let mut pebble = Command::new("pebble");
        pebble.args(["-config=config", &format!("-dnsserver={dns}")]).current_dir(&files);
        pebble.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
        Ok(Authority {
            settings: json!({"acmeDirectory": format!("https://{directory}/dir"), "acmeCA": server.cert.pem()}),
            directory,
            backend: backend.local_addr()?,
            _processes: [start(&mut resolver)?, start(&mut pebble)?],
            _servers: JoinSet::from_iter([serve(challenges, Some(proxy)), serve(backend, None)]),
            _files: files,
        })
    }
}
