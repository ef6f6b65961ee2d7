//! Sidecars: init containers with `restartPolicy: Always`.

use super::*;

/// The sidecars `a` and `b`, and the container `c`.
fn started(policy: &str) -> Life {
    let mut spec = with_inits(policy);
    for init in spec["initContainers"].as_array_mut().unwrap() {
        init["restartPolicy"] = "Always".into();
    }
    let mut life = Life::new(spec);
    life.settle();
    life
}

#[test]
fn sidecars_start_first_and_stop_last_in_reverse_order() {
    started("Always").delete(30).settle().expect(expect![[r#"
          sandbox s0
          start a0
          start b0
          start c0
        Running a:ready#0 b:ready#0 c:ready#0 wake=-
          stop c0 within 30s
          stop b0 within 30s
          stop a0 within 30s
          remove s0
        Failed a:Error#0 b:Error#0 c:Error#0 wake=- stopped
    "#]]);
}

#[test]
fn a_sidecar_restarts_whatever_the_restart_policy_of_the_pod() {
    let mut life = started("Never");
    life.trace.clear();
    life.exit("a", 0).settle().later(10_000).settle().expect(expect![[r#"
          start a1
        Running a:ready#1 b:ready#0 c:ready#0 wake=-
        Running a:ready#1 b:ready#0 c:ready#0 wake=-
    "#]]);
}

#[test]
fn sidecars_do_not_keep_a_pod_from_succeeding() {
    let mut life = started("Never");
    life.trace.clear();
    life.exit("c", 0).settle().expect(expect![[r#"
          stop b0 within 30s
          stop a0 within 30s
          stop s0
        Succeeded a:Error#0 b:Error#0 c:Completed#0 wake=-
    "#]]);
}
