//! What the servers' processes use.

use anyhow::{Context, Result};
pub(crate) use reference::process::{Folder, Server, free_ports};
use std::path::Path;
use std::time::{Duration, Instant};

/// What servers and the driver use from one moment to another.
pub(crate) struct Meter<'a> {
    servers: &'a [u32],
    started: Instant,
    servers_before: f64,
    driver_before: f64,
}

/// What a `Meter` has seen.
pub(crate) struct Used {
    pub(crate) seconds: f64,
    /// CPU seconds of all servers together, user and system.
    pub(crate) servers: f64,
    /// CPU time of this process, in percent of one processor's.
    pub(crate) driver_percent: f64,
}

impl Meter<'_> {
    pub(crate) fn start(servers: &[u32]) -> Result<Meter<'_>> {
        let (servers_before, driver_before) = (cpu_seconds(servers)?, cpu_seconds(&[std::process::id()])?);
        Ok(Meter { servers, started: Instant::now(), servers_before, driver_before })
    }

    pub(crate) fn stop(&self) -> Result<Used> {
        let seconds = self.started.elapsed().as_secs_f64();
        let driver = cpu_seconds(&[std::process::id()])? - self.driver_before;
        let servers = cpu_seconds(self.servers)? - self.servers_before;
        Ok(Used { seconds, servers, driver_percent: 100.0 * driver / seconds })
    }
}

/// A server takes less of one processor when it does nothing but tell others so.
const QUIET: f64 = 0.05;
const QUIET_WITHIN: Duration = Duration::from_secs(60);
const QUIET_FOR: Duration = Duration::from_millis(500);

/// Waits until each server has come to rest, and merges no tables and writes no checkpoint any more: what they do of their own
/// is not what is compared. Says so when one still has not after a minute.
pub(crate) async fn until_quiet(servers: &[u32]) -> Result<()> {
    let started = Instant::now();
    let each = || servers.iter().map(|pid| cpu_seconds(&[*pid])).collect::<Result<Vec<f64>>>();
    loop {
        let before = each()?;
        tokio::time::sleep(QUIET_FOR).await;
        if each()?.iter().zip(&before).all(|(now, before)| now - before < QUIET * QUIET_FOR.as_secs_f64()) {
            return Ok(());
        }
        if started.elapsed() > QUIET_WITHIN {
            eprintln!("   the servers do not come to rest: what follows is measured beside what they do of their own");
            return Ok(());
        }
    }
}

/// CPU seconds that the processes have used so far, user and system.
fn cpu_seconds(pids: &[u32]) -> Result<f64> {
    pids.iter().map(|pid| cpu_seconds_at(Path::new(&format!("/proc/{pid}")))).sum()
}

/// The same for only their threads of that name.
pub(crate) fn thread_cpu_seconds(pids: &[u32], name: &str) -> Result<f64> {
    let mut seconds = 0.0;
    for pid in pids {
        for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let task = task?.path();
            // Other threads can exit meanwhile.
            if std::fs::read_to_string(task.join("comm")).is_ok_and(|own| own.trim_end() == name) {
                seconds += cpu_seconds_at(&task)?;
            }
        }
    }
    Ok(seconds)
}

/// Of the process or thread with this directory in `/proc`.
fn cpu_seconds_at(directory: &Path) -> Result<f64> {
    let ticks_per_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.context("no clock tick")? as f64;
    let path = directory.join("stat");
    let ticks =
        cpu_ticks(&std::fs::read_to_string(&path)?).with_context(|| format!("cannot parse {}", path.display()))?;
    Ok(ticks as f64 / ticks_per_second)
}

/// utime and stime, the 14th and 15th field; the second is a name in parentheses that may hold spaces.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(") ")?;
    let mut fields = after_name.split(' ').skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

/// Open files of all the processes together.
pub(crate) fn open_files(pids: &[u32]) -> Result<usize> {
    pids.iter().map(|pid| Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())).sum()
}

/// Bytes that the files under a folder take. A file that goes while it is looked at counts as gone.
pub(crate) fn disk_bytes(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}

/// Resident memory of the largest of the processes, in MiB.
pub(crate) fn largest_rss_mib(pids: &[u32]) -> Result<f64> {
    let mut largest: f64 = 0.0;
    for pid in pids {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
        let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
        largest = largest.max(kib / 1024.0);
    }
    Ok(largest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_of_a_name_with_spaces() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 4194560 1 0 0 0 30 12 0 0 20 0 5 0 100 1 2";
        assert_eq!(cpu_ticks(stat), Some(42));
        assert_eq!(cpu_ticks("7 (short) S 1"), None);
    }
}
