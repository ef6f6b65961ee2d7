//! Connects this process's input and output to a command in a container.

use crate::connection::{cluster, objects_client};
use crate::output;
use anyhow::{Result, anyhow, bail};
use client::Access;
use objects::views::Status;
use protos::dispatch::Frame;
use protos::objects::{ExecRequest, ExecStart};
use rustix::termios::{self, OptionalActions, Termios};
use std::io::{IsTerminal, Read, Write};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::Sender;

const STDIN: u32 = 0;
const STDOUT: u32 = 1;
const STDERR: u32 = 2;
const RESULT: u32 = 3;
const RESIZE: u32 = 4;
const CLOSE: u32 = 255;

/// Passes every key to the container, until it is dropped.
struct RawTerminal(Termios);

impl RawTerminal {
    fn enter() -> Result<RawTerminal> {
        let earlier = termios::tcgetattr(std::io::stdin())?;
        let mut raw = earlier.clone();
        raw.make_raw();
        termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &raw)?;
        Ok(RawTerminal(earlier))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        _ = termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
    }
}

pub fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

fn frame(channel: u32, data: Vec<u8>) -> ExecRequest {
    ExecRequest { start: None, frame: Some(Frame { channel, data: data.into() }) }
}

fn send_input(sender: &Sender<ExecRequest>) {
    let mut buffer = [0; 8192];
    while let Ok(n_bytes @ 1..) = std::io::stdin().read(&mut buffer) {
        if sender.blocking_send(frame(STDIN, buffer[..n_bytes].to_vec())).is_err() {
            return;
        }
    }
    _ = sender.blocking_send(frame(CLOSE, vec![0]));
}

async fn send_size(sender: &Sender<ExecRequest>) {
    if let Ok(size) = termios::tcgetwinsize(std::io::stdout()) {
        let size = objects::json!({"Width": size.ws_col, "Height": size.ws_row});
        _ = sender.send(frame(RESIZE, size.to_string().into())).await;
    }
}

fn exit_code(result: &[u8]) -> Result<i32> {
    let result: objects::Value = serde_json::from_slice(result)?;
    let status = Status::of(&result);
    if status.status() == "Success" {
        return Ok(0);
    }
    let cause = status.details().causes().iter().find(|cause| cause.reason() == "ExitCode");
    cause.and_then(|cause| cause.message().parse().ok()).ok_or_else(|| anyhow!("{}", status.message()))
}

/// Returns the command's exit code. Without a command, it attaches to the container's own process.
pub async fn run(access: &Access, start: ExecStart) -> Result<i32> {
    let (has_input, is_terminal, attaches) = (start.stdin, start.tty, start.command.is_empty());
    let mut client = objects_client(cluster(access).connect().await?);
    let (sender, receiver) = tokio::sync::mpsc::channel(16);
    sender.send(ExecRequest { start: Some(start), frame: None }).await?;
    let (mut resizes, mut _terminal) = (signal(SignalKind::window_change())?, None);
    if is_terminal {
        send_size(&sender).await;
        _terminal = Some(RawTerminal::enter()?);
    }
    if has_input {
        let sender = sender.clone();
        std::thread::spawn(move || send_input(&sender));
    }
    let failed = |status: tonic::Status| anyhow!("{}", status.message());
    let mut outgoing = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(receiver));
    if attaches {
        outgoing.metadata_mut().insert("balsa-attach", tonic::metadata::MetadataValue::from_static("true"));
    }
    let mut frames = client.exec(outgoing).await.map_err(failed)?.into_inner();
    loop {
        let frame = tokio::select! {
            frame = frames.message() => frame.map_err(failed)?,
            _ = resizes.recv(), if is_terminal => {
                send_size(&sender).await;
                continue;
            }
        };
        let Some(frame) = frame else { bail!("the connection closed before the command exited") };
        match frame.channel {
            STDOUT => output::bytes(&frame.data),
            STDERR => std::io::stderr().write_all(&frame.data)?,
            RESULT => return exit_code(&frame.data),
            _ => {}
        }
    }
}
