//! The sysctls that a pod can set without affecting its node or other pods.
//!
//! Rules: kubernetes.io/docs/tasks/administer-cluster/sysctl-cluster.

pub const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The starts of the names that belong to a pod's own IPC or network namespace.
const NAMESPACED: [&str; 5] = ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue.", "net."];

/// A name whose first separator is a slash has slashes for dots, and dots for slashes.
fn with_dots(name: &str) -> String {
    if name.chars().find(|c| matches!(c, '.' | '/')) != Some('/') {
        return name.into();
    }
    let swap = |c: char| match c {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    name.chars().map(swap).collect()
}

/// Whether a node can allow this name, or this prefix with a final `*`.
pub fn is_allowable(pattern: &str) -> bool {
    let name = with_dots(pattern.strip_suffix('*').unwrap_or(pattern));
    !name.contains('*') && NAMESPACED.iter().any(|start| name.starts_with(start))
}

/// Whether the sysctl is safe, or matches one of a node's `allowed` patterns.
pub fn is_allowed(name: &str, allowed: &[String]) -> bool {
    let name = with_dots(name);
    let matches = |pattern: &String| match with_dots(pattern).strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => with_dots(pattern) == name,
    };
    SAFE.contains(&name.as_str()) || allowed.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_allows_names_and_prefixes_of_namespaced_sysctls() {
        let allowed = ["kernel.msg*".to_string(), "net/core/somaxconn".to_string()];
        let names = ["net/ipv4/tcp_rmem", "kernel.msgmax", "net.core.somaxconn", "net.core.somaxconn2", "kernel.sem"];
        assert_eq!(names.map(|name| is_allowed(name, &allowed)), [true, true, true, false, false]);
        assert_eq!(
            ["net.*", "kernel.sem", "*", "vm.swappiness", "net.*.x"].map(is_allowable),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn the_tcp_settings_of_a_pods_own_network_need_no_permission() {
        assert!(is_allowed("net.ipv4.tcp_notsent_lowat", &[]) && is_allowed("net/ipv4/tcp_slow_start_after_idle", &[]));
    }
}
