//! Reads a log as whole lines, each with its time and origin.

use super::cursor::Cursor;
use super::retention::Log;
use objects::views::Pod;
use protos::observe::LogLine;
use std::io;

const LINE_BYTES_MAX: usize = 1 << 20;
/// The runtime splits a long line into pieces of whole KiB. A shorter partial piece ends output that has no final newline.
const PIECE_UNIT: usize = 1024;

pub(super) struct Lines {
    pub(super) cursor: Cursor,
    origin: LogLine,
    /// The beginning of an unfinished line, for stdout and stderr.
    partial: [Vec<u8>; 2],
}

impl Lines {
    pub(super) fn open(log: &Log) -> io::Result<Lines> {
        let (namespace, pod) = (Pod::of(&log.pod).namespace().into(), Pod::of(&log.pod).name().into());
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
            let piece = parts.next().unwrap_or_default();
            text.extend_from_slice(piece);
            latest = latest.max(time_ns);
            if tag.first() == Some(&b'F') || !piece.len().is_multiple_of(PIECE_UNIT) || text.len() >= LINE_BYTES_MAX {
                lines.extend(is_wanted(time_ns, text).then(|| LogLine {
                    time_ns,
                    text: text.clone().into(),
                    ..self.origin.clone()
                }));
                text.clear();
            }
        }
        // The runtime copies stdout and stderr independently.
        lines.sort_by_key(|line| line.time_ns);
        Ok((!block.is_empty()).then_some((lines, latest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_joined_and_a_last_line_needs_no_newline() {
        let dir = tempfile::tempdir().unwrap();
        let (path, long) = (dir.path().join("0.log"), "x".repeat(16_384));
        let entries = [format!("P {long}"), "F y".into(), "P fatal".into()];
        std::fs::write(&path, entries.map(|entry| format!("2026-01-01T00:00:00Z stdout {entry}\n")).concat()).unwrap();
        let mut lines = Lines::open(&Log { pod: objects::Value::Null.into(), container: "c".into(), path }).unwrap();
        let (lines, _) = lines.read(|_, _| true).unwrap().unwrap();
        assert_eq!(lines.iter().map(|line| line.text.len()).collect::<Vec<_>>(), [16_385, 5]);
    }
}
