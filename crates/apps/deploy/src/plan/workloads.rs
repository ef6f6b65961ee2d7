//! The steps for the workloads of a plan.

use super::{Awaited, Mode, Planner, Step};
use crate::kind::Kind;
use crate::object::{self, has_condition, is_job, is_workload, kind, name, stops_first, subject};
use crate::{guards, merge};
use inventory::{hold, pods};
use objects::compose::Condition;
use objects::views::{Pod, Workload};
use objects::{Value, json};
use std::collections::BTreeSet;

fn uses_host_network(workload: &Value) -> bool {
    pods::spec(workload).is_some_and(|spec| spec.host_network())
}

/// Whether the pods of a leftover must be gone before those of `new` start.
fn is_in_the_way(old: &Value, new: &Value) -> bool {
    if !is_workload(old) {
        return false;
    }
    if name(old) == name(new) {
        return stops_first(old) || stops_first(new) || hold::is_held(old);
    }
    let is_exclusive = stops_first(old) || (stops_first(new) && object::writes_data(old));
    (is_exclusive && object::share_data(old, new)) || (uses_host_network(old) && uses_host_network(new))
}

/// After several failures, a container waits for minutes before its next start.
fn is_backing_off(pod: &Value) -> bool {
    Pod::of(pod).status().container_statuses().iter().any(|status| {
        ["CrashLoopBackOff", "ImagePullBackOff"].contains(&status.state().waiting().reason())
            && !object::is_deleted(pod)
    })
}

impl Planner<'_> {
    /// A rollback first stops each Job that has not completed, unless the restored release had it running.
    pub(super) fn stop_failed_jobs(&mut self) {
        let Mode::Restore { .. } = self.mode else { return };
        let (contents, untouched) = (&self.wanted.contents, &self.wanted.untouched);
        // Nothing else changes when a project goes down, so its Jobs stop in the order of their dependencies.
        if contents.objects.is_empty() {
            return;
        }
        let belongs = |job: &Value| {
            untouched.contains(name(job))
                || contents
                    .workload(name(job))
                    .is_some_and(|wanted| contents.lasting_jobs.contains(name(job)) && merge::is_same_job(wanted, job))
        };
        for job in self.live.own(&[Kind::Job]).filter(|job| !has_condition(job, "Complete") && !belongs(job)) {
            self.leftovers.retain(|other| !object::is_same(other, job));
            self.plan.steps.push(Step::Delete(job.clone()));
        }
    }

    /// Whether a service that the Job depends on starts with other data than the Job has seen.
    fn has_new_data(&self, job: &Value) -> bool {
        self.wanted.contents.dependencies.get(name(job)).into_iter().flatten().any(|dependency| {
            let wanted = self.wanted.contents.workload(&dependency.name).filter(|workload| !is_job(workload));
            wanted.is_some_and(|wanted| {
                self.live.workload(&dependency.name).is_none_or(|old| object::claims(old) != object::claims(wanted))
            })
        })
    }

    fn starts_job(&self, job: &Value) -> bool {
        let present = self.live.counterpart(job).filter(|present| !self.is_deleted(present));
        let is_stopped = |job: &Value| {
            has_condition(job, "Failed") || Workload::of(job).spec().suspend() == Some(true) || object::is_deleted(job)
        };
        let is_current = present.is_some_and(|present| merge::is_same_job(job, present) && !is_stopped(present));
        match self.mode {
            Mode::Restore { lasting_jobs } => lasting_jobs.contains(name(job)) && !is_current,
            Mode::Deploy { lasting_jobs } => {
                let has_exited = present.is_some_and(|present| has_condition(present, "Complete"));
                !is_current || (has_exited && (lasting_jobs.contains(name(job)) || self.has_new_data(job)))
            }
        }
    }

    /// An update waits until its dependencies have stayed up. A first start needs only what the file asks for.
    fn wait_for_dependencies(&mut self, workload: &Value) {
        let Mode::Deploy { .. } = self.mode else { return };
        let is_first_start = !is_job(workload) && self.live.workload(name(workload)).is_none();
        let mut awaited = Vec::new();
        for dependency in self.wanted.contents.dependencies.get(name(workload)).into_iter().flatten() {
            let Some(other) = self.objects.iter().find(|one| is_workload(one) && name(one) == dependency.name) else {
                continue;
            };
            let is_raised = dependency.condition == Condition::Started && !is_first_start && !is_job(other);
            let condition = if is_raised { Condition::Ready } else { dependency.condition };
            let is_changed = condition != Condition::Started && self.unreported.remove(name(other));
            awaited.push(Awaited { object: other.clone(), condition, is_changed });
        }
        if !awaited.is_empty() {
            self.plan.steps.push(Step::Wait(awaited, Some(name(workload).into())));
        }
    }

    fn check_not_stopped(&mut self, present: &Value) {
        let (namespace, name) = (self.live.namespace, name(present));
        let remedy = if hold::is_held(present) {
            format!("`balsa import --stopped` holds it; run `balsa start -n {namespace}` first")
        } else if Workload::of(present).spec().paused() {
            format!("its rollout is paused; run `kubectl -n {namespace} rollout resume deployment/{name}` first")
        } else {
            return;
        };
        self.plan.obstacles.push(format!("{}: {remedy}", subject(present)));
    }

    /// Replicas that a user has added stay, and could not start beside a pod that needs its volume alone.
    fn check_not_scaled(&mut self, workload: &Value, present: &Value) {
        let [wanted, stated, live] =
            [workload, &merge::applied(present), present].map(|one| Workload::of(one).spec().replicas());
        let is_scaled = wanted == stated && wanted <= Some(1) && live > Some(1);
        if matches!(self.mode, Mode::Deploy { .. })
            && is_scaled
            && object::writes_data(workload)
            && stops_first(workload)
            && !stops_first(present)
        {
            let name = name(present);
            self.plan.obstacles.push(format!(
                "{name}: its volume allows only one replica; run `balsa app scale {name}=1` first, or mark the volume with `x-balsa-shared: true`"
            ));
        }
    }

    /// A service whose volume passes to another one is deleted before either changes, so that the volume never has two writers.
    fn stop_earlier_writers(&mut self, workload: &Value) {
        let contents = &self.wanted.contents;
        for old in self.live.own(&object::WORKLOADS).filter(|old| object::writes_data(old)) {
            let Some(new) = contents.workload(name(old)) else { continue };
            let mut lost = object::claims(old);
            lost.retain(|claim| !object::claims(new).contains(claim));
            let heirs = contents.workloads().filter(|other| !object::claims(other).is_disjoint(&lost));
            let mut heirs = heirs.filter(|heir| stops_first(old) || stops_first(heir));
            if heirs.any(|heir| [name(heir), name(old)].contains(&name(workload))) && !self.is_deleted(old) {
                self.leftovers.retain(|other| !object::is_same(other, old));
                self.plan.steps.push(Step::Delete(old.clone()));
            }
        }
    }

    fn copy_directories(&mut self, workload: &Value, copied: &mut BTreeSet<String>, is_due: impl Fn(&str) -> bool) {
        for volume in self.wanted.copies.iter().filter(|volume| is_due(&volume.claim)) {
            if object::claims(workload).contains(volume.claim.as_str()) && copied.insert(volume.claim.clone()) {
                self.plan.steps.push(Step::Copy(volume.clone(), workload.clone()));
            }
        }
    }

    fn write_workload(&mut self, workload: &Value, copied: &mut BTreeSet<String>) {
        self.stop_earlier_writers(workload);
        let present = self.live.counterpart(workload).filter(|present| !self.is_deleted(present));
        self.delete_leftovers(|old| is_in_the_way(old, workload));
        self.copy_directories(workload, copied, |_| true);
        match present {
            Some(old) if is_job(old) && self.may_change(old) => self.plan.steps.push(Step::Delete(old.clone())),
            // The old pod's anti-affinity would keep the new one from its node.
            Some(old) if kind(old) == Kind::Deployment && !stops_first(workload) && self.has_exclusive_pod(old) => {
                let mut stopping = workload.clone();
                Workload::edit(&mut stopping).spec().strategy().set(json!({"type": "Recreate"}));
                self.write(&stopping, true);
                return;
            }
            _ => {}
        }
        self.write(workload, false);
    }

    fn has_exclusive_pod(&self, workload: &Value) -> bool {
        stops_first(workload) || self.live.pods(name(workload)).any(|pod| stops_first(pod) && !pods::has_finished(pod))
    }

    /// `docker compose up` would start the container at once.
    fn backing_off_pods(&self, workload: &Value) -> Vec<Value> {
        let Mode::Deploy { .. } = self.mode else { return Vec::new() };
        let pods = self.live.pods(name(workload)).filter(|pod| is_backing_off(pod));
        pods.filter(|pod| guards::unkept_data(pod, &self.wanted.contents, self.live).is_none()).cloned().collect()
    }

    /// Returns whether the workload changes.
    fn update(&mut self, workload: &Value, copied: &mut BTreeSet<String>) -> bool {
        let present = self.live.counterpart(workload);
        let is_changed = match present {
            _ if is_job(workload) => self.starts_job(workload),
            Some(present) => object::is_deleted(present) || merge::changes(workload, present).is_some(),
            None => true,
        };
        if let Some(present) = present
            && (is_changed || matches!(self.mode, Mode::Deploy { .. }))
        {
            self.may_change(present);
            self.check_not_stopped(present);
            self.check_not_scaled(workload, present);
        }
        let keeps_pods = present.is_some_and(|present| object::version(present) == object::version(workload))
            && !(is_changed && is_job(workload));
        let restarted = if keeps_pods { self.backing_off_pods(workload) } else { Vec::new() };
        if is_changed || !restarted.is_empty() {
            self.wait_for_dependencies(workload);
        }
        if is_changed
            && kind(workload) == Kind::DaemonSet
            && !object::claims(workload).is_empty()
            && self.live.cluster.all("Node", "").count() > 1
        {
            let why = "a volume is on one node, so a global service cannot use it on several; use a host path, or remove `mode: global`";
            self.plan
                .obstacles
                .extend(matches!(self.mode, Mode::Deploy { .. }).then(|| format!("{}: {why}", subject(workload))));
        }
        if is_changed {
            self.write_workload(workload, copied);
        }
        let has_restarted = !restarted.is_empty();
        self.plan.steps.extend(restarted.into_iter().map(Step::Delete));
        is_changed || has_restarted
    }

    /// These come last, so that no run starts with the code of a release that fails.
    pub(super) fn update_tasks(&mut self) {
        let live = self.live;
        let filled = self
            .plan
            .steps
            .iter()
            .filter_map(|step| if let Step::Copy(volume, _) = step { Some(volume) } else { None });
        let mut copied = BTreeSet::from_iter(filled.map(|volume| volume.claim.clone()));
        let mut awaited = Vec::new();
        for task in self.of_kind(Kind::CronJob) {
            self.delete_leftovers(|old| is_workload(old) && name(old) == name(&task));
            self.copy_directories(&task, &mut copied, |claim| live.get(Kind::Claim, claim).is_none());
            if self.write(&task, false) {
                awaited.push(Awaited { object: task, condition: Condition::Ready, is_changed: true });
            }
        }
        if !awaited.is_empty() {
            self.plan.steps.push(Step::Wait(awaited, None));
        }
    }

    /// As with `docker compose down`, a service stops after those that depend on it, so that they can finish their work.
    pub(super) fn stop_leftovers(&mut self) {
        let dependencies = &self.wanted.contents.dependencies;
        loop {
            let running = self.leftovers.iter().filter(|object| is_workload(object));
            let needed = running.filter_map(|workload| dependencies.get(name(workload))).flatten();
            let needed = BTreeSet::from_iter(needed.map(|dependency| dependency.name.as_str()));
            let has_stopped = self.delete_leftovers(|object| is_workload(object) && !needed.contains(name(object)));
            if !has_stopped || !self.leftovers.iter().any(|object| is_workload(object)) {
                return;
            }
            self.plan.steps.push(Step::Pause);
        }
    }

    pub(super) fn update_workloads(&mut self) {
        let workloads = self.objects.iter().filter(|object| is_workload(object) && !object::is_task(object));
        let workloads = Vec::from_iter(workloads.cloned());
        let (mut awaited, mut copied) = (Vec::new(), BTreeSet::new());
        // New claims are filled first, because a failed release can be completed without its files.
        let live = self.live;
        for workload in &workloads {
            self.copy_directories(workload, &mut copied, |claim| live.get(Kind::Claim, claim).is_none());
        }
        for workload in &workloads {
            let is_changed = self.update(workload, &mut copied);
            let is_one_off = is_job(workload) && self.wanted.contents.is_awaited(name(workload));
            let condition = if is_one_off { Condition::Complete } else { Condition::Ready };
            self.unreported.extend(is_changed.then(|| name(workload).to_string()));
            let own = Awaited { object: workload.clone(), condition, is_changed };
            let mut moved = self.of_kind(Kind::Service);
            moved.retain(|service| self.is_moved(service) && object::owner(service).as_deref() == Some(name(workload)));
            if !moved.is_empty() && is_changed {
                self.plan.steps.push(Step::Wait(vec![Awaited { is_changed: false, ..own.clone() }], None));
            }
            moved.iter().for_each(|service| _ = self.write(service, false));
            if is_changed || matches!(self.mode, Mode::Deploy { .. }) {
                awaited.push(own);
            }
        }
        awaited.iter_mut().for_each(|one| one.is_changed = self.unreported.contains(name(&one.object)));
        if !awaited.is_empty() {
            self.plan.steps.push(Step::Wait(awaited, None));
        }
        for workload in workloads.iter().filter(|workload| !is_job(workload)) {
            self.write(workload, false);
        }
    }
}
