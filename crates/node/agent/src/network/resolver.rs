//! The resolv.conf of a pod.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/dns-pod-service#pod-s-dns-policy.

use netd::resolv::Resolver;
use objects::network::CLUSTER_DOMAIN;
use objects::views::Pod;
use runtime::Dns;
use std::net::IpAddr;

/// The limits of glibc.
const SERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;

fn append_new(list: &mut Vec<String>, more: impl IntoIterator<Item = impl ToString>, max: usize) {
    for item in more.into_iter().map(|item| item.to_string()) {
        if list.len() < max && !list.contains(&item) {
            list.push(item);
        }
    }
}

/// `cluster` is the address of the cluster's DNS server, if this worker runs one.
pub(crate) fn dns(pod: Pod, node: &Resolver, cluster: Option<IpAddr>) -> Dns {
    let (policy, on_host) = (pod.spec().dns_policy().as_str(), pod.spec().host_network());
    let wants_cluster = policy == "ClusterFirstWithHostNet" || ["", "ClusterFirst"].contains(&policy) && !on_host;
    let mut dns = Dns::default();
    match cluster.filter(|_| wants_cluster) {
        _ if policy == "None" => {}
        Some(server) => {
            let namespace = pod.namespace();
            dns.servers.push(server.to_string());
            dns.searches = vec![
                format!("{namespace}.svc.{CLUSTER_DOMAIN}"),
                format!("svc.{CLUSTER_DOMAIN}"),
                CLUSTER_DOMAIN.into(),
            ];
            append_new(&mut dns.searches, &node.searches, SEARCHES_MAX);
            dns.options.push("ndots:5".into());
        }
        None => {
            // The node's loopback address is not the pod's. The cluster's server can forward to it instead.
            append_new(
                &mut dns.servers,
                node.servers.iter().filter(|server| on_host || !server.is_loopback()),
                SERVERS_MAX,
            );
            dns.servers.extend(cluster.filter(|_| dns.servers.is_empty()).map(|server| server.to_string()));
            (dns.searches, dns.options) = (node.searches.clone(), node.options.clone());
        }
    }
    append_new(&mut dns.servers, Vec::from_iter(pod.spec().dns_config().nameservers()), SERVERS_MAX);
    append_new(&mut dns.searches, Vec::from_iter(pod.spec().dns_config().searches()), SEARCHES_MAX);
    for option in pod.spec().dns_config().options() {
        let name = option.name();
        dns.options.retain(|other| other.split(':').next() != Some(name));
        dns.options.push(if option.value().is_empty() { name.into() } else { format!("{name}:{}", option.value()) });
    }
    dns
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::Value;
    use serde_json::json;

    const NODE: &str = "nameserver 10.0.0.2 # main\nsearch a.example.\noptions ndots:2 edns0\n";
    const STUB: &str = "nameserver 127.0.0.53\nsearch .\n";
    const CLUSTER: &str = "d.svc.cluster.local svc.cluster.local cluster.local";

    fn check(spec: Value, node: &str, expected: &str) {
        let dns = dns(
            Pod::of(&json!({"metadata": {"namespace": "d"}, "spec": spec})),
            &Resolver::parse(node),
            "10.96.0.10".parse().ok(),
        );
        assert_eq!([dns.servers, dns.searches, dns.options].map(|list| list.join(" ")).join(" | "), expected);
    }

    #[test]
    fn each_policy_has_its_servers_and_search_path() {
        let first = format!("10.96.0.10 | {CLUSTER} a.example | ndots:5");
        check(json!({"dnsPolicy": "ClusterFirst"}), NODE, &first);
        check(json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), NODE, &first);
        check(json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), NODE, "10.0.0.2 | a.example | ndots:2 edns0");
        check(json!({"dnsPolicy": "Default"}), NODE, "10.0.0.2 | a.example | ndots:2 edns0");
    }

    #[test]
    fn dns_config_is_merged_and_overrides_options() {
        let config =
            json!({"nameservers": ["1.2.3.4"], "searches": ["b"], "options": [{"name": "ndots", "value": "1"}]});
        check(
            json!({"dnsPolicy": "Default", "dnsConfig": config}),
            NODE,
            "10.0.0.2 1.2.3.4 | a.example b | edns0 ndots:1",
        );
        check(json!({"dnsPolicy": "None", "dnsConfig": config}), NODE, "1.2.3.4 | b | ndots:1");
    }

    #[test]
    fn only_a_pod_on_the_host_network_gets_a_loopback_server() {
        check(json!({"dnsPolicy": "Default"}), STUB, "10.96.0.10 |  | ");
        check(json!({"dnsPolicy": "Default"}), &format!("{STUB}nameserver 10.0.0.2"), "10.0.0.2 |  | ");
        check(json!({"dnsPolicy": "Default", "hostNetwork": true}), STUB, "127.0.0.53 |  | ");
    }
}
