//! The steps of a retirement, in their order. Each does nothing if it has been done.

use crate::copies::{self, Copy};
use crate::host::{self, Host, Role};
use crate::plan::Plan;
use crate::{Membership, Options, drain};
use anyhow::{Result, bail, ensure};
use cli_support::{connection, eprintln, println};
use objects::json;
use objects::views::{Object, VolumeAttachment};
use objects::volumes::moves::MISSING;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use volume_commands::api::{Api, Name, POLL_EVERY, node_path};
use volume_commands::{choice, moves as volume};
use volume_moves::{Origin, Request};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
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
    fn next_claim(&self) -> Result<Option<Name>> {
        Ok(host::claims(&host::volumes(self.api, &self.host.name)?).next().map(|(claim, _)| Name::of(claim)))
    }

    /// The node's other volumes wait for these moves, so the rate applies to all of them first.
    fn change_running_moves(&self, rate: &str) -> Result<()> {
        let volumes = host::volumes(self.api, &self.host.name)?;
        let moving =
            host::claims(&volumes).filter(|(_, volume)| objects::volumes::moves::is_moving(Object::of(volume)));
        for (claim, _) in moving {
            if let Some(requester) = volume::requester(self.api, &Name::of(claim))? {
                self.api.merge(
                    &requester.claim_path(),
                    &json!({"metadata": {"annotations": {volume_moves::RATE: rate}}}),
                )?;
            }
        }
        Ok(())
    }

    fn move_volumes(&self) -> Result<()> {
        let (api, request, rate) = (self.api, Request::From(self.host.name.clone()), self.args.rate.as_deref());
        while let Some(claim) = self.next_claim()? {
            if let Some(rate) = rate {
                self.change_running_moves(rate)?;
            }
            let requester = volume::requester(api, &claim)?;
            if requester.is_none() {
                volume::request(api, &claim, Some(&request), rate)?;
            }
            volume::finish(api, requester.as_ref().unwrap_or(&claim), &request)?;
        }
        Ok(())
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

    fn empty_node(&self) -> Result<()> {
        let (api, name) = (self.api, self.host.name.as_str());
        let metadata = json!({"labels": {EXCLUDED: "true"}, "annotations": {volume_moves::RETIRING: "true"}});
        api.merge(&node_path(name), &json!({"metadata": metadata, "spec": {"unschedulable": true}}))?;
        println!("Cordoned {name}.");
        for _ in 0..ROUNDS_MAX {
            self.move_volumes()?;
            drain::run(api, name)?;
            if self.next_claim()?.is_none() {
                println!("Drained {name}.");
                return wait(CLEANUP_MAX, || self.is_clean()).map(drop);
            }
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

    pub(crate) fn retire(&self) -> Result<()> {
        if self.host.node.is_some() {
            self.empty_node()?;
        }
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
        let mut pods = Vec::new();
        for namespace in BTreeSet::from_iter(claims.iter().map(|(claim, _)| &claim.namespace)) {
            pods.extend(self.api.pods_in(namespace)?);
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
