//! Finds what interrupted jobs have left in a store: unfinished volumes, and the processes of level 4, which hold no lock.

use crate::{SCRATCH, Store};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runtime::process_id::ProcessId;
use std::io;
use std::path::{Path, PathBuf};

/// The programs that a worker of level 4 gave the path of an unfinished volume.
const PROGRAMS: [&str; 7] = ["sh", "cp", "unshare", "fallocate", "mkfs.ext4", "mkfs.xfs", "sync"];

pub struct Scratch {
    /// What was given to `Store::scratch`.
    pub handle: String,
    pub path: PathBuf,
}

/// All processes but this one.
pub(crate) fn processes() -> io::Result<Vec<Pid>> {
    let all = host_os::processes::all()?.into_iter().map(|process| Pid::from_raw(process.id));
    Ok(all.filter(|pid| *pid != Pid::this()).collect())
}

fn works_on_scratch(command: &[String], store: &Path) -> bool {
    let is_scratch = |word: &String| {
        let name = Path::new(word).strip_prefix(store).ok().and_then(|below| below.iter().next());
        name.is_some_and(|name| name.to_string_lossy().contains(SCRATCH))
    };
    command.first().is_some_and(|program| PROGRAMS.contains(&program.as_str())) && command.iter().any(is_scratch)
}

impl Store {
    /// This blocks.
    pub fn scratches(&self) -> io::Result<Vec<Scratch>> {
        let mut found = Vec::new();
        for name in self.names()? {
            if let Some((handle, _)) = name.split_once(SCRATCH) {
                found.push(Scratch { handle: handle.into(), path: self.0.join(&name) });
            }
        }
        Ok(found)
    }

    /// Kills the copies and the restic processes of an earlier worker, and returns whether there were any. No job of
    /// this worker may be running. This blocks.
    pub fn kill_older_processes(&self, restic_root: &Path) -> io::Result<bool> {
        if self.scratches()?.is_empty() && !restic_root.try_exists()? {
            return Ok(false);
        }
        let mut found = Vec::new();
        let root = restic_root.canonicalize().ok();
        for pid in processes()? {
            let command = ProcessId::of(pid.as_raw().unsigned_abs()).command();
            let is_restic = command.first().is_some_and(|program| program == "/restic")
                && std::fs::read_link(format!("/proc/{pid}/root")).is_ok_and(|own| Some(own) == root);
            if is_restic || works_on_scratch(&command, &self.0) {
                found.push((command.first().is_none_or(|program| program != "sh"), pid));
            }
        }
        // A shell goes first, or its trap would thaw the volume at some later time.
        found.sort();
        for (_, pid) in &found {
            kill(*pid, Signal::SIGKILL).ok();
        }
        Ok(!found.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_on_an_unfinished_volume_of_this_store_is_ours() {
        let is_ours = |line: &str| {
            works_on_scratch(&Vec::from_iter(line.split(' ').map(String::from)), Path::new("/d/persistent"))
        };
        assert!(is_ours("cp --reflink=auto /d/persistent/a_image /d/persistent/b_new17"));
        assert!(is_ours("sh -c script sh /d/persistent/a_quota/data /d/persistent/b_new17_quota/data"));
        for line in [
            "cp /d/persistent/a_image /backup",
            "cp /d/persistent/a/x_new /x",
            "cp x /d/persistent2/b_new1",
            "less /d/persistent/b_new1",
        ] {
            assert!(!is_ours(line), "{line}");
        }
    }
}
