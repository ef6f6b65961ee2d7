//! A container's own restart policy, and its rules for exit codes.

use super::*;

fn container(name: &str, policy: &str, rule: Option<(&str, &str, i64)>) -> Value {
    let rules = rule.map(
        |(action, operator, code)| json!({"action": action, "exitCodes": {"operator": operator, "values": [code]}}),
    );
    json!({"name": name, "image": "i:1", "restartPolicy": policy, "restartPolicyRules": Vec::from_iter(rules)})
}

fn last_line(life: &Life) -> &str {
    life.trace.lines().last().unwrap()
}

#[test]
fn a_rule_goes_before_the_containers_policy_and_that_before_the_pods() {
    for (of_pod, own, rule, code, expected) in [
        ("Always", "Never", None, 0, "Succeeded c:Completed#0"),
        ("Always", "Never", None, 1, "Failed c:Error#0"),
        ("Always", "OnFailure", None, 0, "Succeeded c:Completed#0"),
        ("Never", "OnFailure", None, 1, "Running c:ready#1"),
        ("Never", "Always", None, 0, "Running c:ready#1"),
        ("Never", "Never", Some(("Restart", "In", 42)), 42, "Running c:ready#1"),
        ("Never", "Never", Some(("Restart", "In", 42)), 1, "Failed c:Error#0"),
        ("Never", "Never", Some(("Restart", "NotIn", 1)), 0, "Running c:ready#1"),
        ("Never", "Never", Some(("Restart", "NotIn", 1)), 1, "Failed c:Error#0"),
    ] {
        let mut life = Life::new(json!({"restartPolicy": of_pod, "containers": [container("c", own, rule)]}));
        life.settle().exit("c", code).settle();
        assert!(last_line(&life).starts_with(expected), "{of_pod} {own} {rule:?} {code}:\n{}", life.trace);
    }
}

#[test]
fn a_container_that_always_restarts_is_no_sidecar() {
    let mut life = Life::new(json!({"restartPolicy": "Never", "containers": [container("c", "Always", None)]}));
    life.settle().world.sandbox.as_mut().unwrap().ready = false;
    assert!(last_line(life.settle()).starts_with("Running c:ready#1"), "{}", life.trace);
}

#[test]
fn an_init_container_has_its_own_policy() {
    for (of_pod, own, rule, code, expected) in [
        ("Always", "Never", None, 1, "Failed a:Error#0"),
        ("Never", "OnFailure", None, 1, "Pending a:running#1"),
        ("Never", "Never", Some(("Restart", "In", 42)), 42, "Pending a:running#1"),
        ("Never", "Never", Some(("Restart", "In", 0)), 0, "Running a:Completed#0"),
    ] {
        let mut spec = with_inits(of_pod);
        spec["initContainers"] = json!([container("a", own, rule)]);
        let mut life = Life::new(spec);
        life.settle().exit("a", code).settle();
        assert!(last_line(&life).starts_with(expected), "{of_pod} {own} {rule:?} {code}:\n{}", life.trace);
    }
}

#[test]
fn a_container_that_is_lost_with_its_host_counts_as_killed() {
    for (code, expected) in [(137, "Running c:ready#1"), (42, "Failed c:ContainerStatusUnknown#0")] {
        let only = container("c", "Never", Some(("Restart", "In", code)));
        let mut life = Life::new(json!({"restartPolicy": "Always", "containers": [only]}));
        life.settle().worker_restarts().world = World::default();
        assert!(last_line(life.settle()).starts_with(expected), "{}", life.trace);
    }
}

#[test]
fn an_init_container_that_is_not_retried_still_prepares_a_new_sandbox() {
    let mut spec = with_inits("Always");
    spec["initContainers"] = json!([container("a", "Never", None)]);
    let mut life = Life::new(spec);
    life.settle().exit("a", 0).settle().worker_restarts().world = World::default();
    assert!(last_line(life.settle()).starts_with("Pending a:running#1"), "{}", life.trace);
    assert!(last_line(life.exit("a", 0).settle()).starts_with("Running a:Completed#1 c:ready#1"), "{}", life.trace);
}

/// The init container `a`, the sidecar `s`, and the containers `c` and `d`, of which `c` has just exited with 88.
fn triggered() -> Life {
    let inits = [container("a", "Never", None), container("s", "Always", None)];
    let mains = [container("c", "Never", Some(("RestartAllContainers", "In", 88))), container("d", "Never", None)];
    let mut life = Life::new(json!({"restartPolicy": "Never", "initContainers": inits, "containers": mains}));
    life.settle().exit("a", 0).settle().exit("c", 88);
    life.trace.clear();
    life
}

#[test]
fn a_rule_restarts_all_containers_in_the_same_sandbox() {
    let mut life = triggered();
    life.settle().exit("a", 0).settle().expect(expect![[r#"
          stop s0 within 2s
          stop d0 within 2s
          start a1
        Pending a:running#1 s:RestartingAllContainers#0 c:RestartingAllContainers#0 d:RestartingAllContainers#0 wake=-
          start s1
          start c1
          start d1
        Running a:Completed#1 s:ready#1 c:ready#1 d:ready#1 wake=-
    "#]]);
    assert!(life.conditions().contains("AllContainersRestarting=False"));
    life.exit("c", 0).exit("d", 0).settle();
    assert!(last_line(&life).starts_with("Succeeded"), "{}", life.trace);
}

#[test]
fn a_restart_of_all_containers_continues_after_a_restart_of_the_worker() {
    for n_steps in 1..=3 {
        let mut life = triggered();
        for remaining in (0..n_steps).rev() {
            let step = step(&life.pod, false, &life.world, &mut life.memory, life.now, "h");
            life.pod.set("status", step.status);
            if remaining > 0 {
                step.actions.into_iter().for_each(|action| drop(life.perform(action)));
            }
        }
        life.worker_restarts().settle().exit("a", 0).settle();
        let expected = "Running a:Completed#1 s:ready#1 c:ready#1 d:ready#1 wake=-";
        assert_eq!(last_line(&life), expected, "after {n_steps} steps:\n{}", life.trace);
    }
}

#[test]
fn repeated_restarts_of_all_containers_are_backed_off() {
    let mut life = triggered();
    life.settle().exit("a", 0).settle().exit("c", 88).settle();
    assert!(last_line(&life).ends_with("wake=+10000"), "{}", life.trace);
}
