//! The plan of a drain or a retirement: what happens to each part of the host, what would be lost, and what blocks it. Pure.

use crate::copies::{Copies, Copy};
use crate::drain::must_leave;
use crate::forecast::{Fate, Forecast, Goal, PodFate};
use crate::host::{Host, Role, is_healthy, is_ready};
use anyhow::{Result, ensure};
use cli_support::progress::size;
use objects::views::{Object, PersistentVolume};
use objects::{Timestamp, Value};
use protos::observe::MovePlan;
use std::collections::{BTreeMap, BTreeSet};
use volume_commands::api::Name;
use volume_moves::{Need, Request, Stage};

#[derive(Default)]
pub(crate) struct Plan {
    /// `None` for a lost host.
    pub(crate) goal: Option<Goal>,
    pub(crate) forecast: Forecast,
    volumes: Vec<String>,
    /// With `--lost`: where the data of each claim comes from.
    pub(crate) copies: Copies,
    /// Their move to the lost node had not ended, so their source is still complete.
    pub(crate) returning: Vec<Name>,
    notes: BTreeSet<String>,
    /// They need `--force`.
    pub(crate) losses: BTreeSet<String>,
    pub(crate) blockers: BTreeSet<String>,
}

fn capacity(volume: &Value) -> &str {
    PersistentVolume::of(volume).spec().capacity().storage().as_str().unwrap_or_default()
}

/// How many of this many voters may fail.
fn tolerated(n_voters: usize) -> usize {
    n_voters.saturating_sub(1) / 2
}

fn pod_line(PodFate { name, fate, .. }: &PodFate) -> String {
    match fate {
        Fate::FollowsVolume { to } => format!("{name} restarts on {to}, with its volume"),
        Fate::ReplacedFirst { to } => format!("{name} is replaced on {to} before it stops"),
        Fate::Evicted { to: Some(to) } => format!("{name} stops, and is then replaced on {to}"),
        Fate::Evicted { to: None } => format!("{name} stops, and no other node takes it meanwhile"),
        Fate::Awaited => format!("{name} belongs to a Job, and gets 10 min to finish"),
        Fate::Stays { why } => format!("{name} stays, and stops with the host, because {why}"),
    }
}

impl Plan {
    pub(crate) fn of(host: &Host, goal: Goal, needs: &BTreeMap<String, Need>, mut forecast: Forecast) -> Plan {
        let mut plan = Plan {
            goal: Some(goal),
            notes: std::mem::take(&mut forecast.notes),
            losses: std::mem::take(&mut forecast.losses),
            blockers: std::mem::take(&mut forecast.blockers),
            forecast,
            ..Plan::default()
        };
        for (claim, volume) in host.claims() {
            let name = Name::of(claim);
            let need = needs.get(PersistentVolume::of(volume).spec().csi().volume_handle());
            let used = need.map(|need| format!(", {} used", size(need.bytes))).unwrap_or_default();
            let outcome = match plan.forecast.moves.iter().find(|one| one.claims.contains(&name)) {
                Some(planned) => planned.to.as_ref().map_or("is blocked".into(), |to| format!("moves to {to}")),
                None => "stays".into(),
            };
            plan.volumes.push(format!("{name} ({}{used}) {outcome}", capacity(volume)));
        }
        plan.check_node(host);
        if goal == Goal::Retire {
            plan.check_master(host);
            plan.check_data(host);
        } else {
            plan.check_other_hosts(host);
        }
        plan
    }

    pub(crate) fn of_lost(
        host: &Host,
        copies: Copies,
        now: Timestamp,
        predict: impl Fn(&Name) -> Result<MovePlan>,
    ) -> Result<Plan> {
        let mut plan = Plan { copies, ..Plan::default() };
        if host.node.as_ref().is_some_and(is_ready) {
            plan.blockers.insert(format!("node {} is ready; switch the host off, or omit --lost", host.name));
        }
        for (claim, volume) in host.claims() {
            plan.add_restore(claim, format!("{} ({})", Name::of(claim), capacity(volume)), now, &predict)?;
        }
        plan.check_master(host);
        plan.check_data(host);
        let has_controller = |pod: &Value| objects::node_failure::controller_of(objects::views::Pod::of(pod)).is_some();
        let bare = host.pods.iter().filter(|pod| must_leave(pod) && !has_controller(pod));
        plan.losses.extend(bare.map(|pod| format!("the pod {}, which has no controller", Name::of(pod))));
        Ok(plan)
    }

    fn is_lost(&self) -> bool {
        self.goal.is_none()
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.forecast.moves.is_empty() || self.forecast.pods.iter().any(|pod| !matches!(pod.fate, Fate::Stays { .. }))
    }

    /// `state` says what has been done so far.
    pub(crate) fn check(&self, name: &str, accepts_losses: bool, state: &str) -> Result<()> {
        let done = if matches!(self.goal, Some(Goal::Drain { .. })) { "drained" } else { "retired" };
        ensure!(self.blockers.is_empty(), "{name} cannot be {done} until the blockers are resolved; {state}");
        ensure!(
            self.losses.is_empty() || accepts_losses,
            "{name} cannot be {done} without the losses in its plan; remove their causes, or pass --force; {state}"
        );
        Ok(())
    }

    /// What no move takes along.
    fn check_data(&mut self, host: &Host) {
        for volume in host.volumes.iter().filter(|volume| matches!(volume.role, Role::Fixed)) {
            let name = Object::of(&volume.object).name();
            let capacity = capacity(&volume.object);
            self.losses
                .insert(format!("the PersistentVolume {name} ({capacity}), which has no claim or no built-in class"));
        }
        self.losses.extend(host.snapshots.iter().map(|name| format!("the snapshot {name}")));
    }

    /// A host that is drained counts as down, because its reboot can start at any time.
    fn check_other_hosts(&mut self, host: &Host) {
        for node in &host.absent_nodes {
            let name = Object::of(node).name();
            self.losses.insert(if is_ready(node) {
                format!("a second host, because {name} is drained; run `balsa node resume {name}` first")
            } else {
                format!("a second host, because node {name} is not ready")
            });
        }
        let own = host.master.as_ref();
        let voters = host.status.members.iter().filter(|member| member.voter);
        let others = Vec::from_iter(voters.filter(|member| own.is_none_or(|own| own.id != member.id)));
        for master in others.iter().filter(|master| !is_healthy(master)) {
            self.losses.insert(format!("a second host, because the master {} is down or behind", master.name));
        }
        let n_healthy = others.iter().filter(|master| is_healthy(master)).count();
        let n_voters = others.len() + 1;
        if own.is_some_and(|own| own.voter) && n_healthy <= n_voters / 2 {
            self.losses.insert(format!(
                "the quorum while the host is down, because only {n_healthy} of {n_voters} masters remain"
            ));
        }
    }

    fn add_restore(
        &mut self,
        claim: &Value,
        start: String,
        now: Timestamp,
        predict: impl Fn(&Name) -> Result<MovePlan>,
    ) -> Result<()> {
        let name = Name::of(claim);
        if let Some(moving) =
            volume_moves::Status::of(Object::of(claim)).filter(|moving| moving.phase == Stage::Switching)
            && !Request::of(Object::of(claim)).is_some_and(|request| request.is_restore())
        {
            self.volumes.push(format!("{start} returns to {}, because its move had not ended", moving.from));
            self.copies.remove(&name);
            self.returning.push(name);
            return Ok(());
        }
        let age = |time_ms| objects::time::human(now.since_ms(Timestamp(time_ms)));
        let copy = self.copies.entry(name.clone()).or_insert(Copy::None);
        let outcome = match copy.clone() {
            Copy::None => ": backup: none; ITS DATA ON THIS HOST IS LOST".into(),
            Copy::Undecided(why) => format!(" cannot be restored now: {why}"),
            Copy::Found { node } => format!(" continues on {node}, which has its data"),
            Copy::Old { node, time_ms } => format!(" returns to its old copy on {node}, which is {} old", age(time_ms)),
            Copy::Backup(choice) => {
                let predicted = predict(&name)?;
                let age = choice.time_ms.map(|time_ms| format!("{} old ", age(time_ms))).unwrap_or_default();
                let backup = format!(": backup: {age}({})", choice.description);
                if predicted.blockers.is_empty() {
                    format!("{backup}; is restored on {}", predicted.to)
                } else {
                    // The host is lost anyway, and the other claims must not wait for this one.
                    *copy = Copy::Undecided(predicted.blockers.join(". "));
                    format!("{backup}; cannot be restored now: {}", predicted.blockers.join(". "))
                }
            }
        };
        self.volumes.push(format!("{start}{outcome}"));
        Ok(())
    }

    fn check_master(&mut self, host: &Host) {
        let Some(master) = &host.master else { return };
        if self.is_lost() && master.reachable != Some(false) {
            self.blockers.insert(format!("the master {} is running; switch the host off, or omit --lost", master.name));
        }
        if !master.voter {
            return;
        }
        let others = Vec::from_iter(host.status.members.iter().filter(|member| member.voter && member.id != master.id));
        let n_healthy = others.iter().filter(|one| is_healthy(one)).count();
        if others.is_empty() {
            self.blockers.insert(format!("{} is the only master; join another first", master.name));
        } else if n_healthy <= others.len() / 2 {
            let n_others = others.len();
            self.blockers.insert(format!(
                "only {n_healthy} of the other {n_others} masters are healthy, which is no quorum; repair them first"
            ));
        } else if tolerated(others.len()) < tolerated(others.len() + 1) {
            let (before, after, n_left) = (tolerated(others.len() + 1), tolerated(others.len()), others.len());
            self.notes.insert(format!("the cluster will tolerate fewer failures: {after} of {n_left} masters, instead of {before}; join another master"));
        }
    }

    fn check_node(&mut self, host: &Host) {
        let name = &host.name;
        if !host.node.as_ref().is_some_and(is_ready) && self.has_work() {
            let or_lost = if self.goal == Some(Goal::Retire) { ", or pass --lost if it will not return" } else { "" };
            self.blockers.insert(format!("node {name} is not ready; start it{or_lost}"));
        }
        if self.goal == Some(Goal::Retire) && self.has_work() && host.other_nodes.is_empty() {
            self.blockers.insert("no other node is ready for the pods; join another host first".into());
        }
        for volume in &host.volumes {
            if let Role::Arriving(claim) = &volume.role {
                self.blockers
                    .insert(format!("{claim} is being moved to this node; run `balsa volume move {claim} --cancel`"));
            }
        }
    }

    pub(crate) fn lines(&self, host: &Host) -> Vec<String> {
        let mut lines = vec![format!("Plan for {}:", host.name)];
        lines.extend(self.volumes.iter().map(|line| format!("  volume   {line}")));
        lines.extend(self.forecast.pods.iter().map(|pod| format!("  pod      {}", pod_line(pod))));
        if self.is_lost() && host.node.is_some() {
            lines.push(format!("  pods     {} to be deleted", host.pods.iter().filter(|pod| must_leave(pod)).count()));
        }
        if let Some(Goal::Drain { .. }) = self.goal {
            let leader =
                host.master.iter().filter(|master| master.name == host.status.leader && host.status.members.len() > 1);
            lines.extend(leader.map(|master| format!("  master   {} hands over leadership", master.name)));
        } else {
            lines.extend(host.master.iter().map(|master| format!("  master   {} is removed", master.name)));
            lines.extend(host.node.iter().map(|_| format!("  worker   {} is revoked", host.name)));
        }
        lines.extend(self.notes.iter().map(|line| format!("  note     {line}")));
        lines.extend(self.losses.iter().map(|line| format!("  loss     {line}")));
        lines.extend(self.blockers.iter().map(|line| format!("  BLOCKER  {line}")));
        if self.is_lost() {
            lines.push(
                "Keep the host switched off. If it starts and reaches no master, the pods on its local volumes run on their old data."
                    .into(),
            );
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Volume;
    use objects::json;
    use protos::cluster::{Member, StatusResponse};

    /// The host is the first of the masters, each of which is healthy or not.
    fn host(masters: &[bool], is_ready: bool) -> Host {
        let member = |(id, is_up): (u64, &bool)| Member {
            id,
            name: format!("m{id}"),
            voter: true,
            reachable: Some(*is_up),
            ..Member::default()
        };
        let members = Vec::from_iter((0..).zip(masters).map(member));
        let node =
            json!({"status": {"conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "Unknown" }}]}});
        let (master, status) = (members.first().cloned(), StatusResponse { members, ..StatusResponse::default() });
        Host { name: "a".into(), node: Some(node), master, status, other_nodes: vec![json!({})], ..Host::default() }
    }

    fn printed(host: &Host, is_lost: bool) -> String {
        if is_lost { with_copies(host, []) } else { printed_for(host, Goal::Retire, Forecast::default()) }
    }

    fn printed_for(host: &Host, goal: Goal, forecast: Forecast) -> String {
        Plan::of(host, goal, &BTreeMap::new(), forecast).lines(host).join("\n")
    }

    fn with_copies<const N: usize>(host: &Host, copies: [(&str, Copy); N]) -> String {
        let copies = copies.map(|(name, copy)| (Name { namespace: "n".into(), name: name.into() }, copy)).into();
        let predict = |_: &Name| Ok(MovePlan { to: "b".into(), ..MovePlan::default() });
        Plan::of_lost(host, copies, Timestamp(3 * 3_600_000), predict).unwrap().lines(host).join("\n")
    }

    #[test]
    fn the_quorum_stays_and_a_smaller_margin_is_named() {
        for (masters, is_lost, expected) in [
            (&[true][..], false, "BLOCKER  m0 is the only master"),
            (&[true, true, false], false, "BLOCKER  only 1 of the other 2"),
            (&[true, true, true], false, "fewer failures: 0 of 2 masters, instead of 1"),
            (&[false, true, true, true, false], true, "fewer failures: 1 of 4 masters, instead of 2"),
            (&[true, true, true], true, "BLOCKER  the master m0 is running"),
        ] {
            let text = printed(&host(masters, masters[0]), is_lost);
            assert!(text.contains(expected), "{text}");
        }
        let text = printed(&host(&[true; 4], true), false);
        assert!(!text.contains("BLOCKER") && !text.contains("fewer"), "{text}");
    }

    #[test]
    fn a_lost_host_lists_the_age_of_each_backup() {
        let claimed = |name: &str, annotations: Value| Volume {
            object: json!({"spec": {"capacity": {"storage": "1Gi"}}}),
            role: Role::Claimed(json!({"metadata": {"namespace": "n", "name": name, "annotations": annotations}})),
        };
        let host = Host { volumes: vec![claimed("db", json!({})), claimed("cache", json!({}))], ..host(&[], false) };
        let backup = volume_commands::choice::Choice::without_record(
            volume_moves::Origin::Latest,
            "0123abcd".into(),
            Some(3_600_000),
        );
        let text = with_copies(&host, [("db", Copy::Backup(backup))]);
        assert!(text.contains("n/db (1Gi): backup: 120m old (0123abcd); is restored on b"), "{text}");
        assert!(text.contains("n/cache (1Gi): backup: none") && text.contains("Keep the host switched off"), "{text}");
        let moves = vec![crate::forecast::VolumeMove { claims: Vec::new(), to: None }];
        let text = printed_for(&host, Goal::Retire, Forecast { moves, ..Forecast::default() });
        assert!(text.contains("BLOCKER  node a is not ready"), "{text}");
    }

    #[test]
    fn the_copies_that_survive_a_lost_host_are_named() {
        let claimed = |name: &str, phase: &str| {
            let annotations = json!({volume_moves::STATUS: json!({"phase": phase, "from": "b"}).to_string()});
            let claim = json!({"metadata": {"namespace": "n", "name": name, "annotations": annotations}});
            Volume { object: json!({}), role: Role::Claimed(claim) }
        };
        let volumes = vec![claimed("moving", "Switching"), claimed("moved", "Completed")];
        let old = Copy::Old { node: "c".into(), time_ms: 0 };
        let text = with_copies(&Host { volumes, ..host(&[], false) }, [("moved", old)]);
        assert!(
            text.contains("n/moving () returns to b") && text.contains("n/moved () returns to its old copy on c"),
            "{text}"
        );
        assert_eq!(text.matches("backup: none").count(), 0, "{text}");
    }

    #[test]
    fn a_drain_needs_force_to_take_the_quorum_or_a_second_host() {
        let drained = |host: &Host| printed_for(host, Goal::Drain { moves_volumes: false }, Forecast::default());
        assert!(!drained(&host(&[true; 3], true)).contains("loss"));
        assert!(drained(&host(&[true], true)).contains("loss     the quorum"));
        assert!(drained(&host(&[true, true], true)).contains("only 1 of 2 masters remain"));
        let text = drained(&host(&[true, true, true, true, false], true));
        assert!(text.contains("the master m4 is down") && !text.contains("quorum"), "{text}");
        let absent_nodes = vec![json!({"metadata": {"name": "b"}})];
        assert!(drained(&Host { absent_nodes, ..host(&[true; 3], true) }).contains("node b is not ready"));
    }
}
