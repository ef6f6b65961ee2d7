//! Webhooks, admission policies, quotas and limit ranges.

use super::*;
use base64::prelude::{BASE64_STANDARD, Engine};

impl Cluster {
    fn add(&mut self, plural: &str, name: &str, mut object: Value) -> Result<Reply, Status> {
        object.set("metadata.name", name);
        self.run(&request(Verb::Create, plural, "", object))
    }

    /// Creates a pod. `respond` gets the webhook's URL and the object. Returns the paths that were called, and the outcome.
    fn reviewed(&self, respond: impl Fn(&str, &Value) -> Result<Value, String>) -> (String, Result<Value, String>) {
        let (mut request, mut called) = (request(Verb::Create, "pods", "", pod("p")), String::new());
        (request.identity.user, request.options.dry_run) = ("ann".into(), true);
        loop {
            match step(&request, &self.view(), &mut Context { now: NOW, rng: &mut Rng::new(1) }) {
                Step::Call(calls) => {
                    for call in calls {
                        let Call::Webhook { config, review, .. } = &call else { panic!("{call:?}") };
                        let path = config.text("url").trim_start_matches("https://h/");
                        called += path;
                        let response = respond(path, review.at("request.object"));
                        request.responses.add(call, response);
                    }
                }
                Step::Answer(Reply::Value { value, .. }) => return (called, Ok(value)),
                Step::Fail(status) => return (called, Err(status.message)),
                other => panic!("{other:?}"),
            }
        }
    }
}

fn pod_rules() -> Value {
    json!([{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}])
}

fn webhook(name: &str, field: &str, value: &str) -> Value {
    json!({
        "name": format!("{name}.example.com"), "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": pod_rules(),
        "clientConfig": {"url": format!("https://h/{name}")}, field: value,
    })
}

#[test]
fn mutations_come_in_order_are_reinvoked_and_are_validated() {
    let mut cluster = Cluster::new();
    let mutating = [webhook("a", "reinvocationPolicy", "IfNeeded"), webhook("b", "failurePolicy", "Ignore")];
    cluster.add("mutatingwebhookconfigurations", "m", json!({"webhooks": mutating})).unwrap();
    cluster
        .add("validatingwebhookconfigurations", "v", json!({"webhooks": [webhook("v", "failurePolicy", "Fail")]}))
        .unwrap();
    let sidecar = BASE64_STANDARD.encode(
        json!([{"op": "add", "path": "/spec/containers/-", "value": {"name": "s", "image": "s:1"}}]).to_string(),
    );
    let (called, pod) = cluster.reviewed(|path, pod| match path {
        "b" => Ok(json!({"allowed": true, "patch": sidecar})),
        _ => Ok(json!({"allowed": path == "a" || pod.items("spec.containers").len() == 2})),
    });
    assert_eq!(
        (called.as_str(), pod.unwrap().items("spec.containers")[1].text("imagePullPolicy")),
        ("abav", "IfNotPresent")
    );
    for (dead, calls, is_created) in [("a", "a", false), ("b", "abv", true), ("v", "abv", false)] {
        let (called, pod) =
            cluster.reviewed(|path, _| if path == dead { Err("down".into()) } else { Ok(json!({"allowed": true})) });
        assert_eq!((called.as_str(), pod.is_ok()), (calls, is_created));
    }
}

#[test]
fn a_policy_denies_with_its_parameters() {
    let mut cluster = Cluster::new();
    let validation = json!({"expression": "object.spec.containers.all(c, c.image.startsWith(params.data.prefix))", "messageExpression": "'use ' + params.data.prefix"});
    let policy = json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "matchConstraints": {"resourceRules": pod_rules()}, "validations": [validation]});
    let binding = json!({"policyName": "p", "validationActions": ["Deny"], "paramRef": {"name": "c", "parameterNotFoundAction": "Deny"}});
    cluster.add("validatingadmissionpolicies", "p", json!({"spec": policy})).unwrap();
    cluster.add("validatingadmissionpolicybindings", "b", json!({"spec": binding})).unwrap();
    let outcome = |cluster: &Cluster| cluster.reviewed(|_, _| unreachable!()).1.err();
    assert!(outcome(&cluster).is_some());
    cluster.add("configmaps", "c", json!({"data": {"prefix": "ours/"}})).unwrap();
    assert!(outcome(&cluster).unwrap().ends_with("denied request: use ours/"));
    cluster.object(&request(
        Verb::Update,
        "configmaps",
        "c",
        json!({"metadata": {"name": "c"}, "data": {"prefix": "i"}}),
    ));
    assert_eq!(outcome(&cluster), None);
}

#[test]
fn a_quota_counts_the_defaults_of_a_limit_range() {
    let mut cluster = Cluster::new();
    cluster.add("resourcequotas", "q", json!({"spec": {"hard": {"requests.cpu": "1"}}})).unwrap();
    assert!(cluster.add("pods", "a", pod("")).unwrap_err().message.contains("must specify requests.cpu"));
    cluster
        .add(
            "limitranges",
            "l",
            json!({"spec": {"limits": [{"type": "Container", "defaultRequest": {"cpu": "400m"}}]}}),
        )
        .unwrap();
    let outcomes = ["a", "b", "c"].map(|name| cluster.add("pods", name, pod("")).err().map(|status| status.message));
    let exceeded = "pods \"c\" is forbidden: exceeded quota: q, requested: requests.cpu=400m, used: requests.cpu=800m, limited: requests.cpu=1";
    assert_eq!(outcomes, [None, None, Some(exceeded.into())]);
}

#[test]
fn a_mutating_policy_patches_and_applies() {
    let mut cluster = Cluster::new();
    let sidecar = "Object{spec: Object.spec{containers: [Object.spec.containers{name: variables.name, image: 'i'}]}}";
    let label = "[JSONPatch{op: 'add', path: '/metadata/labels', value: {'n': string(size(object.spec.containers))}}]";
    let untested =
        "[JSONPatch{op: 'remove', path: '/metadata/labels'}, JSONPatch{op: 'test', path: '/kind', value: 'x'}]";
    let patch = |source: &str| json!({"patchType": "JSONPatch", "jsonPatch": {"expression": source}});
    let mutations = [
        json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": sidecar}}),
        patch(label),
        patch(untested),
    ];
    let variables = [json!({"name": "name", "expression": "object.metadata.name + '-proxy'"})];
    let policy = |mutations: &[Value]| json!({"spec": {"matchConstraints": {"resourceRules": pod_rules()}, "variables": variables, "mutations": mutations}});
    cluster.add("mutatingadmissionpolicies", "a", policy(&mutations)).unwrap();
    cluster.add("mutatingadmissionpolicybindings", "a", json!({"spec": {"policyName": "a"}})).unwrap();
    let pod = cluster.reviewed(|_, _| unreachable!()).1.unwrap();
    assert_eq!(pod["metadata"]["labels"], json!({"n": "2"}));
    let added = pod.items("spec.containers").iter().find(|container| container["name"] == "p-proxy").unwrap();
    assert_eq!(added["imagePullPolicy"], "Always");

    cluster
        .add("mutatingadmissionpolicies", "b", policy(&[patch("[JSONPatch{op: 'remove', path: '/none'}]")]))
        .unwrap();
    cluster.add("mutatingadmissionpolicybindings", "b", json!({"spec": {"policyName": "b"}})).unwrap();
    assert!(cluster.reviewed(|_, _| unreachable!()).1.unwrap_err().contains("policy 'b' with binding 'b' denied"));
}

impl Cluster {
    /// Adds a policy that applies each of these configurations to new pods.
    fn add_mutations(&mut self, failure_policy: &str, configurations: &[&str]) {
        let mutation =
            |source: &&str| json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": source}});
        let spec = json!({
            "matchConstraints": {"resourceRules": pod_rules()}, "failurePolicy": failure_policy,
            "mutations": configurations.iter().map(mutation).collect::<Value>(),
        });
        self.add("mutatingadmissionpolicies", "m", json!({"spec": spec})).unwrap();
        self.add("mutatingadmissionpolicybindings", "m", json!({"spec": {"policyName": "m"}})).unwrap();
    }
}

#[test]
fn a_misspelled_field_fails_its_own_mutation() {
    let outcome = |failure_policy: &str| {
        let mut cluster = Cluster::new();
        let configurations = [
            "Object{spec: Object.spec{hostname: 'first'}}",
            "Object{spec: Object.spec{automountServiceAcountToken: false, hostname: 'second'}}",
            "Object{spec: Object.spec{subdomain: 'third'}}",
        ];
        cluster.add_mutations(failure_policy, &configurations);
        cluster.reviewed(|_, _| unreachable!()).1
    };
    let error = outcome("Fail").unwrap_err();
    assert!(error.contains("unknown field \"spec.automountServiceAcountToken\""), "{error}");
    let pod = outcome("Ignore").unwrap();
    assert_eq!([pod.text("spec.hostname"), pod.text("spec.subdomain")], ["first", "third"]);
}

#[test]
fn a_prediction_allows_for_what_policies_and_webhooks_add() {
    let with_quota = |hard: Value| {
        let mut cluster = Cluster::new();
        cluster.add("resourcequotas", "q", json!({"spec": {"hard": hard}})).unwrap();
        cluster
    };
    let is_rejected = |cluster: &Cluster| {
        let (mut pod, context) = (pod("p"), &mut Context { now: NOW, rng: &mut Rng::new(1) });
        pod.set("metadata.namespace", "default");
        predict::rejection(pod, registry::must(registry::POD), &cluster.view(), context).is_some()
    };
    let mut cluster = with_quota(json!({"requests.cpu": "1"}));
    assert!(is_rejected(&cluster));
    cluster.add_mutations("Fail", &["Object{spec: Object.spec{resources: {'requests': {'cpu': '1'}}}}"]);
    assert!(!is_rejected(&cluster));
    for (hard, expected) in [(json!({"requests.cpu": "1"}), false), (json!({"pods": "0"}), true)] {
        let mut cluster = with_quota(hard);
        let webhooks = json!({"webhooks": [webhook("a", "failurePolicy", "Fail")]});
        cluster.add("mutatingwebhookconfigurations", "m", webhooks).unwrap();
        assert_eq!(is_rejected(&cluster), expected);
    }
}
