//! The kernel's counters of CPU time and memory.
//!
//! Sources: the kernel's admin-guide/cgroup-v2 and cgroup-v1/memory, and proc_stat(5).

use crate::cgroup::Layout;
use std::fs::read_to_string;
use std::path::Path;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counters {
    pub cpu_ns: i64,
    /// Bytes in use, without the file cache that can be reclaimed first.
    pub working_set: i64,
}

fn field(text: &str, name: &str) -> Option<i64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?.split_whitespace().next()?.parse().ok()
}

/// `root` is /sys/fs/cgroup outside tests.
pub fn of_cgroup(root: &Path, layout: Layout, group: &str) -> Option<Counters> {
    let read =
        |tree: &str, file: &str| read_to_string(root.join(tree).join(group.trim_start_matches('/')).join(file)).ok();
    let number = |tree: &str, file: &str| read(tree, file)?.trim().parse::<i64>().ok();
    let (cpu_ns, used, inactive) = match layout {
        Layout::V2 => (
            field(&read("", "cpu.stat")?, "usage_usec")? * 1_000,
            number("", "memory.current")?,
            field(&read("", "memory.stat")?, "inactive_file"),
        ),
        _ => (
            number("cpuacct", "cpuacct.usage")?,
            number("memory", "memory.usage_in_bytes")?,
            read("memory", "memory.stat").and_then(|text| field(&text, "total_inactive_file")),
        ),
    };
    Some(Counters { cpu_ns, working_set: (used - inactive.unwrap_or(0)).max(0) })
}

pub fn of_machine() -> Option<Counters> {
    let (stat, memory) = (read_to_string("/proc/stat").ok()?, read_to_string("/proc/meminfo").ok()?);
    let ticks: Vec<i64> =
        stat.lines().next()?.split_whitespace().skip(1).filter_map(|ticks| ticks.parse().ok()).collect();
    // User, nice, system, irq and softirq, in hundredths of a second.
    let busy: i64 = [0, 1, 2, 5, 6].iter().filter_map(|at| ticks.get(*at)).sum();
    Some(Counters {
        cpu_ns: busy * 10_000_000,
        working_set: (field(&memory, "MemTotal:")? - field(&memory, "MemAvailable:")?) * 1024,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_give_the_same_counters() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("g/cpu.stat", "usage_usec 5\nuser_usec 4\n"),
            ("g/memory.current", "900\n"),
            ("g/memory.stat", "inactive_file_x 1\nactive_file 7\ninactive_file 200\n"),
            ("cpuacct/g/cpuacct.usage", "5000\n"),
            ("memory/g/memory.usage_in_bytes", "900\n"),
            ("memory/g/memory.stat", "inactive_file 1\ntotal_inactive_file 200\n"),
        ] {
            std::fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(file), text).unwrap();
        }
        for layout in [Layout::V1, Layout::V2] {
            assert_eq!(of_cgroup(root.path(), layout, "/g"), Some(Counters { cpu_ns: 5_000, working_set: 700 }));
            assert_eq!(of_cgroup(root.path(), layout, "/gone"), None);
        }
    }
}
