//! The files of Debian 13's packages, without running their scripts. This works for any architecture, and changes no host.

use crate::{setup, step};
use anyhow::Result;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Writes the comma-separated packages and their dependencies as a tar archive. `DEBIAN_MIRROR` selects a mirror.
pub(crate) fn extract(packages: &str, architecture: &str, archive: &Path) -> Result<()> {
    let mut command = Command::new("mmdebstrap");
    command.args(["--quiet", "--variant=extract", "--architectures", architecture, "--include", packages]);
    command.args(["man", "locale", "info"].map(|dir| format!("--dpkgopt=path-exclude=/usr/share/{dir}/*")));
    // These are the build host's.
    command.arg(r#"--extract-hook=rm -f "$1"/etc/resolv.conf "$1"/etc/hostname "$1"/etc/apt/sources.list"#);
    step(
        "unpacking Debian 13's packages",
        "a minute",
        command.arg("trixie").arg(archive).args(std::env::var_os("DEBIAN_MIRROR")),
    )
}

/// The same archive, from the cache.
pub(crate) fn cached_extract(packages: &str, architecture: &str) -> Result<PathBuf> {
    let recipe = BuildHasherDefault::<DefaultHasher>::default().hash_one((packages, architecture));
    let path = setup::cache()?.join(format!("debian-13-files-{recipe:x}.tar"));
    if !path.exists() {
        std::fs::create_dir_all(setup::cache()?)?;
        let partial = path.with_extension("partial.tar");
        extract(packages, architecture, &partial)?;
        std::fs::rename(partial, &path)?;
    }
    Ok(path)
}
