//! The rehearsal of the moves of a node's volumes.

use super::budgets::stuck_budget;
use super::pods::replacement;
use super::{Fate, Rehearsal, VolumeMove, name_of};
use anyhow::Result;
use api::move_plan::{Member, Plan, is_ephemeral};
use objects::storage::{self, LOCAL_DRIVER, SELECTED_NODE};
use objects::views::{Node, Object, PersistentVolume, Pod};
use objects::volumes::SIZED_RESOURCE;
use objects::volumes::moves::HOSTNAME;
use objects::{Key, Record, json, registry};
use scheduler::{PodInfo, Relocation};
use state::View;
use std::collections::BTreeSet;
use std::sync::Arc;
use volume_moves::{Move, Phase, Request};

/// The copies and the target of a move that is running.
fn running_move(plan: &Plan, view: &View) -> (Vec<Key>, Option<String>) {
    let mut copies = Vec::new();
    let mut to = None;
    for copy in view.list(registry::PERSISTENT_VOLUME, "", None) {
        if let Ok(Some(moving)) = Move::of(copy.view())
            && moving.phase != Phase::Kept
            && plan.members.iter().any(|member| member.volume.key.name == moving.volume)
        {
            copies.push(copy.key.clone());
            to = Some(moving.to);
        }
    }
    (copies, to)
}

impl Rehearsal<'_> {
    fn local_bytes(&self, members: &[Member]) -> u64 {
        let is_local =
            |member: &&Member| member.volume.view::<PersistentVolume>().spec().csi().driver() == LOCAL_DRIVER;
        let needs = members.iter().filter(is_local).filter_map(|member| self.question.needs.get(member.handle()));
        needs.fold(0, |sum, need| sum.saturating_add(need.bytes))
    }

    /// The largest go first, because they have the fewest nodes to choose from.
    pub(super) fn move_volumes(&mut self) -> Result<()> {
        let claims = self.before.list(registry::PERSISTENT_VOLUME_CLAIM, "", None).filter(|claim| !is_ephemeral(claim));
        let mut members = Vec::from_iter(claims.filter_map(|claim| Member::of(claim, self.before)));
        members.retain(|member| member.node() == self.question.node);
        members
            .sort_by_key(|member| std::cmp::Reverse(self.question.needs.get(member.handle()).map(|need| need.bytes)));
        let mut planned = BTreeSet::new();
        for member in members {
            if !planned.contains(&member.claim.key) {
                planned.extend(self.move_group(member.claim)?);
            }
        }
        Ok(())
    }

    /// Returns the claims that move with this one.
    fn move_group(&mut self, claim: &Arc<Record>) -> Result<Vec<Key>> {
        let view = self.place_waiting()?;
        let from = self.question.node;
        let request = self.question.to.map_or(Request::From(from.into()), |to| Request::To(to.into()));
        let Some(mut plan) = Plan::of(claim, &request, &view, self.question.now) else { return Ok(Vec::new()) };
        let name = name_of(&claim.key);
        for member in &plan.members {
            if !self.question.needs.contains_key(member.handle()) {
                let claim = name_of(&member.claim.key);
                self.forecast
                    .notes
                    .insert(format!("{claim} was not measured; its move checks the space before any pod stops"));
            }
            let shortage = self.question.needs.get(member.handle()).and_then(|need| need.shortage());
            plan.blockers.extend(shortage.map(|why| format!("claim {}: {why}", member.claim.key.name)));
        }
        for pod in &plan.pods {
            plan.blockers.extend(
                self.rejection(pod)?
                    .map(|why| format!("the replacement of pod {} would be rejected: {why}", pod.key.name)),
            );
        }
        if plan.blockers.is_empty() {
            plan.blockers.extend(plan.pods.iter().filter_map(|pod| stuck_budget(pod, 0, &view)));
        }
        let (copies, running_to) = running_move(&plan, &view);
        let claims = plan.claims();
        let mut to = None;
        if plan.blockers.is_empty() {
            let future = plan.future.iter().filter_map(|pod| pod.record(&view, self.question.now));
            let relocation = Relocation {
                claims: &claims,
                pods: &plan.remaining_pods(),
                future: &Vec::from_iter(future.map(|pod| PodInfo::of(&pod, &view))),
                local_bytes: self.local_bytes(&plan.members),
                followers: &plan.followers(&view),
                from,
                to: running_to.as_deref().or(self.question.to),
                capability: volume_moves::TRANSFERS,
                is_reserved: running_to.is_some(),
                ..Relocation::default()
            };
            // An idle workload that fits nowhere is a loss, which the user can accept.
            let chosen = self.model.relocation_target(relocation);
            let chosen = chosen.or_else(|_| self.model.relocation_target(Relocation { future: &[], ..relocation }));
            to = chosen.map_err(|why| plan.blockers.push(why)).ok();
        }
        self.forecast.blockers.extend(plan.blockers.iter().map(|why| format!("{name}: {why}")));
        self.forecast.notes.extend(plan.delays.iter().map(|why| format!("{name} will wait, because {why}")));
        if let Some(to) = &to {
            copies.iter().try_for_each(|copy| self.snapshot.remove(copy))?;
            self.switch(&plan, to)?;
        } else {
            // The blocker stands for these pods too.
            plan.pods.iter().try_for_each(|pod| self.snapshot.remove(&pod.key))?;
        }
        let mut names = Vec::from_iter(claims.iter().map(name_of));
        names.extend(claims.is_empty().then_some(name));
        self.forecast.moves.push(VolumeMove { claims: names, to });
        Ok(claims)
    }

    fn switch(&mut self, plan: &Plan, to: &str) -> Result<()> {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [to]}]});
        for member in &plan.members {
            self.snapshot.change(&member.volume.key, |volume| {
                Object::edit(volume).metadata().annotations().insert(SELECTED_NODE, to);
                Object::edit(volume).metadata().annotations().members_mut().remove(objects::volumes::moves::MOVING);
                PersistentVolume::edit(volume)
                    .spec()
                    .node_affinity()
                    .set(json!({"required": {"nodeSelectorTerms": [term]}}));
            })?;
        }
        let taken_bytes = i64::try_from(self.local_bytes(&plan.members)).unwrap_or(i64::MAX);
        self.snapshot.change(&Key::new(registry::NODE, "", to), |node| {
            let bytes = storage::bytes(&Node::of(node).status().capacity().member(SIZED_RESOURCE).tree());
            Node::edit(node).status().capacity().insert(SIZED_RESOURCE, (bytes - taken_bytes).max(0).to_string());
        })?;
        let remaining = plan.remaining_pods();
        for pod in &plan.pods {
            self.snapshot.remove(&pod.key)?;
            if !remaining.contains(&pod.key) {
                continue;
            }
            let mut new = replacement(pod);
            if Pod::of(&new).spec().node_selector().get(HOSTNAME).is_some() {
                Pod::edit(&mut new).spec().node_selector().members_mut().remove(HOSTNAME);
            }
            self.start(new, to)?;
            if pod.header.node_name.as_deref() == Some(self.question.node) {
                self.note_left_data(pod);
                self.decide(pod, Fate::FollowsVolume { to: to.into() });
            }
        }
        Ok(())
    }
}
