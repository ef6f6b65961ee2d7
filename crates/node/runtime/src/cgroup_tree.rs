//! The cgroups of a node, of its QoS classes and of its pods: their paths, and their settings.
//!
//! The tree is the kubelet's. Guaranteed pods are children of the node, next to one cgroup for each other class.
//! Sources: the kernel's admin-guide/cgroup-v2 and cgroup-v1, and systemd.resource-control(5).

use crate::Error;
use crate::cgroup::{self, Layout};
use objects::resources::Limits;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// The period over which a CPU limit is measured, in microseconds: the kernel's default.
pub(crate) const CPU_PERIOD_US: i64 = 100_000;
/// The kernel's bounds for `cpu.shares`. 1,024 shares are one CPU.
const SHARES: (i64, i64) = (2, 262_144);
/// The kernel's bounds for a quota, in microseconds.
const QUOTA_US: (i64, i64) = (1_000, (1 << 44) - 1);
/// Where `systemctl set-property --runtime` stores a unit's settings.
const SYSTEMD_SETTINGS: &str = "/run/systemd/system.control";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Qos {
    #[default]
    Guaranteed,
    Burstable,
    BestEffort,
}

/// The settings of one cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub limits: Limits,
    /// The most processes and threads.
    pub pids: Option<i64>,
}

/// The cgroups of one worker.
#[derive(Clone, Debug)]
pub struct Tree {
    /// `/balsa/1a2b`, or `/balsa.slice/balsa-1a2b.slice` with the systemd driver.
    pub node: String,
}

pub(crate) fn shares(cpu_milli: i64) -> i64 {
    (cpu_milli.saturating_mul(1_024) / 1_000).clamp(SHARES.0, SHARES.1)
}

pub(crate) fn quota_us(cpu_milli: i64) -> i64 {
    (cpu_milli.saturating_mul(CPU_PERIOD_US) / 1_000).clamp(QUOTA_US.0, QUOTA_US.1)
}

/// Maps the range of shares to that of `cpu.weight`, 1 to 10,000, as the kubelet does.
fn weight(cpu_milli: i64) -> i64 {
    1 + (shares(cpu_milli) - SHARES.0) * 9_999 / (SHARES.1 - SHARES.0)
}

/// The name of the unit, if the cgroup is a systemd slice.
fn slice(group: &str) -> Option<&str> {
    group.rsplit('/').next().filter(|name| name.ends_with(".slice"))
}

fn child(parent: &str, name: &str) -> String {
    match slice(parent) {
        // In the name of a slice, a dash separates the levels.
        Some(unit) => format!("{parent}/{}-{}.slice", unit.trim_end_matches(".slice"), name.replace('-', "_")),
        None => format!("{parent}/{name}"),
    }
}

impl Tree {
    pub fn class(&self, qos: Qos) -> String {
        match qos {
            Qos::Guaranteed => self.node.clone(),
            Qos::Burstable => child(&self.node, "burstable"),
            Qos::BestEffort => child(&self.node, "besteffort"),
        }
    }

    pub fn pod(&self, qos: Qos, uid: &str) -> String {
        child(&self.class(qos), &format!("pod{uid}"))
    }

    /// The cgroups in which a pod of an unknown class can be.
    pub fn places_of(&self, uid: &str) -> [String; 3] {
        [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort].map(|qos| self.pod(qos, uid))
    }

    /// The UID of the pod that has this cgroup. `None` for any other cgroup.
    pub(crate) fn uid_of(&self, group: &str) -> Option<String> {
        let (_, name) = group.rsplit_once("pod")?;
        let uid = name.trim_end_matches(".slice").replace('_', "-");
        if uid.contains('/') || !self.places_of(&uid).iter().any(|place| place == group) {
            return None;
        }
        Some(uid)
    }

    /// The cgroup of a pod that a worker of feature level 1 or 2 started. With systemd, all of them share the node's.
    pub(crate) fn older_pod(&self, uid: &str) -> String {
        if slice(&self.node).is_some() { self.node.clone() } else { self.pod(Qos::Guaranteed, uid) }
    }

    /// The parent of the cgroups of volume jobs. systemd owns everything below a slice, so this is not in one.
    pub fn jobs(&self) -> String {
        match slice(&self.node) {
            Some(unit) => format!("/balsa/{}-jobs", unit.trim_end_matches(".slice")),
            None => child(&self.node, "jobs"),
        }
    }

    /// The top-level cgroup, which competes with the host's services for CPU time.
    pub(crate) fn top(&self) -> String {
        self.node.split('/').take(2).collect::<Vec<_>>().join("/")
    }
}

pub(crate) fn container(pod: &str, id: &str) -> String {
    if slice(pod).is_some() { format!("{pod}/cri-containerd-{id}.scope") } else { format!("{pod}/{id}") }
}

/// One value to write into a cgroup.
struct Control {
    controller: &'static str,
    file: &'static str,
    value: String,
    /// It is an error if the kernel lacks the file.
    is_limit: bool,
}

fn controls(layout: Layout, Settings { limits, pids }: Settings) -> [Control; 4] {
    let weighted = |file, value: i64| Control { controller: "cpu", file, value: value.to_string(), is_limit: false };
    let limited = |controller, file, limit: Option<i64>, none: &str| {
        let value = limit.map_or(none.into(), |limit| limit.to_string());
        Control { controller, file, value, is_limit: limit.is_some() }
    };
    let quota = limits.cpu_limit_milli.map(quota_us);
    // The kernel rejects a value above its largest process ID.
    let pids = limited("pids", "pids.max", pids.map(|pids| pids.min(4 << 20)), "max");
    if layout == Layout::V2 {
        return [
            weighted("cpu.weight", weight(limits.cpu_request_milli)),
            limited("cpu", "cpu.max", quota, "max"),
            limited("memory", "memory.max", limits.memory_limit, "max"),
            pids,
        ];
    }
    [
        weighted("cpu.shares", shares(limits.cpu_request_milli)),
        limited("cpu", "cpu.cfs_quota_us", quota, "-1"),
        limited("memory", "memory.limit_in_bytes", limits.memory_limit, "-1"),
        pids,
    ]
}

fn write(root: &Path, layout: Layout, group: &str, control: &Control) -> io::Result<()> {
    let tree = if layout == Layout::V2 { root.to_path_buf() } else { root.join(control.controller) };
    let directory = tree.join(group.trim_start_matches('/'));
    if !directory.join(control.file).exists() && tree.is_dir() {
        std::fs::create_dir_all(&directory)?;
        let mut parents: Vec<&Path> = directory.ancestors().skip(1).filter(|path| path.starts_with(&tree)).collect();
        while let Some(parent) = parents.pop().filter(|_| layout == Layout::V2) {
            // If the controller is unavailable, the file stays missing.
            drop(std::fs::write(parent.join("cgroup.subtree_control"), format!("+{}", control.controller)));
        }
    }
    if !control.is_limit && !directory.join(control.file).exists() {
        return Ok(());
    }
    std::fs::write(directory.join(control.file), &control.value)
}

fn properties(layout: Layout, Settings { limits, pids }: Settings) -> [String; 4] {
    let limit = |limit: Option<i64>| limit.map_or("infinity".into(), |limit| limit.to_string());
    let weighted = match layout {
        Layout::V2 => format!("CPUWeight={}", weight(limits.cpu_request_milli)),
        _ => format!("CPUShares={}", shares(limits.cpu_request_milli)),
    };
    // systemd stores whole percents of one CPU.
    let quota = limits.cpu_limit_milli.map(|milli| format!("{}%", (quota_us(milli) + 999) / 1_000)).unwrap_or_default();
    let memory = format!("MemoryMax={}", limit(limits.memory_limit));
    [weighted, format!("CPUQuota={quota}"), memory, format!("TasksMax={}", limit(pids))]
}

fn systemctl(arguments: &[&str]) -> Result<(), Error> {
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(Error::io("starting", Path::new("systemctl")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::Failed(format!("systemctl {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim())))
}

/// Creates a cgroup or changes its settings. A setting that fails does not stop the others. This blocks.
pub(crate) fn apply(group: &str, settings: Settings) -> Result<(), Error> {
    let layout = cgroup::layout(cgroup::root());
    if let Some(unit) = slice(group) {
        let properties = properties(layout, settings);
        let properties = properties.iter().map(String::as_str);
        return systemctl(&["set-property", "--runtime", unit].into_iter().chain(properties).collect::<Vec<_>>());
    }
    let results = controls(layout, settings).map(|control| {
        write(cgroup::root(), layout, group, &control).map_err(|error| {
            Error::Failed(format!("cannot set {} of cgroup {group} to {}: {error}", control.file, control.value))
        })
    });
    results.into_iter().collect()
}

/// Creates a cgroup below `Tree::jobs`, and moves a process into it. This blocks.
pub fn confine(group: &str, settings: Settings, pid: u32) -> Result<(), Error> {
    apply(group, settings)?;
    let layout = cgroup::layout(cgroup::root());
    for (controller, is_limit) in [("memory", true), ("pids", true), ("cpu", false)] {
        let control = Control { controller, file: "cgroup.procs", value: pid.to_string(), is_limit };
        write(cgroup::root(), layout, group, &control)
            .map_err(|error| Error::Failed(format!("cannot move a process into cgroup {group}: {error}")))?;
    }
    Ok(())
}

/// With cgroup v1, the host can still swap a pod out when nothing else can be reclaimed.
fn swap_control(layout: Layout, may_swap: bool, host_swappiness: &str) -> Control {
    let (file, allowed) =
        if layout == Layout::V2 { ("memory.swap.max", "max") } else { ("memory.swappiness", host_swappiness.trim()) };
    Control { controller: "memory", file, value: if may_swap { allowed } else { "0" }.into(), is_limit: false }
}

/// Allows or forbids swap for a cgroup and for those that are created below it. This blocks.
pub(crate) fn set_swap(group: &str, may_swap: bool) -> Result<(), Error> {
    let layout = cgroup::layout(cgroup::root());
    if layout == Layout::V2
        && let Some(unit) = slice(group)
    {
        let property = if may_swap { "MemorySwapMax=infinity" } else { "MemorySwapMax=0" };
        return systemctl(&["set-property", "--runtime", unit, property]);
    }
    let swappiness = std::fs::read_to_string("/proc/sys/vm/swappiness").unwrap_or_else(|_| "60".into());
    let control = swap_control(layout, may_swap, &swappiness);
    write(cgroup::root(), layout, group, &control)
        .map_err(|error| Error::Failed(format!("cannot set {} of cgroup {group}: {error}", control.file)))
}

/// Removes a pod's cgroup, in which nothing runs any more. This blocks.
pub(crate) fn remove(group: &str) -> Result<(), Error> {
    let Some(unit) = slice(group) else {
        cgroup::remove(group);
        return Ok(());
    };
    // `systemctl revert` would reload all units.
    drop(crate::tree::remove(&Path::new(SYSTEMD_SETTINGS).join(format!("{unit}.d"))));
    systemctl(&["stop", "--no-block", unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_follow_the_driver() {
        let path = |node: &str, qos| container(&Tree { node: node.into() }.pod(qos, "a-b"), "c");
        assert_eq!(path("/balsa/1", Qos::Guaranteed), "/balsa/1/poda-b/c");
        assert_eq!(path("/balsa/1", Qos::BestEffort), "/balsa/1/besteffort/poda-b/c");
        assert_eq!(
            path("/b.slice/b-1.slice", Qos::Burstable),
            "/b.slice/b-1.slice/b-1-burstable.slice/b-1-burstable-poda_b.slice/cri-containerd-c.scope"
        );
        assert_eq!(Tree { node: "/b.slice/b-1.slice".into() }.top(), "/b.slice");
    }

    #[test]
    fn only_the_cgroup_of_a_pod_has_a_uid() {
        for node in ["/balsa/1", "/b.slice/b-1.slice"] {
            let tree = Tree { node: node.into() };
            for group in tree.places_of("a-b") {
                assert_eq!(tree.uid_of(&group).as_deref(), Some("a-b"));
                assert_eq!(tree.uid_of(&container(&group, "c")), None);
            }
            let foreign = Tree { node: "/balsa/2".into() }.pod(Qos::Guaranteed, "a-b");
            for group in [tree.class(Qos::Burstable), format!("{}/poda-b", tree.jobs()), foreign] {
                assert_eq!(tree.uid_of(&group), None, "{group}");
            }
        }
    }

    #[test]
    fn swap_is_switched_by_the_file_of_each_interface() {
        let shown = |(layout, may_swap)| {
            let control = swap_control(layout, may_swap, "60\n");
            format!("{}={}", control.file, control.value)
        };
        assert_eq!(
            [(Layout::V2, false), (Layout::V2, true), (Layout::Hybrid, false), (Layout::V1, true)].map(shown),
            ["memory.swap.max=0", "memory.swap.max=max", "memory.swappiness=0", "memory.swappiness=60"]
        );
    }

    #[test]
    fn settings_have_the_units_of_each_interface() {
        let limits = Limits { cpu_request_milli: 900, cpu_limit_milli: Some(1_505), memory_limit: None };
        let settings = Settings { limits, pids: Some(50) };
        let shown = |layout| controls(layout, settings).map(|one| format!("{}={}", one.file, one.value)).join(" ");
        assert_eq!(shown(Layout::V2), "cpu.weight=36 cpu.max=150500 memory.max=max pids.max=50");
        assert_eq!(shown(Layout::V1), "cpu.shares=921 cpu.cfs_quota_us=150500 memory.limit_in_bytes=-1 pids.max=50");
        assert_eq!(
            properties(Layout::V2, settings),
            ["CPUWeight=36", "CPUQuota=151%", "MemoryMax=infinity", "TasksMax=50"]
        );
        assert_eq!([shares(0), shares(i64::MAX), weight(i64::MAX), quota_us(1)], [2, 262_144, 10_000, 1_000]);
    }
}
