//! The body of a request or response as it passes through the proxy.

use super::balance::Load;
use super::connection::InProgress;
use super::pool::Lease;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;

/// A mirror that is further behind loses its copy.
const COPY_PIECES_MAX: usize = 64;

type Error = Box<dyn std::error::Error + Send + Sync>;
/// `None` marks the end of a complete copy.
type Piece = Option<Bytes>;

enum Source {
    Fixed(Bytes),
    Streamed(Incoming),
    Copy(mpsc::Receiver<Piece>),
}

/// What happened to the body of a request.
#[derive(Default)]
pub(super) struct Upload {
    /// Set whenever a piece passes.
    pub(super) moved: AtomicBool,
    pub(super) is_too_large: AtomicBool,
}

pub(super) struct Body {
    source: Source,
    request: Option<InProgress>,
    /// Of a request, with the bytes that it may still have.
    upload: Option<(Arc<Upload>, u64)>,
    copies: Vec<mpsc::Sender<Piece>>,
    /// Of a response: the backend connection, which returns to the pool when the body is complete.
    lease: Option<Lease>,
    /// Of a response: counts against the endpoint until the body is complete.
    load: Option<Load>,
    /// Of a response: counts against the client's limit.
    pub(super) permit: Option<Arc<()>>,
}

impl Default for Body {
    fn default() -> Body {
        Body::fixed(Bytes::new())
    }
}

impl Body {
    fn new(source: Source) -> Body {
        Body { source, request: None, upload: None, copies: Vec::new(), lease: None, load: None, permit: None }
    }

    pub(super) fn fixed(bytes: impl Into<Bytes>) -> Body {
        Body::new(Source::Fixed(bytes.into()))
    }

    pub(super) fn request(streamed: Incoming, request: InProgress, upload: Arc<Upload>, bytes_max: u64) -> Body {
        Body { request: Some(request), upload: Some((upload, bytes_max)), ..Body::new(Source::Streamed(streamed)) }
    }

    pub(super) fn response(streamed: Incoming, request: Option<InProgress>, lease: Option<Lease>, load: Load) -> Body {
        let mut body = Body { request, lease, load: Some(load), ..Body::new(Source::Streamed(streamed)) };
        if http_body::Body::is_end_stream(&body) {
            body.finish();
        }
        body
    }

    /// Another body with the same bytes, if they are in memory.
    pub(super) fn try_clone(&self) -> Option<Body> {
        let Source::Fixed(bytes) = &self.source else { return None };
        Some(Body::fixed(bytes.clone()))
    }

    /// A body that receives each piece that is read from this one.
    pub(super) fn copy(&mut self) -> Body {
        self.try_clone().unwrap_or_else(|| {
            let (sender, receiver) = mpsc::channel(COPY_PIECES_MAX);
            self.copies.push(sender);
            Body::new(Source::Copy(receiver))
        })
    }

    fn finish(&mut self) {
        self.load = None;
        self.copies.drain(..).for_each(|copy| drop(copy.try_send(None)));
        if let Some(lease) = self.lease.take() {
            lease.release();
        }
    }

    fn pass(&mut self, data: &Bytes) -> Result<(), Error> {
        if let Some((upload, left)) = &mut self.upload {
            upload.moved.store(true, Ordering::Relaxed);
            let Some(rest) = left.checked_sub(data.len() as u64) else {
                upload.is_too_large.store(true, Ordering::Relaxed);
                return Err("the body of the request is too large".into());
            };
            *left = rest;
        }
        self.copies.retain(|copy| copy.try_send(Some(data.clone())).is_ok());
        Ok(())
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = match &mut self.source {
            Source::Fixed(bytes) => {
                return Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))));
            }
            Source::Copy(pieces) => {
                let piece = ready!(pieces.poll_recv(context)).ok_or("the copy of the body is incomplete")?;
                return Poll::Ready(piece.map(|data| Ok(Frame::data(data))));
            }
            Source::Streamed(streamed) => ready!(Pin::new(streamed).poll_frame(context)).transpose()?,
        };
        self.request.iter().for_each(|request| request.client().progress());
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            self.pass(data)?;
        }
        if frame.is_none() || self.is_end_stream() {
            self.finish();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Fixed(bytes) => bytes.is_empty(),
            Source::Streamed(streamed) => streamed.is_end_stream(),
            Source::Copy(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Fixed(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::Streamed(streamed) => streamed.size_hint(),
            Source::Copy(_) => SizeHint::default(),
        }
    }
}
