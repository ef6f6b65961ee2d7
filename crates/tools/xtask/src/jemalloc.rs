//! Provides the distribution's jemalloc to builds for this host, which would otherwise spend a sixth of their time on it.
//!
//! Packages and benchmarks compile the version that `Cargo.lock` names.

use crate::setup::cache;
use anyhow::{Context, Result};
use std::path::PathBuf;

const ARCHIVE: &str = "libjemalloc_pic.a";

/// The static library of the package `libjemalloc-dev`.
pub(crate) fn installed() -> Option<PathBuf> {
    let path = PathBuf::from(format!("/usr/lib/{}-linux-gnu/{ARCHIVE}", std::env::consts::ARCH));
    if path.exists() { Some(path) } else { None }
}

/// A copy in a directory of its own, because the linker searches that directory for RocksDB too.
pub(crate) fn for_this_host() -> Result<Option<PathBuf>> {
    let Some(installed) = installed() else { return Ok(None) };
    let directory = cache()?.join("jemalloc");
    let copy = directory.join(ARCHIVE);
    if !copy.exists() {
        let partial = copy.with_extension("partial");
        std::fs::create_dir_all(&directory)?;
        std::fs::copy(&installed, &partial).with_context(|| format!("copying {}", installed.display()))?;
        std::fs::rename(partial, &copy)?;
    }
    Ok(Some(copy))
}
