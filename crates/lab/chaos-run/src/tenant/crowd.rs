//! Sends expensive workloads from several namespaces at once, while another namespace scales a Deployment and a worker
//! is killed.

use super::{Reach, memory, token, workloads};
use crate::target::Target;
use crate::world::World;
use crate::{api, application};
use anyhow::{Context, Result, bail};
use chaos::tenant::{Crowd, CrowdObserved};
use dev_cluster::Cluster;
use futures::future::try_join_all;
use nix::sys::signal::{Signal, kill};
use objects::views::{Node, Object, Pod};
use objects::{Value, json};
use protos::objects as pb;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const BYSTANDER: &str = "balsa-chaos-bystander";
const ACCOUNT: &str = "editor";
/// The pods with ConfigMaps, those with affinity terms, and two each of the other workloads.
const PODS_QUOTA: &str = "39";
const LASTS: Duration = Duration::from_secs(30);
const KILL_AFTER: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

fn namespace(i: usize) -> String {
    format!("balsa-chaos-crowd-{i}")
}

pub(super) fn object(api_version: &str, kind: &str, namespace: &str, mut fields: Value) -> Value {
    Object::edit(&mut fields).api_version().set(api_version);
    Object::edit(&mut fields).kind().set(kind);
    Object::edit(&mut fields).metadata().namespace().set(namespace);
    fields
}

/// Creates a tenant's namespace, account and ConfigMaps. Returns the account's token.
async fn prepare(world: &World, namespace: &str, created: &mut Vec<pb::Key>) -> Result<String> {
    application::deploy(world, &[object("v1", "Namespace", "", json!({"metadata": {"name": namespace}}))], created)
        .await?;
    let subject = json!({"kind": "ServiceAccount", "name": ACCOUNT, "namespace": namespace});
    let metadata = json!({"name": ACCOUNT});
    let binding =
        json!({"metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": "edit"}, "subjects": [subject]});
    let mut objects = vec![
        ("", "serviceaccounts", json!({"metadata": metadata})),
        ("rbac.authorization.k8s.io", "rolebindings", binding),
        ("", "resourcequotas", json!({"metadata": metadata, "spec": {"hard": {"pods": PODS_QUOTA}}})),
    ];
    objects.extend((0..workloads::N_CONFIG_MAPS).map(|i| ("", "configmaps", workloads::config_map(i))));
    for (group, resource, object) in objects {
        let creation = api::create(world, api::key(group, resource, namespace, ""), "", &object).await;
        creation.map_err(api::failed(&format!("create {resource} in {namespace}")))?;
    }
    token(world, namespace, ACCOUNT).await
}

async fn pods(world: &World, namespace: &str) -> Result<Vec<Value>> {
    let request = pb::ListRequest { key: api::key("", "pods", namespace, ""), ..Default::default() };
    let mut pods = api::list(world, &request).await.map_err(api::failed("list the pods"))?;
    pods.retain(|pod| Pod::of(pod).metadata().deletion_timestamp().is_none());
    Ok(pods)
}

/// The milliseconds until a condition holds.
pub(super) async fn time_until(what: &str, started: Instant, holds: impl AsyncFn() -> Result<bool>) -> Result<u64> {
    while !holds().await? {
        if started.elapsed() > WAIT_MAX {
            bail!("timed out waiting for {what}");
        }
        sleep(POLL).await;
    }
    Ok(started.elapsed().as_millis() as u64)
}

/// Scales the bystander's Deployment up and down, and returns the time to each binding.
async fn scale_bystander(world: &World) -> Result<Vec<u64>> {
    let scale = async |replicas: usize| {
        let (key, patch) = (api::key("apps", "deployments", BYSTANDER, "web"), json!({"spec": {"replicas": replicas}}));
        api::merge(world, key, &patch).await.map_err(api::failed("scale the bystander"))
    };
    let (first, mut bound_ms) = (Instant::now(), Vec::new());
    while first.elapsed() < LASTS {
        let started = Instant::now();
        scale(1).await?;
        let is_bound =
            async || Ok(pods(world, BYSTANDER).await?.iter().any(|pod| !Pod::of(pod).spec().node_name().is_empty()));
        bound_ms.push(time_until("the bystander's pod to be bound", started, is_bound).await?);
        scale(0).await?;
        time_until("the bystander's pod to be deleted", started, async || Ok(pods(world, BYSTANDER).await?.is_empty()))
            .await?;
        sleep(SAMPLE_EVERY).await;
    }
    bound_ms.sort_unstable();
    Ok(bound_ms)
}

/// Kills a worker's process, and starts it again once its Node is tainted. Its edge process keeps serving.
async fn kill_worker(world: &World, cluster: &Cluster, name: &str) -> Result<u64> {
    sleep(KILL_AFTER).await;
    let process_id = cluster.process_id(name).with_context(|| format!("{name} is not running"))?;
    kill(nix::unistd::Pid::from_raw(process_id), Signal::SIGKILL)?;
    let is_tainted = async || {
        let node = api::get(world, api::key("", "nodes", "", name)).await.map_err(api::failed("get the Node"))?;
        Ok(Node::of(&node).spec().taints().iter().any(|taint| taint.key() == "node.kubernetes.io/unreachable"))
    };
    let tainted_ms = time_until("the taint of the killed worker", Instant::now(), is_tainted).await;
    cluster.reap();
    cluster.start(name)?;
    tainted_ms
}

/// Sends one tenant's inputs to a master.
async fn send(
    world: &World,
    call: &outbound::Call,
    (address, node): (&str, &str),
    (namespace, token): (&str, &str),
) -> Result<()> {
    let post = async |path: String, media: &str, body: Vec<u8>| {
        let request = http::Request::post(format!("https://{address}/apis/{path}"));
        let request = request.header("content-type", media).header("authorization", format!("Bearer {token}"));
        anyhow::Ok(call.send(request.body(body.into())?).await.with_context(|| path.clone())?.status())
    };
    for (resource, object) in workloads::all(node) {
        let path = format!("apps/v1/namespaces/{namespace}/{resource}");
        let status = post(path, "application/json", object.to_string().into()).await?;
        if !status.is_success() {
            bail!("{namespace}: the creation of {} failed with {status}", Object::of(&object).name());
        }
    }
    let review = "authorization.k8s.io/v1/selfsubjectaccessreviews".to_string();
    let status = post(review, "application/vnd.kubernetes.protobuf", workloads::protobuf_body()).await?;
    let key = api::key("admissionregistration.k8s.io", "validatingadmissionpolicies", "", "");
    let policy = api::create(world, key, "", &workloads::bracket_policy()).await;
    if !status.is_client_error() || policy.is_ok() {
        bail!("{namespace}: an input past a limit was not rejected");
    }
    Ok(())
}

/// A worker without pods, and the other workers.
async fn choose_victim(world: &World) -> Result<(String, Vec<String>)> {
    let (pods, mut workers) = (pods(world, "").await?, world.workers.clone());
    let is_empty = |name: &String| pods.iter().all(|pod| Pod::of(pod).spec().node_name() != name);
    match workers.iter().position(is_empty) {
        Some(at) if workers.len() > 1 => Ok((workers.remove(at), workers)),
        _ => bail!("tenant.crowd needs at least two workers, one of them without pods; add a worker"),
    }
}

pub(super) async fn run(
    world: &World,
    crowd: &Crowd,
    (target, reach): (&Target, &Reach),
    call: &outbound::Call,
    created: &mut Vec<pb::Key>,
) -> Result<CrowdObserved> {
    let Target::Dev(cluster) = target else { bail!("tenant.crowd needs a development cluster") };
    let (victim, workers) = choose_victim(world).await?;
    let bystander = [
        object("v1", "Namespace", "", json!({"metadata": {"name": BYSTANDER}})),
        object("apps/v1", "Deployment", BYSTANDER, workloads::workload("web", 0, json!({}))),
    ];
    application::deploy(world, &bystander, created).await?;
    let mut tenants = Vec::new();
    for name in (0..crowd.namespaces).map(namespace) {
        let token = prepare(world, &name, created).await?;
        tenants.push((name, token));
    }

    let members = reach.process_ids.keys().chain(&workers);
    let processes = members.filter_map(|name| Some((name.clone(), cluster.process_id(name)?))).collect();
    let sending = tenants.iter().enumerate().map(|(i, (namespace, token))| {
        let places = (&*reach.addresses[i % reach.addresses.len()], &*workers[i % workers.len()]);
        send(world, call, places, (namespace, token))
    });
    let work =
        async { tokio::join!(try_join_all(sending), scale_bystander(world), kill_worker(world, cluster, &victim)) };
    let ((sent, bound_ms, tainted_ms), growth_megabytes) = memory::growth_during(&processes, work).await;
    sent?;
    let observed = CrowdObserved { bound_ms: bound_ms?, tainted_ms: tainted_ms?, growth_megabytes };
    eprintln!(
        "tenants: {} pods were bound within {} ms at p99; the worker was tainted after {} ms; growth in MB: {:?}",
        observed.bound_ms.len(),
        stdx::percentile(&observed.bound_ms, 99).unwrap_or(0),
        observed.tainted_ms,
        observed.growth_megabytes
    );
    Ok(observed)
}
