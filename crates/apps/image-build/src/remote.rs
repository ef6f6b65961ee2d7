//! A client of the built-in registry. Each request is complete in itself, so it can be repeated on another master.

use crate::Settings;
use crate::saved::Config;
use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use cli_support::credentials::Credentials;
use cli_support::progress::{Progress, size};
use cli_support::rest;
use client::{Access, Login};
use http::{Method, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use oci::extension::{IMAGES_PATH, ListedImage, Listing, PRUNE_PATH, Pruned};
use oci::{Descriptor, Digest, Image, Manifest, Reference, Repository};
use outbound::streaming::{self, Body};
use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
const CHUNK_BYTES: u64 = 256 << 10;
/// Seconds in which a request must send something, or be answered. The masters continue to copy layers meanwhile.
const SILENCE_MAX_S: u32 = 120;
/// Times that every server is tried, a second apart.
const ROUNDS_MAX: usize = 4;

pub struct Remote {
    servers: Vec<String>,
    login: Option<Login>,
    client: streaming::Client,
    credentials: Arc<Credentials>,
    /// The server that responded last.
    preferred: Cell<usize>,
}

/// The registry, the namespace's share or a disk is full.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoRoom(String);

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Denied(String);

#[derive(Clone, Copy)]
enum Content<'a> {
    Text(&'a str),
    File(&'a File, u64),
}

fn file_body(file: File, length: u64, sent: Arc<AtomicU64>) -> Body {
    let read = move |offset: u64| {
        let mut chunk = vec![0; CHUNK_BYTES.min(length - offset) as usize];
        sent.store(offset, Ordering::Relaxed);
        file.read_exact_at(&mut chunk, offset).map(|()| http_body::Frame::data(Bytes::from(chunk)))
    };
    StreamBody::new(futures::stream::iter((0..length).step_by(CHUNK_BYTES as usize).map(read))).boxed_unsync()
}

/// Shows the progress of a request, and returns when it has stalled.
async fn watch(sent: &AtomicU64, length: u64) {
    let (mut progress, mut last, mut n_silent) = (None, 0, 0);
    while n_silent < SILENCE_MAX_S {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = sent.load(Ordering::Relaxed);
        n_silent = if std::mem::replace(&mut last, now) == now { n_silent + 1 } else { 0 };
        let progress = progress.get_or_insert_with(|| Progress::start("Waiting for the registry"));
        if now > 0 {
            progress.step(format!("Sending a layer: {} of {}", size(now), size(length)));
        }
    }
}

fn succeeded(response: Response<Bytes>) -> Result<Response<Bytes>> {
    match response.status() {
        status if status.is_success() => Ok(response),
        StatusCode::PAYLOAD_TOO_LARGE => Err(NoRoom(rest::message(&response)).into()),
        StatusCode::FORBIDDEN => Err(Denied(rest::message(&response)).into()),
        _ => Err(anyhow!(rest::message(&response))),
    }
}

impl Remote {
    pub fn new(access: &Access) -> Result<Remote> {
        let credentials = Arc::new(Credentials::of(access)?);
        Ok(Remote {
            credentials: credentials.clone(),
            servers: access.servers.iter().map(|server| server.address.clone()).collect(),
            login: cli_support::kubeconfig::login(access),
            client: streaming::Client::new(move || Ok(credentials.trust()), None),
            preferred: Cell::new(0),
        })
    }

    async fn send_to(
        &self,
        server: &str,
        method: &Method,
        path: &str,
        content: Content<'_>,
    ) -> Result<Response<Bytes>> {
        let sent = Arc::new(AtomicU64::new(0));
        let (body, length) = match content {
            Content::Text(text) => (streaming::full(text.to_string()), text.len() as u64),
            Content::File(file, length) => (file_body(file.try_clone()?, length, sent.clone()), length),
        };
        let mut request = http::Request::builder().method(method).uri(path).header(header::CONTENT_LENGTH, length);
        if let Some(login) = &self.login {
            request = request.header(header::AUTHORIZATION, login.authorization().await?);
        }
        let request = request.body(body)?;
        let exchange = async { streaming::collect(self.client.send(server, request).await?, RESPONSE_BYTES_MAX).await };
        tokio::select! {
            response = exchange => Ok(response?),
            () = rest::stalled(server, &self.credentials), if self.servers.len() > 1 => Err(anyhow!("it does not respond")),
            () = watch(&sent, length) => Err(anyhow!("no progress for {SILENCE_MAX_S} s")),
        }
    }

    async fn send(&self, method: Method, path: &str, content: Content<'_>) -> Result<Response<Bytes>> {
        let (mut failure, n_servers) = (None, self.servers.len());
        for attempt in 0..ROUNDS_MAX * n_servers {
            if attempt > 0 && attempt % n_servers == 0 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let server = &self.servers[self.preferred.get() % n_servers];
            match self.send_to(server, &method, path, content).await {
                Ok(response)
                    if response.status().is_server_error() || response.status() == StatusCode::TOO_MANY_REQUESTS =>
                {
                    failure = Some(anyhow!(rest::message(&response)));
                }
                Ok(response) => return Ok(response),
                Err(error) => _ = failure.get_or_insert(error.context(server.clone())),
            }
            self.preferred.update(|position| position + 1);
        }
        Err(failure.unwrap_or_else(|| anyhow!("the kubeconfig has no server")))
    }

    /// `None` if the path is not found.
    async fn ask(&self, method: Method, path: &str) -> Result<Option<Response<Bytes>>> {
        let response = self.send(method, path, Content::Text("")).await?;
        if response.status() == StatusCode::NOT_FOUND { Ok(None) } else { succeeded(response).map(Some) }
    }

    pub async fn require_registry(&self) -> Result<()> {
        ensure!(
            self.ask(Method::GET, "/v2/").await?.is_some(),
            "this server has no image registry; check that the kubeconfig names a Balsa cluster"
        );
        Ok(())
    }

    pub(crate) async fn manifest(&self, image: &Image) -> Result<Option<Manifest>> {
        Ok(self.document(image).await?.map(|(manifest, _)| manifest))
    }

    /// A manifest, and its text.
    async fn document(&self, image: &Image) -> Result<Option<(Manifest, Bytes)>> {
        let Some(response) = self.ask(Method::GET, &image.path()).await? else { return Ok(None) };
        let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        Ok(Some((Manifest::parse(response.body(), content_type.unwrap_or(""))?, response.into_body())))
    }

    /// The digest of an image, its architectures, and the settings of the first. `None` if it does not exist.
    pub async fn inspect(&self, image: &Image) -> Result<Option<(Digest, Vec<String>, Settings)>> {
        const PLATFORMS_MAX: usize = 32;
        let Some((top, text)) = self.document(image).await? else { return Ok(None) };
        let mut manifests = Vec::new();
        for child in top.children.iter().take(PLATFORMS_MAX) {
            manifests.extend(self.manifest(&image.repository.image(Reference::Digest(child.digest))).await?);
        }
        let (mut architectures, mut settings) = (Vec::new(), None);
        for manifest in manifests.iter().chain([&top]).filter(|manifest| !manifest.is_index()) {
            let Some(config) = manifest.blobs.first() else { continue };
            let config = self.small_blob(&image.repository, config.digest).await?.context("its layers are missing")?;
            // An index also lists attestations, which are no images.
            let Ok(config) = serde_json::from_slice::<Config>(&config) else { continue };
            if config.architecture != "unknown" {
                architectures.push(config.architecture);
                settings.get_or_insert(config.config.unwrap_or_default());
            }
        }
        Ok(Some((Digest::of(&text), architectures, settings.unwrap_or_default())))
    }

    /// Moves `tag` to an image of its repository.
    pub async fn retag(&self, image: &Image, tag: &Image) -> Result<()> {
        let (_, text) = self.document(image).await?.with_context(|| format!("{image} does not exist"))?;
        self.put_manifest(tag, str::from_utf8(&text)?).await
    }

    /// `namespace` must be a valid name.
    pub async fn list(&self, namespace: &str) -> Result<Vec<ListedImage>> {
        let mut images: Vec<ListedImage> = Vec::new();
        loop {
            let last = images.last().map_or("", |image| image.name.as_str());
            let page = self.ask(Method::GET, &format!("{IMAGES_PATH}?namespace={namespace}&last={last}")).await?;
            let page: Listing = serde_json::from_slice(page.context("the cluster has no image registry")?.body())?;
            let is_last = !page.has_more || page.images.is_empty();
            images.extend(page.images);
            if is_last {
                return Ok(images);
            }
        }
    }

    pub async fn prune(&self, namespace: &str) -> Result<Pruned> {
        let response = self.ask(Method::POST, &format!("{PRUNE_PATH}?namespace={namespace}")).await?;
        Ok(serde_json::from_slice(response.context("the cluster has no image registry")?.body())?)
    }

    pub(crate) async fn small_blob(&self, repository: &Repository, digest: Digest) -> Result<Option<Bytes>> {
        let Some(response) = self.ask(Method::GET, &format!("/v2/{repository}/blobs/{digest}")).await? else {
            return Ok(None);
        };
        ensure!(Digest::of(response.body()) == digest, "the registry sent other content for {digest}");
        Ok(Some(response.into_body()))
    }

    pub(crate) async fn has_blob(&self, repository: &Repository, digest: Digest) -> Result<bool> {
        Ok(self.ask(Method::HEAD, &format!("/v2/{repository}/blobs/{digest}")).await?.is_some())
    }

    pub(crate) async fn mount(&self, repository: &Repository, digest: Digest, from: &Repository) -> Result<bool> {
        let path = format!("/v2/{repository}/blobs/uploads/?mount={digest}&from={from}");
        let response = succeeded(self.send(Method::POST, &path, Content::Text("")).await?)?;
        // The registry starts an upload if it cannot mount.
        if let (StatusCode::ACCEPTED, Some(upload)) = (response.status(), response.headers().get(header::LOCATION)) {
            self.ask(Method::DELETE, upload.to_str()?).await?;
        }
        Ok(response.status() == StatusCode::CREATED)
    }

    pub(crate) async fn upload(&self, repository: &Repository, blob: &Descriptor, file: &File) -> Result<()> {
        let path = format!("/v2/{repository}/blobs/uploads/?digest={}", blob.digest);
        succeeded(self.send(Method::POST, &path, Content::File(file, blob.size)).await?).map(drop)
    }

    pub(crate) async fn put_manifest(&self, image: &Image, content: &str) -> Result<()> {
        succeeded(self.send(Method::PUT, &image.path(), Content::Text(content)).await?).map(drop)
    }

    pub async fn delete(&self, image: &Image) -> Result<()> {
        self.ask(Method::DELETE, &image.path()).await.map(drop)
    }
}
