//! Empties a cordoned node in the order of its forecast, and waits until the applications serve again.
//!
//! Each workload loses one pod at a time, also without a disruption budget. The next step starts once a replacement has its
//! node, so the scheduler decides as it did in the forecast.

use crate::application::{Application, Members, Workload, controller};
use crate::forecast::{Fate, Forecast, PodFate};
use anyhow::{Result, bail};
use cli_support::text::printable;
use objects::maintenance::REPLACE_FIRST;
use objects::views::{Deployment, Object, Pod};
use objects::{Timestamp, Value};
use std::collections::BTreeSet;
use volume_commands::api::Name;

/// A replacement that is not ready by then no longer delays the next eviction.
const START_MAX_MS: i64 = 120_000;
/// For a Job to finish, and for replacements to become ready.
pub(crate) const WAIT_MAX_MS: i64 = 600_000;
/// A ReplicaSet keeps a replaced pod while another of its pods is not ready. After this, the pod is evicted.
const SURPLUS_MAX_MS: i64 = 30_000;
/// A longer wait for a pod is reported.
const SILENCE_MAX_MS: i64 = 15_000;

/// What a drain does to the cluster.
pub(crate) trait Cluster {
    fn now(&self) -> Timestamp;
    /// Waits before the next look.
    fn pause(&self);
    fn report(&self, line: &str);
    fn pods_in(&self, namespace: &str) -> Result<Vec<Value>>;
    /// Null if the workload does not exist.
    fn workload(&self, namespace: &str, workload: &Workload) -> Result<Value>;
    /// Returns the reason if a disruption budget or a webhook asks to try again.
    fn evict(&self, pod: &Value) -> Result<Option<String>>;
    fn replace_first(&self, pod: &Value) -> Result<()>;
    /// Returns when no Job keeps the claim's volume from moving, or after 10 min.
    fn await_movable(&self, claim: &Name, to: &str) -> Result<()>;
    /// Returns after the claim's volume has left the node.
    fn move_volume(&self, claim: &Name, to: &str) -> Result<()>;
}

pub(crate) struct Drain<'a> {
    pub(crate) cluster: &'a dyn Cluster,
    pub(crate) node: &'a str,
    /// The pods of Jobs that do not finish in time are evicted.
    pub(crate) interrupts_jobs: bool,
}

/// A DaemonSet's pods stop with the worker.
pub(crate) fn must_leave(pod: &Value) -> bool {
    !Pod::of(pod).status().phase().is_finished()
        && Pod::of(pod).metadata().deletion_grace_period_seconds() != Some(0)
        && controller(pod).is_none_or(|(kind, ..)| kind != "DaemonSet")
}

pub(crate) fn is_terminating(pod: &Value) -> bool {
    Object::of(pod).metadata().deletion_timestamp().is_some()
}

pub(crate) fn is_ready(pod: &Value) -> bool {
    Pod::of(pod).status().conditions().is_true("Ready")
}

pub(crate) fn is_marked(pod: &Value) -> bool {
    Object::of(pod).label(REPLACE_FIRST) == Some(uid(pod))
}

/// Whether a pod has a node, and has had no time to become ready.
fn is_starting(pod: &Value, now: Timestamp) -> bool {
    let is_young = Object::of(pod).metadata().creation_timestamp().is_some_and(|at| now.since_ms(at) < START_MAX_MS);
    is_young && must_leave(pod) && !is_terminating(pod) && !is_ready(pod) && !node_of(pod).is_empty()
}

fn not_ready(pod: &Value) -> String {
    format!("pod {} is not ready", Name::of(pod))
}

fn uid(pod: &Value) -> &str {
    Object::of(pod).uid()
}

fn node_of(pod: &Value) -> &str {
    Pod::of(pod).spec().node_name()
}

impl Drain<'_> {
    /// The applications of the node's pods, as they are now.
    pub(crate) fn applications(&self, pods: &[Value]) -> Result<Vec<Application>> {
        let mut applications: Vec<Application> = Vec::new();
        for pod in pods.iter().filter(|pod| !Pod::of(pod).status().phase().is_finished()) {
            let namespace = Object::of(pod).namespace();
            // A move can give the pod another ReplicaSet.
            let claims = Vec::from_iter(inventory::pods::claims(Pod::of(pod).spec()).map(String::from));
            let members = if claims.is_empty() { Members::of_controller(pod) } else { Members::OfClaims(claims) };
            if !applications.iter().any(|known| known.namespace == namespace && known.members == members) {
                let mut application = self.application(namespace, members)?;
                // The counts leave out the pods of a DaemonSet.
                application.n_unready = application.n_unready.max(usize::from(!is_ready(pod)));
                applications.push(application);
            }
        }
        Ok(applications)
    }

    /// For the replacements that an earlier run has started. A workload can have been deleted or rolled out since then.
    pub(crate) fn confirm(&self, application: &Application) -> Result<()> {
        let mut missing = None;
        self.wait(WAIT_MAX_MS, || {
            let mut pods = self.pods(&application.namespace, &application.members)?;
            pods.retain(|pod| !is_terminating(pod));
            let is_down = application.n_ready > 0 && !pods.iter().any(is_ready);
            // A replica that has no other node waits for this one.
            pods.retain(|pod| !is_ready(pod) && (is_down || !node_of(pod).is_empty()));
            let is_worse = is_down || pods.len() > application.n_unready;
            missing = if is_worse { pods.first().map(Name::of) } else { None };
            Ok(missing.is_none())
        })?;
        let Some(pod) = missing else { return Ok(()) };
        bail!("pod {pod} is not ready after 10 min; repair it and run this command again, or pass --force")
    }

    /// Returns whether the condition came to hold.
    fn wait(&self, timeout_ms: i64, mut holds: impl FnMut() -> Result<bool>) -> Result<bool> {
        let started = self.cluster.now();
        while !holds()? {
            if self.cluster.now().since_ms(started) > timeout_ms {
                return Ok(false);
            }
            self.cluster.pause();
        }
        Ok(true)
    }

    fn pods(&self, namespace: &str, members: &Members) -> Result<Vec<Value>> {
        let mut pods = self.cluster.pods_in(namespace)?;
        pods.retain(|pod| must_leave(pod) && members.has(pod));
        Ok(pods)
    }

    fn find(&self, planned: &PodFate) -> Result<Option<Value>> {
        let pods = self.cluster.pods_in(&planned.name.namespace)?;
        Ok(pods.into_iter().find(|pod| uid(pod) == planned.uid && must_leave(pod)))
    }

    fn application(&self, namespace: &str, members: Members) -> Result<Application> {
        let mut pods = self.pods(namespace, &members)?;
        pods.retain(|pod| !is_terminating(pod));
        let n_ready = pods.iter().filter(|pod| is_ready(pod)).count();
        let workloads = pods.iter().map(Workload::of).collect::<Option<_>>().unwrap_or_default();
        Ok(Application { namespace: namespace.into(), members, workloads, n_ready, n_unready: pods.len() - n_ready })
    }

    /// Whether its workloads have created all the pods that they want now. They can be scaled or deleted during a drain.
    fn is_complete(&self, application: &Application) -> Result<bool> {
        let mut pods = self.cluster.pods_in(&application.namespace)?;
        pods.retain(|pod| must_leave(pod) && !is_terminating(pod) && !is_marked(pod));
        for workload in &application.workloads {
            let object = self.cluster.workload(&application.namespace, workload)?;
            let n_wanted = Deployment::of(&object).spec().replicas().unwrap_or(0);
            let n_pods = pods.iter().filter(|pod| Workload::of(pod).as_ref() == Some(workload)).count();
            if !is_terminating(&object) && (n_pods as i64) < n_wanted {
                return Ok(false);
            }
        }
        Ok(!application.workloads.is_empty())
    }

    /// Waits until there is no obstacle, and reports one that lasts. Returns the one that remains after 10 min.
    fn wait_for(&self, mut obstacle: impl FnMut() -> Result<Option<String>>) -> Result<Option<String>> {
        let mut last = None;
        let mut reported = None;
        let started = self.cluster.now();
        self.wait(WAIT_MAX_MS, || {
            last = obstacle()?;
            if let Some(why) = &last
                && last != reported
                && self.cluster.now().since_ms(started) > SILENCE_MAX_MS
            {
                self.cluster.report(&format!("Waiting: {why}."));
                reported = last.clone();
            }
            Ok(last.is_none())
        })?;
        Ok(last)
    }

    /// Waits for a budget without a limit, because only the user can decide to break it.
    fn evict(&self, pod: &Value) -> Result<()> {
        let name = Name::of(pod);
        let mut has_reported = false;
        while let Some(why) = self.cluster.evict(pod)? {
            if !std::mem::replace(&mut has_reported, true) {
                self.cluster.report(&format!("Waiting to evict pod {name}: {}", printable(&why)));
            }
            self.cluster.pause();
        }
        self.cluster.report(&format!("Evicted pod {name}."));
        Ok(())
    }

    /// Why an earlier pod of the application has not been replaced yet.
    fn replacing(&self, application: &Application, next: &str) -> Result<Option<String>> {
        let pods = self.pods(&application.namespace, &application.members)?;
        let now = self.cluster.now();
        let newest = pods.iter().max_by_key(|pod| Object::of(pod).metadata().creation_timestamp());
        let has_served = |pod: &Value| {
            let since = Pod::of(pod).status().conditions().find("Ready").last_transition_time();
            is_ready(pod) && !is_marked(pod) && since.is_some_and(|since| now.since_ms(since) > SURPLUS_MAX_MS)
        };
        let others = || pods.iter().filter(|pod| uid(pod) != next);
        for pod in others().filter(|pod| is_marked(pod) && !is_terminating(pod)) {
            if newest.is_some_and(has_served) && self.is_complete(application)? {
                self.cluster.evict(pod)?;
            }
        }
        let starting = others().find(|pod| node_of(pod) != self.node && is_starting(pod, now));
        let leaving = others().find(|pod| node_of(pod) == self.node && (is_terminating(pod) || is_marked(pod)));
        Ok(starting.map(not_ready).or(leaving.map(|pod| format!("pod {} has not stopped", Name::of(pod)))))
    }

    /// Why the application serves worse than before.
    fn shortfall(&self, application: &Application) -> Result<Option<String>> {
        let replacing = self.replacing(application, "")?;
        // First, so that a pod that is created in between is seen as unready.
        let is_complete = self.is_complete(application)?;
        let mut pods = self.pods(&application.namespace, &application.members)?;
        pods.retain(|pod| !is_terminating(pod) && !is_marked(pod));
        let unready = Vec::from_iter(pods.iter().filter(|pod| !is_ready(pod)));
        let is_down = application.n_ready > 0 && pods.len() == unready.len();
        if let Some(pod) = unready.last()
            && (is_down || unready.len() > application.n_unready)
        {
            return Ok(Some(not_ready(pod)));
        }
        if is_down && !is_complete {
            return Ok(Some(format!("a pod in namespace {} has no replacement", application.namespace)));
        }
        Ok(replacing)
    }

    fn until_serving(&self, application: &Application) -> Result<()> {
        let Some(why) = self.wait_for(|| self.shortfall(application))? else { return Ok(()) };
        bail!(
            "{why} after 10 min; see `kubectl get events -n {}`, and run this command again or `balsa node resume {}`",
            application.namespace,
            self.node
        )
    }

    fn replace(&self, planned: &PodFate, applications: &mut Vec<Application>) -> Result<()> {
        let Some(pod) = self.find(planned)? else { return Ok(()) };
        let namespace = &planned.name.namespace;
        let members = Members::of_controller(&pod);
        let known = applications.iter().position(|known| known.namespace == *namespace && known.members == members);
        let mut application = match known {
            Some(position) => applications.remove(position),
            None => self.application(namespace, members)?,
        };
        if self.wait_for(|| self.replacing(&application, &planned.uid))?.is_some() {
            self.until_serving(&application)?;
        }
        let earlier = self.pods(namespace, &application.members)?;
        let earlier = BTreeSet::from_iter(earlier.iter().map(uid));
        match planned.fate {
            Fate::ReplacedFirst { .. } if is_marked(&pod) => {}
            Fate::ReplacedFirst { .. } => {
                self.cluster.replace_first(&pod)?;
                self.cluster.report(&format!("Replacing pod {}.", planned.name));
            }
            _ => self.evict(&pod)?,
        }
        if planned.fate == (Fate::Evicted { to: None }) {
            application.n_ready = application.n_ready.saturating_sub(usize::from(is_ready(&pod)));
            application.n_unready += usize::from(is_ready(&pod));
        } else if !is_marked(&pod) {
            let is_placed = || {
                let is_complete = self.is_complete(&application)?;
                let mut new = self.pods(namespace, &application.members)?;
                new.retain(|pod| !earlier.contains(uid(pod)));
                Ok(new.iter().any(|pod| !node_of(pod).is_empty()) || (new.is_empty() && is_complete))
            };
            if !self.wait(WAIT_MAX_MS, is_placed)? {
                bail!(
                    "pod {} has no replacement on a node after 10 min; see `kubectl get events -n {namespace}`",
                    planned.name
                );
            }
        }
        applications.push(application);
        Ok(())
    }

    fn await_job(&self, planned: &PodFate) -> Result<()> {
        self.cluster.report(&format!("Waiting for pod {} to finish.", planned.name));
        self.wait(WAIT_MAX_MS, || Ok(self.find(planned)?.is_none()))?;
        let Some(pod) = self.find(planned)? else { return Ok(()) };
        if !self.interrupts_jobs {
            bail!(
                "pod {} has not finished after 10 min; run this command again, or pass --force to evict it",
                planned.name
            );
        }
        self.evict(&pod)?;
        self.wait(WAIT_MAX_MS, || Ok(self.find(planned)?.is_none())).map(drop)
    }

    pub(crate) fn run(&self, forecast: &Forecast) -> Result<()> {
        for planned in forecast.pods.iter().filter(|planned| planned.fate == Fate::Awaited) {
            self.await_job(planned)?;
        }
        for planned in &forecast.moves {
            let (Some(claim), Some(to)) = (planned.claims.first(), &planned.to) else { continue };
            let members = Members::OfClaims(planned.claims.iter().map(|claim| claim.name.clone()).collect());
            self.cluster.await_movable(claim, to)?;
            let application = self.application(&claim.namespace, members)?;
            for claim in &planned.claims {
                self.cluster.move_volume(claim, to)?;
            }
            self.until_serving(&application)?;
        }
        let mut applications = Vec::new();
        for planned in &forecast.pods {
            if matches!(planned.fate, Fate::ReplacedFirst { .. } | Fate::Evicted { .. }) {
                self.replace(planned, &mut applications)?;
            }
        }
        applications.iter().try_for_each(|application| self.until_serving(application))
    }
}
