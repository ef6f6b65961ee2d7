//! Explains and predicts the scheduler's decisions. Each call builds a model of its own, so it cannot disturb the leader's.

use crate::Sender;
use authz::Attributes;
use front::Front;
use objects::views::{Object, Pod, ResourceQuota, StatefulSet};
use objects::{Key, Kind, KindId, Status, Value, ValueExt, json, registry};
use protos::observe as pb;
use scheduler::{Decision, Model};
use state::{LeaderId, Op, State, Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use stdx::contain::{self, Unit};

const PODS_MAX: usize = 10_000;
/// For a caller that may plan only in its own namespace.
const TENANT_PODS_MAX: usize = 1_000;
/// A template is copied for each replica, so the pods together have a limit too.
const BYTES_PER_POD: usize = 8 << 10;
/// The kinds, other than workloads, that can change where a pod goes.
const CONTEXT: [KindId; 11] = [
    registry::NAMESPACE,
    registry::NODE,
    registry::PRIORITY_CLASS,
    registry::RUNTIME_CLASS,
    registry::SERVICE_ACCOUNT,
    registry::LIMIT_RANGE,
    registry::RESOURCE_QUOTA,
    registry::POD_DISRUPTION_BUDGET,
    registry::STORAGE_CLASS,
    registry::PERSISTENT_VOLUME,
    registry::PERSISTENT_VOLUME_CLAIM,
];

/// A model of a large cluster takes seconds and much memory, so one is built at a time, away from the other requests.
pub(crate) async fn compute<T: Send + 'static>(
    front: &Front,
    sender: &Sender,
    work: impl FnOnce(View) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    static TURNS: std::sync::LazyLock<fairness::Turns> = std::sync::LazyLock::new(|| fairness::Turns::new(1, 1));
    let _seat = front.admit(&sender.0).await?;
    let turn = TURNS.take(front::protection::tenant(&sender.0.user)).await;
    let view = front.store.read().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let result = tokio::task::spawn_blocking(move || (contain::run(Unit::Request, || work(view)), turn).0).await;
    result.map_err(|error| Status::internal(error.to_string()))?.map_err(|panic| Status::internal(panic.to_string()))?
}

fn may_list(front: &Front, sender: &Sender, resource: &str) -> Result<(), Status> {
    front.authorize_read(
        (&sender.0, &sender.1),
        &Attributes { verb: "list", resource: resource.into(), ..Attributes::default() },
    )
}

pub(crate) async fn explain(
    front: &Front,
    sender: &Sender,
    request: pb::ExplainRequest,
) -> Result<pb::Explanation, Status> {
    front.authorize_read(
        (&sender.0, &sender.1),
        &Attributes {
            verb: "get",
            resource: "pods".into(),
            namespace: &request.namespace,
            name: &request.pod,
            ..Attributes::default()
        },
    )?;
    may_list(front, sender, "nodes")?;
    compute(front, sender, move |view| {
        let (key, mut model) = (Key::new(registry::POD, &request.namespace, &request.pod), Model::default());
        let pod = view.get(&key).ok_or_else(|| Status::not_found(registry::must(key.kind), &key.name))?.value();
        model.sync(&view);
        model.assume_nominations(&key);
        let reports = model
            .explain(&key)
            .ok_or_else(|| Status::bad_request(format!("pod {} has finished", key.name)).at("pod"))?;
        let report = |one: scheduler::NodeReport| {
            let scores = one.scores.into_iter().map(|(plugin, points)| (plugin.to_string(), points)).collect();
            pb::NodeReport { node: one.node, filter: one.filter.into(), reasons: one.reasons, scores, total: one.total }
        };
        let scheduled = Pod::of(&pod).status().conditions().iter().find(|one| one.type_() == "PodScheduled");
        let message =
            other_scheduler(Pod::of(&pod), &model).unwrap_or_else(|| scheduled.map_or("", |one| one.message()).into());
        Ok(pb::Explanation {
            nodes: reports.into_iter().map(report).collect(),
            bound_to: Pod::of(&pod).spec().node_name().into(),
            message,
        })
    })
    .await
}

fn other_scheduler(pod: Pod, model: &Model) -> Option<String> {
    let name = pod.spec().scheduler_name();
    (!model.settings.profiles.contains_key(name))
        .then(|| format!("no profile is named {name:?}, so the pod is left to another scheduler"))
}

/// A copy of the state, to which the objects of a plan are added.
struct Rehearsal<'a> {
    state: State,
    context: api::Context<'a>,
    pods: Vec<Key>,
    pods_max: usize,
    pod_bytes: usize,
    /// Whether a mutating webhook would be called for one of the pods.
    has_webhooks: bool,
}

impl Rehearsal<'_> {
    fn view(&self) -> View {
        View::new(self.state.clone())
    }

    fn apply(&mut self, op: Op) {
        self.state.apply(LeaderId::default(), &Txn { ops: vec![op], ..Txn::default() });
    }

    fn remove(&mut self, key: &Key) {
        self.view()
            .get(key)
            .inspect(|record| self.apply(Op::Delete { key: key.clone(), assumed: record.header.revision }));
    }

    /// A quota's status still counts the pods that the plan replaces. The total is checked after all objects are added.
    fn clear_quota_usage(&mut self, namespace: &str) {
        for quota in api::quota::of_namespace(namespace, &self.view()) {
            let mut nothing = objects::kinds::quota::amounts_of(quota.view::<ResourceQuota>().spec().hard());
            nothing.values_mut().for_each(|amount| *amount = 0);
            let mut draft = quota.draft::<ResourceQuota>();
            draft.edit().status().set(api::quota::status(quota, &nothing));
            self.apply(Op::Update { key: quota.key.clone(), assumed: quota.header.revision, object: draft.encode() });
        }
    }

    /// Adds an object in the place of the one of its name, and returns it with its defaults.
    fn put(&mut self, kind: &'static Kind, object: Value) -> Result<(Key, Value), Status> {
        self.remove(&Key::new(kind.id, Object::of(&object).namespace(), Object::of(&object).name()));
        let namespace = Key::new(registry::NAMESPACE, "", Object::of(&object).namespace());
        if kind.namespaced && self.view().get(&namespace).is_none() {
            return Err(Status::not_found(registry::must(namespace.kind), &namespace.name));
        }
        let op = api::predict::creation_after_policies(object, kind, &self.view(), &mut self.context)?;
        let key = op.key().clone();
        self.apply(op);
        Ok((key.clone(), self.view().get(&key).map(|record| record.value()).unwrap_or_default()))
    }

    fn add_pod(&mut self, pod: Value) -> Result<(), Status> {
        self.pod_bytes += pod.to_string().len();
        let (pods_max, bytes_max) = (self.pods_max, self.pods_max * BYTES_PER_POD);
        if self.pods.len() == pods_max || self.pod_bytes > bytes_max {
            let why = format!("a plan can have at most {pods_max} pods, and at most {} KiB of them", bytes_max / 1_024);
            return Err(Status::bad_request(why).at("objects"));
        }
        let kind = registry::must(registry::POD);
        self.has_webhooks = self.has_webhooks || api::predict::has_mutating_webhook(&pod, kind, &self.view());
        let (key, _) = self.put(kind, pod)?;
        self.pods.push(key);
        Ok(())
    }

    fn add_workload(&mut self, kind: &'static Kind, object: Value) -> Result<(), Status> {
        let view = self.view();
        let old = view.get(&Key::new(kind.id, Object::of(&object).namespace(), Object::of(&object).name()));
        let children: Vec<_> = old.iter().flat_map(|old| view.owned_by(&old.header.uid)).collect();
        let replaced =
            children.iter().flat_map(|child| view.owned_by(&child.header.uid)).chain(children.iter().copied());
        replaced.filter(|child| child.key.kind == registry::POD).for_each(|pod| self.remove(&pod.key));
        let (key, workload) = self.put(kind, object)?;
        let selector = objects::kinds::workload::selector_of(&workload);
        let (mut owner, mut pod) = (workload.clone(), StatefulSet::of(&workload).spec().template().to_value());
        if kind.id == registry::DEPLOYMENT {
            let metadata = json!({"namespace": key.namespace, "name": key.name});
            pod.set("metadata.labels.pod-template-hash", format!("plan{}", self.pods.len()));
            (_, owner) = self.put(
                registry::must(registry::REPLICA_SET),
                json!({"metadata": metadata, "spec": {"selector": selector, "template": pod}}),
            )?;
        }
        Pod::edit(&mut pod).metadata().namespace().set(key.namespace.as_str());
        Pod::edit(&mut pod).metadata().owner_references().set( json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": key.name, "uid": Object::of(&owner).uid(), "controller": true}]));
        let counts = ["spec.replicas", "spec.parallelism", "spec.completions"]
            .iter()
            .filter_map(|path| workload.at(path).as_u64());
        for i in 0..counts.min().unwrap_or(1) {
            let mut pod = pod.clone();
            // Only a StatefulSet takes the place of a pod of that name.
            let mut name = format!("{}-{i}", key.name);
            while kind.id != registry::STATEFUL_SET
                && self.view().get(&Key::new(registry::POD, &key.namespace, &name)).is_some()
            {
                name += "-new";
            }
            Pod::edit(&mut pod).metadata().name().set(name);
            for template in StatefulSet::of(&workload).spec().volume_claim_templates() {
                let (volume, mut claim) = (template.name(), template.to_value());
                let name = format!("{volume}-{}-{i}", key.name);
                claim["metadata"] = json!({"namespace": key.namespace, "name": name});
                if view.get(&Key::new(registry::PERSISTENT_VOLUME_CLAIM, &key.namespace, &name)).is_none() {
                    self.put(registry::must(registry::PERSISTENT_VOLUME_CLAIM), claim)?;
                }
                let others = Pod::of(&pod)
                    .spec()
                    .volumes()
                    .iter()
                    .filter(|other| other.name() != volume)
                    .map(|item| item.to_value());
                pod["spec"]["volumes"] =
                    others.chain([json!({"name": volume, "persistentVolumeClaim": {"claimName": name}})]).collect();
            }
            self.add_pod(pod)?;
        }
        Ok(())
    }
}

fn parse(json: &[u8], namespace: &str) -> Result<Option<(&'static Kind, Value)>, Status> {
    let mut object = api::Body::parse(json)?.value;
    let Some(kind) = registry::by_kind_name(Object::of(&object).kind())
        .filter(|kind| kind.api_version() == Object::of(&object).api_version())
    else {
        return Ok(None);
    };
    if let Some((path, expected)) = objects::schema::schemas().check(kind.schema, &object).mistyped.first() {
        return Err(Status::bad_request(format!(
            "{} {}: {path}: Invalid value: expected {expected}",
            kind.kind,
            Object::of(&object).name()
        ))
        .at(path));
    }
    match kind.namespaced {
        true => Object::edit(&mut object).metadata().namespace().set_default(namespace),
        false => Object::edit(&mut object).metadata().namespace().remove(),
    }
    Ok(Some((kind, object)))
}

/// A pod that names its node bypasses the scheduler, but the worker rejects it if it lacks resources or ports.
fn on_named_node(model: &mut Model, key: &Key, node: &str) -> pb::Placement {
    let report = model.explain(key).into_iter().flatten().find(|report| report.node == node);
    let message = match report {
        None => format!("node {node} does not exist"),
        Some(report) if ["NodeResourcesFit", "NodePorts", "NodeAffinity"].contains(&report.filter) => {
            format!("node {node} would reject the pod: {}", report.reasons.join(", "))
        }
        Some(_) => return pb::Placement { node: node.into(), ..Default::default() },
    };
    pb::Placement { message, ..Default::default() }
}

/// Fails if the plan raises the usage of a resource above its quota.
fn check_quotas(before: &View, after: &View, pods: &[Key]) -> Result<(), Status> {
    for namespace in BTreeSet::from_iter(pods.iter().map(|pod| &pod.namespace)) {
        for quota in api::quota::of_namespace(namespace, after) {
            let hard = objects::kinds::quota::amounts_of(quota.view::<ResourceQuota>().spec().hard());
            let earlier = api::quota::used(quota, before);
            for (name, amount) in &api::quota::used(quota, after) {
                if Some(amount) > hard.get(name) && Some(amount) > earlier.get(name) {
                    let why = format!(
                        "exceeded quota: the pods need more {name} than ResourceQuota {} allows",
                        quota.key.name
                    );
                    return Err(Status::forbidden(registry::must(registry::POD), "", &why));
                }
            }
        }
    }
    Ok(())
}

/// A tenant learns no more than it would from creating the objects.
fn require_own(objects: &[(&'static Kind, Value)], namespace: &str) -> Result<(), Status> {
    for (kind, object) in objects {
        let is_context = CONTEXT.contains(&kind.id) && kind.id != registry::PERSISTENT_VOLUME_CLAIM;
        if is_context || Object::of(object).namespace() != namespace {
            let why = format!(
                "without the right to list all nodes and pods, only the workloads and claims of the namespace {namespace} can be planned"
            );
            return Err(Status::forbidden(kind, Object::of(object).name(), &why));
        }
    }
    Ok(())
}

fn rehearse(
    view: &View,
    request: &pb::PlanRequest,
    is_tenant: bool,
    context: api::Context,
) -> Result<pb::PlanResponse, Status> {
    let (pods_max, mut warnings) = (if is_tenant { TENANT_PODS_MAX } else { PODS_MAX }, Vec::new());
    let mut rehearsal = Rehearsal {
        state: view.state().clone(),
        context,
        pods: Vec::new(),
        pods_max,
        pod_bytes: 0,
        has_webhooks: false,
    };
    let mut objects: Vec<_> = request
        .objects
        .iter()
        .filter_map(|json| parse(json, &request.namespace).transpose())
        .collect::<Result<_, _>>()?;
    if is_tenant {
        require_own(&objects, &request.namespace)?;
    }
    for namespace in BTreeSet::from_iter(objects.iter().map(|(_, object)| Object::of(object).namespace())) {
        rehearsal.clear_quota_usage(namespace);
    }
    objects.sort_by_key(|(kind, _)| CONTEXT.iter().position(|id| *id == kind.id).unwrap_or(CONTEXT.len()));
    for (kind, object) in objects {
        let key = Key::new(kind.id, Object::of(&object).namespace(), Object::of(&object).name());
        match kind.id {
            id if CONTEXT.contains(&id) && view.get(&key).is_none() => drop(rehearsal.put(kind, object)?),
            registry::POD => rehearsal.add_pod(object)?,
            registry::DEPLOYMENT
            | registry::REPLICA_SET
            | registry::STATEFUL_SET
            | registry::REPLICATION_CONTROLLER
            | registry::JOB => rehearsal.add_workload(kind, object)?,
            registry::DAEMON_SET | registry::CRON_JOB => {
                warnings.push(format!("the pods of {} {} are not predicted", kind.kind, key.name))
            }
            _ => {}
        }
    }
    if rehearsal.has_webhooks {
        warnings.push("a mutating webhook matches these pods, and its changes are not predicted".into());
    }
    check_quotas(view, &rehearsal.view(), &rehearsal.pods)?;
    let (view, mut model, mut outcomes) = (rehearsal.view(), Model::default(), BTreeMap::new());
    model.sync(&view);
    // A pod can wait for one that is placed after it.
    for _ in 0..4 {
        for decision in scheduler::place(&mut model, usize::MAX) {
            let on = |node: String| pb::Placement { node, ..Default::default() };
            match decision {
                Decision::Bind { pod, node } => drop(outcomes.insert(pod, on(node))),
                Decision::BindTogether(all) => outcomes.extend(all.into_iter().map(|(pod, node)| (pod, on(node)))),
                Decision::Preempt { pod, node, victims, .. } => {
                    let placement = outcomes.entry(pod).or_default();
                    let shown = victims.iter().filter(|victim| !is_tenant || victim.namespace == request.namespace);
                    placement.victims.extend(shown.map(|victim| format!("{}/{}", victim.namespace, victim.name)));
                    (placement.node, placement.message) = (node, String::new());
                }
                Decision::Unschedulable { pod, message } => {
                    drop(outcomes.insert(pod, pb::Placement { message, ..Default::default() }))
                }
                Decision::Gated { pod } => drop(outcomes.insert(
                    pod,
                    pb::Placement { message: "the pod has scheduling gates".into(), ..Default::default() },
                )),
            }
        }
    }
    let placement = |key: &Key| {
        let undecided = || {
            let pod = view.get(key).map(|record| record.value()).unwrap_or_default();
            match Pod::of(&pod).spec().node_name() {
                "" => pb::Placement {
                    message: other_scheduler(Pod::of(&pod), &model).unwrap_or_default(),
                    ..Default::default()
                },
                node => on_named_node(&mut model, key, node),
            }
        };
        let owners = view.get(key).map(|record| record.view::<Pod>().metadata().owner_references());
        pb::Placement {
            namespace: key.namespace.to_string(),
            pod: key.name.to_string(),
            workload: owners.and_then(|owners| owners.first()).map_or("", |owner| owner.name()).into(),
            ..outcomes.remove(key).unwrap_or_else(undecided)
        }
    };
    Ok(pb::PlanResponse { placements: rehearsal.pods.iter().map(placement).collect(), warnings })
}

pub(crate) async fn plan(front: &Front, sender: &Sender, request: pb::PlanRequest) -> Result<pb::PlanResponse, Status> {
    let sees_all = ["nodes", "pods", "limitranges", "resourcequotas"]
        .iter()
        .try_for_each(|resource| may_list(front, sender, resource));
    let is_tenant = sees_all.is_err();
    let own =
        Attributes { verb: "create", resource: "pods".into(), namespace: &request.namespace, ..Attributes::default() };
    if is_tenant && front.authorize_read((&sender.0, &sender.1), &own).is_err() {
        sees_all?;
    }
    let (now, mut rng) = (front.now(), front.rng());
    compute(front, sender, move |view| rehearse(&view, &request, is_tenant, api::Context { now, rng: &mut rng })).await
}
