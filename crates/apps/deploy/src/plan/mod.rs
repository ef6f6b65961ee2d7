//! The steps that bring a project from its live objects to a release. Pure.
//!
//! Additions come first, then the workloads in the order of their starts, then the entrances, and last the removals. After any
//! step, each stateless service serves its old or its new version, and a new plan completes the change.

mod transitions;
mod workloads;
mod write;

pub(crate) use write::{Effect, Write};

use crate::hosts::{self, Ca};
use crate::kind::Kind;
use crate::merge;
use crate::object::{self, LiveState, PROJECT, REMOVED_KINDS, is_entrance, is_workload, kind, name, subject};
use crate::render::DesiredState;
use compose::colocation;
use inventory::target::DIGEST;
use inventory::volume::Volume;
use objects::compose::Condition;
use objects::kinds::service::pool_addresses;
use objects::views::{Service, Workload};
use objects::{Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy)]
pub(crate) enum Mode<'a> {
    /// Every service ends up running. The named Jobs were running after the previous release, and start again if they have exited.
    Deploy { lasting_jobs: &'a BTreeSet<String> },
    /// No Job starts, apart from the named ones, and only the changed services are awaited.
    Restore { lasting_jobs: &'a BTreeSet<String> },
}

#[derive(Clone, Debug)]
pub(crate) struct Awaited {
    pub(crate) object: Value,
    pub(crate) condition: Condition,
    pub(crate) is_changed: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Write(Write),
    /// Returns after the object and its pods are gone. See also [`batches`].
    Delete(Value),
    /// Fills a new claim of this workload.
    Copy(Volume, Value),
    /// With the workload that is not changed if the wait fails.
    Wait(Vec<Awaited>, Option<String>),
    /// Fails if another namespace has the host of one of these new Ingresses.
    CheckHosts(Vec<Value>),
    /// Gives the workers time to apply the changes so far.
    Pause,
    /// The release has succeeded, and only the remains of the previous one are left.
    Commit,
    /// Waits until the old pods of these workloads get no more requests, or until they are gone.
    Drain {
        workloads: Vec<Value>,
        until_gone: bool,
    },
}

impl Step {
    pub(crate) fn deleted(&self) -> Option<&Value> {
        if let Step::Delete(object) = self { Some(object) } else { None }
    }
}

/// Groups the steps that run at the same time: consecutive deletions of workloads. Every other step runs alone.
pub(crate) fn batches(steps: &[Step]) -> impl Iterator<Item = &[Step]> {
    steps.chunk_by(|one, next| [one, next].iter().all(|step| step.deleted().is_some_and(is_workload)))
}

#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    /// Why the plan must not run.
    pub(crate) obstacles: Vec<String>,
}

struct Planner<'a> {
    wanted: &'a DesiredState,
    live: LiveState<'a>,
    mode: Mode<'a>,
    /// The wanted objects, without those of the untouched services.
    objects: Vec<Value>,
    /// The live objects that are still to be deleted.
    leftovers: Vec<&'a Value>,
    /// The changed workloads whose readiness no step reports yet.
    unreported: BTreeSet<String>,
    /// The node on which each of these claims is created.
    claim_nodes: BTreeMap<String, String>,
    plan: Plan,
}

/// An import's objects become the project's own when it first needs their names.
pub(crate) fn is_imported(object: &Value) -> bool {
    object.annotation(DIGEST).is_some() && object.annotation(PROJECT).is_none()
}

/// The live objects that the release does not have.
fn leftovers<'a>(wanted: &DesiredState, live: LiveState<'a>) -> Vec<&'a Value> {
    let has_service = |name: &str| wanted.contents.workload(name).is_some() && !wanted.untouched.contains(name);
    // The Service of an import can hold the ports of the proxy.
    let is_adopted = |object: &Value| {
        let published = if kind(object) == Kind::Service { name(object).strip_suffix("-published") } else { None };
        let is_of_proxy = wanted.proxies.iter().any(|proxy| proxy == published.unwrap_or(name(object)));
        let is_succeeded = published.is_some_and(has_service) || (is_workload(object) && has_service(name(object)));
        is_imported(object) && (is_of_proxy || is_succeeded)
    };
    let present = live.all(&REMOVED_KINDS);
    let is_wanted = |object: &Value| wanted.contents.objects.iter().any(|other| object::is_same(other, object));
    present.filter(|object| (live.is_own(object) || is_adopted(object)) && !is_wanted(object)).collect()
}

impl<'a> Planner<'a> {
    fn of_kind(&self, wanted: Kind) -> Vec<Value> {
        self.objects.iter().filter(|object| kind(object) == wanted).cloned().collect()
    }

    /// Records an obstacle if the live object belongs to others.
    fn may_change(&mut self, present: &Value) -> bool {
        let why = match present.annotation(PROJECT) {
            Some(other) if other != self.live.project => {
                format!(
                    "it belongs to the project {other}; use another --namespace, or set `name: {other}` if this is that project"
                )
            }
            // A user can create a claim in advance, to choose its size and class.
            None if !is_imported(present) && kind(present) == Kind::Claim => return false,
            None if !is_imported(present) => {
                "it exists, and was not created by balsa deploy or import; delete it, or use another --namespace".into()
            }
            _ => return true,
        };
        self.plan.obstacles.push(format!("{}: {why}", subject(present)));
        false
    }

    fn is_deleted(&self, present: &Value) -> bool {
        self.plan.deletions().any(|deleted| object::is_same(deleted, present))
    }

    /// The number that `balsa app scale` or an autoscaler gave a service under its earlier name.
    fn inherited_replicas(&self, workload: &Value) -> Option<i64> {
        let old = self.live.get(Kind::Deployment, self.wanted.predecessors.get(name(workload))?)?;
        let now = Workload::of(old).spec().replicas()?;
        let stated = Workload::of(&merge::applied(old)).spec().replicas();
        let is_kept = now > 0 && stated == Workload::of(workload).spec().replicas() && !object::stops_first(workload);
        is_kept.then_some(now)
    }

    /// A new Service asks for the pool address of the one that it replaces. It gets that when the old one is deleted.
    fn with_inherited_address(&self, service: &Value) -> Option<Value> {
        if kind(service) != Kind::Service
            || self.live.counterpart(service).is_some_and(|own| !object::addresses(own).is_empty())
        {
            return None;
        }
        let ports =
            |service: &Value| BTreeSet::from_iter(Service::of(service).spec().ports().iter().map(|port| port.port()));
        let predecessor = object::owner(service).and_then(|owner| self.wanted.predecessors.get(&owner));
        let is_replaced = |old: &&&Value| object::owner(old).as_ref() == predecessor || ports(old) == ports(service);
        let leftovers = self.leftovers.iter().filter(|old| kind(old) == Kind::Service && is_entrance(old));
        let address = leftovers.filter(is_replaced).find_map(|old| pool_addresses(old).first().copied())?.to_string();
        let is_asked = |write: &Write| Service::of(&write.object).spec().load_balancer_ip() == address;
        if self.plan.writes().any(is_asked) {
            return None;
        }
        let mut asking = service.clone();
        Service::edit(&mut asking).spec().load_balancer_ip().set(address);
        Some(asking)
    }

    /// What a new object starts with, beyond the release.
    fn initial(&self, object: &Value) -> Value {
        match kind(object) {
            Kind::Ingress => {
                json!({"metadata": {"annotations": hosts::inherited(object, &self.wanted.contents.hosts)}})
            }
            Kind::Claim if let Some(node) = self.claim_nodes.get(name(object)) => {
                json!({"metadata": {"annotations": {objects::storage::SELECTED_NODE: node}}})
            }
            Kind::Deployment if let Some(replicas) = self.inherited_replicas(object) => {
                json!({"spec": {"replicas": replicas}})
            }
            _ => Value::Null,
        }
    }

    /// Returns whether the object changes.
    fn write(&mut self, object: &Value, is_transitional: bool) -> bool {
        let mut present = self.live.counterpart(object).filter(|present| !self.is_deleted(present));
        if present.is_some_and(|present| !self.may_change(present)) {
            return false;
        }
        let is_headless = |service: &Value| Service::of(service).spec().cluster_ip() == "None";
        if let Some(old) = present.filter(|old| object::is_deleted(old) || is_headless(old) != is_headless(object)) {
            if kind(old) == Kind::Claim {
                self.plan.obstacles.push(format!(
                    "{}: it is being deleted; stop the pods that use it with `balsa app down`",
                    subject(old)
                ));
                return false;
            }
            self.plan.steps.push(Step::Delete(old.clone()));
            present = None;
        }
        let earlier = self.plan.writes().filter(|write| object::is_same(&write.object, object)).last();
        let effect = match (present.map(|present| merge::changes(object, present)), earlier) {
            (_, Some(earlier)) if earlier.object == *object => return true,
            (Some(None), None) => return false,
            (Some(diff), _) => Effect::Update(diff.unwrap_or_default()),
            (None, _) => Effect::Create(self.initial(object)),
        };
        self.plan.steps.push(Step::Write(Write { object: object.clone(), effect, is_transitional }));
        true
    }

    /// Writes the form of an object that serves both versions.
    fn write_for_both(&mut self, object: &Value, both: Option<Value>) {
        match both {
            Some(both) if both != *object => self.write(&both, true),
            _ => self.write(object, false),
        };
    }

    /// Returns whether there were any.
    fn delete_leftovers(&mut self, is_due: impl Fn(&Value) -> bool) -> bool {
        let due = Vec::from_iter(self.leftovers.extract_if(.., |object| is_due(object)));
        self.plan.steps.extend(due.iter().map(|object| Step::Delete((*object).clone())));
        !due.is_empty()
    }

    /// A name that moves to another service keeps its old pods until that service is ready.
    fn is_moved(&self, service: &Value) -> bool {
        let selector = |one: &Value| Service::of(one).spec().selector().to_value();
        !is_entrance(service)
            && self.live.counterpart(service).is_some_and(|present| selector(present) != selector(service))
    }

    fn add_prerequisites(&mut self) {
        for object in self.of_kind(Kind::Claim).iter().chain(&self.wanted.secrets) {
            self.write(object, false);
        }
        for policy in self.of_kind(Kind::NetworkPolicy) {
            let both = transitions::policy(&policy, self.wanted, self.live);
            self.write_for_both(&policy, both);
        }
        for old in self.leftovers.clone().into_iter().filter(|object| kind(object) == Kind::NetworkPolicy) {
            if let Some(both) = transitions::last_policy(old, self.wanted) {
                self.write(&both, true);
            }
        }
        for service in self.of_kind(Kind::Service) {
            if !is_entrance(&service) && !self.is_moved(&service) {
                let both = self.live.counterpart(&service).and_then(|present| transitions::backend(&service, present));
                self.write_for_both(&service, both);
            }
        }
    }

    fn switch_entrances(&mut self) {
        let entrances = Vec::from_iter(self.objects.iter().filter(|object| is_entrance(object)).cloned());
        let is_deploy = matches!(self.mode, Mode::Deploy { .. });
        let mut awaited = Vec::new();
        for object in entrances {
            let is_changed = match self.with_inherited_address(&object) {
                Some(asking) => self.write(&asking, true),
                None => self.write(&object, false),
            };
            if is_changed || is_deploy {
                awaited.push(Awaited { object, condition: Condition::Ready, is_changed });
            }
        }
        let new_hosts = self.plan.writes().filter(|write| write.is_new() && kind(&write.object) == Kind::Ingress);
        let new_hosts = Vec::from_iter(new_hosts.map(|write| write.object.clone()));
        if !new_hosts.is_empty() {
            self.plan.steps.push(Step::CheckHosts(new_hosts));
        }
        // A new Service can need the port of an old one.
        let has_deleted = self.delete_leftovers(is_entrance);
        let has_changed = has_deleted || awaited.iter().any(|one| one.is_changed);
        self.plan.steps.extend(has_changed.then_some(Step::Pause));
        self.plan.steps.extend((!awaited.is_empty()).then_some(Step::Wait(awaited, None)));
    }

    fn remove_remains(&mut self) {
        for service in self.of_kind(Kind::Service) {
            self.write(&service, false);
        }
        self.stop_leftovers();
        self.delete_leftovers(|object| kind(object) != Kind::NetworkPolicy);
        let updated =
            self.plan.writes().filter(|write| is_workload(&write.object) && !write.is_new() && !write.is_transitional);
        let updated = updated.filter(|write| !object::is_task(&write.object));
        let workloads = Vec::from_iter(updated.map(|write| write.object.clone()));
        let until_gone =
            self.plan.writes().any(|write| write.is_transitional && kind(&write.object) == Kind::NetworkPolicy);
        self.plan.steps.extend((!workloads.is_empty()).then_some(Step::Drain { workloads, until_gone }));
        for policy in self.of_kind(Kind::NetworkPolicy) {
            self.write(&policy, false);
        }
        self.delete_leftovers(|_| true);
    }
}

impl Plan {
    pub(crate) fn of(wanted: &DesiredState, live: LiveState, mode: Mode, ca: Ca) -> Plan {
        let is_touched = |object: &&Value| object::owner(object).is_none_or(|owner| !wanted.untouched.contains(&owner));
        let complete = |object: &Value| {
            if kind(object) == Kind::Ingress {
                return hosts::secured(object, ca, live.cluster);
            }
            let mut object = object.clone();
            if let (Mode::Restore { .. }, Some(present)) = (mode, live.counterpart(&object)) {
                colocation::follow(&mut object, present);
            }
            object
        };
        let objects = wanted.contents.objects.iter().filter(is_touched).map(complete).collect();
        let mut planner = Planner {
            wanted,
            live,
            mode,
            objects,
            leftovers: leftovers(wanted, live),
            unreported: BTreeSet::new(),
            claim_nodes: colocation::claim_nodes(
                &wanted.contents.objects,
                live.namespace,
                live.cluster,
                &wanted.options,
            ),
            plan: Plan::default(),
        };
        planner.stop_failed_jobs();
        planner.add_prerequisites();
        planner.update_workloads();
        planner.switch_entrances();
        planner.update_tasks();
        planner.plan.steps.push(Step::Commit);
        planner.remove_remains();
        let mut seen = BTreeSet::new();
        planner.plan.obstacles.retain(|obstacle| seen.insert(obstacle.clone()));
        planner.plan
    }

    pub(crate) fn writes(&self) -> impl Iterator<Item = &Write> {
        self.steps.iter().filter_map(|step| if let Step::Write(write) = step { Some(write) } else { None })
    }

    pub(crate) fn deletions(&self) -> impl Iterator<Item = &Value> {
        self.steps.iter().filter_map(Step::deleted)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes().next().is_none() && self.deletions().next().is_none()
    }

    /// A line for each service that the plan's waits do not report.
    pub(crate) fn summary(&self, wanted: &DesiredState) -> Vec<String> {
        let changed =
            self.steps.iter().flat_map(|step| if let Step::Wait(awaited, _) = step { awaited.as_slice() } else { &[] });
        let changed = changed.filter(|awaited| awaited.is_changed).map(|awaited| &awaited.object);
        let changed = BTreeSet::from_iter(changed.filter(|object| is_workload(object)).map(name));
        let kept = wanted
            .contents
            .workloads()
            .map(name)
            .filter(|name| !changed.contains(name) && !wanted.untouched.contains(*name));
        let mut lines = Vec::from_iter(kept.map(|name| format!("{name} is unchanged")));
        for old in self.deletions().filter(|old| is_workload(old) && wanted.contents.workload(name(old)).is_none()) {
            let is_left =
                |claim: &&str| wanted.contents.workloads().all(|other| !object::claims(other).contains(claim));
            lines.push(match Vec::from_iter(object::claims(old).into_iter().filter(is_left)).join(", ").as_str() {
                "" => format!("{} was removed", name(old)),
                claims => format!("{} was removed; its data stays in {claims}", name(old)),
            });
        }
        lines
    }

    /// For `--dry-run`.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for step in &self.steps {
            match step {
                Step::Write(write) if !write.is_transitional => match &write.effect {
                    Effect::Create(_) => lines.push(format!("Create {}", subject(&write.object))),
                    Effect::Update(diff) => {
                        lines.push(format!("Update {}", subject(&write.object)));
                        lines.extend(diff.lines().map(|line| format!("    {line}")));
                    }
                },
                Step::Delete(object) => lines.push(format!("Delete {}", subject(object))),
                Step::Copy(volume, _) => lines
                    .push(format!("Fill PersistentVolumeClaim {}/{}, if it is empty", volume.namespace, volume.claim)),
                _ => {}
            }
        }
        lines
    }
}
