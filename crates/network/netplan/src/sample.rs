//! The rules of a small imaginary cluster that uses each kind of rule, with which a host's `nft` and kernel are tried.

use crate::model::{Pod, Protocol};
use crate::nft::{self, Family};
use crate::{Cluster, Dirty, HostPort, Local, LocalPod, Planner, project};
use objects::{Value, json};

/// The script that replaces the worker's tables with the sample's, for a node whose addresses are of this family.
pub fn script(family: Family) -> String {
    // Each of these starts a network, and the host's part follows.
    let [pods, own_pods, services, hosts] = match family {
        Family::V4 => ["10.244.0.", "10.244.1.", "10.96.0.", "192.0.2."],
        Family::V6 => ["fd00:244::", "fd00:244:0:1::", "fd00:96::", "2001:db8::"],
    };
    let (wide, narrow) = if family == Family::V4 { (16, 24) } else { (56, 64) };
    let mut cluster = Cluster::default();
    let mut dirty = Dirty::default();
    let mut set = |key: &str, entry: Value| {
        cluster.set(key, Some(entry.to_string().as_bytes()), &mut dirty).expect("the sample is valid");
    };
    let ranges = [format!("{pods}0/{wide}"), format!("{services}0/{wide}")];
    set(
        Cluster::SETTINGS,
        json!({"pod_cidrs": [ranges[0]], "service_cidrs": [ranges[1]], "dns": format!("{services}10")}),
    );
    set("node/a", json!({"addresses": [format!("{hosts}1")], "pod_cidrs": [format!("{own_pods}0/{narrow}")]}));
    set("node/b", json!({"addresses": [format!("{hosts}2")], "pod_cidrs": [format!("{pods}0/{narrow}")]}));
    let endpoints = json!([
        {"addresses": [format!("{own_pods}2")], "nodeName": "a"}, {"addresses": [format!("{pods}2")], "nodeName": "b"},
    ]);
    let strangers = format!("{hosts}0/{narrow}");
    for (n, annotations, spec) in [
        (1, json!({objects::compose::ALL_PORTS: "true"}), json!({})),
        (2, json!({}), json!({"sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}}})),
        (3, json!({}), json!({"externalTrafficPolicy": "Local", "loadBalancerSourceRanges": [strangers]})),
    ] {
        let status = json!({"loadBalancer": {"ingress": [{"ip": format!("{hosts}10{n}")}]}});
        let mut service = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": status});
        service["spec"]["clusterIPs"] = json!([format!("{services}2{n}")]);
        service["spec"]["ports"] = json!([{"port": 80, "nodePort": 30_000 + n}]);
        set(&format!("service/sample/s{n}"), json!(project::service(&service)));
        let labels = json!({"kubernetes.io/service-name": format!("s{n}")});
        let slice =
            json!({"metadata": {"labels": labels}, "ports": [{"name": "", "port": 80}], "endpoints": endpoints});
        set(&format!("endpointslice/sample/s{n}"), json!(project::slice(&slice)));
    }
    let peers = json!([{"podSelector": {}}, {"ipBlock": {"cidr": strangers}}]);
    let ports = json!([{"port": 80, "endPort": 90}]);
    let rules = json!({
        "podSelector": {}, "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}],
    });
    set("networkpolicy/sample/all", json!(project::policy(&json!({"spec": rules}))));
    let mut planner = Planner::default();
    planner.update(&cluster, &local(&format!("{own_pods}2")), dirty);
    nft::reset() + &nft::script(&planner.all_rules())
}

/// The node `a`, with one pod at this address.
fn local(address: &str) -> Local {
    let pod = LocalPod {
        pod: Pod { addresses: Vec::from_iter(address.parse()), ..Pod::default() },
        host_ports: vec![HostPort { protocol: Protocol::Tcp, host_ip: None, host_port: 81, pod_port: 80 }],
        has_unknown_labels: false,
    };
    let pods = [(("sample".into(), "pod".into()), pod)].into();
    Local { node: "a".into(), bridge_is_filtered: true, has_tunnel: true, pods, ..Local::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_has_each_kind_of_rule_and_none_that_an_older_nft_rejects() {
        for script in Family::ALL.map(script) {
            for part in ["all_ports_2", "any_address_2", "local_port_1", "vmap", "isolated_egress {", "dport 81 dnat"] {
                assert!(script.contains(part), "{part} is missing in:\n{script}");
            }
            assert!(!script.contains(". numgen"), "{script}");
        }
    }
}
