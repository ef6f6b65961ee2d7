//! HTTP requests from a master to other servers. A master has no route to pods, so a Service is reached through a worker.

use crate::{Answer, Front, pod_connection};
use api::{Request, Verb};
use bytes::Bytes;
use objects::{Served, network, registry};
use std::io;

/// (namespace, name) of the host `NAME.NAMESPACE.svc`.
fn service_of(host: &str) -> Option<(&str, &str)> {
    let short = host.strip_suffix(network::CLUSTER_DOMAIN).and_then(|rest| rest.strip_suffix('.')).unwrap_or(host);
    let (name, namespace) = short.strip_suffix(".svc")?.split_once('.')?;
    Some((namespace, name))
}

impl Front {
    pub async fn send(
        &self,
        call: &outbound::Call,
        request: http::Request<Bytes>,
    ) -> io::Result<http::Response<Bytes>> {
        let (host, port) = outbound::host_and_port(request.uri());
        let Some((namespace, name)) = service_of(host) else { return call.send(request).await };
        let mut proxy =
            Request::new(authz::Identity::system(), Verb::Get, Served::stored(registry::must(registry::SERVICE)));
        (proxy.namespace, proxy.name, proxy.subresource) = (namespace.into(), name.into(), "proxy".into());
        proxy.params = vec![("port".into(), port.to_string())];
        let connect = async {
            let stream = match self.read(&proxy, self.store.view()).await {
                Ok(Answer::Worker(target)) => pod_connection::open(self, &target).await,
                Ok(_) => Err(objects::Status::internal("unexpected result for a proxy request")),
                Err(status) => Err(status),
            };
            stream.map(pod_connection::as_io).map_err(|status| io::Error::other(status.message))
        };
        call.send_over(connect, request).await
    }
}
