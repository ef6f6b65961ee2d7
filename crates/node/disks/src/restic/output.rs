//! Reads what restic prints. The forms are those of restic 0.14 and of 0.17 and later.

use anyhow::Result;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use objects::{Timestamp, Value, ValueExt};
use serde::Deserialize;
use std::collections::VecDeque;
use std::fs::File;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

const LINE_BYTES_MAX: u64 = 4 << 20;
const LINES_KEPT: usize = 4;
const LINE_CHARACTERS_KEPT: usize = 200;
/// The parts of messages about a file of the repository that is missing, cut short or changed.
const DAMAGE: [&str; 9] = [
    "ciphertext verification failed",
    "invalid data returned",
    "not found in repository",
    "no matching ID found",
    "does not exist",
    "StreamPack: ",
    "ReadFull(",
    "Fatal: Unmarshal",
    "repository contains errors",
];

/// What restic has printed to its standard error.
#[derive(Debug, Default)]
pub(super) struct Errors {
    last: VecDeque<String>,
    pub(super) is_locked: bool,
    pub(super) shows_damage: bool,
    /// The files that were deleted while their directory was read.
    pub(super) n_vanished: u64,
    /// restic only warns of a snapshot that it cannot load, and lists the others.
    pub(super) skipped_snapshot: Option<String>,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("the backup would be incomplete, because {item:.200} cannot be read. {cause:.300}")]
pub(super) struct LeftOut {
    item: String,
    cause: String,
}

#[derive(Clone, Debug, Deserialize, PartialEq)]
pub(super) struct Snapshot {
    pub(super) id: String,
    time: String,
    tags: Option<Vec<String>>,
}

/// The lines of a stream that are not empty. A line that is too long comes in parts.
pub(super) struct Lines<R>(Option<BufReader<R>>);

impl<R: AsyncRead + Unpin> Lines<R> {
    pub(super) fn of(stream: Option<R>) -> Lines<R> {
        Lines(stream.map(BufReader::new))
    }

    pub(super) async fn next(&mut self) -> std::io::Result<Option<String>> {
        let Some(reader) = &mut self.0 else { return Ok(None) };
        let mut line = Vec::new();
        while (&mut *reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? > 0 {
            let text = String::from_utf8_lossy(&line);
            if !text.trim().is_empty() {
                return Ok(Some(text.trim().into()));
            }
            line.clear();
        }
        Ok(None)
    }
}

impl LeftOut {
    pub(super) fn may_concern_repository(&self) -> bool {
        self.cause.is_empty() || self.cause.contains("repository")
    }

    /// restic 0.14 prints most errors without their cause, so this looks for the file in the volume. It blocks.
    pub(super) fn has_vanished_from(&self, volume: &File) -> bool {
        let Some(path) = self.item.strip_prefix("/data/") else { return false };
        // restic has replaced the bytes of a name that is not UTF-8.
        if !self.cause.is_empty() || path.contains(char::REPLACEMENT_CHARACTER) {
            return false;
        }
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC);
        let how = how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
        matches!(openat2(volume, path, how), Err(Errno::ENOENT | Errno::ENOTDIR))
    }
}

fn message(line: &str) -> Value {
    if line.starts_with('{') { serde_json::from_str(line).unwrap_or_default() } else { Value::Null }
}

/// `None` for a line that is not a progress report.
pub(super) fn percent(line: &str) -> Option<u8> {
    message(line).at("percent_done").as_f64().map(|part| (part * 100.0) as u8)
}

impl Errors {
    /// Fails if restic has left a file out of a backup.
    pub(super) fn read(&mut self, line: &str) -> Result<(), LeftOut> {
        let message = message(line);
        let cause = match message.at("error.Err").as_i64().and_then(|number| i32::try_from(number).ok()) {
            Some(number) => Errno::from_raw(number).desc().to_lowercase(),
            None => message.text("error.message").into(),
        };
        match message.text("during") {
            // The scan only estimates the size.
            "scan" => return Ok(()),
            "archival" if cause.ends_with("no such file or directory") => {
                self.n_vanished += 1;
                return Ok(());
            }
            "archival" => return Err(LeftOut { item: message.text("item").into(), cause }),
            _ => {}
        }
        let text = message.at("message").as_str().or(message.at("error.message").as_str()).unwrap_or(line);
        self.is_locked |= text.contains("repository is already locked");
        self.shows_damage |= DAMAGE.iter().any(|part| text.contains(part));
        let kept: String = text.chars().take(LINE_CHARACTERS_KEPT).collect();
        if text.contains("could not load snapshot")
            || text.contains("Error loading snapshot")
            || text.starts_with("Ignoring \"")
        {
            self.skipped_snapshot = Some(kept.clone());
        }
        self.last.push_back(kept);
        if self.last.len() > LINES_KEPT {
            self.last.pop_front();
        }
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        Vec::from(self.last.clone()).join(" ")
    }
}

impl Snapshot {
    /// The rest of the tag that starts with `start`.
    pub(super) fn tag(&self, start: &str) -> Option<&str> {
        self.tags.iter().flatten().find_map(|tag| tag.strip_prefix(start))
    }

    pub(super) fn taken(&self) -> Option<Timestamp> {
        Timestamp::parse(&self.time)
    }
}

/// Whether a snapshot was taken while its worker's clock was far ahead.
pub(super) fn is_future(taken: Timestamp, now: Timestamp) -> bool {
    const AHEAD_MAX_MS: i64 = 6 * 3_600_000;
    taken.since_ms(now) > AHEAD_MAX_MS
}

/// Parses `restic snapshots --json`. The newest is first, and those from the future are last.
pub(super) fn snapshots(listed: &str, now: Timestamp) -> serde_json::Result<Vec<Snapshot>> {
    let mut all = serde_json::from_str::<Option<Vec<Snapshot>>>(listed)?.unwrap_or_default();
    all.sort_by_key(|one| (!one.taken().is_some_and(|at| is_future(at, now)), one.taken()));
    all.reverse();
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_distinguished_from_other_failures() {
        let shows_damage = |line: &str| {
            let mut errors = Errors::default();
            errors.read(line).unwrap();
            errors.shows_damage
        };
        for line in [
            "ignoring error for /data/f: ciphertext verification failed",
            "Fatal: load <index/8f792d0386>: invalid data returned",
            "ignoring error for /data/f: StreamPack: ReadFull: unexpected EOF",
            "ignoring error for /: id 1f708c48 not found in repository",
            r#"invalid id "236b6eb7": no matching ID found for prefix "236b6eb7""#,
        ] {
            assert!(shows_damage(line), "{line}");
        }
        for line in ["ignoring error for /data/f: write /data/f: no space left on device", "Fatal: There were 1 errors"]
        {
            assert!(!shows_damage(line), "{line}");
        }
    }

    #[test]
    fn only_a_file_that_no_longer_exists_may_be_left_out() {
        let read = |error: &str, during: &str| {
            let mut errors = Errors::default();
            let line = format!(r#"{{"message_type":"error","error":{error},"during":"{during}","item":"/data/f"}}"#);
            errors.read(&line).map(|()| errors.n_vanished).ok()
        };
        assert_eq!(read(r#"{"Op":"lstat","Path":"/data/f","Err":2}"#, "archival"), Some(1));
        assert_eq!(read(r#"{"message":"lstat /data/f: no such file or directory"}"#, "archival"), Some(1));
        assert_eq!(read("{}", "scan"), Some(0));
        for error in [
            r#"{"Op":"read","Err":5}"#,
            r#"{"message":"read /data/no such file or directory: input/output error"}"#,
            "{}",
        ] {
            assert_eq!(read(error, "archival"), None, "{error}");
        }
    }

    #[test]
    fn a_lock_is_recognized_in_text_and_in_json() {
        for line in [
            "unable to create lock: repository is already locked by",
            r#"{"code":11,"message":"repository is already locked"}"#,
            r#"{"error":{"message":"repository is already locked"},"during":"restore"}"#,
        ] {
            let mut errors = Errors::default();
            errors.read(line).unwrap();
            assert!(errors.is_locked && !errors.text().contains('{'), "{errors:?}");
        }
    }

    #[test]
    fn a_backup_from_the_future_is_not_the_newest() {
        let listed =
            ["01-01", "02-09", "01-09"].map(|day| objects::json!({"id": day, "time": format!("2026-{day}T00:00:00Z")}));
        let now = Timestamp::parse("2026-01-10T00:00:00Z").unwrap();
        let sorted = snapshots(&objects::json!(listed).to_string(), now).unwrap();
        assert_eq!(Vec::from_iter(sorted.iter().map(|one| &one.id)), ["01-09", "01-01", "02-09"]);
    }

    #[test]
    fn a_skipped_snapshot_is_noticed() {
        for (line, is_skipped) in [
            ("could not load snapshot d22d148b: Access Denied.", true),
            (r#"Ignoring "d22d148b": failed to load snapshot d22d148b: Access Denied."#, true),
            (r#"{"code":1,"message":"Error loading snapshot d22d148b: ciphertext verification failed"}"#, true),
            ("Load(<snapshot/d22d148b>, 0, 0) returned error, retrying after 1s", false),
        ] {
            let mut errors = Errors::default();
            errors.read(line).unwrap();
            assert_eq!(errors.skipped_snapshot.is_some(), is_skipped, "{line}");
        }
    }

    #[test]
    fn a_file_without_a_cause_has_vanished_only_if_it_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        std::os::unix::fs::symlink("/missing", dir.path().join("link")).unwrap();
        let volume = File::open(&dir).unwrap();
        let has_vanished =
            |item: &str, cause: &str| LeftOut { item: item.into(), cause: cause.into() }.has_vanished_from(&volume);
        assert!(has_vanished("/data/gone", "") && has_vanished("/data/file/gone", ""));
        assert!(!has_vanished("/data/gone", "input/output error"));
        for item in ["/data", "/data/file", "/data/link", "/data/link/gone", "/data/../gone", "/data/\u{fffd}"] {
            assert!(!has_vanished(item, ""), "{item}");
        }
    }
}
