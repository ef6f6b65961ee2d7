//! Services, DNS, Ingress and NetworkPolicy, tested with real connections between real containers.
//!
//! The scenarios share one dual-stack cluster, and a failed scenario does not stop the others. To run some of them, set
//! `BALSA_SCENARIOS` to a comma-separated list of parts of their names, such as `dns::,ingress::tls`.

macro_rules! scenarios {
    ($($function:path),* $(,)?) => { &[$((stringify!($function), $function as fn(&Lab))),*] };
}

mod acme;
mod canary;
mod crashes;
mod dns;
mod dns_wire;
mod encrypted;
mod events;
mod fixture;
mod gateway;
mod hosts;
mod http;
mod ingress;
mod kubectl;
mod lab;
mod layouts;
mod load_balancers;
mod missing_rules;
mod outages;
mod pods;
mod policies;
mod probe;
mod replacement;
mod services;
mod single_stack;
mod tenants;

use crate::cluster::{Cluster, FEW_HEARTBEATS, wanted};
use crate::parallel;
use lab::Lab;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

type Scenario = (&'static str, fn(&Lab));

/// Each scenario starts processes and polls. With many more at once, a correct reply can miss its timeout on two cores.
const CONCURRENT_MAX: usize = 5;

/// The stages run in order. The scenarios of a stage run concurrently, and change only their own objects. They start in
/// the order of the list, so put the longest first.
const DUAL_STACK: &[&[Scenario]] = &[
    scenarios![
        services::cluster_ip,
        services::ip_families,
        services::node_port,
        services::no_endpoints,
        services::session_affinity,
        services::internal_traffic_policy,
        services::not_ready_addresses,
        services::no_selector,
        load_balancers::pool_address,
        load_balancers::external_traffic_policy,
        load_balancers::source_ranges,
    ],
    scenarios![
        policies::recipes,
        canary::weights_and_errors,
        dns::service_records,
        dns::headless_records,
        dns::policies_and_config,
        dns::forwarding,
        ingress::rules,
        ingress::forwarded_headers,
        ingress::tls,
        gateway::routes,
        tenants::a_host_belongs_to_its_namespace,
        tenants::unapplied_restrictions_close_an_ingress,
        tenants::a_large_policy_is_enforced,
        tenants::a_pod_cannot_send_from_another_address,
        tenants::a_pod_cannot_advertise_another_address,
        pods::service_variables,
        pods::grpc_probes,
        pods::sidecars,
        pods::sub_path_expressions,
        kubectl::readiness_gates,
        kubectl::expose,
        kubectl::port_forward,
        kubectl::proxy_subresources,
    ],
    scenarios![hosts::pod_to_pod, hosts::host_ports, replacement::steady_udp_sender],
];

/// These wait for a periodic repair, a renewal or a restart, each alone in the cluster, so they are in the long tier.
const RECOVERIES: &[&[Scenario]] = &[
    scenarios![hosts::forward_policy_drop],
    scenarios![hosts::the_doctors_advice_opens_dns],
    scenarios![hosts::removed_routes_return_at_once],
    scenarios![acme::issued_and_renewed_across_a_leader_kill],
    scenarios![outages::api_service_follows_the_masters],
    scenarios![outages::masters_down],
    scenarios![missing_rules::an_isolated_pod_sends_nothing],
    scenarios![missing_rules::the_host_stops_filtering_its_bridges],
    scenarios![outages::session_affinity_outlasts_a_restart],
    scenarios![outages::pool_address_leaves_a_dead_link],
    // Last, because it does not restore the workers' addresses.
    scenarios![hosts::vxlan_without_a_shared_link],
];

/// These allow no failed request under load, or only seconds for a recovery, so they need the long tier's release binary.
const DISRUPTIONS: &[&[Scenario]] = &[
    scenarios![replacement::detach_before_stop],
    scenarios![outages::a_worker_restarts_without_a_failed_request],
    scenarios![outages::a_panic_ends_one_request_or_query],
    scenarios![outages::a_hung_edge_process_is_replaced],
    scenarios![outages::pool_address_moves],
];

const CRASHES: &[&[Scenario]] = &[
    scenarios![crashes::one_host_answers_for_a_pool_address],
    scenarios![crashes::on_direct_routes],
    scenarios![crashes::on_vxlan],
    scenarios![crashes::on_the_encrypted_network],
];

const IPV4: &[&[Scenario]] = &[
    scenarios![single_stack::ipv6_forwarding_stays_off, single_stack::services_and_dns],
    scenarios![single_stack::load_balancer_without_a_pool],
    scenarios![single_stack::node_port_range],
    scenarios![single_stack::forced_vxlan],
];

const IPV6: &[&[Scenario]] = &[scenarios![single_stack::services_and_dns], scenarios![single_stack::forced_vxlan]];

#[test]
fn dual_stack_cluster() {
    let up = || Lab::up_by("dual", 3, 3, |flags| Cluster::up_with(&[flags, &FEW_HEARTBEATS].concat()));
    run("network::dual_stack_cluster", DUAL_STACK, up);
}

#[test]
fn recoveries() {
    run("network::recoveries", RECOVERIES, || Lab::up("dual", 3, 3));
}

#[test]
fn disruptions_under_load_exclusive() {
    run("network::disruptions_under_load_exclusive", DISRUPTIONS, || Lab::up("dual", 3, 3));
}

#[test]
fn crashed_hosts() {
    run("network::crashed_hosts", CRASHES, || Lab::up("dual", 1, 3));
}

/// The dual-stack cluster covers IPv6 in every run, so the IPv6-only cluster starts only in a soak run.
#[test]
fn single_stack_cluster_exclusive() {
    run("network::single_stack_cluster_exclusive", IPV4, || Lab::up("ipv4", 1, 2));
    if testkit::is_soak() {
        run("network::single_stack_cluster_exclusive", IPV6, || Lab::up("ipv6", 1, 2));
    }
}

fn is_selected(name: &str) -> bool {
    std::env::var("BALSA_SCENARIOS").map_or(true, |parts| parts.split(',').any(|part| name.contains(part)))
}

fn run(test: &str, stages: &[&[Scenario]], up: fn() -> Option<Lab>) {
    let selected = |stage: &&[Scenario]| stage.iter().copied().filter(|(name, _)| is_selected(name)).collect();
    let stages: Vec<Vec<Scenario>> = stages.iter().map(selected).filter(|stage: &Vec<_>| !stage.is_empty()).collect();
    if !wanted(test) {
        return;
    }
    if stages.is_empty() {
        return testkit::skip(test, "BALSA_SCENARIOS selects none of its scenarios");
    }
    let started = Instant::now();
    let Some(lab) = up() else { return testkit::skip(test, "needs root and the containerd runtime") };
    let mut failures = Vec::new();
    for stage in stages {
        if let Some(failure) = attempt(("Lab::restore", Lab::restore), &lab, started) {
            failures.push(failure);
            break;
        }
        failures.extend(parallel::failures(&stage, CONCURRENT_MAX, |scenario| attempt(*scenario, &lab, started)));
    }
    assert!(failures.is_empty(), "{} failed:\n\n{}\n\n{}", failures.len(), failures.join("\n\n"), lab.warnings());
}

/// Runs a scenario and returns its failure.
fn attempt((name, scenario): Scenario, lab: &Lab, test_started: Instant) -> Option<String> {
    let started = Instant::now();
    let result = catch_unwind(AssertUnwindSafe(|| scenario(lab)));
    let outcome = if result.is_ok() { "ok" } else { "FAILED" };
    println!("[{:5.1} s] {name}: {outcome} in {:.1?}", test_started.elapsed().as_secs_f64(), started.elapsed());
    let panic = result.err()?;
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    Some(format!("{name}: {}", message.unwrap_or("panicked")))
}
