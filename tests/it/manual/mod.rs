//! Runs the example of every guide, as a reader would paste it. `BALSA_GUIDES=storage,ingress` selects guides.
//!
//! A script in `stand_ins` replaces what a guide needs from the internet. It runs first, in the example's shell.

pub(crate) mod example;

use crate::cluster::{Cluster, binary};
use example::Example;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// Their examples need hosts with systemd, so `xtask/guide/first_project.rs` runs them.
const ON_HOSTS: [&str; 2] = ["deploy", "environments"];
/// These change the whole cluster, so they run last, one at a time and in this order.
const ALONE: [&str; 4] = ["https", "grpc", "encrypted-network", "volume-backups"];
/// The examples mostly wait for pods.
const AT_ONCE: usize = 4;

pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().into()
}

/// The names and examples of the guides.
fn examples() -> Vec<(String, Example)> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(repository().join("docs/guides")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if !ON_HOSTS.contains(&name) {
            let example = Example::of(&std::fs::read_to_string(&path).unwrap());
            all.push((name.to_string(), example.unwrap_or_else(|why| panic!("{}: {why}", path.display()))));
        }
    }
    all.sort_by(|a, b| a.0.cmp(&b.0));
    all
}

/// Runs an example in an empty directory, with a namespace of its own.
pub(crate) fn run(cluster: &Cluster, name: &str, example: &Example) -> Result<(), String> {
    let (started, dir) = (Instant::now(), tempfile::tempdir().unwrap());
    let path = |file: &str| dir.path().join(file);
    std::fs::create_dir(path("work")).unwrap();
    std::fs::write(path("example.sh"), &example.script).unwrap();
    std::fs::copy(cluster.dir.join("kubeconfig"), path("kubeconfig")).unwrap();
    let script = r#"
        kubectl create namespace "$0"; kubectl config set-context --current --namespace "$0"
        stand_in=$REPOSITORY/tests/it/manual/stand_ins/$0.sh
        if [ -e "$stand_in" ]; then . "$stand_in"; fi
        . "$EXAMPLE""#;
    let search = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    // With a pipe, a background process of a failed example would keep this waiting.
    let output = File::create(path("output")).unwrap();
    let mut shell = Command::new("timeout");
    shell.args(["240", "bash", "-eo", "pipefail", "-c", script, name]).current_dir(path("work"));
    shell.envs([("EXAMPLE", path("example.sh")), ("KUBECONFIG", path("kubeconfig")), ("KUBECACHEDIR", path("cache"))]);
    shell.env("REPOSITORY", repository()).env("BALSA_DIR", &cluster.dir).env("PATH", search);
    let status = shell.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).status().unwrap();
    let printed = String::from_utf8_lossy(&std::fs::read(path("output")).unwrap()).into_owned();
    eprintln!("{name}: {} s", started.elapsed().as_secs());
    if !status.success() {
        return Err(format!("{name}.md failed ({status}):\n{printed}"));
    }
    example.missing_line(&printed).map_or(Ok(()), |line| Err(format!("{name}.md did not print {line:?}:\n{printed}")))
}

#[test]
fn every_guide_starts_with_an_example() {
    assert!(examples().len() >= 19);
}

#[test]
fn the_examples_print_what_the_guides_show_exclusive() {
    let Some(cluster) = crate::workloads::cluster("the_examples_print_what_the_guides_show_exclusive", 3, 3) else {
        return;
    };
    cluster.dev(&["image", "busybox:1.37", "/bin/busybox"]);
    let selected = std::env::var("BALSA_GUIDES").ok();
    let is_selected = |name: &str| selected.as_ref().is_none_or(|names| names.split(',').any(|one| one == name));
    let all = examples().into_iter().filter(|(name, _)| is_selected(name));
    let (mut alone, together): (Vec<_>, Vec<_>) = all.partition(|(name, _)| ALONE.contains(&name.as_str()));
    alone.sort_by_key(|(name, _)| ALONE.iter().position(|one| one == name));
    let mut failures = Vec::new();
    for (examples, n_threads) in [(together, AT_ONCE), (alone, 1)] {
        failures.extend(crate::parallel::failures(&examples, n_threads, |(name, one)| run(&cluster, name, one).err()));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
