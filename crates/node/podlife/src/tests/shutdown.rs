//! Shutdowns and reboots of the node.

use super::*;
use crate::shutdown::{Halt, Turn, next_turn};

fn running(policy: &str) -> Life {
    let mut spec = one();
    spec["restartPolicy"] = policy.into();
    spec["containers"][0]["lifecycle"] = json!({"preStop": {"exec": {"command": ["x"]}}});
    let mut life = Life::new(spec);
    life.settle();
    life.trace.clear();
    life
}

fn halt(life: &mut Life) {
    life.memory.halt = Some(Halt::Waiting);
    life.settle().memory.halt = Some(Halt::Until(life.now.plus_secs(10)));
    life.settle().later(3_000).hooked("c", HookKind::PreStop, Ok(())).settle();
}

#[test]
fn a_pod_becomes_unready_runs_its_hook_and_returns_after_the_boot() {
    let mut life = running("Always");
    halt(&mut life);
    life.worker_restarts().settle().expect(expect![[r#"
        Running c:running#0 wake=-
          hook c0 preStop within 10s
        Running c:running#0 wake=+10000
          stop c0 within 7s
          stop s0
        Running c:Error#0 wake=-
          remove s0
          sandbox s1
          start c1
        Running c:ready#1 wake=-
    "#]]);
}

#[test]
fn a_pod_that_runs_to_completion_fails() {
    let mut life = running("OnFailure");
    halt(&mut life);
    assert_eq!((life.pod.text("status.phase"), life.pod.text("status.reason")), ("Failed", "Terminated"));
    assert!(life.conditions().contains("DisruptionTarget=True"), "{}", life.conditions());
}

#[test]
fn a_deletion_waits_for_the_turn_of_its_pod() {
    let mut life = running("Always");
    life.memory.halt = Some(Halt::Waiting);
    life.delete(30).settle();
    assert_eq!(life.trace, "Running c:running#0 wake=-\n");
}

#[test]
fn a_pod_that_failed_in_a_crash_of_the_node_releases_its_address() {
    let mut life = running("Never");
    life.world.sandbox.as_mut().unwrap().ready = false;
    life.exit("c", 255).worker_restarts().settle();
    assert_eq!(life.trace, "  stop s0\nFailed c:Error#0 wake=-\n");
}

#[test]
fn later_priorities_keep_their_share_of_the_time() {
    let pod =
        |priority: i64, grace: i64| json!({"spec": {"priority": priority, "terminationGracePeriodSeconds": grace}});
    let pods = [pod(9, 300), pod(0, 300), pod(5, 2), pod(5, 4)];
    assert_eq!(next_turn(pods.iter(), 90), Some(Turn { priority: 0, seconds: 56 }));
    assert_eq!(next_turn(pods[..1].iter(), 30), Some(Turn { priority: 9, seconds: 30 }));
    assert_eq!(next_turn([].iter(), 30), None);
}
