//! The operator's HTTPS server: admission, conversion and an extension API.

use axum::Router;
use axum::body::Bytes;
use axum::http::HeaderMap;
use axum::routing::{get, post};
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use std::sync::Arc;

fn respond(body: &[u8], decide: fn(&Value) -> Value) -> String {
    let review: Value = serde_json::from_slice(body).unwrap_or_default();
    let mut response = decide(&review["request"]);
    response["uid"] = review["request"]["uid"].clone();
    json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}).to_string()
}

/// Gives the first container a variable, and rejects a pod whose label says so.
fn admit(request: &Value) -> Value {
    let patch =
        json!([{"op": "add", "path": "/spec/containers/0/env", "value": [{"name": "GREETING", "value": "hello"}]}]);
    match request["object"]["metadata"]["labels"]["greet"].as_str() {
        Some("never") => json!({"allowed": false, "status": {"message": "every pod is greeted"}}),
        _ => json!({"allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch.to_string())}),
    }
}

/// `spec.name` was `spec.who` in v1beta1.
fn convert(request: &Value) -> Value {
    let (version, mut objects) = (&request["desiredAPIVersion"], request["objects"].clone());
    let (from, to) = if version == "example.balsa.dev/v1" { ("who", "name") } else { ("name", "who") };
    for object in objects.as_array_mut().into_iter().flatten() {
        (object["apiVersion"], object["spec"]) = (version.clone(), json!({to: object["spec"][from]}));
    }
    json!({"result": {"status": "Success"}, "convertedObjects": objects})
}

/// The API reveals nothing, so it does not verify the masters' client certificate. A real one must.
fn caller(headers: &HeaderMap) -> String {
    let user = headers.get("x-remote-user").and_then(|user| user.to_str().ok());
    json!({"apiVersion": "echo.balsa.dev/v1", "kind": "Caller", "metadata": {"name": "me"}, "user": user}).to_string()
}

pub(crate) async fn serve() -> anyhow::Result<()> {
    let resource =
        json!({"name": "callers", "singularName": "caller", "kind": "Caller", "namespaced": false, "verbs": ["get"]});
    let resources = json!({"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": "echo.balsa.dev/v1", "resources": [resource]}).to_string();
    let as_json = [("content-type", "application/json")];
    let router = Router::new()
        .route("/admit", post(async |body: Bytes| respond(&body, admit)))
        .route("/convert", post(async |body: Bytes| respond(&body, convert)))
        .route("/apis/echo.balsa.dev/v1", get((as_json, resources)))
        .route("/apis/echo.balsa.dev/v1/callers/me", get(async move |headers: HeaderMap| (as_json, caller(&headers))));
    let chain = CertificateDer::pem_file_iter("/tls/tls.crt")?.collect::<Result<_, _>>()?;
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file("/tls/tls.key")?)?;
    let (tls, listener) =
        (tokio_rustls::TlsAcceptor::from(Arc::new(config)), tokio::net::TcpListener::bind("0.0.0.0:8443").await?);
    loop {
        let (handshake, service) = (tls.accept(listener.accept().await?.0), TowerToHyperService::new(router.clone()));
        tokio::spawn(async move {
            anyhow::Ok(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(handshake.await?), service)
                    .await?,
            )
        });
    }
}
