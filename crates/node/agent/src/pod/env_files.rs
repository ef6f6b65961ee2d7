//! The files that `fileKeyRef` reads variables from. A container of the pod has written them, so they are untrusted.
//!
//! Rules: kubernetes.io/docs/tasks/inject-data-application/define-environment-variable-via-file.

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use objects::views::FileKeySelector;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Of all files of one container.
const BYTES_MAX: u64 = 1 << 20;

/// The files of one container, each of which is read once.
pub(crate) struct EnvFiles<'a> {
    /// The directory of the pod's volumes.
    volumes: &'a Path,
    /// By volume and path. `None` if the file does not exist.
    parsed: BTreeMap<(String, String), Option<Parsed>>,
    room: u64,
}

#[derive(Debug, Default, PartialEq)]
struct Parsed {
    /// The first value of each name before any error.
    values: BTreeMap<String, String>,
    /// The number of the first invalid line. Its text can be a secret, so it is never reported.
    invalid_line: Option<usize>,
}

impl EnvFiles<'_> {
    pub(crate) fn new(volumes: &Path) -> EnvFiles<'_> {
        EnvFiles { volumes, parsed: BTreeMap::new(), room: BYTES_MAX }
    }

    /// `None` if an optional file or key is missing.
    pub(crate) fn value(&mut self, reference: FileKeySelector) -> Result<Option<String>, String> {
        let file = format!("file {:?} of volume {:?}", reference.path(), reference.volume_name());
        let parsed = match self.parsed.entry((reference.volume_name().into(), reference.path().into())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let text = read(&self.volumes.join(reference.volume_name()), reference.path(), &mut self.room);
                unknown.insert(text.map_err(|error| format!("cannot read {file}: {error}"))?.as_deref().map(parse))
            }
        };
        let missing = match parsed {
            None => format!("{file} does not exist"),
            Some(parsed) if let Some(value) = parsed.values.get(reference.key()) => return Ok(Some(value.clone())),
            Some(Parsed { invalid_line: Some(line), .. }) => {
                return Err(format!("couldn't parse env {file}: line {line} must have the form NAME='value'"));
            }
            Some(_) => format!("environment variable key {:?} not found in {file}", reference.key()),
        };
        if reference.optional() == Some(true) { Ok(None) } else { Err(missing) }
    }
}

/// Links stay inside the volume. Only a regular file is opened for reading, because a pipe or a device could block.
fn read(volume: &Path, path: &str, room: &mut u64) -> io::Result<Option<String>> {
    let handle = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let inside = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    let root = nix::fcntl::open(volume, handle, nix::sys::stat::Mode::empty());
    let found = match root.and_then(|root| openat2(root, path, OpenHow::new().flags(handle).resolve(inside))) {
        Err(Errno::ENOENT) => return Ok(None),
        other => File::from(other?),
    };
    if !found.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut text = String::new();
    // A container's lease on the file would block the call for 45 s.
    let mut options = std::fs::OpenOptions::new();
    options.read(true).custom_flags(OFlag::O_NONBLOCK.bits());
    options.open(format!("/proc/self/fd/{}", found.as_raw_fd()))?.take(*room + 1).read_to_string(&mut text)?;
    let too_large = || io::Error::other(format!("a container's env files can have at most {} MiB", BYTES_MAX >> 20));
    *room = room.checked_sub(text.len() as u64).ok_or_else(too_large)?;
    Ok(Some(text))
}

fn parse(text: &str) -> Parsed {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut parsed = Parsed::default();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = split_line(rest).1;
        } else if let Some((name, value, after)) = assignment(rest) {
            parsed.values.entry(name.into()).or_insert_with(|| value.into());
            rest = after;
        } else {
            parsed.invalid_line = Some(text[..text.len() - rest.len()].matches('\n').count() + 1);
            break;
        }
        rest = rest.trim_start();
    }
    parsed
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// The name and the value at the start of `text`, and the text after their last line. A value can span lines.
fn assignment(text: &str) -> Option<(&str, &str, &str)> {
    let (name, _) = split_line(text).0.split_once('=')?;
    let rest = &text[name.len() + 1..];
    let (value, rest) = match rest.strip_prefix('\'') {
        Some(quoted) => quoted.split_once('\'')?,
        None => ("", rest),
    };
    let (tail, after) = split_line(rest);
    let has_valid_tail = tail.trim().is_empty() || tail.trim_start().starts_with('#');
    // Without quotes, `A=#1` would silently be empty.
    let is_unquoted_text = text[name.len() + 1..].starts_with('#');
    let has_valid_name = !name.is_empty() && !name.ends_with(char::is_whitespace);
    (has_valid_name && has_valid_tail && !is_unquoted_text && !value.contains('\0')).then_some((name, value, after))
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn values_are_quoted_and_the_first_one_counts() {
        let parsed = parse("\u{feff}# c\r\n\n  A='1' # c\r\nB='x\r\n# $y=\"'\nA='2'\nC=''\nD= # c\n");
        let values = Vec::from_iter(parsed.values.iter().map(|(name, value)| format!("{name}={value}")));
        assert_eq!(values, ["A=1", "B=x\n# $y=\"", "C=", "D="]);
        assert_eq!(parsed.invalid_line, None);
        for line in ["B=1", "B=\"1\"", "B='1", "B='1'2", "B ='1'", "B= '1'", "='1'", "B", "B=#1", "B='\0'"] {
            let parsed = parse(&format!("A='1'\n{line}"));
            assert_eq!((parsed.values.len(), parsed.invalid_line), (1, Some(2)), "{line}");
        }
    }

    #[test]
    fn only_a_small_regular_file_inside_the_volume_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir(path("v")).unwrap();
        std::fs::write(path("v/env"), "A='inside'\nsecret").unwrap();
        std::fs::write(path("host"), "A='outside'").unwrap();
        std::fs::write(path("v/large"), "#".repeat(2 << 20)).unwrap();
        std::os::unix::fs::symlink("/env", path("v/absolute")).unwrap();
        std::os::unix::fs::symlink("../host", path("v/up")).unwrap();
        nix::unistd::mkfifo(&path("v/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let value = |file: &str, key: &str, is_optional: bool| {
            let reference = json!({"volumeName": "v", "path": file, "key": key, "optional": is_optional});
            EnvFiles::new(dir.path()).value(FileKeySelector::of(&reference))
        };
        assert_eq!(value("absolute", "A", false), Ok(Some("inside".into())));
        assert_eq!(value("up", "A", true), Ok(None));
        for (file, key, why) in [
            ("up", "A", "does not exist"),
            ("pipe", "A", "regular file"),
            ("large", "A", "1 MiB"),
            ("env", "B", "line 2"),
        ] {
            let error = value(file, key, false).unwrap_err();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}
