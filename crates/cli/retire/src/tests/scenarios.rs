//! Cases that the generator does not make.

use super::plan;
use super::world::{Driven, NODE, World, key};
use crate::drain::{Cluster, Drain};
use crate::forecast::{Fate, Forecast, Goal, Question, forecast};
use generators::maintenance::{Case, Claim, Command, Workload};
use objects::{Value, json, registry};
use std::collections::BTreeMap;
use volume_moves::Need;

/// A Deployment of one replica on the first of two nodes.
fn site() -> (Case, World) {
    let is_plain = |case: &Case| match &case.workloads[..] {
        [one] => one.kind == "Deployment" && one.replicas == 1 && !one.is_idle && one.claims.is_empty(),
        _ => false,
    };
    let cases = (0..).map(Case::of).filter(is_plain).map(|case| (World::of(&case), case));
    let mut cases = cases.filter(|(world, case)| {
        plan(case, world, None).unwrap().pods.iter().any(|pod| matches!(pod.fate, Fate::ReplacedFirst { .. }))
    });
    cases.next().map(|(world, case)| (case, world)).unwrap()
}

#[test]
fn a_replacement_that_admission_would_reject_is_a_loss() {
    let (case, mut world) = site();
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    world.merge(&key(registry::NAMESPACE, "default"), &json!({"metadata": {"labels": labels}}));
    let losses = plan(&case, &world, None).unwrap().losses;
    assert!(losses.iter().any(|loss| loss.contains("would be rejected")), "{losses:?}");
}

#[test]
fn a_repeated_run_fails_while_an_earlier_replacement_is_not_ready() {
    let driven = Driven::new(site().1);
    let drain = Drain { cluster: &driven, node: NODE, interrupts_jobs: false };
    let pod = driven.world.borrow().keys(registry::POD).remove(0);
    let object = driven.world.borrow().get(&pod).unwrap();
    let application = drain.applications(&[object]).unwrap().remove(0);
    drain.confirm(&application).unwrap();
    driven.world.borrow_mut().merge(&pod, &json!({"status": {"conditions": []}}));
    assert!(drain.confirm(&application).unwrap_err().to_string().contains("is not ready after 10 min"));
}

#[test]
fn a_drain_ends_if_its_workload_is_rolled_out_or_scaled_to_zero_meanwhile() {
    let rollout = json!({"template": {"metadata": {"annotations": {"version": "2"}}}});
    for (spec, n_ready) in [(rollout, 1), (json!({"replicas": 0}), 0)] {
        let (case, mut world) = site();
        let planned = plan(&case, &world, None).unwrap();
        world.merge(&key(registry::NODE, NODE), &json!({"spec": {"unschedulable": true}}));
        let mut driven = Driven::new(world);
        driven.interference =
            Box::new(move |world| world.merge(&key(registry::DEPLOYMENT, "w0"), &json!({"spec": spec})));
        Drain { cluster: &driven, node: NODE, interrupts_jobs: false }.run(&planned).unwrap();
        let mut world = driven.world.into_inner();
        world.settle();
        assert_eq!(world.n_ready().values().sum::<usize>(), n_ready);
        assert_eq!(world.view().pods_of_node(NODE).count(), 0);
    }
}

#[test]
fn a_repeated_drain_ends_beside_a_replica_that_is_never_ready() {
    let (case, _) = site();
    let workload = Workload {
        replicas: 2,
        is_one_per_node: false,
        has_host_port: false,
        selects_fast: false,
        budget: None,
        ..case.workloads[0].clone()
    };
    let mut world = with_claims(&[], vec![workload]);
    let pods = world.keys(registry::POD);
    world.merge(&pods[0], &json!({"spec": {"nodeName": "n1"}, "status": {"conditions": []}}));
    world.merge(&pods[1], &json!({"spec": {"nodeName": NODE}}));
    world.merge(&key(registry::NODE, NODE), &json!({"spec": {"unschedulable": true}}));
    world.now = world.now.plus_ms(200_000);
    let marked = world.get(&pods[1]).unwrap();
    let driven = Driven::new(world);
    driven.replace_first(&marked).unwrap();
    driven.world.borrow_mut().settle();
    assert!(driven.world.borrow().get(&pods[1]).is_some());
    let planned = retirement(&driven.world.borrow(), &BTreeMap::new());
    Drain { cluster: &driven, node: NODE, interrupts_jobs: false }.run(&planned).unwrap();
    assert!(driven.world.borrow().get(&pods[1]).is_none());
}

fn retirement(world: &World, needs: &BTreeMap<String, Need>) -> Forecast {
    let question =
        Question { node: NODE, goal: Goal::Retire, to: None, needs, can_replace_first: true, now: world.now };
    forecast(&world.view(), question).unwrap()
}

/// Two nodes, of which only the first is fast, with these claims on the first.
fn with_claims(names: &[&str], workloads: Vec<Workload>) -> World {
    let node = |is_fast| generators::maintenance::Node { is_fast, is_dedicated: false, cpu: 10, disk_gib: 10 };
    let claims = names.iter().map(|name| Claim { name: name.to_string(), is_sized: true, gib: 1, node: 0 }).collect();
    World::of(&Case { command: Command::Retire, to: None, nodes: vec![node(true), node(false)], claims, workloads })
}

fn add_pod(world: &mut World, owner: &str, node: &str, path: &str, is_read_only: bool) {
    let owner = json!({"apiVersion": "apps/v1", "kind": owner, "name": "o", "uid": owner, "controller": true});
    let mount = json!({"name": "data", "mountPath": "/data", "readOnly": is_read_only});
    let spec = json!({
        "nodeName": node, "containers": [{"name": "c", "image": "i:1", "volumeMounts": [mount]}],
        "volumes": [{"name": "data", "hostPath": {"path": path}}],
    });
    let metadata = json!({"namespace": "default", "name": node, "uid": node, "ownerReferences": [owner]});
    world.store(key(registry::POD, node), &json!({"metadata": metadata, "spec": spec, "status": {"phase": "Running"}}));
}

#[test]
fn a_host_path_is_a_loss_if_a_pod_can_write_to_it() {
    for (owner, path, is_read_only, n_losses) in [
        ("StatefulSet", "/srv/data", false, 1),
        ("StatefulSet", "/srv/data", true, 0),
        ("DaemonSet", "/srv/data", false, 1),
        ("DaemonSet", "/srv/data", true, 0),
        ("DaemonSet", "/var/lib/kubelet/plugins", false, 0),
    ] {
        let mut world = with_claims(&[], Vec::new());
        add_pod(&mut world, owner, NODE, path, is_read_only);
        add_pod(&mut world, owner, "n1", path, is_read_only);
        let planned = retirement(&world, &BTreeMap::new());
        assert_eq!(planned.losses.len(), n_losses, "{owner}: {planned:?}");
        assert!(planned.losses.iter().all(|loss| loss.contains(path)), "{planned:?}");
    }
}

#[test]
fn files_that_share_blocks_and_would_not_fit_block_the_plan() {
    let world = with_claims(&["data"], Vec::new());
    let blockers = |mib: u64| {
        let need = Need { bytes: mib << 20, room_bytes: Some(1000 << 20) };
        Vec::from_iter(retirement(&world, &[("data".into(), need)].into()).blockers)
    };
    assert_eq!(blockers(1000), [""; 0]);
    assert!(blockers(1500)[0].contains("enlarge the claim by 650 MiB"), "{:?}", blockers(1500));
}

#[test]
fn the_volume_of_an_idle_workload_that_fits_nowhere_moves_with_a_loss() {
    let plain = site().0.workloads.remove(0);
    let workload = Workload { is_idle: true, selects_fast: true, claims: vec!["data".into()], budget: None, ..plain };
    let planned = retirement(&with_claims(&["data"], vec![workload]), &BTreeMap::new());
    assert_eq!((planned.moves[0].to.as_deref(), planned.blockers.len()), (Some("n1"), 0), "{planned:?}");
    assert!(planned.losses.iter().any(|loss| loss.contains("could run nowhere")), "{planned:?}");
}

#[test]
fn the_claims_of_a_finished_compose_service_move_together() {
    let claims = vec!["a".into(), "b".into()];
    let workload = Workload { kind: "Job", is_idle: true, claims, budget: None, ..site().0.workloads.remove(0) };
    let n_moves = |annotations: Value| {
        let mut world = with_claims(&["a", "b"], vec![Workload { selects_fast: false, ..workload.clone() }]);
        let status = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        world.merge(
            &key(registry::JOB, &workload.name),
            &json!({"metadata": {"annotations": annotations}, "status": status}),
        );
        retirement(&world, &BTreeMap::new()).moves.len()
    };
    assert_eq!(n_moves(json!({objects::compose::REPLACE_DELETED_PODS: "true"})), 1);
    assert_eq!(n_moves(json!({})), 2);
}

#[test]
fn a_rate_that_the_masters_would_reject_is_no_valid_argument() {
    assert_eq!(["50Mi", "1", "fast"].map(|text| crate::rate(text).is_ok()), [true, false, false]);
}
