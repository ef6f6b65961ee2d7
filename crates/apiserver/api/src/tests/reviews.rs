//! What webhooks and policies see of a request. `cargo xtask compare admission` checks it against Kubernetes.

use super::*;
use base64::prelude::{BASE64_STANDARD, Engine};

fn rules(resource: &str) -> Value {
    json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": [resource]}])
}

/// A cluster with the pod `p` on a node, the pod `unbound`, and the namespace `prod`.
fn cluster() -> Cluster {
    let (mut cluster, mut bound) = (Cluster::new(), pod("p"));
    bound["spec"]["nodeName"] = "n".into();
    bound["spec"]["tolerations"] = json!([{"key": "a", "operator": "Exists"}]);
    cluster.object(&request(Verb::Create, "pods", "", bound));
    cluster.object(&request(Verb::Create, "pods", "", pod("unbound")));
    cluster.object(&request(Verb::Create, "namespaces", "", json!({"metadata": {"name": "prod"}})));
    cluster
}

fn by_user(verb: Verb, plural: &str, target: &str, body: Value) -> Request {
    let (name, subresource) = target.split_once('/').unwrap_or((target, ""));
    let mut request = Request { subresource: subresource.into(), ..request(verb, plural, name, body) };
    (request.identity.user, request.options.field_validation) = ("ann".into(), String::new());
    request
}

fn deletion(plural: &str, name: &str, options: Value) -> Request {
    let mut request = by_user(Verb::Delete, plural, name, Value::Null);
    request.options.take_delete_options(&options).unwrap();
    request
}

/// The message with which a policy denies a request.
fn denial(request: &Request, resource: &str, mut spec: Value) -> Option<String> {
    let mut cluster = cluster();
    spec["matchConstraints"] = json!({"resourceRules": rules(resource)});
    let binding = json!({"policyName": "a", "validationActions": ["Deny"]});
    for (plural, spec) in [("validatingadmissionpolicies", spec), ("validatingadmissionpolicybindings", binding)] {
        cluster.object(&super::request(Verb::Create, plural, "", json!({"metadata": {"name": "a"}, "spec": spec})));
    }
    match step(request, &cluster.view(), &mut Context { now: NOW, rng: &mut Rng::new(1) }) {
        Step::Fail(status) => Some(status.message.split_once("denied request: ")?.1.into()),
        _ => None,
    }
}

#[track_caller]
fn sees(request: &Request, resource: &str, expression: &str) {
    let spec = json!({"validations": [{"expression": format!("!({expression})"), "message": " seen\n"}]});
    assert_eq!(denial(request, resource, spec).as_deref(), Some("seen"), "{expression}");
}

/// The step that follows when a mutating webhook responds with a patch.
fn patched(mut request: Request, patch: Value) -> Step {
    let mut cluster = cluster();
    let webhook = json!({
        "name": "a.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": rules("*/*"),
        "clientConfig": {"url": "https://h/a"},
    });
    let configuration = json!({"metadata": {"name": "a"}, "webhooks": [webhook]});
    cluster.object(&super::request(Verb::Create, "mutatingwebhookconfigurations", "", configuration));
    let run = |request: &Request| step(request, &cluster.view(), &mut Context { now: NOW, rng: &mut Rng::new(1) });
    let Step::Call(mut calls) = run(&request) else { panic!("the webhook is not called") };
    let response = json!({"allowed": true, "patch": BASE64_STANDARD.encode(patch.to_string())});
    request.responses.add(calls.remove(0), Ok(response));
    run(&request)
}

fn written(step: Step) -> Value {
    let Step::Propose(_, pending) = step else { panic!("{step:?}") };
    serde_json::from_slice(&pending.written.unwrap()).unwrap()
}

#[test]
fn a_request_about_a_namespace_is_in_that_namespace() {
    sees(&deletion("namespaces", "prod", Value::Null), "namespaces", "request.namespace == 'prod'");
    let creation = by_user(Verb::Create, "namespaces", "", json!({"metadata": {"name": "new"}}));
    sees(&creation, "namespaces", "request.namespace == 'new' && namespaceObject == null");
}

#[test]
fn a_deletion_shows_its_options() {
    for (options, expression) in [
        (json!({"gracePeriodSeconds": 0}), "request.options.gracePeriodSeconds == 0"),
        (json!({"gracePeriodSeconds": -1}), "request.options.gracePeriodSeconds == 1"),
        (json!({}), "request.options.gracePeriodSeconds == 30 && !has(request.options.propagationPolicy)"),
        (json!({"propagationPolicy": "Orphan"}), "request.options.propagationPolicy == 'Orphan'"),
        (
            json!({"orphanDependents": true, "dryRun": ["All"]}),
            "request.options.orphanDependents && has(request.options.dryRun)",
        ),
    ] {
        sees(&deletion("pods", "p", options), "pods", expression);
    }
}

#[test]
fn a_write_shows_its_options_and_omits_empty_fields() {
    let mut creation = by_user(Verb::Create, "pods", "", pod("q"));
    sees(&creation, "pods", "!has(request.subResource) && request.subResource == '' && size(request.options) == 2");
    creation.options.field_manager = "by-hand".into();
    sees(&creation, "pods", "request.options.fieldManager == 'by-hand' && request.options.kind == 'CreateOptions'");
}

#[test]
fn a_connection_shows_its_own_options() {
    let mut proxy = by_user(Verb::Get, "pods", "p/proxy", Value::Null);
    for path in ["/admin", "///admin"] {
        proxy.options.proxy_path = Some(path.into());
        sees(&proxy, "pods/proxy", "object.path == '/admin' && !has(object.command)");
    }
    let mut page = by_user(Verb::Get, "nodes", "n/metrics", Value::Null);
    page.options.proxy_path = Some("/metrics".into());
    sees(&page, "nodes/proxy", "object.kind == 'NodeProxyOptions' && object.path == '/metrics'");
    let mut forward = by_user(Verb::Create, "pods", "p/portforward", Value::Null);
    forward.options.ports = vec![80];
    sees(&forward, "pods/portforward", "object.ports == [80]");
    let mut exec = by_user(Verb::Create, "pods", "p/exec", Value::Null);
    exec.params = vec![("command".into(), "sh".into()), ("tty".into(), "true".into())];
    sees(&exec, "pods/exec", "object.command == ['sh'] && object.tty && !has(object.stdin)");
}

#[test]
fn a_binding_is_seen_by_the_rules_for_both_of_its_resources() {
    let binding = json!({"metadata": {"name": "unbound"}, "target": {"name": "n"}});
    let request = by_user(Verb::Create, "bindings", "", binding);
    sees(&request, "bindings", "request.resource.resource == 'bindings' && object.target.name == 'n'");
    for resource in ["pods/binding", "*/binding"] {
        sees(&request, resource, "request.resource.resource == 'pods' && request.subResource == 'binding'");
    }
}

#[test]
fn a_policy_sees_the_values_that_go_writes() {
    let role = by_user(Verb::Create, "roles", "", json!({"metadata": {"name": "r"}}));
    sees(&role, "roles", "object.rules == null");
    let creation = by_user(Verb::Create, "deployments", "", deployment("d"));
    sees(&creation, "deployments", "object.spec.template.spec.containers[0].resources == {} && object.status == {}");
}

#[test]
fn a_policy_is_evaluated_before_the_name_is_found_to_be_taken() {
    sees(&by_user(Verb::Create, "pods", "", pod("p")), "pods", "true");
}

#[test]
fn a_denial_names_the_cause_of_a_variable_that_failed() {
    let variables =
        json!([{"name": "a", "expression": "object.spec.none"}, {"name": "b", "expression": "variables.a"}]);
    let spec = json!({"variables": variables, "validations": [{"expression": "variables.b == 1"}]});
    let message = denial(&by_user(Verb::Create, "pods", "", pod("q")), "pods", spec).unwrap();
    assert!(message.ends_with(r#"variable "b" failed: variable "a" failed: no such key: none"#), "{message}");
}

#[test]
fn a_patch_can_add_to_an_unset_object_and_nothing_else_is_stored() {
    let patch = json!([{"op": "add", "path": "/spec/jobTemplate/metadata/labels", "value": {"a": "b"}}]);
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i:1"}]}});
    let spec = json!({"schedule": "@daily", "jobTemplate": {"spec": {"template": template}}});
    let creation = by_user(Verb::Create, "cronjobs", "", json!({"metadata": {"name": "c"}, "spec": spec}));
    let mut expected = written(patched(creation.clone(), json!([])));
    assert!(expected.at("spec.jobTemplate.spec.template.metadata").is_null());
    expected.set("spec.jobTemplate.metadata.labels", json!({"a": "b"}));
    assert_eq!(written(patched(creation, patch)), expected);
}

#[test]
fn a_patch_changes_an_eviction_and_is_rejected_for_a_connection() {
    let eviction = by_user(Verb::Create, "pods", "p/eviction", json!({"metadata": {"name": "p"}}));
    let patch = json!([{"op": "add", "path": "/deleteOptions", "value": {"gracePeriodSeconds": 7}}]);
    assert_eq!(written(patched(eviction, patch))["metadata"]["deletionGracePeriodSeconds"], 7);
    let exec = by_user(Verb::Create, "pods", "p/exec", Value::Null);
    let step = patched(exec, json!([{"op": "add", "path": "/command", "value": ["true"]}]));
    assert!(matches!(&step, Step::Fail(status) if status.message.contains("not supported")), "{step:?}");
}

#[test]
fn a_deletion_is_not_forced_by_options_that_admission_cannot_see() {
    let mut negative = by_user(Verb::Delete, "pods", "p", Value::Null);
    negative.options.grace_period_seconds = Some(-1);
    let mut eviction = by_user(Verb::Create, "pods", "p/eviction", json!({"metadata": {"name": "p"}}));
    eviction.options.grace_period_seconds = Some(0);
    for (request, seconds) in [(negative, 1), (eviction, 30)] {
        let step = step(&request, &cluster().view(), &mut Context { now: NOW, rng: &mut Rng::new(1) });
        assert_eq!(written(step)["metadata"]["deletionGracePeriodSeconds"], seconds);
    }
}

#[test]
fn a_mutating_webhook_does_not_cost_an_update_the_stored_tolerations() {
    let mut labelled = pod("p");
    labelled["metadata"]["labels"] = json!({"new": "label"});
    let stored = written(patched(by_user(Verb::Update, "pods", "p", labelled), json!([])));
    assert_eq!(stored["spec"]["tolerations"][0]["key"], "a");
}
