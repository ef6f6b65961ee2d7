//! The `Exec` call that carries a copy. `agent/volumes/transfers.rs` is its other end.

use super::{Local, Transfer};
use anyhow::{Context, Result, bail};
use cli_support::connection::{cluster, objects_client};
use cli_support::progress::Progress;
use objects::Value;
use objects::compose::CopyCommand;
use objects::views::Status;
use protos::dispatch::Frame;
use protos::objects::{ExecRequest, ExecStart};
use runtime::copy::Summary;
use runtime::copy::confined::Outcome;
use std::io::{self, Write};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tonic::{Code, Streaming};

const STDIN: u32 = 0;
const STDOUT: u32 = 1;
const STDERR: u32 = 2;

pub(super) struct Opened {
    requests: Requests,
    frames: Streaming<Frame>,
}

/// The standard input of the copy, which ends when this is dropped.
struct Requests(mpsc::Sender<ExecRequest>);

impl Write for Requests {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let frame = Some(Frame { channel: STDIN, data: bytes.to_vec().into() });
        self.0.blocking_send(ExecRequest { start: None, frame }).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The inner error is a reason to try again.
pub(super) async fn open(transfer: &Transfer<'_>, pod: &str) -> Result<Result<Opened, String>> {
    let (namespace, command) = (transfer.namespace.into(), vec![transfer.command.name().into()]);
    let start = ExecStart { namespace, pod: pod.into(), command, stdin: true, ..ExecStart::default() };
    let (sender, receiver) = mpsc::channel(16);
    sender.send(ExecRequest { start: Some(start), frame: None }).await?;
    let mut client = objects_client(cluster(transfer.access).connect().await?);
    let mut frames = match client.exec(tokio_stream::wrappers::ReceiverStream::new(receiver)).await {
        Ok(response) => response.into_inner(),
        Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => {
            bail!("{}", status.message())
        }
        Err(status) => return Ok(Err(status.message().into())),
    };
    let Ok(Some(first)) = frames.message().await else { return Ok(Err("the node did not respond".into())) };
    if first.channel == STDERR {
        return Ok(Ok(Opened { requests: Requests(sender), frames }));
    }
    let status: Value = serde_json::from_slice(&first.data).context("the node's response is not valid")?;
    let status = Status::of(&status);
    if status.code() != Some(503) {
        bail!("the node cannot copy: {}", status.message());
    }
    Ok(Err(status.message().into()))
}

impl Opened {
    /// For a command that transfers no data.
    pub(super) async fn outcome(mut self) -> Result<Outcome> {
        match self.frames.message().await {
            Ok(Some(frame)) if frame.channel == STDERR => Ok(serde_json::from_slice(&frame.data)?),
            _ => bail!("the connection to the node was lost"),
        }
    }

    /// Returns the results of the node and of this host. The latter is empty unless the node has succeeded.
    pub(super) async fn run(self, local: Local, command: CopyCommand) -> Result<(Outcome, Summary)> {
        let (Opened { requests, mut frames }, progress) = (self, Progress::bytes("Copying"));
        let (mut output, input) = tokio::net::unix::pipe::pipe()?;
        let (input, requests) =
            (progress.reader(std::fs::File::from(input.into_blocking_fd()?)), progress.writer(requests));
        let mut own = tokio::task::spawn_blocking(move || {
            if command == CopyCommand::Read { local.receive(input) } else { local.send(requests) }
        });
        let remote = async {
            while let Ok(Some(frame)) = frames.message().await {
                match frame.channel {
                    // The reader reports why it has stopped.
                    STDOUT => drop(output.write_all(&frame.data).await),
                    STDERR => return Ok(serde_json::from_slice::<Outcome>(&frame.data)?),
                    _ => break,
                }
            }
            bail!("the connection to the node was lost; run the command again")
        };
        let mut remote = Box::pin(remote);
        let (outcome, finished) = tokio::select! {
            outcome = &mut remote => (outcome?, None),
            finished = &mut own => match finished? {
                // A node that stops reading sends its reason.
                Err(error) if command != CopyCommand::Read && error.kind() == io::ErrorKind::BrokenPipe => (remote.as_mut().await?, Some(Summary::default())),
                Err(error) => return Err(error.into()),
                Ok(summary) => (remote.as_mut().await?, Some(summary)),
            },
        };
        drop(remote);
        drop(output);
        let summary = match (&outcome, finished) {
            (Outcome::Copied(_), None) => own.await??,
            (_, finished) => finished.unwrap_or_default(),
        };
        Ok((outcome, summary))
    }
}
