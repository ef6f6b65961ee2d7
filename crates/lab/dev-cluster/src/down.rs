//! `balsa dev down`: ends a cluster and everything it left on this machine.

use super::cluster::{Cluster, wait_for};
use super::disk;
use super::leftovers;
use super::lock::Lock;
use super::network;
use super::topology::Mode;
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runtime::containerd::clean_up;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PLAN: &str = "topology.json";

pub(super) fn down(dir: &Path) -> Result<()> {
    let Some(cluster) = Cluster::read(&leftovers::absolute(dir)?)? else { return without_a_plan(dir) };
    let _lock = Lock::take(&cluster.dir, Duration::ZERO)?;
    if cluster.was_created_in(&cluster.dir) {
        stop(&cluster)?;
    } else if let Some(origin) = origin(&cluster).filter(|origin| !origin.join(PLAN).exists()) {
        // It was moved. If the original is still there, this is a copy, and only its files are removed.
        leftovers::remove(&origin)?;
    }
    leftovers::unmount(&cluster.dir)?;
    remove_files(&cluster.dir).with_context(|| format!("removing {}", cluster.dir.display()))?;
    println!("removed the cluster in {}", cluster.dir.display());
    Ok(())
}

/// The directory in which a cluster was created, by the configuration of its first master.
fn origin(cluster: &Cluster) -> Option<PathBuf> {
    let text = std::fs::read(cluster.node_dir("master-1").join("config.yaml")).ok()?;
    let config: serde_json::Value = serde_json::from_slice(&text).ok()?;
    let origin = Path::new(config["dataDir"].as_str()?).ancestors().nth(3)?;
    cluster.was_created_in(origin).then(|| origin.to_path_buf())
}

/// The plan goes last, so that the command can be repeated after it has met a mount.
fn remove_files(dir: &Path) -> std::io::Result<()> {
    let entries = std::fs::read_dir(dir)?.collect::<std::io::Result<Vec<_>>>()?;
    let others = entries.iter().filter(|entry| entry.file_name() != PLAN);
    let results: Vec<_> = others.map(|entry| runtime::tree::remove_if_present(&entry.path())).collect();
    results.into_iter().collect::<std::io::Result<()>>()?;
    std::fs::remove_file(dir.join(PLAN))?;
    match std::fs::remove_dir(dir) {
        // The directory itself is a mount point.
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => Ok(()),
        removed => removed,
    }
}

/// Ends the members and their containers, and removes their network.
fn stop(cluster: &Cluster) -> Result<()> {
    // Who writes to a stalled disk cannot end.
    disk::release(cluster);
    cluster.names().iter().try_for_each(|name| end_member(cluster, name))?;
    // A worker whose data directory became a link has had a runtime under the old name.
    leftovers::remove_runtimes(&cluster.dir)?;
    if cluster.topology.mode == Mode::Namespaces {
        network::remove(&cluster.topology)?;
    }
    runtime::cgroup::remove_if_empty("/balsa");
    // Other clusters may still have theirs in it.
    drop(std::fs::remove_dir("/run/balsa"));
    Ok(())
}

/// Ends a member, and the containers that would otherwise outlive a worker.
pub(super) fn end_member(cluster: &Cluster, name: &str) -> Result<()> {
    if end_processes(cluster, name)? {
        // The worker's disk records which of the host's log directories are its own, and may have lost power.
        if disk::has(cluster, name)
            && let Err(error) = disk::remount(cluster, name)
        {
            eprintln!("warning: cannot read the disk of {name}, so its pods' logs stay: {error:#}");
            return Ok(());
        }
        runtime::host_logs::remove_all(&cluster.data(name).path("logs")).context("removing the logs of pods")?;
    }
    Ok(())
}

/// Ends a member and its containers, and removes its files in /run. Returns whether it has used containerd.
pub(super) fn end_processes(cluster: &Cluster, name: &str) -> Result<bool> {
    if let Some(process) = cluster.process(name) {
        kill(Pid::from_raw(process.pid), Signal::SIGKILL)
            .or_else(|error| if process.is_alive() { Err(error) } else { Ok(()) })?;
        wait_for(&format!("{name} to exit"), Duration::from_secs(15), || Ok(!process.is_alive()))?;
    }
    let data = cluster.data(name);
    if !name.starts_with("worker-") || !data.0.exists() {
        return Ok(false);
    }
    if leftovers::absolute(&data.0)? != data.0 && !is_of_cluster(cluster, name) {
        eprintln!("warning: {} leads to the data of another member, whose containers stay", data.0.display());
        return Ok(false);
    }
    end_containers(&data.path("process/pods"))?;
    if cluster.topology.runtime == "containerd" {
        let state = data.run_dir()?;
        clean_up(&state, &data.cgroup()?);
        leftovers::remove_dir(&state)?;
    }
    Ok(cluster.topology.runtime == "containerd")
}

/// Whether a member's data directory holds that member's identity in this cluster.
fn is_of_cluster(cluster: &Cluster, name: &str) -> bool {
    let identity = |name: &str| cluster.data(name).identity().ok().flatten();
    let Some(own) = identity(name).filter(|own| own.name == name) else { return false };
    let masters = cluster.names().into_iter().filter(|other| other.starts_with("master-"));
    masters.filter_map(|master| identity(&master)).any(|master| master.cluster_id == own.cluster_id)
}

/// There is no plan in the folder: it was removed by hand, or there never was one. What runs under its name
/// goes; files that may be anybody's stay.
fn without_a_plan(dir: &Path) -> Result<()> {
    let error = format!("there is no cluster in {}; run `balsa dev up --dir {0}` to create one", dir.display());
    let dir = leftovers::absolute(dir)?;
    let left = leftovers::remove(&dir)?;
    if left.is_empty() {
        println!("{error}");
        return Ok(());
    }
    println!("the cluster in {} has no topology.json; removed its leftovers: {}", dir.display(), left.join(", "));
    if dir.exists() {
        println!("{} was not deleted; delete it if it contains nothing that you need", dir.display());
    }
    Ok(())
}

/// Ends the shims and containers recorded under a process runtime's folder.
fn end_containers(pods: &Path) -> Result<()> {
    let children = |dir: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .filter(|p| p.is_dir())
            .collect()
    };
    for container in children(pods).iter().flat_map(|pod| children(pod)) {
        if let Some(runtime::shim::ShimState::Running { shim, pid, .. }) = runtime::shim::read_state(&container)? {
            if pid.is_alive()
                && let Err(error) = nix::sys::signal::killpg(Pid::from_raw(pid.pid), Signal::SIGKILL)
                && error != nix::errno::Errno::ESRCH
            {
                tracing::warn!(%error, pid = pid.pid, "cannot kill container");
            }
            wait_for("a container to exit", Duration::from_secs(10), || Ok(!pid.is_alive() && !shim.is_alive()))?;
        }
    }
    Ok(())
}
