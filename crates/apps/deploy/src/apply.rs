//! Performs the steps of a plan.

use crate::kind::Kind;
use crate::lock::Lock;
use crate::object::{self, LiveState, is_workload, kind, name, path, subject};
use crate::plan::{self, Awaited, Step, Write};
use crate::progress::{self, Progress};
use crate::project::Project;
use crate::traces::FirstStarts;
use crate::{hosts, warn};
use anyhow::{Context, Result, anyhow, bail};
use cli_support::problems::{self, List};
use cli_support::rest::{self, JSON};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use compose::release::{STEADY_SECONDS, VERSION};
use futures::future::try_join_all;
use http::{Method, StatusCode};
use inventory::Inventory;
use inventory::volume::Volume;
use objects::compose::Condition;
use objects::views::{Pod, Workload};
use objects::{Value, ValueExt, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// Nothing is printed about a wait that is shorter.
const QUIET: Duration = Duration::from_secs(STEADY_SECONDS + 3);
/// For the controllers to report a conflict, and for the proxies to receive a change.
pub(crate) const SETTLE: Duration = Duration::from_millis(500);
/// A stopping pod waits up to 2 s until every worker has withdrawn it.
const DETACHED_AFTER: Duration = Duration::from_millis(2_500);
/// An update conflicts with a status that is written at the same time, and fails during an election.
const WRITE_ATTEMPTS: u32 = 8;
/// How long a pod takes to go, beyond its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(10);
const LOG_LINES: u32 = 20;

pub(crate) struct Executor<'a> {
    pub(crate) project: &'a Project,
    pub(crate) lock: &'a Lock<'a>,
    pub(crate) timeout: Duration,
    /// Removes the values of variables from a text.
    pub(crate) hide: &'a dyn Fn(&str) -> String,
    pub(crate) first_starts: FirstStarts,
    /// Whether each object is printed.
    pub(crate) is_verbose: bool,
}

/// One object of a wait.
struct Watch<'a> {
    awaited: &'a Awaited,
    progress: Progress,
    since: Instant,
    is_reported: bool,
}

impl Watch<'_> {
    fn update(&mut self, cluster: &Inventory) {
        let progress = progress::of(&self.awaited.object, self.awaited.condition, cluster);
        if progress != self.progress {
            (self.progress, self.since) = (progress, Instant::now());
        }
    }

    fn has_lasted(&self) -> bool {
        self.since.elapsed() >= Duration::from_secs(STEADY_SECONDS)
    }

    fn is_done(&self) -> bool {
        match self.progress {
            Progress::Done(_) => true,
            Progress::Running(_) => !self.awaited.is_changed || self.has_lasted(),
            _ => false,
        }
    }

    /// `waited` is given once the time is over.
    fn failure(&self, waited: Option<Duration>) -> Option<String> {
        match &self.progress {
            Progress::Failed(why) => Some(why.clone()),
            Progress::Blocked(why) if self.has_lasted() => Some(why.clone()),
            Progress::Waiting(why) | Progress::Blocked(why) => {
                Some(format!("{why} (after {} s; see --timeout)", waited?.as_secs()))
            }
            Progress::Running(_) | Progress::Done(_) => None,
        }
    }

    fn report_success(&mut self) {
        if !self.is_done() || std::mem::replace(&mut self.is_reported, true) {
            return;
        }
        let object = &self.awaited.object;
        if let Progress::Done(Some(warning)) = &self.progress {
            warn(&format!("{}: {warning}", name(object)));
        }
        if self.awaited.is_changed && is_workload(object) {
            let state = match self.awaited.condition {
                _ if object::is_task(object) => "is scheduled",
                Condition::Complete => "has completed",
                _ => "is ready",
            };
            eprintln!("{} {state}", name(object));
        }
    }
}

pub(crate) async fn pause(started: Instant) {
    tokio::time::sleep((started.elapsed() / 30).clamp(POLL_MIN, POLL_MAX)).await;
}

fn time_to_stop(workload: &Value) -> Duration {
    let grace = object::template(workload).spec().termination_grace_period_seconds().unwrap_or(0);
    Duration::from_secs(grace.try_into().unwrap_or(0)).saturating_add(STOP_MARGIN)
}

fn has_pod(workload: &Value, live: LiveState) -> bool {
    let controller = object::controller_of_pods(workload);
    live.pods(name(workload)).any(|pod| {
        Pod::of(pod).metadata().owner_references().iter().any(|owner| Kind::named(owner.kind()) == controller)
    })
}

impl<'a> Executor<'a> {
    pub(crate) fn new(
        project: &'a Project,
        lock: &'a Lock<'a>,
        timeout: Duration,
        hide: &'a dyn Fn(&str) -> String,
    ) -> Executor<'a> {
        Executor { project, lock, timeout, hide, first_starts: FirstStarts::default(), is_verbose: false }
    }

    /// A kind that cannot be listed stays unknown.
    pub(crate) async fn read(&self, kinds: &[Kind]) -> Inventory {
        let mut cluster = Inventory::default();
        cluster.try_load(&self.project.cluster.rest, &crate::kind::names(kinds), &self.project.namespace).await;
        self.first_starts.note(&cluster, &self.project.namespace);
        cluster
    }

    /// Returns whether the object was created. `None` asks for another attempt.
    async fn try_write(&self, write: &Write, last_failure: &mut anyhow::Error) -> Result<Option<bool>> {
        let (rest, object) = (&self.project.cluster.rest, &write.object);
        let sent = async {
            self.lock.require().await?;
            let present = rest.get(&path(object)).await?;
            let (method, path) = match present {
                Some(_) => (Method::PUT, path(object)),
                None => (Method::POST, kind(object).resource().path(&self.project.namespace, "")),
            };
            anyhow::Ok((
                rest.send(method, &path, JSON, write.body(present.as_ref()).to_string().into()).await?,
                present.is_none(),
            ))
        };
        *last_failure = match sent.await {
            Ok((response, _)) if response.status() == StatusCode::CONFLICT => anyhow!(rest::message(&response)),
            Ok((response, is_created)) => return rest::document(&response).map(|_| Some(is_created)),
            Err(error) if error.is::<crate::lock::Lost>() => return Err(error),
            Err(error) => error,
        };
        Ok(None)
    }

    pub(crate) async fn write(&self, write: &Write) -> Result<()> {
        let (mut failure, subject) = (anyhow!("no attempt was made"), subject(&write.object));
        for attempt in 0..WRITE_ATTEMPTS {
            tokio::time::sleep(POLL_MIN * attempt * attempt).await;
            if let Some(is_created) =
                self.try_write(write, &mut failure).await.with_context(|| format!("cannot write {subject}"))?
            {
                if self.is_verbose && (is_created || !write.is_transitional) {
                    println!("{} {subject}", if is_created { "Created" } else { "Updated" });
                }
                return Ok(());
            }
        }
        Err(failure.context(format!("cannot write {subject}")))
    }

    async fn start_removal(&self, workload: &Value) -> Result<()> {
        self.lock.require().await?;
        let options =
            json!({"propagationPolicy": "Background", "preconditions": {"uid": Workload::of(workload).uid()}});
        let response =
            self.project.cluster.rest.send(Method::DELETE, &path(workload), JSON, options.to_string().into()).await?;
        if !matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
            rest::document(&response)?;
        }
        Ok(())
    }

    /// A pod on a lost node never goes. It has no data, so it must not hold up the workload that takes this name.
    async fn remove_stateless(&self, mut workloads: Vec<&Value>) -> Result<()> {
        for workload in &workloads {
            self.start_removal(workload).await.with_context(|| format!("cannot delete {}", subject(workload)))?;
        }
        let started = Instant::now();
        while !workloads.is_empty() {
            let cluster = self.read(&[Kind::Pod]).await;
            let is_known = cluster.knows("Pod", &self.project.namespace);
            workloads.retain(|workload| {
                started.elapsed() < time_to_stop(workload)
                    && (!is_known || has_pod(workload, self.project.live(&cluster)))
            });
            if !workloads.is_empty() {
                pause(started).await;
            }
        }
        Ok(())
    }

    async fn remove_with_pods(&self, object: &Value) -> Result<()> {
        let removed = inventory::target::remove(&self.project.cluster.rest, object).await;
        removed.with_context(|| format!("cannot delete {}", subject(object)))
    }

    async fn delete_together(&self, objects: &[&Value]) -> Result<()> {
        self.lock.require().await?;
        let (stateless, others): (Vec<&Value>, Vec<&Value>) =
            objects.iter().copied().partition(|object| is_workload(object) && !object::stops_first(object));
        let others = try_join_all(others.into_iter().map(|object| self.remove_with_pods(object)));
        tokio::try_join!(self.remove_stateless(stateless), others)?;
        for object in objects.iter().filter(|object| self.is_verbose || kind(object) == Kind::Claim) {
            println!("Deleted {}", subject(object));
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, object: &Value) -> Result<()> {
        self.delete_together(&[object]).await
    }

    async fn copy(&self, volume: &Volume, workload: &Value) -> Result<()> {
        volume_copy::fill_claim(&self.project.cluster.rest.access(), volume, workload, self.timeout).await
    }

    async fn last_lines(&self, pod: &Value) -> Option<String> {
        for is_previous in [false, true] {
            let path = format!("{}/log?tailLines={LOG_LINES}&limitBytes=65536&previous={is_previous}", path(pod));
            let response = self.project.cluster.rest.send(Method::GET, &path, JSON, Default::default()).await.ok()?;
            if response.status().is_success() && !response.body().is_empty() {
                let text = (self.hide)(&String::from_utf8_lossy(response.body()));
                let lines = String::from_iter(text.lines().map(|line| format!("\n  {}", printable(line))));
                return Some(format!("The last log lines of {}:{lines}", name(pod)));
            }
        }
        None
    }

    async fn explain(&self, object: &Value, why: &str, cluster: &Inventory) -> String {
        let mut lines = vec![format!("{} is not ready: {}", subject(object), printable(&(self.hide)(why)))];
        let problems = List::fetch_or_doubt(&self.project.cluster.rest.access(), &self.project.namespace).await;
        let name = object::problem_name(object);
        if let Some(root) = problems.about(&name).filter(|problem| problem.object != name) {
            let text = format!("The root cause: {}. {}", problems::sentence(root), root.remedy);
            lines.push(printable(&(self.hide)(&text)));
        }
        let present = self.project.live(cluster).counterpart(object).filter(|present| is_workload(present));
        if let Some(pod) = present.and_then(|present| progress::worst_pod(present, cluster)) {
            let probe = Pod::of(pod).spec().containers().first().unwrap_or_default().startup_probe();
            if let (true, Some(port)) =
                (object::is_running(pod) && !object::has_condition(pod, "Ready"), probe.tcp_socket().port().as_i64())
            {
                lines
                    .push(format!("It must listen on 0.0.0.0:{port}. If it uses another port, name that in `expose`."));
            }
            lines.extend(self.last_lines(pod).await);
        }
        lines.join("\n")
    }

    /// Returns when all work at the same time, or one has failed.
    pub(crate) async fn wait(&self, awaited: &[Awaited]) -> Result<()> {
        let started = Instant::now();
        let watch =
            |awaited| Watch { awaited, progress: Progress::Waiting(String::new()), since: started, is_reported: false };
        let (mut watches, mut printed) = (Vec::from_iter(awaited.iter().map(watch)), BTreeSet::new());
        let mut kinds = Vec::from_iter(awaited.iter().map(|one| kind(&one.object)));
        kinds.extend(if awaited.iter().any(|one| is_workload(&one.object)) {
            [Kind::Pod, Kind::Event]
        } else {
            [Kind::Secret, Kind::Event]
        });
        loop {
            let cluster = self.read(&kinds).await;
            // The time that a version must stay up does not count against the timeout.
            let is_over = started.elapsed() >= self.timeout + Duration::from_secs(STEADY_SECONDS + 1);
            let mut failures = Vec::new();
            for watch in &mut watches {
                watch.update(&cluster);
                watch.report_success();
                let object = &watch.awaited.object;
                if let Some(why) = watch.failure(is_over.then(|| started.elapsed())) {
                    failures.push(self.explain(object, &why, &cluster).await);
                } else if let Progress::Waiting(why) = &watch.progress
                    && started.elapsed() > QUIET
                    && printed.insert((name(object), why.clone()))
                {
                    eprintln!("Waiting for {}: {}", name(object), printable(&(self.hide)(why)));
                }
            }
            if !failures.is_empty() {
                bail!("{}", failures.join("\n\n"));
            }
            if watches.iter().all(Watch::is_done) {
                return Ok(());
            }
            pause(started).await;
        }
    }

    async fn check_hosts(&self, ingresses: &[Value]) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < 2 * SETTLE {
            pause(started).await;
            let cluster = self.read(&[Kind::Ingress, Kind::Event]).await;
            for present in ingresses.iter().filter_map(|ingress| self.project.live(&cluster).counterpart(ingress)) {
                if let Some(why) = hosts::event(present, "HostnameConflict", &cluster) {
                    self.delete(present).await?;
                    bail!("{} is not served: {}", name(present), printable(why));
                }
            }
        }
        Ok(())
    }

    /// A pod on a lost node does not go, so the wait has a limit and no failure.
    pub(crate) async fn drain(&self, workloads: &[Value], until_gone: bool) {
        let (started, limit) = (Instant::now(), if until_gone { self.timeout } else { DETACHED_AFTER });
        while started.elapsed() < limit {
            let cluster = self.read(&[Kind::Pod]).await;
            let has_old_pod = |workload: &Value| {
                let is_old =
                    |pod: &&Value| object::is_deleted(pod) || pod.annotation(VERSION) != object::version(workload);
                self.project.live(&cluster).pods(name(workload)).filter(is_old).any(object::is_running)
            };
            if cluster.knows("Pod", &self.project.namespace) && !workloads.iter().any(has_old_pod) {
                return;
            }
            pause(started).await;
        }
    }

    pub(crate) async fn run(&self, steps: &[Step]) -> Result<()> {
        for batch in plan::batches(steps) {
            match &batch[0] {
                Step::Write(write) => self.write(write).await?,
                Step::Delete(_) => {
                    self.delete_together(&Vec::from_iter(batch.iter().filter_map(Step::deleted))).await?
                }
                Step::Copy(volume, workload) => self.copy(volume, workload).await?,
                Step::Wait(awaited, None) => self.wait(awaited).await?,
                Step::Wait(awaited, Some(dependent)) => {
                    self.wait(awaited)
                        .await
                        .with_context(|| format!("{dependent} was not changed, because a dependency failed"))?;
                }
                Step::CheckHosts(ingresses) => self.check_hosts(ingresses).await?,
                Step::Pause => tokio::time::sleep(SETTLE).await,
                Step::Drain { workloads, until_gone } => self.drain(workloads, *until_gone).await,
                Step::Commit => {}
            }
        }
        Ok(())
    }
}
