//! A shell in a container. The terminal is emulated here: the page sends keys, and receives the screen as lines with colors.

use anyhow::{Context, Result};
use axum::extract::ws::{Message, WebSocket};
use cli_support::connection::{cluster, objects_client};
use client::Access;
use objects::views::Status;
use objects::{Value, json};
use protos::dispatch::Frame;
use protos::objects::{ExecRequest, ExecStart};
use std::num::NonZeroU16;
use std::time::Duration;
use tokio_stream::wrappers::ReceiverStream;
use vt100::{Color, Screen};

const ROWS: NonZeroU16 = NonZeroU16::new(30).unwrap();
const COLUMNS: NonZeroU16 = NonZeroU16::new(120).unwrap();
const SIDE_MAX: NonZeroU16 = NonZeroU16::new(400).unwrap();
const SCROLLBACK_LINES: usize = 5_000;
const REDRAW: Duration = Duration::from_millis(30);
const SHELL: &str = "export TERM=xterm-256color; if command -v bash >/dev/null; then exec bash; else exec sh; fi";
const INTERRUPTED: &str = "The connection was lost, because a master or the node has stopped. Open the shell again.";
// The channels of v5.channel.k8s.io.
const STDIN: u32 = 0;
const STATUS: u32 = 3;
const RESIZE: u32 = 4;

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
enum Input {
    Keys(String),
    /// The rows and the columns.
    Size([NonZeroU16; 2]),
    /// Lines back, or forward if negative.
    Scroll(isize),
}

fn frame(channel: u32, data: bytes::Bytes) -> ExecRequest {
    ExecRequest { start: None, frame: Some(Frame { channel, data }) }
}

/// Returns what the container must get.
fn apply(input: Input, terminal: &mut vt100::Parser) -> Option<ExecRequest> {
    match input {
        Input::Keys(keys) => {
            terminal.screen_mut().set_scrollback(0);
            Some(frame(STDIN, keys.into()))
        }
        Input::Size(size) => {
            let [rows, columns] = size.map(|side| side.min(SIDE_MAX));
            terminal.set_size(rows, columns);
            Some(frame(RESIZE, json!({"Width": columns, "Height": rows}).to_string().into()))
        }
        Input::Scroll(n_lines) => {
            let position = terminal.screen().scrollback().saturating_add_signed(n_lines);
            terminal.screen_mut().set_scrollback(position);
            None
        }
    }
}

fn color(base: u8, color: Color) -> String {
    match color {
        Color::Default => String::new(),
        Color::Idx(index) => format!(";{base};5;{index}"),
        Color::Rgb(red, green, blue) => format!(";{base};2;{red};{green};{blue}"),
    }
}

/// The screen as text whose only escape sequences select colors. The cursor's cell is inverted.
fn draw(screen: &Screen) -> String {
    let (mut text, mut current) = (String::new(), String::new());
    let (rows, columns) = screen.size();
    let has_cursor = !screen.hide_cursor() && screen.scrollback() == 0;
    for row in 0..rows.get() {
        for column in 0..columns.get() {
            let Some(cell) = screen.cell(row, column).filter(|cell| !cell.is_wide_continuation()) else { continue };
            let is_cursor = has_cursor && screen.cursor_position() == (row, column);
            let (bold, inverse) =
                (if cell.bold() { ";1" } else { "" }, if cell.inverse() != is_cursor { ";7" } else { "" });
            let style = format!("\x1b[0{bold}{inverse}{}{}m", color(38, cell.fgcolor()), color(48, cell.bgcolor()));
            if style != current {
                text += &style;
                current = style;
            }
            text += if cell.has_contents() { cell.contents() } else { " " };
        }
        text.push('\n');
    }
    text
}

/// Returns the message that the page shows at the end.
async fn relay(access: &Access, start: ExecStart, socket: &mut WebSocket) -> Result<String> {
    let (input, requests) = tokio::sync::mpsc::channel(64);
    input.send(ExecRequest { start: Some(start), frame: None }).await?;
    let mut client = objects_client(cluster(access).connect().await?);
    let mut output = client.exec(ReceiverStream::new(requests)).await.map_err(client::Error::from)?.into_inner();
    let mut terminal = vt100::Parser::new(ROWS, COLUMNS, SCROLLBACK_LINES);
    let mut is_changed = false;
    let mut redraws = tokio::time::interval(REDRAW);
    redraws.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let mut ending = None;
        tokio::select! {
            typed = socket.recv() => match typed {
                Some(Ok(Message::Text(text))) => {
                    is_changed = true;
                    if let Some(request) = apply(serde_json::from_str(&text)?, &mut terminal) {
                        input.send(request).await?;
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Ok(String::new()),
            },
            received = output.message() => {
                let received = received.ok().flatten().context(INTERRUPTED)?;
                if received.channel != STATUS {
                    terminal.process(&received.data);
                    is_changed = true;
                    continue;
                }
                let status: Value = serde_json::from_slice(&received.data)?;
                ending = Some(format!("The shell has exited. {}", Status::of(&status).message()));
            }
            _ = redraws.tick(), if is_changed => {}
        }
        if std::mem::take(&mut is_changed) {
            let screen = terminal.screen();
            socket
                .send(
                    json!({"screen": draw(screen), "applicationKeys": screen.application_cursor()}).to_string().into(),
                )
                .await?;
        }
        if let Some(ending) = ending {
            return Ok(ending);
        }
    }
}

/// `target` is the namespace, the pod and the container.
pub(crate) async fn serve(access: Access, target: [String; 3], mut socket: WebSocket) {
    let [namespace, pod, container] = target;
    let command = ["sh", "-c", SHELL].map(String::from).into();
    let start = ExecStart { namespace, pod, container, command, stdin: true, tty: true };
    // The container controls what the emulator reads.
    let ending = match stdx::contain::future(stdx::contain::Unit::Request, relay(&access, start, &mut socket)).await {
        Ok(Ok(ending)) => ending,
        Ok(Err(error)) => format!("{error:#}"),
        Err(panic) => panic.to_string(),
    };
    // The page may be closed already.
    drop(socket.send(json!({"ended": ending}).to_string().into()).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resized_screen_scrolls_back_until_a_key_is_typed() {
        let mut terminal = vt100::Parser::new(ROWS, COLUMNS, SCROLLBACK_LINES);
        let send = |terminal: &mut vt100::Parser, text: &str| apply(serde_json::from_str(text).unwrap(), terminal);
        assert!(send(&mut terminal, r#"{"size": [2, 4]}"#).is_some());
        terminal.process(b"a\r\nb\r\nc");
        send(&mut terminal, r#"{"scroll": 9}"#);
        assert_eq!(draw(terminal.screen()), "\x1b[0ma   \nb   \n");
        send(&mut terminal, r#"{"keys": "x"}"#);
        assert!(draw(terminal.screen()).starts_with("\x1b[0mb"));
    }

    #[test]
    fn cursor_movements_are_resolved_and_colors_are_kept() {
        let mut terminal = vt100::Parser::new(ROWS, COLUMNS, 0);
        terminal.process(b"xy\r\x1b[31ma\x1b]0;title\x07");
        assert!(draw(terminal.screen()).starts_with("\x1b[0;38;5;1ma\x1b[0;7my\x1b[0m  "));
    }
}
