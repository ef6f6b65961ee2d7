//! Assigns every test to one stage of the gate, to the long tier, or to the soak.
//!
//! The sets are nextest filtersets. The last stage of the gate takes whatever no other set names, so no test is left out.
//! Time limits and retries are in `.config/nextest.toml`. A long test that needs the machine alone ends in `_exclusive`.

use crate::MINUTES;

/// The tests that compare a generated file with its source, and need no cluster.
const GENERATED: &str = "binary_id(protos::it) | (package(balsa) & test(/^reference::/)) \
    | (package(member) & test(/^reference::/)) | test(=house::the_crate_graph_is_as_written)";
const ACCESS_MATRIX: &str = "test(=access::every_route_and_rpc_answers_each_certificate_as_written)";
const LINKS_AND_LAYERS: &str = "binary_id(tests::it) & test(/^(house|links)::/)";

/// The tests that start daemons. They share the machine's cores, so the gate runs them one at a time.
const DAEMONS: &str = "binary_id(tests::it) | binary_id(compare::it) \
    | (package(runtime) & test(/_keeps_the_contract$/)) \
    | (package(xtask) & test(/^(demo|guide)::/))";

/// Only `cargo xtask soak` runs these. The first draw new seeds, so they can fail on unchanged code. The long tier has no
/// time for the others.
const SOAK: &str = "test(/(^|::)fresh_seeds_/) | (package(fuzz) & test(/^growth::all_fields/)) \
    | (package(sim) & test(/^planted_faults/)) \
    | (package(tests) & test(/^(chaos::a_hostile_tenant|grpc::the_go_example|images::masters::a_large_push)/)) \
    | (package(tests) & test(/^(storage::maintenance::.*_stay$|images::second_year::a_deploy_leaves)/)) \
    | (package(tests) & test(/^(hosts::programs|network::encrypted::behind_nat|network::layouts::a_sample)/)) \
    | (package(tests) & test(/^(storage::data_is_kept_with_a_faulty_repository|upgrade::a_failed_worker)/))";

/// The long tier: a Cargo package, and the start of the names of its tests.
const LONG: &[(&str, &str)] = &[
    ("compose", "tests::generated::more_"),
    ("deploy", "tests::generated::more_"),
    ("deploy", "tests::generated::planted_faults"),
    ("fuzz", "fuzz::more_"),
    ("fuzz", "growth::all_"),
    ("sim", "a_seed_is_replayed"),
    ("sim", "statuses_reach_masters"),
    ("sim", "the_fixed_seeds"),
    ("xtask", "demo::"),
    ("xtask", "guide::"),
    ("tests", "accidents::"),
    ("tests", "chaos::accidents"),
    ("tests", "chaos::a_run_that_is_interrupted"),
    ("tests", "chaos::an_interrupted_run"),
    ("tests", "chaos::disks_that_are_slow"),
    ("tests", "chaos::masters_survive"),
    ("tests", "chaos::overload"),
    ("tests", "chaos::the_demo_application"),
    ("tests", "chaos::two_of_five"),
    ("tests", "chaos::workers_die"),
    ("tests", "cold_start::"),
    ("tests", "containment::"),
    ("tests", "dev::"),
    ("tests", "ecosystem::"),
    ("tests", "failover::a_master_with_a_lost_disk"),
    ("tests", "faults::"),
    ("tests", "grpc::the_python_example"),
    ("tests", "hosts::"),
    ("tests", "images::deploy"),
    ("tests", "images::docker"),
    ("tests", "images::edits::a_sample"),
    ("tests", "images::masters"),
    ("tests", "images::second_year"),
    ("tests", "kills::"),
    ("tests", "lifecycle::a_cluster_is_filled"),
    ("tests", "lifecycle::a_project_moves_in"),
    ("tests", "lifecycle::applications_are_imported"),
    ("tests", "manual::the_examples"),
    ("tests", "monitoring::"),
    ("tests", "network::crashed_hosts"),
    ("tests", "network::disruptions"),
    ("tests", "network::encrypted"),
    ("tests", "network::events::a_sample"),
    ("tests", "network::recoveries"),
    ("tests", "network::single_stack"),
    ("tests", "ops::a_cluster_outlives"),
    ("tests", "ops::a_lost_majority"),
    ("tests", "ops::a_single_master"),
    ("tests", "ops::the_group_changes"),
    ("tests", "ops::two_survivors"),
    ("tests", "placing::"),
    ("tests", "problems::"),
    ("tests", "recovery::"),
    ("tests", "refusals::"),
    ("tests", "rounds::"),
    ("tests", "storage::data_is_kept"),
    ("tests", "storage::maintenance"),
    ("tests", "storage::move_interruptions"),
    ("tests", "storage::moves::volumes_move_behind_nat"),
    ("tests", "storage::retirement"),
    ("tests", "storage::sized_volumes"),
    ("tests", "upgrade::"),
    ("tests", "vip6::"),
    ("tests", "workers::pods_survive"),
    ("tests", "workloads::"),
];

/// One run of nextest.
pub(crate) struct Stage {
    pub(crate) name: &'static str,
    pub(crate) takes: &'static str,
    /// A profile of `.config/nextest.toml`.
    pub(crate) profile: &'static str,
    /// `None` selects every test.
    pub(crate) filterset: Option<String>,
}

pub(crate) fn generated() -> Stage {
    let filterset = Some(format!("{GENERATED} | {ACCESS_MATRIX}"));
    Stage { name: "generating files", takes: "a minute", profile: "default", filterset }
}

/// The first stage of the gate. Only the access matrix needs a cluster.
pub(crate) fn checks(has_clusters: bool) -> Stage {
    let filterset = Some(if has_clusters { all_checks() } else { format!("({}) - {ACCESS_MATRIX}", all_checks()) });
    let name = "generated files (`cargo xtask generate` rewrites them), links and layers";
    Stage { name, takes: "a minute", profile: "default", filterset }
}

pub(crate) fn logic() -> Stage {
    let filterset = Some(format!("not ({DAEMONS} | {} | {} | {SOAK})", all_checks(), all_long()));
    Stage { name: "logic tests", takes: MINUTES, profile: "logic", filterset }
}

pub(crate) fn clusters() -> Stage {
    let filterset = Some(format!("({DAEMONS}) - ({} | {} | {SOAK})", all_checks(), all_long()));
    Stage { name: "cluster tests", takes: MINUTES, profile: "default", filterset }
}

pub(crate) fn long() -> Stage {
    Stage {
        name: "the long tier",
        takes: MINUTES,
        profile: "long",
        filterset: Some(format!("({}) - ({SOAK})", all_long())),
    }
}

/// Every test, for a filter or a soak.
pub(crate) fn any() -> Stage {
    Stage { name: "tests", takes: "one at a time", profile: "selected", filterset: None }
}

fn all_checks() -> String {
    format!("{GENERATED} | {ACCESS_MATRIX} | ({LINKS_AND_LAYERS})")
}

fn all_long() -> String {
    let sets: Vec<String> =
        LONG.iter().map(|(package, start)| format!("(package({package}) & test(/^{start}/))")).collect();
    sets.join(" | ")
}
