//! Results that `cargo xtask compare` observed on Kubernetes.

use super::*;

impl Cluster {
    fn made(&mut self, plural: &str, mut body: Value) -> Value {
        body.default_to("metadata.name", "a");
        self.object(&request(Verb::Create, plural, "", body))
    }
}

fn dry_run(mut request: Request) -> Request {
    request.options.dry_run = true;
    request
}

fn autoscaler_v1() -> Request {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let body = json!({"metadata": {"name": "a"}, "spec": {"scaleTargetRef": target, "maxReplicas": 2, "targetCPUUtilizationPercentage": 5}});
    let served = registry::served().find(|served| served.api_version() == "autoscaling/v1").unwrap();
    Request { served, ..request(Verb::Create, "horizontalpodautoscalers", "", body) }
}

#[test]
fn a_dry_run_responds_in_the_version_of_the_request() {
    let object = Cluster::new().object(&dry_run(autoscaler_v1()));
    assert_eq!(
        (object.text("apiVersion"), object.at("spec.targetCPUUtilizationPercentage")),
        ("autoscaling/v1", &json!(5))
    );
}

#[test]
fn only_a_real_creation_rejects_a_resource_version() {
    let create = |version: &str| {
        request(Verb::Create, "configmaps", "", json!({"metadata": {"name": "a", "resourceVersion": version}}))
    };
    assert_eq!(Cluster::new().object(&dry_run(create("5"))).text("metadata.resourceVersion"), "5");
    assert_eq!(Cluster::new().run(&create("5")).unwrap_err().code, 400);
    assert!(Cluster::new().run(&create("0")).is_ok());
}

fn merge(plural: &str, subresource: &str, body: Value) -> Request {
    Request { patch: Some(Patch::Merge), subresource: subresource.into(), ..request(Verb::Patch, plural, "a", body) }
}

/// The error of a creation, or else its warnings.
fn findings(plural: &str, mut body: Value) -> Result<String, String> {
    body.default_to("metadata.name", "a");
    match Cluster::new().run(&request(Verb::Create, plural, "", body)) {
        Ok(Reply::Object { warnings, .. }) => Ok(warnings.join("; ")),
        other => Err(other.unwrap_err().causes.0[0].path.clone()),
    }
}

#[test]
fn a_rule_of_a_type_spares_stored_objects_and_their_pods() {
    let sysctls = |names: &[&str]| json!({"sysctls": Vec::from_iter(names.iter().map(|name| json!({"name": name, "value": "1"})))});
    let (mut cluster, mut stored) = (Cluster::new(), deployment("a"));
    stored.set("spec.template.spec.securityContext", sysctls(&["a b"]));
    assert_eq!(
        findings("deployments", stored.clone()).unwrap_err(),
        "spec.template.spec.securityContext.sysctls[0].name"
    );

    stored.set("metadata.namespace", "default");
    let (view, context) = (cluster.view(), &mut Context { now: NOW, rng: &mut Rng::new(1) });
    let its_pod = json!({"metadata": stored["metadata"], "spec": stored.at("spec.template.spec")});
    assert!(crate::creation(its_pod.clone(), registry::must(registry::POD), &view, context).is_ok());
    assert!(
        crate::reviewed_creation(its_pod, registry::must(registry::POD), &view, context, &Responses::default()).is_ok()
    );
    let (op, _) = crate::creation(stored, registry::must(registry::DEPLOYMENT), &view, context).unwrap();
    cluster.write([op]);

    let change =
        |names| merge("deployments", "", json!({"spec": {"template": {"spec": {"securityContext": sysctls(names)}}}}));
    assert!(cluster.run(&change(&["net.a", "a b"])).is_ok());
    assert_eq!(cluster.run(&change(&["c d", "a b"])).unwrap_err().code, 422);
    assert!(cluster.run(&request(Verb::Delete, "deployments", "a", Value::Null)).is_ok());
}

#[test]
fn harmless_input_that_kubernetes_rejects_causes_a_warning() {
    let mut pod = pod("a");
    pod.set("spec.os", json!({}));
    assert_eq!(findings("pods", pod).unwrap(), "spec.os.name: Required value (Kubernetes rejects this)");
}

#[test]
fn a_limit_that_would_limit_nothing_is_rejected() {
    let quota = json!({"spec": {"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "values": ["a"]}]}}});
    assert_eq!(findings("resourcequotas", quota).unwrap_err(), "spec.scopeSelector.matchExpressions[0].operator");
    assert_eq!(
        findings("limitranges", json!({"spec": {"limits": [{"type": "Pod", "max": {"cpus": "1"}}]}})).unwrap_err(),
        "spec.limits[0].max"
    );
}

fn definition(spec: Value) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
    json!({"metadata": {"name": "as.b.c"}, "spec": {"group": "b.c", "scope": "Cluster", "names": {"plural": "as", "kind": "A"}, "versions": [version]}})
}

#[test]
fn a_schema_is_structural_at_every_depth() {
    let with_items =
        |items: Value| findings("customresourcedefinitions", definition(json!({"type": "array", "items": items})));
    let error = with_items(json!({"type": "string", "x-kubernetes-list-type": "set"})).unwrap_err();
    assert_eq!(error, "spec.versions[0].schema.openAPIV3Schema.properties[spec].items.x-kubernetes-list-type");
    assert!(
        with_items(json!({"type": "string", "anyOf": [{"type": "string"}]}))
            .unwrap()
            .ends_with("(Kubernetes rejects this)")
    );
    assert_eq!(
        with_items(json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}))
            .unwrap(),
        ""
    );
}

#[test]
fn an_empty_keyword_is_no_keyword() {
    let spec = json!({"type": "string", "id": "", "nullable": false, "default": "", "x-kubernetes-validations": [{"rule": "true", "messageExpression": ""}]});
    let stored = Cluster::new().made("customresourcedefinitions", definition(spec));
    assert_eq!(
        stored["spec"]["versions"][0].at("schema.openAPIV3Schema.properties.spec"),
        &json!({"type": "string", "default": "", "x-kubernetes-validations": [{"rule": "true"}]})
    );
}

#[test]
fn a_write_of_the_status_gets_its_defaults() {
    let mut cluster = Cluster::new();
    cluster.made("namespaces", json!({}));
    let forged = json!({"metadata": {"labels": {"kubernetes.io/metadata.name": "kube-system"}}, "status": null});
    let namespace = cluster.object(&merge("namespaces", "status", forged));
    assert_eq!((namespace.label("kubernetes.io/metadata.name"), namespace.text("status.phase")), (Some("a"), "Active"));
    cluster.made("pods", pod("a"));
    let pod = cluster.object(&merge("pods", "status", json!({"status": {"qosClass": null, "podIP": "192.0.2.1"}})));
    assert_eq!((pod.text("status.qosClass"), pod.at("status.podIPs")), ("BestEffort", &json!([{"ip": "192.0.2.1"}])));
}

#[test]
fn a_write_of_the_status_adds_and_removes_finalizers() {
    let mut cluster = Cluster::new();
    let service = json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30_080}]}});
    cluster.made("services", service.clone());
    let finalizers = |list: Value| merge("services", "status", json!({"metadata": {"finalizers": list}}));
    cluster.object(&finalizers(json!(["example.com/a"])));
    cluster.object(&request(Verb::Delete, "services", "a", Value::Null));
    let get = request(Verb::Get, "services", "a", Value::Null);
    assert_eq!(cluster.object(&get).at("metadata.finalizers"), &json!(["example.com/a"]));
    assert_eq!(cluster.run(&finalizers(json!(["example.com/a", "example.com/b"]))).unwrap_err().code, 422);
    cluster.object(&finalizers(Value::Null));
    assert_eq!(cluster.run(&get).unwrap_err().code, 404);
    // The node port is free again.
    cluster.made("services", service);
}

#[test]
fn a_write_of_the_status_changes_the_owners_of_any_kind_but_a_pod() {
    let mut cluster = Cluster::new();
    cluster.made("pods", pod("a"));
    cluster.made("namespaces", json!({}));
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "1"});
    for (resource, n_owners) in [("pods", 0), ("namespaces", 1)] {
        let written = cluster.object(&merge(resource, "status", json!({"metadata": {"ownerReferences": [owner]}})));
        assert_eq!(written.items("metadata.ownerReferences").len(), n_owners, "{resource}");
    }
}

#[test]
fn a_pod_cannot_preempt_if_its_class_must_not() {
    let (mut cluster, mut pod) = (Cluster::new(), pod("a"));
    cluster.made("priorityclasses", json!({"value": 9, "preemptionPolicy": "Never"}));
    pod.set("spec.priorityClassName", "a");
    pod.set("spec.preemptionPolicy", "PreemptLowerPriority");
    assert_eq!(cluster.run(&request(Verb::Create, "pods", "", pod.clone())).unwrap_err().code, 403);
    let context = &mut Context { now: NOW, rng: &mut Rng::new(1) };
    let Ok((Op::Create { object, .. }, _)) =
        crate::creation(pod, registry::must(registry::POD), &cluster.view(), context)
    else {
        panic!()
    };
    assert_eq!(serde_json::from_slice::<Value>(&object).unwrap().text("spec.preemptionPolicy"), "Never");
}

#[test]
fn a_deletion_responds_as_its_kind_does() {
    let mut cluster = Cluster::new();
    cluster.made("csidrivers", json!({"spec": {}}));
    assert_eq!(cluster.object(&request(Verb::Delete, "csidrivers", "a", Value::Null)).text("kind"), "CSIDriver");
    cluster.made("events", json!({}));
    let mut foreground = request(Verb::Delete, "events", "a", Value::Null);
    foreground.options.propagation = "Foreground".into();
    assert_eq!(cluster.object(&foreground).text("kind"), "Status");
}

#[test]
fn an_eviction_marks_a_pod_that_is_already_terminating() {
    let (mut cluster, mut pod) = (Cluster::new(), pod("a"));
    pod.set("spec.nodeName", "n");
    cluster.made("pods", pod);
    cluster.object(&request(Verb::Delete, "pods", "a", Value::Null));
    cluster.object(&Request { subresource: "eviction".into(), ..request(Verb::Create, "pods", "a", json!({})) });
    let pod = cluster.object(&request(Verb::Get, "pods", "a", Value::Null));
    assert_eq!(objects::kinds::node::condition(&pod, "DisruptionTarget"), "True");
}

#[test]
fn a_budget_without_a_bound_allows_no_eviction() {
    let mut cluster = Cluster::new();
    cluster.made("pods", pod("a"));
    cluster.object(&merge(
        "pods",
        "status",
        json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}),
    ));
    cluster.made("poddisruptionbudgets", json!({"spec": {"selector": {}}}));
    let eviction = Request { subresource: "eviction".into(), ..request(Verb::Create, "pods", "a", json!({})) };
    assert_eq!(cluster.run(&eviction).unwrap_err().code, 429);
}

#[test]
fn a_patch_with_an_invalid_result_is_unprocessable() {
    let mut cluster = Cluster::new();
    cluster.made("pods", pod("a"));
    let unknown = Request { patch: Some(Patch::Json), ..merge("pods", "", json!([{"op": "other", "path": "/a"}])) };
    for patch in [
        unknown,
        merge("pods", "", json!({"kind": "Other"})),
        merge("pods", "status", json!({"metadata": {"uid": "other"}})),
    ] {
        assert_eq!(cluster.run(&patch).unwrap_err().code, 422);
    }
}

#[test]
fn no_token_is_issued_for_another_incarnation_of_an_account() {
    let mut cluster = Cluster::new();
    cluster.made("serviceaccounts", json!({}));
    let token = request(Verb::Create, "serviceaccounts", "a", json!({"metadata": {"uid": "other"}}));
    assert_eq!(cluster.run(&Request { subresource: "token".into(), ..token }).unwrap_err().code, 409);
}

#[test]
fn a_binding_reports_its_code() {
    let mut cluster = Cluster::new();
    cluster.made("pods", pod("a"));
    let binding = request(Verb::Create, "pods", "a", json!({"target": {"name": "n"}}));
    assert_eq!(cluster.object(&Request { subresource: "binding".into(), ..binding })["code"], 201);
}

#[test]
fn input_that_kubernetes_accepts_is_accepted() {
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
    let budget = json!({"metadata": {"name": "system:A", "ownerReferences": [owner, owner]}});
    assert_eq!(Cluster::new().made("poddisruptionbudgets", budget).items("metadata.ownerReferences"), [owner]);
    assert!(Cluster::new().run(&request(Verb::Update, "runtimeclasses", "a", json!({"handler": "runc"}))).is_ok());
}

#[test]
fn a_table_of_autoscalers_shows_the_targets_of_v1() {
    let object = Cluster::new().object(&autoscaler_v1());
    let table = crate::table::table(
        registry::must(registry::AUTOSCALER),
        &[object],
        json!({}),
        crate::table::Include::None,
        true,
        NOW,
    );
    assert_eq!(table["rows"][0]["cells"][2], "cpu: <unknown>/5%");
}

#[test]
fn a_table_of_storage_classes_marks_the_default() {
    let class =
        |name, text| json!({"metadata": {"name": name, "annotations": {objects::storage::DEFAULT_CLASS: text}}});
    let (kind, classes) = (registry::must(registry::STORAGE_CLASS), [class("a", "true"), class("b", "false")]);
    let table = crate::table::table(kind, &classes, json!({}), crate::table::Include::None, true, NOW);
    assert_eq!([&table["rows"][0]["cells"][0], &table["rows"][1]["cells"][0]], ["a (default)", "b"]);
}

fn apply(manager: &str, mut body: Value) -> Request {
    (body["apiVersion"], body["kind"]) = ("apps/v1".into(), "Deployment".into());
    let mut request = Request { patch: Some(Patch::Apply), ..merge("deployments", "", body) };
    request.options.field_manager = manager.into();
    request
}

#[test]
fn applying_an_empty_list_with_keys_claims_nothing() {
    let mut cluster = Cluster::new();
    cluster.object(&apply("a", deployment("a")));
    cluster.object(&apply("b", json!({"metadata": {"finalizers": []}})));
    let object = cluster.object(&apply("c", json!({"metadata": {"finalizers": ["a.b/c"]}})));
    assert_eq!(
        Vec::from_iter(object.items("metadata.managedFields").iter().map(|entry| entry.text("manager"))),
        ["a", "c"]
    );
}

#[test]
fn fields_are_managed_under_their_names_in_the_version_of_the_write() {
    let mut create = autoscaler_v1();
    create.options.field_manager = "a".into();
    let object = Cluster::new().object(&create);
    assert!(object["metadata"]["managedFields"][0].at("fieldsV1.f:spec.f:targetCPUUtilizationPercentage").is_object());
}

#[test]
fn an_apply_names_an_undeclared_field_in_the_words_that_clients_search_for() {
    let status = Cluster::new().run(&apply("a", json!({"unknown": 1}))).unwrap_err();
    assert!(status.message.ends_with("field not declared in schema"), "{}", status.message);
}

#[test]
fn a_status_subresource_is_not_switched_on_by_a_boolean() {
    let mut definition = definition(json!({"type": "string"}));
    definition["spec"]["versions"][0]["subresources"] = json!({"status": true});
    assert_eq!(
        findings("customresourcedefinitions", definition).unwrap(),
        "spec.versions[0].subresources.status: has no effect unless it is {} (Kubernetes rejects this)"
    );
}

#[test]
fn the_name_of_a_budget_fits_in_a_request() {
    assert_eq!(
        findings("poddisruptionbudgets", json!({"metadata": {"name": "a".repeat(254)}})).unwrap_err(),
        "metadata"
    );
}

#[test]
fn a_local_api_service_is_available_from_the_start() {
    let spec = json!({"group": "a.b", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1});
    let service = Cluster::new().made("apiservices", json!({"metadata": {"name": "v1.a.b"}, "spec": spec}));
    assert_eq!(objects::kinds::node::condition(&service, "Available"), "True");
}

#[test]
fn the_status_of_an_autoscaler_can_be_written_in_v1() {
    let mut cluster = Cluster::new();
    cluster.object(&autoscaler_v1());
    let patch = merge("horizontalpodautoscalers", "status", json!({"status": {"currentCPUUtilizationPercentage": 7}}));
    assert_eq!(
        cluster
            .object(&Request { served: autoscaler_v1().served, ..patch })
            .at("status.currentCPUUtilizationPercentage"),
        7
    );
}

#[test]
fn a_daemon_set_can_have_dots_in_its_name() {
    assert_eq!(findings("daemonsets", deployment("a.b")).unwrap(), "");
}

#[test]
fn a_block_device_comes_from_a_claim() {
    let mut pod = pod("a");
    pod["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "v", "devicePath": "/dev/v"}]);
    pod["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": "/dev/null"}}]);
    assert_eq!(findings("pods", pod).unwrap_err(), "spec.volumes");
}

#[test]
fn a_binding_names_its_pod_and_a_merge_patch_is_no_list() {
    let mut cluster = Cluster::new();
    cluster.made("pods", pod("a"));
    let requests =
        [request(Verb::Create, "bindings", "", json!({"target": {"name": "n"}})), merge("pods", "", json!([]))];
    assert_eq!(requests.map(|request| cluster.run(&request).unwrap_err().code), [400, 400]);
}

#[test]
fn a_namespace_can_get_its_finalizer_back() {
    let mut cluster = Cluster::new();
    cluster.made("namespaces", json!({}));
    for finalizers in [json!([]), json!(["kubernetes"])] {
        let put = request(Verb::Update, "namespaces", "a", json!({"spec": {"finalizers": finalizers}}));
        assert_eq!(
            cluster.object(&Request { subresource: "finalize".into(), ..put }).at("spec.finalizers"),
            &finalizers
        );
    }
}

#[test]
fn an_update_of_the_tolerations_gets_the_default_ones_again() {
    let mut cluster = Cluster::new();
    cluster.made("pods", pod("a"));
    let patch = merge("pods", "", json!({"spec": {"tolerations": [{"key": "a", "operator": "Exists"}]}}));
    assert_eq!(cluster.object(&patch).items("spec.tolerations").len(), 3);
}

#[test]
fn a_search_domain_is_one_word() {
    let search = |domain: &str| {
        let mut pod = pod("a");
        pod.set("spec.dnsConfig.searches", json!([domain]));
        findings("pods", pod).is_ok()
    };
    assert_eq!(["_tcp.a.example.", ".", "a b", "a\nnameserver"].map(search), [true, true, false, false]);
}

#[test]
fn an_autoscaler_refers_to_objects_by_path_segments() {
    let with_names = |target: &str, described: &str| {
        let [target, described] =
            [target, described].map(|name| json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name}));
        let object =
            json!({"describedObject": described, "metric": {"name": "m"}, "target": {"type": "Value", "value": "1"}});
        let spec =
            json!({"scaleTargetRef": target, "maxReplicas": 1, "metrics": [{"type": "Object", "object": object}]});
        findings("horizontalpodautoscalers", json!({"spec": spec}))
    };
    assert_eq!(with_names("a", "a").unwrap(), "");
    assert!(with_names("../a", "a").unwrap_err().starts_with("spec.scaleTargetRef"));
    assert!(with_names("a", "../a").unwrap_err().starts_with("spec.metrics[0].object.describedObject"));
}

#[test]
fn the_scopes_of_a_quota_can_only_be_reordered() {
    let mut cluster = Cluster::new();
    cluster.made("resourcequotas", json!({"spec": {"scopes": ["Terminating", "BestEffort"]}}));
    let change = |scopes: &[&str]| merge("resourcequotas", "", json!({"spec": {"scopes": scopes}}));
    assert!(cluster.run(&change(&["BestEffort", "Terminating"])).is_ok());
    assert_eq!(cluster.run(&change(&["BestEffort"])).unwrap_err().code, 422);
}

#[test]
fn defaults_for_claims_reach_no_container() {
    let limit = json!({"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}, "default": {"storage": "1Gi"}});
    let range = json!({"metadata": {"name": "a"}, "spec": {"limits": [limit]}});
    let mut cluster = Cluster::new();
    cluster.object(&request(Verb::Create, "limitranges", "", range));
    let pod = cluster.object(&request(Verb::Create, "pods", "", pod("a")));
    assert!(!pod["spec"]["containers"].to_string().contains("storage"), "{pod}");
}
