//! `Observe.History`: asks the workers for their part of the usage history, and adds the parts up.

use crate::Sender;
use api::WorkerCall;
use authz::Attributes;
use front::Front;
use front::workers::{Frame, STDIN, STDOUT};
use futures::StreamExt;
use metering::archive::{self, NODE, Usage};
use objects::problem::ObjectName;
use objects::{Key, Status, Value, registry, views};
use prost::Message;
use protos::observe as pb;
use state::View;
use std::collections::BTreeSet;
use std::time::Duration;

/// A deleted pod can have been on any node. In a larger cluster, only the nodes of the existing pods are asked.
const NODES_MAX: usize = 200;
const CALLS_MAX: usize = 16;
const RESPONSE_MAX: Duration = Duration::from_secs(20);
/// With all their points, these take 50 MB.
const SERIES_MAX: usize = 4_000;

fn nodes(asked: &pb::HistoryRequest, view: &View) -> Result<BTreeSet<String>, Status> {
    if asked.kind == NODE && !asked.name.is_empty() {
        return Ok(BTreeSet::from([asked.name.clone()]));
    }
    let all = view.list(registry::NODE, "", None).take(NODES_MAX + 1);
    let mut nodes = BTreeSet::from_iter(all.map(|node| node.key.name.to_string()));
    if nodes.len() > NODES_MAX && !asked.namespace.is_empty() {
        let pods = view.list(registry::POD, &asked.namespace, None);
        nodes = pods.filter_map(|pod| Some(pod.header.node_name.as_ref()?.to_string())).collect();
    }
    if nodes.len() > NODES_MAX {
        let why = format!("the request covers more than {NODES_MAX} nodes; name a node, or a smaller namespace");
        return Err(Status::bad_request(why));
    }
    Ok(nodes)
}

/// The worker sends a frame for each series, and then an empty one.
async fn ask(front: &Front, node: &str, asked: &pb::HistoryRequest, step_ms: i64) -> Result<Vec<pb::Series>, String> {
    let params = vec![("stepMs".into(), step_ms.to_string())];
    let call = WorkerCall { node: node.into(), what: "history".into(), params, ..WorkerCall::default() };
    let mut stream = front.workers.open(&call).await.map_err(|status| status.message)?;
    drop(stream.to_worker.send(Frame { channel: STDIN, data: asked.encode_length_delimited_to_vec().into() }).await);
    let mut all = Vec::new();
    while all.len() <= SERIES_MAX {
        let frame = stream.from_worker.recv().await.ok_or("the stream was interrupted")?;
        if frame.channel != STDOUT {
            let status: Value = serde_json::from_slice(&frame.data).unwrap_or_default();
            return Err(views::Status::of(&status).message().into());
        }
        let series = pb::Series::decode_length_delimited(frame.data).map_err(|error| error.to_string())?;
        if series.kind.is_empty() {
            break;
        }
        all.push(series);
    }
    Ok(all)
}

fn merge(total: &mut archive::Series, part: Vec<pb::Series>) {
    for pb::Series { namespace, kind, name, points } in part {
        let sums = total.entry(ObjectName::new(&kind, &namespace, &name)).or_default();
        for point in points.into_iter().take(2 * archive::POINTS_MAX as usize) {
            let usage = Usage { cpu_milli: point.cpu_milli, memory: point.memory_bytes, disk: point.disk_bytes };
            let sum = sums.entry(point.time_ms).or_default();
            *sum = sum.merged(usage, &kind);
        }
    }
}

fn to_message((object, points): (ObjectName, std::collections::BTreeMap<i64, Usage>)) -> pb::Series {
    let point = |(time_ms, Usage { cpu_milli, memory, disk })| pb::UsagePoint {
        time_ms,
        cpu_milli,
        memory_bytes: memory,
        disk_bytes: disk,
    };
    let ObjectName { namespace, kind, name } = object;
    pb::Series { namespace, kind, name, points: points.into_iter().map(point).collect() }
}

pub(crate) async fn read(
    front: &Front,
    sender: &Sender,
    mut asked: pb::HistoryRequest,
) -> Result<pb::HistoryResponse, Status> {
    if asked.kind == NODE {
        asked.namespace.clear();
    }
    let resource = if asked.kind == NODE { "nodes" } else { "pods" }.into();
    let group = metering::documents::GROUP;
    let needed = Attributes { verb: "list", group, resource, namespace: &asked.namespace, ..Attributes::default() };
    front.authorize_read((&sender.0, &sender.1), &needed)?;
    let _seat = front.admit(&sender.0).await?;
    let view = front.store.view();
    let nodes = nodes(&asked, &view)?;
    let step_ms = archive::step_ms(front.now().0.saturating_sub(asked.since_ms), asked.points_max);
    // The history outlives a namespace, and is not for a later one of the same name.
    let created =
        view.get(&Key::new(registry::NAMESPACE, "", &asked.namespace)).and_then(|record| record.header.created);
    asked.since_ms = asked.since_ms.max(created.map_or(0, |created| created.0));
    drop(view);
    let asked = &asked;
    let calls = nodes.into_iter().map(|node| async move {
        let result = tokio::time::timeout(RESPONSE_MAX, ask(front, &node, asked, step_ms)).await;
        (node, result.unwrap_or_else(|_| Err("the worker did not respond".into())))
    });
    let mut results = futures::stream::iter(Vec::from_iter(calls)).buffer_unordered(CALLS_MAX);
    let mut response = pb::HistoryResponse { step_ms, ..pb::HistoryResponse::default() };
    let mut total = archive::Series::new();
    while let Some((node, result)) = results.next().await {
        match result {
            Ok(part) => merge(&mut total, part),
            Err(why) => _ = response.unchecked_nodes.insert(node, why),
        }
        if total.len() > SERIES_MAX {
            return Err(Status::bad_request(format!("the request covers more than {SERIES_MAX} objects; narrow it")));
        }
    }
    response.series = total.into_iter().map(to_message).collect();
    Ok(response)
}
