//! A TCP connection to a pod, carried over a worker's stream.

use crate::Front;
use crate::workers::{CLOSE, ERROR, Frame, STDIN, STDOUT, WorkerStream};
use api::WorkerCall;
use bytes::Bytes;
use objects::views::{self};
use objects::{Status, Value};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;

/// The worker tries up to four addresses for five seconds each.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(25);
const BUFFER_BYTES: usize = 32 << 10;

/// The next data from the pod; `None` once the pod has closed its side.
pub async fn receive(from_worker: &mut mpsc::Receiver<Frame>) -> Result<Option<Bytes>, String> {
    match from_worker.recv().await {
        Some(Frame { channel: STDOUT, data }) => Ok(Some(data)),
        Some(Frame { channel: ERROR, data }) => {
            Err(views::Status::of(&serde_json::from_slice::<Value>(&data).unwrap_or_default()).message().into())
        }
        Some(_) => Ok(None),
        None => Err("the connection to the pod's worker was lost".into()),
    }
}

/// The frame that carries data to the pod, or closes its input.
pub fn input(data: Option<Bytes>) -> Frame {
    data.map_or(Frame { channel: CLOSE, data: Bytes::from_static(&[STDIN as u8]) }, |data| Frame {
        channel: STDIN,
        data,
    })
}

/// Opens a stream, and waits until the worker has connected to the pod.
pub async fn open(front: &Front, call: &WorkerCall) -> Result<WorkerStream, Status> {
    let mut stream = front.open_stream(call).await?;
    match tokio::time::timeout(CONNECT_TIMEOUT, receive(&mut stream.from_worker)).await {
        Ok(connected) => connected.map(|_| stream).map_err(Status::unavailable),
        Err(_) => Err(Status::unavailable(format!("node {} did not connect to the pod in time", call.node))),
    }
}

/// The stream as a byte stream. It ends when the result is dropped.
pub fn as_io(WorkerStream { to_worker, mut from_worker }: WorkerStream) -> DuplexStream {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    crate::spawn(async move {
        let (mut reader, mut writer) = tokio::io::split(far);
        let output = async {
            while let Ok(Some(data)) = receive(&mut from_worker).await {
                writer.write_all(&data).await?;
            }
            writer.shutdown().await?;
            std::future::pending::<std::io::Result<()>>().await
        };
        let sent = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(size @ 1..) = reader.read(&mut buffer).await {
                // The pod may have stopped reading and still have output to deliver.
                drop(to_worker.send(input(Some(Bytes::copy_from_slice(&buffer[..size])))).await);
            }
        };
        tokio::select! {
            _ = output => {}
            () = sent => {}
        }
    });
    near
}
