//! Taking in what workers report: nodes, pod statuses, events.
//!
//! A worker reports for its own node only; the session says which that is.

use front::Front;
use front::protection::{Writer, check_size};
use objects::json::{DEPTH_MAX, depth};
pub use objects::kinds::node::BOOT_ID;
use objects::kinds::node::Summary;
pub(crate) use objects::kinds::pod::OBSERVATION;
use objects::resources::{RESIZE_IN_PROGRESS, RESIZE_PENDING};
use objects::schema::schemas;
use objects::views::{Condition, Indexed, Node, NodeStatus, Object, Pod, PodStatus};
use objects::{Key, Record, Status, Value, ValueExt, json, registry};
use protos::dispatch as pb;
use state::{Op, Outcome, Txn, View};
use store::{Attempt, Failure, FirstRead};

/// A report that loses a race against another write is decided again this often.
const RACES_MAX: usize = 10;
/// On a Node: its worker's last session, as `BOOT_ID/NUMBER`: a master of an older build leaves that of another start.
pub(crate) const SESSION: &str = "balsa.dev/session";

/// What a worker sends becomes part of an object that everybody reads: its fields must have their types.
fn parse(what: &str, schema: &str, bytes: &[u8]) -> Result<Value, Status> {
    let value = serde_json::from_slice(bytes).map_err(|error| Status::bad_request(format!("{what}: {error}")))?;
    if depth(&value) > DEPTH_MAX {
        return Err(Status::bad_request(format!("{what}: nested deeper than {DEPTH_MAX} levels")));
    }
    match schemas().check(schema, &value).mistyped.first() {
        None => Ok(value),
        Some((path, expected)) => {
            Err(Status::bad_request(format!("{what}: {path}: Invalid value: expected {expected}")).at(path))
        }
    }
}

/// Proposes what `decide` makes of the record until it holds; `None` means nothing to do, an error that nothing is to be
/// done now.
pub(crate) async fn update(
    front: &Front,
    key: &Key,
    decide: impl Fn(&View, &Record) -> Result<Option<Op>, store::Error>,
) -> Result<(), store::Error> {
    let attempt = |Attempt { view, .. }: Attempt| {
        let op = view.get(key).map_or(Ok(None), |record| decide(view, record))?;
        Ok((Txn { ops: Vec::from_iter(op), ..Txn::default() }, ()))
    };
    front.store.transact(FirstRead::Local, store::at_once(RACES_MAX), attempt).await.map_err(|failure| match failure {
        Failure::Decision(error) | Failure::Store(error) => error,
        Failure::Contended => store::Error::Unavailable(format!("too many concurrent changes to {key}")),
    })
}

/// The Node in a hello, which must be the one that the certificate names.
pub(crate) fn own_node(name: &str, hello: &pb::Hello) -> Result<Value, Status> {
    let reported = parse("node", "io.k8s.api.core.v1.Node", &hello.node)?;
    if reported.text("metadata.name") != name {
        let asked = reported.text("metadata.name");
        return Err(Status::forbidden(
            registry::must(registry::NODE),
            asked,
            &format!("this certificate is for node {name}"),
        ));
    }
    Ok(reported)
}

/// Creates or refreshes the Node of a worker that opens a session. `view` must come from a linearizable read.
pub(crate) async fn hello(
    front: &Front,
    view: View,
    name: &str,
    hello: &pb::Hello,
    mut reported: Value,
    key_digest: Option<pki::KeyDigest>,
) -> Result<(), Status> {
    let set_key = |node: &mut Value| {
        if let Some(digest) = key_digest {
            Object::edit(node).metadata().annotations().insert(trust::CERTIFICATE_KEY, digest.to_string());
        }
    };
    keep_what_a_worker_may_set(&mut reported);
    if let Some(status) = reported.get_mut("status") {
        note_clock_skew(status, front.now());
        crate::tunnels::await_tunnel(&view, name, hello.tunnel.as_ref(), status);
    }
    let addresses = objects::kinds::node::internal_addresses(&reported);
    let unavailable = |error: store::Error| Status::unavailable(error.to_string());
    let key = Key::new(registry::NODE, "", name);
    if view.get(&key).is_none() {
        let mut rng = front.rng();
        let mut context = api::Context { now: front.now(), rng: &mut rng };
        reported.set("metadata.annotations", json!({BOOT_ID: hello.boot_id, SESSION: session_of(hello)}));
        set_capabilities(&mut reported, hello);
        set_key(&mut reported);
        set_provided_addresses(&mut reported, &addresses);
        let (op, checks) = api::creation(reported.clone(), registry::must(registry::NODE), &view, &mut context)?;
        drop(view);
        let txn = Txn { ops: vec![op], checks, ..Txn::default() };
        match front.store.propose(txn).await.map_err(unavailable)? {
            Outcome::Applied(_) => return Ok(()),
            Outcome::Refused(refusal) => tracing::debug!(?refusal, "another session created the node"),
        }
    }
    update(front, &key, |_, record| {
        let mut node = record.value();
        if last_session(Object::of(&node), hello).is_some_and(|last| last > hello.session) {
            return Ok(None);
        }
        for (label, value) in reported.at("metadata.labels").as_object().into_iter().flatten() {
            node.object("metadata.labels").insert(label.clone(), value.clone());
        }
        node.object("metadata.annotations").insert(BOOT_ID.into(), hello.boot_id.as_str().into());
        node.object("metadata.annotations").insert(SESSION.into(), session_of(hello).into());
        set_capabilities(&mut node, hello);
        set_key(&mut node);
        merge_node_status(&mut node, reported.at("status"));
        set_provided_addresses(&mut node, &addresses);
        Ok(api::change(record, node))
    })
    .await
    .map_err(unavailable)
}

/// Workloads are isolated by `node-restriction.kubernetes.io` labels, so only the API can set them. A worker also does
/// not choose its pod range, owners or finalizers.
fn keep_what_a_worker_may_set(node: &mut Value) {
    node.object("metadata").retain(|field, _| ["name", "labels"].contains(&field.as_str()));
    node.object("spec").retain(|field, _| ["taints", "unschedulable"].contains(&field.as_str()));
    node.object("metadata.labels").retain(|key, _| !objects::kinds::node::is_restricted_label(key));
}

fn set_capabilities(node: &mut Value, hello: &pb::Hello) {
    edge_config::ports::set(node, &hello.proxy_ports);
    node.object("metadata.annotations")
        .insert(objects::kinds::node::CAPABILITIES.into(), hello.capabilities.join(",").into());
    if hello.trust_step > 0 {
        node.object("metadata.annotations")
            .insert(objects::kinds::node::TRUST_STEP.into(), hello.trust_step.to_string().into());
    }
    match &hello.links[..] {
        [] => drop(node.object("metadata.annotations").remove(objects::kinds::node::LINKS)),
        links => {
            drop(node.object("metadata.annotations").insert(objects::kinds::node::LINKS.into(), links.join(",").into()))
        }
    }
}

fn set_host_ports(node: &mut Value, ports: &[String]) {
    const BYTES_MAX: usize = 4_096;
    let (annotations, list) = (Node::edit(node).metadata().annotations().members_mut(), ports.join(","));
    if (1..=BYTES_MAX).contains(&list.len()) {
        annotations.insert(objects::kinds::node::HOST_PORTS.into(), list.into());
    } else {
        annotations.remove(objects::kinds::node::HOST_PORTS);
    }
}

/// A cloud controller manager keeps these addresses, and drops the host's others.
fn set_provided_addresses(node: &mut Value, addresses: &[std::net::IpAddr]) {
    if objects::kinds::node::has_capability(node, objects::kinds::node::CAPABILITY_CLOUD) {
        let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string));
        node.object("metadata.annotations")
            .insert(objects::kinds::node::PROVIDED_ADDRESSES.into(), addresses.join(",").into());
    }
}

fn session_of(hello: &pb::Hello) -> String {
    format!("{}/{}", hello.boot_id, hello.session)
}

/// The last session that a Node knows of; none where it tells of another start of its worker than `hello` does.
fn last_session(node: Object, hello: &pb::Hello) -> Option<u64> {
    let last =
        node.annotation(SESSION).and_then(|text| text.strip_prefix(&hello.boot_id)?.strip_prefix('/')?.parse().ok());
    (node.annotation(BOOT_ID) == Some(&hello.boot_id)).then_some(last.unwrap_or(0))
}

/// A kubelet stores its heartbeat every five minutes, and tools take an older one for a fault. Workers report every 10 s.
const HEARTBEAT_AGE_MAX_MS: i64 = 280_000;

/// The distance between the stored and the reported heartbeat. A clock can also be set back.
fn heartbeat_age_ms(stored: NodeStatus, reported: NodeStatus) -> i64 {
    let time = |status: NodeStatus| {
        objects::Timestamp::parse(status.conditions().find("Ready").member("lastHeartbeatTime").as_str()?)
    };
    time(reported).zip(time(stored)).map_or(0, |(reported, stored)| reported.since_ms(stored).abs())
}

/// Takes a node's status over; a condition that says the same keeps its times, so that most reports
/// without news write nothing.
fn merge_node_status(node: &mut Value, status: &Value) {
    let mut status = status.clone();
    let old = node.items("status.conditions").to_vec();
    let is_stale = heartbeat_age_ms(Node::of(node).status(), NodeStatus::of(&status)) >= HEARTBEAT_AGE_MAX_MS;
    for condition in status.get_mut("conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let same = |o: &&Value| {
            ["type", "status", "reason", "message"].iter().all(|field| o.text(field) == condition.text(field))
        };
        if let Some(old) = old.iter().find(same) {
            let heartbeat = std::mem::replace(condition, old.clone()).remove_at("lastHeartbeatTime");
            if is_stale && let Some(heartbeat) = heartbeat {
                condition["lastHeartbeatTime"] = heartbeat;
            }
        }
    }
    // Extended resources are advertised by patching the capacity, and all of it is allocatable.
    for (name, amount) in node.at("status.capacity").as_object().into_iter().flatten() {
        if name.contains('/') && name != objects::volumes::SIZED_RESOURCE && status.at("capacity").get(name).is_none() {
            status.object("capacity").insert(name.clone(), amount.clone());
            status.object("allocatable").insert(name.clone(), amount.clone());
        }
    }
    if let Some(n_addresses) = n_pod_addresses(node)
        && status.text("allocatable.pods").parse::<u64>().is_ok_and(|n_pods| n_pods > n_addresses)
    {
        status.set("allocatable.pods", n_addresses.to_string());
    }
    crate::node_status::keep_foreign(Node::of(node), &mut status);
    node.set("status", status);
    crate::suspicion::clear(node);
    crate::tunnels::show_addresses(node);
}

/// The addresses of the node's IPv4 subnet, without the first, the last and the gateway's.
fn n_pod_addresses(node: &Value) -> Option<u64> {
    let subnet: ipnet::Ipv4Net = node.items("spec.podCIDRs").iter().find_map(|cidr| cidr.as_str()?.parse().ok())?;
    Some((1_u64 << (32 - subnet.prefix_len())).saturating_sub(3))
}

/// Adds a condition if a report's time is far from this master's. The node stays ready, because either clock can be the
/// wrong one.
fn note_clock_skew(status: &mut Value, now: objects::Timestamp) {
    const SKEW_MAX_MS: i64 = 600_000;
    let Some(conditions) = status.get_mut("conditions").and_then(Value::as_array_mut) else { return };
    let sent = conditions.iter().find_map(|condition| objects::Timestamp::parse(condition.text("lastHeartbeatTime")));
    if sent.is_some_and(|sent| sent.since_ms(now).abs() > SKEW_MAX_MS) {
        let message = "the clocks of this node and of its master differ by more than 10 minutes; correct the wrong one";
        // kubectl users expect Ready to be the last condition.
        conditions.insert(
            0,
            json!({
                "type": "ClockSkew", "status": "True", "reason": "ClocksDiffer", "message": message,
                "lastHeartbeatTime": now.rfc3339(), "lastTransitionTime": now.rfc3339(),
            }),
        );
    }
}

/// Stores what the session that began with `hello` says of its node, unless the worker has opened another since.
pub(crate) async fn node_status(
    front: &Front,
    name: &str,
    hello: &pb::Hello,
    report: &pb::NodeStatus,
) -> Result<(), Status> {
    let mut status = parse("node status", "io.k8s.api.core.v1.NodeStatus", &report.status)?;
    note_clock_skew(&mut status, front.now());
    crate::tunnels::await_tunnel(&front.store.view(), name, report.tunnel.as_ref(), &mut status);
    let key = Key::new(registry::NODE, "", name);
    let updated = update(front, &key, |_, record| {
        let mut node = record.value();
        if last_session(Object::of(&node), hello).is_none_or(|last| last > hello.session) {
            return Ok(None);
        }
        merge_node_status(&mut node, &status);
        edge_config::ports::set(&mut node, &report.proxy_ports);
        set_host_ports(&mut node, &report.host_ports);
        if report.settled_epoch > Summary::of(record).settled_epoch {
            let (key, epoch) = (objects::settling::SETTLED_EPOCH, report.settled_epoch.to_string());
            node.object("metadata.annotations").insert(key.into(), epoch.into());
        }
        Ok(api::change(record, node))
    });
    updated.await.map_err(|error| Status::unavailable(error.to_string()))
}

/// Whether the worker of a node is this process of it: the last that has opened a session.
pub(crate) fn is_boot(view: &View, node: &str, boot_id: &str) -> bool {
    let record = view.get(&Key::new(registry::NODE, "", node));
    record.is_some_and(|record| Summary::of(record).boot_id == boot_id)
}

pub(crate) fn is_superseded(view: &View, node: &str, hello: &pb::Hello) -> bool {
    let Some(record) = view.get(&Key::new(registry::NODE, "", node)) else { return true };
    last_session(record.view(), hello).is_some_and(|last| last > hello.session)
}

fn remove_observation(pod: &mut Value) {
    let annotations = pod.object("metadata.annotations");
    annotations.remove(OBSERVATION);
    if annotations.is_empty() {
        pod.remove_at("metadata.annotations");
    }
}

fn rewrite(record: &Record) -> Op {
    let mut object = record.value();
    object.remove_at("metadata.resourceVersion");
    Op::Update { key: record.key.clone(), assumed: record.header.revision, object: objects::record::encode(&object) }
}

/// A reported status with the conditions of the scheduler and of other controllers.
fn with_foreign_conditions(reported: &Value, stored: PodStatus) -> Value {
    let (mut status, reported) = (reported.clone(), PodStatus::of(reported));
    for condition in stored.conditions() {
        let ty = condition.type_();
        // The worker clears the conditions of a resize by omitting them.
        let is_workers = reported.conditions().find(ty).is_set() || [RESIZE_PENDING, RESIZE_IN_PROGRESS].contains(&ty);
        if is_workers && ty != "PodScheduled" {
            continue;
        }
        let mut kept = condition.to_value();
        if ty == "PodScheduled"
            && let Some(generation) = reported.observed_generation()
        {
            Condition::edit(&mut kept).observed_generation().set(generation);
        }
        PodStatus::edit(&mut status).conditions().replace(kept);
    }
    status
}

/// Stores a pod's status, or removes the pod once it has stopped. An error means: not stored, the
/// worker will say it again.
pub(crate) async fn pod_status(
    front: &Front,
    node: &str,
    hello: &pb::Hello,
    report: &pb::PodStatus,
) -> Result<(), Status> {
    let boot_id = hello.boot_id.as_str();
    let status = parse("pod status", "io.k8s.api.core.v1.PodStatus", &report.status)?;
    let key = Key::new(registry::POD, &report.namespace, &report.name);
    let decide = |view: &View, record: &Record| {
        // A pod of another uid or node is none of this worker's business.
        if record.header.uid != report.uid || record.header.node_name.as_deref() != Some(node) {
            return Ok(None);
        }
        // One that is over must not have the last word, nor its master, which may have been away meanwhile.
        if !is_boot(view, node, boot_id) {
            return Err(store::Error::Unavailable(format!("the worker on node {node} has restarted")));
        }
        // Within a session, a pod's reports arrive one at a time.
        if is_superseded(view, node, hello) {
            return Err(store::Error::Unavailable(format!("the worker on node {node} has a newer session")));
        }
        let indexed = Indexed::new(record);
        let stored = indexed.view::<Pod>();
        let mut status = with_foreign_conditions(&status, stored.status());
        crate::tunnels::show_pod_addresses(view, node, &mut status);
        let changes_only_status = record.header.deletion.is_none()
            && stored.annotation(OBSERVATION).is_none()
            && stored.spec().readiness_gates().is_empty();
        if changes_only_status {
            let mut draft = record.draft::<Pod>();
            draft.edit().status().set(status);
            return Ok(Some(Op::Update {
                key: record.key.clone(),
                assumed: record.header.revision,
                object: draft.encode(),
            }));
        }
        let mut pod = record.value();
        remove_observation(&mut pod);
        if report.stopped && record.header.deletion.is_some() {
            pod.set("metadata.deletionGracePeriodSeconds", 0);
            if record.header.finalizers.is_empty() {
                return Ok(Some(Op::Delete { key: record.key.clone(), assumed: record.header.revision }));
            }
        }
        pod.set("status", status);
        if !pod.items("spec.readinessGates").is_empty() {
            objects::kinds::lifecycle::apply_readiness_gates(&mut pod, &record.value(), Some(front.now()));
        }
        // Also an unchanged status is written. The new revision voids an earlier report that is still being proposed.
        Ok(api::change(record, pod).or_else(|| Some(rewrite(record))))
    };
    update(front, &key, decide).await.map_err(|error| Status::unavailable(error.to_string()))
}

/// Whether an event is about the node itself or a pod that is bound to it.
fn is_about(view: &View, node: &str, event: &Value) -> bool {
    let about = event.at("involvedObject");
    let key = Key::new(registry::POD, about.text("namespace"), about.text("name"));
    match about.text("kind") {
        "Node" => about.text("name") == node,
        "Pod" => view.get(&key).is_some_and(|pod| pod.header.node_name.as_deref() == Some(node)),
        _ => false,
    }
}

pub(crate) async fn event(front: &Front, node: &str, report: &pb::Event) -> Result<(), Status> {
    let mut object = parse("event", "io.k8s.api.core.v1.Event", &report.event)?;
    let mut view = front.store.view();
    if !is_about(&view, node, &object) {
        // This master may not know of the pod's binding yet.
        view = front.store.read().await.map_err(|error| Status::unavailable(error.to_string()))?;
        if !is_about(&view, node, &object) {
            let why = format!("node {node} may only report events about itself and its own pods");
            return Err(Status::forbidden(registry::must(registry::EVENT), "", &why));
        }
    }
    let mut rng = front.rng();
    let mut context = api::Context { now: front.now(), rng: &mut rng };
    // What is said again and again (a probe that fails) is counted, not stored anew.
    let (op, checks) = match api::events::fold(&view, &mut object, front.now()) {
        Some(record) => (api::change(&record, object), Vec::new()),
        None => {
            let (op, checks) = api::creation(object, registry::must(registry::EVENT), &view, &mut context)?;
            (Some(op), checks)
        }
    };
    let txn = Txn { ops: op.into_iter().collect(), checks, ..Txn::default() };
    check_size(&txn, &view, front.services.limits.state_bytes, Writer::Controller)?;
    drop(view);
    front.store.propose(txn).await.map(drop).map_err(|error| Status::unavailable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use front::workers::NoWorkers;
    use std::sync::Arc;

    #[test]
    fn a_node_takes_no_more_pods_than_it_has_addresses() {
        for (cidr, expected) in [("10.0.0.0/28", "13"), ("10.0.0.0/24", "110"), ("fd00::/64", "110")] {
            let mut node = json!({"spec": {"podCIDRs": [cidr]}});
            merge_node_status(&mut node, &json!({"allocatable": {"pods": "110"}}));
            assert_eq!(node.text("status.allocatable.pods"), expected);
        }
    }

    #[tokio::test]
    async fn what_an_earlier_session_says_of_its_node_is_dropped() {
        let front =
            Front::new(store::MemoryProposer::store(), Arc::new(NoWorkers), Arc::new(|| objects::Timestamp(0)), 1);
        let status = |reason: &str| json!({"conditions": [{"type": "Ready", "status": "True", "reason": reason}]});
        let stored = || {
            let node = front.store.view().get(&Key::new(registry::NODE, "", "w")).unwrap().value();
            node.items("status.conditions")[0].text("reason").to_string()
        };
        let open = async |boot_id: &str, session| {
            let node = json!({"metadata": {"name": "w"}, "status": status("Opened")}).to_string().into();
            let said = pb::Hello { boot_id: boot_id.into(), session, node, ..pb::Hello::default() };
            hello(&front, front.store.view(), "w", &said, own_node("w", &said).unwrap(), None).await.unwrap();
            said
        };
        let report = async |hello: &pb::Hello, reason: &str| {
            node_status(
                &front,
                "w",
                hello,
                &pb::NodeStatus { status: status(reason).to_string().into(), ..Default::default() },
            )
            .await
            .unwrap();
            stored()
        };
        let (first, third) = (open("a", 1).await, open("a", 3).await);
        assert_eq!(report(&third, "New").await, "New");
        assert_eq!(report(&first, "Late").await, "New");
        open("a", 2).await;
        assert_eq!(stored(), "New", "a hello can be late, too");
        let restarted = open("b", 1).await;
        assert_eq!(report(&third, "Late").await, "Opened");
        assert_eq!(report(&restarted, "Again").await, "Again");
    }

    #[test]
    fn a_report_keeps_the_extended_resources_of_the_node() {
        let mut node = objects::json!({"status": {"capacity": {"cpu": "1", "example.com/gpu": "2"}}});
        merge_node_status(&mut node, &objects::json!({"capacity": {"cpu": "4"}, "allocatable": {"cpu": "3"}}));
        assert_eq!(node["status"]["capacity"], objects::json!({"cpu": "4", "example.com/gpu": "2"}));
        assert_eq!(node["status"]["allocatable"], objects::json!({"cpu": "3", "example.com/gpu": "2"}));
    }

    #[test]
    fn a_report_has_the_types_of_what_it_becomes_part_of() {
        let pod = |text: &str| parse("pod status", "io.k8s.api.core.v1.PodStatus", text.as_bytes());
        assert!(pod(r#"{"phase": "Running", "containerStatuses": [{"name": "c", "restartCount": 1}]}"#).is_ok());
        let refused = pod(r#"{"phase": "Running", "containerStatuses": [{"restartCount": "1"}]}"#).unwrap_err();
        assert_eq!(refused.message, "pod status: containerStatuses[0].restartCount: Invalid value: expected int32");
        assert!(parse("node status", "io.k8s.api.core.v1.NodeStatus", br#"{"capacity": {"cpu": "lots"}}"#).is_err());
        assert!(pod("[]").is_err());
    }

    #[test]
    fn a_worker_cannot_set_restricted_labels_or_its_pod_range() {
        let labels =
            json!({"a": "1", "node-restriction.kubernetes.io/pci": "1", "x.node-restriction.kubernetes.io/y": "1"});
        let mut node =
            json!({"metadata": {"name": "n", "labels": labels, "finalizers": ["f"]}, "spec": {"podCIDR": "0.0.0.0/0"}});
        keep_what_a_worker_may_set(&mut node);
        assert_eq!(node, json!({"metadata": {"name": "n", "labels": {"a": "1"}}, "spec": {}}));
    }

    #[test]
    fn the_stored_heartbeat_is_renewed_within_five_minutes() {
        let time = |seconds: i64| objects::Timestamp(1_700_000_000_000).plus_secs(seconds).rfc3339();
        let status = |heartbeat: i64, transition: i64| json!({"conditions": [{"type": "Ready", "lastHeartbeatTime": time(heartbeat), "lastTransitionTime": time(transition)}]});
        for (reported, stored) in [(270, 0), (280, 280), (-3_600, -3_600)] {
            let mut node = json!({"status": status(0, 0)});
            merge_node_status(&mut node, &status(reported, reported));
            assert_eq!(node["status"]["conditions"], status(stored, 0)["conditions"]);
        }
    }

    #[tokio::test]
    async fn a_new_session_keeps_the_condition_about_the_clock() {
        let front =
            Front::new(store::MemoryProposer::store(), Arc::new(NoWorkers), Arc::new(|| objects::Timestamp(0)), 1);
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "1970-01-01T01:00:00Z"});
        let node = json!({"metadata": {"name": "w"}, "status": {"conditions": [ready]}});
        for session in [1, 2] {
            let said = pb::Hello { boot_id: "b".into(), session, ..pb::Hello::default() };
            hello(&front, front.store.view(), "w", &said, node.clone(), None).await.unwrap();
            let stored = front.store.view().get(&Key::new(registry::NODE, "", "w")).unwrap().clone();
            assert!(stored.view::<Node>().status().conditions().find("ClockSkew").is_set(), "session {session}");
        }
    }

    #[test]
    fn a_report_from_another_time_gets_a_condition() {
        let now = objects::Timestamp(1_700_000_000_000);
        let first_condition = |seconds: i64| {
            let mut status =
                json!({"conditions": [{"type": "Ready", "lastHeartbeatTime": now.plus_secs(seconds).rfc3339()}]});
            note_clock_skew(&mut status, now);
            status.items("conditions")[0].text("type").to_string()
        };
        assert_eq!([600, 601, -601].map(first_condition), ["Ready", "ClockSkew", "ClockSkew"]);
    }
}
