//! The plan of a retirement: what happens to each part of the host, what would be lost, and what blocks it. Pure.

use crate::copies::{Copies, Copy};
use crate::drain::must_leave;
use crate::host::{Host, Role, is_ready, labels};
use anyhow::Result;
use cli_support::progress::size;
use inventory::pods;
use objects::selector::Selector;
use objects::views::{Object, PersistentVolume, Pod, PodDisruptionBudget};
use objects::volumes::SIZED_DRIVER;
use objects::{Timestamp, Value};
use protos::observe::MovePlan;
use std::collections::BTreeSet;
use volume_commands::api::Name;
use volume_moves::{Request, Stage};

#[derive(Default)]
pub(crate) struct Plan {
    is_lost: bool,
    volumes: Vec<String>,
    /// With `--lost`: where the data of each claim comes from.
    pub(crate) copies: Copies,
    /// Their move to the lost node had not ended, so their source is still complete.
    pub(crate) returning: Vec<Name>,
    notes: BTreeSet<String>,
    /// They need `--force`.
    pub(crate) losses: Vec<String>,
    pub(crate) blockers: BTreeSet<String>,
}

fn capacity(volume: &Value) -> &str {
    PersistentVolume::of(volume).spec().capacity().storage().as_str().unwrap_or_default()
}

/// How many of this many voters may fail.
fn tolerated(n_voters: usize) -> usize {
    n_voters.saturating_sub(1) / 2
}

fn has_controller(pod: &Value) -> bool {
    Object::of(pod).metadata().owner_references().iter().any(|owner| owner.controller() == Some(true))
}

/// Whether a budget allows no eviction even when all its pods are healthy.
fn never_allows(budget: PodDisruptionBudget, pod: &Value) -> bool {
    budget.namespace() == Object::of(pod).namespace()
        && budget.status().expected_pods() <= budget.status().desired_healthy()
        && Selector::from_object(&budget.spec().selector().tree())
            .is_some_and(|selector| selector.matches(&labels(pod)))
}

impl Plan {
    pub(crate) fn of(
        host: &Host,
        is_lost: bool,
        copies: Copies,
        now: Timestamp,
        predict: impl Fn(&Name) -> Result<MovePlan>,
    ) -> Result<Plan> {
        let mut plan = Plan { is_lost, copies, ..Plan::default() };
        plan.check_master(host);
        plan.check_node(host);
        for (claim, volume) in host.claims() {
            let name = Name::of(claim);
            // A `local` volume shares its file system with the rest of the node.
            let is_sized = PersistentVolume::of(volume).spec().csi().driver() == SIZED_DRIVER;
            let used = if is_sized { host.usage.get(&name) } else { None };
            let used = used.map(|bytes| format!(", {} used", size(*bytes))).unwrap_or_default();
            let start = format!("{name} ({}{used})", capacity(volume));
            if is_lost {
                plan.add_restore(claim, start, now, &predict)?
            } else {
                plan.add_move(&name, start, predict(&name)?)
            }
        }
        for volume in &host.volumes {
            match &volume.role {
                Role::Fixed => {
                    let (name, capacity) = (Object::of(&volume.object).name(), capacity(&volume.object));
                    plan.losses.push(format!(
                        "the PersistentVolume {name} ({capacity}), which has no claim or no built-in class"
                    ));
                }
                Role::Arriving(claim) if !is_lost => {
                    plan.blockers.insert(format!(
                        "{claim} is being moved to this node; run `balsa volume move {claim} --cancel`"
                    ));
                }
                Role::Arriving(_) | Role::Claimed(_) | Role::Disposable => {}
            }
        }
        plan.losses.extend(host.snapshots.iter().map(|name| format!("the snapshot {name}")));
        let bare = host.pods.iter().filter(|pod| must_leave(pod) && !has_controller(pod));
        plan.losses.extend(bare.map(|pod| format!("the pod {}, which has no controller", Name::of(pod))));
        Ok(plan)
    }

    fn add_move(&mut self, claim: &Name, start: String, predicted: MovePlan) {
        let outcome =
            if predicted.blockers.is_empty() { format!("moves to {}", predicted.to) } else { "is blocked".into() };
        self.volumes.push(format!("{start} {outcome}"));
        self.blockers.extend(predicted.blockers.iter().map(|why| format!("{claim}: {why}")));
        self.notes.extend(predicted.delays.iter().map(|why| format!("{claim} will wait, because {why}")));
        self.notes.extend(predicted.warnings.iter().map(|what| format!("in namespace {}, {what}", claim.namespace)));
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
        if self.is_lost && master.reachable != Some(false) {
            self.blockers.insert(format!("the master {} is running; switch the host off, or omit --lost", master.name));
        }
        if !master.voter {
            return;
        }
        let others = Vec::from_iter(host.status.members.iter().filter(|member| member.voter && member.id != master.id));
        let n_healthy =
            others.iter().filter(|one| one.reachable != Some(false) && one.caught_up != Some(false)).count();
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
        let (name, is_up) = (&host.name, host.node.as_ref().is_some_and(is_ready));
        let leaving = Vec::from_iter(host.pods.iter().filter(|pod| must_leave(pod)));
        if self.is_lost {
            if is_up {
                self.blockers.insert(format!("node {name} is ready; switch the host off, or omit --lost"));
            }
            return;
        }
        if !is_up && (!leaving.is_empty() || host.claims().next().is_some()) {
            self.blockers.insert(format!("node {name} is not ready; start it, or pass --lost if it will not return"));
        }
        if !leaving.is_empty() && host.other_nodes.is_empty() {
            self.blockers.insert("no other node is ready for the pods; join another host first".into());
        }
        leaving.iter().filter(|pod| has_controller(pod)).for_each(|pod| self.check_pod(pod, host));
        for budget in host.budgets.iter().map(PodDisruptionBudget::of) {
            if let Some(pod) = leaving.iter().find(|pod| never_allows(budget, pod)) {
                let (budget, pod) = (budget.name(), Name::of(pod));
                self.blockers.insert(format!(
                    "PodDisruptionBudget {budget} never allows the eviction of pod {pod}; relax the budget"
                ));
            }
        }
    }

    /// The plan of a move covers the pods of its claims.
    fn check_pod(&mut self, pod: &Value, host: &Host) {
        let (name, spec) = (Name::of(pod), Pod::of(pod).spec());
        let moves = |claim: &str| {
            host.claims()
                .any(|(own, _)| Name::of(own) == Name { namespace: name.namespace.clone(), name: claim.into() })
        };
        if pods::claims(spec).any(moves) {
            return;
        }
        self.notes.extend(pods::host_paths(spec).map(|path| format!("the host path {path} of pod {name} stays here")));
        let choice = objects::needs::NodeChoice::of(spec);
        let allows = |node: &Value| choice.allows(Object::of(node).name(), &labels(node));
        if !host.other_nodes.is_empty() && !host.other_nodes.iter().any(allows) {
            self.losses.push(format!("the pod {name}, whose node selector or affinity allows no other node"));
        }
    }

    pub(crate) fn lines(&self, host: &Host) -> Vec<String> {
        let n_pods = host.pods.iter().filter(|pod| must_leave(pod)).count();
        let mut lines = vec![format!("Plan for {}:", host.name)];
        lines.extend(self.volumes.iter().map(|line| format!("  volume   {line}")));
        if host.node.is_some() {
            lines.push(format!("  pods     {n_pods} to be {}", if self.is_lost { "deleted" } else { "evicted" }));
        }
        lines.extend(host.master.iter().map(|master| format!("  master   {} is removed", master.name)));
        lines.extend(host.node.iter().map(|_| format!("  worker   {} is revoked", host.name)));
        lines.extend(self.notes.iter().map(|line| format!("  note     {line}")));
        lines.extend(self.losses.iter().map(|line| format!("  loss     {line}")));
        lines.extend(self.blockers.iter().map(|line| format!("  BLOCKER  {line}")));
        if self.is_lost {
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
        with_copies(host, is_lost, [])
    }

    fn with_copies<const N: usize>(host: &Host, is_lost: bool, copies: [(&str, Copy); N]) -> String {
        let copies = copies.map(|(name, copy)| (Name { namespace: "n".into(), name: name.into() }, copy)).into();
        let predict = |_: &Name| Ok(MovePlan { to: "b".into(), ..MovePlan::default() });
        Plan::of(host, is_lost, copies, Timestamp(3 * 3_600_000), predict).unwrap().lines(host).join("\n")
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
        let text = with_copies(&host, true, [("db", Copy::Backup(backup))]);
        assert!(text.contains("n/db (1Gi): backup: 120m old (0123abcd); is restored on b"), "{text}");
        assert!(text.contains("n/cache (1Gi): backup: none") && text.contains("Keep the host switched off"), "{text}");
        assert!(printed(&host, false).contains("BLOCKER  node a is not ready"));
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
        let text = with_copies(&Host { volumes, ..host(&[], false) }, true, [("moved", old)]);
        assert!(
            text.contains("n/moving () returns to b") && text.contains("n/moved () returns to its old copy on c"),
            "{text}"
        );
        assert_eq!(text.matches("backup: none").count(), 0, "{text}");
    }

    #[test]
    fn a_pod_that_needs_this_host_is_a_loss_and_only_a_sized_volume_shows_its_usage() {
        let metadata = json!({"namespace": "n", "name": "p", "ownerReferences": [{"controller": true}]});
        let spec = json!({"nodeSelector": {"host": "a"}, "volumes": [{"hostPath": {"path": "/srv"}}]});
        let text = printed(&Host { pods: vec![json!({"metadata": metadata, "spec": spec})], ..host(&[], true) }, false);
        assert!(text.contains("loss     the pod n/p, whose") && text.contains("path /srv of pod n/p"), "{text}");
        for driver in [SIZED_DRIVER, objects::storage::LOCAL_DRIVER] {
            let claim = json!({"metadata": metadata});
            let usage = [(Name::of(&claim), 5)].into();
            let volumes =
                vec![Volume { object: json!({"spec": {"csi": {"driver": driver}}}), role: Role::Claimed(claim) }];
            assert_eq!(
                printed(&Host { volumes, usage, ..host(&[], true) }, false).contains("used"),
                driver == SIZED_DRIVER
            );
        }
    }

    #[test]
    fn a_budget_that_never_allows_an_eviction_blocks_and_a_bare_pod_is_a_loss() {
        let pods = vec![json!({"metadata": {"namespace": "n", "name": "p", "labels": {"app": "p"}}})];
        let with_budget = |desired: i64| {
            let status = json!({"expectedPods": 2, "desiredHealthy": desired});
            let budgets =
                vec![json!({"metadata": {"namespace": "n", "name": "b"}, "spec": {"selector": {}}, "status": status})];
            printed(&Host { pods: pods.clone(), budgets, ..host(&[], true) }, false)
        };
        assert!(with_budget(2).contains("BLOCKER  PodDisruptionBudget b never allows"));
        assert!(!with_budget(1).contains("BLOCKER") && with_budget(1).contains("loss     the pod n/p"));
    }
}
