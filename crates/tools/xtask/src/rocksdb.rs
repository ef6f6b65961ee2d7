//! Provides RocksDB in a cache outside the target directory, so that every clone and profile links it in seconds.

use crate::setup::{cache, exists};
use crate::{root, step};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const HOW_TO_SKIP: &str = "== RocksDB is compiled now. To skip that, press Ctrl-C, install micromamba \
    (https://mamba.readthedocs.io), and run this command again. It then uses conda-forge's build.";
/// Larger groups compile faster, but need more memory and use fewer cores.
const FILES_PER_UNIT: usize = 16;

#[derive(Debug, PartialEq)]
pub(crate) enum Library {
    /// The directory of the `librocksdb.a` that was compiled here.
    Compiled(PathBuf),
    /// The directory of conda-forge's `librocksdb.so`. A binary that links it runs only on this host.
    Conda(PathBuf),
    /// Cargo inherits `ROCKSDB_LIB_DIR`.
    FromEnvironment,
}

impl Library {
    /// Copies a shared library next to the binaries, which also search there. Other users cannot read root's cache.
    pub(crate) fn share(&self, target_dir: &Path) -> Result<()> {
        const COPY: &str = r#"mkdir -p "$1" && cp -Pu --remove-destination "$0"/*.so* "$1" && chmod -R go+rX "$1""#;
        let Library::Conda(directory) = self else { return Ok(()) };
        testkit::dev::output(Command::new("sh").args(["-c", COPY]).arg(directory).arg(target_dir.join("libraries")), "")
            .map(drop)
    }

    pub(crate) fn link(&self, cargo: &mut Command) {
        match self {
            Library::Compiled(directory) => cargo.env("ROCKSDB_LIB_DIR", directory).env("ROCKSDB_STATIC", "1"),
            Library::Conda(directory) => cargo.env("ROCKSDB_LIB_DIR", directory).env_remove("ROCKSDB_STATIC"),
            Library::FromEnvironment => cargo,
        };
    }
}

/// `target` is the triple of a cross build.
pub(crate) fn for_distribution(target: Option<&str>) -> Result<Library> {
    if target.is_none() && is_in_environment()? {
        return Ok(Library::FromEnvironment);
    }
    compile("== Packages and benchmarks link RocksDB statically, so it is compiled now.", target).map(Library::Compiled)
}

/// conda-forge's library if it is in the cache or can be installed, and otherwise a compiled one.
pub(crate) fn for_this_host() -> Result<Library> {
    if is_in_environment()? {
        return Ok(Library::FromEnvironment);
    }
    let sys = locked("librocksdb-sys")?;
    let (_, version) = sys.split_once('+').context("the version of librocksdb-sys does not name that of RocksDB")?;
    let prefix = cache()?.join("conda-rocksdb");
    let directory = prefix.join("lib");
    if directory.join(format!("librocksdb.so.{version}")).exists() {
        return Ok(Library::Conda(directory));
    }
    if !exists("micromamba") {
        return compile(HOW_TO_SKIP, None).map(Library::Compiled);
    }
    let mut install = Command::new("micromamba");
    // The other variant links a second jemalloc.
    install.args(["create", "-q", "-y", "-c", "conda-forge", &format!("rocksdb={version}=*default"), "-p"]).arg(prefix);
    match step("installing conda-forge's RocksDB", "seconds", &mut install) {
        Ok(()) => Ok(Library::Conda(directory)),
        Err(error) => compile(&format!("== RocksDB is compiled now, because {error:#}"), None).map(Library::Compiled),
    }
}

fn is_in_environment() -> Result<bool> {
    let Some(directory) = std::env::var_os("ROCKSDB_LIB_DIR").map(PathBuf::from) else {
        return Ok(false);
    };
    let library = if std::env::var_os("ROCKSDB_STATIC").is_some() { "librocksdb.a" } else { "librocksdb.so" };
    ensure!(
        directory.is_absolute() && directory.join(library).exists(),
        "ROCKSDB_LIB_DIR={} is not the absolute path of a directory that contains {library}; correct or unset it",
        directory.display()
    );
    Ok(true)
}

/// The version of a package in the lock file.
fn locked(name: &str) -> Result<String> {
    let lock = std::fs::read_to_string(root().join("Cargo.lock")).context("reading Cargo.lock")?;
    let mut lines = lock.lines();
    lines.find(|line| *line == format!("name = \"{name}\"")).with_context(|| format!("{name} is not in Cargo.lock"))?;
    let version = lines.next().and_then(|line| line.strip_prefix("version = \"")?.strip_suffix('"'));
    Ok(version.with_context(|| format!("{name} has no version in Cargo.lock"))?.to_string())
}

/// Lets RocksDB compute checksums in hardware. In software, they take about 8 % of the CPU time of batches of 2 KiB writes.
/// On arm64, RocksDB detects the instructions at run time. SSE 4.2 is part of x86-64-v2, and `raft-disk` rejects a CPU that
/// lacks it. PCLMULQDQ is part of no level, so it is not used.
const X86_FEATURES: &str = "-C target-feature=+sse4.2";

/// Builds the static library, unless it is in the cache. `advice` is printed before a build.
///
/// The compiler gets the files in groups, as in RocksDB's `unity.a` target. Most of its time goes to headers, which a group
/// reads only once.
fn compile(advice: &str, target: Option<&str>) -> Result<PathBuf> {
    let (bindings, sys) = (locked("rocksdb")?, locked("librocksdb-sys")?);
    let variant = target.unwrap_or("unity");
    let directory = cache()?.join(format!("librocksdb-{sys}-{variant}"));
    if directory.join("librocksdb.a").exists() {
        return Ok(directory);
    }
    eprintln!("{advice}");
    // A separate package builds nothing else, and its separate directory lets an interrupted build continue.
    let scratch = cache()?.join(format!("build-{sys}-{variant}"));
    std::fs::create_dir_all(scratch.join("src"))?;
    std::fs::write(scratch.join("src/lib.rs"), "")?;
    let manifest = format!(
        "[package]\nname = \"rocksdb-once\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\n[dependencies]\n\
         rocksdb = {{ version = \"={bindings}\", default-features = false, features = [\"bindgen-runtime\"] }}\n\n[workspace]\n\n\
         [patch.crates-io]\nlibrocksdb-sys.path = \"sys\"\n"
    );
    std::fs::write(scratch.join("Cargo.toml"), &manifest)?;
    write_unity_copy(&scratch.join("sys"))?;
    let mut command = cargo();
    command.args(["build", "--release", "-p", "librocksdb-sys", "--manifest-path"]).arg(scratch.join("Cargo.toml"));
    command.arg("--target-dir").arg(scratch.join("target"));
    command.env_remove("ROCKSDB_LIB_DIR").env_remove("CARGO_TARGET_DIR").env_remove("CARGO_ENCODED_RUSTFLAGS");
    command.args(target.map(|triple| format!("--target={triple}"))).envs(crate::cross::VARIABLES);
    let features = if target.is_none() && cfg!(target_arch = "x86_64") { X86_FEATURES } else { "" };
    command.env("RUSTFLAGS", format!("{} {features}", std::env::var("RUSTFLAGS").unwrap_or_default()).trim());
    // Suppress warnings in RocksDB's source, which Cargo prints for a patched crate.
    command.env("CXXFLAGS", format!("-w {}", std::env::var("CXXFLAGS").unwrap_or_default()).trim());
    step("building RocksDB, once", "about 13 min on 2 cores", &mut command)?;
    let library = find(&scratch.join("target"))
        .context("the RocksDB build left no librocksdb.a; remove the cache directory and try again")?;
    std::fs::create_dir_all(&directory)?;
    let temporary = directory.join("librocksdb.a.new");
    std::fs::copy(library, &temporary)?;
    std::fs::rename(temporary, directory.join("librocksdb.a"))?;
    std::fs::remove_dir_all(&scratch)?;
    Ok(directory)
}

fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Copies the crate `librocksdb-sys`, and makes its build script compile groups of files. An existing copy is kept.
fn write_unity_copy(copy: &Path) -> Result<()> {
    if copy.exists() {
        return Ok(());
    }
    let partial = copy.with_extension("partial");
    step("copying RocksDB's source", "seconds", Command::new("cp").arg("-rT").arg(sys_source()?).arg(&partial))?;
    let list = partial.join("rocksdb_lib_sources.txt");
    let files = std::fs::read_to_string(&list).with_context(|| format!("reading {}", list.display()))?;
    let mut names = Vec::new();
    for (i, unit) in unity_units(&files).into_iter().enumerate() {
        let name = format!("unity_{i}.cc");
        std::fs::write(partial.join("rocksdb").join(&name), unit)?;
        names.push(name);
    }
    std::fs::write(list, names.join("\n"))?;
    Ok(std::fs::rename(partial, copy)?)
}

/// The directory of the locked version of `librocksdb-sys`, which Cargo downloads if necessary.
fn sys_source() -> Result<PathBuf> {
    let mut command = cargo();
    command.args(["metadata", "--format-version=1", "--locked", "--filter-platform=host-tuple"]).current_dir(root());
    let output = command.stderr(Stdio::inherit()).output().context("running cargo metadata")?;
    ensure!(output.status.success(), "cargo metadata failed");
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let package = metadata["packages"].as_array().into_iter().flatten().find(|one| one["name"] == "librocksdb-sys");
    let directory = package.and_then(|package| Path::new(package["manifest_path"].as_str()?).parent());
    Ok(directory.context("cargo metadata does not list librocksdb-sys")?.to_owned())
}

/// The text of each group, from a list of files.
fn unity_units(files: &str) -> Vec<String> {
    // The crate has its own version of this file.
    let files = files.split_whitespace().filter(|file| *file != "util/build_version.cc");
    let includes: Vec<String> = files.map(|file| format!("#include \"{file}\"\n")).collect();
    includes.chunks(FILES_PER_UNIT).map(<[String]>::concat).collect()
}

/// The layout of Cargo's build directory changes between its versions.
fn find(directory: &Path) -> Option<PathBuf> {
    std::fs::read_dir(directory)
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .find_map(|path| if path.ends_with("out/librocksdb.a") { Some(path) } else { find(&path) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_units_include_each_file_once_and_in_order() {
        let files: Vec<String> = (0..=FILES_PER_UNIT).map(|i| format!("db/{i}.cc")).collect();
        let units = unity_units(&format!("util/build_version.cc\n{}\n", files.join("\n")));
        assert_eq!(units.iter().map(|unit| unit.lines().count()).collect::<Vec<_>>(), [FILES_PER_UNIT, 1]);
        assert_eq!(units.concat().replace("#include \"", "").replace("\"\n", " ").trim(), files.join(" "));
    }

    #[test]
    fn the_library_is_found_at_any_depth() {
        let dir = tempfile::tempdir().unwrap();
        let library = dir.path().join("release/build/librocksdb-sys/1a2b/out/librocksdb.a");
        std::fs::create_dir_all(library.parent().unwrap()).unwrap();
        std::fs::write(&library, "").unwrap();
        assert_eq!(find(dir.path()), Some(library));
    }
}
