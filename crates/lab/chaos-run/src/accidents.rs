//! Injects and reverts the accidents of operators on a development cluster, and checks that the members notice them.

use super::bits;
use super::target::kill_if_it_runs;
use anyhow::{Result, bail};
use chaos::Fault;
use dev_cluster::Cluster;
use dev_cluster::accidents::clone_name;
use std::time::{Duration, Instant};

/// A clone starts a container runtime before it asks for a session.
const EXIT_MAX: Duration = Duration::from_secs(30);
/// A master acknowledges entries for so long after its snapshot, and is then given as long to notice their loss.
const AFTER_SNAPSHOT: Duration = Duration::from_secs(3);

fn exits(cluster: &Cluster, name: &str, patience: Duration) -> bool {
    let deadline = Instant::now() + patience;
    while cluster.runs(name) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.reap();
    !cluster.runs(name)
}

/// Fails unless a member exits, and its log ends with `reason`.
fn must_exit(cluster: &Cluster, name: &str, reason: &str) -> Result<()> {
    let has_exited = exits(cluster, name, EXIT_MAX);
    let log = cluster.log_tail(name);
    if !has_exited || !log.contains(reason) {
        bail!("{name} did not exit with {reason:?}; its log ends with: {log}");
    }
    Ok(())
}

/// Changes something while a member is down, and waits until it has started again or exited.
fn restart(cluster: &Cluster, name: &str, change: fn(&Cluster, &str) -> Result<()>) -> Result<()> {
    kill_if_it_runs(cluster, name)?;
    cluster.reap();
    change(cluster, name)?;
    cluster.start(name)?;
    let deadline = Instant::now() + EXIT_MAX;
    while cluster.runs(name) && !cluster.is_at_work(name) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

pub(super) fn begin(cluster: &Cluster, fault: Fault, name: &str) -> Result<()> {
    match fault {
        Fault::MissingDisk => {
            restart(cluster, name, Cluster::lose_disk)?;
            must_exit(cluster, name, "which is not mounted")
        }
        Fault::RevertedSnapshot => {
            restart(cluster, name, Cluster::take_snapshot)?;
            std::thread::sleep(AFTER_SNAPSHOT);
            restart(cluster, name, Cluster::revert_to_snapshot)?;
            // It may catch up instead, which the invariant `converges` checks.
            if exits(cluster, name, AFTER_SNAPSHOT) { must_exit(cluster, name, "balsa rejoin") } else { Ok(()) }
        }
        Fault::Clone => {
            cluster.start_clone(name)?;
            must_exit(cluster, &clone_name(name), "another host is running as node")
        }
        Fault::ChangedAddress => {
            restart(cluster, name, Cluster::change_address)?;
            if name.starts_with("master-") { must_exit(cluster, name, "does not have the address") } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

/// The caller then starts the member.
pub(super) fn revert(cluster: &Cluster, fault: Fault, name: &str) -> Result<()> {
    match fault {
        Fault::MissingDisk => kill_if_it_runs(cluster, name).and_then(|()| cluster.return_disk(name)),
        Fault::RevertedSnapshot => {
            if !cluster.runs(name) && bits::names_remedy(&cluster.log_tail(name)) {
                bits::empty(&cluster.own_data(name)?)?;
            }
            cluster.drop_snapshot(name)
        }
        Fault::Clone => cluster.remove_clone(name),
        Fault::ChangedAddress => kill_if_it_runs(cluster, name).and_then(|()| cluster.restore_address(name)),
        _ => Ok(()),
    }
}
