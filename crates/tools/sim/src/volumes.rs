//! A storage system with its CSI driver and attacher, and a client that moves the pods of two ReadWriteOnce volumes.
//!
//! The storage system protects nothing. It reports a volume that is published or attached on two nodes.

use crate::cluster::{Asked, Cluster};
use crate::invariants::at_most_one::holders;
use crate::mix::pick;
use crate::network::LATE_MS_MAX;
use crate::tenants::{call, request};
use crate::workers::label;
use api::{Patch, Request, Verb};
use objects::volumes::holders::{self as holding, Hold};
use objects::{KindId, Value, ValueExt, fence, json, registry};
use plugins::api::csi::capabilities::Type;
use plugins::api::csi::{
    ExpandRequest, Info, PublishRequest, StageRequest, StatsRequest, StatsResponse, UnpublishRequest, UnstageRequest,
};
use plugins::csi::{Driver, Drivers, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

const DRIVER: &str = "sim.test";
/// Each names a StatefulSet, its claim, its volume and the volume's handle.
const PLAIN: &str = "disk-plain";
const FENCED: &str = "disk-fenced";
const FINALIZER: &str = "external-attacher/sim";
const RETRY: Duration = Duration::from_millis(200);
/// Long enough for a pod to be fenced.
const CUT_MS_MAX: u64 = 20_000;
const TIDY_MAX: Duration = Duration::from_secs(60);

/// (handle, worker).
type Place = (String, usize);

#[derive(Default)]
pub(crate) struct Storage {
    attached: BTreeSet<Place>,
    staged: BTreeSet<Place>,
    /// With the target path, from the directory of the pod on.
    published: BTreeSet<(Place, String)>,
    reboots: BTreeMap<usize, u64>,
}

impl Storage {
    pub(crate) fn reboot(&mut self, worker: usize) {
        *self.reboots.entry(worker).or_default() += 1;
        self.staged.retain(|(_, own)| *own != worker);
        self.published.retain(|((_, own), _)| *own != worker);
    }

    pub(crate) fn boot_id(&self, worker: usize) -> String {
        self.reboots.get(&worker).map(u64::to_string).unwrap_or_default()
    }
}

/// What `Twin::Seizing` makes of a PersistentVolume.
pub(crate) fn seized(mut volume: Value) -> Value {
    let mut holders = holding::of(&volume).expect("the masters write valid holders");
    holders.values_mut().filter(|hold| matches!(hold, Hold::Unwanted(_))).for_each(|hold| *hold = Hold::Leaving);
    holding::store(&mut volume, &holders);
    volume
}

struct Plugin {
    cluster: Weak<Cluster>,
    worker: usize,
}

pub(crate) fn drivers(cluster: &Arc<Cluster>, worker: usize) -> Drivers {
    let drivers = Drivers::default();
    if cluster.mix.has_volumes {
        let driver = Driver {
            node: Box::new(Plugin { cluster: Arc::downgrade(cluster), worker }),
            capabilities: vec![Type::StageUnstageVolume],
            info: Some(Info { node_id: label(worker), ..Info::default() }),
            sees_root_at: Some("/kubelet".into()),
            registration: None,
        };
        drivers.add(DRIVER, driver);
    }
    drivers
}

impl Plugin {
    /// A call takes time, and can fail before or after it has had its effect.
    async fn perform(
        &self,
        what: &str,
        handle: String,
        effect: impl FnOnce(&Cluster, Place) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let cluster = self.cluster.upgrade().ok_or_else(|| Status::unavailable("the run is over"))?;
        let mut rng = cluster.fork_rng();
        sleep(Duration::from_millis(rng.below(300))).await;
        if rng.chance(1, 12) {
            return Err(Status::unavailable("the driver is restarting"));
        }
        effect(&cluster, (handle.clone(), self.worker))?;
        cluster.trace.note(format_args!("{}: {what} {handle}", label(self.worker)));
        if rng.chance(1, 12) { Err(Status::deadline_exceeded("the response was lost")) } else { Ok(()) }
    }
}

/// A fenced node keeps its mount until it is back, and only the containers that use it are known to be dead.
fn check_published_once(cluster: &Cluster, (handle, worker): &Place) {
    let worlds = cluster.workers.worlds();
    let is_used_on = |other: usize| holders(&worlds, &format!("{handle}-0")).any(|(node, _)| node == label(other));
    let rivals = Vec::from_iter(cluster.storage.lock().published.iter().map(|(place, _)| place.clone()));
    for (_, other) in rivals.iter().filter(|(theirs, other)| theirs == handle && other != worker) {
        if handle != FENCED || is_used_on(*other) {
            cluster.problem(
                "published-once",
                format!("{handle} is published on {} and {}", label(*other), label(*worker)),
            );
        }
    }
}

#[tonic::async_trait]
impl Node for Plugin {
    async fn stage(&self, request: StageRequest) -> Result<(), Status> {
        let effect = |cluster: &Cluster, place: Place| {
            let mut storage = cluster.storage.lock();
            if !storage.attached.contains(&place) {
                return Err(Status::failed_precondition("the volume is not attached"));
            }
            storage.staged.insert(place);
            Ok(())
        };
        self.perform("stage", request.volume_id, effect).await
    }

    async fn unstage(&self, request: UnstageRequest) -> Result<(), Status> {
        let effect = |cluster: &Cluster, place: Place| {
            if cluster.storage.lock().published.iter().any(|(own, _)| *own == place) {
                cluster.problem("staged", format!("{place:?} is unstaged while it is published"));
            }
            cluster.storage.lock().staged.remove(&place);
            Ok(())
        };
        self.perform("unstage", request.volume_id, effect).await
    }

    async fn publish(&self, request: PublishRequest) -> Result<(), Status> {
        let effect = |cluster: &Cluster, place: Place| {
            if !cluster.storage.lock().staged.contains(&place) {
                cluster.problem("staged", format!("{place:?} is published without being staged"));
            }
            check_published_once(cluster, &place);
            cluster.storage.lock().published.insert((place, request.target_path));
            Ok(())
        };
        self.perform("publish", request.volume_id, effect).await
    }

    async fn unpublish(&self, request: UnpublishRequest) -> Result<(), Status> {
        let effect = |cluster: &Cluster, place: Place| {
            let (worlds, pod) = (cluster.workers.worlds(), format!("{}-0", place.0));
            if holders(&worlds, &pod).any(|(_, uid)| request.target_path.contains(uid)) {
                cluster.problem("staged", format!("{place:?} is unpublished under a running container"));
            }
            cluster.storage.lock().published.remove(&(place, request.target_path));
            Ok(())
        };
        self.perform("unpublish", request.volume_id, effect).await
    }

    async fn expand(&self, _: ExpandRequest) -> Result<(), Status> {
        Err(Status::unimplemented("the driver does not list this capability"))
    }

    async fn stats(&self, _: StatsRequest) -> Result<StatsResponse, Status> {
        Err(Status::unimplemented("the driver does not list this capability"))
    }
}

/// Returns whether the request has taken effect.
async fn ask(cluster: &Arc<Cluster>, mut request: Request, kind: KindId) -> bool {
    if !registry::must(kind).namespaced {
        request.namespace.clear();
    }
    let master = cluster.fork_rng().below(cluster.n_masters() as u64) as usize;
    match call(cluster, master, request, ()).await {
        Asked::Answered(Ok(_)) => true,
        Asked::Answered(Err(status)) => status.reason == "AlreadyExists",
        Asked::Lost | Asked::Down => false,
    }
}

/// Takes one step for a VolumeAttachment, as the external attacher does.
async fn advance(cluster: &Arc<Cluster>, attachment: &Value) {
    let worker = (0..cluster.workers.len()).find(|worker| label(*worker) == attachment.text("spec.nodeName"));
    let place = (attachment.text("spec.source.persistentVolumeName").to_string(), worker.unwrap_or(usize::MAX));
    let mut patch = request(Verb::Patch, registry::VOLUME_ATTACHMENT, attachment.text("metadata.name"));
    let mut change = json!({"metadata": {"resourceVersion": attachment.at("metadata.resourceVersion")}});
    if !attachment.at("metadata.deletionTimestamp").is_null() {
        cluster.storage.lock().attached.remove(&place);
        change.set("metadata.finalizers", json!([]));
    } else if attachment.items("metadata.finalizers").is_empty() {
        change.set("metadata.finalizers", json!([FINALIZER]));
    } else if attachment.at("status.attached") != true {
        let rival =
            cluster.storage.lock().attached.iter().find(|other| other.0 == place.0 && **other != place).cloned();
        if let Some(rival) = rival {
            cluster.problem("attached-once", format!("{place:?} is attached while {rival:?} is"));
        }
        cluster.storage.lock().attached.insert(place);
        patch.subresource = "status".into();
        change.set("status.attached", true);
    } else {
        return;
    }
    (patch.patch, patch.body.value) = (Some(Patch::Merge), change);
    ask(cluster, patch, registry::VOLUME_ATTACHMENT).await;
}

/// The attacher. Its view of the cluster can lag, but never goes back.
pub(crate) async fn attach(cluster: Arc<Cluster>) {
    let mut seen = objects::Revision(0);
    loop {
        sleep(RETRY).await;
        let views = cluster.network.up().into_iter().map(|(_, host)| host.node.store().view());
        let Some(view) = views.max_by_key(state::View::revision).filter(|view| view.revision() >= seen) else {
            continue;
        };
        seen = view.revision();
        let attachments = Vec::from_iter(view.list(registry::VOLUME_ATTACHMENT, "", None).map(|record| record.value()));
        drop(view);
        for attachment in attachments {
            advance(&cluster, &attachment).await;
        }
    }
}

fn objects(name: &str) -> [(KindId, Value); 3] {
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let containers = json!([{"name": "main", "image": "hollow", "imagePullPolicy": "IfNotPresent"}]);
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    let mut template = json!({"metadata": {"labels": {"app": name}}, "spec": {"terminationGracePeriodSeconds": 2, "containers": containers, "volumes": volumes}});
    if name == FENCED {
        template.set("metadata.annotations", json!({fence::AFTER: "5s"}));
    }
    [
        (
            registry::PERSISTENT_VOLUME,
            json!({"accessModes": modes, "storageClassName": name, "capacity": size, "csi": {"driver": DRIVER, "volumeHandle": name}}),
        ),
        (
            registry::PERSISTENT_VOLUME_CLAIM,
            json!({"accessModes": modes, "storageClassName": name, "resources": {"requests": size}}),
        ),
        (registry::STATEFUL_SET, json!({"selector": {"matchLabels": {"app": name}}, "template": template})),
    ]
}

/// Until `until`, it cuts off the node of a volume, and deletes its pod, also by force.
pub(crate) async fn run(cluster: Arc<Cluster>, until: Instant) {
    let (mut rng, masters) = (cluster.fork_rng(), Vec::from_iter(0..cluster.n_masters()));
    for name in [PLAIN, FENCED] {
        for (kind, spec) in objects(name) {
            let mut create = request(Verb::Create, kind, "");
            create.body.value = json!({"metadata": {"name": name}, "spec": spec});
            while !ask(&cluster, create.clone(), kind).await {
                sleep(RETRY).await;
            }
        }
    }
    while Instant::now() < until {
        sleep(Duration::from_millis(rng.below(3_000))).await;
        let pod = format!("{}-0", pick(&mut rng, &[PLAIN, FENCED]));
        let node = holders(&cluster.workers.worlds(), &pod).next().map(|(node, _)| node.to_string());
        let Some(worker) = (0..cluster.workers.len()).find(|worker| Some(label(*worker)) == node) else { continue };
        let cut_ms = if rng.chance(2, 3) { rng.below(CUT_MS_MAX) } else { 0 };
        cluster.network.cut_worker(worker, &masters);
        let mut deletion = request(Verb::Delete, registry::POD, &pod);
        if pod.starts_with(PLAIN) && rng.chance(2, 3) {
            deletion.options.grace_period_seconds = Some(0);
        }
        ask(&cluster, deletion, registry::POD).await;
        tokio::time::sleep_until(until.min(Instant::now() + Duration::from_millis(cut_ms))).await;
        cluster.network.mend_worker(worker, &masters);
    }
    sleep(Duration::from_millis(LATE_MS_MAX)).await;
}

/// After healing, each volume is attached, staged and published once, on the node of its pod.
pub(crate) async fn expect_no_leftovers(cluster: &Cluster) {
    let deadline = Instant::now() + TIDY_MAX;
    loop {
        let worlds = cluster.workers.worlds();
        let place = |name: &str| {
            let node = holders(&worlds, &format!("{name}-0")).next()?.0.to_string();
            Some((name.to_string(), (0..cluster.workers.len()).find(|worker| label(*worker) == node)?))
        };
        let wanted = Vec::from_iter([FENCED, PLAIN].into_iter().filter_map(place));
        let found = {
            let storage = cluster.storage.lock();
            let published = storage.published.iter().map(|(place, _)| place.clone()).collect();
            [Vec::from_iter(storage.attached.clone()), Vec::from_iter(storage.staged.clone()), published]
        };
        if wanted.len() == 2 && found.iter().all(|places| *places == wanted) {
            return;
        }
        if Instant::now() > deadline {
            return cluster
                .problem("leftovers", format!("pods run at {wanted:?}; attached, staged, published: {found:?}"));
        }
        sleep(RETRY).await;
    }
}
