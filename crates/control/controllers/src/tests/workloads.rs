//! Helpers for the tests of workload controllers, and the tests of ReplicationControllers and disruption budgets.

use super::*;

pub(super) fn key(kind: KindId, name: &str) -> Key {
    Key::new(kind, if registry::must(kind).namespaced { "default" } else { "" }, name)
}

pub(super) fn template() -> Value {
    json!({"metadata": {"labels": {"app": "w"}}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}})
}

impl Cluster {
    pub(super) fn add(&mut self, kind: KindId, name: &str, mut object: Value, changes: Value) -> Key {
        objects::patch::merge_patch(&mut object, &changes).unwrap();
        object.set("metadata.name", name);
        if registry::must(kind).namespaced {
            object.set("metadata.namespace", "default");
        }
        self.create(kind, object);
        self.settle();
        key(kind, name)
    }

    /// A workload named `w` that selects its template.
    pub(super) fn workload(&mut self, kind: KindId, changes: Value) -> Key {
        self.add(
            kind,
            "w",
            json!({"spec": {"selector": {"matchLabels": {"app": "w"}}, "template": template()}}),
            changes,
        )
    }

    pub(super) fn patch(&mut self, key: &Key, changes: Value) -> &mut Cluster {
        self.change(key, |object| objects::patch::merge_patch(object, &changes).unwrap());
        self.settle()
    }

    pub(super) fn set_image(&mut self, key: &Key, image: &str) -> &mut Cluster {
        self.change(key, |object| object["spec"]["template"]["spec"]["containers"][0].set("image", image));
        self.settle()
    }

    pub(super) fn field(&self, key: &Key, path: &str) -> Value {
        self.get(key).unwrap().at(path).clone()
    }

    pub(super) fn names(&self, kind: KindId) -> String {
        self.keys(kind).iter().map(|key| key.name.as_str()).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn all_pods(&self) -> Vec<(Key, Value)> {
        self.view().list(registry::POD, "", None).map(|pod| (pod.key.clone(), pod.value())).collect()
    }

    /// The image tag of each pod, in the order of their names.
    pub(super) fn tags(&self) -> String {
        self.all_pods().iter().map(|(_, pod)| pod.items("spec.containers")[0].text("image")[2..].to_string()).collect()
    }

    /// Makes new pods ready until no more appear.
    pub(super) fn run_all(&mut self) -> &mut Cluster {
        while self.settle().view().list(registry::POD, "", None).any(|pod| !pod.header.ready) {
            self.run_pods();
        }
        self
    }
}

#[test]
fn a_replication_controller_keeps_its_replicas() {
    let mut cluster = Cluster::new();
    let controller = cluster.add(
        registry::REPLICATION_CONTROLLER,
        "w",
        json!({"spec": {"replicas": 3, "template": template()}}),
        json!({}),
    );
    let pod = cluster.run_all().keys(registry::POD).remove(0);
    cluster.remove(&pod);
    assert_eq!((cluster.settle().tags(), cluster.field(&controller, "status.readyReplicas")), ("111".into(), json!(2)));
    assert_eq!(cluster.patch(&controller, json!({"spec": {"replicas": 1}})).tags(), "1");
}

#[test]
fn a_budget_counts_the_healthy_pods_against_the_scale_of_their_owner() {
    let mut cluster = Cluster::new();
    cluster.workload(registry::DEPLOYMENT, json!({"spec": {"replicas": 5}}));
    let spec = json!({"spec": {"maxUnavailable": "30%", "selector": {"matchLabels": {"app": "w"}}}});
    let budget = cluster.add(registry::POD_DISRUPTION_BUDGET, "b", spec, json!({}));
    let counts = |cluster: &Cluster| {
        ["expectedPods", "desiredHealthy", "currentHealthy", "disruptionsAllowed"]
            .map(|field| cluster.field(&budget, "status")[field].as_i64().unwrap())
    };
    assert_eq!(counts(&cluster), [5, 3, 0, 0]);
    assert_eq!(counts(cluster.run_all()), [5, 3, 5, 2]);
    let pod = cluster.keys(registry::POD).remove(0);
    cluster.remove(&pod);
    assert_eq!(counts(cluster.settle()), [5, 3, 4, 1]);
}

#[test]
fn terminating_pods_are_counted_in_the_status_of_a_deployment() {
    let mut cluster = Cluster::new();
    cluster.node("n");
    let deployment = cluster.workload(registry::DEPLOYMENT, json!({"spec": {"template": {"spec": {"nodeName": "n"}}}}));
    assert_eq!(cluster.run_pods().settle().field(&deployment, "status.terminatingReplicas"), 0);
    cluster.patch(&deployment, json!({"spec": {"replicas": 0}}));
    assert_eq!(cluster.field(&deployment, "status.terminatingReplicas"), 1);
    let pod = cluster.keys(registry::POD).remove(0);
    cluster.remove(&pod);
    assert_eq!(cluster.settle().field(&deployment, "status.terminatingReplicas"), 0);
}

#[test]
fn a_quota_releases_the_old_size_when_a_resize_is_in_effect() {
    let mut cluster = Cluster::new();
    let quota = cluster.add(registry::RESOURCE_QUOTA, "q", json!({"spec": {"hard": {"cpu": "4"}}}), json!({}));
    let sized = |cpu: &str| json!([{"name": "c", "image": "i:1", "resources": {"requests": {"cpu": cpu}}}]);
    let pod = cluster.pod("p", json!({"spec": {"containers": sized("2")}}));
    cluster.patch(&pod, json!({"status": {"containerStatuses": sized("2")}}));
    assert_eq!(cluster.patch(&pod, json!({"spec": {"containers": sized("1")}})).field(&quota, "status.used.cpu"), "2");
    cluster.patch(&pod, json!({"status": {"containerStatuses": sized("1")}}));
    assert_eq!(cluster.field(&quota, "status.used.cpu"), "1");
}

#[test]
fn an_automatic_resize_must_pass_the_policies_for_resizes_and_for_new_pods() {
    for (operation, resource) in [("UPDATE", "pods/resize"), ("CREATE", "pods")] {
        let mut cluster = Cluster::new();
        let rule =
            json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": [operation], "resources": [resource]});
        let validation = json!({"expression": "object.spec.containers[0].resources.requests.cpu != '9'"});
        let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
        cluster.add(registry::ADMISSION_POLICY, "p", json!({"spec": policy}), json!({}));
        let binding = json!({"policyName": "p", "validationActions": ["Deny"]});
        cluster.add(registry::ADMISSION_POLICY_BINDING, "b", json!({"spec": binding}), json!({}));
        let pod = cluster.pod("p", json!({"metadata": {"annotations": {objects::sizing::AUTO_RESIZE: "cpu=1..9"}}}));
        let mut is_resized_to = |cpu: &str| {
            let record = cluster.view().get(&pod).unwrap().clone();
            let mut object = record.value();
            object["spec"]["containers"][0].set("resources.requests.cpu", cpu);
            cluster.perform(Action::Update { record, object })
        };
        assert_eq!([is_resized_to("9"), is_resized_to("2")], [false, true], "{resource}");
    }
}
