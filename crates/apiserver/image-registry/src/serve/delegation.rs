//! Passes new uploads to another master while this one's disk is full. A push needs only a majority.

use super::Call;
use super::uploads::FORWARDED_MAX;
use crate::files::Partial;
use crate::replication::{MEMBER_HEADER, QUICK};
use crate::{Error, Registry};
use axum::body::Body;
use axum::response::Response;
use http::{StatusCode, header};
use oci::{Digest, Repository};
use std::time::{Duration, Instant};

/// The size of a chunked upload is not known at its start. After one did not fit, a repeated push goes elsewhere.
const FULL_FOR: Duration = Duration::from_secs(600);

impl Registry {
    /// Adds this master's name to a lack of space, and remembers it.
    pub(super) fn note_failure(&self, error: Error) -> Error {
        let Error::DiskFull(reserve) = error else { return error };
        *self.uploads.full_at.lock() = Some(Instant::now());
        let own = self.masters.members().into_iter().find(|member| member.id == self.masters.own_id());
        Error::MasterFull { master: own.map(|member| member.name).unwrap_or_default(), reserve }
    }

    /// Fails if the disk has no room for the body of this request. This blocks.
    fn require_room(&self, call: &Call, partial: &Partial) -> Result<(), Error> {
        let announced = super::content_length(&call.head.headers).unwrap_or(0);
        partial.check(announced, &self.room_for_copy()).map_err(|error| self.note_failure(error))
    }

    /// The response of the master that took the upload. `None` if this master keeps it.
    pub(super) async fn delegate(
        &self,
        call: &Call,
        repository: &Repository,
        partial: &Partial,
        body: &mut Body,
    ) -> Result<Option<Response>, Error> {
        let room = tokio::task::block_in_place(|| self.require_room(call, partial));
        let was_full = self.uploads.full_at.lock().is_some_and(|at| at.elapsed() < FULL_FOR);
        if call.header(MEMBER_HEADER).is_some() || !was_full {
            return room.map(|()| None);
        }
        let digest: Option<Digest> = call.parameter("digest").map(|digest| digest.parse()).transpose()?;
        for peer in self.peers() {
            let start = http::Request::post(format!("/v2/{repository}/blobs/uploads/"));
            let Ok(started) = self.call(&peer, start, Body::empty(), QUICK).await else { continue };
            let location = started.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
            let (StatusCode::ACCEPTED, Some(location)) = (started.status(), location) else { continue };
            let Some(digest) = digest else { return Ok(Some(started)) };
            let mut finish = http::Request::put(format!("{location}?digest={digest}"));
            if let Some(length) = call.head.headers.get(header::CONTENT_LENGTH) {
                finish = finish.header(header::CONTENT_LENGTH, length);
            }
            return self.call(&peer, finish, std::mem::take(body), FORWARDED_MAX).await.map(Some);
        }
        room.map(|()| None)
    }
}
