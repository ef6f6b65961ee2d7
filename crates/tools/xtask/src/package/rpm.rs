//! The .rpm, for Fedora, the RHEL family and SUSE.

use super::Source;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::dev::output;

pub(super) fn write(Source { target, version, packaging }: &Source, tree: &Path, out: &Path) -> Result<PathBuf> {
    let zsh = tree.join("usr/share/zsh");
    std::fs::rename(zsh.join("vendor-completions"), zsh.join("site-functions"))?;
    let name = format!("balsa-{version}-1.{}.rpm", target.architecture.kernel());
    let mut command = Command::new("rpmbuild");
    command.args(["-bb", "--quiet", "--target", target.architecture.kernel()]);
    for (name, value) in [
        ("balsa_version", version.clone()),
        ("balsa_tree", tree.display().to_string()),
        ("_topdir", tree.join("rpmbuild").display().to_string()),
        ("_rpmdir", out.display().to_string()),
        ("_rpmfilename", name.clone()),
    ] {
        command.arg("--define").arg(format!("{name} {value}"));
    }
    output(command.arg(packaging.join("balsa.spec")), "")?;
    Ok(out.join(name))
}
