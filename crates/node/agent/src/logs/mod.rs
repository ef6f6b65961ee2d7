//! CRI log files, one `TIME STREAM F|P TEXT` line each, and reading the log of one container.

mod cursor;
pub(crate) mod host;
mod lines;
pub(crate) mod retention;
pub(crate) mod rotation;
pub(crate) mod search;
pub(crate) mod shipping;

use crate::assigned::Pods;
use crate::connection::events::Events;
use crate::connection::frames::STDOUT;
use crate::{Base, Worlds};
use cursor::Cursor;
use objects::Timestamp;
use protos::dispatch as pb;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// For rotating, expiring, searching and shipping the logs of pods.
pub(crate) struct State {
    options: Arc<crate::Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    /// By the pod's UID.
    retained: parking_lot::Mutex<std::collections::BTreeMap<String, retention::Retained>>,
}

impl State {
    pub(crate) fn new(Base { options, pods, worlds }: Base, events: Events) -> State {
        State { options, pods, worlds, events, retained: Default::default() }
    }
}

/// How often a followed file is checked for more.
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct Options {
    /// A file is rotated when it is larger.
    pub file_bytes: u64,
    /// The number of files of one container, the current one included.
    pub n_files: u64,
    /// How long the logs of a deleted pod are kept.
    pub retention: Duration,
    pub collector: Option<shipping::Collector>,
    /// Where log agents expect `pods/` and `containers/`. `None` keeps the logs in the data directory.
    pub host_dir: Option<std::path::PathBuf>,
}

impl Default for Options {
    fn default() -> Options {
        Options { file_bytes: 10 << 20, n_files: 5, retention: Duration::ZERO, collector: None, host_dir: None }
    }
}

/// Runs file operations that can take long.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) follow: bool,
    pub(crate) timestamps: bool,
    pub(crate) tail_lines: Option<usize>,
    pub(crate) limit_bytes: Option<usize>,
    pub(crate) since: Option<Timestamp>,
}

/// Whether a line of a log is a piece of one that goes on in the next.
fn is_piece(line: &[u8]) -> bool {
    line.splitn(4, |byte| *byte == b' ').nth(2).is_some_and(|tag| tag.first() == Some(&b'P'))
}

/// One log line as a client sees it; `None` when the request leaves it out. `goes_on`: it is not the first
/// piece of its line, which has its time.
fn shown(line: &[u8], request: &Request, goes_on: bool) -> Option<Vec<u8>> {
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let (time, _, tag, text) = (parts.next()?, parts.next()?, parts.next()?, parts.next().unwrap_or(b""));
    if let Some(since) = request.since {
        let at = Timestamp::parse(std::str::from_utf8(time).ok()?)?;
        if at < since {
            return None;
        }
    }
    let mut out = Vec::with_capacity(text.len() + 40);
    if request.timestamps && !goes_on {
        out.extend_from_slice(time);
        out.push(b' ');
    }
    out.extend_from_slice(text.strip_suffix(b"\n").unwrap_or(text));
    // A partial line goes on in the next one.
    if tag.first() == Some(&b'F') {
        out.push(b'\n');
    }
    Some(out)
}

/// The text of the last lines of a log.
pub(crate) async fn last_lines(path: &Path, n: usize) -> io::Result<Vec<u8>> {
    let path = path.to_path_buf();
    blocking(move || {
        let (mut cursor, mut text) = (Cursor::at_tail(&path, n)?, Vec::new());
        while let lines @ [_, ..] = &cursor.read()?[..] {
            text.extend(
                lines
                    .split_inclusive(|byte| *byte == b'\n')
                    .filter_map(|line| shown(line, &Request::default(), false))
                    .flatten(),
            );
        }
        Ok(text)
    })
    .await
}

/// Sends the log, with its rotated files, until its end, or while `running` when following.
pub(crate) async fn read(
    path: &Path,
    request: &Request,
    running: impl Fn() -> bool,
    out: &mpsc::Sender<pb::Frame>,
) -> io::Result<()> {
    let (path, tail_lines) = (path.to_path_buf(), request.tail_lines);
    let mut cursor =
        blocking(move || tail_lines.map_or_else(|| Cursor::at_start(&path), |n| Cursor::at_tail(&path, n))).await?;
    if !request.follow {
        cursor.stop_at_present_end()?;
    }
    let (mut left, mut goes_on) = (request.limit_bytes.unwrap_or(usize::MAX), false);
    while left > 0 {
        // Checked before reading, so that what is written before the end is not missed.
        let is_live = request.follow && running();
        let lines;
        (lines, cursor) = blocking(move || Ok((cursor.read()?, cursor))).await?;
        let show = |line: &[u8]| shown(line, request, std::mem::replace(&mut goes_on, is_piece(line)));
        let mut text = lines.split_inclusive(|byte| *byte == b'\n').filter_map(show).collect::<Vec<_>>().concat();
        text.truncate(left);
        left -= text.len();
        match lines.is_empty() {
            true if is_live => tokio::time::sleep(POLL).await,
            true => break,
            false if !text.is_empty() && out.send(pb::Frame { channel: STDOUT, data: text.into() }).await.is_err() => {
                break;
            }
            false => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tails_and_joins_partial_lines() {
        let dir = std::env::temp_dir().join(format!("balsa-log-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("0.log");
        let at = "2026-01-01T00:00:00.000000Z";
        let text = format!("{at} stdout F one\n{at} stdout P tw\n{at} stdout F o\n{at} stderr F three\n");
        std::fs::write(&path, text).unwrap();
        let all = async |request: Request| {
            let (sender, mut receiver) = mpsc::channel(16);
            read(&path, &request, || false, &sender).await.unwrap();
            drop(sender);
            let mut text = Vec::new();
            while let Some(frame) = receiver.recv().await {
                text.extend_from_slice(&frame.data);
            }
            String::from_utf8(text).unwrap()
        };
        assert_eq!(all(Request::default()).await, "one\ntwo\nthree\n");
        assert_eq!(all(Request { tail_lines: Some(1), ..Request::default() }).await, "three\n");
        let stamped = all(Request { timestamps: true, ..Request::default() }).await;
        assert_eq!(stamped, format!("{at} one\n{at} two\n{at} three\n"));
        assert_eq!(all(Request { tail_lines: Some(0), ..Request::default() }).await, "");
        assert_eq!(all(Request { limit_bytes: Some(5), ..Request::default() }).await, "one\nt");
        runtime::tree::remove(&dir).unwrap();
    }

    #[tokio::test]
    async fn a_long_log_is_looked_through_from_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let line = |i: usize| format!("2026-01-01T00:00:00.000000Z stdout F {i:08}\n");
        let n_lines = 10_000;
        std::fs::write(&path, (0..n_lines).map(line).collect::<String>()).unwrap();
        let whole = std::fs::read_to_string(&path).unwrap();
        let cut = |lines: std::ops::Range<usize>| &whole[lines.start * line(0).len()..lines.end * line(0).len()];
        for (name, lines) in [("0.log.9", 0..3_000), ("0.log.10", 3_000..9_999), ("0.log", 9_999..10_000)] {
            std::fs::write(dir.path().join(name), cut(lines)).unwrap();
        }
        for n in [0, 1, 2, 1_425, 7_000, 7_001, 9_999, 10_000, 20_000] {
            let expected: String = (n_lines - n.min(n_lines)..n_lines).map(|i| format!("{i:08}\n")).collect();
            assert!(last_lines(&path, n).await.unwrap() == expected.as_bytes(), "{n}");
        }
    }
}
