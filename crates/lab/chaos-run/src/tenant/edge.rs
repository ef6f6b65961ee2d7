//! Loads the ingress proxy and the certificate orders from one namespace, and times what another namespace does.

use super::authority::{Authority, SILENT_DOMAIN};
use super::crowd::{object, time_until};
use super::{Reach, memory};
use crate::target::Target;
use crate::world::World;
use crate::{api, application};
use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use chaos::tenant::EdgeObserved;
use futures::future::join_all;
use objects::{Value, json};
use protos::objects as pb;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::sleep;

const HOSTILE: &str = "balsa-chaos-edge-tenant";
const BYSTANDER: &str = "balsa-chaos-edge-bystander";
const QUIET_LASTS: Duration = Duration::from_secs(8);
const LOAD_LASTS: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);
const REQUEST_MAX: Duration = Duration::from_secs(30);
const N_PATHS: usize = 2_000;
const N_ORDERS: usize = 40;
/// For each of the two kinds of costly requests.
const N_CLIENTS: usize = 32;
/// The proxy remembers a correct password, so each login is that of another user.
const N_USERS: usize = 200;
const ACTIVITIES: [&str; 4] = ["requests", "logins", "new routes", "certificates"];

struct Lab<'a> {
    world: &'a World,
    proxy: SocketAddr,
    n_names: AtomicUsize,
    n_logins: AtomicUsize,
}

fn host(namespace: &str, name: &str) -> String {
    format!("{name}.{}", if namespace == HOSTILE { SILENT_DOMAIN } else { "bystander.test" })
}

fn ingress(namespace: &str, name: &str, paths: &[String], annotations: &[(&str, &str)]) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = Value::from_iter(
        paths.iter().map(|path| json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend})),
    );
    let annotations =
        Value::from_iter(annotations.iter().map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value)));
    let spec = json!({"rules": [{"host": host(namespace, name), "http": {"paths": paths}}]});
    object(
        "networking.k8s.io/v1",
        "Ingress",
        namespace,
        json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}),
    )
}

fn site(namespace: &str, name: &str) -> Value {
    ingress(namespace, name, &["/".into()], &[])
}

fn certified(namespace: &str, name: &str) -> Value {
    let mut site = site(namespace, name);
    site["metadata"]["annotations"] = json!({"balsa.dev/acme": "true"});
    site["spec"]["tls"] = json!([{"hosts": [host(namespace, name)], "secretName": name}]);
    site
}

/// A namespace with a backend, an open site and a site with passwords of this bcrypt cost.
fn namespace(name: &str, backend: SocketAddr, cost: u32) -> Result<Vec<Value>> {
    let hash =
        pwhash::bcrypt::hash_with(pwhash::bcrypt::BcryptSetup { cost: Some(cost), ..Default::default() }, "right")?;
    let users = String::from_iter((0..N_USERS).map(|user| format!("{user}:{hash}\n")));
    let slice = json!({
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": if backend.is_ipv4() { "IPv4" } else { "IPv6" },
        "ports": [{"port": backend.port()}], "endpoints": [{"addresses": [backend.ip()]}],
    });
    Ok(vec![
        object("v1", "Namespace", "", json!({"metadata": {"name": name}})),
        object("v1", "Service", name, json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}})),
        object("discovery.k8s.io/v1", "EndpointSlice", name, slice),
        object("v1", "Secret", name, json!({"metadata": {"name": "users"}, "stringData": {"auth": users}})),
        site(name, "open"),
        ingress(name, "login", &["/".into()], &[("auth-type", "basic"), ("auth-secret", "users")]),
    ])
}

fn costly_ingresses() -> Vec<Value> {
    let patterns = Vec::from_iter((0..N_PATHS).map(|i| format!("/{i}/([a-c]x|y){{300}}")));
    let paths = Vec::from_iter((0..N_PATHS).map(|i| format!("/{i}")));
    let networks = Vec::from_iter((0..1_000).map(|i| format!("2001:db8:{i:x}::/48"))).join(",");
    let large = [
        ingress(HOSTILE, "patterns", &patterns, &[("use-regex", "true")]),
        ingress(HOSTILE, "options", &paths, &[("denylist-source-range", &networks)]),
    ];
    large.into_iter().chain((0..N_ORDERS).map(|i| certified(HOSTILE, &format!("order-{i}")))).collect()
}

/// The longest time of an activity that is repeated for a while.
async fn longest_ms(lasts: Duration, activity: impl AsyncFn() -> Result<()>) -> Result<u64> {
    let (first, mut longest) = (Instant::now(), Duration::ZERO);
    while first.elapsed() < lasts {
        let started = Instant::now();
        activity().await?;
        longest = longest.max(started.elapsed());
        sleep(PAUSE).await;
    }
    Ok(longest.as_millis() as u64)
}

impl Lab<'_> {
    /// `login` is `USER:PASSWORD`.
    async fn status(&self, host: &str, path: &str, login: &str) -> Result<u16> {
        let request = http::Request::get(format!("http://{host}{path}"));
        let request = request.header("authorization", format!("Basic {}", BASE64_STANDARD.encode(login)));
        let call = outbound::Call::within(REQUEST_MAX);
        Ok(call.send_over(TcpStream::connect(self.proxy), request.body(Default::default())?).await?.status().as_u16())
    }

    async fn visit(&self, name: &str, login: &str) -> Result<()> {
        let status = self.status(&host(BYSTANDER, name), "/", login).await.context("the bystander's request")?;
        ensure!(status == 200, "the bystander's site {name} responded with {status}");
        Ok(())
    }

    async fn create(&self, ingress: &Value) -> Result<()> {
        let key =
            api::key("networking.k8s.io", "ingresses", objects::ValueExt::text(ingress, "metadata.namespace"), "");
        api::create(self.world, key, "", ingress).await.map_err(api::failed("create an Ingress"))
    }

    async fn wait_for_route(&self, name: &str, login: &str) -> Result<()> {
        time_until("the bystander's route", Instant::now(), async || Ok(self.visit(name, login).await.is_ok()))
            .await
            .map(drop)
    }

    /// In the order of `ACTIVITIES`.
    async fn time_bystander(&self, lasts: Duration) -> Result<[u64; 4]> {
        let new_name = || format!("n{}", self.n_names.fetch_add(1, Ordering::Relaxed));
        let log_in =
            async || self.visit("login", &format!("{}:right", self.n_logins.fetch_add(1, Ordering::Relaxed))).await;
        let add_route = async || {
            let name = new_name();
            self.create(&site(BYSTANDER, &name)).await?;
            self.wait_for_route(&name, "").await
        };
        let order = async || {
            let name = new_name();
            self.create(&certified(BYSTANDER, &name)).await?;
            let is_issued = async || Ok(api::get(self.world, api::key("", "secrets", BYSTANDER, &name)).await.is_ok());
            time_until("the bystander's certificate", Instant::now(), is_issued).await.map(drop)
        };
        let times = tokio::try_join!(
            longest_ms(lasts, async || self.visit("open", "").await),
            longest_ms(lasts, log_in),
            longest_ms(lasts, add_route),
            longest_ms(lasts, order),
        );
        Ok(times?.into())
    }

    /// Returns only with an error. Any response to the tenant's requests is valid.
    async fn load(&self) -> Result<std::convert::Infallible> {
        for ingress in costly_ingresses() {
            self.create(&ingress).await?;
        }
        let client = async |number: usize| {
            for round in 0..=usize::MAX {
                let path = format!("/{}/{}", (round * N_CLIENTS + number) % N_PATHS, "y".repeat(4_000));
                let name = if number < N_CLIENTS { "patterns" } else { "login" };
                drop(self.status(&host(HOSTILE, name), &path, &format!("0:wrong-{number}-{round}")).await);
                sleep(PAUSE).await;
            }
        };
        join_all((0..2 * N_CLIENTS).map(client)).await;
        bail!("the tenant's clients have stopped")
    }
}

fn processes(world: &World, cluster: &dev_cluster::Cluster, reach: &Reach) -> Result<BTreeMap<String, i32>> {
    let mut processes = reach.process_ids.clone();
    for worker in &world.workers {
        let id = cluster.process_id(worker).with_context(|| format!("{worker} is not running"))?;
        let edge = memory::edge_of(id).with_context(|| format!("{worker} has no edge process"))?;
        processes.extend([(worker.clone(), id), (format!("{worker}'s edge"), edge)]);
    }
    Ok(processes)
}

pub(super) async fn run(
    world: &World,
    (target, reach): (&Target, &Reach),
    created: &mut Vec<pb::Key>,
) -> Result<EdgeObserved> {
    let (Target::Dev(cluster), Some(worker)) = (target, world.workers.first()) else {
        bail!("tenant.edge needs a development cluster with a worker")
    };
    let node = api::get(world, api::key("", "nodes", "", worker)).await.map_err(api::failed("get the Node"))?;
    let address =
        objects::kinds::node::internal_addresses(&node).first().copied().context("the Node has no address")?;
    let lab = Lab { world, proxy: (address, 80).into(), n_names: 0.into(), n_logins: 1.into() };
    let authority = Authority::start(lab.proxy).await?;
    time_until("pebble", Instant::now(), async || Ok(TcpStream::connect(authority.directory).await.is_ok())).await?;
    let settings = object(
        "v1",
        "ConfigMap",
        "kube-system",
        json!({"metadata": {"name": "balsa-edge"}, "data": authority.settings}),
    );
    let objects =
        [vec![settings], namespace(HOSTILE, authority.backend, 12)?, namespace(BYSTANDER, authority.backend, 5)?];
    application::deploy(world, &objects.concat(), created).await?;
    lab.wait_for_route("login", "0:right").await?;

    let quiet = lab.time_bystander(QUIET_LASTS).await?;
    let work = async {
        tokio::select! {
            times = lab.time_bystander(LOAD_LASTS) => times,
            Err(error) = lab.load() => Err(error),
        }
    };
    let (loaded, growth_megabytes) = memory::growth_during(&processes(world, cluster, reach)?, work).await;
    let loaded = loaded?;
    eprintln!(
        "edge: {ACTIVITIES:?} took up to {quiet:?} ms alone, and {loaded:?} ms with the tenant; growth in MB: {growth_megabytes:?}"
    );
    let delays = loaded.into_iter().zip(quiet).map(|(loaded, quiet)| loaded.saturating_sub(quiet));
    Ok(EdgeObserved { delay_ms: ACTIVITIES.map(String::from).into_iter().zip(delays).collect(), growth_megabytes })
}
