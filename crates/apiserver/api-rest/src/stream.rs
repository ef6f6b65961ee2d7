//! Streaming answers: watches and logs.

use crate::upgrade::{self, Encoding};
use api::WorkerCall;
use api::table::{self, Include};
use api::watch::{Shown, Watch};
use axum::body::{Body, Bytes};
use axum::extract::ws::{Message, WebSocketUpgrade};
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use front::Front;
use front::protection::Backlog;
use front::turns::{POSITION_EVERY, READER_MAX, Turn, Turns, left_behind};
use front::withdrawal::Withdrawal;
use front::workers::{CLOSE, ERROR, STDOUT};
use futures::{TryStreamExt, stream};
use http::header;
use objects::{Status, Value, json};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

/// A watch without a timeout of its own ends after this; clients resume. Kubernetes: 30-60 min.
const WATCH_SECONDS_MAX: u64 = 1800;

/// Lines that wait for one reader.
const LINES_MAX: usize = 16;

/// What clients ask to be shown of an object.
pub(crate) enum Form {
    Whole,
    /// Its metadata alone, as `PartialObjectMetadata`.
    Metadata,
    Table(Include),
}

/// It counts against its reader's backlog until the connection has sent it.
struct CountedLine {
    line: Bytes,
    _room: front::protection::Room,
}

impl AsRef<[u8]> for CountedLine {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

struct Watching {
    front: Front,
    watch: Watch,
    turns: Turns,
    /// Shares the stored bytes; put into words as fast as the reader takes them.
    ready: VecDeque<Result<Shown, Status>>,
    /// Whether `ready` is of the objects that were present at the start.
    is_initial: bool,
    form: Form,
    backlog: Backlog,
    columns_sent: bool,
    ends: Instant,
    over: bool,
}

/// Streams a watch as JSON lines.
pub(crate) fn watch(front: Front, watch: Watch, form: Form, backlog: Backlog, mut withdrawal: Withdrawal) -> Response {
    let seconds =
        watch.timeout_seconds.filter(|seconds| *seconds > 0).unwrap_or(WATCH_SECONDS_MAX).min(WATCH_SECONDS_MAX);
    let mut watching = Watching {
        turns: Turns::new(&front.store, watch.served.kind.id, Instant::now() + POSITION_EVERY),
        front,
        watch,
        ready: VecDeque::new(),
        is_initial: false,
        form,
        backlog,
        columns_sent: false,
        ends: Instant::now() + Duration::from_secs(seconds),
        over: false,
    };
    let (sender, lines) = mpsc::channel(LINES_MAX);
    let last_word = sender.clone().try_reserve_owned().expect("a new channel has room");
    // A body is not asked for more while its reader is slow, and could not end by itself.
    front::spawn(async move {
        loop {
            let line = tokio::select! {
                line = watching.line() => line,
                () = sender.closed() => return,
                status = &mut withdrawal => {
                    // After a plain end, a client with a renewed token resumes without listing again.
                    if watching.is_initial {
                        last_word.send(Ok(error_line(&status)));
                    }
                    return;
                }
            };
            let Some(line) = line else { return };
            if sender.send_timeout(Ok::<_, std::convert::Infallible>(line), READER_MAX).await.is_err() {
                return drop(last_word.send(Ok(error_line(&left_behind()))));
            }
        }
    });
    let mut response = Response::new(Body::from_stream(ReceiverStream::new(lines)));
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    response
}

impl Watching {
    /// The next line, or the end.
    async fn line(&mut self) -> Option<Bytes> {
        loop {
            // However much is ready: a slow reader would keep it for hours.
            if Instant::now() >= self.ends {
                let unsent = std::mem::take(&mut self.ready);
                return (self.is_initial && !unsent.is_empty()).then(|| error_line(&left_behind()));
            }
            let n_bytes = self.ready.front().and_then(|next| next.as_ref().ok()).map_or(0, |shown| shown.json().len());
            let Ok(room) = timeout_at(self.ends, self.backlog.room(n_bytes)).await else { continue };
            if let Some(next) = self.ready.pop_front() {
                return Some(match (next, room) {
                    (Ok(shown), None) => self.told(&shown),
                    (Ok(shown), Some(_room)) => Bytes::from_owner(CountedLine { line: self.told(&shown), _room }),
                    (Err(status), _) => error_line(&status),
                });
            }
            if self.over {
                return None;
            }
            let Ok(Turn::Look(view)) = timeout_at(self.ends, self.turns.next()).await else { return None };
            self.is_initial = self.watch.is_initial();
            let mut next = self.watch.next(&view);
            drop(view);
            if let Ok(shown) = &mut next
                && let Err(status) =
                    self.front.present(self.watch.served.kind, shown.iter_mut().filter_map(Shown::object_mut)).await
            {
                next = Err(status);
            }
            match next {
                Ok(shown) => self.ready.extend(shown.into_iter().map(Ok)),
                Err(status) => {
                    self.over = true;
                    self.ready.push_back(Err(status));
                    continue;
                }
            }
            if self.turns.is_position_due() && self.watch.bookmarks {
                self.ready.push_back(Ok(self.watch.bookmark()));
            }
        }
    }

    /// The line that tells a change.
    fn told(&mut self, shown: &Shown) -> Bytes {
        match self.form {
            Form::Metadata => crate::partial::event_line(shown.type_name(), shown.json()).into(),
            Form::Whole => {
                let mut line = format!("{{\"type\":\"{}\",\"object\":", shown.type_name()).into_bytes();
                line.extend_from_slice(shown.json());
                line.extend_from_slice(b"}\n");
                line.into()
            }
            Form::Table(include) => {
                let object: Value = serde_json::from_slice(shown.json()).expect("stored objects are JSON");
                let metadata = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                let rows: &[Value] = if matches!(shown, Shown::Bookmark(_)) { &[] } else { &[object] };
                let kind = self.watch.served.kind;
                let table = table::table(kind, rows, metadata, include, !self.columns_sent, self.front.now());
                self.columns_sent = true;
                format!("{}\n", json!({"type": shown.type_name(), "object": table})).into()
            }
        }
    }
}

fn error_line(status: &Status) -> Bytes {
    format!("{}\n", json!({"type": "ERROR", "object": status.to_json()})).into()
}

/// Streams a container's log as text.
pub(crate) async fn log(front: &Front, call: &WorkerCall) -> Result<Response, Status> {
    let mut worker = front.open_stream(call).await?;
    // The first frame decides between an error status and a stream.
    let first = worker.from_worker.recv().await;
    if let Some(frame) = first.as_ref().filter(|frame| frame.channel == ERROR) {
        return Err(status_of_frame(&frame.data));
    }
    let body = stream::unfold(Some((first, worker)), |state| async move {
        let (first, mut worker) = state?;
        let frame = match first {
            Some(frame) => Some(frame),
            None => worker.from_worker.recv().await,
        };
        match frame {
            Some(frame) if frame.channel == STDOUT => Some((Ok(frame.data), Some((None, worker)))),
            Some(frame) if frame.channel == CLOSE => None,
            // Broken off: the client must not take what it has for all there is.
            Some(_) | None => Some((Err(std::io::Error::other("the log stream was interrupted")), None)),
        }
    });
    let mut response = Response::new(Body::from_stream(body));
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain"));
    Ok(response)
}

/// What each chunk of a streamed response holds.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    /// One watch event in JSON.
    Events,
    Bytes,
}

/// Sends each chunk of the response as a message, if the client asked for a WebSocket.
pub(crate) fn deliver(response: Response, socket: Option<WebSocketUpgrade>, content: Content) -> Response {
    let Some(socket) = socket else { return response };
    let socket = socket.protocols(["binary.k8s.io", "base64.binary.k8s.io"]);
    let encoding = Encoding::of(socket.selected_protocol());
    let message = move |chunk: Bytes| match (content, encoding) {
        (Content::Events, _) => Message::text(String::from_utf8_lossy(&chunk).into_owned()),
        (Content::Bytes, Encoding::Base64) => Message::text(BASE64_STANDARD.encode(chunk)),
        (Content::Bytes, Encoding::Binary) => Message::Binary(chunk),
    };
    let messages = response.into_body().into_data_stream().map_ok(message);
    socket.on_upgrade(|socket| front::contained(upgrade::exchange(socket, messages, |_| std::future::ready(()))))
}

/// A `Status` that a worker sent as JSON.
pub(crate) fn status_of_frame(data: &[u8]) -> Status {
    let value: Value = serde_json::from_slice(data).unwrap_or_default();
    let message = objects::ValueExt::text(&value, "message").to_string();
    match value["code"].as_u64() {
        Some(404) => Status::new(404, "NotFound", message),
        Some(500) => Status::internal(message),
        _ => Status::bad_request(message),
    }
}
