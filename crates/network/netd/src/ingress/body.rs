//! The body of a request or response as it passes through the proxy.

use super::connection::InProgress;
use super::pool::Lease;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

#[derive(Default)]
pub(super) struct Body {
    streamed: Option<Incoming>,
    /// The proxy's own message.
    fixed: Bytes,
    request: Option<InProgress>,
    /// Of a request: set whenever a piece passes.
    moved: Option<Arc<AtomicBool>>,
    /// Of a response: the backend connection, which returns to the pool when the body is complete.
    lease: Option<Lease>,
}

impl Body {
    pub(super) fn fixed(text: &'static str) -> Body {
        Body { fixed: Bytes::from_static(text.as_bytes()), ..Body::default() }
    }

    pub(super) fn request(streamed: Incoming, request: InProgress, moved: Arc<AtomicBool>) -> Body {
        Body { streamed: Some(streamed), request: Some(request), moved: Some(moved), ..Body::default() }
    }

    pub(super) fn response(streamed: Incoming, request: InProgress, lease: Option<Lease>) -> Body {
        let mut body = Body { streamed: Some(streamed), request: Some(request), lease, ..Body::default() };
        if http_body::Body::is_end_stream(&body) {
            body.finish();
        }
        body
    }

    fn finish(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.release();
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(streamed) = &mut self.streamed else {
            let fixed = std::mem::take(&mut self.fixed);
            return Poll::Ready((!fixed.is_empty()).then(|| Ok(Frame::data(fixed))));
        };
        let frame = ready!(Pin::new(streamed).poll_frame(context));
        self.request.iter().for_each(|request| request.client().progress());
        self.moved.iter().for_each(|moved| moved.store(true, Ordering::Relaxed));
        if frame.as_ref().is_none_or(|frame| frame.is_ok() && self.is_end_stream()) {
            self.finish();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.streamed.as_ref().map_or(self.fixed.is_empty(), Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.streamed.as_ref().map_or_else(|| SizeHint::with_exact(self.fixed.len() as u64), Incoming::size_hint)
    }
}
