//! A gang is bound whole or not at all, and the rebalancer moves only pods that opted in, within their budgets.

use super::{MOMENT_MS, selects};
use crate::chronicle::{Chronicle, Replay};
use objects::scheduling::{GANG, Gang, REBALANCE};
use objects::{Record, ValueExt, registry};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Each pod, by UID, that has had some property, and until when.
#[derive(Default)]
struct Lately<'a>(BTreeMap<&'a str, (&'a Arc<Record>, u64)>);

impl<'a> Lately<'a> {
    fn note(&mut self, event: &'a state::Event, has_it: impl Fn(&Record) -> bool, now_ms: u64) {
        for (side, until_ms) in [(&event.old, now_ms), (&event.new, u64::MAX)] {
            let pod = side
                .as_ref()
                .filter(|pod| event.key.kind == registry::POD && pod.header.deletion.is_none() && has_it(pod));
            self.0.extend(pod.map(|pod| (pod.header.uid.as_str(), (pod, until_ms))));
        }
    }

    /// The pods that had it when a decision that is applied now may have been made.
    fn at(&self, now_ms: u64) -> impl Iterator<Item = &'a Arc<Record>> {
        self.0.values().filter(move |(_, until_ms)| until_ms.saturating_add(MOMENT_MS) >= now_ms).map(|(pod, _)| *pod)
    }
}

pub(super) fn gangs(chronicle: &Chronicle) -> Vec<String> {
    let (mut wrong, mut placed, mut bound) = (Vec::new(), Lately::default(), Vec::new());
    Replay::of(chronicle).each(|_, now_ms, event| {
        placed.note(event, |pod| pod.header.node_name.is_some() && pod.header.labels.contains_key(GANG), now_ms);
        let was_unbound = event.old.as_ref().is_some_and(|old| old.header.node_name.is_none());
        bound.extend(
            event
                .new
                .iter()
                .filter(|pod| was_unbound && pod.header.node_name.is_some())
                .filter_map(|pod| Gang::of(pod.view())),
        );
        for gang in bound.extract_if(.., |_| event.revision == event.txn_end) {
            let n = placed.at(now_ms).filter(|pod| pod.header.labels[GANG] == gang.name).count();
            wrong.extend((n < gang.size).then(|| {
                format!("revision {}: gang {} is bound with {n} of {} pods", event.revision, gang.name, gang.size)
            }));
        }
    });
    wrong
}

/// The simulated budgets of such pods state `minAvailable`.
pub(super) fn moves(chronicle: &Chronicle) -> Vec<String> {
    // Why the deletion of a pod, by UID, would be wrong as a move.
    let (mut wrong, mut ready, mut faults) = (Vec::new(), Lately::default(), BTreeMap::new());
    Replay::of(chronicle).each(|replay, now_ms, event| {
        ready.note(event, |pod| pod.header.ready, now_ms);
        let is_leaving =
            event.key.kind == registry::POD && event.new.as_ref().is_none_or(|new| new.header.deletion.is_some());
        if let Some(old) = event.old.as_ref().filter(|old| is_leaving && old.header.deletion.is_none()) {
            let (pod, budgets) =
                (old.value(), replay.list(registry::POD_DISRUPTION_BUDGET).map(|budget| budget.value()));
            let is_broken = |budget: objects::Value| {
                let others = ready
                    .at(now_ms)
                    .filter(|other| other.key != old.key && selects(budget.at("spec.selector"), &other.value()));
                selects(budget.at("spec.selector"), &pod)
                    && Some(others.count() as u64) < budget.at("spec.minAvailable").as_u64()
            };
            let fault = if pod.annotation(REBALANCE) != Some("true") {
                Some("did not opt in")
            } else {
                budgets.into_iter().any(is_broken).then_some("breaks its budget")
            };
            faults.extend(fault.map(|fault| (old.header.uid.to_string(), fault)));
        }
        let said = event
            .new
            .as_ref()
            .filter(|_| event.key.kind == registry::EVENT)
            .map(|record| record.value())
            .filter(|said| said.text("reason") == "Rebalanced");
        wrong.extend(said.and_then(|said| {
            Some(format!(
                "revision {}: {} is moved, but {}",
                event.revision,
                said.text("involvedObject.name"),
                faults.get(said.text("involvedObject.uid"))?
            ))
        }));
    });
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixture::Fixture;
    use objects::json;
    use objects::scheduling::GANG_SIZE;

    #[test]
    fn a_gang_that_is_bound_in_two_transactions_is_found() {
        let member = |name: &str, node: Option<&str>| json!({"metadata": {"name": name, "uid": name, "labels": {GANG: "g"}, "annotations": {GANG_SIZE: "2"}}, "spec": {"nodeName": node}});
        let waiting = || Fixture::default().pair(member("a", None), member("b", None));
        assert_eq!(gangs(&waiting().pair(member("a", Some("n")), member("b", Some("n"))).chronicle), [""; 0]);
        assert_eq!(
            gangs(
                &waiting()
                    .put(registry::POD, member("a", Some("n")))
                    .put(registry::POD, member("b", Some("n")))
                    .chronicle
            )
            .len(),
            1
        );
    }

    #[test]
    fn a_move_against_a_budget_or_without_consent_is_found() {
        let problems = |opts_in: &str, least: u64| {
            let pod = |name: &str| json!({"metadata": {"name": name, "uid": name, "annotations": {REBALANCE: opts_in}}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            let budget = json!({"metadata": {"name": "b"}, "spec": {"minAvailable": least, "selector": {}}});
            let moved = Fixture::default()
                .pair(pod("a"), pod("b"))
                .put(registry::POD_DISRUPTION_BUDGET, budget)
                .delete(registry::POD, "a");
            moves(
                &moved
                    .put(
                        registry::EVENT,
                        json!({"metadata": {"name": "e"}, "reason": "Rebalanced", "involvedObject": {"uid": "a"}}),
                    )
                    .chronicle,
            )
            .len()
        };
        assert_eq!([problems("true", 1), problems("true", 2), problems("false", 1)], [0, 1, 1]);
    }
}
