//! Pulls, pushes and deletions of manifests and tags.

use super::{Call, DIGEST_HEADER, created, read_body};
use crate::catalog::Contents;
use crate::catalog::changes::Push;
use crate::catalog::records::{self, Changes, Entry, Name};
use crate::catalog::references::users;
use crate::{Error, Registry};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use oci::{Digest, Image, Manifest, Reference, Repository};
use state::View;

/// Times that the voters or the layers can change during one push of a manifest.
const ATTEMPTS_MAX: usize = 4;

fn name_of(reference: Reference) -> Name {
    match reference {
        Reference::Tag(tag) => Name::Tag(tag),
        Reference::Digest(digest) => Name::Manifest(digest),
    }
}

fn resolve(view: &View, image: &Image) -> Result<Option<Entry>, Error> {
    match records::get(view, &image.repository, &name_of(image.reference.clone()))? {
        Some(Entry::Tag { digest, .. }) => records::get(view, &image.repository, &Name::Manifest(digest)),
        found => Ok(found),
    }
}

fn require_unused(view: &View, image: &Image, references: &[Reference]) -> Result<(), Error> {
    let used = users(view, |used| *used == image.repository).into_values().next().unwrap_or_default();
    let Some(user) = references.iter().find_map(|reference| used.get(reference)) else { return Ok(()) };
    let user = if user.namespace == image.repository.namespace { user.to_string() } else { "another namespace".into() };
    Err(Error::InUse(format!("{image} is used by {user}; to delete it anyway, run `balsa image delete --force`")))
}

impl Registry {
    pub(super) async fn get_manifest(&self, call: &Call, image: &Image) -> Result<Response, Error> {
        let Some(Entry::Manifest { digest, media_type, content, .. }) = resolve(&self.front.store.view(), image)?
        else {
            return Err(Error::NoManifest(image.clone()));
        };
        if let Reference::Digest(_) = image.reference {
            self.hold_for_push(call, &image.repository, digest).await?;
        }
        let headers = [
            ("content-type", media_type),
            (DIGEST_HEADER, digest.to_string()),
            ("content-length", content.len().to_string()),
        ];
        Ok((headers, content).into_response())
    }

    pub(super) async fn put_manifest(
        &self,
        call: &Call,
        repository: &Repository,
        reference: Reference,
        body: &mut Body,
    ) -> Result<Response, Error> {
        let bytes = read_body(body, oci::manifest::BYTES_MAX).await?.ok_or(Error::ManifestTooLarge)?;
        let digest = Digest::of(&bytes);
        if let Reference::Digest(stated) = reference
            && stated != digest
        {
            return Err(Error::WrongDigest { stated, found: digest });
        }
        let content = String::from_utf8(bytes).map_err(|_| oci::Error::Manifest("it must be UTF-8".into()))?;
        let parse = || Manifest::parse(content.as_bytes(), call.header(header::CONTENT_TYPE).unwrap_or(""));
        let manifest = self.compute(&repository.namespace, parse).await?;
        self.record_address(call, &repository.namespace).await?;
        let push = Push { reference, digest, content, manifest };
        let mut stored = self.store_manifest(repository, &push).await;
        for _ in 1..ATTEMPTS_MAX {
            if let Err(Error::Busy(_)) = stored {
                stored = self.store_manifest(repository, &push).await;
            }
        }
        stored?;
        let subject = push.manifest.subject.map(|subject| [("oci-subject", subject.to_string())]);
        Ok((subject, created(repository.image(Reference::Digest(digest)).path(), digest)).into_response())
    }

    /// Writes the manifest and its tag after a majority has the layers.
    async fn store_manifest(&self, repository: &Repository, push: &Push) -> Result<(), Error> {
        let contents = self.contents(repository).await?;
        let parts = self.compute(&repository.namespace, move || contents.parts_of(&push.manifest)).await?;
        let voters = self.voters();
        self.replicate(&parts.layers.keys().copied().collect(), &voters).await?;
        let stored = self.change(repository, |view| {
            let contents = Contents::of(view, repository)?;
            // A layer that was deleted and pushed again has a new revision, and can have lost its copies.
            if contents.parts_of(&push.manifest)? != parts || self.voters() != voters {
                return Err(Error::Busy("changes to the masters or the layers"));
            }
            Ok(contents.add_manifest(push, &parts, !self.uploads.any_to(repository), self.front.now()))
        });
        stored.await.map(drop)
    }

    pub(super) async fn delete_manifest(&self, call: &Call, image: &Image) -> Result<Response, Error> {
        let deleted = self.change(&image.repository, |view| {
            let references = Contents::of(view, &image.repository)?.deleted_with(image)?;
            if call.parameter("force").as_deref() != Some("true") {
                require_unused(view, image, &references)?;
            }
            Ok(Changes::removing(references.into_iter().map(name_of)))
        });
        deleted.await.map(|_| StatusCode::ACCEPTED.into_response())
    }
}
