//! REST requests to Balsa or Kubernetes with the credentials of a kubeconfig. A request moves to the next server if one
//! is unavailable, so it must be safe to repeat.

use crate::credentials::Credentials;
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use client::{Access, Client, Login, Patience};
use http::{Method, Response, StatusCode, header};
use objects::Value;
use objects::views::Status;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

pub const JSON: &str = "application/json";
pub const MERGE_PATCH: &str = "application/merge-patch+json";
const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// A request that takes longer has its server probed, unless no other server is left.
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBE_MAX: Duration = Duration::from_secs(4);

pub struct Rest {
    servers: Vec<String>,
    login: Option<Login>,
    credentials: Credentials,
    timeout: Duration,
    /// The server that responded last.
    preferred: AtomicUsize,
}

/// The message of a failed response.
pub fn message(response: &Response<Bytes>) -> String {
    let status: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    match Status::of(&status).message() {
        "" => oci::extension::Errors::message(response.body()).unwrap_or_else(|| response.status().to_string()),
        message => message.into(),
    }
}

/// The JSON of a successful response.
pub fn document(response: &Response<Bytes>) -> Result<Value> {
    if !response.status().is_success() {
        bail!("{}", message(response));
    }
    serde_json::from_slice(response.body()).context("the response is not JSON")
}

/// Returns when a server no longer responds to anything, as when it is paused. A slow request alone proves nothing.
pub async fn stalled(server: &str, credentials: &Credentials) {
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        let Ok(probe) = http::Request::get(format!("https://{server}/livez")).body(Bytes::new()) else { continue };
        let call =
            outbound::Call { trust: Some(credentials.trust()), timeout: 2 * PROBE_MAX, response_bytes_max: 1 << 16 };
        if tokio::time::timeout(PROBE_MAX, call.send(probe)).await.is_err() {
            return;
        }
    }
}

impl Rest {
    /// `timeout` applies to each server.
    pub fn new(access: &Access, login: Option<Login>, timeout: Duration) -> Result<Rest> {
        Ok(Rest {
            servers: access.servers.iter().map(|server| server.address.clone()).collect(),
            login,
            credentials: Credentials::of(access)?,
            timeout,
            preferred: AtomicUsize::new(0),
        })
    }

    /// For a cluster that `kubeconfig::read` has loaded.
    pub fn of(access: &Access, timeout: Duration) -> Result<Rest> {
        Rest::new(access, crate::kubeconfig::login(access), timeout)
    }

    /// For other connections to the same cluster: the kubeconfig's current credentials, and first the server that responded last.
    pub fn access(&self) -> Access {
        let mut access = self.credentials.access();
        access.servers.rotate_left(self.preferred.load(Ordering::Relaxed));
        access
    }

    /// A gRPC client of the same cluster. It waits as long as a node can take to pull an image.
    pub fn grpc(&self) -> Client {
        let access = self.access();
        let patience = Patience { answer: Duration::from_mins(30), ..Patience::once() };
        Client::with_patience(access.clone(), patience).with_login(crate::kubeconfig::login(&access))
    }

    /// Fails only if no server is available.
    pub async fn send(&self, method: Method, path: &str, content_type: &str, body: Bytes) -> Result<Response<Bytes>> {
        let (first, n_servers) = (self.preferred.load(Ordering::Relaxed), self.servers.len());
        let mut failure = None;
        for at in (first..first + n_servers).map(|at| at % n_servers) {
            let url = format!("https://{}{path}", self.servers[at]);
            let mut request =
                http::Request::builder().method(&method).uri(url).header(header::CONTENT_TYPE, content_type);
            if let Some(login) = &self.login {
                request = request.header(header::AUTHORIZATION, login.authorization().await?);
            }
            let trust = Some(self.credentials.trust());
            let call = outbound::Call { trust, timeout: self.timeout, response_bytes_max: RESPONSE_BYTES_MAX };
            let sent = tokio::select! {
                sent = call.send(request.body(body.clone())?) => sent.map_err(|error| error.to_string()),
                () = stalled(&self.servers[at], &self.credentials), if at != (first + n_servers - 1) % n_servers => Err("it does not respond".into()),
            };
            let response = match sent {
                Ok(response) => response,
                Err(error) => {
                    failure.get_or_insert_with(|| format!("no master can be reached: {}: {error}", self.servers[at]));
                    continue;
                }
            };
            if matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) {
                failure = Some(message(&response));
                continue;
            }
            if let (StatusCode::UNAUTHORIZED, Some(login)) = (response.status(), &self.login) {
                login.forget();
            }
            self.preferred.store(at, Ordering::Relaxed);
            return Ok(response);
        }
        Err(anyhow!(failure.unwrap_or_else(|| "the kubeconfig has no server".into())))
    }

    /// `None` if the path is not found.
    pub async fn get(&self, path: &str) -> Result<Option<Value>> {
        let response = self.send(Method::GET, path, JSON, Bytes::new()).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        document(&response).map(Some)
    }

    pub async fn merge(&self, path: &str, patch: &Value) -> Result<Value> {
        document(&self.send(Method::PATCH, path, MERGE_PATCH, patch.to_string().into()).await?)
    }
}
