//! A local HTTPS server that allows every review, and keeps it for the case that caused it.

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use objects::{Value, ValueExt, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;

pub(super) const MUTATING: &str = "mutating";

/// By user, and then by webhook.
type Reviews = Arc<Mutex<BTreeMap<String, Value>>>;

#[derive(Clone)]
pub(crate) struct Recorder {
    url: String,
    ca: String,
    reviews: Reviews,
}

impl Recorder {
    /// The server runs until the process exits.
    pub(super) async fn start(address: IpAddr) -> Result<Recorder> {
        let authority = pki::Authority::generate("compare")?;
        let credential = authority.issue(authz::Role::Master, "webhook", &[address.to_string()])?;
        let ca = authority.credential.certificate;
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(pki::tls::server(&credential, &ca, false)?));
        let listener = TcpListener::bind((address, 0)).await?;
        let recorder = Recorder { url: format!("https://{}", listener.local_addr()?), ca, reviews: Reviews::default() };
        let reviews = recorder.reviews.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, reviews) = (acceptor.clone(), reviews.clone());
                tokio::spawn(async move {
                    stream.set_nodelay(true)?;
                    let service = hyper::service::service_fn(|request| respond(request, reviews.clone()));
                    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    builder.serve_connection(TokioIo::new(acceptor.accept(stream).await?), service).await
                });
            }
        });
        Ok(recorder)
    }

    pub(super) fn client_config(&self, webhook: &str) -> Value {
        json!({"url": format!("{}/{webhook}", self.url), "caBundle": BASE64_STANDARD.encode(&self.ca)})
    }

    /// Removes the reviews of a user's requests, and returns them by webhook. Those named `if-*` give only `true`.
    pub(crate) fn take(&self, user: &str) -> Value {
        self.reviews.lock().expect("no holder panics").remove(user).unwrap_or(json!({}))
    }
}

async fn respond(request: http::Request<Incoming>, reviews: Reviews) -> Result<http::Response<Full<Bytes>>> {
    let webhook = request.uri().path().trim_start_matches('/').to_string();
    let mut review: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
    let asked = review["request"].take();
    review["response"] = json!({"uid": asked["uid"], "allowed": true});
    if webhook == MUTATING && asked.items("userInfo.groups").contains(&super::MUTATED.into()) {
        let operations = mutation(&asked["object"]);
        if !operations.is_empty() {
            review["response"]["patchType"] = "JSONPatch".into();
            review["response"]["patch"] = BASE64_STANDARD.encode(json!(operations).to_string()).into();
        }
    }
    let mut reviews = reviews.lock().expect("no holder panics");
    let kept = &mut reviews.entry(asked.text("userInfo.username").into()).or_insert(json!({}))[&webhook];
    // Kubernetes repeats an update that started from its cache, and reviews a deletion again after marking the object.
    if kept.is_null() || asked["operation"] != "DELETE" {
        *kept = if webhook.starts_with("if-") { true.into() } else { asked };
    }
    Ok(http::Response::builder().header("content-type", "application/json").body(review.to_string().into())?)
}

/// Like the patches of real webhooks, it relies on the objects that Go always writes, such as `resources`.
fn mutation(object: &Value) -> Vec<Value> {
    let add = |path: &str, value: Value| json!({"op": "add", "path": path, "value": value});
    let has_limits = |container: &Value| container.at("resources.limits").is_object();
    match object.text("kind") {
        "" => Vec::new(),
        "Scale" => vec![add("/spec/replicas", 2.into())],
        "TokenRequest" => vec![add("/spec/audiences", json!(["mutated"]))],
        "Eviction" => vec![add("/deleteOptions", json!({"gracePeriodSeconds": 7}))],
        "Deployment" if !has_limits(&object["spec"]["template"]["spec"]["containers"][0]) => {
            vec![add("/spec/template/spec/containers/0/resources/limits", json!({"cpu": "100"}))]
        }
        kind if kind.ends_with("Options") || kind.ends_with("Review") => Vec::new(),
        _ if object.at("metadata.annotations").is_null() => vec![add("/metadata/annotations", json!({"mutated": "a"}))],
        _ => vec![add("/metadata/annotations/mutated", "a".into())],
    }
}
