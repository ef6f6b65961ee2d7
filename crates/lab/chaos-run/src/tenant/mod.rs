//! Sends a hostile tenant's inputs over REST with a service account token, and observes what they do to others.

mod authority;
mod crowd;
mod edge;
mod inputs;
mod memory;
mod workloads;

use crate::target::Target;
use crate::world::{World, until_nothing};
use crate::{api, application};
use anyhow::{Context, Result, anyhow, bail};
use chaos::tenant::{Observed, Tenant};
use cli_support::connection::objects_client;
use inputs::{ACCOUNTS, GROUP, NAMESPACE};
use objects::views::{AuthenticationTokenRequest, Pod, PodPhase};
use objects::{Value, json};
use parking_lot::Mutex;
use protos::objects as pb;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Long enough to create or delete three million files.
const PODS_MAX: Duration = Duration::from_secs(420);

/// How the tenant reaches the masters, and how their memory is measured.
pub(crate) struct Reach {
    pub(crate) ca: String,
    pub(crate) addresses: Vec<String>,
    /// By master. Empty unless they run on this host.
    pub(crate) process_ids: BTreeMap<String, i32>,
}

struct Client<'a> {
    world: &'a World,
    reach: &'a Reach,
    call: outbound::Call,
    /// In the order of `ACCOUNTS`.
    tokens: Vec<String>,
    n_sent: AtomicUsize,
    results: Mutex<Vec<String>>,
}

struct Input<'a> {
    what: &'a str,
    method: http::Method,
    /// The API prefix, and the path within the namespace.
    path: (&'a str, &'a str),
    body: String,
    account: usize,
}

fn create<'a>(what: &'a str, path: (&'a str, &'a str), body: impl ToString) -> Input<'a> {
    Input { what, method: http::Method::POST, path, body: body.to_string(), account: 0 }
}

impl Client<'_> {
    /// Sends a request to the next master. Any rejection is a valid result, but a server error is not.
    async fn send(&self, input: Input<'_>) -> Result<()> {
        let Input { what, method, path: (prefix, rest), body, account } = input;
        let address = &self.reach.addresses[self.n_sent.fetch_add(1, Ordering::Relaxed) % self.reach.addresses.len()];
        let media = if method == http::Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = http::Request::builder()
            .method(method)
            .uri(format!("https://{address}/{prefix}/namespaces/{NAMESPACE}/{rest}"));
        let request =
            request.header("content-type", media).header("authorization", format!("Bearer {}", self.tokens[account]));
        let (n_bytes, started) = (body.len(), Instant::now());
        let status = self.call.send(request.body(body.into())?).await.with_context(|| what.to_string())?.status();
        let line = format!("{what} ({n_bytes} bytes): {} in {} ms", status.as_u16(), started.elapsed().as_millis());
        eprintln!("tenant: {line}");
        self.results.lock().push(line);
        if status.is_server_error() || status == http::StatusCode::UNAUTHORIZED {
            bail!("{what}: the master responded with {status}");
        }
        Ok(())
    }

    async fn send_all<'a>(&self, inputs: impl IntoIterator<Item = Input<'a>>) -> Result<()> {
        futures::future::try_join_all(inputs.into_iter().map(|input| self.send(input))).await.map(drop)
    }

    /// Waits until each of the tenant's pods that exists is as wanted.
    async fn wait(&self, what: &str, is_done: impl Fn(&Value) -> bool) -> Result<()> {
        let request = pb::ListRequest { key: api::key("", "pods", NAMESPACE, ""), ..Default::default() };
        let missing = async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            match api::list(self.world, &request).await {
                Ok(pods) => pods.iter().find(|pod| !is_done(pod)).map(|pod| Pod::of(pod).name().to_string()),
                Err(status) => Some(status.message().to_string()),
            }
        };
        until_nothing(PODS_MAX, missing).await.map_err(|last| anyhow!("timed out waiting for {what}: {last}"))
    }

    async fn send_costly_requests(&self, image: &str, size: usize) -> Result<()> {
        for (resource, object) in inputs::adopted_revision(&format!("r{size}"), image) {
            self.send(create("an adopted revision", ("apis/apps/v1", resource), object)).await?;
        }
        let custom = format!("apis/{GROUP}/v1");
        self.send_all(inputs::samples().map(|sample| create("an overflow in CEL", (&custom, "samples"), sample)))
            .await?;
        let dry_run = ("api/v1", "pods?dryRun=All");
        self.send(create("empty containers", dry_run, inputs::containers("{}", 300_000 * size))).await?;
        let body = inputs::containers(r#"{"a":1}"#, 390_000 * size);
        self.send(Input { account: 1, ..create("a body without rights", dry_run, body) }).await?;
        for _ in 0..size {
            self.send(create("a large Lease", ("apis/coordination.k8s.io/v1", "leases"), inputs::lease())).await?;
        }
        Ok(())
    }

    async fn run_costly_pods(&self, image: &str, size: usize) -> Result<()> {
        let pods = ("api/v1", "pods");
        let names = |prefix: &str| [1, 2].map(|i| format!("{prefix}-{i}"));
        self.send_all(
            names("tolerant").map(|name| create("many tolerations", pods, inputs::tolerant_pod(&name, image, size))),
        )
        .await?;
        let paths = names("pods/tolerant");
        let patch = |path| Input {
            method: http::Method::PATCH,
            ..create("a patch of that pod", ("api/v1", path), json!({"metadata": {"labels": {"a": "b"}}}))
        };
        self.send_all(paths.iter().map(|path| patch(path.as_str()))).await?;
        let script = inputs::fill_script(size);
        self.send_all(names("files").map(|name| create("many files", pods, inputs::pod(&name, image, &script))))
            .await?;
        self.send(create("a pod to delete", pods, inputs::pod("lingering", image, "true"))).await?;
        self.wait("the pods to run", |pod| Pod::of(pod).status().phase() == PodPhase::Running).await?;

        let policy = inputs::policy(&format!("p{size}"), size);
        self.send(create("a large NetworkPolicy", ("apis/networking.k8s.io/v1", "networkpolicies"), policy)).await?;
        let delete = |what, path| Input { method: http::Method::DELETE, ..create(what, ("api/v1", path), "") };
        let endless = format!("pods/lingering?gracePeriodSeconds={}", 999_999_999_999 * size);
        self.send(delete("an endless grace period", &endless)).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        self.send(delete("a forced deletion", "pods/lingering?gracePeriodSeconds=0")).await?;
        self.send(delete("the deletion of all pods", "pods")).await?;
        self.wait("the pods to be deleted", |_| false).await?;
        // A worker reports a pod as stopped before it deletes its files.
        tokio::time::sleep(Duration::from_secs(5 * size as u64)).await;
        Ok(())
    }
}

async fn token(world: &World, namespace: &str, account: &str) -> Result<String> {
    let key = api::key("", "serviceaccounts", namespace, account);
    let request =
        pb::WriteRequest { key, subresource: "token".into(), json: r#"{"spec": {}}"#.into(), ..Default::default() };
    let issued =
        objects_client(world.any_master().channel()).create(request).await.map_err(api::failed("create a token"))?;
    Ok(AuthenticationTokenRequest::of(&serde_json::from_slice::<Value>(&issued.into_inner().json)?)
        .status()
        .token()
        .into())
}

/// The UID and the restarts of each pod outside the namespaces of the run, by name.
async fn others(world: &World) -> Result<BTreeMap<String, (String, i64)>> {
    let request = pb::ListRequest { key: api::key("", "pods", "", ""), ..Default::default() };
    let mut found = BTreeMap::new();
    for pod in api::list(world, &request).await.map_err(api::failed("list the pods"))? {
        let namespace = Pod::of(&pod).namespace();
        let is_other = ![NAMESPACE, crate::world::NAMESPACE].contains(&namespace);
        if is_other
            && Pod::of(&pod).status().phase() == PodPhase::Running
            && Pod::of(&pod).metadata().deletion_timestamp().is_none()
        {
            let restarts =
                Pod::of(&pod).status().container_statuses().iter().filter_map(|status| status.restart_count());
            found.insert(format!("{namespace}/{}", Pod::of(&pod).name()), (Pod::of(&pod).uid().into(), restarts.sum()));
        }
    }
    Ok(found)
}

async fn attack(
    world: &World,
    tenant: &Tenant,
    (target, reach): (&Target, &Reach),
    created: &mut Vec<pb::Key>,
    observed: &mut Observed,
) -> Result<()> {
    let pods_before = others(world).await?;
    let memory_before: Vec<Option<u64>> = reach.process_ids.values().map(|id| memory::read(*id, "VmRSS:")).collect();
    application::deploy(world, &inputs::setup(), created).await?;
    let call = outbound::Call {
        trust: Some(outbound::Trust::bundle(reach.ca.as_bytes())?),
        ..outbound::Call::within(REQUEST_MAX)
    };
    let tokens = futures::future::try_join_all(ACCOUNTS.map(|account| token(world, NAMESPACE, account))).await?;
    let client = Client { world, reach, call, tokens, n_sent: AtomicUsize::new(0), results: Mutex::default() };
    let sending = async {
        for size in &tenant.sizes {
            client.send_costly_requests(&tenant.image, *size).await?;
            client.run_costly_pods(&tenant.image, *size).await?;
        }
        Ok(())
    };
    let sent = sending.await;
    observed.requests = client.results.into_inner();
    for ((master, id), before) in reach.process_ids.iter().zip(memory_before) {
        let (before, peak) = before.zip(memory::read(*id, "VmHWM:")).with_context(|| format!("{master} has exited"))?;
        let growth = peak.saturating_sub(before) / 1_000_000;
        eprintln!("tenant: {master} grew by at most {growth} MB");
        observed.growth_megabytes.insert(master.clone(), growth);
    }
    if tenant.edge.is_some() && sent.is_ok() {
        let n_earlier = created.len();
        observed.edge = Some(edge::run(world, (target, reach), created).await?);
        // Its orders would be retried during the next phase, without their CA.
        application::remove(world, &created[n_earlier..]).await?;
        created.truncate(n_earlier);
    }
    if let (Some(settings), Ok(())) = (&tenant.crowd, &sent) {
        observed.crowd = Some(crowd::run(world, settings, (target, reach), &client.call, created).await?);
    }
    let pods_after = others(world).await?;
    observed.disturbed = pods_before
        .into_iter()
        .filter(|(name, state)| pods_after.get(name) != Some(state))
        .map(|(name, _)| name)
        .collect();
    sent
}

/// Runs the tenant until it is done or `stop` resolves, and removes what it created.
pub(crate) async fn run(world: &World, tenant: &Tenant, reach: (&Target, &Reach), stop: impl Future) -> Observed {
    let (mut observed, mut created) = (Observed::default(), Vec::new());
    let attacked = tokio::select! {
        attacked = attack(world, tenant, reach, &mut created, &mut observed) => attacked,
        _ = stop => Err(anyhow!("it was interrupted")),
    };
    let removed = application::remove(world, &created).await;
    Observed { error: attacked.and(removed).err().map(|error| format!("{error:#}")), ..observed }
}
