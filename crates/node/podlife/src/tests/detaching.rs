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
    life.later(100).settle().expect(expect![[r#"
          detach
        Running c:ready#0 wake=+2000
          stop c0 within 30s
          remove s0
        Failed c:Error#0 wake=- stopped
    "#]]);
}

#[test]
fn the_wait_for_other_workers_ends_after_two_seconds() {
    deleted(30).later(DETACH_MAX_MS - 1).settle().later(1).settle().expect(expect![[r#"
          detach
        Running c:ready#0 wake=+2000
        Running c:ready#0 wake=+1
          stop c0 within 28s
          remove s0
        Failed c:Error#0 wake=- stopped
    "#]]);
}
