//! Fixtures and seeded properties of apply.

use super::*;
use stdx::Rng;

fn writer(manager: &str) -> Writer<'_> {
    Writer {
        manager,
        api_version: "v1",
        subresource: "",
        time: "",
        shape: Shape::built_in("io.k8s.api.core.v1.Pod"),
        has_status: true,
        creator: None,
    }
}

fn apply(manager: &str, live: &Value, config: &Value, force: bool) -> Result<Value, Status> {
    writer(manager).apply(live, config, force, Ok)
}

fn pod(containers: Value) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"containers": containers}})
}

#[test]
fn two_managers_share_a_keyed_list_and_conflict_on_one_field() {
    let first =
        apply("one", &Value::Null, &pod(json!([{"name": "a", "image": "1", "ports": [{"containerPort": 80}]}])), false)
            .unwrap();
    let ports = json!({"k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}}});
    assert_eq!(
        first.at(PATH)[0]["fieldsV1"],
        json!({"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:name": {}, "f:image": {}, "f:ports": ports}}}})
    );
    let both = apply("two", &first, &pod(json!([{"name": "b", "image": "1"}])), false).unwrap();
    assert_eq!(both.items("spec.containers").iter().map(|container| container.text("name")).collect::<String>(), "ab");
    let rival = pod(json!([{"name": "a", "image": "2"}]));
    assert_eq!(
        apply("two", &both, &rival, false).unwrap_err().message,
        "Apply failed with 1 conflict: conflict with \"one\": .spec.containers[name=\"a\"].image"
    );
    assert_eq!(
        apply("two", &both, &rival, true).unwrap()["spec"]["containers"],
        json!([{"name": "a", "image": "2", "ports": [{"containerPort": 80}]}])
    );
    assert!(
        apply("one", &first, &pod(json!([{"name": "a"}, {"name": "a"}])), false)
            .unwrap_err()
            .message
            .contains(".spec.containers: an item")
    );
}

#[test]
fn kubectl_takes_over_what_it_applied_client_side_and_nothing_else() {
    let mut live = pod(json!([{"name": "a", "image": "1"}]));
    live["metadata"]["annotations"] = json!({LAST_APPLIED: live.to_string()});
    live["spec"]["hostname"] = "set-by-another".into();
    let mut config = pod(json!([{"name": "a", "image": "2"}]));
    assert_eq!(
        [apply("kubectl", &live, &config, false).is_ok(), apply("other", &live, &config, false).is_ok()],
        [true, false]
    );
    config["spec"]["hostname"] = "mine".into();
    assert!(
        apply("kubectl", &live, &config, false)
            .unwrap_err()
            .message
            .ends_with("\"before-first-apply\" using v1: .spec.hostname")
    );
}

#[test]
fn a_struct_that_loses_its_last_field_keeps_its_other_manager() {
    let with = |spec: Value| json!({"metadata": {"name": "p"}, "spec": spec});
    let live = apply("one", &Value::Null, &with(json!({"affinity": {"podAffinity": {}}})), false).unwrap();
    let live = apply("two", &live, &with(json!({"affinity": {}})), false).unwrap();
    let live = apply("one", &live, &with(json!({"hostname": "h"})), false).unwrap();
    assert_eq!(live["spec"], json!({"hostname": "h"}));
    let other = live.items(PATH).iter().find(|entry| entry["manager"] == "two").unwrap();
    assert_eq!(other["fieldsV1"], json!({"f:spec": {"f:affinity": {}}}));
}

#[test]
fn a_null_key_names_the_item_with_the_default() {
    let with = |protocol: Value| pod(json!([{"name": "a", "ports": [{"containerPort": 80, "protocol": protocol}]}]));
    let live = apply("one", &Value::Null, &with("TCP".into()), false).unwrap();
    let live = apply("two", &live, &with(Value::Null), false).unwrap();
    assert_eq!(live["spec"]["containers"][0].items("ports").len(), 1);
}

fn configuration(rng: &mut Rng) -> Value {
    let (mut config, mut containers) = (json!({"metadata": {"name": "p"}}), Vec::new());
    for name in ["a", "b", "c"] {
        if rng.chance(1, 2) {
            config["metadata"]["labels"][name] = rng.below(2).to_string().into();
        }
        if rng.chance(1, 2) {
            containers.insert(
                rng.below(containers.len() as u64 + 1) as usize,
                json!({"name": name, "args": [rng.below(2).to_string()]}),
            );
        }
    }
    if !containers.is_empty() {
        config["spec"]["containers"] = containers.into();
    }
    config
}

#[test]
fn apply_is_idempotent_keeps_the_fields_of_others_and_leaves_nothing_unowned() {
    let shape = writer("").shape;
    for seed in 0..300 {
        let (rng, mut live) = (&mut Rng::new(seed), Value::Null);
        for _ in 0..12 {
            let (manager, config, force) =
                (["one", "two", "three"][rng.below(3) as usize], configuration(rng), rng.chance(1, 2));
            let Ok(next) = apply(manager, &live, &config, force) else {
                assert!(!force, "seed {seed}");
                continue;
            };
            assert_eq!(apply(manager, &next, &config, false).unwrap(), next, "seed {seed}");
            let wanted = claimed(shape, &config).unwrap();
            let (changed, removed) = compare(shape, &config, &next);
            assert!(
                changed.common(&wanted).is_empty() && removed.is_empty(),
                "seed {seed}: the configuration is in effect"
            );
            let (changed, removed) = compare(shape, &live, &next);
            for entry in entries_of(&live).unwrap().iter().filter(|entry| entry.head["manager"] != manager) {
                assert!(
                    entry.fields.common(&removed).is_empty() && (force || entry.fields.common(&changed).is_empty()),
                    "seed {seed}"
                );
            }
            live = next;
        }
        let empty = json!({"metadata": {"name": "p"}});
        assert_eq!(
            ["one", "two", "three"].iter().fold(live, |live, manager| apply(manager, &live, &empty, false).unwrap()),
            empty,
            "seed {seed}"
        );
    }
}

#[test]
fn a_creator_that_is_recorded_can_hand_its_fields_to_an_apply() {
    let mut live = pod(json!([{"name": "a", "image": "1", "readinessProbe": {"httpGet": {"port": 80, "path": "/"}}}]));
    writer("helm").create(&mut live);
    assert_eq!([live.at(PATH)[0].text("manager"), live.at(PATH)[0].text("operation")], ["helm", "Update"]);
    // Clients migrate by renaming their own entry.
    live["metadata"]["managedFields"][0]["operation"] = "Apply".into();
    let applied = apply("helm", &live, &pod(json!([{"name": "a", "image": "2"}])), false).unwrap();
    assert_eq!(applied["spec"]["containers"], json!([{"name": "a", "image": "2"}]));
}

#[test]
fn what_admission_adds_to_a_pod_has_no_manager() {
    let spec = json!({"priority": 0, "serviceAccountName": "default", "hostname": "h"});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": spec});
    let fields = crate::managed::creator::of_stored(crate::managed::Shape::built_in("io.k8s.api.core.v1.Pod"), &pod);
    assert_eq!(fields.to_json()["f:spec"], json!({"f:hostname": {}}));
}

#[test]
fn an_applied_empty_list_is_not_pruned() {
    let list = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}});
    let schema =
        crd::Schema::of_resource(&json!({"type": "object", "properties": {"l": list}}), "", &mut Default::default());
    let writer = crate::managed::Writer {
        manager: "a",
        api_version: "v1",
        subresource: "",
        time: "",
        shape: crate::managed::Shape::Custom(&schema),
        has_status: false,
        creator: None,
    };
    let live = writer.apply(&Value::Null, &json!({"l": ["a"]}), false, Ok).unwrap();
    assert_eq!(writer.apply(&live, &json!({"l": []}), false, Ok).unwrap()["l"], json!([]));
}
