//! Sends traffic through each feature that the GatewayClass advertises. The cases are in `features.yaml`.

use super::tls_annotations::{AnyServer, Identity};
use super::{PATIENCE, echo, listener};
use crate::{Ports, Proxy, datagrams};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use netplan::routes::Routes;
use netplan::{Cluster, Dirty, interned, project};
use objects::kinds::definition::id_of;
use objects::strategy::Objects;
use objects::{Key, KindId, Record, Revision, Value, ValueExt, json, registry};
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

const KINDS: [(&str, &str); 10] = [
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("ListenerSet", "listenersets"),
    ("ReferenceGrant", "referencegrants"),
    ("BackendTLSPolicy", "backendtlspolicies"),
    ("HTTPRoute", "httproutes"),
    ("GRPCRoute", "grpcroutes"),
    ("TLSRoute", "tlsroutes"),
    ("TCPRoute", "tcproutes"),
    ("UDPRoute", "udproutes"),
];
/// A Gateway with its own address gets this plus a listener's port as the node port.
const NODE_PORTS: u16 = 30_000;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Case {
    has_pool: bool,
    gateway: BTreeMap<String, Value>,
    rules: Vec<Value>,
    objects: Vec<Value>,
    checks: BTreeMap<String, Vec<String>>,
}

#[derive(Default)]
struct Stored(Vec<Arc<Record>>);

impl Objects for Stored {
    fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        self.0.iter().find(|record| record.key == *key)
    }

    fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
        Box::new(self.0.iter().filter(move |record| record.key.kind == kind))
    }
}

fn uid_of(kind: &str) -> String {
    format!("{:08x}", KINDS.iter().position(|(known, _)| *known == kind).unwrap())
}

impl Stored {
    fn add(&mut self, kind: KindId, namespace: &str, name: &str, mut object: Value) {
        object.set("metadata.name", name);
        object.set("metadata.namespace", namespace);
        object.default_to("metadata.uid", name);
        let record = Record::restore(Key::new(kind, namespace, name), Revision(1), object.to_string().into());
        self.0.push(Arc::new(record.unwrap()));
    }

    fn add_custom(&mut self, kind: &str, namespace: &str, name: &str, spec: Value) {
        self.add(id_of(&uid_of(kind)), namespace, name, json!({"spec": spec}));
    }

    fn of(case: &Case, identity: &Identity) -> Stored {
        let mut stored = Stored::default();
        for (kind, plural) in KINDS {
            let versions = json!([{"name": "v1", "served": true, "storage": true}]);
            let names = json!({"kind": kind, "plural": plural});
            let spec = json!({"group": gateway::GROUP, "scope": "Namespaced", "names": names, "versions": versions});
            let status = json!({"conditions": [{"type": "Established", "status": "True"}]});
            let definition = json!({"metadata": {"uid": uid_of(kind)}, "spec": spec, "status": status});
            stored.add(registry::DEFINITION, "", &format!("{plural}.{}", gateway::GROUP), definition);
        }
        if case.has_pool {
            let (key, data) = (objects::network::key(), json!({"loadBalancerPool": "192.0.2.200-192.0.2.210"}));
            stored.add(key.kind, &key.namespace, &key.name, json!({"data": data}));
        }
        let encoded = |pem: String| base64::Engine::encode(&base64::prelude::BASE64_STANDARD, pem);
        let pair =
            json!({"tls.crt": encoded(identity.certificate.pem()), "tls.key": encoded(identity.key.serialize_pem())});
        stored.add(registry::SECRET, "shop", "certificate", json!({"data": pair}));
        stored.add(registry::CONFIG_MAP, "shop", "ca", json!({"data": {"ca.crt": identity.ca.pem()}}));
        stored.add_custom("GatewayClass", "", "c", json!({"controllerName": gateway::CONTROLLER}));
        let mut spec = json!(case.gateway);
        spec.set("gatewayClassName", "c");
        spec.default_to("listeners", json!([{"name": "http", "port": 80, "protocol": "HTTP"}]));
        stored.add_custom("Gateway", "shop", "g", spec);
        let route = json!({"kind": "HTTPRoute", "rules": case.rules});
        for (i, object) in case.objects.iter().chain([&route].into_iter().take(case.rules.len())).enumerate() {
            let (mut spec, namespace) = (object.clone(), object.at("namespace").as_str().unwrap_or("shop"));
            spec.default_to("parentRefs", json!([{"name": "g"}]));
            stored.add_custom(object.text("kind"), namespace, &format!("o{i}"), spec);
        }
        stored
    }

    /// Creates the Service that the leader would give a Gateway with its own address.
    fn add_own_services(&mut self) {
        for own in gateway::resolve(self).own_addresses.into_values().filter(|own| own.requested.is_ok()) {
            let port = |(protocol, port): &(&str, u16)| json!({"protocol": protocol, "port": port, "nodePort": NODE_PORTS + port});
            let owner = json!({"apiVersion": "v1", "kind": "Gateway", "name": "g", "uid": "g", "controller": true});
            let spec = json!({"ports": Value::from_iter(own.ports.iter().map(port))});
            let service = json!({"metadata": {"ownerReferences": [owner]}, "spec": spec});
            self.add(registry::SERVICE, "shop", &own.service_key.name, service);
        }
    }
}

/// `NAME PATH` of each request that a backend has received.
type Received = Arc<Mutex<Vec<String>>>;

/// Describes the request. The first request for a path with `-once` fails in the way that the path names.
async fn respond(
    label: String,
    received: Received,
    request: http::Request<Incoming>,
) -> Result<http::Response<Full<Bytes>>, &'static str> {
    let (path, name) = (request.uri().path(), label.split(' ').next().unwrap());
    let line = format!("{name} {path}");
    let is_first = !received.lock().contains(&line);
    received.lock().push(line);
    let status = match (path, is_first) {
        ("/hang", _) | ("/hang-once", true) => std::future::pending().await,
        ("/close-once", true) => return Err("closed"),
        ("/fail-once" | "/fail-once-unlisted", true) => 500,
        _ => 200,
    };
    let target = request.uri().path_and_query().unwrap();
    let body = format!("[{label} {:?} {} {target}] {:?}", request.version(), request.method(), request.headers());
    Ok(http::Response::builder().status(status).header("x-backend", "1").body(body.into()).unwrap())
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, label: String, received: Received) {
    let service = hyper::service::service_fn(move |request| respond(label.clone(), received.clone(), request));
    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    drop(builder.serve_connection(TokioIo::new(stream), service).await);
}

/// The backend `secure` expects TLS.
async fn backend(name: &'static str, identity: &Identity, received: Received) -> SocketAddr {
    let (mut roots, (chain, key), (listener, address)) = (RootCertStore::empty(), identity.der(), listener().await);
    roots.add(identity.ca.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), pki::tls::provider())
        .allow_unauthenticated()
        .build()
        .unwrap();
    let config = pki::tls::server_builder().with_client_cert_verifier(verifier).with_single_cert(chain, key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if name != "secure" {
                tokio::spawn(serve(stream, name.into(), received.clone()));
            } else if let Ok(stream) = acceptor.accept(stream).await {
                let how = if stream.get_ref().1.peer_certificates().is_some() { "mutual" } else { "tls" };
                tokio::spawn(serve(stream, format!("{name} {how}"), received.clone()));
            }
        }
    });
    address
}

async fn udp_echo() -> SocketAddr {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (address, mut buffer) = (socket.local_addr().unwrap(), [0; 64]);
    tokio::spawn(async move {
        while let Ok((size, client)) = socket.recv_from(&mut buffer).await {
            socket.send_to(&buffer[..size], client).await.unwrap();
        }
    });
    address
}

async fn routes(case: &Case, identity: &Identity, received: &Received) -> Arc<Routes> {
    let mut services = vec![("shop", "websocket", echo().await), ("shop", "udp", udp_echo().await)];
    for (namespace, name) in [("shop", "a"), ("shop", "b"), ("shop", "h2c"), ("shop", "secure"), ("other", "c")] {
        services.push((namespace, name, backend(name, identity, received.clone()).await));
    }
    let (mut stored, mut cluster) = (Stored::of(case, identity), Cluster::default());
    let mut set = |key: String, entry: Value| {
        cluster.set(&key, Some(entry.to_string().as_bytes()), &mut Dirty::default()).unwrap();
    };
    for (namespace, name, address) in services {
        let protocol = if name == "udp" { "UDP" } else { "TCP" };
        let application = [("h2c", "kubernetes.io/h2c"), ("websocket", "kubernetes.io/ws")];
        let application = application.iter().find(|(own, _)| *own == name).map(|(_, protocol)| protocol);
        let service = json!({"spec": {"ports": [{"port": 80, "protocol": protocol, "appProtocol": application}]}});
        set(format!("service/{namespace}/{name}"), json!(project::service(&service)));
        stored.add(registry::SERVICE, namespace, name, service);
        let endpoint = json!({"address": address.ip(), "ready": true, "serving": true, "terminating": false});
        let ports = json!([{"port": address.port(), "protocol": protocol}]);
        set(
            format!("endpointslice/{namespace}/{name}"),
            json!({"service": name, "ports": ports, "endpoints": [endpoint]}),
        );
    }
    stored.add_own_services();
    for ((namespace, name), served) in gateway::resolve(&stored).gateways {
        set(format!("gateway/{namespace}/{name}"), json!(served));
    }
    Arc::new(interned::decode(&interned::encode(&Routes::of(&cluster)).unwrap()).unwrap())
}

/// The response, or as much of it as arrives before the connection fails or is upgraded.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    drop(stream.write_all(request.as_bytes()).await);
    // A TLS stream keeps what its socket does not accept at once.
    drop(stream.flush().await);
    let mut response = Vec::new();
    while let Ok(byte) = stream.read_u8().await {
        response.push(byte);
        if response.starts_with(b"HTTP/1.1 101") && response.ends_with(b"\r\n\r\n") {
            break;
        }
    }
    String::from_utf8(response).unwrap()
}

async fn call_grpc(stream: TcpStream, target: &str) -> String {
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{target}")).header("content-type", "application/grpc");
    let (head, body) = sender.send_request(request.body(Full::new(Bytes::new())).unwrap()).await.unwrap().into_parts();
    format!("{:?} {}", head.headers, String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()))
}

async fn send_datagram(proxy: &Proxy, key: u16) -> String {
    // The listener is on the port that the Gateway names, so a free one takes that one's routes.
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap().local_addr().unwrap().port();
    let mut routes = Routes::clone(&proxy.routes());
    routes.udp_gateways = routes.udp_gateways.get(&key).map(|served| (port, served.clone())).into_iter().collect();
    *proxy.shared.routes.write() = Arc::new(routes);
    let (_listening, mut buffer) = (datagrams::listen(port, proxy.shared.clone()).unwrap(), [0; 64]);
    client.send_to(b"datagram", (Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let size = client.recv(&mut buffer).await.unwrap();
    String::from_utf8_lossy(&buffer[..size]).into()
}

/// `request` is `TRANSPORT PORT METHOD HOST/PATH HEADER:VALUE...`.
async fn send(proxy: &mut Proxy, identity: &Identity, request: &str) -> String {
    let words: Vec<&str> = request.split(' ').collect();
    let (transport, port) = (words[0], words[1].parse().unwrap());
    if transport == "udp" {
        return send_datagram(proxy, port).await;
    }
    let (listener, address) = listener().await;
    let (_serving, stream) = (proxy.serve(listener, port).unwrap(), TcpStream::connect(address).await.unwrap());
    let (host, path) = words[3].split_once('/').unwrap();
    let headers = String::from_iter(words[4..].iter().map(|header| format!("{header}\r\n")));
    let close = if headers.contains("Upgrade") { "" } else { "Connection: close\r\n" };
    let text = format!("{} /{path} HTTP/1.1\r\nHost: {host}\r\n{headers}{close}\r\n", words[2]);
    let builder = pki::tls::client_builder().dangerous().with_custom_certificate_verifier(Arc::new(AnyServer));
    let (config, name) = match transport.split_once(':') {
        None if transport == "grpc" => return call_grpc(stream, words[3]).await,
        None => return exchange(stream, &text).await,
        Some(("tls", name)) => (builder.with_no_client_auth(), name),
        Some((holder, name)) => {
            let (chain, key) = if holder == "mutual" { identity.der() } else { Identity::new().der() };
            (builder.with_client_auth_cert(chain, key).unwrap(), name)
        }
    };
    match tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name.to_string().try_into().unwrap(), stream).await
    {
        Ok(stream) => exchange(stream, &text).await,
        Err(error) => error.to_string(),
    }
}

/// Returns the expectations that do not hold.
async fn failures(feature: &str, case: &Case) -> Vec<String> {
    let (identity, received, mut proxy) = (Identity::new(), Received::default(), Proxy::new(Ports::default()));
    assert!(proxy.set_routes(routes(case, &identity, &received).await).is_empty(), "{feature}");
    let mut failures = Vec::new();
    for (request, parts) in &case.checks {
        let response = tokio::time::timeout(PATIENCE, send(&mut proxy, &identity, request)).await.unwrap_or_default();
        for part in parts {
            let holds = if let Some(line) = part.strip_prefix("received ") {
                let arrives = async {
                    while !received.lock().iter().any(|one| one == line) {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                };
                tokio::time::timeout(PATIENCE, arrives).await.is_ok()
            } else if let Some(absent) = part.strip_prefix("not ") {
                !response.contains(absent) && !received.lock().iter().any(|one| one == absent)
            } else {
                response.contains(part)
            };
            if !holds {
                failures.push(format!("{feature}: {request}: expected {part:?}, got {response:?}"));
            }
        }
    }
    failures
}

#[tokio::test]
async fn traffic_passes_through_each_advertised_feature() {
    #[derive(Deserialize)]
    struct Table {
        features: BTreeMap<String, Case>,
    }
    let options = serde_saphyr::options! { budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false } };
    let table: Table = serde_saphyr::from_str_with_options(include_str!("features.yaml"), options).unwrap();
    let (_, class) = gateway::resolve(&Stored::of(&Case::default(), &Identity::new())).statuses.remove(0);
    let advertised = Vec::from_iter(class.items("supportedFeatures").iter().map(|feature| feature.text("name")));
    assert_eq!(Vec::from_iter(table.features.keys()), advertised);
    assert!(table.features.values().all(|case| !case.checks.is_empty()));
    let all = futures::future::join_all(table.features.iter().map(|(feature, case)| failures(feature, case))).await;
    assert!(all.concat().is_empty(), "{}", all.concat().join("\n"));
}
