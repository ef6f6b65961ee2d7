//! Uploads of layers: whole, in chunks, or as a mount from another repository.
//!
//! An upload lives in the memory and on the disk of the master that started it. Its ID names that master, to which the
//! others forward its requests.

use super::{Call, content_length, created};
use crate::files::{End, Partial, Room};
use crate::route::UploadStep;
use crate::{Catalog, Error, Registry, blocking};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use fairness::{Slot, Slots};
use http::{StatusCode, header};
use oci::{Digest, Repository};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Each has an open file. One namespace gets half.
const UPLOADS_MAX: usize = 512;
const IDLE_MAX: Duration = Duration::from_secs(600);
pub(super) const FORWARDED_MAX: Duration = Duration::from_secs(3_600);

struct Upload {
    /// `None` once the upload has ended.
    partial: Option<Partial>,
    used: Instant,
    _slot: Slot<String>,
}

type Shared = Arc<tokio::sync::Mutex<Upload>>;

pub(crate) struct Uploads {
    slots: Slots<String>,
    open: Mutex<BTreeMap<(Repository, String), Shared>>,
    /// When an upload last did not fit on the disk.
    pub(super) full_at: Mutex<Option<Instant>>,
}

impl Uploads {
    pub(crate) fn new() -> Uploads {
        Uploads { slots: Slots::new(UPLOADS_MAX, 1), open: Mutex::default(), full_at: Mutex::default() }
    }

    pub(super) fn any_to(&self, repository: &Repository) -> bool {
        self.open.lock().keys().any(|(to, _)| to == repository)
    }

    /// A request in progress finishes first. An empty namespace stands for all. This blocks.
    pub(crate) fn cancel(&self, namespace: &str) {
        let is_meant = |to: &Repository| namespace.is_empty() || to.namespace == namespace;
        let cancelled = Vec::from_iter(self.open.lock().extract_if(.., |(to, _), _| is_meant(to)));
        drop(cancelled);
    }

    /// Removes idle uploads, and returns the repositories of the others. This blocks.
    pub(crate) fn expire(&self, now: Instant) -> BTreeSet<Repository> {
        let is_idle =
            |upload: &Shared| upload.try_lock().is_ok_and(|upload| now.duration_since(upload.used) > IDLE_MAX);
        let idle = Vec::from_iter(self.open.lock().extract_if(.., |_, upload| is_idle(upload)));
        // Their files are deleted outside the lock.
        drop(idle);
        self.open.lock().keys().map(|(repository, _)| repository.clone()).collect()
    }
}

fn progress(repository: &Repository, id: &str, size: u64) -> [(&'static str, String); 3] {
    [
        ("location", format!("/v2/{repository}/blobs/uploads/{id}")),
        ("range", format!("0-{}", size.saturating_sub(1))),
        ("docker-upload-uuid", id.into()),
    ]
}

/// Whether a chunk continues an upload of `size` bytes.
fn check_range(call: &Call, size: u64) -> Result<(), Error> {
    let Some(range) = call.header(header::CONTENT_RANGE) else { return Ok(()) };
    let bounds =
        range.split_once('-').and_then(|(first, last)| first.parse::<u64>().ok().zip(last.parse::<u64>().ok()));
    let length = content_length(&call.head.headers);
    let ends_at = |last: u64| length.is_none_or(|length| size.saturating_add(length) == last.saturating_add(1));
    if bounds.is_some_and(|(first, last)| first == size && ends_at(last)) {
        return Ok(());
    }
    Err(Error::Range(format!("Content-Range must be {size}-LAST, and match Content-Length")))
}

impl Registry {
    pub(super) async fn start_upload(
        &self,
        call: &Call,
        repository: &Repository,
        body: &mut Body,
    ) -> Result<Response, Error> {
        if call.parameter("digest-algorithm").is_some_and(|algorithm| algorithm != "sha256") {
            return Err(oci::Error::Digest.into());
        }
        if let Some((digest, size)) = self.mountable(call).await {
            return self.add_layer(repository, digest, size).await;
        }
        let slot = self.uploads.slots.try_take(repository.namespace.clone()).ok_or(Error::Busy("uploads"))?;
        let (files, namespace) = (self.files.clone(), repository.namespace.clone());
        let partial = blocking(move || Ok(Partial::create(&files, &namespace)?)).await?;
        if let Some(response) = self.delegate(call, repository, &partial, body).await? {
            return Ok(response);
        }
        let mut upload = Upload { partial: Some(partial), used: Instant::now(), _slot: slot };
        if call.parameter("digest").is_some() {
            return self.finish(call, repository, &mut upload, body).await;
        }
        let id = format!("{:x}-{}", self.masters.own_id(), self.front.rng().uuid());
        self.uploads.open.lock().insert((repository.clone(), id.clone()), Arc::new(upload.into()));
        Ok((StatusCode::ACCEPTED, progress(repository, &id, 0)).into_response())
    }

    /// The layer to mount, if the caller could pull it. Otherwise an upload starts, which reveals nothing about it.
    async fn mountable(&self, call: &Call) -> Option<(Digest, u64)> {
        let (digest, from) = (call.parameter("mount")?.parse().ok()?, call.parameter("from")?.parse().ok()?);
        call.may(&self.front.store.view(), "get", &from).ok()?;
        let size = self.size_of(&from, digest).ok()?;
        self.has_copy(digest).await.then_some((digest, size))
    }

    pub(super) async fn continue_upload(
        &self,
        call: &Call,
        repository: &Repository,
        id: &str,
        step: UploadStep,
        body: &mut Body,
    ) -> Result<Response, Error> {
        let key = (repository.clone(), id.to_string());
        let found = self.uploads.open.lock().get(&key).cloned();
        let Some(upload) = found else { return self.forward(call, id, std::mem::take(body)).await };
        let mut upload = upload.lock().await;
        if upload.partial.is_none() {
            return Err(Error::NoUpload);
        }
        let response = match step {
            UploadStep::Status => StatusCode::NO_CONTENT.into_response(),
            UploadStep::Append => {
                self.append(call, repository, &mut upload, body).await.map(|()| StatusCode::ACCEPTED).into_response()
            }
            UploadStep::Finish => self.finish(call, repository, &mut upload, body).await.into_response(),
            UploadStep::Cancel => {
                tokio::task::block_in_place(|| upload.partial = None);
                StatusCode::NO_CONTENT.into_response()
            }
        };
        upload.used = Instant::now();
        let Some(partial) = &upload.partial else {
            self.uploads.open.lock().remove(&key);
            return Ok(response);
        };
        Ok((progress(repository, id, partial.size()), response).into_response())
    }

    async fn forward(&self, call: &Call, id: &str, body: Body) -> Result<Response, Error> {
        let owner = id.split_once('-').and_then(|(owner, _)| u64::from_str_radix(owner, 16).ok());
        let owner = self.peers().into_iter().find(|peer| Some(peer.id) == owner).ok_or(Error::NoUpload)?;
        let path = call.head.uri.path_and_query().ok_or(Error::NoRoute)?.as_str();
        let mut request = http::Request::builder().method(&call.head.method).uri(path);
        for name in [header::CONTENT_LENGTH, header::CONTENT_RANGE] {
            if let Some(value) = call.head.headers.get(&name) {
                request = request.header(name, value);
            }
        }
        self.call(&owner, request, body, FORWARDED_MAX).await
    }

    /// Layers without a copy here do not count, so that they can be pushed again. `add_layer` applies the exact share.
    fn room_for_upload(&self, namespace: &str) -> Result<Room, Error> {
        let layers = Catalog::of(&self.front.store.view(), namespace)?.layers();
        let used: u64 = layers.into_iter().filter(|(digest, _)| self.files.has(*digest)).map(|(_, size)| size).sum();
        let share_left = self.limits.namespace_bytes.saturating_sub(used);
        Ok(Room { share_left, total: self.limits.total_bytes, ..self.room_for_copy() })
    }

    /// An exceeded limit or a failed write ends the upload. After an interruption, it can be resumed.
    async fn append(
        &self,
        call: &Call,
        repository: &Repository,
        upload: &mut Upload,
        body: &mut Body,
    ) -> Result<(), Error> {
        check_range(call, upload.partial.as_ref().ok_or(Error::NoUpload)?.size())?;
        let room = self.compute(&repository.namespace, || self.room_for_upload(&repository.namespace)).await?;
        let announced = content_length(&call.head.headers).unwrap_or(0);
        let received = upload.partial.take().ok_or(Error::NoUpload)?.receive(body, announced, room).await;
        let (partial, end) = received.map_err(|error| self.note_failure(error))?;
        upload.partial = Some(partial);
        match end {
            End::Complete => Ok(()),
            End::Interrupted(why) => Err(Error::BadRequest(format!("the upload was interrupted ({why}); resume it"))),
        }
    }

    async fn finish(
        &self,
        call: &Call,
        repository: &Repository,
        upload: &mut Upload,
        body: &mut Body,
    ) -> Result<Response, Error> {
        let digest: Digest = call.parameter("digest").unwrap_or_default().parse()?;
        self.append(call, repository, upload, body).await?;
        let partial = upload.partial.take().ok_or(Error::NoUpload)?;
        let size = partial.size();
        let _pin = blocking(move || partial.commit(digest)).await?;
        self.add_layer(repository, digest, size).await
    }

    async fn add_layer(&self, repository: &Repository, digest: Digest, size: u64) -> Result<Response, Error> {
        let share = self.limits.namespace_bytes;
        let added = self.change(repository, |view| {
            Catalog::of(view, &repository.namespace)?.add_layer(repository, digest, size, share, self.front.now())
        });
        added.await.map(|_| created(format!("/v2/{repository}/blobs/{digest}"), digest))
    }
}
