//! Releases and the nodes of their data.

use super::scenarios::{WEB, check, world};
use super::world::World;
use crate::object::LiveState;
use crate::plan::{Mode, Plan};
use crate::render::DesiredState;
use inventory::pods::HOSTNAME;
use objects::storage::SELECTED_NODE;
use objects::{Value, ValueExt, json};

const WORKER: &str = "worker: {build: web, restart: always, command: [work], volumes: ['uploads:/a', 'other:/b']}";

fn with_uploads() -> (World, String) {
    let mut world = world();
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let metadata = json!({"name": "first", "labels": {"kubernetes.io/arch": "amd64"}, "annotations": {"balsa.dev/capabilities": "image-contents"}});
    world.cluster.objects.insert("Node first".into(), json!({"kind": "Node", "metadata": metadata, "status": status}));
    let web = WEB.replacen('{', "{volumes: ['uploads:/a'], ", 1);
    check(&mut world, &[&web, WORKER], "", "ok");
    (world, web)
}

#[test]
fn claims_that_belong_together_start_on_one_node_which_no_release_records() {
    let (mut world, web) = with_uploads();
    let node =
        |claim: &str| world.cluster.get("PersistentVolumeClaim", "shop", claim).unwrap().annotation(SELECTED_NODE);
    assert_eq!(["uploads", "other"].map(node), [Some("first"); 2]);
    assert!(!json!(world.history("shop").0[0].contents.objects).to_string().contains("first"));
    for claim in world.cluster.objects.values_mut().filter(|object| object["kind"] == "PersistentVolumeClaim") {
        claim.object("metadata.annotations").insert(SELECTED_NODE.into(), "second".into());
    }
    check(&mut world, &[&web, WORKER], "", "ok No changes.");
}

#[test]
fn a_release_of_level_6_loses_its_node_and_the_users_constraint_stays() {
    let (mut world, _) = with_uploads();
    let mut release = world.history("shop").0.remove(0);
    for workload in release.contents.objects.iter_mut().filter(|object| object["kind"] == "Deployment") {
        workload.set("spec.template.spec.nodeSelector", json!({HOSTNAME: "first"}));
        let mut live = crate::merge::body(workload, None);
        live.set("spec.template.spec.nodeSelector", json!({HOSTNAME: "second", "disk": "ssd"}));
        world.cluster.put(live);
    }
    world.cluster.put(release.secret("shop", "shop").unwrap());
    let wanted = DesiredState { contents: world.history("shop").0.remove(0).contents, ..DesiredState::default() };
    let live = LiveState { project: "shop", namespace: "shop", cluster: &world.cluster.inventory() };
    let plan = Plan::of(&wanted, live, Mode::Restore { lasting_jobs: &Default::default() }, Default::default());
    let selector = |body: Value| body["spec"]["template"]["spec"]["nodeSelector"].clone();
    let selectors = Vec::from_iter(plan.writes().map(|write| selector(write.body(live.counterpart(&write.object)))));
    assert_eq!(selectors, [json!({"disk": "ssd"}), json!({"disk": "ssd"})]);
}
