//! Every verb through REST and gRPC, for each shape of RBAC rule. Both must agree with a model of the rule.

use crate::cluster::Cluster;
use crate::wire::{RestCall, Wire};
use pki::Credential;
use protos::objects::{self as pb, objects_client::ObjectsClient};
use serde_json::{Value, json};
use std::time::Duration;
use tonic::transport::Channel;

const VERBS: [&str; 7] = ["get", "list", "watch", "create", "update", "patch", "delete"];
const NAMESPACE: &str = "parity";
const SECRETS: [&str; 2] = ["a", "b"];
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

#[derive(Debug)]
struct Rule {
    verb: &'static str,
    resource: &'static str,
    names: &'static [&'static str],
    /// Empty for a ClusterRoleBinding.
    bound_in: &'static str,
}

#[derive(Debug)]
struct Call {
    verb: &'static str,
    namespace: &'static str,
    name: &'static str,
    /// Whether gRPC gives the name as a field selector instead of in the key.
    is_selector: bool,
}

/// The names of the returned objects in `NAMESPACE`, or `None` if the call was forbidden.
type Outcome = Option<Vec<String>>;

fn rules() -> Vec<Rule> {
    let mut rules = Vec::new();
    for verb in VERBS.into_iter().chain(["*"]) {
        for resource in ["secrets", "*", "configmaps"] {
            for names in [&[][..], &["a"]] {
                rules.extend([NAMESPACE, "default", ""].map(|bound_in| Rule { verb, resource, names, bound_in }));
            }
        }
    }
    rules
}

fn calls() -> Vec<Call> {
    let mut calls = Vec::new();
    for verb in VERBS {
        let call = |namespace, name, is_selector| Call { verb, namespace, name, is_selector };
        match verb {
            "create" => calls.push(call(NAMESPACE, "new", false)),
            "list" | "watch" => {
                calls.extend([call(NAMESPACE, "", false), call("", "", false)]);
                calls.extend(SECRETS.iter().flat_map(|name| [true, false].map(|how| call(NAMESPACE, name, how))));
            }
            _ => calls.extend(SECRETS.map(|name| call(NAMESPACE, name, false))),
        }
    }
    calls
}

fn expected(rule: &Rule, call: &Call) -> Outcome {
    let is_allowed = [call.verb, "*"].contains(&rule.verb)
        && rule.resource != "configmaps"
        && [call.namespace, ""].contains(&rule.bound_in)
        && (rule.names.is_empty() || rule.names.contains(&call.name));
    let names = if call.name.is_empty() { &SECRETS[..] } else { &[call.name] };
    is_allowed.then(|| names.iter().map(ToString::to_string).collect())
}

fn names(objects: impl IntoIterator<Item = Value>) -> Vec<String> {
    let ours = objects.into_iter().filter(|object| object["metadata"]["namespace"] == NAMESPACE);
    ours.map(|object| object["metadata"]["name"].as_str().unwrap().to_string()).collect()
}

fn through_rest(wire: &Wire, admin: &Credential, user: &str, call: &Call) -> Outcome {
    let Call { verb, namespace, name, .. } = *call;
    let all =
        if namespace.is_empty() { "/api/v1/secrets".into() } else { format!("/api/v1/namespaces/{namespace}/secrets") };
    let selector = if name.is_empty() { String::new() } else { format!("fieldSelector=metadata.name%3D{name}") };
    let (one, body) = (format!("{all}/{name}?dryRun=All"), json!({"metadata": {"name": name}}).to_string());
    let (method, path, content_type) = match verb {
        "get" => ("GET", format!("{all}/{name}"), ""),
        "list" => ("GET", format!("{all}?{selector}"), ""),
        "watch" => ("GET", format!("{all}?watch=true&{selector}"), ""),
        "create" => ("POST", format!("{all}?dryRun=All"), "application/json"),
        "update" => ("PUT", one, "application/json"),
        "patch" => ("PATCH", one, "application/merge-patch+json"),
        _ => ("DELETE", one, ""),
    };
    let request = RestCall::new(Some(admin), method, &path).as_user(user);
    let response =
        wire.rest(if content_type.is_empty() { request } else { request.sending(content_type, &body) }).got();
    if response.code == 403 {
        return None;
    }
    assert!(response.code < 300, "{call:?}: {response:?}");
    Some(match verb {
        "list" => names(response.json()["items"].as_array().unwrap().clone()),
        // These responses contain no object.
        "watch" | "delete" => Vec::new(),
        _ => names([response.json()]),
    })
}

async fn through_grpc(channel: &Channel, user: &str, call: &Call) -> Result<Vec<String>, tonic::Status> {
    let mut client = ObjectsClient::with_interceptor(channel.clone(), |mut request: tonic::Request<()>| {
        request.metadata_mut().insert("impersonate-user", user.parse().unwrap());
        Ok(request)
    });
    let name = if call.is_selector || call.verb == "create" { "" } else { call.name };
    let key = Some(pb::Key {
        resource: "secrets".into(),
        namespace: call.namespace.into(),
        name: name.into(),
        ..Default::default()
    });
    let field_selector = if call.is_selector { format!("metadata.name={}", call.name) } else { String::new() };
    let body = json!({"metadata": {"name": call.name}}).to_string();
    let write = pb::WriteRequest { key: key.clone(), json: body.clone().into(), dry_run: true, ..Default::default() };
    let objects = match call.verb {
        "get" => vec![client.get(pb::GetRequest { key, ..Default::default() }).await?.into_inner()],
        "list" => client.list(pb::ListRequest { key, field_selector, ..Default::default() }).await?.into_inner().items,
        "create" => vec![client.create(write).await?.into_inner()],
        "update" => vec![client.update(write).await?.into_inner()],
        "patch" => vec![
            client
                .patch(pb::PatchRequest { key, patch: body.into(), dry_run: true, ..Default::default() })
                .await?
                .into_inner(),
        ],
        "delete" => {
            client.delete(pb::DeleteRequest { key, dry_run: true, ..Default::default() }).await?;
            return Ok(vec![call.name.into()]);
        }
        _ => {
            let mut events =
                client.watch(pb::WatchRequest { key, field_selector, ..Default::default() }).await?.into_inner();
            // A bookmark follows the existing objects.
            let mut objects = Vec::new();
            loop {
                let event = tokio::time::timeout(Duration::from_secs(10), events.message()).await.unwrap()?.unwrap();
                if event.r#type() == pb::watch_event::Type::Bookmark {
                    break objects;
                }
                objects.extend(event.object);
            }
        }
    };
    Ok(names(objects.iter().map(|object| serde_json::from_slice(&object.json).unwrap())))
}

pub(super) fn rest_and_grpc_authorize_alike(cluster: &Cluster) {
    let wire = Wire::new(cluster, &cluster.leader());
    let admin = wire.authority.issue(authz::Role::Admin, "admin", &[]).unwrap();
    let create = |path: &str, object: Value| {
        let response = wire.rest(RestCall::new(Some(&admin), "POST", path).json(&object.to_string())).got();
        assert_eq!(response.code, 201, "{response:?}");
    };
    create("/api/v1/namespaces", json!({"metadata": {"name": NAMESPACE}}));
    for name in SECRETS {
        create(&format!("/api/v1/namespaces/{NAMESPACE}/secrets"), json!({"metadata": {"name": name}}));
    }
    let channel = wire.channel(&admin);
    for (n, rule) in rules().iter().enumerate() {
        let user = format!("parity-{n}");
        let granted =
            json!({"apiGroups": [""], "verbs": [rule.verb], "resources": [rule.resource], "resourceNames": rule.names});
        create(&format!("{RBAC}/clusterroles"), json!({"metadata": {"name": user}, "rules": [granted]}));
        let bindings = match rule.bound_in {
            "" => format!("{RBAC}/clusterrolebindings"),
            namespace => format!("{RBAC}/namespaces/{namespace}/rolebindings"),
        };
        let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user});
        create(
            &bindings,
            json!({"metadata": {"name": user}, "roleRef": role, "subjects": [{"kind": "User", "name": user}]}),
        );
        for call in calls() {
            let mut expected = expected(rule, &call);
            let grpc = wire.block_on(through_grpc(&channel, &user, &call));
            let grpc = grpc
                .inspect_err(|status| assert_eq!(status.code(), tonic::Code::PermissionDenied, "{call:?}: {status}"));
            assert_eq!(grpc.ok(), expected, "gRPC: {rule:?} {call:?}");
            if ["watch", "delete"].contains(&call.verb) {
                expected = expected.map(|_| Vec::new());
            }
            assert_eq!(through_rest(&wire, &admin, &user, &call), expected, "REST: {rule:?} {call:?}");
        }
    }
}
