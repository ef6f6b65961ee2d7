//! Pod Security admission.

use super::*;

fn warnings(reply: Result<Reply, Status>) -> Vec<String> {
    match reply.unwrap() {
        Reply::Object { warnings, .. } | Reply::Value { warnings, .. } => warnings,
        Reply::List(_) => panic!("one object was written"),
    }
}

fn label(cluster: &mut Cluster, mode: &str, level: &str) -> Result<Reply, Status> {
    let body = json!({"metadata": {"labels": {format!("pod-security.kubernetes.io/{mode}"): level}}});
    cluster.run(&Request { patch: Some(Patch::Merge), ..request(Verb::Patch, "namespaces", "default", body) })
}

/// A pod that meets the restricted standard, with changes to its spec and its container.
fn hardened(spec: Value, container: Value) -> Request {
    let context = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    let mut own = json!({"name": "c", "image": "i:1", "securityContext": context});
    objects::patch::merge_patch(&mut own, &container).unwrap();
    let mut all = json!({"securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}}, "containers": [own]});
    objects::patch::merge_patch(&mut all, &spec).unwrap();
    request(Verb::Create, "pods", "", json!({"metadata": {"generateName": "p-"}, "spec": all}))
}

#[test]
fn each_control_applies_from_its_level() {
    let (spec, container) =
        (|spec: Value| hardened(spec, json!({})), |container: Value| hardened(json!({}), container));
    let context = |context: Value| container(json!({"securityContext": context}));
    // Each pod with the number of levels that admit it.
    let cases = [
        (spec(json!({})), 3),
        (context(json!({"capabilities": {"add": ["NET_BIND_SERVICE"]}})), 3),
        (context(json!({"capabilities": {"add": ["CHOWN"]}})), 2),
        (context(json!({"capabilities": null})), 2),
        (context(json!({"allowPrivilegeEscalation": null})), 2),
        (context(json!({"runAsNonRoot": false})), 2),
        (context(json!({"runAsUser": 0})), 2),
        (spec(json!({"securityContext": {"seccompProfile": null}})), 2),
        (spec(json!({"initContainers": [{"name": "i", "image": "i:1"}]})), 2),
        (context(json!({"privileged": true, "allowPrivilegeEscalation": null})), 1),
        (context(json!({"capabilities": {"add": ["NET_ADMIN"]}})), 1),
        (context(json!({"seccompProfile": {"type": "Unconfined"}})), 1),
        (container(json!({"ports": [{"containerPort": 80, "hostPort": 80}]})), 1),
        (container(json!({"livenessProbe": {"tcpSocket": {"host": "192.0.2.1", "port": 80}}})), 1),
        (spec(json!({"hostPID": true})), 1),
        (spec(json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]})), 1),
    ];
    for (rank, level) in ["privileged", "baseline", "restricted"].into_iter().enumerate() {
        let mut cluster = Cluster::new();
        label(&mut cluster, "enforce", level).unwrap();
        for (pod, n_levels) in &cases {
            let result = cluster.run(pod);
            let code = result.as_ref().err().map(|status| status.code);
            assert_eq!(code, (rank >= *n_levels).then_some(403), "{level}: {} {:?}", pod.body.value, result.err());
        }
    }
}

#[test]
fn workloads_existing_pods_and_the_warn_mode_get_warnings() {
    let mut cluster = Cluster::new();
    label(&mut cluster, "warn", "restricted").unwrap();
    let told = warnings(cluster.run(&request(Verb::Create, "pods", "", pod("a"))));
    assert!(
        told[0].starts_with("would violate PodSecurity \"restricted:latest\": allowPrivilegeEscalation"),
        "{told:?}"
    );
    assert!(warnings(label(&mut cluster, "enforce", "restricted"))[0].starts_with("the existing pod a violates"));
    assert_eq!(warnings(cluster.run(&request(Verb::Create, "deployments", "", deployment("d")))).len(), 1);
    let mut patch = |body: Value| {
        cluster
            .run(&Request { patch: Some(Patch::Merge), ..request(Verb::Patch, "pods", "a", body) })
            .err()
            .map(|status| status.code)
    };
    assert_eq!(patch(json!({"metadata": {"labels": {"a": "b"}}})), None);
    assert_eq!(patch(json!({"spec": {"containers": [{"name": "c", "image": "i:2"}]}})), Some(403));
}

#[test]
fn a_misspelled_label_is_rejected() {
    for (mode, level) in [("enforce", "restrictd"), ("enforc", "restricted"), ("enforce-version", "1.30")] {
        assert_eq!(label(&mut Cluster::new(), mode, level).unwrap_err().code, 422, "{mode}={level}");
    }
}
