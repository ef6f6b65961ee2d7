//! The access log: one JSON object for each request, written by a thread of its own.

use super::body::Body;
use http::Response;
use http::header::{HeaderName, REFERER, USER_AGENT};
use http::request::Parts;
use http_body::Body as _;
use netplan::entry::Entry;
use serde::Serialize;
use std::io::{self, BufWriter, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{OnceLock, mpsc};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Further lines are dropped while the disk is behind.
const QUEUE_MAX: usize = 4_096;
const FIELD_BYTES_MAX: usize = 2_048;
/// A larger file replaces the previous one, whose name ends in `.1`.
const FILE_BYTES_MAX: u64 = 50 << 20;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Line {
    time: String,
    client: IpAddr,
    method: String,
    host: String,
    target: String,
    referer: String,
    user_agent: String,
    route: Option<String>,
    status: u16,
    /// Absent for a response of unknown length.
    bytes: Option<u64>,
    /// Until the response started.
    duration_ms: u128,
    #[serde(skip)]
    started: Instant,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(FIELD_BYTES_MAX)]).into_owned()
}

impl Line {
    pub(super) fn new(request: &Parts, host: &str, client: IpAddr, entry: Option<&Entry>) -> Box<Line> {
        let header =
            |name: HeaderName| request.headers.get(name).map(|value| text(value.as_bytes())).unwrap_or_default();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Box::new(Line {
            time: objects::Timestamp(now.as_millis() as i64).rfc3339(),
            client,
            method: text(request.method.as_str().as_bytes()),
            host: text(host.as_bytes()),
            target: text(request.uri.path_and_query().map_or("", |target| target.as_str()).as_bytes()),
            referer: header(REFERER),
            user_agent: header(USER_AGENT),
            route: entry.map(|entry| format!("{}/{}", entry.route.1.0, entry.route.1.1)),
            status: 0,
            bytes: None,
            duration_ms: 0,
            started: Instant::now(),
        })
    }
}

#[derive(Default)]
pub(super) struct Log {
    path: OnceLock<PathBuf>,
    queue: OnceLock<mpsc::SyncSender<Box<Line>>>,
}

fn append(path: &Path, lines: impl Iterator<Item = Box<Line>>) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
        std::fs::rename(path, path.with_added_extension("1"))?;
    }
    let mut file = BufWriter::new(std::fs::File::options().append(true).create(true).mode(0o600).open(path)?);
    for line in lines {
        file.write_all(format!("{}\n", serde_json::to_string(&line)?).as_bytes())?;
    }
    file.flush()
}

impl Log {
    pub(super) fn set_path(&self, path: PathBuf) {
        self.path.get_or_init(|| path);
    }

    pub(super) fn write(&self, mut line: Box<Line>, response: &Response<Body>) {
        let Some(path) = self.path.get() else { return };
        (line.status, line.bytes) = (response.status().as_u16(), response.body().size_hint().exact());
        line.duration_ms = line.started.elapsed().as_millis();
        let start = || {
            let ((sender, lines), path) = (mpsc::sync_channel(QUEUE_MAX), path.clone());
            let keep_writing = move || {
                while let Ok(first) = lines.recv() {
                    if let Err(error) = append(&path, std::iter::once(first).chain(lines.try_iter().take(QUEUE_MAX))) {
                        tracing::warn!(%error, "cannot write the access log");
                        std::thread::sleep(std::time::Duration::from_secs(10));
                    }
                }
            };
            drop(std::thread::Builder::new().name("access-log".into()).spawn(keep_writing));
            sender
        };
        drop(self.queue.get_or_init(start).try_send(line));
    }
}
