//! Lists the processes of this PID namespace.

use procfs::ProcError;
use std::io;
use std::path::PathBuf;

/// A process that existed when it was listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: i32,
}

/// All processes that this user can inspect, in the order of their IDs. This blocks.
pub fn all() -> io::Result<Vec<Process>> {
    let mut all = Vec::new();
    for process in procfs::process::all_processes().map_err(io::Error::other)? {
        match process {
            Ok(process) => all.push(Process { id: process.pid }),
            // The process has exited, or the mount option `hidepid` hides it.
            Err(ProcError::NotFound(_) | ProcError::PermissionDenied(_)) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    Ok(all)
}

impl Process {
    /// An entry of its directory in /proc, such as `ns/net`.
    pub fn path(self, entry: &str) -> PathBuf {
        format!("/proc/{}/{entry}", self.id).into()
    }

    /// The text of such an entry. It is empty once the process has exited.
    pub fn read(self, entry: &str) -> String {
        let bytes = std::fs::read(self.path(entry)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The ID of its parent. `None` once it has exited.
    pub fn parent(self) -> Option<i32> {
        procfs::process::Process::new(self.id).and_then(|process| process.stat()).ok().map(|stat| stat.ppid)
    }

    /// The bytes that it has written to storage, with the children that it has waited for. `None` once it has exited.
    pub fn bytes_written(self) -> Option<u64> {
        procfs::process::Process::new(self.id).and_then(|process| process.io()).ok().map(|counts| counts.write_bytes)
    }

    /// Its arguments, each followed by a space.
    pub fn command_line(self) -> String {
        self.read("cmdline").replace('\0', " ")
    }

    /// Whether its initial environment has this `NAME=VALUE`.
    pub fn has_variable(self, assignment: &str) -> bool {
        self.read("environ").split('\0').any(|entry| entry == assignment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::process::{Command, Stdio};

    #[test]
    fn a_process_is_listed_until_it_has_exited() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo; read line"]).env("MARK", "a b");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let process = Process { id: child.id().try_into().unwrap() };
        assert!(all().unwrap().contains(&process));
        assert!(process.bytes_written().is_some());
        assert_eq!(process.command_line(), "sh -c echo; read line ");
        assert!(process.has_variable("MARK=a b") && !process.has_variable("MARK=a"));

        // This closes its input.
        child.wait().unwrap();
        assert!(!all().unwrap().contains(&process));
        assert_eq!(process.command_line(), "");
    }
}
