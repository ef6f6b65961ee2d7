//! The sequences of `generators::edits`, on real clusters and on Docker Compose.
//!
//! `BALSA_SEED` gives the first seed of a soak, and `BALSA_STEPS` the number of steps of each sequence.

mod on_cluster;
mod on_docker;

use super::run;
use crate::monitoring::Running;
use generators::edits::{self, Project, Sequence, Setting, World};
use on_cluster::OnCluster;
use on_docker::OnDocker;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

const REGISTRY_PORT: u16 = 5000;

/// Debian's docker-registry, which has the stock images.
fn start_registry(network: &str, address: &str, dir: &Path) -> Running {
    let (file, address) = (dir.join("registry.yaml"), format!("{address}:{REGISTRY_PORT}"));
    let storage = serde_json::json!({"filesystem": {"rootdirectory": dir.join("registry")}});
    std::fs::write(
        &file,
        serde_json::json!({"version": "0.1", "storage": storage, "http": {"addr": address}}).to_string(),
    )
    .unwrap();
    let mut serve = within(network);
    serve.args(["docker-registry", "serve"]).arg(file).env("OTEL_TRACES_EXPORTER", "none");
    let registry = Running(serve.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    run(within(network).args(["curl", "-fsS", "--retry", "20", "--retry-delay", "1", "--retry-all-errors", &address]))
        .unwrap();
    registry
}

/// Runs its arguments in a network namespace.
fn within(network: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={network}"));
    command
}

fn add_busybox(context: &Path) {
    if !context.join("busybox").exists() {
        std::fs::copy("/bin/busybox", context.join("busybox")).unwrap();
    }
}

fn write_project(dir: &Path, project: &Project, registry: &str) {
    let dir = dir.join(project.name);
    project.write(&dir, &format!("{registry}/{}", project.name)).unwrap();
    project.services.values().for_each(|service| add_busybox(&dir.join(service.context())));
}

/// Returns the build context.
fn write_stock_image(dir: &Path, version: u32) -> PathBuf {
    let context = dir.join("stock");
    edits::write_image(&context, &version.to_string(), "VOLUME /data\n").unwrap();
    add_busybox(&context);
    context
}

fn check(seed: u64, n_steps: usize, setting: Setting, world: &mut dyn World) {
    let started = Instant::now();
    let mut sequence = Sequence::start(seed, setting, world).unwrap_or_else(|why| panic!("{why}"));
    for _ in 0..n_steps {
        sequence.step(world).unwrap_or_else(|why| panic!("{why}"));
    }
    println!("{}\nseed {seed}: {n_steps} steps passed in {:.0?}", sequence.log.join("\n"), started.elapsed());
}

/// Odd seeds have three hosts and an address pool.
fn check_on_clusters(test: &str, seeds: [u64; 2], n_steps: usize) {
    let worlds = seeds.map(|seed| (seed, OnCluster::start(test, seed % 2 == 1)));
    std::thread::scope(|scope| {
        for (seed, world) in worlds {
            let (Some(mut world), setting) = (world, Setting { has_pool: seed % 2 == 1, is_docker: false }) else {
                continue;
            };
            scope.spawn(move || check(seed, n_steps, setting, &mut world));
        }
    });
}

fn variable<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn a_sample_of_edits_leaves_no_project_worse_exclusive() {
    check_on_clusters("a_sample_of_edits_leaves_no_project_worse_exclusive", [2, 3], 6);
}

#[test]
fn fresh_seeds_leave_no_real_project_worse() {
    let seed = testkit::seed();
    check_on_clusters(
        "fresh_seeds_leave_no_real_project_worse",
        [seed, seed + 1],
        variable("BALSA_STEPS").unwrap_or(30),
    );
}

#[test]
fn fresh_seeds_expect_what_docker_compose_does() {
    const TEST: &str = "fresh_seeds_expect_what_docker_compose_does";
    if !testkit::wanted(TEST) {
        return;
    }
    for seed in (testkit::seed()..).take(variable("BALSA_SEQUENCES").unwrap_or(20)) {
        let Some(mut world) = OnDocker::start(TEST) else { return };
        check(seed, variable("BALSA_STEPS").unwrap_or(6), Setting { has_pool: false, is_docker: true }, &mut world);
    }
}
