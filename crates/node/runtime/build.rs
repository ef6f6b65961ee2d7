//! Generates the clients of CRI and of containerd's task service from `proto/`, and compiles the programs in `src/bin`.

use std::{env, path::PathBuf};

/// Every new worker imports the sandbox image, and every pod runs the helper. The whole `balsa` binary would be too slow.
/// Both are static, because the sandbox has no libraries, and the helper must survive an upgrade of the host's.
fn compile(source: &str) {
    println!("cargo:rerun-if-changed={source}");
    let variable = |name: &str| env::var(name).expect("cargo sets it");
    let mut rustc = std::process::Command::new(variable("RUSTC"));
    rustc.args([source, "--edition=2024", "-O", "-Cpanic=abort", "-Cstrip=symbols"]);
    rustc.args(["-Ctarget-feature=+crt-static", "-Crelocation-model=static"]);
    rustc.args(["--target", &variable("TARGET"), "--out-dir", &variable("OUT_DIR")]);
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    assert!(
        rustc.status().expect("rustc runs").success(),
        "{source} does not compile; it needs the static C library (libc.a)"
    );
}

fn main() {
    compile("src/bin/balsa-pause.rs");
    compile("src/bin/balsa-helper.rs");
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR").expect("cargo sets it")).join("proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let files = ["cri.proto", "tasks.proto", "containers.proto", "content.proto", "snapshots.proto"]
        .map(|name| root.join(name));
    let descriptors = protox::compile(&files, [&root]).unwrap_or_else(|error| panic!("{error:?}"));
    tonic_prost_build::configure().build_server(false).compile_fds(descriptors).expect("the descriptors compile");
}
