//! Forwards the requests for an API group that an APIService assigns to a server in the cluster.
//!
//! Rules: kubernetes.io/docs/tasks/extend-kubernetes/configure-aggregation-layer.

use crate::{RawRequest, parameters, path, proxy};
use authz::{Attributes, Identity};
use axum::response::Response;
use front::Front;
use front::withdrawal::Withdrawal;
use http::{HeaderValue, Method};
use objects::views::{APIService, APIServiceSpec};
use objects::{Key, Status, Value, json, registry};
use state::View;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};

/// Until the response begins. A watch can then go on for any time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The `spec` of the APIService whose server has this path.
pub(crate) fn server_of(view: &View, parts: &[&str]) -> Option<Value> {
    let ["apis", group, version, ..] = parts else { return None };
    let object = view.get(&Key::new(registry::API_SERVICE, "", &format!("{version}.{group}")))?.parsed();
    APIService::of(&object).spec().service().is_object().then(|| object["spec"].clone())
}

/// The discovery entries of the groups that such servers provide.
pub(crate) fn groups(view: &View) -> Vec<Value> {
    let all = view.list(registry::API_SERVICE, "", None).map(|record| record.parsed());
    let mut remote: Vec<_> = all.filter(|object| APIService::of(object).spec().service().is_object()).collect();
    remote.sort_by_key(|object| std::cmp::Reverse(APIService::of(object).spec().version_priority()));
    let mut groups: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for (group, version) in
        remote.iter().map(|object| (APIService::of(object).spec().group(), APIService::of(object).spec().version()))
    {
        groups
            .entry(group)
            .or_default()
            .push(json!({"groupVersion": format!("{group}/{version}"), "version": version}));
    }
    let entry = |(name, versions): (&str, Vec<Value>)| json!({"kind": "APIGroup", "apiVersion": "v1", "name": name, "preferredVersion": versions[0], "versions": versions});
    groups.into_iter().map(entry).collect()
}

fn attributes<'a>(method: &Method, path: &'a str, is_watch: bool) -> Result<Attributes<'a>, Status> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    // The server could read such a path as another one than was authorized.
    if parts.iter().any(|part| [".", ".."].contains(part))
        || ["%2f", "%2e"].iter().any(|code| path.to_lowercase().contains(code))
    {
        return Err(Status::bad_request("the path must not have relative segments, or an encoded '/' or '.'"));
    }
    let (is_watch, rest) = match parts.get(3..).unwrap_or_default() {
        ["watch", rest @ ..] => (true, rest),
        rest => (is_watch, rest),
    };
    let (namespace, rest) = match rest {
        ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
        rest => ("", rest),
    };
    let name = rest.get(1).copied().unwrap_or("");
    let verb = match (proxy::verb(method).ok_or_else(Status::method_not_allowed)?.name(), name) {
        (verb, _) if rest.is_empty() => return Ok(Attributes { verb, path, ..Attributes::default() }),
        ("get", _) if is_watch => "watch",
        ("get", "") => "list",
        ("delete", "") => "deletecollection",
        (verb, _) => verb,
    };
    let resource = rest.get(2).map_or(rest[0].into(), |subresource| format!("{}/{subresource}", rest[0]));
    Ok(Attributes { verb, group: parts[1], resource, namespace, name, path: "" })
}

/// A connection that is closed at a withdrawal, which ends a watch or an upgraded stream on it.
fn until(withdrawal: Withdrawal, mut server: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> DuplexStream {
    let (near, mut far) = tokio::io::duplex(32 << 10);
    front::spawn(async move {
        tokio::select! {
            _ = withdrawal => {}
            _ = tokio::io::copy_bidirectional(&mut far, &mut server) => {}
        }
    });
    near
}

async fn send(
    front: &Front,
    identity: &Identity,
    spec: APIServiceSpec<'_>,
    mut raw: RawRequest,
    withdrawal: Withdrawal,
) -> io::Result<Response> {
    let (host, port, trust) = front.extension_server(&spec.tree())?;
    let headers = raw.headers_mut();
    while let Some(name) = headers.keys().find(|name| name.as_str().starts_with("x-remote-")).cloned() {
        headers.remove(name);
    }
    let groups = identity
        .groups
        .iter()
        .map(String::as_str)
        .chain(["system:authenticated"])
        .map(|group| ("x-remote-group", group));
    for (name, value) in groups.chain([("x-remote-user", identity.user.as_str())]) {
        headers.append(name, HeaderValue::from_bytes(value.as_bytes()).map_err(io::Error::other)?);
    }
    let stream = front.connect_service(spec.service().namespace(), spec.service().name(), port).await?;
    let stream = until(withdrawal, stream);
    let stream =
        tokio_rustls::TlsConnector::from(trust.0).connect(host.try_into().map_err(io::Error::other)?, stream).await?;
    let path = raw.uri().path().to_string();
    proxy::exchange(stream, &path, raw).await
}

pub(crate) async fn forward(
    front: &Front,
    (identity, origin): (&Identity, &api::Origin),
    spec: APIServiceSpec<'_>,
    raw: RawRequest,
) -> Result<Response, Status> {
    let (path, query) =
        (raw.uri().path().to_string(), parameters::with_plain_booleans(path::query(raw.uri().query().unwrap_or(""))));
    let is_watch = query.iter().any(|(name, value)| name == "watch" && value == "true");
    let (method, own_path) = (raw.method().clone(), path.clone());
    let withdrawal = front.withdrawal_of((identity, origin), move |front, identity| {
        front.authorize(identity, &attributes(&method, &own_path, is_watch)?)
    })?;
    let attributes = attributes(raw.method(), &path, is_watch)?;
    let forwarded = async {
        front.authorize(identity, &attributes)?;
        let mut seat = front.admit(identity).await?;
        seat.step_aside();
        let sent = tokio::time::timeout(TIMEOUT, send(front, identity, spec, raw, withdrawal))
            .await
            .map_err(io::Error::from)
            .flatten();
        sent.map_err(|error| {
            Status::unavailable(format!(
                "the server of the APIService {}.{} is unavailable: {error}",
                spec.version(),
                spec.group()
            ))
        })
    };
    let result = forwarded.await;
    front.audit_path(
        identity,
        origin,
        (attributes.verb, &path),
        result.as_ref().map_or_else(|status| status.code, |response| response.status().as_u16()),
    );
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_authorized_as_its_resource() {
        let of = |method: Method, path: &str| {
            attributes(&method, path, false)
                .ok()
                .map(|a| format!("{} {} {} {}{}", a.verb, a.resource, a.namespace, a.name, a.path))
        };
        assert_eq!(of(Method::GET, "/apis/g/v/namespaces/n/things").unwrap(), "list things n ");
        assert_eq!(of(Method::PUT, "/apis/g/v/things/a/status").unwrap(), "update things/status  a");
        assert_eq!(of(Method::POST, "/apis/g/v").unwrap(), "create   /apis/g/v");
        assert_eq!(of(Method::GET, "/apis/g/v/things/a/../../secrets"), None);
    }
}
