//! Data, restart policies and names, in a first import and in a later one.

use super::*;
use compose::{SECRETS_DIGEST, earlier_workload};
use inventory::pods;
use objects::views::PodSpec;

/// Each line is `NAME: KEYS`. The cluster has two workers, and the objects in `present`.
fn import(services: &str, present: &[Value]) -> Inventory {
    let services = services.lines().map(|line| format!("  {}}}\n", line.trim().replacen(':', ": {image: i,", 1)));
    let file = format!("services:\n{}networks: {{closed: {{internal: true}}}}", String::from_iter(services));
    let node = |name: &str| {
        let metadata = json!({"name": name, "annotations": {"balsa.dev/capabilities": "image-contents"}});
        json!({"kind": "Node", "metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    };
    let cluster = ["n1", "n2"].map(node).into_iter().chain(present.to_vec()).collect();
    objects_of(&project(&[("compose.yaml", &file), ("up/sub/file", "x")], &cluster).unwrap()).into_iter().collect()
}

fn pod<'a>(imported: &'a Inventory, name: &str) -> &'a Value {
    earlier_workload(imported, "shop", name).unwrap().at("spec.template")
}

fn claims(imported: &Inventory, name: &str) -> String {
    Vec::from_iter(pods::claims(PodSpec::of(&pod(imported, name)["spec"]))).join(" ")
}

fn level_4_claim(name: &str) -> Value {
    let annotations = json!({crate::target::DIGEST: "d", objects::storage::SELECTED_NODE: "n2"});
    json!({"kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "shop", "annotations": annotations}})
}

#[test]
fn a_policy_admits_no_project_that_is_imported_into_its_namespace_later() {
    let first = import("a: restart: always", &[]);
    let policy = first.get("NetworkPolicy", "shop", "a").unwrap();
    let peers = policy["spec"]["ingress"][0]["from"].as_array().unwrap();
    let admits =
        |workload: &Value| peers.iter().any(|peer| pods::selects(&peer["podSelector"], &workload["spec"]["template"]));
    assert!(admits(first.get("Deployment", "shop", "a").unwrap()));
    let other = "name: blog\nservices: {b: {image: i, restart: always}}";
    let later = objects_of(&project(&[("compose.yaml", other)], &Inventory::default()).unwrap());
    assert!(!admits(later.iter().find(|object| object["kind"] == "Deployment").unwrap()));
}

#[test]
fn services_that_share_data_have_one_node_and_others_are_free() {
    let services = "a: volumes: ['x:/x']\n b: volumes: ['y:/y']\n c: volumes_from: [a, b]
        host: volumes: ['/srv:/srv']\n alone: volumes: ['z:/z']\n free: volumes: ['/etc/localtime:/etc/localtime:ro']";
    for (present, shared) in [(vec![], "n1"), (vec![level_4_claim("y")], "n2")] {
        let imported = import(services, &present);
        let node = |name: &str| pod(&imported, name)["spec"]["nodeSelector"][pods::HOSTNAME].as_str().unwrap_or("");
        assert_eq!(["a", "b", "c", "host", "alone", "free"].map(node), [shared, shared, shared, "n1", "", ""]);
    }
}

#[test]
fn only_a_deployment_that_shares_nothing_but_claims_follows_them() {
    let services = "a: volumes: ['x:/x'], restart: always\n job: volumes: ['x:/x']
        host: volumes: ['/srv:/srv', 'y:/y'], restart: always\n alone: volumes: ['z:/z'], restart: always";
    let imported = import(services, &[]);
    let follows = |name: &str| {
        earlier_workload(&imported, "shop", name).unwrap().annotation(objects::volumes::moves::FOLLOWS).is_some()
    };
    assert_eq!(["a", "job", "host", "alone"].map(follows), [true, false, false, false]);
}

#[test]
fn different_volumes_have_different_claims_and_keep_them() {
    let both = "a: volumes: ['x_y:/1']\n b: volumes: ['x-y:/1']";
    let first = import("a: volumes: ['x_y:/1']", &[]);
    let second = import(both, &Vec::from_iter(first.all("PersistentVolumeClaim", "shop").cloned()));
    assert_eq!([claims(&first, "a"), claims(&second, "a")], ["x-y"; 2]);
    assert_ne!(claims(&second, "b"), "x-y");
    let fresh = import("a: volumes: ['x_y:/1', 'x-y:/2', './a/b:/3', './a-b:/4', './A-b:/5', 'bind-a-b:/6']", &[]);
    assert_eq!(fresh.all("PersistentVolumeClaim", "shop").count(), 6);
    // Feature level 4 has put the data of both into one claim.
    let older = import(both, &[level_4_claim("x-y")]);
    assert_eq!([claims(&older, "a"), claims(&older, "b")], ["x-y"; 2]);
}

#[test]
fn a_directory_is_a_claim_if_it_is_written_or_was_one() {
    let shared = import("a: volumes: ['./up:/up']\n b: volumes: ['./up/sub/:/www:ro']", &[]);
    assert_eq!([claims(&shared, "a"), claims(&shared, "b")], ["bind-up"; 2]);
    assert_eq!(pod(&shared, "b")["spec"]["containers"][0]["volumeMounts"][0]["subPath"], "sub");
    assert_eq!(claims(&import("a: volumes: ['./up:/up:ro']", &[]), "a"), "");
    assert_eq!(claims(&import("a: volumes: ['./up:/up:ro']", &[level_4_claim("bind-up")]), "a"), "bind-up");
}

#[test]
fn the_kind_follows_the_restart_policy() {
    for (keys, kind) in [
        ("", "Job"),
        ("restart: on-failure, expose: [80]", "Job"),
        ("restart: unless-stopped", "Deployment"),
        ("deploy: {restart_policy: {condition: any}}", "Deployment"),
        ("ports: ['80:80']", "Deployment"),
        ("deploy: {mode: global}", "DaemonSet"),
    ] {
        let imported = import(&format!("z: {keys}\n a: depends_on: [z]"), &[]);
        assert!(imported.get(kind, "shop", "z").is_some(), "{keys}");
        let awaited: Value = pod(&imported, "a").annotation(objects::compose::DEPENDS_ON).unwrap().parse().unwrap();
        assert_eq!(awaited, json!([{"kind": kind, "name": "z", "condition": "Started"}]));
    }
}

#[test]
fn an_internal_network_leads_only_to_its_services_and_dns() {
    let imported = import("a: networks: [closed], ports: ['80:80']\n b: networks: [closed, default]", &[]);
    let n_rules = |name: &str| imported.get("NetworkPolicy", "shop", name).unwrap().items("spec.egress").len();
    assert_eq!((n_rules("a"), n_rules("b"), imported.get("Service", "shop", "a-published")), (2, 0, None));
}

#[test]
fn an_older_worker_gets_nothing_that_it_would_ignore() {
    let imported = import("a: user: app\n b: depends_on: [c]\n c: ", &[json!({"kind": "Node"})]);
    assert_eq!(
        (earlier_workload(&imported, "shop", "a"), pod(&imported, "b").at("spec.schedulingGates")),
        (None, &Value::Null)
    );
    assert_eq!(imported.get("Service", "shop", "c").unwrap()["spec"]["clusterIP"], "None");
}

#[test]
fn cycles_are_errors() {
    for (file, expected) in [
        ("include: [compose.yaml, compose.yaml]", "include each other"),
        ("services: {a: {extends: b}, b: {extends: a}}", "extend each other"),
        ("services: {a: {depends_on: [b]}, b: {links: [a]}}", "cycle among a, b"),
    ] {
        let error = project(&[("compose.yaml", file)], &Inventory::default()).unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    }
}

#[test]
fn the_manifests_read_back_and_hide_secret_values() {
    let file = "services: {a: {image: i, environment: {KEY: hidden}, command: ['no', '022', '1e3', '1_0', '~', \"\\ta\\nb\\n\", \" a\\n\\nb \"]}}";
    let report = project(&[("compose.yaml", file)], &Inventory::default()).unwrap();
    let [hiding, showing] = [false, true].map(|shows| crate::manifests::yaml(&report, shows, false).unwrap());
    assert_eq!(cli_support::manifests::parse(showing.as_bytes()).unwrap(), objects_of(&report));
    assert!(showing.contains("aGlkZGVu") && !hiding.contains("aGlkZGVu") && hiding.contains("[KEY]"));
    assert!(!hiding.contains(SECRETS_DIGEST) && !hiding.contains('\t'));
}

#[test]
fn the_manifest_of_a_scheduled_service_has_no_digest_of_its_secrets() {
    let file = "services: {a: {image: i, environment: {KEY: weak}, x-balsa-schedule: '0 3 * * *'}}";
    let report = project(&[("compose.yaml", file)], &Inventory::default()).unwrap();
    let manifests = crate::manifests::yaml(&report, false, false).unwrap();
    assert!(manifests.contains("CronJob") && !manifests.contains(SECRETS_DIGEST), "{manifests}");
}

#[test]
fn only_a_secret_has_the_value_of_a_variable_in_a_command_or_label() {
    let file = "services: {a: {image: i, restart: always, command: 'run --pin=$PIN', labels: {key: $PIN}}}";
    let [first, second] = ["PIN=hunter2", "PIN=rotated"]
        .map(|variables| project(&[("compose.yaml", file), (".env", variables)], &Inventory::default()).unwrap());
    let [manifests, later] = [&first, &second].map(|report| crate::manifests::yaml(report, false, false).unwrap());
    assert!(!manifests.contains("hunter2") && manifests.contains("[BALSA_ARGUMENT_0]"), "{manifests}");
    assert_eq!(manifests, later, "the new value overwrites the Secret, and no digest depends on it");
    let workload = |report: &Report| objects_of(report).into_iter().find(|one| one["kind"] == "Deployment").unwrap();
    assert_ne!(workload(&first), workload(&second), "the new value replaces the pods");
}

#[test]
fn data_stays_in_its_claim_when_the_file_names_it_differently() {
    let import =
        |file: &str, present: Vec<Value>| project(&[("compose.yaml", file)], &present.into_iter().collect()).unwrap();
    let first = "services: {a: {image: i, volumes: ['./d/db:/1', 'v:/2']}, b: {image: i, volumes: ['./d:/1']}}";
    let renamed = "services: {a: {image: i, volumes: ['./d/db:/1', 'w:/2']}}\nvolumes: {w: {name: shop_v}}";
    let present = objects_of(&import(first, Vec::new()));
    assert_eq!(claims(&objects_of(&import(renamed, present.clone())).into_iter().collect(), "a"), "bind-d v");
    assert!(import(&renamed.replace("shop_v", "other"), present).text().contains("no longer mounts the claim v"));
}
