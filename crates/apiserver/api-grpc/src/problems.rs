//! `Observe.Problems`: the stored problems as this master has them, also without a quorum.

use crate::Sender;
use authz::Attributes;
use front::Front;
use objects::problem::{self, Problem};
use objects::{Key, KindId, Record, Status, Timestamp, registry};
use protos::observe as pb;
use state::View;

/// Only a namespace's own list has its copies of the cluster's problems.
fn select(view: &View, namespace: &str, since: Option<Timestamp>) -> Result<Vec<Problem>, Status> {
    let decode = |record: &std::sync::Arc<Record>| record.decode::<Problem>();
    let is_recent = |record: &&std::sync::Arc<Record>| since.is_some() && record.header.created >= since;
    let past = view.list(registry::PAST_PROBLEM, namespace, None).filter(is_recent);
    let all: Result<Vec<Problem>, _> = view.list(registry::PROBLEM, namespace, None).chain(past).map(decode).collect();
    let mut all = all.map_err(|error| Status::internal(format!("cannot read a stored problem: {error}")))?;
    all.retain(|problem| !problem.is_copy || !namespace.is_empty());
    Ok(all)
}

pub(crate) async fn list(
    front: &Front,
    sender: &Sender,
    asked: pb::ProblemsRequest,
) -> Result<pb::ProblemsResponse, Status> {
    let authorize = |kind: KindId| {
        let resource = registry::must(kind).plural.into();
        let namespace = &asked.namespace;
        let needed = Attributes { verb: "list", group: problem::GROUP, resource, namespace, ..Attributes::default() };
        front.authorize_read((&sender.0, &sender.1), &needed)
    };
    authorize(registry::PROBLEM)?;
    if asked.since_ms.is_some() {
        authorize(registry::PAST_PROBLEM)?;
    }
    let _seat = front.admit(&sender.0).await?;
    // An election is no outage.
    front.store.is_led().await;
    let blind_spot = front.services.blind_spot.get().and_then(|look| look());
    let view = front.store.view();
    let respond = move || {
        let mut problems = select(&view, &asked.namespace, asked.since_ms.map(Timestamp))?;
        let mut response = pb::ProblemsResponse::default();
        if !asked.namespace.is_empty() && view.get(&Key::new(registry::NAMESPACE, "", &asked.namespace)).is_none() {
            response.doubt = format!("the namespace {} does not exist", asked.namespace);
        }
        if let Some(blind_spot) = blind_spot {
            response.doubt = blind_spot.why;
            let is_for_tenant = !["", problem::CLUSTER_NAMESPACE].contains(&asked.namespace.as_str());
            let cause = |cause: String| if is_for_tenant { String::new() } else { cause };
            problems.extend(blind_spot.problem.map(|one| Problem { cause: cause(one.cause), ..one }));
        }
        problem::sort(&mut problems);
        response.problems = problems.iter().map(|problem| problem.to_object().to_string().into()).collect();
        Ok(response)
    };
    tokio::task::spawn_blocking(respond).await.map_err(|error| Status::internal(error.to_string()))?
}
