//! The steps of a retirement, in their order. Each does nothing if it has been done.

use crate::copies::{self, Copy};
use crate::cordon::Record;
use crate::drain::{self, Drain};
use crate::forecast::{Goal, Question, forecast};
use crate::host::{self, Host, Role};
use crate::plan::Plan;
use crate::remote::Remote;
use crate::snapshot::Snapshot;
use crate::{Membership, Options, cordon};
use anyhow::{Result, bail, ensure};
use cli_support::{connection, eprintln, println};
use objects::views::{Object, VolumeAttachment};
use objects::volumes::moves::MISSING;
use objects::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use volume_commands::api::{Api, Name, POLL_EVERY, node_path};
use volume_commands::{choice, moves as volume};
use volume_moves::{Origin, Request};

/// A pod that tolerates the cordon can get a new volume during the drain.
const ROUNDS_MAX: usize = 3;
/// For the worker's last work, which the retirement does not need.
const CLEANUP_MAX: Duration = Duration::from_secs(30);
const LAYERS_MAX: Duration = Duration::from_secs(600);
/// For the leader to choose the nodes of the restores.
const START_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Steps<'a> {
    pub(crate) api: &'a Api,
    pub(crate) membership: &'a dyn Membership,
    pub(crate) args: &'a Options,
    pub(crate) host: &'a Host,
}

/// Returns whether the condition came to hold.
pub(crate) fn wait(timeout: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<bool> {
    let started = Instant::now();
    while !holds()? {
        if started.elapsed() > timeout {
            return Ok(false);
        }
        std::thread::sleep(POLL_EVERY);
    }
    Ok(true)
}

impl Steps<'_> {
    pub(crate) fn plan(&self, host: &Host, goal: Goal) -> Result<Plan> {
        let to = self.args.to.as_deref();
        ensure!(to != Some(&host.name), "--to names {} itself; name another node", host.name);
        let has_sizes = host.node.as_ref().is_some_and(host::is_ready) && host.claims().next().is_some();
        let needs = if has_sizes { self.api.volume_needs(&host.name) } else { Default::default() };
        let question = Question {
            node: &host.name,
            goal,
            to,
            needs: &needs,
            can_replace_first: host.status.feature_level >= copies::LEVEL,
            now: cli_support::now(),
        };
        let mut plan = Plan::of(host, goal, &needs, forecast(&Snapshot::read(self.api)?.view(), question)?);
        if goal == Goal::Retire && host::has_only_backup_setting(self.api, host)? {
            let loss = "the cluster's only `backup` section; copy it to the other masters, or run `balsa backup setup`";
            plan.losses.insert(loss.into());
        }
        Ok(plan)
    }

    /// Whether the worker has set its old copies aside, and its CSI volumes are detached.
    fn is_clean(&self) -> Result<bool> {
        for volume in host::volumes(self.api, &self.host.name)? {
            if host::move_of(&volume.object)?.is_some_and(|moving| !moving.is_set_aside) {
                return Ok(false);
            }
        }
        let attachments = self.api.list(&inventory::resource("VolumeAttachment"))?;
        Ok(attachments.iter().all(|one| VolumeAttachment::of(one).spec().node_name() != self.host.name))
    }

    fn await_stopping_pods(&self) -> Result<()> {
        let name = &self.host.name;
        let is_stopping = |pod: &Value| drain::must_leave(pod) && drain::is_terminating(pod);
        let have_stopped = || Ok(!self.api.pods_on(name)?.iter().any(is_stopping));
        ensure!(
            wait(Duration::from_millis(drain::WAIT_MAX_MS.unsigned_abs()), have_stopped)?,
            "a pod on {name} has not stopped after 10 min; see `kubectl get pods -A -o wide`"
        );
        Ok(())
    }

    /// The node is planned again after each round, because pods can arrive, and the cluster can change.
    pub(crate) fn empty_node(&self, plan: &Plan) -> Result<()> {
        let (Some(node), Some(goal)) = (&self.host.node, plan.goal) else { return Ok(()) };
        let name = self.host.name.as_str();
        let remote = Remote { api: self.api, node: name, rate: self.args.rate.as_deref() };
        let drain = Drain { cluster: &remote, node: name, interrupts_jobs: self.args.force };
        let is_repeated = cordon::is_drained(node);
        let record = match Record::of(node)? {
            Some(record) => record,
            None => Record::new(node, drain.applications(&self.host.pods)?),
        };
        self.api.merge(&node_path(name), &record.start(node))?;
        println!("Cordoned {name}.");
        let mut latest: Option<Plan> = None;
        for n_rounds in 1..=ROUNDS_MAX {
            drain.run(&latest.as_ref().unwrap_or(plan).forecast)?;
            self.await_stopping_pods()?;
            if is_repeated && !self.args.force {
                record.applications.iter().try_for_each(|application| drain.confirm(application))?;
            }
            let host = Host::read(self.api, name)?;
            let next = self.plan(&host, goal)?;
            let remedy = format!("run this command again, or `balsa node resume {name}`");
            next.check(name, self.args.force, &remedy).inspect_err(|_| crate::print(&next, &host))?;
            // A pod that tolerates the cordon can keep coming back.
            if !next.has_work() || (n_rounds == ROUNDS_MAX && next.forecast.moves.is_empty()) {
                if next.has_work() {
                    eprintln!("warning: pods that tolerate the cordon keep starting on {name}, and will stop with it");
                }
                println!("Drained {name}.");
                if goal == Goal::Retire {
                    wait(CLEANUP_MAX, || self.is_clean())?;
                }
                return Ok(());
            }
            latest = Some(next);
        }
        bail!("new volumes keep being created on {name}; keep the pods that tolerate its cordon away from it")
    }

    /// The masters themselves reject the removal of a layer's last copy. This waits for all copies.
    fn wait_for_layers(&self) -> Result<()> {
        let mut has_told = false;
        let are_copied = || {
            let status = connection::present_status(&self.api.access)?;
            let n_layers = status.registry.map_or(0, |registry| registry.under_replicated);
            let is_hopeless = status.members.iter().any(|member| member.reachable == Some(false));
            if n_layers > 0 && !is_hopeless && !std::mem::replace(&mut has_told, true) {
                eprintln!("Waiting for the copies of {n_layers} image layers.");
            }
            Ok(n_layers == 0 || is_hopeless)
        };
        ensure!(
            self.args.discard_layers || wait(LAYERS_MAX, are_copied)?,
            "some image layers still have too few copies; see `balsa status`, and run this command again"
        );
        Ok(())
    }

    fn remove_master(&self) -> Result<()> {
        let Some(master) = &self.host.master else { return Ok(()) };
        self.wait_for_layers()?;
        let warning =
            self.membership.remove_master(&self.api.access, &format!("{:x}", master.id), self.args.discard_layers)?;
        println!("Removed the master {}.", master.name);
        if !warning.is_empty() {
            eprintln!("warning: {warning}");
        }
        Ok(())
    }

    fn revoke_worker(&self) -> Result<()> {
        let (access, name) = (&self.api.access, &self.host.name);
        if self.host.node.is_some() || !self.membership.has_retired(access, name)? {
            self.membership.retire_worker(access, name)?;
            println!("Revoked the worker {name}, and replaced the worker join token.");
        }
        Ok(())
    }

    fn conclude(&self) {
        println!("{} is retired. The data on its disk is unchanged.", self.host.name);
        if self.host.master.is_some() {
            println!("That disk has the key of the cluster's CA. Erase it, or run `balsa ca rotate`.");
        }
    }

    pub(crate) fn retire(&self, plan: &Plan) -> Result<()> {
        self.empty_node(plan)?;
        self.remove_master()?;
        if self.host.node.is_some() {
            self.revoke_worker()?;
            self.api.delete(&node_path(&self.host.name))?;
        }
        self.conclude();
        Ok(())
    }

    /// Such a claim becomes `Lost`, or follows its data to the node that has reported it.
    fn mark_missing(&self, plan: &Plan) -> Result<()> {
        for (claim, volume) in self.host.claims() {
            let is_missing =
                matches!(plan.copies.get(&Name::of(claim)), Some(Copy::None | Copy::Found { .. } | Copy::Undecided(_)));
            if is_missing && self.host.status.feature_level >= copies::LEVEL {
                let path = inventory::resource("PersistentVolume").path("", Object::of(volume).name());
                self.api.merge(&path, &json!({"metadata": {"annotations": {MISSING: "true"}}}))?;
            }
        }
        Ok(())
    }

    /// Requests the restores of the claims for which `origin` has one. Returns the claims that hold a request.
    fn request_restores(&self, plan: &Plan, origin: impl Fn(&Copy) -> Option<Origin>) -> Result<Vec<(Name, Request)>> {
        let claims =
            Vec::from_iter(plan.copies.iter().filter_map(|(claim, copy)| Some((claim.clone(), origin(copy)?))));
        if claims.is_empty() {
            return Ok(Vec::new());
        }
        let view = Snapshot::read(self.api)?.view();
        let mut pods = Vec::new();
        for namespace in BTreeSet::from_iter(claims.iter().map(|(claim, _)| &claim.namespace)) {
            pods.extend(view.list(objects::registry::POD, namespace, None).map(|pod| pod.value()));
            pods.extend(api::future_pods::of_namespace(namespace, &view).iter().map(|pod| pod.to_value(&view)));
        }
        let mut requested = Vec::new();
        for group in copies::groups(&claims, &pods) {
            let Some((first, _)) = group.first() else { continue };
            // An interrupted run of this command has requested it.
            if let Some(running) = volume::running_restore(self.api, first)? {
                requested.push(running);
                continue;
            }
            // Workers of the previous version can serve this request, too.
            let request = if group.iter().all(|(_, origin)| *origin == Origin::Latest) {
                Request::Restore(self.host.name.clone())
            } else {
                choice::request(group.iter().map(|(claim, origin)| (claim, origin)), false)
            };
            match volume::request(self.api, first, Some(&request), None) {
                Ok(()) => requested.push((first.clone(), request)),
                Err(error) => eprintln!("warning: {error:#}"),
            }
        }
        Ok(requested)
    }

    fn finish_restores(&self, requested: &[(Name, Request)]) {
        for (claim, request) in requested {
            if let Err(error) = volume::finish(self.api, claim, request) {
                eprintln!("warning: {error:#}");
            }
        }
    }

    /// The master goes first, because its removal can be rejected. The worker is revoked before any restore starts.
    pub(crate) fn retire_lost(&self, plan: &Plan) -> Result<()> {
        let (api, name) = (self.api, self.host.name.as_str());
        self.remove_master()?;
        if self.host.node.is_none() && self.host.volumes.is_empty() {
            self.conclude();
            return Ok(());
        }
        self.revoke_worker()?;
        api.merge(&node_path(name), &json!({"metadata": {"annotations": {volume_moves::LOST: "true"}}}))?;
        self.mark_missing(plan)?;
        // The other claims of their pods then follow the old copies.
        let old_copies =
            self.request_restores(plan, |copy| matches!(copy, Copy::Old { .. }).then_some(Origin::OldCopy))?;
        self.finish_restores(&old_copies);
        let requested = self.request_restores(plan, |copy| match copy {
            Copy::Backup(choice) => Some(choice.origin.clone()),
            _ => None,
        })?;
        // The nodes are chosen for the pods, which are deleted with the Node.
        let is_waiting = |volume: &host::Volume| {
            let Role::Claimed(claim) = &volume.role else { return false };
            let is_moving = objects::volumes::moves::is_moving(Object::of(&volume.object));
            let follows_data = matches!(plan.copies.get(&Name::of(claim)), Some(Copy::Found { .. }));
            follows_data
                || plan.returning.contains(&Name::of(claim))
                || (Request::of(Object::of(claim)).is_some() && !is_moving)
        };
        wait(START_MAX, || Ok(!host::volumes(api, name)?.iter().any(is_waiting)))?;
        api.delete(&node_path(name))?;
        self.finish_restores(&requested);
        let left = Vec::from_iter(host::claims(&host::volumes(api, name)?).map(|(claim, _)| Name::of(claim)));
        let has_none = |claim: &&Name| plan.copies.get(claim) == Some(&Copy::None);
        for claim in left.iter().filter(has_none) {
            println!("{claim} has no backup. To start with an empty volume, delete the claim and its pods.");
        }
        if let Some(claim) = left.iter().find(|claim| !has_none(claim)) {
            bail!(
                "{claim} is still bound to {name}; remove the cause, and run this command again, or choose a backup \
                 with `balsa volume restore {claim} --backup ID`"
            );
        }
        self.conclude();
        Ok(())
    }
}
