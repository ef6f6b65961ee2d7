//! Moves on a small state. The tests play the workers and the controllers of pods.

use super::*;
use objects::storage::{LOCAL_DRIVER, SELECTED_NODE};
use objects::views::Object;
use objects::volumes::moves::{FROM, REPLACE, RESTORE, TO, is_held};
use objects::volumes::protocol::Source;
use objects::volumes::{JOB, SIZED_DRIVER, SIZED_RESOURCE, backup};
use objects::{Value, json};
use test_cluster::{TestCluster, test_cluster_field};
use volume_moves::{Duty, KEPT_MS, Stage, Status};

const CLAIM: KindId = registry::PERSISTENT_VOLUME_CLAIM;
const VOLUME: KindId = registry::PERSISTENT_VOLUME;

struct Cluster {
    base: TestCluster,
    mover: Mover,
    evicted: Vec<String>,
    pulls: Vec<Pull>,
}

test_cluster_field!(Cluster);

/// `NAME` in the namespace `n`, or `NAMESPACE/NAME`.
fn key(kind: KindId, name: &str) -> Key {
    let (namespace, name) =
        name.split_once('/').unwrap_or((if registry::must(kind).namespaced { "n" } else { "" }, name));
    Key::new(kind, namespace, name)
}

fn volume_name(claim: &str) -> String {
    format!("pvc-{}", claim.replace('/', "-"))
}

impl Cluster {
    /// With the nodes a, b and c. Only c has the label `fast`.
    fn new() -> Cluster {
        let mut cluster =
            Cluster { base: TestCluster::default(), mover: Mover::default(), evicted: Vec::new(), pulls: Vec::new() };
        for (name, sized) in [("a", "10Gi"), ("b", "9Gi"), ("c", "3Gi")] {
            let metadata = json!({"annotations": {"balsa.dev/capabilities": format!("{},{}", volume_moves::CAPABILITY, volume_moves::TRANSFERS)}, "labels": {"fast": (name == "c").to_string()}});
            let status = json!({
                "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "10"}, "capacity": {SIZED_RESOURCE: sized},
                "conditions": [{"type": "Ready", "status": "True"}],
            });
            cluster.put(registry::NODE, name, json!({"metadata": metadata, "status": status}));
        }
        cluster.put(registry::NAMESPACE, "n", json!({}));
        cluster
    }

    /// Creates the object, or merges `change` into it.
    fn put(&mut self, kind: KindId, name: &str, change: Value) {
        let (key, view) = (key(kind, name), self.view());
        let new = json!({"metadata": {"name": key.name, "namespace": key.namespace, "uid": name.replace('/', "-")}});
        let mut object = view.get(&key).map_or(new, |stored| stored.value());
        objects::patch::merge_patch(&mut object, &change).unwrap();
        match view.get(&key) {
            Some(stored) => self.write(api::change(stored, object)),
            None => self.store(key, &object),
        }
    }

    fn object(&self, kind: KindId, name: &str) -> Value {
        self.get(&key(kind, name)).unwrap()
    }

    fn claim(&mut self, name: &str, driver: &str, node: &str) {
        let (claim, volume) = (key(CLAIM, name), volume_name(name));
        let reference = json!({"namespace": claim.namespace, "name": claim.name, "uid": name.replace('/', "-")});
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}, "claimRef": reference,
            "csi": {"driver": driver, "volumeHandle": volume},
        });
        let mut object = json!({"metadata": {}, "spec": spec});
        writes::set_node(&mut object, node);
        self.put(VOLUME, &volume, object);
        self.put(
            CLAIM,
            name,
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "volumeName": volume}, "status": {"phase": "Bound"}}),
        );
    }

    fn pod(&mut self, name: &str, claims: &[&str], more: Value) {
        let volumes = Vec::from_iter(
            claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})),
        );
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "s", "controller": true});
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let spec = json!({"nodeName": "a", "containers": [{"name": "c"}], "volumes": volumes});
        let metadata = json!({"ownerReferences": [owner], "labels": {"app": "s"}});
        self.put(registry::POD, name, json!({"metadata": metadata, "spec": spec, "status": status}));
        self.put(registry::POD, name, more);
    }

    fn annotate(&mut self, claim: &str, annotation: &str, value: Option<&str>) -> &mut Cluster {
        self.put(CLAIM, claim, json!({"metadata": {"annotations": {annotation: value}}}));
        self.settle()
    }

    fn settle(&mut self) -> &mut Cluster {
        for _ in 0..50 {
            let before = self.view().revision();
            self.now = self.now.plus_ms(1);
            let round = self.mover.round(&self.base.view(), self.base.now);
            for action in round.actions.into_iter().filter(|action| action.kind() != registry::EVENT) {
                let context = &mut api::Context { now: self.now, rng: &mut stdx::Rng::new(self.now.0.unsigned_abs()) };
                let txn = controllers::transaction(action, &self.view(), context, &api::Responses::default()).unwrap();
                if let Some(txn) = txn {
                    self.commit(txn);
                }
            }
            self.pulls.extend(round.pulls);
            for Eviction { pod, .. } in round.evictions {
                self.evicted.push(pod.key.name.to_string());
                self.remove(&key(registry::POD, &pod.key.name));
            }
            if self.view().revision() == before {
                return self;
            }
        }
        panic!("the mover does not settle");
    }

    fn copies(&self) -> Vec<(String, Move)> {
        let view = self.view();
        view.list(VOLUME, "", None)
            .filter_map(|copy| Some((copy.key.name.to_string(), Move::of(copy.view()).unwrap()?)))
            .collect()
    }

    fn source(&self, copy: &str) -> Source {
        serde_json::from_str(Object::of(&self.object(VOLUME, copy)).annotation(objects::volumes::SOURCE).unwrap())
            .unwrap()
    }

    fn report(&mut self, change: impl Fn(&mut Move)) -> &mut Cluster {
        for (name, mut moving) in self.copies() {
            change(&mut moving);
            self.put(
                VOLUME,
                &name,
                json!({"metadata": {"annotations": {volume_moves::RECORD: json!(moving).to_string()}}}),
            );
        }
        self.settle()
    }

    fn finish(&mut self, duties: &[Duty]) -> &mut Cluster {
        self.report(|moving| duties.iter().for_each(|duty| moving.record_result(*duty, Ok(()))))
    }

    fn complete(&mut self) -> &mut Cluster {
        self.report(|moving| moving.is_copied = true)
            .finish(&[Duty::Send, Duty::Receive])
            .finish(&[Duty::Adopt])
            .finish(&[Duty::SetAside])
    }

    fn status(&self, claim: &str) -> Status {
        Status::of(Object::of(&self.object(CLAIM, claim)))
            .unwrap_or(Status { message: "none".into(), ..Status::default() })
    }

    /// The node of a claim's volume, and whether it is held.
    fn place(&self, claim: &str) -> (String, bool) {
        let volume = self.object(VOLUME, &volume_name(claim));
        (Object::of(&volume).annotation(SELECTED_NODE).unwrap().into(), is_held(Object::of(&volume)))
    }

    /// The nodes of the copies that are to be deleted.
    fn discarded(&self) -> Vec<String> {
        let volumes = Vec::from_iter(self.view().list(VOLUME, "", None).map(|volume| volume.value()));
        let discarded = volumes.iter().filter(|volume| volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete");
        discarded.map(|volume| Object::of(volume).annotation(SELECTED_NODE).unwrap().into()).collect()
    }
}

fn with_database() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.claim("data", SIZED_DRIVER, "a");
    cluster.claim("log", LOCAL_DRIVER, "a");
    cluster.pod("db", &["data", "log"], json!({}));
    cluster
}

#[test]
fn the_claims_of_a_pod_are_held_and_switched_together_and_the_old_copies_stay_for_a_day() {
    let mut cluster = with_database();
    cluster.annotate("data", TO, Some("b"));
    assert_eq!((cluster.copies().len(), cluster.place("log"), cluster.evicted.len()), (2, ("a".into(), false), 0));
    cluster.report(|moving| moving.is_copied = true);
    assert_eq!((cluster.place("log"), &cluster.evicted[..]), (("a".into(), true), &["db".to_string()][..]));
    cluster.finish(&[Duty::Send, Duty::Receive]);
    assert_eq!([cluster.place("data"), cluster.place("log")], [("b".into(), true), ("b".into(), true)]);
    cluster.annotate("data", TO, None).finish(&[Duty::Adopt]);
    assert_eq!((cluster.place("data"), cluster.status("log").phase), (("b".into(), false), Stage::Completed));

    cluster.now = cluster.now.plus_ms(KEPT_MS - 100);
    assert_eq!(cluster.finish(&[Duty::SetAside]).discarded(), [""; 0]);
    cluster.now = cluster.now.plus_ms(100);
    cluster.put(registry::NODE, "b", json!({"status": {"conditions": []}}));
    assert_eq!(cluster.settle().discarded(), [""; 0], "they may be the last copies");
    cluster.put(registry::NODE, "b", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    assert_eq!(cluster.settle().discarded(), ["a", "a"]);
}

#[test]
fn an_unreadable_record_keeps_the_holds_of_its_group() {
    let mut cluster = with_database();
    cluster.annotate("data", TO, Some("b")).report(|moving| moving.is_copied = true);
    let (name, moving) = cluster.copies().remove(0);
    let with_record = |record: String| json!({"metadata": {"annotations": {volume_moves::RECORD: record}}});
    cluster.put(VOLUME, &name, with_record(json!(moving).to_string().replace("nStops", "stops")));
    let round = cluster.mover.round(&cluster.view(), cluster.now);
    let [Action::Create { kind: registry::EVENT, object }] = &round.actions[..] else { panic!("{:?}", round.actions) };
    assert_eq!(object["involvedObject"]["kind"], "PersistentVolumeClaim");
    assert!(cluster.mover.round(&cluster.view(), cluster.now).actions.is_empty(), "it is reported once");
    cluster.settle();
    assert_eq!([cluster.place("data"), cluster.place("log")], [("a".into(), true), ("a".into(), true)]);

    cluster.put(VOLUME, &name, with_record(json!(moving).to_string()));
    assert_eq!(cluster.complete().place("data"), ("b".into(), false));
}

#[test]
fn a_volume_has_one_old_copy_and_only_while_it_exists() {
    let mut cluster = Cluster::new();
    cluster.claim("data", SIZED_DRIVER, "a");
    cluster.annotate("data", FROM, Some("a")).complete();
    assert_eq!(
        (cluster.place("data").0, volume_moves::Request::of(Object::of(&cluster.object(CLAIM, "data")))),
        ("b".into(), None)
    );
    assert_eq!(cluster.annotate("data", FROM, Some("a")).copies().len(), 1, "a request that is met starts nothing");
    assert_eq!(cluster.annotate("data", TO, Some("c")).complete().discarded(), ["a"]);
    cluster.remove(&key(VOLUME, "pvc-data"));
    assert_eq!(cluster.settle().discarded(), ["a", "b"]);
}

#[test]
fn a_move_that_ends_early_releases_the_source_and_discards_the_new_copy() {
    type End = fn(&mut Cluster);
    let ends: [(End, Stage); 4] = [
        (
            |cluster| {
                cluster.annotate("data", TO, None);
            },
            Stage::Cancelled,
        ),
        (
            |cluster| {
                cluster.put(
                    CLAIM,
                    "log",
                    json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z", "finalizers": ["f"]}}),
                )
            },
            Stage::Cancelled,
        ),
        (|cluster| cluster.put(registry::NODE, "b", json!({"metadata": {"annotations": null}})), Stage::Failed),
        (|cluster| cluster.finish(&[Duty::Send, Duty::Receive]).remove(&key(registry::NODE, "b")), Stage::Failed),
    ];
    for (end, stage) in ends {
        let mut cluster = with_database();
        cluster.annotate("data", TO, Some("b")).report(|moving| moving.is_copied = true);
        end(&mut cluster);
        assert_eq!((cluster.settle().status("data").phase, cluster.place("data")), (stage, ("a".into(), false)));
        assert_eq!(cluster.discarded(), ["b", "b"]);
    }
}

#[test]
fn a_failed_last_pass_lets_the_pods_start_again() {
    let mut cluster = with_database();
    cluster.annotate("data", TO, Some("b")).report(|moving| moving.is_copied = true);
    cluster.finish(&[Duty::Send]).report(|moving| moving.record_result(Duty::Receive, Err("no space".into())));
    assert_eq!(
        (cluster.place("data"), cluster.status("data").message),
        (("a".into(), false), "node b: no space".into())
    );
    cluster.now = cluster.now.plus_ms(1_000);
    assert!(
        cluster
            .settle()
            .copies()
            .iter()
            .all(|(_, moving)| moving.duty_of("a") == Some(Duty::Send) && moving.attempt == 1)
    );
}

#[test]
fn the_node_must_fit_every_pod_and_have_the_space() {
    let fast = json!({"spec": {"nodeSelector": {"fast": "true"}}});
    let mut cluster = with_database();
    cluster.pod("reader", &["log"], fast);
    let failed = cluster.annotate("data", TO, Some("b")).status("data");
    assert!(
        failed.phase == Stage::Failed && failed.message.contains("node affinity/selector, for pod reader"),
        "{failed:?}"
    );
    assert_eq!(cluster.annotate("data", FROM, Some("a")).status("log").to, "c");

    cluster.claim("m/other", SIZED_DRIVER, "b");
    let failed = cluster.annotate("m/other", TO, Some("c")).status("m/other");
    assert!(failed.message.contains("enough free storage"), "the first move has reserved it: {failed:?}");
}

#[test]
fn the_pods_of_a_running_move_count_on_their_target() {
    let mut cluster = Cluster::new();
    let large = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "3"}}}]}});
    for namespace in ["n", "m"] {
        cluster.claim(&format!("{namespace}/data"), LOCAL_DRIVER, "a");
        cluster.pod(&format!("{namespace}/db"), &["data"], large.clone());
        cluster.annotate(&format!("{namespace}/data"), FROM, Some("a"));
    }
    assert_eq!(
        BTreeSet::from(["n/data", "m/data"].map(|claim| cluster.status(claim).to)),
        BTreeSet::from(["b".into(), "c".into()])
    );
}

#[test]
fn no_pod_stops_while_its_budget_or_a_backup_would_block_the_move() {
    let mut cluster = with_database();
    cluster.pod("peer", &[], json!({"status": {"conditions": []}}));
    cluster.put(registry::POD_DISRUPTION_BUDGET, "budget", json!({"spec": {"minAvailable": 1, "selector": {}}}));
    cluster.annotate("data", TO, Some("b")).report(|moving| moving.is_copied = true);
    assert_eq!(cluster.status("log").message, "PodDisruptionBudget budget needs 1 healthy pods, and has 1");
    cluster.put(CLAIM, "log", json!({"metadata": {"labels": {JOB: "backup"}}}));
    cluster.pod("peer", &[], json!({}));
    assert_eq!(
        (cluster.settle().status("data").message, cluster.evicted.len()),
        ("a backup of claim log is running".into(), 0)
    );
    cluster.put(CLAIM, "log", json!({"metadata": {"labels": null}}));
    assert_eq!(cluster.settle().evicted, ["db"]);
}

#[test]
fn namespaces_take_turns_and_slow_moves_hold_no_node_for_long() {
    let mut cluster = Cluster::new();
    let claims = ["x/1", "x/2", "y/1", "y/2", "z/1"];
    for claim in claims {
        cluster.claim(claim, LOCAL_DRIVER, "a");
        cluster.annotate(claim, TO, Some("b"));
    }
    let running = |cluster: &Cluster| {
        let is_running = |claim: &&str| cluster.status(claim).to == "b" && !cluster.status(claim).phase.is_final();
        Vec::from_iter(claims.into_iter().filter(is_running)).join(" ")
    };
    assert_eq!(running(&cluster), "x/1 y/1");
    let mut cancelled = Cluster {
        base: cluster.base.clone(),
        mover: std::mem::take(&mut cluster.mover),
        evicted: Vec::new(),
        pulls: Vec::new(),
    };
    assert_eq!(running(cancelled.annotate("y/1", TO, None)), "x/1 z/1");
    cluster.now = cluster.now.plus_ms(600_000);
    assert_eq!(running(cluster.settle()), "x/1 y/1 z/1");
}

#[test]
fn a_backup_replaces_a_volume_only_on_request_and_only_for_a_retired_node() {
    let mut cluster = with_database();
    let status = json!({"id": "0123abcd"}).to_string();
    cluster.put(CLAIM, "data", json!({"metadata": {"annotations": {backup::SECRET: "s", backup::STATUS: status}}}));
    cluster.put(registry::NODE, "a", json!({"metadata": {"annotations": {volume_moves::LOST: "true"}}}));
    assert!(cluster.annotate("data", RESTORE, Some("a")).status("data").message.contains("node a is not retired"));

    let (mut trust, mut secret) = (trust::Trust::default(), json!({}));
    trust.mark_retired("a");
    trust.write(&mut secret).unwrap();
    cluster.put(registry::SECRET, &format!("{}/{}", trust::NAMESPACE, trust::NAME), secret);
    assert!(cluster.settle().copies().is_empty());
    assert!(cluster.annotate("log", RESTORE, Some("a")).status("log").message.contains("has no backup"));
    let [(copy, _)] = &cluster.annotate("data", RESTORE, Some("a")).copies()[..] else {
        panic!("only one claim has a backup")
    };
    // The repository can have a newer backup than the claim records.
    assert_eq!(cluster.source(copy), Source::Backup { claim: "n/data".into(), id: None });
    cluster.put(VOLUME, copy, json!({"metadata": {"labels": null}}));
    cluster.settle().finish(&[Duty::Adopt]);
    assert_eq!(
        (cluster.place("data").1, cluster.place("log").0, cluster.discarded()),
        (false, "a".into(), vec!["a".into()])
    );
    assert_ne!(cluster.place("data").0, "a");
}

#[test]
fn a_restore_in_place_stops_the_pods_only_after_the_download_and_happens_once() {
    let mut cluster = with_database();
    let capabilities = format!("{},{},{}", volume_moves::CAPABILITY, volume_moves::TRANSFERS, backup::CAPABILITY);
    cluster.put(CLAIM, "data", json!({"metadata": {"annotations": {backup::SECRET: "s"}}}));
    assert!(cluster.annotate("data", REPLACE, Some("0123abcd")).status("data").message.contains("version 0.7"));

    cluster.put(registry::NODE, "a", json!({"metadata": {"annotations": {"balsa.dev/capabilities": capabilities}}}));
    let [(copy, _)] = &cluster.annotate("data", REPLACE, Some("0123abcd")).copies()[..] else {
        panic!("one claim is named")
    };
    assert_eq!(cluster.source(copy), Source::Backup { claim: "n/data".into(), id: Some("0123abcd".into()) });
    assert!(cluster.evicted.is_empty() && !cluster.place("data").1);
    cluster.put(VOLUME, copy, json!({"metadata": {"labels": null}}));
    assert!(!cluster.settle().evicted.is_empty() && cluster.place("data").1);
    cluster.finish(&[Duty::Adopt]).finish(&[Duty::SetAside]);
    assert_eq!((cluster.status("data").phase, cluster.place("data")), (Stage::Completed, ("a".into(), false)));
    assert!(cluster.discarded().is_empty());
    // A tool applies the same manifest again.
    assert_eq!(cluster.annotate("data", REPLACE, Some("0123abcd")).copies().len(), 1);

    assert!(cluster.annotate("data", REPLACE, Some("latest")).status("data").message.contains("--discard-replaced"));
    let moved = cluster.annotate("data", TO, Some("b")).complete();
    assert_eq!((moved.place("data").0, moved.discarded()), ("b".into(), vec![]), "a move keeps the replaced data");
}

#[test]
fn a_pod_of_an_earlier_revision_does_not_keep_a_claim_on_a_lost_node() {
    for (revision, expected) in [("1", Stage::Failed), ("2", Stage::Restoring)] {
        let mut cluster = Cluster::new();
        cluster.claim("data", LOCAL_DRIVER, "a");
        let status = json!({"id": "0123abcd"}).to_string();
        cluster.put(CLAIM, "data", json!({"metadata": {"annotations": {backup::SECRET: "s", backup::STATUS: status}}}));
        cluster.put(registry::NODE, "a", json!({"metadata": {"annotations": {volume_moves::LOST: "true"}}}));
        let mut trust = trust::Trust::default();
        trust.mark_retired("a");
        let mut secret = json!({});
        trust.write(&mut secret).unwrap();
        cluster.put(registry::SECRET, &format!("{}/{}", trust::NAMESPACE, trust::NAME), secret);

        let owners =
            |kind: &str| json!([{"apiVersion": "apps/v1", "kind": kind, "name": "s", "uid": "s", "controller": true}]);
        let at = |revision: &str| json!({"deployment.kubernetes.io/revision": revision});
        cluster.put(registry::DEPLOYMENT, "s", json!({"metadata": {"annotations": at(revision)}}));
        let set = json!({"annotations": at("1"), "ownerReferences": owners("Deployment")});
        cluster.put(registry::REPLICA_SET, "s", json!({"metadata": set}));
        let spec = json!({"nodeName": null, "nodeSelector": {objects::volumes::moves::HOSTNAME: "a"}});
        cluster.pod("p", &["data"], json!({"metadata": {"ownerReferences": owners("ReplicaSet")}, "spec": spec}));
        assert_eq!(cluster.annotate("data", RESTORE, Some("a")).status("data").phase, expected);
    }
}

#[test]
fn a_selector_for_the_old_host_blocks_the_move_unless_it_follows_the_volumes() {
    use objects::volumes::moves::{FOLLOWS, HOSTNAME};
    for (follows, expected) in [("false", Stage::Failed), ("true", Stage::Copying)] {
        let mut cluster = Cluster::new();
        cluster.claim("data", LOCAL_DRIVER, "a");
        cluster.put(registry::REPLICA_SET, "s", json!({"metadata": {"annotations": {FOLLOWS: follows}}}));
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "s", "uid": "s", "controller": true});
        let spec = json!({"nodeSelector": {HOSTNAME: "a", "fast": "true"}});
        cluster.pod("p", &["data"], json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}));
        let status = cluster.annotate("data", FROM, Some("a")).status("data");
        assert_eq!((status.phase, status.to == "c"), (expected, follows == "true"), "{status:?}");
    }
}

#[test]
fn the_claims_of_an_idle_workload_move_together_to_a_node_that_its_pods_may_use() {
    let mut cluster = Cluster::new();
    let volume = |claim: &str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
    let spec = json!({"containers": [{"name": "c"}], "volumes": [volume("in"), volume("out")], "nodeSelector": {"fast": "true"}});
    cluster.put(registry::NODE, "a", json!({"metadata": {"labels": {"fast": "true"}}}));
    cluster.put(
        registry::CRON_JOB,
        "nightly",
        json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": spec}}}}}),
    );
    let templates = json!([{"metadata": {"name": "data"}}, {"metadata": {"name": "log"}}]);
    cluster.put(registry::STATEFUL_SET, "db", json!({"spec": {"replicas": 0, "volumeClaimTemplates": templates}}));
    let claims = ["in", "out", "data-db-0", "data-db-1", "log-db-1"];
    claims.iter().for_each(|claim| cluster.claim(claim, LOCAL_DRIVER, "a"));
    cluster.annotate("out", FROM, Some("a")).complete().annotate("log-db-1", TO, Some("b")).complete();
    assert_eq!(claims.map(|claim| cluster.place(claim).0), ["c", "c", "a", "b", "b"]);
}

#[test]
fn no_pod_stops_until_the_target_has_its_images() {
    let mut cluster = with_database();
    cluster.put(registry::POD, "db", json!({"spec": {"containers": [{"name": "c", "image": "db:1"}]}}));
    cluster.annotate("data", TO, Some("b")).report(|moving| moving.is_copied = true);
    assert_eq!((cluster.status("data").message.as_str(), cluster.pulls.len()), ("node b is pulling the image db:1", 1));
    let answer = |cluster: &mut Cluster, result| {
        let pull = cluster.pulls.pop().unwrap();
        cluster.mover.record_pull(pull, result, cluster.base.now);
        cluster.now = cluster.now.plus_ms(20_000);
        cluster.settle();
    };
    answer(&mut cluster, Err("not found".into()));
    assert_eq!(cluster.status("data").message, "node b cannot pull the image db:1: not found");
    assert!(cluster.evicted.is_empty());
    (1..8).for_each(|_| answer(&mut cluster, Err("not found".into())));
    assert_eq!((cluster.status("data").phase, cluster.evicted.len()), (Stage::Failed, 0));
    cluster.annotate("data", TO, Some("b")).report(|moving| moving.is_copied = true);
    answer(&mut cluster, Ok(()));
    assert_eq!(cluster.evicted, ["db"]);
}

#[test]
fn the_target_keeps_room_for_the_pods_of_a_move() {
    let mut cluster = with_database();
    let large = json!([{"name": "c", "resources": {"requests": {"cpu": "3"}}}]);
    cluster.put(registry::POD, "db", json!({"spec": {"containers": large, "schedulerName": scheduler::NAME}}));
    let waiting =
        json!({"spec": {"nodeName": null, "schedulerName": scheduler::NAME, "containers": large}, "status": null});
    let mut model = Model::default();
    let mut bound = |cluster: &Cluster| {
        model.sync(&cluster.view());
        let decisions = scheduler::place(&mut model, 10).into_iter();
        Vec::from_iter(decisions.filter_map(|decision| match decision {
            scheduler::Decision::Bind { pod, node } => Some(format!("{} {node}", pod.name)),
            _ => None,
        }))
    };
    for node in ["a", "c"] {
        cluster.put(registry::NODE, node, json!({"spec": {"unschedulable": true}}));
    }
    cluster.annotate("data", TO, Some("b"));
    cluster.pod("another", &[], waiting.clone());
    assert_eq!(bound(&cluster), [""; 0]);
    cluster.report(|moving| moving.is_copied = true).pod("db", &["data", "log"], waiting);
    assert_eq!(bound(&cluster), [""; 0]);
    cluster.finish(&[Duty::Send, Duty::Receive]).finish(&[Duty::Adopt]);
    assert_eq!(bound(&cluster), ["db b"]);
}

#[test]
fn a_node_without_rsync_or_space_is_no_target() {
    let mut cluster = Cluster::new();
    cluster.claim("data", LOCAL_DRIVER, "a");
    cluster.put(
        registry::NODE,
        "b",
        json!({"metadata": {"annotations": {"balsa.dev/capabilities": volume_moves::CAPABILITY}}}),
    );
    cluster.put(registry::NODE, "c", json!({"status": {"capacity": {SIZED_RESOURCE: "0"}}}));
    let why = cluster.annotate("data", FROM, Some("a")).status("data").message;
    assert!(why.contains("b: it needs rsync") && why.contains("c: ") && why.contains("storage"), "{why}");
}

#[test]
fn a_full_node_loses_an_old_copy_early_only_if_the_claim_has_a_backup() {
    let mut cluster = Cluster::new();
    cluster.claim("data", LOCAL_DRIVER, "a");
    cluster.annotate("data", TO, Some("b")).complete();
    cluster.put(registry::NODE, "a", json!({"status": {"conditions": [{"type": "DiskPressure", "status": "True"}]}}));
    assert_eq!(cluster.settle().discarded(), [""; 0]);
    let mut claim = cluster.object(CLAIM, "data");
    backup::Status { id: "0123abcd".into(), ..Default::default() }.store(&mut claim);
    cluster.put(CLAIM, "data", claim);
    assert_eq!(cluster.settle().discarded(), ["a"]);
}
