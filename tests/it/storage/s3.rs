//! As much of an S3 server as restic and the masters use. It checks the access key, and not the signature.

use super::Lab;
use crate::cluster::Cluster;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

pub(super) const KEY: &str = "goodkey";

type Objects = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// Requests whose `METHOD KEY` starts with one of these get the fault.
type Faults = Arc<Mutex<Vec<(String, Fault)>>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Status(u16),
    /// No response until the fault is removed.
    Stall,
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    /// By their path in the only bucket.
    pub(super) objects: Objects,
    faults: Faults,
    _runtime: tokio::runtime::Runtime,
}

/// Removes the chunk headers of a streaming signature.
fn unchunked(mut body: &[u8]) -> Vec<u8> {
    let mut data = Vec::new();
    while let Some(end) = body.windows(2).position(|pair| pair == b"\r\n") {
        let size =
            String::from_utf8_lossy(&body[..end]).split(';').next().and_then(|hex| usize::from_str_radix(hex, 16).ok());
        let Some(size @ 1..) = size else { break };
        data.extend(&body[end + 2..][..size]);
        body = &body[end + size + 4..];
    }
    data
}

fn list(objects: &BTreeMap<String, Vec<u8>>, prefix: &str) -> String {
    let entry = |(key, data): (&String, &Vec<u8>)| {
        format!(
            "<Contents><Key>{key}</Key><Size>{}</Size><ETag>e</ETag><LastModified>2030-01-01T00:00:00.000Z</LastModified></Contents>",
            data.len()
        )
    };
    objects.iter().filter(|(key, _)| key.starts_with(prefix)).map(entry).collect()
}

async fn respond(
    request: Request<Incoming>,
    objects: Objects,
    faults: Faults,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    let (head, body) = request.into_parts();
    let (body, query) = (body.collect().await?.to_bytes(), head.uri.query().unwrap_or("").replace("%2F", "/"));
    let header = |name: &str| head.headers.get(name).map_or("", |value| value.to_str().unwrap());
    let parameter =
        |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name).map(|rest| rest.trim_start_matches('=')));
    let key = head.uri.path().splitn(3, '/').nth(2).unwrap_or("").to_string();
    let xml = |root: &str, inner: &str| {
        format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{inner}</{root}>").into_bytes()
    };
    let error = |status: u16, code: &str| {
        (status, format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>").into_bytes())
    };
    let line = format!("{} {key}", head.method);
    let fault = || faults.lock().unwrap().iter().find(|(start, _)| line.starts_with(start)).map(|(_, fault)| *fault);
    while fault() == Some(Fault::Stall) {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    let mut objects = objects.lock().unwrap();
    let (status, data) = match (head.method.as_str(), key.as_str()) {
        _ if let Some(Fault::Status(status)) = fault() => {
            error(status, if status == 403 { "AccessDenied" } else { "InternalError" })
        }
        _ if !header("authorization").contains(KEY) && !query.contains(KEY) => error(403, "InvalidAccessKeyId"),
        ("GET", "") if parameter("location").is_some() => (200, xml("LocationConstraint", "")),
        ("GET", "") => (200, xml("ListBucketResult", &list(&objects, parameter("prefix").unwrap_or("")))),
        ("POST", _) if parameter("uploads").is_some() => {
            (200, xml("InitiateMultipartUploadResult", "<UploadId>u</UploadId>"))
        }
        (_, "") | ("POST", _) => (200, Vec::new()),
        ("PUT", _) => {
            objects.insert(
                key,
                if header("x-amz-content-sha256").starts_with("STREAMING") { unchunked(&body) } else { body.to_vec() },
            );
            (200, Vec::new())
        }
        ("DELETE", _) => (204, objects.remove(&key).map(|_| Vec::new()).unwrap_or_default()),
        _ => {
            match (objects.get(&key), header("range").strip_prefix("bytes=").and_then(|range| range.split_once('-'))) {
                (None, _) => error(404, "NoSuchKey"),
                (Some(data), None) => (200, data.clone()),
                (Some(data), Some((first, last))) => {
                    (206, data[first.parse().unwrap()..=last.parse().unwrap_or(data.len() - 1)].to_vec())
                }
            }
        }
    };
    let response = Response::builder().status(status).header("etag", "\"e\"").header("content-length", data.len());
    Ok(response.header("last-modified", "Tue, 01 Jan 2030 00:00:00 GMT").body(Full::new(data.into())).unwrap())
}

impl Server {
    /// It listens on this machine's address on the cluster's link.
    pub(super) fn start(cluster: &Cluster) -> Server {
        Server::start_with(cluster, Objects::default())
    }

    pub(super) fn start_with(cluster: &Cluster, objects: Objects) -> Server {
        let master = cluster.config("master-1")["address"].take();
        let machine = format!("{}.254:0", master.as_str().unwrap().rsplit_once('.').unwrap().0);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (listener, shared) = (runtime.block_on(tokio::net::TcpListener::bind(machine)).unwrap(), objects.clone());
        let address = listener.local_addr().unwrap();
        let faults = Faults::default();
        let shared_faults = faults.clone();
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (objects, faults) = (shared.clone(), shared_faults.clone());
                let service =
                    hyper::service::service_fn(move |request| respond(request, objects.clone(), faults.clone()));
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(hyper_util::rt::TokioIo::new(stream), service),
                );
            }
        });
        Server { address, objects, faults, _runtime: runtime }
    }

    /// Replaces the faults.
    pub(super) fn inject(&self, faults: &[(&str, Fault)]) {
        *self.faults.lock().unwrap() = faults.iter().map(|(start, fault)| (start.to_string(), *fault)).collect();
    }

    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        self.objects.lock().unwrap().keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }
}
