//! Makes the calls that a step asks for, and converts custom resources to the version that a client reads.

use crate::Front;
use api::{Call, Reply, Request, Responses, Stop, conversion};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use objects::views::{Object, Review, WebhookClientConfig};
use objects::{Kind, Status, Value};
use std::time::Duration;
use telemetry::trace;

/// Objects in one ConversionReview.
const CONVERSION_BATCH: usize = 100;
const RESPONSE_BYTES_MAX: usize = 64 << 20;

fn url_of(config: WebhookClientConfig) -> String {
    let service = config.service();
    match config.url() {
        "" => format!(
            "https://{}.{}.svc:{}{}",
            service.name(),
            service.namespace(),
            service.port().unwrap_or(443),
            service.path()
        ),
        url => url.into(),
    }
}

impl Front {
    async fn call_webhook(
        &self,
        config: WebhookClientConfig<'_>,
        timeout: Duration,
        review: &Value,
    ) -> std::io::Result<Value> {
        let (url, uid, mut review) = (url_of(config), self.rng().uuid(), review.clone());
        let bundle = BASE64_STANDARD.decode(config.ca_bundle()).map_err(std::io::Error::other)?;
        let trust = (!bundle.is_empty()).then(|| outbound::Trust::bundle(&bundle)).transpose()?;
        Review::edit(&mut review).request().uid().set(uid.as_str());
        let request = outbound::post(outbound::parse_url(&url)?, "application/json", review.to_string());
        let sent = async {
            let share = format!("{url} {}", Review::of(&review).request().namespace());
            let _share = self.services.webhook_namespaces.wait(&share).await;
            let _turn = self.services.webhooks.wait(&url).await;
            let call = outbound::Call { trust, timeout, response_bytes_max: RESPONSE_BYTES_MAX };
            self.send_pooled(&call, config.ca_bundle(), request).await
        };
        let late = |_| std::io::Error::other(format!("no response within {timeout:?}"));
        let response = tokio::time::timeout(timeout, sent).await.map_err(late)??;
        if !response.status().is_success() {
            return Err(std::io::Error::other(format!("the server responded with {}", response.status())));
        }
        // A conversion returns many objects, each of which has been stored.
        let mut body: Value = if Review::of(&review).kind() == "ConversionReview" {
            serde_json::from_slice(response.body())?
        } else {
            objects::json::parse_noting_duplicates(response.body()).map_err(std::io::Error::other)?.0
        };
        match Review::of(&body).response().uid() == uid {
            true => Ok(body["response"].take()),
            false => Err(std::io::Error::other("response.uid does not match request.uid")),
        }
    }

    async fn make(&self, call: &Call) -> Result<Value, String> {
        match call {
            Call::Webhook { config, timeout_s, review } => {
                let called =
                    self.call_webhook(WebhookClientConfig::of(config), Duration::from_secs(*timeout_s), review);
                trace::span(|| "webhook".into(), called).await.map_err(|error| {
                    tracing::debug!(%error, url = url_of(WebhookClientConfig::of(config)), "a webhook call failed");
                    format!("Post {:?}: {error}", url_of(WebhookClientConfig::of(config)))
                })
            }
            Call::Sign(claims) => self.services.authenticator.sign(&self.store.view(), claims).map(Value::from),
            Call::Authenticate { token, audiences } => self.review_token(token, audiences).await,
        }
    }

    /// Makes the calls at the same time, and adds their responses.
    pub async fn make_calls(&self, calls: Vec<Call>, responses: &mut Responses) {
        let made = futures::future::join_all(calls.iter().map(|call| self.make(call))).await;
        calls.into_iter().zip(made).for_each(|(call, response)| responses.add(call, response));
    }

    /// Replaces stored custom resources with their form in the version of `kind`.
    pub async fn present<'a>(&self, kind: &Kind, stored: impl Iterator<Item = &'a mut Bytes>) -> Result<(), Status> {
        let definition = kind.id.is_custom().then(|| crd::definition_of(&self.store.view(), kind)).flatten();
        let Some(definition) = definition else { return Ok(()) };
        let mut due: Vec<&mut Bytes> =
            stored.filter(|json| !conversion::is_presentable(&definition, kind, json)).collect();
        for (i, batch) in due.chunks_mut(CONVERSION_BATCH).enumerate() {
            let (inputs, mut responses): (Vec<Bytes>, _) =
                (batch.iter().map(|json| (*json).clone()).collect(), Responses::default());
            if i > 0 {
                crate::give_way().await;
            }
            let outputs = loop {
                match conversion::present(&definition, kind, &inputs, &responses) {
                    Ok(outputs) => break outputs,
                    Err(Stop::Call(calls)) => self.make_calls(calls, &mut responses).await,
                    Err(Stop::Fail(status)) => return Err(status),
                }
            };
            batch.iter_mut().zip(outputs).for_each(|(json, output)| **json = output);
        }
        Ok(())
    }

    pub(crate) async fn present_reply(&self, request: &Request, reply: &mut Reply) -> Result<(), Status> {
        let kind = request.served.kind;
        let definition = crd::definition_of(&self.store.view(), kind);
        if let Reply::Object { warnings, .. } | Reply::Value { warnings, .. } = reply {
            warnings.extend(definition.and_then(|definition| definition.version(kind.version)?.deprecation.clone()));
        }
        match reply {
            Reply::Object { json, .. } => self.present(kind, std::iter::once(json)).await,
            Reply::List(list) => self.present(kind, list.items.iter_mut()).await,
            Reply::Value { value, .. } if Object::of(value).kind() == kind.kind => {
                let mut json = Bytes::from(value.to_string());
                self.present(kind, std::iter::once(&mut json)).await?;
                *value = serde_json::from_slice(&json).unwrap_or_default();
                Ok(())
            }
            Reply::Value { .. } => Ok(()),
        }
    }
}
