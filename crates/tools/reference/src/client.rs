//! A REST client that returns every response as it is, and never retries.

use anyhow::{Context, Result, ensure};
use http_body_util::BodyExt;
use kube::config::{Config, Kubeconfig};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

const RESPONSE_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Client(kube::Client);

impl Client {
    pub async fn new(kubeconfig: &Path) -> Result<Client> {
        let mut config =
            Config::from_custom_kubeconfig(Kubeconfig::read_from(kubeconfig)?, &Default::default()).await?;
        config.default_retry = false;
        config.proxy_url = None;
        Ok(Client(config.try_into()?))
    }

    pub async fn send(&self, request: http::Request<Vec<u8>>) -> Result<http::Response<Vec<u8>>> {
        let name = format!("{} {}", request.method(), request.uri());
        let exchange = async {
            let (head, body) = self.0.send(request.map(Into::into)).await?.into_parts();
            anyhow::Ok(http::Response::from_parts(head, body.collect().await?.to_bytes().into()))
        };
        tokio::time::timeout(RESPONSE_WITHIN, exchange).await.map_err(Into::into).flatten().context(name)
    }

    /// Fails unless the status is 200.
    pub async fn get_bytes(&self, path: &str) -> Result<Vec<u8>> {
        let response = self.send(http::Request::get(path).body(Vec::new())?).await?;
        ensure!(response.status() == 200, "GET {path}: {}", String::from_utf8_lossy(response.body()));
        Ok(response.into_body())
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.get_bytes(path).await?)?)
    }
}
