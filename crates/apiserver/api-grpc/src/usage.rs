//! The RPCs `Usage` and `Namespaces`: what containers use and request, and what namespaces cost the control plane.

use crate::Sender;
use authz::Attributes;
use front::Front;
use front::accounting::NamespaceUsage;
use metering::{History, Needs};
use objects::needs::{Side, amounts};
use objects::selector::Selector;
use objects::views::Container;
use objects::{Record, Status, Timestamp, registry, resources};
use protos::observe as pb;

fn of_pod(record: &Record, history: &History, needs: &Needs, now: Timestamp) -> Option<Vec<pb::ContainerUsage>> {
    let (report, _) = history.latest(record.header.node_name.as_deref()?, now)?;
    let (uid, pod) = (record.header.uid.as_str(), record.value());
    let measured = report.pods.get(uid)?;
    let workload = objects::workload_name::of(record.view());
    let of_container = |container: Container| {
        let (name, requests) = (container.name(), amounts(Side::Requests.of(&container.tree())));
        let used = measured.get(name)?;
        let own = report.recommendations.get(uid).and_then(|containers| containers.get(name));
        let recommended = own.map(|own| own.with_predecessors(needs.get(&(workload.clone(), name.into())).copied()));
        let requested = |resource: &str| requests.get(resource).copied().unwrap_or(0);
        Some(pb::ContainerUsage {
            namespace: record.key.namespace.to_string(),
            pod: record.key.name.to_string(),
            container: name.into(),
            used: Some(pb::Compute { cpu_milli: used.cpu_nano / 1_000_000, memory_bytes: used.memory }),
            requested: Some(pb::Compute { cpu_milli: requested("cpu"), memory_bytes: requested("memory") }),
            recommended: recommended.map(|one| pb::Compute { cpu_milli: one.cpu_milli, memory_bytes: one.memory }),
            observed_seconds: recommended.map_or(0, |one| one.observed_s),
        })
    };
    Some(resources::containers(&pod).map(Container::of).filter_map(of_container).collect())
}

pub(crate) async fn usage(
    front: &Front,
    sender: &Sender,
    request: pb::UsageRequest,
) -> Result<pb::UsageResponse, Status> {
    for group in ["", metering::documents::GROUP] {
        let namespace = &request.namespace;
        let attributes =
            Attributes { verb: "list", group, resource: "pods".into(), namespace, ..Attributes::default() };
        front.authorize_read((&sender.0, &sender.1), &attributes)?;
    }
    let selector =
        Selector::parse(&request.label_selector).map_err(|why| Status::bad_request(why).at("label_selector"))?;
    let (history, now) = (front.workers.usage(), front.now());
    crate::placement::compute(front, sender, move |view| {
        let pods =
            view.list(registry::POD, &request.namespace, None).filter(|pod| selector.matches(&pod.header.labels));
        let needs =
            history.read().needs(|workload| ["", &workload.namespace].contains(&request.namespace.as_str()), now);
        Ok(pb::UsageResponse {
            containers: pods.filter_map(|pod| of_pod(pod, &history.read(), &needs, now)).flatten().collect(),
        })
    })
    .await
}

fn of_namespace((name, usage): (String, NamespaceUsage)) -> pb::NamespaceUsage {
    let [api_cores, controller_cores, scheduler_cores] = usage.cpu.map(|cpu| cpu.recent_cores);
    pb::NamespaceUsage {
        name,
        api_cores,
        controller_cores,
        scheduler_cores,
        cpu_seconds: usage.cpu.iter().map(|cpu| cpu.total.as_secs_f64()).sum(),
        objects: usage.n_objects,
        stored_bytes: usage.stored_bytes,
    }
}

pub(crate) async fn namespaces(front: &Front, sender: &Sender) -> Result<pb::NamespacesResponse, Status> {
    let needed = [
        Attributes { verb: "list", resource: "namespaces".into(), ..Attributes::default() },
        Attributes { verb: "get", path: "/metrics", ..Attributes::default() },
    ];
    needed.iter().try_for_each(|attributes| front.authorize_read((&sender.0, &sender.1), attributes))?;
    let own = front.clone();
    crate::placement::compute(front, sender, move |view| {
        Ok(pb::NamespacesResponse { namespaces: own.namespace_usage(&view).into_iter().map(of_namespace).collect() })
    })
    .await
}
