//! Downloads of layers.

use super::{Call, DIGEST_HEADER};
use crate::catalog::records::{self, Entry, Name};
use crate::files::{CHUNK_BYTES, LayerFile};
use crate::replication::{SCRUB_EVERY, SLOW, layer_path};
use crate::{Error, Registry, blocking};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use http::{Method, StatusCode, header};
use oci::{Digest, Repository};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A layer is verified before it is sent, unless that was done this recently. The receiver checks every download.
const VERIFIED_WITHIN: Duration = Duration::from_secs(600);

/// `None` for a header that is to be ignored, such as one with several ranges. An empty range cannot be satisfied.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    Some(match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => size.saturating_sub(length.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(size),
    })
}

fn headers(digest: Digest, length: u64) -> [(&'static str, String); 4] {
    [
        (DIGEST_HEADER, digest.to_string()),
        ("content-length", length.to_string()),
        ("content-type", "application/octet-stream".into()),
        ("accept-ranges", "bytes".into()),
    ]
}

fn body(layer: LayerFile, range: Range<u64>) -> Body {
    let (layer, end) = (Arc::new(layer), range.end);
    let read = move |offset: u64| {
        let layer = layer.clone();
        async move {
            match layer.cached_chunk(offset, end) {
                Some(chunk) => Ok(chunk),
                None => blocking(move || Ok(layer.chunk(offset, end)?)).await,
            }
        }
    };
    Body::from_stream(futures::stream::iter(range.step_by(CHUNK_BYTES)).then(read))
}

impl Registry {
    /// The size of a layer of this repository. Another repository's layer does not exist here.
    pub(super) fn size_of(&self, repository: &Repository, digest: Digest) -> Result<u64, Error> {
        match records::get(&self.front.store.view(), repository, &Name::Layer(digest))? {
            Some(Entry::Layer { size, .. }) => Ok(size),
            _ => Err(Error::NoLayer(digest)),
        }
    }

    /// A layer without a copy is reported as absent, so that a push sends it again.
    pub(super) async fn has_copy(&self, digest: Digest) -> bool {
        self.open_layer(digest, 2 * SCRUB_EVERY).await.is_some() || self.holders(digest).next().await.is_some()
    }

    pub(super) async fn get_layer(
        &self,
        call: &Call,
        repository: &Repository,
        digest: Digest,
    ) -> Result<Response, Error> {
        let size = self.size_of(repository, digest)?;
        if call.head.method == Method::HEAD {
            self.hold_for_push(call, repository, digest).await?;
            return if self.has_copy(digest).await {
                Ok(headers(digest, size).into_response())
            } else {
                Err(Error::NoCopy(digest))
            };
        }
        if let Some(response) = self.send_own_copy(call, digest).await? {
            return Ok(response);
        }
        let mut holders = self.holders(digest);
        while let Some(holder) = holders.next().await {
            let mut request = http::Request::get(layer_path(digest));
            if let Some(range) = call.header(header::RANGE) {
                request = request.header(header::RANGE, range);
            }
            if let Ok(response) = self.call(&holder, request, Body::empty(), SLOW).await
                && (response.status().is_success() || response.status() == StatusCode::RANGE_NOT_SATISFIABLE)
            {
                return Ok(response);
            }
        }
        Err(Error::NoCopy(digest))
    }

    pub(super) async fn send_own_copy(&self, call: &Call, digest: Digest) -> Result<Option<Response>, Error> {
        let Some(layer) = self.open_layer(digest, VERIFIED_WITHIN).await else { return Ok(None) };
        let size = layer.size;
        let Some(range) = call.header(header::RANGE).and_then(|range| parse_range(range, size)) else {
            return Ok(Some((headers(digest, size), body(layer, 0..size)).into_response()));
        };
        if range.is_empty() {
            return Err(Error::Range(format!("Range: the layer has {size} bytes")));
        }
        let stated = [(header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1))];
        let headers = headers(digest, range.end - range.start);
        Ok(Some((StatusCode::PARTIAL_CONTENT, stated, headers, body(layer, range)).into_response()))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_range_ends_with_the_layer() {
        let ranges = ["bytes=2-", "bytes=2-3", "bytes=-3", "bytes=2-18446744073709551615", "bytes=1-2,4-5"];
        let expected = [Some(2..10), Some(2..4), Some(7..10), Some(2..10), None];
        assert_eq!(ranges.map(|range| super::parse_range(range, 10)), expected);
    }
}
