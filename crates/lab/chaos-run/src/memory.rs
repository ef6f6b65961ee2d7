//! Records the memory of Balsa's processes on the hosts of a development cluster.

use crate::census;
use crate::target::Target;
use crate::world::World;
use chaos::application::Event;
use dev_cluster::Cluster;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const SAMPLE_EVERY: Duration = Duration::from_secs(2);

/// A field of `/proc/PID/status` that is in KiB, in bytes.
pub(crate) fn read(process_id: i32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process_id}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// A host that is off has no samples.
fn sample(cluster: &Cluster, at_us: u64) -> Vec<Event> {
    let mut events = Vec::new();
    for host in cluster.hosts() {
        for process in host.processes().unwrap_or_default() {
            let title = census::title(&process);
            let Some((_, role @ ("master" | "worker" | "edge" | "tunnel"))) = title.split_once(' ') else { continue };
            let name = format!("{role} on {}", host.members.join("+"));
            events.extend(read(process.pid, "RssAnon:").map(|bytes| Event::Memory { process: name, at_us, bytes }));
        }
    }
    events
}

pub(crate) async fn record(world: Arc<World>, target: Arc<Target>, stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        let (target, at_us) = (target.clone(), world.recorder.now_us());
        let sampling = move || if let Target::Dev(cluster) = &*target { sample(cluster, at_us) } else { Vec::new() };
        for event in tokio::task::spawn_blocking(sampling).await.unwrap_or_default() {
            world.recorder.event(&event);
        }
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
}
