//! Carries a schedule out: waits for each fault's time, harms, waits, heals, and takes all of it down.

use super::pod_faults;
use super::target::{Harm, NotDone, Target};
use super::watchers::damaged_state;
use super::world::World;
use chaos::lines::FaultLine;
use chaos::schedule::resolve;
use chaos::{End, Fault, Planned, Start};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A group with a majority elects within this, or something is wrong.
const ELECTION_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
/// Who is taken away is seen to be gone within this: several times what a follower takes to know that it hears nobody.
const FELT_MAX: Duration = Duration::from_secs(5);
/// Three status requests in a row time out within this.
const SILENCE_MIN: Duration = Duration::from_secs(2);

pub(super) struct Faults {
    pub(super) world: Arc<World>,
    pub(super) target: Arc<Target>,
    /// True once the run is to end early.
    pub(super) stop: watch::Receiver<bool>,
}

impl Faults {
    /// Returns when every fault is over and healed, also when told to stop.
    pub(super) async fn carry_out(self: Arc<Self>, planned: Vec<Planned>) {
        let together = Arc::new(Semaphore::new(self.world.scenario.together));
        let mut under_way = JoinSet::new();
        let mut emptied = false;
        for fault in planned {
            // One that must wait for another's end waits longer than planned when that one does.
            let Ok(place) = together.clone().acquire_owned().await else { break };
            if !self.its_time_comes(&fault, emptied).await {
                break;
            }
            emptied = fault.fault.empties();
            let faults = self.clone();
            under_way.spawn(async move {
                faults.one(fault).await;
                drop(place);
            });
            while under_way.try_join_next().is_some() {}
        }
        while under_way.join_next().await.is_some() {}
    }

    /// Waits for a fault's start; false when the run is over before. Whoever was `emptied` by the one before joins anew, and
    /// until then the seat it had counts among those that are down.
    async fn its_time_comes(&self, fault: &Planned, emptied: bool) -> bool {
        let recorder = &self.world.recorder;
        let over = sleep_until(recorder.at(self.world.scenario.duration.0).into());
        let mut stop = self.stop.clone();
        let comes = async {
            if emptied {
                self.recovered().await;
            }
            match fault.start {
                Start::At(ms) => sleep_until(recorder.at(ms).into()).await,
                Start::Recovered => self.recovered().await,
            }
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => false,
            () = over => false,
            () = comes => true,
        }
    }

    /// Waits until the cluster is whole; what it is not in time is judged in the end.
    async fn recovered(&self) {
        let patience = Duration::from_millis(self.world.scenario.limits.converges.0);
        if let Err(missing) = self.world.until_whole(patience).await {
            tracing::warn!(missing, "cluster did not become healthy between faults");
        }
    }

    async fn one(&self, planned: Planned) {
        let world = &self.world;
        let mut line = FaultLine {
            planned: planned.clone(),
            members: Vec::new(),
            leader: None,
            majority: true,
            begun_us: 0,
            held_us: 0,
            ended_us: 0,
            healed_us: 0,
            ended: None,
            error: None,
        };
        let chosen = match planned.fault {
            Fault::KillPod => pod_faults::choose(world, &planned).await.map(Some),
            _ => self.choose(&planned).await,
        };
        match chosen {
            Ok(Some((leader, members))) => (line.leader, line.members) = (leader, members),
            // The run ends: it is not to come any more.
            Ok(None) => return,
            Err(why) => line.error = Some(why),
        }
        let mut healed = true;
        if line.error.is_none() && planned.fault.is_of_pods() {
            healed = self.of_pods(&mut line).await;
        } else if line.error.is_none() {
            if planned.fault.harms_storage() {
                world.storage_is_harmed(line.harmed());
            }
            line.majority = world.n_whole() > world.masters.len() / 2;
            let harm = match world.recorder.fault_stands(&line, self.target.remedies(planned.fault, line.harmed())) {
                Ok(()) => {
                    line.begun_us = world.recorder.now_us();
                    eprintln!("{}", story(&line));
                    self.harm(&line).await
                }
                Err(why) => Err(NotDone { why, undone: true }),
            };
            match harm {
                Ok(harm) => {
                    line.held_us = world.recorder.now_us();
                    let ((), felt) = tokio::join!(self.lasts(&line), self.felt(&line));
                    line.ended_us = world.recorder.now_us();
                    if planned.fault == Fault::BitFlip {
                        futures::future::join_all(line.members.iter().map(|name| damaged_state(world, name))).await;
                    }
                    if planned.fault.is_met_by_ending() {
                        line.ended = self.target.ended(&line.members);
                    }
                    let back = match self.heal(harm).await {
                        Ok(()) => self.back(&line).await,
                        failed => failed,
                    };
                    healed = back.is_ok();
                    line.error = back.err().or(felt.err());
                }
                // Some may have been harmed before it failed.
                Err(NotDone { why, undone }) => {
                    healed = undone && self.back(&line).await.is_ok();
                    line.error = Some(why);
                }
            }
            if line.error.is_some() && !planned.fault.harms() {
                // Who could not hand over leads on: it has not come to pass.
                line.begun_us = 0;
            }
            line.healed_us = world.recorder.now_us();
            if line.error.is_some() {
                world.went_wrong(line.harmed());
            }
            world.mark(line.harmed(), false);
        }
        if let Some(error) = &line.error {
            eprintln!("fault {} failed: {error}", planned.n);
        }
        world.recorder.fault(&line, healed);
    }

    /// Injects and reverts a fault through the API. Returns whether nothing is left of it.
    async fn of_pods(&self, line: &mut FaultLine) -> bool {
        let world = &self.world;
        line.majority = world.n_whole() > world.masters.len() / 2;
        line.begun_us = world.recorder.now_us();
        line.held_us = line.begun_us;
        eprintln!("{}", story(line));
        let (injected, reverted) = pod_faults::inject(world, line, self.lasts(line)).await;
        line.healed_us = world.recorder.now_us();
        line.ended_us = line.healed_us;
        world.mark(line.harmed(), false);
        let is_reverted = reverted.is_ok();
        line.error = reverted.and(injected).err().map(|error| format!("{error:#}"));
        is_reverted
    }

    /// The leader, and whom the fault hits: nobody who is harmed already. They are marked. `None` once the run is to
    /// end. Whoever is emptied joins anew with what the others hold: for that all of them must be whole.
    async fn choose(&self, fault: &Planned) -> Result<Option<(Option<String>, Vec<String>)>, String> {
        let world = &self.world;
        let empties = fault.fault.empties() || fault.fault == Fault::Clone;
        let patience = match empties {
            true => ELECTION_MAX.max(Duration::from_millis(world.scenario.limits.converges.0)),
            false => ELECTION_MAX,
        };
        let deadline = Instant::now() + patience;
        loop {
            let leader = world.leader().await;
            let missing = if empties { world.missing().await } else { None };
            let workers = pod_faults::eligible_workers(world, fault).await;
            let choosing = world.choosing.lock().await;
            if *self.stop.borrow() {
                return Ok(None);
            }
            self.start_ended().await?;
            let hit = |names: &[String]| self.target.hit(fault.fault, names);
            let is_whole = |name: &String| !hit(std::slice::from_ref(name)).iter().any(|one| world.is_harmed(one));
            let resolved = workers
                .and_then(|workers| resolve(fault, &world.names(), &workers, leader.as_deref(), is_whole))
                .map(|members| hit(&members));
            let why_not = match (resolved, missing) {
                (Ok(members), None) => {
                    if fault.fault.harms() {
                        world.mark(&members, true);
                    }
                    return Ok(Some((leader, members)));
                }
                (_, Some(missing)) => missing,
                (Err(why), None) => why,
            };
            drop(choosing);
            if Instant::now() > deadline {
                return Err(format!(
                    "target `{}` was not available within {} s: {why_not}",
                    fault.target,
                    patience.as_secs()
                ));
            }
            sleep(POLL).await;
        }
    }

    /// Starts whoever has ended though no fault harms him; that he has is for the verdict.
    pub(super) async fn start_ended(&self) -> Result<(), String> {
        let (target, world) = (self.target.clone(), self.world.clone());
        let start = move || {
            let may_end = |name: &str| world.may_end_of_storage(name);
            target.start_ended(&world.whole(), may_end, |name, why| world.ended_by_itself(name, why))
        };
        let started = tokio::task::spawn_blocking(start).await;
        started.map_err(|error| error.to_string())?.map_err(|error| format!("{error:#}"))
    }

    async fn harm(&self, line: &FaultLine) -> Result<Harm, NotDone> {
        if line.planned.fault == Fault::Transfer {
            let transferred = self.world.transfer(line.leader.as_deref().unwrap_or_default()).await;
            transferred.map_err(|why| NotDone { why, undone: true })?;
        }
        let (target, fault, members) = (self.target.clone(), line.planned.clone(), line.harmed().to_vec());
        let harmed = tokio::task::spawn_blocking(move || target.harm(&fault, &members)).await;
        harmed.unwrap_or_else(|error| Err(NotDone { why: error.to_string(), undone: false }))
    }

    async fn heal(&self, harm: Harm) -> Result<(), String> {
        let (target, world) = (self.target.clone(), self.world.clone());
        let end = move || target.end(harm, |name, why| world.ended_by_itself(name, why));
        let healed = tokio::task::spawn_blocking(end).await;
        healed.map_err(|error| error.to_string())?.map_err(|error| format!("cannot revert the fault: {error:#}"))
    }

    /// Waits until each master that an operator's command was to take away is seen to be gone: a command that does nothing
    /// succeeds as well. One that is cut off from its peers alone answers, and knows of no leader, or of another.
    async fn felt(&self, line: &FaultLine) -> Result<(), String> {
        let never = self.seen(line, FELT_MAX, |reply| shows_loss(reply, line.leader.as_deref())).await;
        never.map_err(|names| format!("the fault had no effect on {names} within {}", what_of_it(line, FELT_MAX)))
    }

    /// And until each answers again that another was to give back, or the next fault would take one more.
    async fn back(&self, line: &FaultLine) -> Result<(), String> {
        let patience = Duration::from_millis(self.world.scenario.limits.converges.0);
        let never = self.seen(line, patience, |reply| matches!(reply, Reply::Leader(_))).await;
        never.map_err(|names| {
            format!("the fault was not reverted: {names} did not respond within {}", what_of_it(line, patience))
        })
    }

    /// Waits until this has been so of each master that a fault takes away by an operator's command; the names of those
    /// of whom it has not. A development cluster's are ended and started by this process itself, which knows.
    async fn seen(&self, line: &FaultLine, patience: Duration, is_so: impl Fn(&Reply) -> bool) -> Result<(), String> {
        if !line.planned.fault.takes_away() || self.target.sees_for_itself() {
            return Ok(());
        }
        let world = &self.world;
        let mut left: BTreeSet<&String> = line.members.iter().filter(|name| !world.workers.contains(name)).collect();
        let look = async {
            let mut heard = vec![Instant::now(); world.masters.len()];
            while !left.is_empty() {
                for ((master, heard), status) in world.masters.iter().zip(&mut heard).zip(world.replies().await) {
                    let reply = match status {
                        Some(Ok(status)) => {
                            *heard = Instant::now();
                            Reply::Leader(status.leader)
                        }
                        Some(Err(status)) if is_refusal(&status) => Reply::Refused,
                        Some(Err(_)) | None => Reply::NoneFor(heard.elapsed()),
                    };
                    if is_so(&reply) {
                        left.remove(&master.name);
                    }
                }
                sleep(POLL).await;
            }
        };
        if timeout(patience, look).await.is_ok() {
            return Ok(());
        }
        Err(left.into_iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    }

    /// Waits until the harm has lasted as long as planned, or the run ends.
    async fn lasts(&self, line: &FaultLine) {
        let world = &self.world;
        let mut stop = self.stop.clone();
        let lasts = async {
            match line.planned.end {
                End::After(ms) => sleep(Duration::from_millis(ms)).await,
                End::Recovered => {
                    let serves = async {
                        world.written.since(line.held_us).await;
                        if world.scenario.workload.pods > 0 {
                            world.bound.since(line.held_us).await;
                        }
                    };
                    // A limit that is exceeded is for the verdict to tell.
                    drop(timeout(Duration::from_millis(world.scenario.limits.serves.0), serves).await);
                }
            }
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = lasts => {}
        }
    }
}

/// What came of a status request to a master.
enum Reply {
    /// The leader that it knows, or an empty name.
    Leader(String),
    Refused,
    /// No request has succeeded for so long.
    NoneFor(Duration),
}

fn is_refusal(status: &tonic::Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.any(|error| {
        error
            .downcast_ref::<std::io::Error>()
            .is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

/// Whether a reply proves that a master was taken away. A single slow reply does not.
fn shows_loss(reply: &Reply, earlier_leader: Option<&str>) -> bool {
    match reply {
        Reply::Leader(leader) => leader.is_empty() || earlier_leader.is_some_and(|earlier| earlier != leader),
        Reply::Refused => true,
        Reply::NoneFor(silence) => *silence >= SILENCE_MIN,
    }
}

fn what_of_it(line: &FaultLine, patience: Duration) -> String {
    let (seconds, fault) = (patience.as_secs(), line.planned.fault.name());
    format!("{seconds} s; check the commands for {fault:?} in the --commands file")
}

fn story(line: &FaultLine) -> String {
    let fault = line.planned.fault.name();
    let was = line.leader.as_ref().filter(|leader| line.members.contains(leader));
    let was = was.map(|leader| format!(" (leader: {leader})")).unwrap_or_default();
    let seconds = line.begun_us as f64 / 1e6;
    format!("{seconds:>8.1} s  fault {}: {fault} {}{was}", line.planned.n, line.members.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_reply_does_not_show_that_a_fault_had_an_effect() {
        let silent = |ms| Reply::NoneFor(Duration::from_millis(ms));
        for reply in [silent(700), silent(1_500), Reply::Leader("m1".into())] {
            assert!(!shows_loss(&reply, Some("m1")));
        }
        for reply in [silent(2_100), Reply::Refused, Reply::Leader(String::new()), Reply::Leader("m2".into())] {
            assert!(shows_loss(&reply, Some("m1")));
        }
    }

    #[tokio::test]
    async fn a_closed_port_is_told_from_other_errors() {
        let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let channel = tonic::transport::Endpoint::new(format!("http://{closed}")).unwrap().connect_lazy();
        let mut client = protos::cluster::cluster_client::ClusterClient::new(channel);
        assert!(is_refusal(&client.status(protos::cluster::StatusRequest {}).await.unwrap_err()));
        assert!(!is_refusal(&tonic::Status::unavailable("overloaded")));
    }
}
