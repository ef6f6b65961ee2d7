//! An operator written with kube-rs, with nothing in it that is specific to Balsa.
//!
//! It keeps a ConfigMap for each Greeting, and serves the webhooks and the extension API in `operator.yaml`.

mod server;

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::watcher::Config;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

fn greetings() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("example.balsa.dev", "v1", "Greeting"))
}

async fn reconcile(greeting: Arc<DynamicObject>, client: Arc<Client>) -> kube::Result<Action> {
    let (name, namespace, kind) = (greeting.name_any(), greeting.namespace().unwrap_or_default(), greetings());
    let (client, params) = ((*client).clone(), PatchParams::apply("greeter").force());
    let text = format!("Hello, {}", greeting.data["spec"]["name"].as_str().unwrap_or_default());
    let metadata = json!({"name": name, "ownerReferences": [greeting.controller_owner_ref(&kind)]});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"text": text}});
    Api::<ConfigMap>::namespaced(client.clone(), &namespace).patch(&name, &params, &Patch::Apply(map)).await?;
    let status = json!({"apiVersion": kind.api_version, "kind": kind.kind, "status": {"text": text}});
    Api::<DynamicObject>::namespaced_with(client, &namespace, &kind)
        .patch_status(&name, &params, &Patch::Apply(status))
        .await?;
    Ok(Action::await_change())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Client::try_from(kube::Config::incluster()?)?;
    let all = Api::<DynamicObject>::all_with(client.clone(), &greetings());
    let controller = Controller::new_with(all, Config::default(), greetings())
        .owns(Api::<ConfigMap>::all(client.clone()), Config::default())
        .run(reconcile, |_, _, _| Action::requeue(Duration::from_secs(1)), Arc::new(client))
        .for_each(async |result| drop(result.inspect_err(|error| eprintln!("{error:?}"))));
    tokio::select! {
        () = controller => Ok(()),
        served = server::serve() => served,
    }
}
