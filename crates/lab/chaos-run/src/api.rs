//! API calls for the application, retried at other masters while the cluster fails over.

use crate::world::World;
use cli_support::connection::objects_client;
use objects::Value;
use protos::objects as pb;
use protos::objects::objects_client::ObjectsClient;
use std::time::{Duration, Instant};
use tonic::transport::Channel;
use tonic::{Response, Status};

const ATTEMPT_MAX: Duration = Duration::from_secs(3);
const CALL_MAX: Duration = Duration::from_secs(20);

pub(crate) fn key(group: &str, resource: &str, namespace: &str, name: &str) -> Option<pb::Key> {
    let (group, resource) = (group.into(), resource.into());
    Some(pb::Key { group, resource, namespace: namespace.into(), name: name.into(), version: String::new() })
}

pub(crate) fn request_id(world: &World) -> String {
    format!("chaos-{}-{:x}", world.nonce, world.below(u64::MAX))
}

async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
    world: &World,
    send: impl Fn(ObjectsClient<Channel>) -> F,
) -> Result<T, Status> {
    let started = Instant::now();
    loop {
        let sent = tokio::time::timeout(ATTEMPT_MAX, send(objects_client(world.any_master().channel()))).await;
        match sent.unwrap_or_else(|_| Err(Status::unavailable("no response"))) {
            // A disruption budget's rejection is a result, not a reason to try another master.
            Err(status)
                if client::is_transient(&status)
                    && status.code() != tonic::Code::ResourceExhausted
                    && started.elapsed() < CALL_MAX =>
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            result => return result.map(Response::into_inner),
        }
    }
}

fn value(object: &pb::Object) -> Value {
    serde_json::from_slice(&object.json).unwrap_or_default()
}

pub(crate) async fn list(world: &World, request: &pb::ListRequest) -> Result<Vec<Value>, Status> {
    let list = call(world, |mut client| async move { client.list(request.clone()).await }).await?;
    Ok(list.items.iter().map(value).collect())
}

pub(crate) async fn get(world: &World, key: Option<pb::Key>) -> Result<Value, Status> {
    let request = &pb::GetRequest { key, ..Default::default() };
    call(world, |mut client| async move { client.get(request.clone()).await }).await.map(|object| value(&object))
}

pub(crate) async fn create(
    world: &World,
    key: Option<pb::Key>,
    subresource: &str,
    object: &Value,
) -> Result<(), Status> {
    let (json, subresource, request_id) = (object.to_string().into(), subresource.into(), request_id(world));
    let request = &pb::WriteRequest { key, json, subresource, request_id, ..Default::default() };
    let created = call(world, |mut client| async move { client.create(request.clone()).await }).await?;
    created.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

pub(crate) async fn merge(world: &World, key: Option<pb::Key>, patch: &Value) -> Result<(), Status> {
    let request =
        &pb::PatchRequest { key, patch: patch.to_string().into(), request_id: request_id(world), ..Default::default() };
    call(world, |mut client| async move { client.patch(request.clone()).await }).await.map(drop)
}

/// An object that is already gone is no error.
pub(crate) async fn delete(
    world: &World,
    key: Option<pb::Key>,
    grace_period_seconds: Option<i64>,
) -> Result<(), Status> {
    let request = &pb::DeleteRequest { key, grace_period_seconds, request_id: request_id(world), ..Default::default() };
    match call(world, |mut client| async move { client.delete(request.clone()).await }).await {
        Err(status) if status.code() != tonic::Code::NotFound => Err(status),
        _ => Ok(()),
    }
}

pub(crate) fn failed(what: &str) -> impl Fn(Status) -> anyhow::Error + use<> {
    let what = what.to_string();
    move |status| anyhow::anyhow!("cannot {what}: {}", status.message())
}
