//! The steps of a retirement, in their order. Each does nothing if it has been done.

use crate::api::{Api, Name, POLL_EVERY, node_path};
use crate::host::{self, Host, Role};
use crate::plan::Plan;
use crate::{Args, Membership, drain, volume};
use anyhow::{Result, bail, ensure};
use cli_support::{connection, eprintln, println};
use objects::json;
use objects::views::{Object, VolumeAttachment};
use std::time::{Duration, Instant};
use volume_moves::Request;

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
    pub(crate) args: &'a Args,
    pub(crate) host: &'a Host,
}

/// Returns whether the condition came to hold.
fn wait(timeout: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<bool> {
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
        let (request, mut requested) = (Request::Restore(name.into()), Vec::new());
        for claim in &plan.restorable {
            match volume::request(api, claim, Some(&request), None) {
                Ok(()) => requested.push(claim),
                Err(error) => eprintln!("warning: {error:#}"),
            }
        }
        // The nodes are chosen for the pods, which are deleted with the Node.
        let is_waiting = |volume: &host::Volume| {
            let Role::Claimed(claim) = &volume.role else { return false };
            let is_moving = objects::volumes::moves::is_moving(Object::of(&volume.object));
            plan.returning.contains(&Name::of(claim)) || (Request::of(Object::of(claim)).is_some() && !is_moving)
        };
        wait(START_MAX, || Ok(!host::volumes(api, name)?.iter().any(is_waiting)))?;
        api.delete(&node_path(name))?;
        for claim in requested {
            if let Err(error) = volume::finish(api, claim, &request) {
                eprintln!("warning: {error:#}");
            }
        }
        let left = Vec::from_iter(host::claims(&host::volumes(api, name)?).map(|(claim, _)| Name::of(claim)));
        for claim in left.iter().filter(|claim| plan.without_backup.contains(claim)) {
            let first = self.host.old_copies.get(claim).map(|copy| format!(" That also deletes {copy}."));
            let advice = "To start with an empty volume, delete the claim and its pods.";
            println!("{claim} has no backup. {advice}{}", first.unwrap_or_default());
        }
        if let Some(claim) = left.iter().find(|claim| !plan.without_backup.contains(claim)) {
            bail!("{claim} is still bound to {name}; remove the cause, and run this command again");
        }
        self.conclude();
        Ok(())
    }
}
