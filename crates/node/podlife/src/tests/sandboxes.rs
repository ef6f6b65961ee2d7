//! The sandbox: lost, not made, and its addresses.

use super::*;

#[test]
fn a_lost_sandbox_starts_everything_over() {
    let mut life = Life::new(one());
    life.settle();
    life.world.sandbox.as_mut().unwrap().ready = false;
    life.settle().expect(expect![[r#"
          sandbox s0
          start c0
        Running c:ready#0 wake=-
          stop c0 within 30s
          remove s0
          sandbox s1
          start c1
        Running c:ready#1 wake=-
    "#]]);
}

#[test]
fn a_sandbox_that_cannot_be_made_is_tried_again() {
    let mut life = Life::new(one());
    let failure = Failure { reason: "SandboxError".into(), message: "no".into(), n_failures: 1, at: life.now };
    life.memory.failures.insert(String::new(), failure);
    life.settle().later(2_000);
    life.memory.failures.clear();
    life.settle().expect(expect![[r#"
        Pending c:ContainerCreating#0 wake=+2000
          sandbox s1
          start c0
        Running c:ready#0 wake=-
    "#]]);
}

#[test]
fn the_pod_has_the_addresses_of_its_sandbox() {
    let mut life = Life::new(one());
    life.settle();
    life.world.sandbox.as_mut().unwrap().ips = vec!["10.0.0.2".into(), "fd00::2".into()];
    life.settle();
    let status = life.pod.at("status");
    assert_eq!(
        (status.text("podIP"), status.at("podIPs")),
        ("10.0.0.2", &json!([{"ip": "10.0.0.2"}, {"ip": "fd00::2"}]))
    );
    assert_eq!((status.text("hostIP"), status.at("hostIPs")), ("h", &json!([{"ip": "h"}])));
}

#[test]
fn a_container_that_loses_its_sandbox_has_not_done_its_work() {
    let mut life =
        Life { stop_code: 0, ..Life::new(json!({"restartPolicy": "OnFailure", "containers": one()["containers"]})) };
    life.settle().world.sandbox.as_mut().unwrap().ready = false;
    assert!(life.settle().trace.ends_with("Running c:ready#1 wake=-\n"), "{}", life.trace);
}

#[test]
fn the_exit_code_decides_after_a_lost_sandbox_where_the_kubelet_lets_it() {
    for (policy, code, phase) in
        [("Never", 0, "Succeeded"), ("Never", 1, "Failed"), ("OnFailure", 0, "Succeeded"), ("OnFailure", 1, "Pending")]
    {
        let mut life = Life { stop_code: code, ..Life::new(with_inits(policy)) };
        life.settle().exit("a", 0).settle().exit("b", 0).settle().world.sandbox.as_mut().unwrap().ready = false;
        life.settle();
        assert_eq!(life.pod.text("status.phase"), phase, "{}", life.trace);
    }
}

#[test]
fn a_pod_without_a_sandbox_is_unready_and_ends_alike_if_the_worker_restarts() {
    for (policy, phase) in [("Never", "Succeeded"), ("OnFailure", "Running")] {
        let container = json!({"name": "c", "image": "i:1", "lifecycle": {"preStop": {"sleep": {"seconds": 9}}}});
        let mut life = Life::new(json!({"restartPolicy": policy, "containers": [container]}));
        life.settle().world.sandbox.as_mut().unwrap().ready = false;
        assert!(life.settle().conditions().contains("\nReady=False"));
        assert_eq!(life.worker_restarts().exit("c", 0).settle().pod.text("status.phase"), phase);
    }
}

#[test]
fn nothing_runs_after_an_init_container_that_lost_its_sandbox_and_cannot_restart() {
    let mut life = Life { stop_code: 0, ..Life::new(with_inits("Never")) };
    life.settle().world.sandbox.as_mut().unwrap().ready = false;
    assert_eq!(life.settle().pod.text("status.phase"), "Failed");
    assert!(!life.trace.contains("start b"), "{}", life.trace);
}
