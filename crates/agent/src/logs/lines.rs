//! Reads a log as whole lines, each with its time and origin.

use super::cursor::Cursor;
use super::retention::Log;
use objects::ValueExt;
use protos::observe::LogLine;
use std::io;

const LINE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Lines {
    pub(super) cursor: Cursor,
    origin: LogLine,
    /// The beginning of an unfinished line, for stdout and stderr.
    partial: [Vec<u8>; 2],
}

impl Lines {
    pub(super) fn open(log: &Log) -> io::Result<Lines> {
        let (namespace, pod) = (log.pod.text("metadata.namespace").into(), log.pod.text("metadata.name").into());
        let origin = LogLine { namespace, pod, container: log.container.clone(), ..LogLine::default() };
        Ok(Lines { cursor: Cursor::at_start(&log.path)?, origin, partial: Default::default() })
    }

    /// The lines of the next block that `is_wanted` accepts, and the time up to which the block goes; `None` at the end.
    pub(super) fn read(&mut self, is_wanted: impl Fn(i64, &[u8]) -> bool) -> io::Result<Option<(Vec<LogLine>, i64)>> {
        let (block, mut lines, mut latest) = (self.cursor.read()?, Vec::new(), i64::MIN);
        for line in block.split(|byte| *byte == b'\n') {
            let mut parts = line.splitn(4, |byte| *byte == b' ');
            let time = parts.next().and_then(|time| str::from_utf8(time).ok()?.parse::<jiff::Timestamp>().ok());
            let (Some(time), Some(stream), Some(tag)) = (time, parts.next(), parts.next()) else { continue };
            let (text, time_ns) = (&mut self.partial[usize::from(stream == b"stderr")], time.as_nanosecond() as i64);
            text.extend_from_slice(parts.next().unwrap_or_default());
            latest = latest.max(time_ns);
            if tag.first() == Some(&b'F') || text.len() >= LINE_BYTES_MAX {
                lines.extend(is_wanted(time_ns, text).then(|| LogLine {
                    time_ns,
                    text: text.clone().into(),
                    ..self.origin.clone()
                }));
                text.clear();
            }
        }
        Ok((!block.is_empty()).then_some((lines, latest)))
    }
}
