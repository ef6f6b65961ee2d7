//! The metrics of the worker itself, of its ingress proxy and of its pods' volumes.

use super::State;
use super::measured::{Node, Pod};
use metering::Page;
use objects::views::{self};
use std::collections::BTreeMap;
use telemetry::Scrape;

/// The page in the Prometheus text format.
pub(super) fn scrape(state: &State, now: &Node, page: Page) -> String {
    let mut scrape = Scrape::default();
    scrape.add("node_cpu_usage_seconds_total", "CPU time of the node.", &[], now.counters.cpu_ns as f64 / 1e9);
    scrape.add("node_memory_working_set_bytes", "Memory in use on the node.", &[], now.counters.working_set as f64);
    scrape.add(
        "balsa_worker_runtime_up",
        "Whether the container runtime is ready.",
        &[],
        state.health.borrow().is_none().into(),
    );
    for phase in ["Pending", "Running", "Succeeded", "Failed"] {
        let n = state
            .pods
            .lock()
            .values()
            .filter(|pod| views::Pod::of(&pod.borrow().pod).status().phase().as_str() == phase)
            .count();
        scrape.add("balsa_worker_pods", "Pods that are assigned to this worker.", &[("phase", phase)], n as f64);
    }
    let certificate = std::fs::read_to_string(state.options.dir.join("worker.crt")).unwrap_or_default();
    if let Some(at) = pki::expires_at(&certificate).ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()) {
        scrape.add(
            "balsa_certificate_expiration_timestamp_seconds",
            "When a certificate expires.",
            &[("certificate", "worker")],
            at.as_secs_f64(),
        );
    }
    add_kubelet(now, &mut scrape);
    super::paths::add_metrics(state, &mut scrape);
    for pod in &now.pods {
        add_pod(pod, page, &mut scrape);
    }
    for (origin, count) in state.ingress_counts.get().map(|counts| counts.all()).unwrap_or_default() {
        for (class, n) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(count.responses).filter(|(_, n)| *n > 0) {
            let mut labels = vec![
                ("namespace", origin.namespace.as_str()),
                ("ingress", &origin.ingress),
                ("service", &origin.service),
                ("code", class),
            ];
            if !origin.canary.is_empty() {
                labels.push(("canary", &origin.canary));
            }
            scrape.add(
                "balsa_ingress_requests_total",
                "Requests that the ingress proxy responded to.",
                &labels,
                n as f64,
            );
        }
    }
    scrape.text()
}

fn add_kubelet(node: &Node, scrape: &mut Scrape) {
    let n_containers: usize = node.pods.iter().map(|pod| pod.containers.len()).sum();
    let running = [("container_state", "running")];
    scrape.add("kubelet_node_name", "The name of the node.", &[("node", &node.name)], 1.0);
    scrape.add("kubelet_running_pods", "Pods with a running container.", &[], node.pods.len() as f64);
    scrape.add("kubelet_running_containers", "Running containers.", &running, n_containers as f64);
    // Several pods can use one claim.
    let mut claims = BTreeMap::new();
    for pod in &node.pods {
        claims.extend(pod.claims.iter().map(|claim| ((pod.namespace.as_str(), claim.name.as_str()), claim.space)));
    }
    for ((namespace, claim), space) in claims {
        for (name, help, value) in [
            ("kubelet_volume_stats_capacity_bytes", "Size of a volume's file system.", space.capacity),
            ("kubelet_volume_stats_available_bytes", "Available space in a volume's file system.", space.available),
            ("kubelet_volume_stats_used_bytes", "Used space in a volume's file system.", space.used),
            ("kubelet_volume_stats_inodes", "Inodes of a volume's file system.", space.inodes),
            ("kubelet_volume_stats_inodes_free", "Free inodes of a volume's file system.", space.inodes_free),
            ("kubelet_volume_stats_inodes_used", "Used inodes of a volume's file system.", space.inodes_used()),
        ] {
            scrape.add(name, help, &[("namespace", namespace), ("persistentvolumeclaim", claim)], value as f64);
        }
    }
}

fn add_pod(pod: &Pod, page: Page, scrape: &mut Scrape) {
    let of_pod = [("namespace", pod.namespace.as_str()), ("pod", &pod.name)];
    for container in &pod.containers {
        let mut labels = [&of_pod[..], &[("container", container.name.as_str())]].concat();
        let help = "Restarts of a running container.";
        scrape.add("balsa_container_restarts_total", help, &labels, container.attempt.into());
        if page == Page::Kubelet {
            continue;
        }
        if page == Page::Worker {
            labels.push(("image", &container.image));
        }
        if let Some(group) = &container.cgroup {
            super::cadvisor::add_usage(group.counters, &labels, scrape);
        }
        if page == Page::Resource {
            let started = container.started.0 as f64 / 1e3;
            scrape.add("container_start_time_seconds", "When a container started.", &labels, started);
        }
    }
    if page == Page::Resource {
        let all = || pod.containers.iter().filter_map(|container| Some(container.cgroup.as_ref()?.counters));
        let cpu_ns: i64 = all().map(|counters| counters.cpu_ns).sum();
        let working_set: i64 = all().map(|counters| counters.working_set).sum();
        scrape.add(
            "pod_cpu_usage_seconds_total",
            "CPU time of a pod's running containers.",
            &of_pod,
            cpu_ns as f64 / 1e9,
        );
        scrape.add("pod_memory_working_set_bytes", "Working set of a pod.", &of_pod, working_set as f64);
    }
    if let Some(interface) = &pod.interface
        && page != Page::Kubelet
    {
        let (received, sent) = (interface.received.bytes as f64, interface.sent.bytes as f64);
        scrape.add("container_network_receive_bytes_total", "Bytes that a pod received.", &of_pod, received);
        scrape.add("container_network_transmit_bytes_total", "Bytes that a pod sent.", &of_pod, sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::measured::{Cgroup, Container};
    use runtime::counters::Counters;

    #[test]
    fn the_pages_have_the_series_of_a_kubelet() {
        let container = |name: &str| {
            let mut cgroup =
                Cgroup { counters: Counters { cpu_ns: 1_000_000_000, working_set: 4 }, ..Cgroup::default() };
            cgroup.statistics.disks.insert("/dev/sda".into(), Default::default());
            Container {
                name: name.into(),
                started: objects::Timestamp(7_000),
                cgroup: Some(cgroup),
                ..Container::default()
            }
        };
        let pod = Pod {
            namespace: "n".into(),
            name: "p".into(),
            containers: vec![container("a"), container("b")],
            ..Pod::default()
        };
        let mut scrape = Scrape::default();
        add_pod(&pod, Page::Resource, &mut scrape);
        let text = scrape.text();
        for line in [
            r#"container_start_time_seconds{namespace="n",pod="p",container="a"} 7"#,
            r#"pod_cpu_usage_seconds_total{namespace="n",pod="p"} 2"#,
            r#"pod_memory_working_set_bytes{namespace="n",pod="p"} 8"#,
        ] {
            assert!(text.lines().any(|one| one == line), "{line} is not in {text}");
        }
        let text = crate::monitor::cadvisor::scrape(&Node { pods: vec![pod], ..Node::default() });
        assert!(
            text.lines()
                .any(|line| line.starts_with("container_fs_reads_total{") && line.contains(r#"device="/dev/sda""#))
        );
    }
}
