//! `cargo xtask package`: a tarball, and a .deb with the same files and the profiles for ufw.

use crate::setup::{self, Purpose};
use crate::{cargo, root, step, target_dir};
use anyhow::{Context, Result};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::dev::output;

const UFW_PROFILES: &str = "etc/ufw/applications.d/balsa";
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/balsa"),
    ("zsh", "zsh/vendor-completions/_balsa"),
    ("fish", "fish/vendor_completions.d/balsa.fish"),
];

/// The program that is packaged, and its CPU architecture as Rust and Debian name it.
pub(crate) struct Target {
    pub(crate) binary: PathBuf,
    pub(crate) architecture: String,
    pub(crate) debian: String,
    /// The command that runs the program on this host, if it is for another architecture.
    pub(crate) emulator: &'static [&'static str],
}

/// The directory `packaging` of a version.
struct Source {
    version: String,
    packaging: PathBuf,
}

impl Source {
    fn current() -> Source {
        Source { version: env!("CARGO_PKG_VERSION").into(), packaging: root().join("packaging") }
    }
}

impl Target {
    fn native(binary: &Path) -> Result<Target> {
        let debian = run_tool("dpkg", &[&"--print-architecture"]).context("building the .deb requires dpkg")?;
        Ok(Target {
            binary: binary.into(),
            architecture: std::env::consts::ARCH.into(),
            debian: debian.trim().into(),
            emulator: &[],
        })
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new("env");
        command.args(self.emulator).arg(&self.binary);
        command
    }

    pub(crate) fn run(&self, arguments: &[&dyn AsRef<std::ffi::OsStr>]) -> Result<String> {
        output(self.command().args(arguments), "")
    }
}

pub(crate) fn run(architecture: Option<&str>) -> Result<()> {
    let native = Target::native(&target_dir().join("dist/balsa"))?;
    let target = match architecture {
        Some(name) if name != native.debian => crate::cross::build(name)?,
        _ => build_native().map(|()| native)?,
    };
    if run_tool("readelf", &[&"-d", &target.binary])?.contains("librocksdb") {
        eprintln!("warning: the binary loads RocksDB from ROCKSDB_LIB_DIR, so the packages work only on this host");
    }
    let out = root().join("target/package");
    for path in build_for(&target, &Source::current(), &out)? {
        println!("{}", path.display());
    }
    let sums = output(Command::new("sh").args(["-c", "sha256sum balsa[-_]*"]).current_dir(&out), "")?;
    write(&out.join("SHA256SUMS"), sums, 0o644)
}

fn build_native() -> Result<()> {
    let mut command = cargo(&setup::prepare(Purpose::Build)?);
    command.args(["build", "--profile", "dist", "--locked", "-p", "balsa"]);
    step("the dist build", "about 45 min on 2 cores", &mut command)
}

fn run_tool(program: impl AsRef<std::ffi::OsStr>, arguments: &[&dyn AsRef<std::ffi::OsStr>]) -> Result<String> {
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
    let [readme, docs, configs] = ["README.md", "docs", "cluster-configs"].map(|name| root().join(name));
    run_tool("cp", &[&"-r", &readme, &docs, &configs, &doc])?;
    run_tool("chmod", &[&"-R", &"u=rwX,go=rX", &usr.parent().unwrap_or(usr)]).map(drop)
}

/// Writes the .deb and the tarball into `out`, and returns their paths.
pub(crate) fn build(binary: &Path, out: &Path) -> Result<[PathBuf; 2]> {
    build_for(&Target::native(binary)?, &Source::current(), out)
}

/// Writes the .deb of a released version, with the units and scripts of its commit, and returns its path.
pub(crate) fn build_released(binary: &Path, commit: &str, out: &Path) -> Result<PathBuf> {
    let target = Target::native(binary)?;
    let version = target.run(&[&"--version"])?.split(' ').nth(1).context("--version printed no version")?.into();
    crate::older_versions::export(commit, &["packaging"], out)?;
    let [deb, _] = build_for(&target, &Source { version, packaging: out.join("packaging") }, out)?;
    Ok(deb)
}

fn build_for(target: &Target, Source { version, packaging }: &Source, out: &Path) -> Result<[PathBuf; 2]> {
    let tree = out.join("tree");
    if tree.exists() {
        std::fs::remove_dir_all(&tree)?;
    }
    stage(target, packaging, &tree.join("usr"))?;
    let tarball = out.join(format!("balsa-{version}-linux-{}.tar.gz", target.architecture));
    run_tool("tar", &[&"--owner=0", &"--group=0", &"--sort=name", &"-czf", &tarball, &"-C", &tree, &"usr"])?;

    let architecture = &target.debian;
    let libc = run_tool("getconf", &[&"GNU_LIBC_VERSION"])?;
    let source = |name: &str| std::fs::read_to_string(packaging.join("debian").join(name));
    let control = source("control")?.replace("@VERSION@", version).replace("@ARCHITECTURE@", architecture);
    write(&tree.join("DEBIAN/control"), control.replace("@LIBC@", libc.trim().trim_start_matches("glibc ")), 0o644)?;
    for script in ["postinst", "prerm"] {
        write(&tree.join("DEBIAN").join(script), source(script)?, 0o755)?;
    }
    write(&tree.join(UFW_PROFILES), source("ufw-profiles")?, 0o644)?;
    write(&tree.join("DEBIAN/conffiles"), format!("/{UFW_PROFILES}\n"), 0o644)?;
    run_tool("chmod", &[&"-R", &"u=rwX,go=rX", &tree.join("etc")])?;
    std::fs::set_permissions(tree.join("DEBIAN"), std::fs::Permissions::from_mode(0o755))?;
    let deb = out.join(format!("balsa_{version}_{}.deb", architecture));
    run_tool("dpkg-deb", &[&"--root-owner-group", &"-Zgzip", &"-z6", &"--build", &tree, &deb])?;
    std::fs::remove_dir_all(&tree)?;
    Ok([deb, tarball])
}
