//! Builds the binary of the packages, which needs none of the host's libraries.

use super::{Architecture, run_tool};
use crate::setup::{self, Purpose};
use crate::{cargo, cross, step, target_dir};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

/// Since this version, glibc resolves names without loading a module.
const GLIBC_MIN: [u32; 2] = [2, 34];

pub(super) fn build(architecture: Architecture) -> Result<PathBuf> {
    let is_cross = architecture != Architecture::NATIVE;
    let libc = run_tool("getconf", &[&"GNU_LIBC_VERSION"]).context("packages are built on a host with glibc")?;
    let version = Vec::from_iter(libc.trim().split([' ', '.']).filter_map(|part| part.parse::<u32>().ok()));
    ensure!(
        version[..] >= GLIBC_MIN[..],
        "packages need glibc 2.34 or later to build, and this host has {}",
        libc.trim()
    );
    let setup = if is_cross { cross::prepare()? } else { setup::prepare(Purpose::Build)? };
    let out = if is_cross { target_dir().join(cross::TRIPLE) } else { target_dir() };
    let search = static_cpp_library(if is_cross { cross::COMPILER } else { "c++" }, &out.join("static-libraries"))?;
    let mut command = cargo(&setup);
    command.args(["rustc", "--profile", "dist", "--locked", "-p", "balsa", "--bin", "balsa"]);
    if is_cross {
        command.args(["--target", cross::TRIPLE]).envs(cross::VARIABLES);
    }
    // Only the final link depends on the flag. In RUSTFLAGS, it would also apply to procedural macros.
    command.args(["--", "-C", "target-feature=+crt-static", "-L"]).arg(search);
    step("the dist build", "45 to 90 min on 2 cores", &mut command)?;
    Ok(out.join("dist/balsa"))
}

/// RocksDB's crate asks for the shared C++ library. The linker takes the static one if it finds that first, in `directory`.
fn static_cpp_library(compiler: &str, directory: &Path) -> Result<PathBuf> {
    let found = PathBuf::from(run_tool(compiler, &[&"-print-file-name=libstdc++.a"])?.trim());
    ensure!(found.is_absolute(), "{compiler} has no libstdc++.a; {}", host_os::packages::advice(&["libc6-dev", "g++"]));
    std::fs::create_dir_all(directory)?;
    std::fs::copy(found, directory.join("libstdc++.a"))?;
    Ok(directory.into())
}

pub(super) fn check_static(binary: &Path) -> Result<()> {
    let headers = run_tool("readelf", &[&"--program-headers", &"--dynamic", &binary])?;
    ensure!(
        !headers.contains("INTERP") && !headers.contains("(NEEDED)"),
        "{} loads shared libraries, so its packages would not work on other hosts; unset BALSA_BINARY and ROCKSDB_LIB_DIR",
        binary.display()
    );
    Ok(())
}
