//! The `healthCheckNodePort` of each Service: reports to an external load balancer whether this node has endpoints.

use crate::{Error, Task, apply_changes, failed};
use netplan::{Changes, HealthCheck};
use proxy::listeners::sockets::{self, Offer};
use proxy::listeners::{self, bind};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTIONS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Servers(BTreeMap<u16, (watch::Sender<HealthCheck>, Option<Task>)>);

impl Servers {
    pub(crate) fn update(&mut self, changes: Changes<u16, HealthCheck>) {
        apply_changes(&mut self.0, changes, |old, check| match old {
            Some((state, task)) => {
                state.send_replace(check);
                (state, task)
            }
            None => (watch::Sender::new(check), None),
        });
    }

    /// Opens the ports that are not open yet, and returns the failures.
    pub(crate) fn listen(&mut self) -> Vec<Error> {
        let mut problems = Vec::new();
        for (port, (state, task)) in self.0.iter_mut().filter(|(_, (_, task))| task.is_none()) {
            match bind(*port).and_then(|listener| Ok((sockets::offer(&listener)?, listener))) {
                Ok((offer, listener)) => *task = Some(Task::spawn(serve(listener, offer, state.subscribe()))),
                Err(error) => problems.push(failed(format!("listen on the health check node port {port}"))(error)),
            }
        }
        problems
    }
}

async fn serve(listener: TcpListener, _offer: Offer, state: watch::Receiver<HealthCheck>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let responding = tokio::time::timeout(REQUEST_TIMEOUT, respond(stream, state.borrow().clone()));
                listeners::boundary::spawn(async move { (responding.await, slot).0 });
            }
            Err(_) => tokio::time::sleep(REQUEST_TIMEOUT).await,
        }
    }
}

/// Every request gets the same response, in the format of kube-proxy.
async fn respond(mut stream: TcpStream, check: HealthCheck) -> std::io::Result<()> {
    if stream.read(&mut [0; 4_096]).await? == 0 {
        return Ok(());
    }
    let service = serde_json::json!({"namespace": check.service.0, "name": check.service.1});
    let body = serde_json::json!({"service": service, "localEndpoints": check.local_endpoints}).to_string();
    let status = if check.local_endpoints > 0 { "200 OK" } else { "503 Service Unavailable" };
    let headers = format!("content-type: application/json\r\ncontent-length: {}\r\nconnection: close", body.len());
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    stream.shutdown().await
}
