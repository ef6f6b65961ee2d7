//! When problems open and close, who sees them, and what is no problem.

use super::{CRASH, NODE_DOWN, World};
use objects::problem::{ObjectName, Severity};
use objects::registry;

fn broken(changes: &str) -> World {
    let mut world = World::new();
    world.change(changes);
    world.run(30);
    world
}

#[test]
fn what_is_planned_or_has_ended_well_is_no_alarm() {
    let job = "metadata: {ownerReferences: [{apiVersion: batch/v1, kind: Job, name: j, uid: j, controller: true}]}";
    let retried = format!(
        "Job j {{status: {{failed: 2, conditions: [{{type: Complete, status: 'True'}}]}}}}
         Pod j-1 {{{job}, status: {{phase: Failed}}}}"
    );
    let throttled = format!(
        "Job j {{}}\nPod j-1 {{{job}, status: {{conditions: [{{type: Ready, status: 'True'}}]}}}}
         Event j.1 {{type: Warning, reason: FailedCreate, involvedObject: {{uid: j}}, lastTimestamp: '2100-01-01T00:00:00Z'}}"
    );
    let drained = format!(
        "{NODE_DOWN}\nNode a {{metadata: {{annotations: {{{}: x}}}}, spec: {{unschedulable: true}}}}",
        objects::maintenance::DRAINED
    );
    for changes in [
        "",
        &retried,
        &throttled,
        &drained,
        "Node b {spec: {unschedulable: true}}",
        "Deployment web {spec: {replicas: 0}}\nPod web-1 null\nEndpointSlice web {endpoints: []}",
        "Job migrate {spec: {template: {metadata: {labels: {a: m}}}}}\nService migrate {spec: {selector: {a: m}}}",
        "Node b {spec: {unschedulable: true, taints: [{key: node.kubernetes.io/unschedulable, timeAdded: $START}]}}
         Pod web-1 {spec: {nodeName: null, volumes: []}, status: {conditions: [{type: PodScheduled, status: 'False'}]}}",
        "Node b {spec: {unschedulable: true, taints: [{key: node.kubernetes.io/unschedulable, effect: NoSchedule, \
         timeAdded: $START}, {key: gpu, effect: NoSchedule}, {key: slow, effect: PreferNoSchedule}]}}
         Pod web-1 {spec: {nodeName: null, volumes: [], tolerations: [{key: gpu, operator: Exists}]}, \
         status: {conditions: [{type: PodScheduled, status: 'False'}]}}",
        "Pod steps {spec: {restartPolicy: Never}, status: {containerStatuses: [{name: a, state: {terminated: {exitCode: 0}}}, \
            {name: b, ready: true, state: {running: {startedAt: $START}}}]}}",
        "PersistentVolumeClaim unused {status: {phase: Pending}}",
    ] {
        let mut world = broken(changes);
        assert_eq!(world.run_until(900, |world| !world.alarms().is_empty()), None, "{changes}: {:?}", world.names());
    }
}

#[test]
fn a_new_template_ends_the_evictions_of_the_old_one() {
    let owner = |kind, name| {
        format!("ownerReferences: [{{apiVersion: apps/v1, kind: {kind}, name: {name}, uid: {name}, controller: true}}]")
    };
    let old = owner("ReplicaSet", "web-a");
    let evicted =
        |i| format!("Pod web-{i} {{metadata: {{{old}}}, status: {{phase: Failed, reason: Evicted, message: full}}}}\n");
    let mut world = broken(&String::from_iter((2..5).map(evicted)));
    assert_eq!(world.names(), ["shop/deployment.web Evicted"]);
    world.change(&format!("ReplicaSet web-b {{metadata: {{{}}}}}", owner("Deployment", "web")));
    world.change(&format!("Pod web-1 {{metadata: {{{}}}}}", owner("ReplicaSet", "web-b")));
    world.run(15);
    assert_eq!(world.names(), [""; 0]);
}

fn losing_its_pods(reason: &str) -> World {
    let owner =
        "metadata: {ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: db, controller: true}]}";
    let mut world = broken("StatefulSet db {spec: {replicas: 1}}");
    for _ in 0..3 {
        world.change(&format!("Pod db-0 {{{owner}, status: {{phase: Failed, reason: {reason}, message: full}}}}"));
        world.change(&format!("Pod db-0 null\nPod db-0 {{{owner}}}"));
        world.run(25);
    }
    world
}

#[test]
fn a_stateful_set_that_deletes_its_failed_pods_is_reported() {
    for (reason, expected) in [("Evicted", "Evicted"), ("OutOfcpu", "PodFailed")] {
        assert_eq!(losing_its_pods(reason).names(), [format!("shop/statefulset.db {expected}")]);
    }
}

#[test]
fn a_short_fault_leaves_nothing() {
    let mut world = World::new();
    world.change(NODE_DOWN);
    world.run(10);
    world.repair();
    assert_eq!(world.run_until(60, |world| !world.alarms().is_empty()), None);
    assert_eq!(world.stored(registry::PAST_PROBLEM), []);
}

#[test]
fn volumes_without_a_destination_are_one_notice() {
    let open = broken("").stored(registry::PROBLEM);
    let notices = Vec::from_iter(open.iter().filter(|one| !one.is_copy).map(|one| (one.reason.as_str(), one.severity)));
    assert_eq!(notices, [("NoBackupDestination", Severity::Notice)]);
}

#[test]
fn a_namespace_sees_only_its_own_part_of_a_dead_node() {
    let world = broken(&format!("{NODE_DOWN}\nPod default/other {{spec: {{nodeName: a}}}}"));
    let root = &world.alarms()[0];
    let [ours, theirs] = [ObjectName::new("Ingress", "shop", "site"), ObjectName::new("Pod", "default", "other")];
    assert!(root.concerns(&ours) && root.concerns(&theirs), "{root:?}");
    let open = world.stored(registry::PROBLEM);
    let copy = open.iter().find(|one| one.id() == "shop/node.a").unwrap();
    assert!(copy.concerns(&ours) && !copy.concerns(&theirs) && copy.cause.is_empty() && copy.announcement == 0);
}

#[test]
fn a_dead_node_hides_no_other_fault() {
    let world = broken(&format!("{CRASH}\nNode b {{status: {{conditions: [{{type: Ready, status: Unknown}}]}}}}"));
    assert_eq!(world.names(), ["kube-system/node.b NodeDown", "shop/deployment.web CrashLoop"]);
}

#[test]
fn a_new_leader_keeps_the_problems_and_writes_nothing() {
    let mut world = broken(NODE_DOWN);
    world.run(60);
    let revision = world.view().revision();
    world.elect();
    world.run(300);
    assert_eq!(world.view().revision(), revision);
}

/// `n_minutes` is the window in which the rule counts.
fn assert_outlasts_the_leader(mut world: World, expected: &str, n_minutes: usize) {
    assert_eq!(world.names(), [expected]);
    world.elect();
    assert_eq!(world.run_until(300, |world| world.alarms().is_empty()), None, "{expected} has ended early");
    world.facts.has_started_recently = false;
    assert!(world.run_until(n_minutes * 60, |world| world.alarms().is_empty()).is_some(), "{expected} does not end");
}

#[test]
fn a_new_leader_keeps_the_problem_of_a_flapping_node() {
    let mut world = broken("");
    for status in ["Unknown", "'True'"].repeat(5) {
        let condition = format!("{{type: Ready, status: {status}, lastTransitionTime: '{}'}}", world.now.rfc3339());
        world.change(&format!("Node b {{status: {{conditions: [{condition}]}}}}"));
        world.run(8);
    }
    world.run(40);
    assert_outlasts_the_leader(world, "kube-system/node-flapping.b NodeFlapping", 10);
}

#[test]
fn a_restarted_leader_keeps_the_problem_of_frequent_elections() {
    let mut world = World::new();
    world.facts.n_elections = 8;
    world.run(10);
    world.facts.n_elections = 1;
    world.facts.has_started_recently = true;
    assert_outlasts_the_leader(world, "kube-system/cluster.leader LeaderFlapping", 1);
}

#[test]
fn a_new_leader_keeps_the_problem_of_deleted_evicted_pods() {
    let mut world = losing_its_pods("Evicted");
    world.change("Pod db-0 {status: {conditions: [{type: Ready, status: 'True'}]}}");
    assert_outlasts_the_leader(world, "shop/statefulset.db Evicted", 30);
}

#[test]
fn a_failed_probe_is_a_cause_only_if_it_has_stopped_that_container() {
    let about = "involvedObject: {uid: web-1}, lastTimestamp: $START";
    let cause = |kill: &str| {
        let world = broken(&format!(
            "{CRASH}\nEvent web-1.1 {{type: Warning, reason: Unhealthy, message: Startup probe failed, {about}}}
             Event web-1.2 {{type: Normal, reason: Killing, message: {kill}, {about}}}"
        ));
        world.alarms()[0].cause.clone()
    };
    assert_eq!(cause("Stopping container app"), "app exited with 3");
    assert_eq!(cause("Container other failed startup probe"), "app exited with 3");
    assert_eq!(cause("Container app failed startup probe"), "app exited with 3, after this: Startup probe failed");
}

#[test]
fn a_past_problem_keeps_its_events_for_seven_days() {
    let event = "Event web-1.1 {type: Warning, reason: BackOff, message: restarting, involvedObject: {uid: web-1}}";
    let mut world = broken(&format!("{CRASH}\n{event}"));
    world.repair();
    world.run(30);
    let kept = |world: &World| {
        Vec::from_iter(world.stored(registry::PAST_PROBLEM).iter().map(|one| one.events[0].message.clone()))
    };
    for (n_hours, n_kept) in [(167, 1), (2, 0)] {
        world.now = world.now.plus_secs(n_hours * 3_600);
        world.run(61);
        assert_eq!(kept(&world), vec!["restarting"; n_kept]);
    }
}

#[test]
fn ten_thousand_broken_pods_neither_delay_nor_hide_another_problem() {
    let mut world = World::new();
    let status = "{status: {containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}}";
    world.change(&String::from_iter((0..10_000).map(|i| format!("Pod default/p{i} {status}\n"))));
    world.tick_with(500);
    world.change(CRASH);
    let is_reported = |world: &World| world.names().contains(&"shop/deployment.web CrashLoop".into());
    (0..22).for_each(|_| world.tick_with(500));
    assert!(is_reported(&world), "{:?}", world.names());
    (0..20).for_each(|_| world.tick_with(500));
    assert!(is_reported(&world) && world.alarms().len() == 22, "{:?}", world.names());
}
