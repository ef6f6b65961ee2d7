//! The manager to which the first apply assigns the fields of an existing object.

use super::*;

fn by(agent: &str, verb: Verb, patch: Option<Patch>, value: &str) -> Request {
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "data": {"k": value}});
    let mut request = request(verb, "configmaps", if patch.is_some() { "c" } else { "" }, body);
    (request.origin.user_agent, request.patch) = (agent.into(), patch);
    request
}

fn conflict(cluster: &mut Cluster) -> String {
    let mut apply = by("", Verb::Patch, Some(Patch::Apply), "applied");
    apply.options.field_manager = "applier".into();
    cluster.run(&apply).unwrap_err().message
}

#[test]
fn the_creator_is_hidden_survives_a_snapshot_and_is_named_until_another_client_writes() {
    let mut cluster = Cluster::new();
    let created = cluster.object(&by("maker/1.0", Verb::Create, None, "1"));
    let read = cluster.object(&request(Verb::Get, "configmaps", "c", Value::Null));
    assert_eq!(created, read);
    assert!(!read.to_string().contains("maker"));
    cluster.object(&by("maker/2.0", Verb::Patch, Some(Patch::Merge), "2"));
    cluster.restart();
    assert!(conflict(&mut cluster).contains("conflict with \"maker\""));
    cluster.object(&by("editor", Verb::Patch, Some(Patch::Merge), "3"));
    assert!(conflict(&mut cluster).contains("conflict with \"before-first-apply\""));
}

#[test]
fn a_rest_client_with_a_versioned_user_agent_is_recorded_at_once() {
    let mut create = by("operator/v1.2 (linux)", Verb::Create, None, "1");
    create.origin.path = "/api/v1/namespaces/default/configmaps".into();
    assert_eq!(Cluster::new().object(&create)["metadata"]["managedFields"][0]["manager"], "operator");
}
