//! Streaming answers: watches, logs, exec.

use crate::status::{from_worker, required, to_tonic};
use crate::{Sender, object, request};
use api::Verb;
use api::watch::{Shown, Watch};
use bytes::Bytes;
use front::turns::{READER_MAX, Turn, Turns, left_behind};
use front::withdrawal::Withdrawal;
use front::workers::{CLOSE, ERROR, Frame, STDOUT};
use front::{Answer, Front};
use futures::{Stream, StreamExt};
use protos::dispatch as dp;
use protos::objects as pb;
use state::View;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

pub(crate) type Outgoing<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Events waiting for one watcher; a slower one holds its own stream up, nothing else.
const EVENTS_MAX: usize = 256;
/// How long a caller of Exec may take to say what it wants.
const START_PATIENCE: Duration = Duration::from_secs(10);

fn event(shown: &Shown) -> pb::WatchEvent {
    use pb::watch_event::Type;
    let ty = match shown {
        Shown::Added(_) => Type::Added,
        Shown::Modified(_) => Type::Modified,
        Shown::Deleted(_) => Type::Deleted,
        Shown::Bookmark(_) => Type::Bookmark,
    };
    pb::WatchEvent { r#type: ty.into(), object: Some(object(shown.json().clone())) }
}

/// Ends a stream at a withdrawal. The code asks for a retry, which succeeds if the client has renewed its token.
pub(crate) fn until<T: Send + 'static>(withdrawal: Withdrawal, stream: Outgoing<T>) -> Outgoing<T> {
    Box::pin(futures::stream::unfold(Some((stream, withdrawal)), |state| async move {
        let (mut stream, mut withdrawal) = state?;
        tokio::select! {
            biased;
            status = &mut withdrawal => {
                Some((Err(Status::unavailable(format!("the stream must be opened again: {}", status.message))), None))
            }
            item = stream.next() => Some((item?, Some((stream, withdrawal)))),
        }
    }))
}

pub(crate) fn watch(front: Front, watch: Watch) -> Outgoing<pb::WatchEvent> {
    let step = |watch: &mut Watch, view: &View| watch.next(view);
    follow(front, watch, step, Shown::object_mut, |shown, _| Some(event(shown)), |watch| event(&watch.bookmark()))
}

/// Carries a watch on until its reader goes, or takes nothing for minutes: the changes that `step` takes, as `tell`
/// puts them (it hears whether they are the first step's), and `position` after the first step and every 10 s.
/// Changes are put into words one by one, as fast as the reader takes them.
pub(crate) fn follow<C: Send + 'static, T: Send + 'static>(
    front: Front,
    mut watch: Watch,
    step: impl Fn(&mut Watch, &View) -> Result<Vec<C>, objects::Status> + Send + 'static,
    object_of: fn(&mut C) -> Option<&mut Bytes>,
    tell: impl Fn(&C, bool) -> Option<T> + Send + 'static,
    position: impl Fn(&Watch) -> T + Send + 'static,
) -> Outgoing<T> {
    let (sender, receiver) = mpsc::channel(EVENTS_MAX);
    let last_word = sender.clone().try_reserve_owned().expect("a new channel has room");
    front::spawn(async move {
        // The first answer says from where: a resuming watcher hears its position at once.
        let mut turns = Turns::new(&front.store, watch.served.kind.id, Instant::now());
        let mut is_first = true;
        let why = 'watching: loop {
            let turn = tokio::select! {
                turn = turns.next() => turn,
                () = sender.closed() => return,
            };
            // The view is let go of before anybody waits for the reader.
            let stepped = match turn {
                Turn::Look(view) => step(&mut watch, &view),
                Turn::Leaderless => Err(objects::Status::unavailable(
                    "this master has lost contact with the leader; resume on another master",
                )),
                Turn::Over => return,
            };
            let mut changes = match stepped {
                Ok(changes) => changes,
                Err(status) => break status,
            };
            let objects: Vec<&mut Bytes> = changes.iter_mut().filter_map(object_of).collect();
            if let Err(status) = front.present(watch.served.kind, objects.into_iter()).await {
                break status;
            }
            for change in changes {
                let Some(told) = tell(&change, is_first) else { continue };
                if sender.send_timeout(Ok(told), READER_MAX).await.is_err() {
                    break 'watching left_behind();
                }
            }
            is_first = false;
            if turns.is_position_due() && sender.send_timeout(Ok(position(&watch)), READER_MAX).await.is_err() {
                break left_behind();
            }
        };
        last_word.send(Err(to_tonic(&why)));
    });
    Box::pin(ReceiverStream::new(receiver))
}

async fn pod_request(
    front: &Front,
    sender: Sender,
    what: &str,
    namespace: String,
    pod: String,
    params: Vec<(String, String)>,
) -> Result<api::Request, Status> {
    let key = pb::Key { resource: "pods".into(), namespace, name: pod, ..Default::default() };
    let mut request = request(front, sender, Verb::Get, Some(key)).await?;
    request.subresource = what.into();
    request.params = params;
    Ok(request)
}

pub(crate) async fn logs(
    front: &Front,
    sender: Sender,
    raw: pb::LogsRequest,
) -> Result<Response<Outgoing<pb::LogChunk>>, Status> {
    let mut params = vec![
        ("container".to_string(), raw.container),
        ("follow".into(), raw.follow.to_string()),
        ("previous".into(), raw.previous.to_string()),
        ("timestamps".into(), raw.timestamps.to_string()),
    ];
    params.extend(raw.tail_lines.map(|lines| ("tailLines".to_string(), lines.to_string())));
    let request = pod_request(front, sender, "log", raw.namespace, raw.pod, params).await?;
    let Answer::Worker(call) = front.call(&request).await.map_err(|status| to_tonic(&status))? else {
        return Err(Status::internal("unexpected result for a stream request"));
    };
    let worker = front.open_stream(&call).await.map_err(|status| to_tonic(&status))?;
    let chunks = futures::stream::unfold(Some(worker), |worker| async move {
        let mut worker = worker?;
        match worker.from_worker.recv().await {
            Some(frame) if frame.channel == STDOUT => Some((Ok(pb::LogChunk { data: frame.data }), Some(worker))),
            Some(frame) if frame.channel == CLOSE => None,
            Some(frame) => Some((Err(from_worker(&frame.data)), None)),
            None => Some((Err(Status::unavailable("the log stream was interrupted")), None)),
        }
    });
    Ok(Response::new(Box::pin(chunks)))
}

pub(crate) async fn exec(
    front: &Front,
    sender: Sender,
    raw: tonic::Request<Streaming<pb::ExecRequest>>,
) -> Result<Response<Outgoing<dp::Frame>>, Status> {
    let what = if raw.metadata().get("balsa-attach").is_some_and(|value| value == "true") { "attach" } else { "exec" };
    let mut incoming = raw.into_inner();
    let first = tokio::time::timeout(START_PATIENCE, incoming.next()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("timed out waiting for the first exec message"))?;
    let start = first.ok_or_else(|| required("start"))??.start.ok_or_else(|| required("start"))?;
    let mut params = vec![
        ("container".to_string(), start.container),
        ("stdin".into(), start.stdin.to_string()),
        ("tty".into(), start.tty.to_string()),
    ];
    params.extend(start.command.into_iter().map(|word| ("command".to_string(), word)));
    let mut request = pod_request(front, sender, what, start.namespace, start.pod, params).await?;
    request.verb = Verb::Create;
    let Answer::Worker(call) = front.call(&request).await.map_err(|status| to_tonic(&status))? else {
        return Err(Status::internal("unexpected result for a stream request"));
    };
    let worker = front.open_stream(&call).await.map_err(|status| to_tonic(&status))?;
    let to_worker = worker.to_worker;
    // Dropped with the answer's stream: the client has all of it, or is gone.
    let (answering, answered) = tokio::sync::oneshot::channel::<()>();
    front::spawn(async move {
        while let Some(Ok(message)) = incoming.next().await {
            let Some(frame) = message.frame else { continue };
            if to_worker.send(Frame { channel: frame.channel, data: frame.data }).await.is_err() {
                return;
            }
        }
        // The end of the request's stream is the end of standard input, not of the command.
        drop(to_worker.send(Frame { channel: CLOSE, data: Bytes::from_static(&[0]) }).await);
        drop(answered.await);
    });
    let frames = futures::stream::unfold(Some((worker.from_worker, answering)), |stream| async move {
        let (mut from_worker, answering) = stream?;
        let frame = from_worker.recv().await?;
        // The status ends an exec.
        let rest = (frame.channel != ERROR).then_some((from_worker, answering));
        Some((Ok(dp::Frame { channel: frame.channel, data: frame.data }), rest))
    });
    Ok(Response::new(Box::pin(frames)))
}
