//! The gRPC probe: a call of the standard health service, without TLS.
//!
//! Rules: kubernetes.io/docs/tasks/configure-pod-container/configure-liveness-readiness-startup-probes.

use objects::views::GRPCAction;
use std::net::{IpAddr, SocketAddr};
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Succeeds if the service reports `SERVING`. The caller sets the timeout.
pub(crate) async fn check(probe: GRPCAction<'_>, pod_ip: &str, port: u16) -> Result<(), String> {
    let address = pod_ip
        .parse::<IpAddr>()
        .map_or_else(|_| format!("{pod_ip}:{port}"), |ip| SocketAddr::new(ip, port).to_string());
    let unreachable = |error: tonic::transport::Error| {
        let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        format!("cannot connect to the gRPC service at {address}: {cause}")
    };
    let channel = Endpoint::from_shared(format!("http://{address}"))
        .map_err(unreachable)?
        .connect()
        .await
        .map_err(unreachable)?;
    let response = HealthClient::new(channel).check(HealthCheckRequest { service: probe.service().into() }).await;
    match response.map(|response| response.into_inner().status()) {
        Ok(ServingStatus::Serving) => Ok(()),
        Ok(status) => Err(format!("service unhealthy (responded with {:?})", status.as_str_name())),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            Err("this server does not implement the gRPC health protocol (grpc.health.v1.Health)".into())
        }
        Err(status) => Err(format!("health rpc probe failed: {:?}: {}", status.code(), status.message())),
    }
}
