//! What other people's clients and operators send.

use super::*;

#[test]
fn only_some_kinds_take_a_finalizer_without_a_slash() {
    let object = json!({"metadata": {"name": "x", "finalizers": ["finalizers.example.com"]}});
    let create = |plural| {
        Cluster::new().run(&request(Verb::Create, plural, "", object.clone())).map_err(|status| status.code).err()
    };
    assert_eq!([create("leases"), create("configmaps")], [None, Some(422)]);
}

#[test]
fn null_in_a_list_is_the_zero_value() {
    let mut object = pod("p");
    object["spec"]["containers"][0]["args"] = json!(["a", null]);
    let stored = Cluster::new().object(&request(Verb::Create, "pods", "", object));
    assert_eq!(stored["spec"]["containers"][0]["args"], json!(["a", ""]));
}

#[test]
fn a_job_orphans_its_pods_unless_a_policy_is_given() {
    for (policy, finalizers) in [("", json!(["orphan"])), ("Background", Value::Null)] {
        let (mut cluster, mut template) = (Cluster::new(), pod(""));
        template["spec"]["restartPolicy"] = "Never".into();
        cluster.object(&request(
            Verb::Create,
            "jobs",
            "",
            json!({"metadata": {"name": "j"}, "spec": {"template": template}}),
        ));
        let mut delete = request(Verb::Delete, "jobs", "j", Value::Null);
        delete.options.propagation = policy.into();
        assert_eq!(cluster.object(&delete)["metadata"]["finalizers"], finalizers);
    }
}

#[test]
fn a_viewer_reads_only_its_own_namespace() {
    let mut cluster = Cluster::new();
    let view = crate::roles::defaults()
        .into_iter()
        .find(|role| role["metadata"]["name"] == "system:aggregate-to-view")
        .unwrap();
    let role =
        json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": view["metadata"]["name"]});
    cluster.object(&request(Verb::Create, "clusterroles", "", view));
    let binding = json!({"metadata": {"name": "b"}, "roleRef": role, "subjects": [{"kind": "User", "name": "alice"}]});
    cluster.object(&request(Verb::Create, "rolebindings", "", binding));
    let codes = ["default", "other"].map(|name| {
        let mut get = request(Verb::Get, "namespaces", name, Value::Null);
        get.identity = Identity { user: "alice".into(), ..Identity::default() };
        cluster.run(&get).err().map(|status| status.code)
    });
    assert_eq!(codes, [None, Some(403)]);
}

#[test]
fn an_event_has_null_timestamps_and_is_selected_by_either_groups_names() {
    let mut cluster = Cluster::new();
    let event = json!({"metadata": {"name": "system:a.1"}, "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}});
    let stored = cluster.object(&request(Verb::Create, "events", "", event));
    assert_eq!([stored.get("eventTime"), stored.get("lastTimestamp")], [Some(&Value::Null); 2]);
    let mut list = request(Verb::List, "events", "", Value::Null);
    list.served = registry::find_served("events.k8s.io", "v1", "events").unwrap();
    list.options.field_selector = "regarding.name=p".into();
    assert_eq!(cluster.object(&list).items("items").len(), 1);
}

#[test]
fn an_ip_address_can_be_reserved_but_not_taken_from_its_service() {
    let mut cluster = Cluster::new();
    let mut write = |verb: Verb, plural: &str, name: &str, body: Value| {
        let mut write = request(verb, plural, name, body);
        if plural == "ipaddresses" {
            write.namespace.clear();
        }
        cluster.run(&write).err().map(|status| status.code)
    };
    let service = |ip: &str| json!({"metadata": {"name": "s"}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}});
    let reservation =
        json!({"metadata": {"name": "10.96.0.50"}, "spec": {"parentRef": {"resource": "things", "name": "t"}}});
    assert_eq!(write(Verb::Create, "ipaddresses", "", reservation), None);
    assert_eq!(write(Verb::Create, "services", "", service("10.96.0.50")), Some(422));
    assert_eq!(write(Verb::Create, "services", "", service("10.96.0.51")), None);
    assert_eq!(write(Verb::Delete, "ipaddresses", "10.96.0.51", Value::Null), Some(405));
    assert_eq!(write(Verb::Delete, "ipaddresses", "10.96.0.50", Value::Null), None);
}

#[test]
fn a_change_to_a_schedule_is_recorded_and_survives_a_replacement() {
    let mut cluster = Cluster::new();
    let mut spec = pod("")["spec"].take();
    spec.set("restartPolicy", "Never");
    let mut write = |verb, name, schedule: &str| {
        let job = json!({"spec": {"template": {"spec": spec}}});
        let body = json!({"metadata": {"name": "c"}, "spec": {"schedule": schedule, "jobTemplate": job}});
        let stored = cluster.object(&request(verb, "cronjobs", name, body));
        stored.annotation(objects::kinds::cron_job::SCHEDULE_CHANGED_AT).map(String::from)
    };
    assert_eq!([write(Verb::Create, "", "@daily"), write(Verb::Update, "c", "@daily")], [None, None]);
    assert_eq!(write(Verb::Update, "c", "@hourly"), Some(NOW.rfc3339()));
    assert_eq!(write(Verb::Update, "c", "@hourly"), Some(NOW.rfc3339()));
}

#[test]
fn a_strategic_patch_of_a_scale_may_name_the_parent_s_type() {
    let mut cluster = Cluster::new();
    cluster.object(&request(Verb::Create, "deployments", "", deployment("d")));
    let body = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"replicas": 2}});
    let patch = Request { patch: Some(Patch::Strategic), ..request(Verb::Patch, "deployments", "d", body) };
    let scale = cluster.object(&Request { subresource: "scale".into(), ..patch });
    assert_eq!((scale.text("kind"), scale.at("spec.replicas")), ("Scale", &json!(2)));
}

/// The message with which a kind's own rules reject a change, or nothing.
fn faults(plural: &str, check: impl FnOnce(&objects::Kind, &mut objects::FieldErrors)) -> String {
    let mut errors = objects::FieldErrors::default();
    check(objects::registry::by_alias(plural).unwrap(), &mut errors);
    errors.0.iter().map(ToString::to_string).collect()
}

#[test]
fn the_expansion_secret_of_a_volume_can_be_set_once() {
    let plain = json!({"driver": "a.test", "volumeHandle": "h"});
    let with = |handle: &str, name: &str| json!({"driver": "a.test", "volumeHandle": handle, "controllerExpandSecretRef": {"name": name}});
    let allows = |old: &Value, new: &Value| {
        let [old, new] = [old, new].map(|csi| json!({"spec": {"csi": csi}}));
        faults("persistentvolumes", |kind, errors| (kind.validate_update)(&new, &old, errors)).is_empty()
    };
    assert!(allows(&plain, &with("h", "a")));
    assert!(!allows(&plain, &with("other", "a")));
    assert!(!allows(&with("h", "a"), &with("h", "b")));
    assert!(!allows(&with("h", "a"), &plain));
}

#[test]
fn settings_that_could_never_take_effect_are_rejected() {
    let quota = |spec: Value| faults("resourcequotas", |kind, errors| (kind.validate)(&json!({"spec": spec}), errors));
    assert_eq!(quota(json!({"hard": {"pods": "2", "cpu": "500m"}, "scopes": ["Terminating"]})), "");
    assert!(quota(json!({"hard": {"pods": "500m"}})).contains("must be an integer"));
    assert!(quota(json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort"]})).contains("cannot be applied to cpu"));
    assert!(
        quota(json!({"hard": {"secrets": "1"}, "scopes": ["Terminating"]})).contains("cannot be applied to secrets")
    );

    let hook = |resources: Value| {
        let object = json!({"webhooks": [{"rules": [{"resources": resources}]}]});
        faults("validatingwebhookconfigurations", |kind, errors| (kind.validate)(&object, errors))
            .contains("already includes")
    };
    assert_eq!([hook(json!(["*", "pods"])), hook(json!(["*", "pods/exec"]))], [true, false]);

    let job = |conditions: Value| {
        let new = json!({"status": {"completionTime": "2020-01-01T00:00:00Z", "conditions": conditions}});
        faults("jobs", |kind, errors| (kind.validate_status)(&new, &json!({}), errors)).is_empty()
    };
    assert_eq!([job(json!([])), job(json!([{"type": "Complete", "status": "True"}]))], [false, true]);

    let crd = |bundle: &str| {
        json!({"spec": {"conversion": {"webhook": {"clientConfig": {"caBundle": bundle}}}},
            "status": {"conditions": [{"type": "Established", "status": "True"}]}})
    };
    let may_replace =
        |old| faults("crd", |kind, errors| (kind.validate_update)(&crd("Cg=="), &crd(old), errors)).is_empty();
    assert_eq!([may_replace(""), may_replace("Cg==")], [false, true]);
}

#[test]
fn an_apply_with_the_uid_of_no_object_is_a_conflict() {
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "uid": "gone"}});
    let mut apply = Request { patch: Some(crate::Patch::Apply), ..request(Verb::Patch, "configmaps", "c", body) };
    apply.options.field_manager = "m".into();
    assert_eq!(Cluster::new().run(&apply).unwrap_err().code, 409);
}
