//! In-place resize.

use super::*;

fn running(policy: &str) -> Life {
    let mut spec = one();
    spec["restartPolicy"] = "OnFailure".into();
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}, "limits": {"memory": "100"}});
    spec["containers"][0]["resizePolicy"] = json!([{"resourceName": "memory", "restartPolicy": policy}]);
    let mut life = Life::new(spec);
    life.memory.support.resizing = true;
    life.settle();
    life.trace.clear();
    life
}

impl Life {
    fn resize(&mut self, path: &str, amount: &str) -> &mut Life {
        self.pod["spec"]["containers"][0]["resources"].set(path, amount);
        self
    }

    fn actual(&self, path: &str) -> &str {
        self.pod["status"]["containerStatuses"][0]["resources"].text(path)
    }
}

#[test]
fn a_container_restarts_only_for_a_resource_whose_policy_says_so() {
    let mut life = running("RestartContainer");
    life.resize("requests.cpu", "2").settle();
    life.resize("limits.memory", "200").settle();
    life.expect(expect![[r#"
          resize ["c"]
        Running c:ready#0 wake=-
          resize []
          stop c0 within 30s
          start c1
        Running c:ready#1 wake=-
    "#]]);
    assert_eq!((life.actual("requests.cpu"), life.actual("limits.memory")), ("2", "200"));
}

#[test]
fn a_container_that_exits_cleanly_for_its_resize_has_not_succeeded() {
    let mut life = running("RestartContainer");
    life.resize("limits.memory", "200");
    step(&life.pod, false, &life.world, &mut life.memory, life.now, "h");
    life.exit("c", 0).settle();
    assert!(life.trace.ends_with("Running c:ready#1 wake=-\n"), "{}", life.trace);
}

#[test]
fn a_failed_resize_is_a_condition_and_is_retried_by_the_next_worker() {
    let mut life = running("NotRequired");
    life.resize_error = Some("in use".into());
    life.resize("limits.memory", "50").settle();
    assert!(life.conditions().ends_with("PodResizeInProgress=True Error: in use\n"), "{}", life.conditions());
    assert_eq!(life.actual("limits.memory"), "100");
    life.resize_error = None;
    life.worker_restarts().memory.support.resizing = true;
    life.settle();
    assert!(!life.conditions().contains("Resize"), "{}", life.conditions());
    assert_eq!(life.actual("limits.memory"), "50");
    assert_eq!(life.notes, ["ResizeError", "ResizeCompleted"]);
}

#[test]
fn a_size_is_deferred_by_other_pods_and_infeasible_beyond_the_node() {
    let pod = |cpu: &str| json!({"spec": {"containers": [{"resources": {"requests": {"cpu": cpu}}}]}});
    let node = Node { allocatable: [("cpu".into(), 4_000)].into(), ..Node::default() };
    let verdict = |from: &str, to: &str| {
        resize::fits((&pod(from), &pod(to)), [pod("2")].iter(), &node).map_err(|pending| pending.reason())
    };
    assert_eq!(
        [verdict("1", "2"), verdict("1", "3"), verdict("1", "5"), verdict("9", "8")],
        [Ok(()), Err("Deferred"), Err("Infeasible"), Ok(())]
    );
}
