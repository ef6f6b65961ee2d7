//! One measurement of the node and its pods, from which each page is rendered.

use super::State;
use super::filesystems::{self, Space};
use crate::assigned::paths;
use metering::Report;
use objects::Timestamp;
use runtime::counters::{self, Counters};
use runtime::statistics::{self, Interface, Statistics};
use runtime::{ContainerInfo, ContainerState, SandboxInfo, cgroup};

#[derive(Default)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) at: Timestamp,
    pub(super) n_cpus: i64,
    pub(super) memory_bytes: i64,
    pub(super) counters: Counters,
    /// Billionths of a core, in the last report.
    pub(super) cpu_nano: i64,
    /// The file system of the data directory.
    pub(super) disk: Option<Space>,
    pub(super) pods: Vec<Pod>,
}

/// A pod with at least one running container.
#[derive(Default)]
pub(super) struct Pod {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    /// `None` on the host's network.
    pub(super) interface: Option<Interface>,
    pub(super) containers: Vec<Container>,
    pub(super) claims: Vec<Claim>,
}

#[derive(Default)]
pub(super) struct Container {
    pub(super) name: String,
    /// Without the runtime's prefix.
    pub(super) id: String,
    pub(super) image: String,
    pub(super) attempt: u32,
    pub(super) started: Timestamp,
    pub(super) cpu_nano: i64,
    /// `None` with the process runtime.
    pub(super) cgroup: Option<Cgroup>,
}

#[derive(Default)]
pub(super) struct Cgroup {
    pub(super) path: String,
    pub(super) counters: Counters,
    pub(super) statistics: Statistics,
}

pub(super) struct Claim {
    pub(super) name: String,
    /// The name of the volume in the pod.
    pub(super) volume: String,
    pub(super) space: Space,
    /// It is a directory on the node's disk.
    pub(super) shares_disk: bool,
}

impl Node {
    pub(super) fn now(state: &State) -> Node {
        let (sandboxes, report) = (state.worlds.borrow().clone(), state.last_report.lock().clone());
        let node = &state.options.node;
        Node {
            name: node.name.clone(),
            at: state.options.now(),
            n_cpus: node.machine.n_cpus,
            memory_bytes: node.machine.memory_bytes,
            counters: counters::of_machine().unwrap_or_default(),
            cpu_nano: report.node.cpu_nano,
            disk: filesystems::measure(&state.options.dir),
            pods: sandboxes.iter().filter_map(|sandbox| pod(state, sandbox, &report)).collect(),
        }
    }
}

fn container(state: &State, uid: &str, info: &ContainerInfo, report: &Report) -> Option<Container> {
    let ContainerState::Running { started } = info.state else { return None };
    let (root, layout) = (cgroup::root(), cgroup::layout(cgroup::root()));
    let measure = |path: String| {
        let told = state.told_counters.lock().get(&info.id).copied();
        let counters = told.or_else(|| counters::of_cgroup(root, layout, &path))?;
        Some(Cgroup { counters, statistics: statistics::of_cgroup(root, layout, &path), path })
    };
    let reported = report.pods.get(uid).and_then(|pod| pod.get(&info.name));
    Some(Container {
        name: info.name.clone(),
        id: paths::bare_id(&info.id).into(),
        image: info.image.clone(),
        attempt: info.attempt,
        started,
        cpu_nano: reported.map_or(0, |amount| amount.cpu_nano),
        cgroup: state.options.runtime.cgroup(uid, &info.id).and_then(measure),
    })
}

fn pod(state: &State, sandbox: &SandboxInfo, report: &Report) -> Option<Pod> {
    let assignment = state.pods.lock().get(&sandbox.uid)?.subscribe();
    // A pod that was force-deleted can still run while its successor has the same name.
    if assignment.borrow().removed {
        return None;
    }
    let containers: Vec<Container> =
        sandbox.containers.iter().filter_map(|info| container(state, &sandbox.uid, info, report)).collect();
    let first = containers.first()?;
    let mut interface = None;
    if sandbox.ips.iter().all(|ip| *ip != state.options.node.address && crate::fitness::lacks_address(ip)) {
        interface = first.cgroup.as_ref().and_then(|group| statistics::interface(&group.path));
    }
    Some(Pod {
        namespace: sandbox.namespace.clone(),
        name: sandbox.name.clone(),
        uid: sandbox.uid.clone(),
        interface,
        containers,
        claims: super::storage::claims(state, &assignment),
    })
}
