//! Real clusters on generated networks, set up with `balsa init` and `balsa join`.
//!
//! Each layout runs in network, mount and PID namespaces of its own, so no packet leaves it and nothing outlives it.

mod capture;
mod checks;
mod events;
mod forgotten;
mod sites;
mod traffic;

use crate::cluster::wanted;
use generators::layouts::Layout;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

const LAYOUT: &str = "BALSA_LAYOUT_RUNNING";
const DIRECTORY: &str = "BALSA_LAYOUT_DIR";
/// Together they have each way to the masters, and each event.
const SAMPLE: [&str; 4] = [
    "OneToOne,HomeRandomPorts,Direct,Both,One,Dual,ByName,WireGuardDropped,StoppedTunnel",
    "Home,Public,VirtualIp,MasterOnly,One,Ipv4,ByAddress,Slow,CaRotation",
    "Lan,Lan,Balancer,Both,Two,Ipv4,ByAddress,Clean,SwitchOn",
    "HomeHairpin,OneToOne,PortForward,MasterOnly,Two,Ipv4,ByAddress,SmallMtu,MasterRestart",
];

#[test]
fn a_sample_of_layouts_works() {
    check("a_sample_of_layouts_works", SAMPLE.map(|text| Layout::parse(text).unwrap()).into());
}

/// `BALSA_LAYOUTS` is `FIRST..END` for a part of the layouts that cover all pairs, or some layouts with spaces between them.
#[test]
fn fresh_seeds_give_working_networks() {
    let layouts = match std::env::var("BALSA_LAYOUTS") {
        Err(_) => {
            let first = testkit::seed();
            (first..first + 10).map(Layout::seeded).collect()
        }
        Ok(text) => match text.split_once("..") {
            Some((first, end)) => {
                Layout::covering().into_iter().take(end.parse().unwrap()).skip(first.parse().unwrap()).collect()
            }
            None => {
                text.split(' ').map(|one| Layout::parse(one).unwrap_or_else(|| panic!("{one} is no layout"))).collect()
            }
        },
    };
    check("fresh_seeds_give_working_networks", layouts);
}

fn check(test: &str, layouts: Vec<Layout>) {
    if !wanted(test) {
        return;
    }
    if !Command::new("sh").args(["-ec", "command -v containerd; unshare --net true"]).output().unwrap().status.success()
    {
        return testkit::skip(test, "needs root and containerd");
    }
    assert!(!layouts.is_empty());
    let failed = Vec::from_iter(layouts.into_iter().filter(|layout| !passes(*layout)).map(|layout| layout.to_string()));
    assert!(failed.is_empty(), "to repeat them, set BALSA_LAYOUTS='{}'", failed.join(" "));
}

/// Runs `inside` in new namespaces, and then removes the cgroups, which have none.
fn passes(layout: Layout) -> bool {
    let (dir, started) = (tempfile::tempdir_in("/var/tmp").unwrap(), Instant::now());
    let mut command = Command::new("unshare");
    // The shell is the first process, and reaps the orphans.
    command.args(["--net", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c", r#""$@"; exit"#, "sh"]);
    command.arg(std::env::current_exe().unwrap()).args([
        "--ignored",
        "--exact",
        "--nocapture",
        "network::layouts::inside",
    ]);
    let output = command.env(LAYOUT, layout.to_string()).env(DIRECTORY, dir.path()).output().unwrap();
    for worker in std::fs::read_dir(dir.path().join("run")).into_iter().flatten().flatten() {
        runtime::cgroup::remove(&format!("/balsa/{}", worker.file_name().display()));
    }
    let is_passed = output.status.success();
    println!("{layout}: {} in {:.0?}", if is_passed { "ok" } else { "FAILED" }, started.elapsed());
    if !is_passed {
        println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    }
    is_passed
}

#[test]
#[ignore = "not a test: the other tests of this module run it in their namespaces"]
fn inside() {
    let (Ok(layout), Ok(dir)) = (std::env::var(LAYOUT), std::env::var(DIRECTORY)) else { return };
    checks::run(Layout::parse(&layout).unwrap(), Path::new(&dir));
}
