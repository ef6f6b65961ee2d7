//! Empties a cordoned node in the order of its forecast, and waits until the applications serve again.
//!
//! Each workload loses one pod at a time, also without a disruption budget. The next step starts once a replacement has its
//! node, so the scheduler decides as it did in the forecast.

use crate::forecast::{Fate, Forecast, PodFate};
use anyhow::{Result, bail};
use cli_support::text::printable;
use objects::maintenance::REPLACE_FIRST;
use objects::views::{Object, Pod};
use objects::{Timestamp, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use volume_commands::api::Name;

/// A replacement that is not ready by then no longer delays the next eviction.
const START_MAX_MS: i64 = 120_000;
/// For a Job to finish, and for replacements to become ready.
pub(crate) const WAIT_MAX_MS: i64 = 600_000;
/// A ReplicaSet keeps a replaced pod while another of its pods is not ready. After this, the pod is evicted.
const SURPLUS_MAX_MS: i64 = 30_000;

/// What a drain does to the cluster.
pub(crate) trait Cluster {
    fn now(&self) -> Timestamp;
    /// Waits before the next look.
    fn pause(&self);
    fn report(&self, line: &str);
    fn pods_in(&self, namespace: &str) -> Result<Vec<Value>>;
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

/// The pods of one application.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Members {
    OfController(String),
    OfClaims(Vec<String>),
}

/// An application as it was before its first pod left.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Application {
    namespace: String,
    members: Members,
    n_ready: usize,
    /// Including those that have no other node.
    n_unready: usize,
}

/// The kind and the UID.
fn controller(pod: &Value) -> Option<(&str, &str)> {
    let mut owners = Object::of(pod).metadata().owner_references().iter();
    owners.find(|owner| owner.controller() == Some(true)).map(|owner| (owner.kind(), owner.uid()))
}

/// A DaemonSet's pods stop with the worker.
pub(crate) fn must_leave(pod: &Value) -> bool {
    !Pod::of(pod).status().phase().is_finished()
        && Pod::of(pod).metadata().deletion_grace_period_seconds() != Some(0)
        && controller(pod).is_none_or(|(kind, _)| kind != "DaemonSet")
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

fn uid(pod: &Value) -> &str {
    Object::of(pod).uid()
}

fn node_of(pod: &Value) -> &str {
    Pod::of(pod).spec().node_name()
}

impl Members {
    fn of_controller(pod: &Value) -> Members {
        Members::OfController(controller(pod).map_or(uid(pod), |(_, uid)| uid).into())
    }

    fn has(&self, pod: &Value) -> bool {
        match self {
            Members::OfController(own) => controller(pod).map_or(uid(pod), |(_, uid)| uid) == own,
            Members::OfClaims(own) => {
                inventory::pods::claims(Pod::of(pod).spec()).any(|claim| own.iter().any(|name| name == claim))
            }
        }
    }
}

impl Application {
    /// Whether one of its pods may be unready, as before the drain.
    pub(crate) fn excuses(&self, pod: &Value) -> bool {
        self.n_unready > 0 && Object::of(pod).namespace() == self.namespace && self.members.has(pod)
    }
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
        Ok(Application { namespace: namespace.into(), members, n_ready, n_unready: pods.len() - n_ready })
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

    /// Whether an earlier pod of the application is still being replaced.
    fn is_replacing(&self, application: &Application, next: &str) -> Result<bool> {
        let pods = self.pods(&application.namespace, &application.members)?;
        let now = self.cluster.now();
        let newest = pods.iter().max_by_key(|pod| Object::of(pod).metadata().creation_timestamp());
        let has_served = |pod: &Value| {
            let since = Pod::of(pod).status().conditions().find("Ready").last_transition_time();
            is_ready(pod) && !is_marked(pod) && since.is_some_and(|since| now.since_ms(since) > SURPLUS_MAX_MS)
        };
        let has_all = pods.iter().filter(|pod| !is_marked(pod)).count() >= application.n_ready + application.n_unready;
        let mut is_replacing = false;
        for pod in pods.iter().filter(|pod| uid(pod) != next) {
            if is_marked(pod) && !is_terminating(pod) && has_all && newest.is_some_and(has_served) {
                self.cluster.evict(pod)?;
            }
            is_replacing |=
                if node_of(pod) == self.node { is_terminating(pod) || is_marked(pod) } else { is_starting(pod, now) };
        }
        Ok(is_replacing)
    }

    fn until_serving(&self, application: &Application) -> Result<()> {
        let mut missing = String::new();
        let is_serving = || {
            let is_replacing = self.is_replacing(application, "")?;
            let mut pods = self.pods(&application.namespace, &application.members)?;
            pods.retain(|pod| !is_terminating(pod) && !is_marked(pod));
            let unready = Vec::from_iter(pods.iter().filter(|pod| !is_ready(pod)));
            if let Some(pod) = unready.first() {
                missing = format!(
                    "; `kubectl describe pod -n {} {}` shows why",
                    application.namespace,
                    Object::of(pod).name()
                );
            }
            let has_ready = application.n_ready == 0 || pods.len() > unready.len();
            Ok(!is_replacing && has_ready && unready.len() <= application.n_unready)
        };
        if !self.wait(WAIT_MAX_MS, is_serving)? {
            bail!("a replacement in namespace {} is not ready after 10 min{missing}", application.namespace);
        }
        Ok(())
    }

    fn replace(&self, planned: &PodFate, applications: &mut Vec<Application>) -> Result<()> {
        let Some(pod) = self.find(planned)? else { return Ok(()) };
        let namespace = &planned.name.namespace;
        let members = Members::of_controller(&pod);
        let known = applications.iter().position(|application| application.members == members);
        let mut application = match known {
            Some(position) => applications.remove(position),
            None => self.application(namespace, members)?,
        };
        if !self.wait(WAIT_MAX_MS, || Ok(!self.is_replacing(&application, &planned.uid)?))? {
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
            let is_new = |pod: &Value| !earlier.contains(uid(pod)) && !node_of(pod).is_empty();
            if !self.wait(WAIT_MAX_MS, || Ok(self.pods(namespace, &application.members)?.iter().any(is_new)))? {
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
