//! The detailed counters of a cgroup and of its network namespace, for monitoring.
//!
//! Sources: the kernel's admin-guide/cgroup-v2, cgroup-v1/memory, scheduler/sched-bwc and proc_pid_net(5).

use crate::cgroup::Layout;
use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::Path;

/// Memory is in bytes. A counter that the kernel does not provide is 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Statistics {
    pub memory_usage: i64,
    pub rss: i64,
    pub cache: i64,
    pub swap: i64,
    pub memory_limit: Option<i64>,
    pub oom_kills: i64,
    /// Scheduler periods in which a CPU limit applied.
    pub periods: i64,
    pub throttled_periods: i64,
    pub throttled_ns: i64,
    pub cpu_quota_us: Option<i64>,
    pub cpu_period_us: i64,
    pub threads: i64,
    /// By the path of the block device, or by its numbers if it has no name.
    pub disks: BTreeMap<String, DiskIo>,
}

/// The I/O of a cgroup on one block device.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DiskIo {
    pub read: Transfers,
    pub written: Transfers,
}

/// Block I/O in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Transfers {
    pub bytes: i64,
    pub operations: i64,
}

/// One direction of a network interface.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Flow {
    pub bytes: i64,
    pub packets: i64,
    pub errors: i64,
    pub dropped: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Interface {
    pub received: Flow,
    pub sent: Flow,
}

/// cgroup v1 shows the absence of a memory limit as a number near the largest.
const UNLIMITED_FROM: i64 = 1 << 62;

fn number(text: &str) -> Option<i64> {
    text.trim().parse().ok()
}

fn field(text: &str, name: &str) -> i64 {
    text.lines().find_map(|line| number(line.strip_prefix(name)?.strip_prefix(' ')?)).unwrap_or(0)
}

fn of_v2(read: impl Fn(&str) -> String) -> Statistics {
    let (memory, cpu, limit, io) = (read("memory.stat"), read("cpu.stat"), read("cpu.max"), read("io.stat"));
    let (quota, period) = limit.split_once(' ').unwrap_or_default();
    let disk = |line: &str| {
        let (device, counters) = line.split_once(' ')?;
        let value = |key: &str| counters.split(' ').find_map(|word| number(word.strip_prefix(key)?)).unwrap_or(0);
        let read = Transfers { bytes: value("rbytes="), operations: value("rios=") };
        let written = Transfers { bytes: value("wbytes="), operations: value("wios=") };
        Some((device.to_string(), DiskIo { read, written }))
    };
    Statistics {
        memory_usage: number(&read("memory.current")).unwrap_or(0),
        rss: field(&memory, "anon"),
        cache: field(&memory, "file"),
        swap: number(&read("memory.swap.current")).unwrap_or(0),
        memory_limit: number(&read("memory.max")),
        oom_kills: field(&read("memory.events"), "oom_kill"),
        periods: field(&cpu, "nr_periods"),
        throttled_periods: field(&cpu, "nr_throttled"),
        throttled_ns: field(&cpu, "throttled_usec").saturating_mul(1_000),
        cpu_quota_us: number(quota),
        cpu_period_us: number(period).unwrap_or(0),
        threads: number(&read("pids.current")).unwrap_or(0),
        disks: io.lines().filter_map(disk).collect(),
    }
}

fn of_v1(read: impl Fn(&str) -> String) -> Statistics {
    let (memory, cpu) = (read("memory.stat"), read("cpu.stat"));
    let (bytes, operations) = (read("blkio.throttle.io_service_bytes"), read("blkio.throttle.io_serviced"));
    let transfers = |key: String| Transfers { bytes: field(&bytes, &key), operations: field(&operations, &key) };
    let disk = |line: &str| {
        let (device, _) = line.split_once(" Read ")?;
        let (read, written) = (transfers(format!("{device} Read")), transfers(format!("{device} Write")));
        Some((device.to_string(), DiskIo { read, written }))
    };
    Statistics {
        memory_usage: number(&read("memory.usage_in_bytes")).unwrap_or(0),
        rss: field(&memory, "total_rss"),
        cache: field(&memory, "total_cache"),
        swap: field(&memory, "total_swap"),
        memory_limit: number(&read("memory.limit_in_bytes")).filter(|limit| *limit < UNLIMITED_FROM),
        oom_kills: field(&read("memory.oom_control"), "oom_kill"),
        periods: field(&cpu, "nr_periods"),
        throttled_periods: field(&cpu, "nr_throttled"),
        throttled_ns: field(&cpu, "throttled_time"),
        cpu_quota_us: number(&read("cpu.cfs_quota_us")).filter(|quota| *quota > 0),
        cpu_period_us: number(&read("cpu.cfs_period_us")).unwrap_or(0),
        threads: number(&read("pids.current")).unwrap_or(0),
        disks: bytes.lines().filter_map(disk).collect(),
    }
}

/// The statistics of a cgroup. `root` is /sys/fs/cgroup outside tests.
pub fn of_cgroup(root: &Path, layout: Layout, group: &str) -> Statistics {
    let read = |tree: &str, file: &str| {
        read_to_string(root.join(tree).join(group.trim_start_matches('/')).join(file)).unwrap_or_default()
    };
    let mut statistics = if layout == Layout::V2 {
        of_v2(|file| read("", file))
    } else {
        // Each file is in the tree of the controller that its name starts with.
        of_v1(|file| read(file.split('.').next().unwrap_or(""), file))
    };
    let path = |numbers: &str| {
        let target = std::fs::read_link(Path::new("/sys/dev/block").join(numbers)).ok()?;
        Some(format!("/dev/{}", target.file_name()?.display()))
    };
    statistics.disks =
        statistics.disks.into_iter().map(|(numbers, io)| (path(&numbers).unwrap_or(numbers), io)).collect();
    statistics
}

fn parse_interface(table: &str) -> Option<Interface> {
    /// The columns for received packets come first, and there are this many.
    const RECEIVE_COLUMNS: usize = 8;
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"))?;
    let columns: Vec<i64> = row.split_whitespace().filter_map(number).collect();
    let flow = |columns: &[i64]| match *columns {
        [bytes, packets, errors, dropped, ..] => Some(Flow { bytes, packets, errors, dropped }),
        _ => None,
    };
    Some(Interface { received: flow(&columns)?, sent: flow(columns.get(RECEIVE_COLUMNS..)?)? })
}

/// `eth0` in the network namespace of a cgroup's processes.
pub fn interface(group: &str) -> Option<Interface> {
    let process = *crate::cgroup::processes(group).first()?;
    parse_interface(&read_to_string(format!("/proc/{process}/net/dev")).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(all: &'static [(&str, &str)]) -> impl Fn(&str) -> String {
        move |name| all.iter().find(|(file, _)| *file == name).map_or("", |(_, text)| *text).to_string()
    }

    #[test]
    fn both_cgroup_versions_give_the_same_statistics() {
        let v2 = of_v2(files(&[
            ("memory.stat", "anon 10\nfile_mapped 1\nfile 20\n"),
            ("memory.max", "max\n"),
            ("cpu.stat", "nr_periods 5\nnr_throttled 2\nthrottled_usec 3\n"),
            ("cpu.max", "50000 100000\n"),
            ("io.stat", "8:0 rbytes=1 wbytes=2 rios=3 wios=4\n8:16 rbytes=1 wbytes=0 rios=0 wios=0\n"),
        ]));
        let v1 = of_v1(files(&[
            ("memory.stat", "total_rss_huge 1\ntotal_rss 10\ntotal_cache 20\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
            ("cpu.stat", "nr_periods 5\nnr_throttled 2\nthrottled_time 3000\n"),
            ("cpu.cfs_quota_us", "50000\n"),
            ("cpu.cfs_period_us", "100000\n"),
            ("blkio.throttle.io_service_bytes", "8:0 Read 1\n8:0 Write 2\n8:16 Read 1\nTotal 4\n"),
            ("blkio.throttle.io_serviced", "8:0 Read 3\n8:0 Write 4\n"),
        ]));
        assert_eq!(v1, v2);
        assert_eq!((v2.rss, v2.cache, v2.memory_limit, v2.cpu_quota_us), (10, 20, None, Some(50_000)));
        assert_eq!((v2.throttled_ns, v2.disks["8:0"].read), (3_000, Transfers { bytes: 1, operations: 3 }));
        assert_eq!(v2.disks["8:16"].read, Transfers { bytes: 1, operations: 0 });
    }

    #[test]
    fn the_columns_of_an_interface_are_read() {
        let found = parse_interface("    lo: 9 9 9 9\n  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n").unwrap();
        assert_eq!((found.received.dropped, found.sent.bytes), (4, 5));
    }
}
