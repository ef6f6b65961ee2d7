//! A generator of ordinary events: applications with default settings, and outages of up to ten minutes.
//!
//! The network, the disks and the runtimes work, so that any loss is the product's own decision.

mod checks;
mod events;
mod zoo;

use crate::cluster::Cluster;
use crate::invariants::orphans;
use crate::mix::{Mix, pick};
use crate::{Options, Report, workers};
use checks::Running;
use events::{Event, Kind};
use objects::Revision;
use raft_node::Profile;
use state::View;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::time::{Instant, sleep, timeout};
use zoo::{App, Nature};

const POLL: Duration = Duration::from_millis(500);
const SET_UP_MAX: Duration = Duration::from_secs(60);
const RECOVERY_MAX: Duration = Duration::from_secs(90);
/// A shorter event costs nothing but stateless replicas.
const TOLERATED: Duration = Duration::from_secs(300);
/// The demo's figure, and the time in which a new leader learns of a silence.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
const STARTS_ALONE_WITHIN: Duration = Duration::from_millis(podlife::boot::MASTER_WAIT_MS as u64 + 5_000);

fn newest_view(cluster: &Cluster) -> Option<View> {
    cluster.network.up().into_iter().map(|(_, host)| host.node.store().view()).max_by_key(View::revision)
}

/// What must hold while an event lasts. Each text starts with the name of its invariant.
fn wrong_during(
    cluster: &Cluster,
    event: &Event,
    elapsed: Duration,
    before: &[Running],
    since: Option<Revision>,
) -> Vec<String> {
    // A master that replays its log passes through older states, and sends none of them to a worker.
    let view = newest_view(cluster).filter(|view| Some(view.revision()) >= since);
    let (now, mut wrong) = (checks::running(cluster), Vec::new());
    if let Some(view) = &view {
        wrong.extend(
            checks::unserved(before, &now, view).iter().map(|app| format!("served: {app} runs, and gets no requests")),
        );
    }
    if let (Some(victim), Some(view)) = (event.lone_victim(), &view)
        && cluster.workers.len() > 1
        && elapsed > REPLACED_WITHIN
        // The network can deliver a heartbeat seconds after the cut, and the silence starts only then.
        && cluster.workers.heard_late(victim).is_none_or(|at| at.elapsed() > REPLACED_WITHIN)
    {
        let elsewhere = Vec::from_iter(now.iter().filter(|one| one.worker != victim).cloned());
        let missing = checks::incomplete(&elsewhere, view, |app| app.nature == Nature::Stateless);
        wrong.extend(missing.iter().map(|what| format!("replaced: {what}")));
    }
    if let (Kind::IsolateMaster(_), Some(view)) = (&event.kind, &view)
        && n_usable_nodes(view) < cluster.workers.len()
    {
        wrong.push("ready: a node that reaches the other masters is not ready".into());
    }
    if matches!(event.kind, Kind::Blackout { workers_first: true }) && elapsed > STARTS_ALONE_WITHIN {
        let is_down = |app: &&str| !now.iter().any(|one| one.is_of(app));
        wrong.extend(
            ["site", zoo::PINNED].into_iter().filter(is_down).map(|app| format!("alone: {app} waits for a master")),
        );
    }
    wrong
}

/// Waits until the wanted applications are complete, every node is ready, and nothing is left of any other pod.
async fn recover(cluster: &Cluster, is_wanted: impl Fn(&App) -> bool) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY_MAX;
    loop {
        sleep(POLL).await;
        let Some(view) = newest_view(cluster) else { return Err("recovered: no master runs".into()) };
        let incomplete = checks::incomplete(&checks::running(cluster), &view, &is_wanted);
        let left = incomplete.into_iter().chain(unsettled(cluster, &view)).map(|what| format!("recovered: {what}"));
        match left
            .chain(orphans::check(&cluster.workers.worlds(), &view).iter().map(|what| format!("orphans: {what}")))
            .next()
        {
            None => return Ok(()),
            Some(what) if Instant::now() > deadline => return Err(what),
            Some(_) => {}
        }
    }
}

fn n_usable_nodes(view: &View) -> usize {
    let is_usable = |node: &&Arc<objects::Record>| {
        objects::kinds::node::Summary::of(node).ready == "True"
            && node.view::<objects::views::Node>().spec().taints().is_empty()
    };
    view.list(objects::registry::NODE, "", None).filter(is_usable).count()
}

fn unsettled(cluster: &Cluster, view: &View) -> Option<String> {
    if cluster.leader().is_none() || n_usable_nodes(view) < cluster.workers.len() {
        return Some("a node is not ready, or no master leads".into());
    }
    let mut pods = view.list(objects::registry::POD, "", None);
    pods.find(|pod| pod.header.deletion.is_some()).map(|pod| format!("{} is terminating", pod.key.name))
}

/// Returns what was wrong.
async fn suffer(cluster: &Arc<Cluster>, event: &Event) -> BTreeSet<String> {
    let (before, began, mut wrong) = (checks::running(cluster), Instant::now(), BTreeSet::new());
    let since = newest_view(cluster).map(|view| view.revision());
    cluster.trace.note(format_args!("{event:?}"));
    let watch = async {
        loop {
            sleep(POLL).await;
            wrong.extend(wrong_during(cluster, event, began.elapsed(), &before, since));
        }
    };
    tokio::select! {
        biased;
        () = event.happen(cluster) => {}
        () = watch => {}
    }
    let has_power = |one: &&Running| match event.kind {
        Kind::Blackout { .. } => false,
        Kind::Boot(worker) => one.worker != worker,
        Kind::Takeover => !before.iter().any(|database| database.is_of(zoo::DATABASE) && database.worker == one.worker),
        _ => true,
    };
    // However long the masters are away, and however many nodes are silent, that is no reason to evict.
    let may_evict = |one: &&Running| {
        event.length >= TOLERATED && event.lone_victim() == Some(one.worker) && !one.is_of(zoo::PINNED)
    };
    let spared = Vec::from_iter(before.iter().filter(has_power).filter(|one| !may_evict(one)).cloned());
    // The masters can act on an event for a few seconds after its end.
    let aftermath = Event { kind: Kind::StopMasters(Vec::new()), length: REPLACED_WITHIN };
    let ended = Instant::now();
    while ended.elapsed() < aftermath.length {
        sleep(POLL).await;
        wrong.extend(wrong_during(cluster, &aftermath, ended.elapsed(), &spared, since));
    }
    wrong.extend(recover(cluster, |app| app.nature != Nature::Mortal).await.err());
    wrong.extend(checks::disturbed(&spared, &checks::running(cluster)).iter().map(|what| format!("kept: {what}")));
    wrong
}

async fn run(cluster: &Arc<Cluster>, rng: &mut Rng) -> Vec<Event> {
    let set_up = async {
        cluster.found().await;
        events::start_workers(cluster);
        recover(cluster, |_| false).await?;
        zoo::create(cluster).await;
        recover(cluster, |_| true).await
    };
    if let Err(why) = timeout(SET_UP_MAX + 2 * RECOVERY_MAX, set_up).await.unwrap_or(Err("it takes too long".into())) {
        cluster.problem("set-up", why);
        return Vec::new();
    }
    let mut events = Vec::new();
    for _ in 0..pick(rng, &[1, 1, 2]) {
        sleep(Duration::from_millis(rng.below(5_000))).await;
        let event = Event::draw(cluster, rng);
        for wrong in suffer(cluster, &event).await {
            let (invariant, what) = wrong.split_once(": ").unwrap_or(("", &wrong));
            cluster.problem(invariant, format!("{what}, after {event:?}"));
        }
        events.push(event);
    }
    events
}

pub(crate) async fn play(options: Options) -> Report {
    let mut rng = Rng::new(options.seed);
    let (n_masters, n_workers) = pick(&mut rng, &[(1, 1), (1, 3), (1, 3), (3, 3)]);
    let (profile, feature_level) = (Profile::Lan, crate::mix::FEATURE_LEVEL);
    let drawn = Mix { has_places: false, disk_ms_min: 0, skew_ms_max: 0, ..Mix::draw(&mut rng) };
    let mix = Mix { n_masters, n_workers, profile, feature_level, checkpoints: Default::default(), ..drawn };
    let cluster = Cluster::new(mix, Rng::new(rng.next_u64()), options.twin, options.printed);
    cluster.calm_down();
    let events = run(&cluster, &mut rng).await;
    (0..n_masters).for_each(|master| _ = cluster.crash(master));
    (0..n_workers).for_each(|worker| _ = cluster.workers.crash(worker));
    if let Err(error) = runtime::tree::remove_if_present(&workers::folder()) {
        cluster.problem("directory", error.to_string());
    }
    let (story, wrong) =
        (format!("{n_masters} masters, {n_workers} workers: {events:?}"), cluster.problems.lock().clone());
    Report {
        seed: options.seed,
        trace: cluster.trace.hash(),
        story,
        passed: BTreeSet::new(),
        fired: BTreeSet::new(),
        wrong,
    }
}
