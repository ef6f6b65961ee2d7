//! Quotas, the bound on the state, fairness and the audit log.

use crate::cluster::Cluster;
use crate::wire::{RestCall, Wire};
use crate::workloads::template;
use serde_json::{Value, json};
use testkit::{assert_contains, eventually};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub(super) fn a_quota_holds_under_concurrent_writes(cluster: &Cluster) {
    cluster.words("create namespace limited").unwrap();
    cluster.words("create quota q -n limited --hard=secrets=7,pods=3").unwrap();
    let create =
        |i: usize| cluster.words(&format!("--context master-{} create secret generic s{i} -n limited", i % 3 + 1));
    let results: Vec<_> = std::thread::scope(|scope| {
        Vec::from_iter((0..12).map(|i| scope.spawn(move || create(i))))
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(errors.len() == 5 && errors.iter().all(|error| error.contains("exceeded quota")), "{errors:?}");

    let spec =
        json!({"replicas": 5, "selector": {"matchLabels": {"app": "a"}}, "template": template("a", "sleep 999")});
    cluster.put("Deployment", "a", json!({"metadata": {"namespace": "limited"}, "spec": spec}));
    cluster.eventually_prints("get events -n limited", "exceeded quota");
    cluster.eventually_prints("get quota -n limited", "pods: 3/3, secrets: 7/7");
    cluster.words("delete secrets --all -n limited").unwrap();
    cluster.eventually_prints("get quota -n limited", "pods: 3/3, secrets: 0/7");
    cluster.words("delete namespace limited").unwrap();
}

pub(super) fn limits_hold_and_requests_are_audited(cluster: &Cluster) {
    let log = cluster.dir.join("audit.log");
    cluster.reconfigure(
        "master-2",
        &json!({"audit": {"path": log}, "limits": {"stateSize": "1Mi", "concurrentRequests": 1, "queuedRequests": 0}}),
    );
    cluster.words("create rolebinding editor --clusterrole=edit --serviceaccount=default:default").unwrap();
    let (wire, token) = (Wire::new(cluster, "master-2"), cluster.words("create token default").unwrap());
    let create = |name: &str, bytes: usize| {
        let body = json!({"metadata": {"name": name}, "data": {"k": "secret".repeat(bytes / 6)}}).to_string();
        wire.rest(RestCall::new(None, "POST", MAPS).json(&body).bearing(&token)).got()
    };
    assert_eq!(create("large", 1_040_000).code, 201);
    // A follower checks the limit against its own copy of the state. A read returns when that copy is current.
    cluster.words("--context master-2 get configmap large").unwrap();
    assert_eq!(create("small", 6).code, 507);
    assert_eq!(wire.rest(RestCall::new(None, "DELETE", &format!("{MAPS}/large")).bearing(&token)).got().code, 200);
    eventually("room for an object", || assert_eq!(create("small", 6).code, 201));

    // A webhook that never responds holds the user's only place until its timeout.
    let silent = std::net::TcpListener::bind((cluster.host_ip(), 0)).unwrap();
    let webhook = json!({
        "name": "silent.balsa.dev", "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 5, "failurePolicy": "Ignore",
        "clientConfig": {"url": format!("https://{}", silent.local_addr().unwrap())}, "matchConditions": [{"name": "slow", "expression": "object.metadata.name == 'slow'"}],
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
    });
    cluster.put("ValidatingWebhookConfiguration", "silent", json!({"webhooks": [webhook]}));
    cluster.words("--context master-2 get validatingwebhookconfiguration silent").unwrap();
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| create("slow", 6).code);
        let _call = silent.accept().unwrap();
        let rejected = create("next", 6);
        assert_eq!((rejected.code, rejected.headers["retry-after"].to_str().unwrap()), (429, "1"));
        cluster.words("--context master-2 create configmap unrelated").unwrap();
        assert_eq!(slow.join().unwrap(), 201);
    });

    let events = eventually("the audit log", || {
        let text = std::fs::read_to_string(&log).unwrap();
        assert_contains(&text, "\"slow\"");
        text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()
    });
    let of_user = events.iter().filter(|event| event["user"]["username"] == "system:serviceaccount:default:default");
    let seen: Vec<String> = of_user
        .take(3)
        .map(|event| format!("{} {} {}", event["verb"], event["objectRef"]["name"], event["responseStatus"]["code"]))
        .collect();
    assert_eq!(seen, [r#""create" "large" 201"#, r#""create" "small" 507"#, r#""delete" "large" 200"#]);
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(!text.contains("secretsecret") && !text.contains(token.trim()));
}
