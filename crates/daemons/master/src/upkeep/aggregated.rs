//! Deletes the objects that a deleted namespace has in the servers of APIServices.

use anyhow::{Result, ensure};
use bytes::Bytes;
use front::Front;
use http::{Method, StatusCode};
use objects::views::{APIService, APIServiceSpec, Object};
use objects::{Record, Value, registry};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(2);

/// Sends a request for a path below the API's version. An object that is gone gives `null`.
async fn call(front: &Front, spec: APIServiceSpec<'_>, method: Method, path: String) -> Result<Value> {
    let (host, port, trust) = front.extension_server(&spec.tree())?;
    let request = http::Request::builder()
        .method(method)
        .uri(format!("https://{host}:{port}/apis/{}/{}{path}", spec.group(), spec.version()))
        .header("x-remote-user", format!("system:serviceaccount:kube-system:{}", controllers::NAMESPACE_ACCOUNT))
        .header("x-remote-group", "system:masters");
    let call = outbound::Call { trust: Some(trust), ..outbound::Call::within(CALL_MAX) };
    let response = front.send(&call, request.body(Bytes::new())?).await?;
    if response.status() == StatusCode::NOT_FOUND && !path.is_empty() {
        return Ok(Value::Null);
    }
    ensure!(response.status().is_success(), "{path}: the server responded with {}", response.status());
    Ok(serde_json::from_slice(response.body())?)
}

/// A discovery document or a list of objects.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listing {
    resources: Vec<Resource>,
    items: Option<Vec<Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Resource {
    name: String,
    namespaced: bool,
    verbs: Option<Vec<String>>,
}

/// Fails while objects are left, for example because of their finalizers.
async fn empty<F: Future<Output = Result<Value>>>(namespace: &str, call: impl Fn(Method, String) -> F) -> Result<()> {
    let escaped = |name: &str| utf8_percent_encode(name, NON_ALPHANUMERIC).to_string();
    let listing = |value: Value| serde_json::from_value::<Option<Listing>>(value).map(Option::unwrap_or_default);
    let mut n_left = 0;
    for Resource { name, namespaced, verbs } in listing(call(Method::GET, String::new()).await?)?.resources {
        let allows = |verb: &str| verbs.iter().flatten().any(|listed| listed == verb);
        if !namespaced || name.contains('/') || !allows("list") || !allows("delete") {
            continue;
        }
        let path = format!("/namespaces/{namespace}/{}", escaped(&name));
        for item in listing(call(Method::GET, path.clone()).await?)?.items.unwrap_or_default() {
            call(Method::DELETE, format!("{path}/{}", escaped(Object::of(&item).name()))).await?;
        }
        n_left += listing(call(Method::GET, path).await?)?.items.map_or(0, |items| items.len());
    }
    ensure!(n_left == 0, "{n_left} objects are left");
    Ok(())
}

async fn empty_all(front: &Front, namespace: &Record, servers: Vec<Arc<Record>>) -> bool {
    let mut is_empty = true;
    for server in servers {
        let object = server.value();
        let spec = APIService::of(&object).spec();
        if let Err(error) = empty(&namespace.key.name, |method, path| call(front, spec, method, path)).await {
            tracing::debug!(namespace = %namespace.key.name, server = %server.key.name, %error, "a namespace still has objects");
            is_empty = false;
        }
    }
    is_empty
}

pub(super) async fn keep(front: Front) {
    let (mut leadership, mut changes) = (front.store.leadership(), front.store.watch(registry::NAMESPACE));
    while let Ok(Some(leader)) = leadership.wait_for(|now| now.active.is_some()).await.map(|now| now.active) {
        changes.mark_unchanged();
        let view = front.store.view();
        let deleted = Vec::from_iter(
            view.list(registry::NAMESPACE, "", None).filter(|one| one.header.deletion.is_some()).cloned(),
        );
        let servers = Vec::from_iter(
            deleted.iter().map(|one| Vec::from_iter(controllers::servers_to_empty(one, &view).into_iter().cloned())),
        );
        drop(view);
        for (namespace, servers) in deleted.iter().zip(servers) {
            if !servers.is_empty() && empty_all(&front, namespace, servers).await {
                let mut object = namespace.value();
                Object::edit(&mut object)
                    .metadata()
                    .annotations()
                    .insert(controllers::EMPTIED, namespace.header.uid.to_string());
                if let Some(op) = api::change(namespace, object) {
                    super::extensions::write(&front, leader, op).await;
                }
            }
        }
        drop(tokio::time::timeout(if deleted.is_empty() { Duration::MAX } else { RETRY }, changes.changed()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;
    use std::cell::RefCell;

    #[tokio::test]
    async fn objects_are_deleted_until_none_is_left() {
        let stored = RefCell::new(vec!["a", "held"]);
        let server = |method: Method, path: String| {
            let resource =
                |name: &str, namespaced| json!({"name": name, "namespaced": namespaced, "verbs": ["list", "delete"]});
            std::future::ready(Ok(match (method, path.as_str()) {
                (Method::GET, "") => {
                    json!({"resources": [resource("things", true), resource("things/status", true), resource("global", false)]})
                }
                (Method::GET, "/namespaces/n/things") => {
                    json!({"items": Vec::from_iter(stored.borrow().iter().map(|name| json!({"metadata": {"name": name}})))})
                }
                (Method::DELETE, "/namespaces/n/things/a") => stored.borrow_mut().remove(0).into(),
                (Method::DELETE, "/namespaces/n/things/held") => Value::Null,
                other => panic!("{other:?}"),
            }))
        };
        assert_eq!(empty("n", server).await.unwrap_err().to_string(), "1 objects are left");
        stored.borrow_mut().clear();
        empty("n", server).await.unwrap();
    }
}
