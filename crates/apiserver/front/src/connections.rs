//! Asks a worker for the connections to some of its pods.

use crate::Front;
use crate::workers::{Frame, STDOUT};
use api::WorkerCall;
use objects::{Value, views};
use prost::Message;
use protos::observe::{ClientsResponse, Connection};
use std::time::Duration;

const RESPONSE_MAX: Duration = Duration::from_secs(15);

/// `pods` has each address, with the name of its pod.
pub async fn ask_worker(
    front: &Front,
    node: &str,
    namespace: &str,
    pods: Vec<(String, String)>,
) -> Result<Vec<Connection>, String> {
    let call = WorkerCall {
        node: node.into(),
        what: "clients".into(),
        container: namespace.into(),
        params: pods,
        ..WorkerCall::default()
    };
    let mut stream = front.workers.open(&call).await.map_err(|status| status.message)?;
    match tokio::time::timeout(RESPONSE_MAX, stream.from_worker.recv()).await {
        Ok(Some(Frame { channel: STDOUT, data })) => {
            Ok(ClientsResponse::decode_length_delimited(data).map_err(|error| error.to_string())?.connections)
        }
        Ok(Some(frame)) => {
            let status: Value = serde_json::from_slice(&frame.data).unwrap_or_default();
            Err(views::Status::of(&status).message().into())
        }
        Ok(None) | Err(_) => Err("the worker did not respond".into()),
    }
}
