//! Runs the two ends of rsync in the helper's root.
//!
//! The target is the client, so the other worker chooses none of the options with which files are written. The source is
//! a read-only daemon whose root is the volume, so no link leads out of it, even while a pod swaps directories.

use super::helper::{DATA, Holes, Pull};
use super::tree::HOST_ATTRIBUTES;
use anyhow::{Context, Result, bail};
use nix::errno::Errno;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

pub(super) const CONFIG_FILE: &str = "rsyncd.conf";
pub(super) const CONFIG: &str = "use chroot = yes
numeric ids = yes
munge symlinks = no
reverse lookup = no
forward lookup = no
uid = 0
gid = 0
[volume]
path = /data
read only = yes
";
/// rsync's statuses for a transfer that has left some files out.
const PARTIAL: [i32; 2] = [23, 24];
/// What a file can cause that is deleted, replaced or truncated while it is read.
const OF_CHANGES: [Errno; 9] = [
    Errno::ENOENT,
    Errno::ENOTDIR,
    Errno::EISDIR,
    Errno::EINVAL,
    Errno::ELOOP,
    Errno::ENODATA,
    Errno::EEXIST,
    Errno::ENXIO,
    Errno::ERANGE,
];
const LINE_BYTES_MAX: u64 = 16 << 10;
const MESSAGE_CHARACTERS_MAX: usize = 400;

/// The first complaint, and the first one that no running pod explains.
#[derive(Debug, Default, PartialEq)]
struct Errors {
    first: Option<String>,
    lasting: Option<String>,
}

fn command() -> Command {
    let mut command = Command::new("/rsync");
    command.env_clear().stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// The client prints the daemon's errors too, so its status is not needed.
pub(super) fn serve(connection: TcpStream) -> Result<()> {
    let mut daemon = command();
    daemon.args(["--daemon", "--config", CONFIG_FILE]).stdin(OwnedFd::from(connection));
    daemon.status().context("cannot start rsync").map(drop)
}

fn arguments(Pull { is_empty, holes, bytes_per_second, .. }: Pull, is_block: bool) -> Vec<String> {
    let always = [
        "--archive",
        "--hard-links",
        "--acls",
        // The second one includes the attributes `user.rsync.%*`.
        "--xattrs",
        "--xattrs",
        "--numeric-ids",
        // A nearly full volume has no room for the second copy of a file, or for the files that were deleted.
        "--inplace",
        "--delete-before",
        "--force",
        "--ignore-errors",
        "--no-motd",
        "--info=progress2",
    ];
    let mut arguments = Vec::from(always.map(String::from));
    arguments.push(format!("--bwlimit={}", (bytes_per_second >> 10).max(1)));
    arguments.extend(HOST_ATTRIBUTES.iter().chain(&["system."]).map(|start| format!("--filter=-x {start}*")));
    // An image keeps all its blocks.
    let is_sparse = !is_block && holes != Holes::None;
    // Before 3.3.0, a sparse update in place keeps the old bytes where a file now ends in zeros. A whole file is truncated first.
    let is_whole = is_empty || is_sparse;
    for (flag, applies) in [("--sparse", is_sparse), ("--whole-file", is_whole), ("--compress", holes == Holes::Many)] {
        if applies {
            arguments.push(flag.into());
        }
    }
    arguments
}

/// A line of `--info=progress2`, such as `1,048,576  45%  10.00MB/s  0:00:01`.
fn percent(line: &str) -> Option<u8> {
    line.split_whitespace().nth(1)?.strip_suffix('%')?.parse().ok().filter(|percent| *percent <= 100)
}

fn each_line(input: impl Read, separator: u8, mut take: impl FnMut(&str)) {
    let (mut input, mut line) = (BufReader::new(input), Vec::new());
    while let Ok(1..) = (&mut input).take(LINE_BYTES_MAX).read_until(separator, &mut line) {
        take(String::from_utf8_lossy(&line).trim());
        line.clear();
    }
}

impl Errors {
    /// rsync ends the line of a failed system call with its `errno` in parentheses.
    fn read(&mut self, line: &str) {
        let shortened = || {
            let n_skipped = line.chars().count().saturating_sub(MESSAGE_CHARACTERS_MAX);
            line.chars().skip(n_skipped).collect::<String>()
        };
        let number = line.strip_suffix(')').and_then(|start| start.rsplit_once('(')?.1.parse().ok());
        if line.starts_with("rsync: ") && number.is_some_and(|number| !OF_CHANGES.contains(&Errno::from_raw(number))) {
            self.lasting.get_or_insert_with(shortened);
        }
        if !line.is_empty() {
            self.first.get_or_insert_with(shortened);
        }
    }
}

/// While the pods run, a file that changes is no failure. It keeps a wrong time on the target, so the next pass copies it.
pub(super) fn pull(port: u16, pull: Pull, is_block: bool, progress: &mut dyn FnMut(u8)) -> Result<()> {
    let mut client = command();
    client.args(arguments(pull, is_block)).arg(format!("rsync://127.0.0.1:{port}/volume/")).arg(format!("{DATA}/"));
    client.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = client.spawn().context("cannot start rsync")?;
    let (stdout, stderr) = (child.stdout.take().context("no pipe")?, child.stderr.take().context("no pipe")?);
    let (mut errors, mut reported) = (Errors::default(), 0);
    std::thread::scope(|scope| {
        scope.spawn(|| each_line(stderr, b'\n', |line| errors.read(line)));
        each_line(stdout, b'\r', |line| {
            if let Some(percent) = percent(line).filter(|percent| *percent > reported) {
                reported = percent;
                progress(percent);
            }
        });
    });
    let status = child.wait()?;
    let is_partial = status.code().is_some_and(|code| PARTIAL.contains(&code));
    if status.success() || (is_partial && !pull.is_last && errors.lasting.is_none()) {
        return Ok(());
    }
    bail!("rsync failed ({status}): {}", errors.lasting.or(errors.first).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_a_running_pod_cannot_cause_is_lasting() {
        let mut errors = Errors::default();
        errors.read(r#"file has vanished: "/a (28)" (in volume)"#);
        errors.read(r#"rsync: [sender] read errors mapping "/log" (in volume): No data available (61)"#);
        errors.read("rsync error: some files/attrs were not transferred (see previous errors) (code 23)");
        assert!(errors.lasting.is_none() && errors.first.as_ref().is_some_and(|line| line.contains("vanished")));
        errors.read(r#"rsync: [receiver] write failed on "/data/b": No space left on device (28)"#);
        assert!(errors.lasting.unwrap().contains("No space"));
    }

    #[test]
    fn a_sparse_pass_never_updates_a_part_of_a_file() {
        let flags = |holes: Holes, is_block: bool| {
            let all = arguments(Pull { is_last: true, is_empty: false, holes, bytes_per_second: 1 }, is_block);
            ["--sparse", "--whole-file"].map(|flag| all.iter().any(|argument| argument == flag))
        };
        assert_eq!(flags(Holes::Few, false), [true, true]);
        assert_eq!(flags(Holes::Many, false), [true, true]);
        assert_eq!(flags(Holes::None, false), [false, false]);
        assert_eq!(flags(Holes::Few, true), [false, false]);
    }

    #[test]
    fn the_progress_is_the_second_word() {
        assert_eq!(["1,048,576  45%  10.00MB/s  0:00:01", "45%", "1 200%"].map(percent), [Some(45), None, None]);
    }
}
