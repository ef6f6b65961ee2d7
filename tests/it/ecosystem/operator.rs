//! The operator in `examples/operator`, in a pod.

use crate::cluster::{Cluster, binary};
use crate::workloads::template;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

fn install(cluster: &Cluster) {
    cluster.dev(&["image", "registry.local/greeter:1", binary().with_file_name("example-operator").to_str().unwrap()]);
    let authority = pki::Authority::generate("greeter").unwrap();
    let issued = authority.issue(authz::Role::Master, "greeter", &["greeter.default.svc".into()]).unwrap();
    cluster.put("Secret", "greeter-tls", json!({"stringData": {"tls.crt": issued.certificate, "tls.key": issued.key}}));
    let manifest = include_str!("../../../examples/operator/operator.yaml");
    cluster.kubectl(
        &["apply", "--server-side", "-f", "-"],
        &manifest.replace("CA_BUNDLE", &BASE64_STANDARD.encode(authority.credential.certificate)),
    );
    cluster.words("wait --for=condition=Available apiservice/v1.echo.balsa.dev --timeout=90s").unwrap();
}

fn greet(cluster: &Cluster, version: &str, name: &str, spec: Value) -> Result<String, String> {
    let object = json!({"apiVersion": format!("example.balsa.dev/{version}"), "kind": "Greeting", "metadata": {"name": name}, "spec": spec});
    cluster.try_kubectl(&["apply", "-f", "-"], &object.to_string())
}

fn deploy(cluster: &Cluster, name: &str, greet: &str) {
    let mut template = template(name, "echo $GREETING; sleep 999");
    template["metadata"]["labels"]["greet"] = greet.into();
    cluster.put(
        "Deployment",
        name,
        json!({"spec": {"selector": {"matchLabels": {"app": name}}, "template": template}}),
    );
}

pub(super) fn works_across_a_leader_kill(cluster: &Cluster) {
    install(cluster);
    greet(cluster, "v1", "plain", json!({})).unwrap();
    greet(cluster, "v1beta1", "old", json!({"who": "Ann"})).unwrap();
    assert!(
        greet(cluster, "v1", "bad", json!({"name": " x"})).unwrap_err().contains("must not start or end with a space")
    );
    cluster.eventually_prints("get greeting plain", "Hello, world");
    cluster.eventually_prints("get configmap old -o jsonpath={.data.text}", "Hello, Ann");
    assert_eq!(cluster.words("get greetings.v1beta1.example.balsa.dev -o jsonpath={..who}").unwrap(), "Ann world");
    assert!(cluster.words("explain greeting.spec.name").unwrap().contains("Who is greeted."));
    assert!(cluster.ok(&["get", "greetings"]).contains("Hello, world"));
    assert_eq!(cluster.words("get caller me --as=ann --as-group=system:masters -o jsonpath={.user}").unwrap(), "ann");
    assert!(cluster.words("get caller me --as=ann").unwrap_err().contains("Forbidden"));

    deploy(cluster, "greeted", "yes");
    deploy(cluster, "rejected", "never");
    cluster.eventually_prints("logs deployment/greeted", "hello");
    cluster.eventually_prints("get events --field-selector=reason=FailedCreate", "every pod is greeted");

    cluster.replace_leader();
    greet(cluster, "v1", "plain", json!({"name": "again"})).unwrap();
    cluster.eventually_prints("get greeting plain", "Hello, again");
    cluster.words("delete greeting old").unwrap();
    cluster.eventually_prints("get configmap old", "NotFound");

    // A dead webhook fails the writes that it matches, and no others.
    cluster.words("delete deployment greeter --cascade=foreground").unwrap();
    assert!(
        cluster.words("run p --image=x -l greet=yes --dry-run=server").unwrap_err().contains("failed calling webhook")
    );
    cluster.words("run p --image=x --dry-run=server").unwrap();
    cluster.eventually_prints("get apiservice v1.echo.balsa.dev", "False (FailedDiscoveryCheck)");
    cluster.words("delete apiservice/v1.echo.balsa.dev crd/greetings.example.balsa.dev deployment/rejected").unwrap();
    cluster.eventually_prints("get configmap plain", "NotFound");
}
