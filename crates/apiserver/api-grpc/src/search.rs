//! Searches logs: asks the workers, and merges their lines in time order.

use crate::status::to_tonic;
use crate::streams::Outgoing;
use api::WorkerCall;
use authz::Attributes;
use front::Front;
use front::workers::{Frame, STDIN, STDOUT, WorkerStream};
use futures::FutureExt;
use metering::merge::{END, Merge};
use objects::selector::Selector;
use objects::views::{self};
use objects::{Key, Status, registry};
use prost::Message;
use protos::observe::{LogBatch, LogLine, SearchLogsRequest};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

const PATTERN_BYTES_MAX: usize = 1_024;
/// A deleted pod can have been on any node. In a larger cluster, only the nodes of the existing pods are asked.
const ALL_NODES_MAX: usize = 200;
const NODES_MAX: usize = 1_000;
/// A worker sends a batch at least five times a second.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How often a search that follows asks the nodes that are new or were lost.
const REOPEN_EVERY: Duration = Duration::from_secs(5);
const BATCH_BYTES_MAX: usize = 1 << 20;

fn nodes(front: &Front, request: &SearchLogsRequest, selector: &Selector) -> BTreeSet<String> {
    let view = front.store.view();
    let mut nodes: BTreeSet<String> =
        view.list(registry::NODE, "", None).take(ALL_NODES_MAX + 1).map(|node| node.key.name.to_string()).collect();
    if nodes.len() > ALL_NODES_MAX {
        let pods = view
            .list(registry::POD, &request.namespace, None)
            .filter(|pod| selector.matches(&pod.header.labels) && ["", &pod.key.name].contains(&request.pod.as_str()));
        nodes = pods.filter_map(|pod| Some(pod.header.node_name.as_deref()?.to_string())).collect();
    }
    nodes
}

/// Logs outlive their namespace. Its age lets a worker omit those of an earlier namespace of the same name.
fn params(front: &Front, namespace: &str) -> Vec<(String, String)> {
    let view = front.store.view();
    let created = view.get(&Key::new(registry::NAMESPACE, "", namespace)).and_then(|record| record.header.created);
    Vec::from_iter(created.map(|created| ("namespaceCreated".to_string(), created.rfc3339())))
}

struct Source {
    node: String,
    stream: Option<WorkerStream>,
    /// A new stream continues after this time.
    since_ns: i64,
    has_failed: bool,
}

impl Source {
    async fn open(&mut self, front: &Front, request: &SearchLogsRequest) -> Result<(), String> {
        let params = params(front, &request.namespace);
        let call = WorkerCall { node: self.node.clone(), what: "search".into(), params, ..WorkerCall::default() };
        let stream = front.workers.open(&call).await.map_err(|status| status.message)?;
        let data = SearchLogsRequest { since_ns: self.since_ns, ..request.clone() }.encode_to_vec().into();
        drop(stream.to_worker.send(Frame { channel: STDIN, data }).await);
        self.stream = Some(stream);
        Ok(())
    }

    async fn read(&mut self) -> Result<LogBatch, String> {
        let stream = self.stream.as_mut().ok_or("the stream is closed")?;
        let batch = match tokio::time::timeout(SILENCE_MAX, stream.from_worker.recv()).await {
            Ok(Some(Frame { channel: STDOUT, data })) => LogBatch::decode(data).map_err(|error| error.to_string())?,
            Ok(Some(frame)) => {
                return Err(views::Status::of(
                    &serde_json::from_slice::<objects::Value>(&frame.data).unwrap_or_default(),
                )
                .message()
                .into());
            }
            _ => return Err("the stream was interrupted".into()),
        };
        self.since_ns = batch.lines.last().map_or(self.since_ns, |last| last.time_ns + 1);
        Ok(batch)
    }

    /// The warning for a failure, unless it was reported before.
    fn fail(&mut self, why: &str) -> Option<String> {
        self.stream = None;
        (!std::mem::replace(&mut self.has_failed, true))
            .then(|| format!("the logs on node {} are missing: {why}", self.node))
    }
}

async fn run(
    front: Front,
    request: SearchLogsRequest,
    selector: Selector,
    out: mpsc::Sender<Result<LogBatch, tonic::Status>>,
) -> Option<()> {
    let (mut sources, mut merge, mut warnings) = (Vec::<Source>::new(), Merge::<LogLine>::default(), Vec::new());
    loop {
        let mut wanted = nodes(&front, &request, &selector);
        sources.iter().for_each(|source| _ = wanted.remove(&source.node));
        let room = NODES_MAX.saturating_sub(sources.len());
        sources.extend(wanted.into_iter().take(room).map(|node| Source {
            node,
            stream: None,
            since_ns: request.since_ns,
            has_failed: false,
        }));
        let closed = sources.iter_mut().enumerate().filter(|(_, source)| source.stream.is_none());
        let opening = closed.map(|(i, source)| source.open(&front, &request).map(move |opened| (i, opened)));
        for (i, opened) in futures::future::join_all(opening.collect::<Vec<_>>()).await {
            match opened {
                Ok(()) => merge.push(i, [], i64::MIN),
                Err(why) => warnings.extend(sources[i].fail(&why)),
            }
        }
        let until = Instant::now() + REOPEN_EVERY;
        loop {
            let lagging = merge.lagging();
            if let Some((i, _)) = lagging {
                let batch = sources[i].read().await.unwrap_or_else(|why| LogBatch {
                    watermark_ns: END,
                    warnings: Vec::from_iter(sources[i].fail(&why)),
                    lines: Vec::new(),
                });
                merge.push(i, batch.lines.into_iter().map(|line| (line.time_ns, line)), batch.watermark_ns);
                warnings.extend(batch.warnings);
            }
            let (mut batch, mut bytes) =
                (LogBatch { warnings: std::mem::take(&mut warnings), ..LogBatch::default() }, 0);
            for line in merge.drain().0 {
                (batch.watermark_ns, bytes) = (line.time_ns, bytes + line.encoded_len());
                batch.lines.push(line);
                if bytes > BATCH_BYTES_MAX {
                    bytes = 0;
                    out.send(Ok(std::mem::take(&mut batch))).await.ok()?;
                }
            }
            if batch != LogBatch::default() {
                out.send(Ok(batch)).await.ok()?;
            }
            if lagging.is_none() || (request.follow && Instant::now() > until) {
                break;
            }
        }
        request.follow.then_some(())?;
        tokio::time::sleep_until(until).await;
    }
}

fn permissions(namespace: &str) -> [Attributes<'_>; 2] {
    [("list", "pods"), ("get", "pods/log")].map(|(verb, resource)| Attributes {
        verb,
        resource: resource.into(),
        namespace,
        ..Attributes::default()
    })
}

pub(crate) fn search(
    front: &Front,
    (identity, origin): &crate::Sender,
    request: SearchLogsRequest,
) -> Result<Outgoing<LogBatch>, tonic::Status> {
    let check = || {
        for needed in permissions(&request.namespace) {
            front.authorize_read((identity, origin), &needed)?;
        }
        let invalid = |field: &str, why: String| Status::bad_request(format!("{field}: {why}")).at(field);
        if request.pattern.len() > PATTERN_BYTES_MAX {
            return Err(invalid("pattern", format!("may not be more than {PATTERN_BYTES_MAX} bytes")));
        }
        regex::bytes::Regex::new(&request.pattern).map_err(|error| invalid("pattern", error.to_string()))?;
        let selector = Selector::parse(&request.label_selector).map_err(|why| invalid("label_selector", why))?;
        match nodes(front, &request, &selector).len() {
            ..=NODES_MAX => Ok(selector),
            _ => Err(invalid("label_selector", format!("selects pods on more than {NODES_MAX} nodes; narrow it"))),
        }
    };
    let selector = check().map_err(|status| to_tonic(&status))?;
    let namespace = request.namespace.clone();
    let withdrawal = front.withdrawal_of((identity, origin), move |front, identity| {
        permissions(&namespace).iter().try_for_each(|needed| front.authorize(identity, needed))
    });
    let withdrawal = withdrawal.map_err(|status| to_tonic(&status))?;
    let (front, (out, batches)) = (front.clone(), mpsc::channel(4));
    front::spawn(async move {
        tokio::select! {
            _ = run(front, request, selector, out.clone()) => {}
            () = out.closed() => {}
        }
    });
    Ok(crate::streams::until(withdrawal, Box::pin(tokio_stream::wrappers::ReceiverStream::new(batches))))
}
