//! This node's part of a log search: the matching lines of its pods, merged in time order.

use super::State;
use super::lines::Lines;
use super::retention::{self, Log};
use crate::connection::frames::STDOUT;
use metering::merge::{END, Merge};
use objects::Timestamp;
use objects::selector::Selector;
use objects::views::Pod;
use prost::Message;
use protos::dispatch::Frame;
use protos::observe::{LogBatch, LogLine, SearchLogsRequest};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const POLL: Duration = Duration::from_millis(200);
/// A line is in its file this long after its timestamp, at the latest.
const WRITE_DELAY_NS: i64 = 300_000_000;
const BATCH_BYTES_MAX: usize = 512 << 10;

struct Search<'a> {
    state: &'a State,
    request: SearchLogsRequest,
    selector: Selector,
    /// `None` in a search of all namespaces, or of one that does not exist.
    namespace_created: Option<Timestamp>,
    /// A source that has ended is `None`.
    sources: Vec<Option<(PathBuf, Lines)>>,
    known: BTreeSet<PathBuf>,
    merge: Merge<LogLine>,
}

/// Both times come from the masters, so this node's clock does not matter. Logs kept by version 0.5 have no time.
fn is_of_earlier_namespace(pod: Pod, namespace_created: Option<Timestamp>) -> bool {
    pod.metadata().creation_timestamp().zip(namespace_created).is_some_and(|(pod, namespace)| pod < namespace)
}

impl Search<'_> {
    /// Adds the logs that are new.
    fn discover(&mut self) -> io::Result<()> {
        let request = &self.request;
        let is_any_or = |wanted: &str, name: &str| wanted.is_empty() || wanted == name;
        let is_selected = |pod: Pod| {
            is_any_or(&request.namespace, pod.namespace())
                && !is_of_earlier_namespace(pod, self.namespace_created)
                && is_any_or(&request.pod, pod.name())
                && self.selector.matches(&crate::network::labels(&pod.tree()))
        };
        let since_ms = self.state.options.now().0.saturating_sub(request.since_ns / 1_000_000).max(0);
        let age_max = match request.since_ns {
            ..=0 => retention::RECENT,
            _ => retention::RECENT.max(Duration::from_millis(since_ms.unsigned_abs())),
        };
        let logs: Vec<Log> = retention::all(self.state, age_max, |pod| is_selected(Pod::of(pod)))
            .into_iter()
            .filter(|log| is_any_or(&request.container, &log.container))
            .collect();
        for log in logs.into_iter().filter(|log| self.known.insert(log.path.clone())) {
            let mut lines = match Lines::open(&log) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                lines => lines?,
            };
            if !request.follow {
                lines.cursor.stop_at_present_end()?;
            }
            self.merge.push(self.sources.len(), [], i64::MIN);
            self.sources.push(Some((log.path, lines)));
        }
        Ok(())
    }

    /// Reads one block of a source. At its end, a followed source is complete up to `horizon`.
    fn advance(&mut self, source: usize, pattern: &regex::bytes::Regex, horizon: i64) -> io::Result<()> {
        let Some((path, lines)) = &mut self.sources[source] else { return Ok(()) };
        match lines.read(|time_ns, text| time_ns >= self.request.since_ns && pattern.is_match(text))? {
            Some((lines, latest)) => {
                self.merge.push(source, lines.into_iter().map(|line| (line.time_ns, line)), latest.min(horizon - 1))
            }
            None if self.request.follow && (path.exists() || !super::rotation::rotated(path).is_empty()) => {
                self.merge.push(source, [], horizon)
            }
            None => {
                self.merge.push(source, [], END);
                self.sources[source] = None;
            }
        }
        Ok(())
    }
}

/// Returns `false` if the master has closed the stream.
fn send(mut lines: &[LogLine], watermark_ns: i64, out: &mpsc::Sender<Frame>) -> bool {
    loop {
        let mut bytes = 0;
        let fills_batch = |line: &LogLine| {
            bytes += line.encoded_len();
            bytes >= BATCH_BYTES_MAX
        };
        let n = lines.iter().position(fills_batch).map_or(lines.len(), |last| last + 1);
        let (now, later) = lines.split_at(n);
        let batch = LogBatch {
            lines: now.to_vec(),
            watermark_ns: later.first().map_or(watermark_ns, |next| next.time_ns),
            warnings: Vec::new(),
        };
        if out.blocking_send(Frame { channel: STDOUT, data: batch.encode_to_vec().into() }).is_err() || later.is_empty()
        {
            return !out.is_closed();
        }
        lines = later;
    }
}

/// Runs on a thread of its own. A batch is sent at least every `POLL`, so the master can tell a slow search from a lost one.
pub(crate) fn run(
    state: &State,
    request: SearchLogsRequest,
    namespace_created: Option<Timestamp>,
    out: &mpsc::Sender<Frame>,
) -> io::Result<()> {
    let pattern = regex::bytes::Regex::new(&request.pattern).map_err(io::Error::other)?;
    let selector = Selector::parse(&request.label_selector).map_err(io::Error::other)?;
    let mut search = Search {
        state,
        request,
        selector,
        namespace_created,
        sources: Vec::new(),
        known: BTreeSet::new(),
        merge: Merge::default(),
    };
    loop {
        let horizon = if search.request.follow { state.options.now().0 * 1_000_000 - WRITE_DELAY_NS } else { END };
        search.discover()?;
        let mut sent_at = Instant::now();
        loop {
            let lagging = search.merge.lagging().filter(|(_, watermark)| *watermark < horizon);
            lagging.map_or(Ok(()), |(source, _)| search.advance(source, &pattern, horizon))?;
            let (lines, watermark) = search.merge.drain();
            if !lines.is_empty() || lagging.is_none() || sent_at.elapsed() > POLL {
                // Only the last batch says that the search has ended.
                if !send(&lines, watermark.min(horizon - i64::from(lagging.is_some())), out) {
                    return Ok(());
                }
                sent_at = Instant::now();
            }
            if lagging.is_none() {
                break;
            }
        }
        if !search.request.follow {
            return Ok(());
        }
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_pod_that_is_older_than_its_namespace_was_in_an_earlier_one() {
        let created = Timestamp::parse("2030-01-01T00:00:05Z");
        let pod = |time: &str| json!({"metadata": {"creationTimestamp": time}});
        assert!(is_of_earlier_namespace(Pod::of(&pod("2030-01-01T00:00:04Z")), created));
        assert!(!is_of_earlier_namespace(Pod::of(&pod("2030-01-01T00:00:05Z")), created));
        assert!(!is_of_earlier_namespace(Pod::of(&pod("2030-01-01T00:00:04Z")), None));
        assert!(!is_of_earlier_namespace(Pod::of(&json!({"metadata": {}})), created));
    }
}
