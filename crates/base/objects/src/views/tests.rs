//! Views of stored bytes agree with views of trees, on generated objects.

use super::*;
use crate::{Key, KindId, Record, Revision, Value, json, record};
use stdx::Rng;

const NAMES: [&str; 8] = ["a", "ab", "", "é", "a\"", "a\\", "}:,", "z\n"];

fn name(rng: &mut Rng) -> &'static str {
    NAMES[rng.below(NAMES.len() as u64) as usize]
}

fn generate(rng: &mut Rng, depth: usize) -> Value {
    let n = rng.below(6);
    match rng.below(if depth == 0 { 5 } else { 10 }) {
        0 => [Value::Null, true.into(), false.into(), 1.5.into(), u64::MAX.into(), 0.into()][n as usize].clone(),
        1 => (rng.next_u64() as i64 >> (10 * n)).into(),
        2..5 => String::from_iter((0..n * n).map(|_| name(rng))).into(),
        5 => (0..n).map(|_| generate(rng, depth - 1)).collect(),
        _ => (0..n).map(|_| (name(rng), generate(rng, depth - 1))).collect(),
    }
}

fn seal(object: &Value) -> Record {
    Record::seal(Key::new(KindId(KindId::CUSTOM.start), "", "a"), Revision(7), &record::encode(object)).unwrap()
}

/// Every tenth is large enough to keep an index.
fn generate_record(seed: u64, rng: &mut Rng) -> Record {
    let padding = "x".repeat(if seed.is_multiple_of(10) { 20_000 } else { 0 });
    seal(&json!({"metadata": {"a": generate(rng, 2)}, "a": generate(rng, 4), "b": padding, "é": generate(rng, 4)}))
}

fn assert_reads_as(json: Json, value: &Value, seed: u64) {
    let scalars = (json.is_set(), json.as_str(), json.as_i64(), json.as_bool());
    assert_eq!(scalars, (!value.is_null(), value.as_str(), value.as_i64(), value.as_bool()), "seed {seed}");
    assert_eq!(json.to_value(), *value, "seed {seed}");
    assert_eq!(json.elements().count(), value.as_array().map_or(0, Vec::len), "seed {seed}");
    assert_eq!(json.members().count(), value.as_object().map_or(0, |members| members.len()), "seed {seed}");
    NAMES.iter().for_each(|name| assert_eq!(json.member(name).to_value(), value[name], "seed {seed}"));
    json.elements().enumerate().for_each(|(i, item)| assert_reads_as(item, &value[i], seed));
    json.members().for_each(|(name, member)| assert_reads_as(member, &value[name], seed));
}

#[test]
fn stored_bytes_read_like_their_tree() {
    for seed in 0..300 {
        let record = generate_record(seed, &mut Rng::new(seed));
        let value = record.value();
        let spaced = Record::restore(record.key.clone(), Revision(7), format!("{value:#}").into()).unwrap();
        assert_reads_as(Json::of(&value), &value, seed);
        let strings = |json: Json| {
            let mut all = Vec::new();
            json.member("a").each_string(&mut |text| all.push(text.to_string()));
            all
        };
        assert_eq!(strings(record.view()), strings(Json::of(&value)), "seed {seed}");
        for record in [record, spaced] {
            assert_reads_as(Json::stored(&record), &value, seed);
            assert_reads_as(Indexed::new(&record).view(), &value, seed);
        }
    }
}

#[test]
fn fields_have_types() {
    let record = seal(&json!({
        "metadata": {"name": "a", "annotations": {"a.b/c": "\"d\""}},
        "spec": {"hostIPC": true, "priority": "high", "restartPolicy": "Later", "overhead": {"cpu": 0.5}, "volumes": [{"emptyDir": {}}]},
        "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}], "startTime": "1970-01-01T00:00:01Z"},
    }));
    for pod in [record.view::<Pod>(), Pod::of(&record.value())] {
        let (spec, status) = (pod.spec(), pod.status());
        assert_eq!((pod.name(), pod.namespace(), pod.annotation("a.b/c")), ("a", "", Some("\"d\"")));
        assert_eq!((spec.host_ipc(), spec.host_users(), spec.priority()), (true, None, None));
        assert_eq!((spec.restart_policy(), spec.dns_policy()), (RestartPolicy::Other("Later"), DnsPolicy::Unset));
        assert_eq!(spec.overhead().get("cpu").unwrap().quantity().unwrap().milli(), 500);
        assert!(spec.volumes().first().unwrap().empty_dir().is_set());
        assert!(!spec.affinity().node_affinity().required().is_set());
        assert_eq!((status.phase(), status.start_time()), (PodPhase::Running, Some(crate::Timestamp(1_000))));
        assert_eq!(Vec::from_iter(status.pod_ips().iter().map(PodIP::ip)), ["10.0.0.1"]);
    }
}

#[test]
fn a_draft_encodes_like_its_changed_tree() {
    for seed in 0..1_000 {
        let rng = &mut Rng::new(seed);
        let record = generate_record(seed, rng);
        let (mut draft, mut tree) = (record.draft::<Object>(), record.value());
        for _ in 0..rng.below(6) {
            let mut path = if rng.chance(1, 4) { vec!["metadata", "a"] } else { vec![name(rng)] };
            path.extend((0..rng.below(3)).map(|_| name(rng)));
            let (operation, value) = (rng.below(3), generate(rng, 2));
            let change = |target: &mut dyn edit::Target| match operation {
                0 => target.take(&path),
                1 => target.find_mut(&path).map(|old| std::mem::replace(old, value.clone())),
                _ => {
                    target.put(&path, value.clone());
                    None
                }
            };
            assert_eq!(change(&mut draft.root), change(&mut tree), "seed {seed}");
        }
        assert_eq!(draft.encode(), record::encode(&tree), "seed {seed}");
    }
}

#[test]
fn an_edit_changes_only_its_field() {
    let mut pod = json!({"spec": {"unknown": 1, "priority": 2}});
    Pod::edit(&mut pod).status().phase().remove();
    Pod::edit(&mut pod).spec().priority().set_default(3);
    Pod::edit(&mut pod).spec().restart_policy().set_default(RestartPolicy::Never);
    Pod::edit(&mut pod).metadata().labels().insert("a.b", "c");
    Pod::edit(&mut pod).metadata().annotations().remove_key("a");
    Pod::edit(&mut pod).metadata().finalizers().push("f");
    let spec = json!({"unknown": 1, "priority": 2, "restartPolicy": "Never"});
    assert_eq!(pod, json!({"metadata": {"labels": {"a.b": "c"}, "finalizers": ["f"]}, "spec": spec}));
}
