//! Generates the messages, clients and servers of the kubelet's plugin protocols from `proto/`.

use std::{env, path::PathBuf};

fn main() {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR").expect("cargo sets it")).join("proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let files = ["csi.proto", "devices.proto", "registration.proto"].map(|name| root.join(name));
    let descriptors = protox::compile(&files, [&root]).unwrap_or_else(|error| panic!("{error:?}"));
    tonic_prost_build::configure().compile_fds(descriptors).expect("the descriptors compile");
}
