//! A REST client of the Kubernetes API, the same for Balsa and for Kubernetes.

use crate::wire::{Access, Answer, Connection};
use anyhow::{Result, bail};
use http_body_util::{BodyExt, Full};
use objects::{Value, ValueExt};
use prost::bytes::Bytes;
use tower::Service;

/// Clients that create objects at the same time.
const N_CLIENTS: usize = 32;
/// kube-apiserver ends a watch that falls behind. A new one lists the objects again.
const WATCHES_MAX: usize = 50;
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

#[derive(Clone)]
pub(crate) struct Api {
    pool: Vec<Connection>,
}

/// A running Balsa or Kubernetes: a client of it, and its processes.
pub(crate) struct Cluster<'a> {
    pub(crate) api: &'a Api,
    pub(crate) pids: Vec<u32>,
}

async fn body_of(mut answer: Answer) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(frame) = answer.frame().await {
        bytes.extend(frame?.into_data().unwrap_or_default());
    }
    Ok(bytes)
}

/// The events of a watch, which is resumed when the server ends it.
pub(crate) struct Events {
    api: Api,
    path: String,
    stream: Answer,
    unread: Vec<u8>,
    revision: String,
}

impl Events {
    pub(crate) async fn next(&mut self) -> Result<Value> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let event: Value = serde_json::from_slice(self.unread.drain(..=end).as_slice())?;
                anyhow::ensure!(event["type"] != "ERROR", "the watch failed: {}", event.text("object.message"));
                self.revision = event.text("object.metadata.resourceVersion").into();
                return Ok(event);
            }
            match self.stream.frame().await {
                Some(frame) => self.unread.extend(frame?.into_data().unwrap_or_default()),
                None => *self = self.api.watch_from(&self.path, &self.revision).await?,
            }
        }
    }
}

impl Api {
    pub(crate) async fn watch(&self, path: &str) -> Result<Events> {
        self.watch_from(path, "0").await
    }

    async fn watch_from(&self, path: &str, revision: &str) -> Result<Events> {
        let stream = self
            .send(0, ("GET", &format!("{path}&resourceVersion={revision}")), "application/json", String::new())
            .await?;
        Ok(Events { api: self.clone(), path: path.into(), stream, unread: Vec::new(), revision: revision.into() })
    }

    pub(crate) async fn connect(access: &Access, addr: &str) -> Result<Api> {
        Ok(Api { pool: access.pool(addr, N_CLIENTS).await? })
    }

    async fn send(&self, client: usize, (method, path): (&str, &str), accept: &str, body: String) -> Result<Answer> {
        // kubectl names a field manager too.
        let uri = if method == "POST" { format!("{path}?fieldManager=bench") } else { path.into() };
        let request = http::Request::builder()
            .method(method)
            .uri(uri)
            .header("content-type", if method == "PATCH" { "application/apply-patch+yaml" } else { "application/json" })
            .header("accept", accept);
        let mut connection = self.pool[client % self.pool.len()].clone();
        std::future::poll_fn(|context| connection.poll_ready(context)).await?;
        let response = connection.call(request.body(tonic::body::Body::new(Full::new(Bytes::from(body))))?).await?;
        let status = response.status();
        if !status.is_success() {
            bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&body_of(response.into_body()).await?));
        }
        Ok(response.into_body())
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Vec<u8>> {
        body_of(self.send(0, ("GET", path), "application/json", String::new()).await?).await
    }

    pub(crate) async fn post(&self, path: &str, object: &Value) -> Result<Vec<u8>> {
        body_of(self.send(0, ("POST", path), "application/json", object.to_string()).await?).await
    }

    /// Sends `request(0)` to `request(n - 1)`, each a path and a body. A PATCH is a server-side apply.
    pub(crate) async fn send_all(
        &self,
        method: &str,
        n: usize,
        request: impl Fn(usize) -> (String, String),
    ) -> Result<()> {
        let client = async |client: usize| {
            for (path, body) in (client..n).step_by(N_CLIENTS).map(&request) {
                let mut answer = self.send(client, (method, &path), "application/json", body).await?;
                while answer.frame().await.transpose()?.is_some() {}
            }
            anyhow::Ok(())
        };
        futures::future::try_join_all((0..N_CLIENTS).map(client)).await.map(drop)
    }

    /// Creates `object(0)` to `object(n - 1)`.
    pub(crate) async fn create_all(&self, path: &str, n: usize, object: impl Fn(usize) -> Value) -> Result<()> {
        self.send_all("POST", n, |i| (path.into(), object(i).to_string())).await
    }

    /// Opens a watch, and returns a future that ends when it has shown `n` objects as added.
    pub(crate) async fn count_added(&self, path: &str, n: usize) -> Result<impl Future<Output = Result<()>> + use<>> {
        let mut stream = self.send(0, ("GET", path), METADATA_ONLY, String::new()).await?;
        let (api, path) = (self.clone(), path.to_string());
        Ok(async move {
            let (mut n_added, mut unread, mut n_watches) = (0, Vec::new(), 1);
            while n_added < n {
                let Some(frame) = stream.frame().await else {
                    anyhow::ensure!(n_watches < WATCHES_MAX, "the watch ended after {n_added} of {n} objects");
                    stream = api.send(0, ("GET", &path), METADATA_ONLY, String::new()).await?;
                    (n_added, unread, n_watches) = (0, Vec::new(), n_watches + 1);
                    continue;
                };
                unread.extend(frame?.into_data().unwrap_or_default());
                let end = unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
                n_added +=
                    str::from_utf8(&unread[..end])?.lines().filter(|line| line.contains(r#""type":"ADDED""#)).count();
                unread.drain(..end);
            }
            Ok(())
        })
    }
}
