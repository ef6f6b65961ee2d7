//! A pod leaves its Services before its containers are signalled.

use super::*;

fn deleted(grace_s: i64) -> Life {
    let mut life = Life::new(one());
    life.memory.is_selected = true;
    life.settle().trace.clear();
    life.delete(grace_s).settle();
    life
}

#[test]
fn a_pod_of_a_service_is_signalled_after_it_is_detached() {
    let mut life = deleted(30);
    detached(&mut life.memory);
    life.later(100).settle().expect(expect![[]]);
}

#[test]
fn the_wait_for_other_workers_ends_after_two_seconds() {
    deleted(30).later(DETACH_MAX_MS - 1).settle().later(1).settle().expect(expect![[]]);
}

#[test]
fn a_readiness_gate_keeps_a_pod_unready_until_its_condition_is_true() {
    let mut spec = one();
    spec["readinessGates"] = json!([{"conditionType": "example.com/open"}]);
    let mut life = Life::new(spec);
    assert!(life.settle().conditions().contains("\nReady=False ReadinessGatesNotReady"), "{}", life.conditions());
    life.pod["status"]["conditions"]
        .as_array_mut()
        .unwrap()
        .push(json!({"type": "example.com/open", "status": "True"}));
    assert!(life.settle().conditions().contains("\nReady=True"), "{}", life.conditions());
}
