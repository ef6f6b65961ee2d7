//! The .deb, which adds the profiles for ufw.

use super::{Source, run_tool};
use anyhow::Result;
use std::path::{Path, PathBuf};

const UFW_PROFILES: &str = "etc/ufw/applications.d/balsa";

pub(super) fn write(Source { target, version, packaging }: &Source, tree: &Path, out: &Path) -> Result<PathBuf> {
    let architecture = target.architecture.debian();
    let read = |name: &str| std::fs::read_to_string(packaging.join("debian").join(name));
    let control = read("control")?.replace("@VERSION@", version).replace("@ARCHITECTURE@", architecture);
    // The tests also package the previous release, whose file has this placeholder.
    super::write(&tree.join("DEBIAN/control"), control.replace("@LIBC@", "2.34"), 0o644)?;
    for script in ["postinst", "prerm"] {
        super::write(&tree.join("DEBIAN").join(script), read(script)?, 0o755)?;
    }
    super::write(&tree.join(UFW_PROFILES), read("ufw-profiles")?, 0o644)?;
    super::write(&tree.join("DEBIAN/conffiles"), format!("/{UFW_PROFILES}\n"), 0o644)?;
    run_tool("chmod", &[&"-R", &"u=rwX,go=rX", &tree])?;
    let deb = out.join(format!("balsa_{version}_{architecture}.deb"));
    run_tool("dpkg-deb", &[&"--root-owner-group", &"-Zgzip", &"-z6", &"--build", &tree, &deb])?;
    Ok(deb)
}
