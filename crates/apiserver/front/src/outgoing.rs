//! HTTP requests from a master to other servers. A master has no route to pods, so a Service is reached through a worker.

use crate::{Front, pod_connection};
use api::{Request, Step, Verb};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use objects::destination::service_of;
use objects::kinds::api_service::PROXY_USER;
use objects::views::{APIServiceSpec, WebhookClientConfig};
use objects::{Served, Value, registry};
use std::io;
use std::time::Duration;
use trust::Trust;

/// The `caBundle` of an APIService. It is empty only if the field is: the cluster's CA must not stand in for a bad one.
fn ca_bundle(spec: WebhookClientConfig) -> io::Result<String> {
    let decoded = BASE64_STANDARD.decode(spec.ca_bundle()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    decoded.ok_or_else(|| io::Error::other("spec.caBundle must be PEM certificates, encoded in base64"))
}

/// How long a master uses one certificate for the servers of APIServices.
const PROXY_CERTIFICATE_MS: i64 = 3_600_000;

impl Front {
    /// A connection to a ready endpoint of a Service.
    pub async fn connect_service(&self, namespace: &str, name: &str, port: u16) -> io::Result<tokio::io::DuplexStream> {
        let mut proxy =
            Request::new(authz::Identity::system(), Verb::Get, Served::stored(registry::must(registry::SERVICE)));
        (proxy.namespace, proxy.name, proxy.subresource) = (namespace.into(), name.into(), "proxy".into());
        proxy.params = vec![("port".into(), port.to_string())];
        let step = self.step(&proxy, &self.store.view(), self.draw());
        let stream = match step {
            Step::Worker(target) => pod_connection::open(self, &target).await,
            Step::Fail(status) => Err(status),
            _ => Err(objects::Status::internal("unexpected result for a proxy request")),
        };
        stream.map(pod_connection::as_io).map_err(|status| io::Error::other(status.message))
    }

    pub async fn send(
        &self,
        call: &outbound::Call,
        request: http::Request<Bytes>,
    ) -> io::Result<http::Response<Bytes>> {
        let uri = request.uri().clone();
        let (host, port) = outbound::host_and_port(&uri);
        let Some((namespace, name)) = service_of(host) else { return call.send(request).await };
        call.send_over(self.connect_service(namespace, name, port), request).await
    }

    /// Sends a request that can be repeated over a kept connection. `bundle` identifies the trust of `call`.
    pub(crate) async fn send_pooled(
        &self,
        call: &outbound::Call,
        bundle: &str,
        request: http::Request<Bytes>,
    ) -> io::Result<http::Response<Bytes>> {
        let (uri, pool) = (request.uri().clone(), &self.services.connections);
        let (host, port) = outbound::host_and_port(&uri);
        let Some((namespace, name)) = service_of(host) else {
            return pool.send(call, &format!("{host}:{port} {bundle}"), outbound::connect(&uri), request).await;
        };
        // A change of the endpoints ends the use of older connections, whose pod may be gone.
        let revision = self.store.view().slices_of(namespace, name).map(|slice| slice.header.revision).max();
        let key = format!("{host}:{port} {revision:?} {bundle}");
        pool.send(call, &key, self.connect_service(namespace, name, port), request).await
    }

    /// The host and port of an APIService's server, and the TLS settings with which this master speaks to it.
    pub fn extension_server(&self, spec: &Value) -> io::Result<(String, u16, outbound::Trust)> {
        let trust = Trust::of(&self.store.view()).ok_or_else(|| io::Error::other("the cluster has no CA"))?;
        let (authority, own_bundle) = (pki::Authority::of(&trust.signer, &trust), trust.bundle());
        let mut cached = self.services.proxy_credential.lock();
        cached.take_if(|(issued, _, step)| {
            self.now().since_ms(*issued).abs() > PROXY_CERTIFICATE_MS || *step != trust.extras.step
        });
        let credential = match &*cached {
            Some((_, credential, _)) => credential,
            None => {
                &cached
                    .insert((
                        self.now(),
                        authority.issue_user(PROXY_USER, Duration::from_secs(86_400)).map_err(io::Error::other)?,
                        trust.extras.step,
                    ))
                    .1
            }
        };
        let bundle = ca_bundle(WebhookClientConfig::of(spec))?;
        let config = match APIServiceSpec::of(spec).insecure_skip_tls_verify() {
            true => pki::tls::unverified_client_as(credential),
            false => pki::tls::client(credential, if bundle.is_empty() { &own_bundle } else { &bundle }, "http/1.1"),
        };
        let host = format!(
            "{}.{}.svc",
            APIServiceSpec::of(spec).service().name(),
            APIServiceSpec::of(spec).service().namespace()
        );
        let port = APIServiceSpec::of(spec).service().port().and_then(|port| port.try_into().ok()).unwrap_or(443);
        Ok((host, port, outbound::Trust(config.map_err(io::Error::other)?.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undecodable_bundle_is_an_error() {
        let bundle = |text: &str| ca_bundle(WebhookClientConfig::of(&objects::json!({"caBundle": text}))).ok();
        assert_eq!(["", "YQ==", "/w==", "?"].map(bundle), [Some(String::new()), Some("a".into()), None, None]);
    }
}
