//! Replays the recorded sample in the gate, and compares fresh seeds with Kubernetes in a soak.

use std::process::{Child, Command};

fn start(part: &str, flags: &[&str]) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_balsa-compare"));
    command.arg(part).args(flags).arg("--balsa").arg(testkit::binary()).spawn().unwrap()
}

fn parts(test: &str) -> &'static [&'static str] {
    if !testkit::wanted(test) {
        return &[];
    }
    if !nix::unistd::geteuid().is_root() {
        testkit::skip(test, "real pods need root");
        return &["api", "admission", "controllers"];
    }
    &["api", "admission", "controllers", "pods"]
}

#[test]
fn the_recorded_sample_agrees() {
    let replay = |part: &str| {
        let cases = format!("{}/recorded/{part}.jsonl", env!("CARGO_MANIFEST_DIR"));
        start(part, &["--replay", "--cases", &cases])
    };
    let children = Vec::from_iter(parts("the_recorded_sample_agrees").iter().map(|part| replay(part)));
    let statuses = Vec::from_iter(children.into_iter().map(|mut child| child.wait().unwrap()));
    assert!(statuses.iter().all(|status| status.success()), "the differences are printed above");
}

#[test]
fn fresh_seeds_agree() {
    let (Ok(kubernetes), Ok(etcd)) = (std::env::var("BALSA_KUBERNETES"), std::env::var("BALSA_ETCD")) else {
        return testkit::skip("fresh_seeds_agree", "run `cargo xtask soak`, which installs Kubernetes");
    };
    let seed = testkit::seed().to_string();
    let run = |part: &str| {
        // The last cases of the slower parts end about a minute later.
        let flags = ["--kubernetes", &kubernetes, "--etcd", &etcd, "--seconds", "420", "--shrink-seconds", "60"];
        start(part, &[&flags[..], &["--seed", &seed]].concat()).wait().unwrap().success()
    };
    let passed = Vec::from_iter(parts("fresh_seeds_agree").iter().map(|part| run(part)));
    assert!(!passed.contains(&false), "each difference is printed above, with its seed");
}
