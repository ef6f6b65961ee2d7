//! Log and exec streams that a master asked for.

use crate::connection::candidates::learned;
use crate::connection::frames::{CLOSE, Failed, STDOUT, param};
use crate::connection::masters::{Incoming, Masters};
use crate::volumes::transfers;
use crate::{Shared, logs};
use fairness::Slots;
use futures::StreamExt;
use objects::{Value, ValueExt};
use protos::dispatch as pb;
use runtime::Terminal;
use serde_json::json;
use std::sync::{Arc, LazyLock};
use tokio::sync::mpsc;

const ERROR: u32 = 3;
const RESIZE: u32 = 4;
/// A load balancer that chooses at random then misses the right master once in 3,000 times, or less.
const ATTEMPTS_PER_MASTER: usize = 8;
/// A terminal's size is waited for this long, past this many frames of input.
const FIRST_SIZE_MAX: std::time::Duration = std::time::Duration::from_millis(200);
const EARLY_MAX: usize = 8;
/// One namespace can have half of them.
const SEARCHES_MAX: usize = 64;
/// A reader that does not take the rest by then is cut off.
const DRAIN_MAX: std::time::Duration = std::time::Duration::from_secs(30);

/// Opens a stream at the master that has asked for it. A load balancer can lead each connection to another one.
async fn open_at(
    masters: &dyn Masters,
    (address, id): (&str, &str),
    n_attempts: usize,
    is_bulk: bool,
) -> Result<(mpsc::Sender<pb::Frame>, Incoming<pb::Frame>), tonic::Status> {
    let mut n_left = n_attempts;
    loop {
        let (sender, receiver) = mpsc::channel(64);
        drop(sender.send(pb::Frame { channel: 0, data: id.to_string().into() }).await);
        n_left = n_left.saturating_sub(1);
        let opening = if is_bulk { masters.bulk_stream(address, receiver) } else { masters.stream(address, receiver) };
        match opening.await {
            Err(error) if error.code() == tonic::Code::NotFound && n_left > 0 => {}
            opened => return opened.map(|incoming| (sender, incoming)),
        }
    }
}

pub(crate) async fn serve(shared: &Arc<Shared>, master: &str, open: pb::OpenStream) -> Result<(), tonic::Status> {
    let masters = learned(&shared.network.feed.lock().cluster);
    let n_attempts = if masters.iter().any(|own| own == master) { 1 } else { masters.len() * ATTEMPTS_PER_MASTER };
    let is_transfer = open.what == volume_protocol::TRANSFER_STREAM;
    let (sender, mut incoming) = open_at(&*shared.options.masters, (master, &open.id), n_attempts, is_transfer).await?;
    if is_transfer {
        shared.volumes.peers.accept_relayed(&open, sender, incoming);
        return Ok(());
    }
    let result = match open.what.as_str() {
        "log" => log(shared, &open, &sender, &mut incoming).await,
        "exec" if let Some(command) = transfers::command_of(&open) => {
            transfers::serve(&shared.volumes, (&open.pod_uid, command), &sender, &mut incoming).await
        }
        "exec" | "attach" => exec(shared, &open, &sender, &mut incoming).await,
        "search" => search(shared, &open, &sender, &mut incoming).await,
        "history" => history(shared, &open, &sender, &mut incoming).await,
        "image" => crate::images::trial::serve(&shared.options, &shared.images.cache, &sender, &mut incoming).await,
        "clients" => crate::network::clients::serve(&shared.network, &open, &sender).await,
        "metrics" => metrics(shared, &open, &sender).await,
        "portforward" | "proxy" => crate::network::dial::carry(&shared.network, &open, &sender, &mut incoming).await,
        other => Err((400, format!("this worker does not support stream type {other:?}"))),
    };
    if let Err((code, message)) = result {
        let reason = if code == 404 { "NotFound" } else { "InternalError" };
        let status = json!({"metadata": {}, "status": "Failure", "message": message, "reason": reason, "code": code});
        drop(sender.send(pb::Frame { channel: ERROR, data: status.to_string().into() }).await);
    } else if ["log", "metrics"].contains(&open.what.as_str()) {
        // A log that is whole says so: a stream that breaks off must not look like its end.
        drop(sender.send(pb::Frame { channel: CLOSE, data: bytes::Bytes::from_static(&[1]) }).await);
    }
    // Hanging up at once would cancel the call and lose what is still on its way: say that this side
    // has ended, and wait for the master to end the other.
    drop(sender);
    let drained = async { while let Some(Ok(_)) = incoming.next().await {} };
    if tokio::time::timeout(DRAIN_MAX, drained).await.is_err() {
        tracing::debug!("timed out waiting for the master to close the stream");
    }
    Ok(())
}

fn is_waiting(shared: &Shared, open: &pb::OpenStream) -> bool {
    let pods = shared.pods.lock();
    let Some(assignment) = pods.get(&open.pod_uid).map(|sender| sender.borrow()) else { return false };
    let lists = ["status.containerStatuses", "status.initContainerStatuses"].map(|list| assignment.pod.items(list));
    lists.into_iter().flatten().any(|one| one.text("name") == open.container && !one.at("state.waiting").is_null())
}

/// Whether the container has exited, or has not started in this sandbox.
fn is_idle(sandbox: &runtime::SandboxInfo, container: &str) -> bool {
    let newest = sandbox.containers.iter().filter(|one| one.name == container).max_by_key(|one| one.attempt);
    newest.is_none_or(|one| matches!(one.state, runtime::ContainerState::Exited { .. }))
}

async fn log(
    shared: &Shared,
    open: &pb::OpenStream,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Incoming<pb::Frame>,
) -> Result<(), Failed> {
    let yes = |name| param(open, name).is_some_and(|value| value == "true" || value == "1");
    let number = |name| param(open, name).and_then(|value| value.parse::<i64>().ok());
    let since_seconds = number("sinceSeconds").map(|seconds| shared.now().plus_secs(-seconds));
    let since_time = param(open, "sinceTime").and_then(objects::Timestamp::parse);
    let request = logs::Request {
        follow: yes("follow"),
        timestamps: yes("timestamps"),
        tail_lines: number("tailLines").and_then(|n| usize::try_from(n).ok()),
        limit_bytes: number("limitBytes").and_then(|n| usize::try_from(n).ok()),
        since: since_seconds.or(since_time),
    };
    let previous = yes("previous");
    let worlds = shared.worlds.borrow().clone();
    let sandbox = worlds.iter().filter(|sandbox| sandbox.uid == open.pod_uid).max_by_key(|sandbox| sandbox.attempt);
    let attempts = sandbox.into_iter().flat_map(|s| &s.containers).filter(|c| c.name == open.container);
    let mut attempts: Vec<u32> = attempts.map(|container| container.attempt).collect();
    // The containers of an earlier sandbox are gone, as after a reboot, but their logs are not.
    let files =
        std::fs::read_dir(crate::assigned::paths::log_dir(&shared.options.dir, &open.pod_uid).join(&open.container));
    let names = files.into_iter().flatten().flatten().filter_map(|file| file.file_name().into_string().ok());
    attempts.extend(names.filter_map(|name| name.strip_suffix(".log")?.parse::<u32>().ok()));
    attempts.sort_unstable();
    attempts.dedup();
    let attempt = match previous {
        false => attempts.last(),
        // While a container waits to be restarted, its last state is its newest attempt.
        true if is_waiting(shared, open) && sandbox.is_none_or(|sandbox| is_idle(sandbox, &open.container)) => {
            attempts.last()
        }
        true => attempts.iter().rev().nth(1),
    };
    let Some(attempt) = attempt else {
        let which = if previous { "previous terminated container" } else { "container" };
        let pod = sandbox.map_or(open.pod_uid.as_str(), |sandbox| sandbox.name.as_str());
        return Err((400, format!("{which} {:?} in pod {pod:?} not found", open.container)));
    };
    let path = crate::assigned::paths::log_dir(&shared.options.dir, &open.pod_uid)
        .join(crate::assigned::paths::log_file(&open.container, *attempt));
    let (uid, name, attempt) = (open.pod_uid.clone(), open.container.clone(), *attempt);
    let worlds = shared.worlds.subscribe();
    let running = move || {
        let worlds = worlds.borrow();
        let containers = worlds.iter().filter(|s| s.uid == uid).flat_map(|s| &s.containers);
        let mut same = containers.filter(|c| c.name == name && c.attempt == attempt);
        same.any(|c| matches!(c.state, runtime::ContainerState::Running { .. } | runtime::ContainerState::Created))
    };
    // The reader's hanging up ends a followed log.
    tokio::select! {
        result = logs::read(&path, &request, running, sender) => result.map_err(|error| (500, error.to_string())),
        _ = incoming.next() => Ok(()),
    }
}

async fn metrics(shared: &Arc<Shared>, open: &pb::OpenStream, sender: &mpsc::Sender<pb::Frame>) -> Result<(), Failed> {
    let name = param(open, "page").unwrap_or("worker");
    let page = metering::Page::named(name).ok_or_else(|| (404, format!("this worker has no page {name:?}")))?;
    let shared = shared.clone();
    let text = tokio::task::spawn_blocking(move || crate::monitor::render(&shared.monitor, page))
        .await
        .map_err(|error| (500, error.to_string()))?;
    for piece in text.as_bytes().chunks(256 << 10) {
        drop(sender.send(pb::Frame { channel: STDOUT, data: piece.to_vec().into() }).await);
    }
    Ok(())
}

/// The first frame from the master is the encoded request.
async fn history(
    shared: &Shared,
    open: &pb::OpenStream,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Incoming<pb::Frame>,
) -> Result<(), Failed> {
    let Some(Ok(first)) = incoming.next().await else { return Ok(()) };
    let request = prost::Message::decode_length_delimited(first.data).map_err(|error| (400, error.to_string()))?;
    let step_ms =
        param(open, "stepMs").and_then(|text| text.parse().ok()).ok_or((400, "stepMs is missing".to_string()))?;
    crate::monitor::archive::serve(&shared.monitor, request, step_ms, sender).await
}

/// The first frame from the master is the encoded request.
async fn search(
    shared: &Arc<Shared>,
    open: &pb::OpenStream,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Incoming<pb::Frame>,
) -> Result<(), Failed> {
    static SEARCHES: LazyLock<Slots<String>> = LazyLock::new(|| Slots::new(SEARCHES_MAX, 1));
    let Some(Ok(first)) = incoming.next().await else { return Ok(()) };
    let request: protos::observe::SearchLogsRequest =
        prost::Message::decode(first.data).map_err(|error| (400, error.to_string()))?;
    let slot = SEARCHES.try_take(request.namespace.clone());
    let slot =
        slot.ok_or_else(|| (500, "too many searches are running in this namespace; try again later".to_string()))?;
    let (shared, (out, mut batches)) = (shared.clone(), mpsc::channel(1));
    let namespace_created = param(open, "namespaceCreated").and_then(objects::Timestamp::parse);
    let searching = tokio::task::spawn_blocking(move || {
        (logs::search::run(&shared.logs, request, namespace_created, &out), slot).0
    });
    let forwarding = async {
        while let Some(batch) = batches.recv().await {
            drop(sender.send(batch).await);
        }
    };
    tokio::select! {
        () = forwarding => searching.await.map_err(std::io::Error::from).flatten().map_err(|error| (500, error.to_string())),
        _ = incoming.next() => Ok(()),
    }
}

/// The size a terminal begins with, and what came before it: a command that asks at once should not find
/// a terminal without a size. Clients tell it first; one that does not is not waited for long.
async fn first_size(incoming: &mut Incoming<pb::Frame>) -> (Option<Terminal>, Vec<pb::Frame>) {
    let mut early = Vec::new();
    let told = async {
        while let Some(Ok(frame)) = incoming.next().await {
            if frame.channel == RESIZE {
                return Terminal::parse(&frame.data);
            }
            early.push(frame);
            if early.len() == EARLY_MAX {
                break;
            }
        }
        Terminal::default()
    };
    let terminal = tokio::time::timeout(FIRST_SIZE_MAX, told).await.unwrap_or_default();
    (Some(terminal), early)
}

/// The end of the input closes such a container's standard input. From any other container it detaches the client.
fn has_stdin_once(shared: &Shared, open: &pb::OpenStream) -> bool {
    use objects::ValueExt;
    let Some(pod) = shared.pods.lock().get(&open.pod_uid).map(|known| known.borrow().pod.clone()) else { return false };
    let mut containers = ["spec.containers", "spec.initContainers", "spec.ephemeralContainers"]
        .into_iter()
        .flat_map(|list| pod.items(list));
    containers.any(|container| container.text("name") == open.container && container.at("stdinOnce") == true)
}

async fn exec(
    shared: &Shared,
    open: &pb::OpenStream,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Incoming<pb::Frame>,
) -> Result<(), Failed> {
    let yes = |name| param(open, name).is_some_and(|value| value == "true" || value == "1");
    let command: Vec<String> =
        open.params.iter().filter(|param| param.name == "command").map(|param| param.value.clone()).collect();
    if command.is_empty() && open.what == "exec" {
        return Err((400, "you must specify at least one command for the container".into()));
    }
    let worlds = shared.worlds.borrow().clone();
    let containers = worlds.iter().filter(|s| s.uid == open.pod_uid).flat_map(|s| &s.containers);
    let running = containers.filter(|c| matches!(c.state, runtime::ContainerState::Running { .. }));
    let Some(container) = running.filter(|c| c.name == open.container).max_by_key(|c| c.attempt) else {
        return Err((500, format!("container not found ({:?})", open.container)));
    };
    let (terminal, early) = match yes("tty") && open.what == "exec" {
        true => first_size(incoming).await,
        false => (None, Vec::new()),
    };
    let started = match open.what.as_str() {
        "exec" => shared.options.runtime.exec(&container.id, &command, terminal, yes("stdin")).await,
        _ => shared.options.runtime.attach(&container.id, yes("tty"), yes("stdin")).await,
    };
    let runtime::ExecStream { input, mut output, exit } = started.map_err(|error| (500, error.to_string()))?;
    let detaches = open.what == "attach" && (yes("tty") || !has_stdin_once(shared, open));
    // This returns whether the client is still there.
    let upstream = async {
        for frame in early {
            drop(input.send((frame.channel, frame.data)).await);
        }
        while let Some(Ok(frame)) = incoming.next().await {
            if detaches && frame.channel == CLOSE {
                return true;
            }
            if input.send((frame.channel, frame.data)).await.is_err() {
                // The command takes no more input; it goes on until its output ends.
                std::future::pending::<()>().await;
            }
        }
        false
    };
    let downstream = async {
        while let Some((channel, data)) = output.recv().await {
            // If the client has left, its queued input must still be delivered.
            sender.send(pb::Frame { channel, data }).await.ok();
        }
    };
    let (is_over, is_detached) = tokio::select! {
        is_detached = upstream => (is_detached, is_detached),
        () = downstream => (true, false),
    };
    if !is_over {
        // The client has left; the end of its input alone would be a frame. The runtime lets the command finish.
        return Ok(());
    }
    let code = match if is_detached { Ok(Ok(0)) } else { exit.await } {
        Ok(Ok(code)) => code,
        Ok(Err(error)) => return Err((500, error.to_string())),
        Err(_) => return Err((500, "the command's exit status is unknown".into())),
    };
    let status: Value = match code {
        0 => json!({"metadata": {}, "status": "Success"}),
        code => json!({
            "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
            "message": format!("command terminated with non-zero exit code: {code}"),
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
    };
    drop(sender.send(pb::Frame { channel: ERROR, data: status.to_string().into() }).await);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(channel: u32, data: &'static str) -> pb::Frame {
        pb::Frame { channel, data: data.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_terminal_begins_with_the_size_its_client_tells() {
        let size = frame(RESIZE, r#"{"Width":99,"Height":33}"#);
        let told = Some(Terminal { width: 99, height: 33 });
        let of = |frames: Vec<pb::Frame>| -> Incoming<pb::Frame> {
            let frames = futures::stream::iter(frames.into_iter().map(Ok));
            Box::pin(frames.chain(futures::stream::pending()))
        };
        assert_eq!(first_size(&mut of(vec![size.clone()])).await, (told, vec![]));
        let input = frame(0, "ls\n");
        assert_eq!(first_size(&mut of(vec![input.clone(), size.clone()])).await, (told, vec![input.clone()]));
        // Who tells none is not waited for, and what it typed is kept.
        assert_eq!(first_size(&mut of(vec![input.clone()])).await, (Some(Terminal::default()), vec![input.clone()]));
        let many = vec![input; EARLY_MAX];
        assert_eq!(first_size(&mut of(many.clone())).await, (Some(Terminal::default()), many));
    }
}
