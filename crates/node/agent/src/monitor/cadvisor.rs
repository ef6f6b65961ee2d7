//! The page `/metrics/cadvisor`: container series with the names and labels that cAdvisor gives them.

use super::measured::{Cgroup, Container, Node, Pod};
use runtime::counters::Counters;
use runtime::statistics::Interface;
use telemetry::Scrape;

type Labels<'a> = [(&'a str, &'a str)];

fn seconds(nanoseconds: i64) -> f64 {
    nanoseconds as f64 / 1e9
}

pub(super) fn scrape(node: &Node) -> String {
    let mut scrape = Scrape::default();
    scrape.add("machine_cpu_cores", "Logical CPUs of the node.", &[], node.n_cpus as f64);
    scrape.add("machine_memory_bytes", "Memory of the node.", &[], node.memory_bytes as f64);
    add_usage(node.counters, &[("id", "/")], &mut scrape);
    for pod in &node.pods {
        for container in &pod.containers {
            let Some(group) = &container.cgroup else { continue };
            let labels = [&identity(pod, container, group)[..], &[("container", container.name.as_str())]].concat();
            add_usage(group.counters, &labels, &mut scrape);
            add_details(group, &labels, &mut scrape);
            let (started, now) = ((container.started.0 / 1_000) as f64, (node.at.0 / 1_000) as f64);
            scrape.add("container_start_time_seconds", "When a container started.", &labels, started);
            scrape.add("container_last_seen", "When a container was last measured.", &labels, now);
        }
        if let (Some(interface), Some(first)) = (&pod.interface, pod.containers.first())
            && let Some(group) = &first.cgroup
        {
            add_network(interface, &[&identity(pod, first, group)[..], &[("interface", "eth0")]].concat(), &mut scrape);
        }
    }
    scrape.text()
}

fn identity<'a>(pod: &'a Pod, container: &'a Container, group: &'a Cgroup) -> [(&'a str, &'a str); 5] {
    [
        ("id", &group.path),
        ("image", &container.image),
        ("name", &container.id),
        ("namespace", &pod.namespace),
        ("pod", &pod.name),
    ]
}

pub(super) fn add_usage(counters: Counters, labels: &Labels, scrape: &mut Scrape) {
    let working_set = counters.working_set as f64;
    scrape.add("container_cpu_usage_seconds_total", "CPU time of a container.", labels, seconds(counters.cpu_ns));
    scrape.add("container_memory_working_set_bytes", "Working set of a container.", labels, working_set);
}

fn add_details(group: &Cgroup, labels: &Labels, scrape: &mut Scrape) {
    let own = &group.statistics;
    for (name, help, value) in [
        ("container_memory_usage_bytes", "Memory in use, with the file cache.", own.memory_usage),
        ("container_memory_rss", "Anonymous memory, in bytes.", own.rss),
        ("container_memory_cache", "File cache, in bytes.", own.cache),
        ("container_memory_swap", "Swap in use, in bytes.", own.swap),
        ("container_oom_events_total", "Processes that the OOM killer ended.", own.oom_kills),
        ("container_threads", "Threads of a container.", own.threads),
        ("container_spec_memory_limit_bytes", "The memory limit, or 0.", own.memory_limit.unwrap_or(0)),
        ("container_spec_cpu_period", "The period of the CPU quota, in microseconds.", own.cpu_period_us),
    ] {
        scrape.add(name, help, labels, value as f64);
    }
    for (device, io) in &own.disks {
        let labels = [labels, &[("device", device.as_str())]].concat();
        for (name, help, value) in [
            ("container_fs_reads_bytes_total", "Bytes read from a block device.", io.read.bytes),
            ("container_fs_reads_total", "Reads from a block device.", io.read.operations),
            ("container_fs_writes_bytes_total", "Bytes written to a block device.", io.written.bytes),
            ("container_fs_writes_total", "Writes to a block device.", io.written.operations),
        ] {
            scrape.add(name, help, &labels, value as f64);
        }
    }
    let Some(quota) = own.cpu_quota_us else { return };
    for (name, help, value) in [
        ("container_spec_cpu_quota", "The CPU quota, in microseconds.", quota as f64),
        ("container_cpu_cfs_periods_total", "Periods in which a container ran.", own.periods as f64),
        (
            "container_cpu_cfs_throttled_periods_total",
            "Periods in which it was throttled.",
            own.throttled_periods as f64,
        ),
        ("container_cpu_cfs_throttled_seconds_total", "Time for which it was throttled.", seconds(own.throttled_ns)),
    ] {
        scrape.add(name, help, labels, value);
    }
}

fn add_network(Interface { received, sent }: &Interface, labels: &Labels, scrape: &mut Scrape) {
    for (name, help, value) in [
        ("container_network_receive_bytes_total", "Bytes that a pod received.", received.bytes),
        ("container_network_receive_packets_total", "Packets that a pod received.", received.packets),
        ("container_network_receive_errors_total", "Errors while receiving.", received.errors),
        ("container_network_receive_packets_dropped_total", "Packets dropped while receiving.", received.dropped),
        ("container_network_transmit_bytes_total", "Bytes that a pod sent.", sent.bytes),
        ("container_network_transmit_packets_total", "Packets that a pod sent.", sent.packets),
        ("container_network_transmit_errors_total", "Errors while sending.", sent.errors),
        ("container_network_transmit_packets_dropped_total", "Packets dropped while sending.", sent.dropped),
    ] {
        scrape.add(name, help, labels, value as f64);
    }
}
