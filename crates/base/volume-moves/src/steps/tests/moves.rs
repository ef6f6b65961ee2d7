//! Interrupts a move at every moment, on a model of two nodes and a pod. The steps and the masters' decisions are the real ones.
//!
//! In the model, `Verify` finds nothing, so the order of the steps alone must keep the data.

use crate::steps::{Flow, Guard, Host, Operation, Step, run};
use crate::{Duty, Facts, Move, Next, Phase, Request, next};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

const NODES: [&str; 2] = ["source", "target"];
const SOURCE: usize = 0;
const TARGET: usize = 1;
/// The steps that both workers perform together.
const SHARED: [Step; 4] = [Step::Connect, Step::CopyInUse, Step::CopyRest, Step::Verify];
/// How many ticks an outage lasts, and a pod that was deleted by force.
const OUTAGE: u32 = 25;
const TICKS_MAX: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Interruption {
    KillWorker(usize),
    /// It loses what is not synced, and is down for a while.
    Crash(usize),
    /// The running step fails, as on a full disk.
    Fail(usize),
    BreakLink,
    StopLeader,
    Cancel,
    DeletePodByForce,
}

const INTERRUPTIONS: [Interruption; 10] = [
    Interruption::KillWorker(SOURCE),
    Interruption::KillWorker(TARGET),
    Interruption::Crash(SOURCE),
    Interruption::Crash(TARGET),
    Interruption::Fail(SOURCE),
    Interruption::Fail(TARGET),
    Interruption::BreakLink,
    Interruption::StopLeader,
    Interruption::Cancel,
    Interruption::DeletePodByForce,
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Planted {
    SwitchBeforeSync,
    LastPassBeforeStop,
    PodsIgnoreTheHold,
    SourceTrustsTheMasters,
}

/// The number of the last write that a copy has. `None` if it is incomplete.
type Version = Option<u32>;

#[derive(Clone, Copy, Debug, Default)]
struct Node {
    cached: Version,
    synced: Version,
    /// The copy has the name that pods mount.
    is_mountable: bool,
    /// Until which tick a container writes.
    writes_until: u32,
    down_until: u32,
    must_fail: bool,
    /// How many of the shared steps the job has started and finished, on the current link.
    n_started: usize,
    n_finished: usize,
}

#[derive(Debug)]
struct World {
    planted: Option<Planted>,
    tick: u32,
    nodes: [Node; 2],
    n_links: u32,
    n_writes: u32,
    /// The state of the masters.
    moving: Option<Move>,
    volume_on: usize,
    pod: Option<(usize, bool)>,
    is_cancelled: bool,
    leader_down_until: u32,
    performed: Vec<(usize, Step)>,
    violations: Vec<&'static str>,
}

/// A duty, in one attempt.
type JobId = (Duty, u32);
type Running<'a> = (JobId, Pin<Box<dyn Future<Output = Result<(), String>> + 'a>>);

struct Worker<'a> {
    world: &'a Mutex<World>,
    node: usize,
    link: Option<u32>,
}

async fn next_tick() {
    let mut has_waited = false;
    std::future::poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending })
        .await
}

impl Worker<'_> {
    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    async fn until(&self, holds: impl Fn(&World) -> bool) -> Result<(), String> {
        loop {
            next_tick().await;
            let mut world = self.world();
            if std::mem::take(&mut world.nodes[self.node].must_fail) {
                return Err("no space".into());
            }
            if holds(&world) {
                return Ok(());
            }
            if self.link.is_some_and(|link| link != world.n_links) {
                return Err("the link is closed".into());
            }
        }
    }

    async fn together(&mut self, step: Step, position: usize) -> Result<(), String> {
        if step == Step::Connect {
            let n_links = self.world().n_links;
            self.link = Some(n_links);
        }
        if self.link != Some(self.world().n_links) {
            return Err("the link is closed".into());
        }
        let (node, link) = (self.node, self.link);
        self.world().nodes[node].n_started = position + 1;
        self.until(|world| link == Some(world.n_links) && world.nodes[1 - node].n_started > position).await?;
        if node == SOURCE {
            return self.until(|world| link == Some(world.n_links) && world.nodes[TARGET].n_finished > position).await;
        }
        if matches!(step, Step::CopyInUse | Step::CopyRest) {
            let before = {
                let nodes = &mut self.world().nodes;
                (nodes[TARGET].cached, nodes[TARGET].synced) = (None, None);
                nodes[SOURCE].cached
            };
            self.until(|world| link == Some(world.n_links)).await?;
            let nodes = &mut self.world().nodes;
            nodes[TARGET].cached = if before == nodes[SOURCE].cached { before } else { None };
        }
        self.world().nodes[TARGET].n_finished = position + 1;
        Ok(())
    }

    async fn await_stop(&self) -> Result<(), String> {
        self.until(|world| world.tick >= world.leader_down_until).await?;
        self.world().moving.as_mut().unwrap().is_copied = true;
        let is_stopping = |world: &World| world.moving.as_ref().is_some_and(|moving| moving.phase == Phase::Stopping);
        self.until(|world| is_stopping(world) && world.pod.is_none()).await?;
        self.until(|world| world.planted == Some(Planted::SourceTrustsTheMasters) || !world.is_writing(SOURCE)).await
    }
}

impl Host for Worker<'_> {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        let node = self.node;
        self.world().performed.push((node, step));
        self.until(|_| true).await?;
        match step {
            Step::AwaitStop => self.await_stop().await?,
            Step::Sync => {
                let target = &mut self.world().nodes[TARGET];
                target.synced = target.cached;
            }
            Step::Rename => self.world().nodes[node].is_mountable = node == TARGET,
            _ => {
                if let Some(position) = SHARED.iter().position(|shared| *shared == step) {
                    self.together(step, position).await?;
                }
            }
        }
        self.until(|_| true).await.map(|()| Flow::Continue)
    }

    async fn record(&mut self, _: &[Guard]) -> Result<(), String> {
        self.until(|_| true).await
    }
}

fn steps(duty: Duty, planted: Option<Planted>) -> Vec<Step> {
    let operation = match duty {
        Duty::Send => Operation::Send,
        Duty::Receive => Operation::Receive,
        Duty::Adopt | Duty::SetAside => Operation::Rename,
    };
    let mut steps = operation.steps().to_vec();
    match (planted, steps.iter().position(|step| *step == Step::AwaitStop)) {
        (Some(Planted::SwitchBeforeSync), _) => steps.retain(|step| *step != Step::Sync),
        (Some(Planted::LastPassBeforeStop), Some(position)) => steps.swap(position, position + 1),
        _ => {}
    }
    steps
}

impl World {
    fn new(planted: Option<Planted>) -> World {
        let source = Node { cached: Some(0), synced: Some(0), is_mountable: true, ..Node::default() };
        World {
            planted,
            tick: 0,
            nodes: [source, Node::default()],
            n_links: 0,
            n_writes: 0,
            moving: Some(Move::new("id", ("claim", &Request::To(NODES[TARGET].into())), NODES.into(), 0)),
            volume_on: SOURCE,
            pod: None,
            is_cancelled: false,
            leader_down_until: 0,
            performed: Vec::new(),
            violations: Vec::new(),
        }
    }

    fn is_up(&self, node: usize) -> bool {
        self.tick >= self.nodes[node].down_until
    }

    fn is_writing(&self, node: usize) -> bool {
        self.tick < self.nodes[node].writes_until
    }

    fn job(&self, node: usize) -> Option<JobId> {
        if !self.is_up(node) {
            return None;
        }
        let moving = self.moving.as_ref()?;
        Some((moving.duty_of(NODES[node])?, moving.attempt))
    }

    fn close_link(&mut self) {
        self.n_links += 1;
        self.nodes.iter_mut().for_each(|node| (node.n_started, node.n_finished) = (0, 0));
    }

    /// Returns the node whose worker ends.
    fn interrupt(&mut self, interruption: Interruption) -> Option<usize> {
        match interruption {
            Interruption::KillWorker(node) => return Some(node),
            Interruption::Crash(node) => {
                let own = &mut self.nodes[node];
                (own.cached, own.writes_until, own.down_until) = (own.synced, 0, self.tick + OUTAGE);
                return Some(node);
            }
            Interruption::Fail(node) => self.nodes[node].must_fail = true,
            Interruption::BreakLink => self.close_link(),
            Interruption::StopLeader => self.leader_down_until = self.tick + OUTAGE,
            Interruption::Cancel => self.is_cancelled = true,
            Interruption::DeletePodByForce => {
                if let Some((node, _)) = self.pod.take().filter(|(node, _)| self.is_writing(*node)) {
                    self.nodes[node].writes_until = self.tick + OUTAGE;
                }
            }
        }
        None
    }

    fn lead(&mut self) {
        let unready = [SOURCE, TARGET].into_iter().find(|node| !self.is_up(*node)).map(|node| NODES[node].to_string());
        if self.tick < self.leader_down_until {
            return;
        }
        let Some(moving) = self.moving.as_mut() else { return };
        let now_ms = i64::from(self.tick) * 200;
        let has_pods = self.pod == Some((SOURCE, false));
        match next(
            std::slice::from_ref(moving),
            &Facts { now_ms, is_cancelled: self.is_cancelled, unready, has_pods, ..Facts::default() },
        ) {
            Next::Wait(_) => {}
            Next::Evict => self.pod = Some((SOURCE, true)),
            Next::Pause { why, is_failure } => moving.pause(&why, is_failure, now_ms),
            Next::Enter(phase) => {
                moving.enter(phase, now_ms);
                self.volume_on = if matches!(phase, Phase::Switched | Phase::Kept) { TARGET } else { SOURCE };
            }
            Next::Cancel | Next::Fail(_) => {
                (self.moving, self.nodes[TARGET].cached, self.nodes[TARGET].synced) = (None, None, None)
            }
        }
    }

    /// A controller replaces the pod at once. An evicted pod writes twice more.
    fn run_pod(&mut self) {
        let is_held =
            self.moving.as_ref().is_some_and(|moving| matches!(moving.phase, Phase::Stopping | Phase::Switched));
        let is_sent = self.moving.as_ref().is_some_and(|moving| moving.is_sent || moving.is_received);
        match self.pod {
            None if !is_held || (self.planted == Some(Planted::PodsIgnoreTheHold) && is_sent) => {
                self.pod = Some((self.volume_on, false))
            }
            Some((node, true)) if self.is_up(node) && !self.is_writing(node) => self.pod = None,
            _ => {}
        }
        if let Some((node, false)) = self.pod.filter(|(node, _)| self.is_up(*node) && self.nodes[*node].is_mountable) {
            self.nodes[node].writes_until = self.nodes[node].writes_until.max(self.tick + 3);
        }
        for node in [SOURCE, TARGET] {
            if self.is_writing(node) {
                let version =
                    self.nodes[node].cached.filter(|version| *version == self.n_writes).map(|version| version + 1);
                (self.nodes[node].cached, self.nodes[node].synced) = (version, version);
                self.n_writes += 1;
            }
        }
    }

    fn check(&mut self) {
        if self.is_writing(SOURCE) && self.is_writing(TARGET) {
            self.violations.push("there are two writers");
        }
        if self.nodes[self.volume_on].synced != Some(self.n_writes) {
            self.violations.push("the volume's node has no complete copy on its disk");
        }
    }

    fn has_settled(&self) -> bool {
        self.is_writing(self.volume_on) && self.moving.as_ref().is_none_or(|moving| moving.is_set_aside)
    }
}

/// Advances the job of one worker by a tick.
fn work<'a>(world: &'a Mutex<World>, node: usize, running: &mut Option<Running<'a>>, is_killed: bool) {
    let (listed, planted) = {
        let world = world.lock().unwrap();
        (world.job(node), world.planted)
    };
    if running.take_if(|(job, _)| is_killed || Some(*job) != listed).is_some() {
        world.lock().unwrap().close_link();
    }
    let Some(job) = listed else { return };
    let start = async move {
        run(&mut Worker { world, node, link: None }, &steps(job.0, planted))
            .await
            .map(drop)
            .map_err(|failure| failure.why)
    };
    let (_, future) = running.get_or_insert_with(|| (job, Box::pin(start)));
    if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        let mut world = world.lock().unwrap();
        if result.is_err() {
            world.close_link();
        }
        world.moving.as_mut().unwrap().record_result(job.0, result);
        *running = None;
    }
}

fn settle(points: &[(u32, Interruption)], planted: Option<Planted>) -> World {
    let shared = Mutex::new(World::new(planted));
    let mut running = [None, None];
    // A worker gives up when the other one does not connect.
    let mut waiting_since = 0;
    for tick in 0..TICKS_MAX {
        let killed = {
            let mut world = shared.lock().unwrap();
            world.tick = tick;
            world.lead();
            world.run_pod();
            world.check();
            if world.has_settled() || !world.violations.is_empty() {
                break;
            }
            let n_started = world.nodes.map(|node| node.n_started);
            if !n_started.contains(&1) || n_started == [1, 1] {
                waiting_since = tick;
            } else if tick - waiting_since > 2 * OUTAGE {
                world.close_link();
            }
            let due = points.iter().filter(|(at, _)| *at == tick);
            Vec::from_iter(due.filter_map(|(_, interruption)| world.interrupt(*interruption)))
        };
        for (node, running) in running.iter_mut().enumerate() {
            work(&shared, node, running, killed.contains(&node));
        }
    }
    drop(running);
    shared.into_inner().unwrap()
}

fn points(n_ticks: u32) -> impl Iterator<Item = (u32, Interruption)> {
    (0..n_ticks).flat_map(|tick| INTERRUPTIONS.map(|interruption| (tick, interruption)))
}

fn assert_safe(points: &[(u32, Interruption)]) -> World {
    let world = settle(points, None);
    assert!(world.violations.is_empty() && world.has_settled(), "{points:?}: {world:#?}");
    assert!(world.volume_on == TARGET || world.is_cancelled, "the move was given up after {points:?}: {world:#?}");
    world
}

#[test]
fn no_interruption_of_a_move_loses_data_or_makes_a_second_writer() {
    let undisturbed = assert_safe(&[]);
    for (node, duty) in [(SOURCE, Duty::Send), (TARGET, Duty::Receive), (TARGET, Duty::Adopt), (SOURCE, Duty::SetAside)]
    {
        assert!(steps(duty, None).iter().all(|step| undisturbed.performed.contains(&(node, *step))), "{duty:?}");
    }
    for first in points(undisturbed.tick) {
        let n_ticks = assert_safe(&[first]).tick;
        // Each first one meets a different sample of second ones.
        for second in points(n_ticks).filter(|(tick, _)| *tick > first.0).skip(first.0 as usize % 13).step_by(13) {
            assert_safe(&[first, second]);
        }
    }
}

#[test]
fn planted_faults_of_a_move_are_found() {
    let n_ticks = settle(&[], None).tick;
    for planted in [
        Planted::SwitchBeforeSync,
        Planted::LastPassBeforeStop,
        Planted::PodsIgnoreTheHold,
        Planted::SourceTrustsTheMasters,
    ] {
        assert!(points(n_ticks).any(|point| !settle(&[point], Some(planted)).violations.is_empty()), "{planted:?}");
    }
}
