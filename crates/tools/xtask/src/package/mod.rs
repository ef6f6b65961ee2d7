//! `cargo xtask package`: a static binary, as a tarball, a .deb, an .rpm and a container image.

mod binary;
mod deb;
pub(crate) mod image;
mod rpm;

use crate::{cross, root, setup};
use anyhow::{Context, Result, bail};
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::dev::output;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/balsa"),
    ("zsh", "zsh/vendor-completions/_balsa"),
    ("fish", "fish/vendor_completions.d/balsa.fish"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(crate) const NATIVE: Architecture =
        if cfg!(target_arch = "aarch64") { Architecture::Arm64 } else { Architecture::Amd64 };

    /// Its name for Debian and for images.
    pub(crate) fn debian(self) -> &'static str {
        if self == Architecture::Arm64 { "arm64" } else { "amd64" }
    }

    /// Its name for the kernel and for RPM.
    fn kernel(self) -> &'static str {
        if self == Architecture::Arm64 { "aarch64" } else { "x86_64" }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    Tarball,
    Deb,
    Rpm,
    Image,
}

impl Format {
    const NAMES: [(&str, Format); 4] =
        [("tar", Format::Tarball), ("deb", Format::Deb), ("rpm", Format::Rpm), ("image", Format::Image)];

    /// The program that writes it, and that program's package.
    fn tool(self) -> (&'static str, &'static str) {
        match self {
            Format::Tarball => ("tar", "tar"),
            Format::Deb => ("dpkg-deb", "dpkg"),
            Format::Rpm => ("rpmbuild", "rpm"),
            Format::Image => ("mmdebstrap", "mmdebstrap"),
        }
    }
}

/// The program that is packaged.
pub(crate) struct Target {
    binary: PathBuf,
    architecture: Architecture,
}

impl Target {
    pub(crate) fn native(binary: &Path) -> Target {
        Target { binary: binary.into(), architecture: Architecture::NATIVE }
    }

    fn is_emulated(&self) -> bool {
        self.architecture != Architecture::NATIVE
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new("env");
        command.args(self.is_emulated().then_some(cross::EMULATOR)).arg(&self.binary);
        command
    }

    pub(crate) fn run(&self, arguments: &[&dyn AsRef<OsStr>]) -> Result<String> {
        output(self.command().args(arguments), "")
    }
}

/// What a package of one version is made from.
struct Source<'a> {
    target: &'a Target,
    version: String,
    /// The directory `packaging` of that version.
    packaging: PathBuf,
}

impl Source<'_> {
    fn current(target: &Target) -> Source<'_> {
        Source { target, version: VERSION.into(), packaging: root().join("packaging") }
    }

    /// Calls `pack` with a directory in `out` that has everything that is installed.
    fn with_tree<T>(&self, out: &Path, pack: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let tree = out.join("tree");
        if tree.exists() {
            std::fs::remove_dir_all(&tree)?;
        }
        stage(self.target, &self.packaging, &tree.join("usr"))?;
        let packed = pack(&tree)?;
        std::fs::remove_dir_all(&tree)?;
        Ok(packed)
    }

    /// Writes one package into `out`, and returns its path.
    fn write(&self, format: Format, out: &Path) -> Result<PathBuf> {
        match format {
            Format::Tarball => self.with_tree(out, |tree| {
                let path =
                    out.join(format!("balsa-{}-linux-{}.tar.gz", self.version, self.target.architecture.kernel()));
                run_tool("tar", &[&"--owner=0", &"--group=0", &"--sort=name", &"-czf", &path, &"-C", &tree, &"usr"])?;
                Ok(path)
            }),
            Format::Deb => self.with_tree(out, |tree| deb::write(self, tree, out)),
            Format::Rpm => self.with_tree(out, |tree| rpm::write(self, tree, out)),
            Format::Image => image::write(self.target, image::Base::Fresh, out),
        }
    }
}

fn parse(mut flags: &[&str]) -> Result<(Architecture, Vec<Format>)> {
    let mut architecture = Architecture::NATIVE;
    let mut formats = Vec::from(Format::NAMES.map(|(_, format)| format));
    let format = |name: &str| {
        let known = Format::NAMES.iter().find(|(known, _)| *known == name);
        known.map(|(_, format)| *format).with_context(|| format!("--format: {name:?} is not tar, deb, rpm or image"))
    };
    while !flags.is_empty() {
        match flags {
            ["--arch", name, ..] if *name == Architecture::NATIVE.debian() => architecture = Architecture::NATIVE,
            ["--arch", "arm64", ..] => architecture = Architecture::Arm64,
            ["--arch", name, ..] => bail!("--arch: {name} cannot be cross-built; use arm64"),
            ["--format", names, ..] => formats = names.split(',').map(format).collect::<Result<_>>()?,
            _ => bail!("expected --arch NAME or --format NAME,..., and got {}", flags.join(" ")),
        }
        flags = &flags[2..];
    }
    Ok((architecture, formats))
}

pub(crate) fn run(flags: &[&str]) -> Result<()> {
    let (architecture, formats) = parse(flags)?;
    // A missing tool must not show only after the build.
    let mut tools = Vec::from_iter(formats.iter().map(|format| format.tool()));
    tools.extend((architecture != Architecture::NATIVE).then_some((cross::EMULATOR, "qemu-user")));
    setup::prepare_programs(&tools)?;
    let binary = match std::env::var_os("BALSA_BINARY") {
        Some(path) => std::path::absolute(path)?,
        None => binary::build(architecture)?,
    };
    let target = Target { binary, architecture };
    binary::check_static(&target.binary)?;
    if target.is_emulated() {
        cross::check(&target)?;
    }
    let out = root().join("target/package");
    for format in formats {
        println!("{}", Source::current(&target).write(format, &out)?.display());
    }
    let sums = output(Command::new("sh").args(["-c", "sha256sum balsa[-_]*"]).current_dir(&out), "")?;
    write(&out.join("SHA256SUMS"), sums, 0o644)
}

/// Writes the .deb of a binary for this host into `out`, and returns its path.
pub(crate) fn build_deb(binary: &Path, out: &Path) -> Result<PathBuf> {
    Source::current(&Target::native(binary)).write(Format::Deb, out)
}

/// The same for a released version, with the units and scripts of its commit.
pub(crate) fn build_released(binary: &Path, commit: &str, out: &Path) -> Result<PathBuf> {
    let target = Target::native(binary);
    let version = target.run(&[&"--version"])?.split(' ').nth(1).context("--version printed no version")?.into();
    crate::older_versions::export(commit, &["packaging"], out)?;
    Source { target: &target, version, packaging: out.join("packaging") }.write(Format::Deb, out)
}

fn run_tool(program: impl AsRef<OsStr>, arguments: &[&dyn AsRef<OsStr>]) -> Result<String> {
    output(Command::new(program).args(arguments), "")
}

fn write(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    std::fs::create_dir_all(path.parent().context("a file has a directory")?)?;
    std::fs::write(path, contents).with_context(|| format!("writing {}", path.display()))?;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?)
}

/// Fills `usr` with everything that is installed.
fn stage(target: &Target, packaging: &Path, usr: &Path) -> Result<()> {
    write(&usr.join("bin/balsa"), std::fs::read(&target.binary)?, 0o755)?;
    for unit in ["balsa-master.service", "balsa-worker.service", "balsa-upgrade.service"] {
        write(&usr.join("lib/systemd/system").join(unit), std::fs::read(packaging.join(unit))?, 0o644)?;
    }
    for directory in ["balsa.slice.d", "balsa-.slice.d"] {
        let settings = std::fs::read(packaging.join("balsa-slices.conf"))?;
        write(&usr.join("lib/systemd/system").join(directory).join("balsa.conf"), settings, 0o644)?;
    }
    for (shell, path) in COMPLETIONS {
        write(&usr.join("share").join(path), target.run(&[&"completion", &shell])?, 0o644)?;
    }
    let (man, doc) = (usr.join("share/man/man1"), usr.join("share/doc/balsa"));
    std::fs::create_dir_all(&man)?;
    target.run(&[&"man-pages", &man])?;
    run_tool("gzip", &[&"-9nr", &man])?;
    write(&doc.join("copyright"), std::fs::read(root().join("LICENSE"))?, 0o644)?;
    write(&doc.join("NOTICE"), std::fs::read(root().join("packaging/NOTICE"))?, 0o644)?;
    let [readme, docs, configs] = ["README.md", "docs", "cluster-configs"].map(|name| root().join(name));
    run_tool("cp", &[&"-r", &readme, &docs, &configs, &doc])?;
    run_tool("chmod", &[&"-R", &"u=rwX,go=rX", &usr.parent().unwrap_or(usr)]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_formats_are_written() {
        assert_eq!(parse(&[]).unwrap().1.len(), 4);
        let parsed = parse(&["--format", "rpm,tar", "--arch", "arm64"]).unwrap();
        assert_eq!(parsed, (Architecture::Arm64, vec![Format::Rpm, Format::Tarball]));
        assert!(parse(&["--format", "zip"]).is_err() && parse(&["--arch"]).is_err());
    }

    #[test]
    fn the_rpm_installs_verifies_and_erases() {
        const NAME: &str = "the_rpm_installs_verifies_and_erases";
        if !testkit::wanted(NAME) {
            return;
        }
        if !setup::can_install() {
            return testkit::skip(NAME, "needs root and rpm");
        }
        let dir = tempfile::tempdir().unwrap();
        let stand_in = dir.path().join("balsa");
        write(&stand_in, "#!/bin/sh\n[ $1 != man-pages ] || echo page >$2/balsa.1\n", 0o755).unwrap();
        let package = Source::current(&Target::native(&stand_in)).write(Format::Rpm, dir.path()).unwrap();
        let root = dir.path().join("root");
        let rpm = |arguments: &[&dyn AsRef<OsStr>]| {
            output(Command::new("rpm").arg("--root").arg(&root).args(arguments), "").unwrap()
        };
        rpm(&[&"--install", &"--nodeps", &"--noscripts", &package]);
        assert!(root.join("usr/lib/systemd/system/balsa-worker.service").exists());
        assert_eq!(rpm(&[&"--verify", &"--nodeps", &"balsa"]), "");
        assert!(!rpm(&[&"--query", &"--requires", &"balsa"]).contains("libc"));
        rpm(&[&"--erase", &"--noscripts", &"balsa"]);
        assert_eq!(run_tool("find", &[&root.join("usr"), &"-ipath", &"*/usr/*balsa*"]).unwrap(), "");
    }
}
