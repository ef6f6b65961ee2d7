//! Installs what is needed besides the Rust toolchain: packages of the distribution, and programs from conda-forge.

use crate::{jemalloc, rocksdb, step};
use anyhow::{Context, Result, bail, ensure};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What is going to be done; each needs what those before it need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Build,
    /// A cluster of real containers.
    Run,
    Test,
    /// The virtual machine of `vm`.
    Vm,
    /// The peers and load generators of `bench network`.
    BenchNetwork,
}

pub(crate) struct Setup {
    pub(crate) rocksdb: rocksdb::Library,
    /// Without it, Cargo compiles jemalloc.
    jemalloc: Option<PathBuf>,
}

impl Setup {
    /// Passes the locations of the prebuilt RocksDB and jemalloc to a command that runs Cargo.
    pub(crate) fn link_libraries(&self, command: &mut Command) {
        self.rocksdb.link(command);
        if let Some(archive) = &self.jemalloc {
            command.env("JEMALLOC_OVERRIDE", archive);
        }
    }
}

/// Prepares the build of a package or a benchmark, which links the RocksDB that users get.
pub(crate) fn prepare(purpose: Purpose) -> Result<Setup> {
    packages(purpose)?;
    Ok(Setup { rocksdb: rocksdb::for_distribution(None)?, jemalloc: None })
}

/// The same for a package of another architecture.
pub(crate) fn prepare_cross(triple: &str) -> Result<Setup> {
    Ok(Setup { rocksdb: rocksdb::for_distribution(Some(triple))?, jemalloc: None })
}

/// Prepares a build that runs only on this host, such as that of the demo or the tests.
pub(crate) fn prepare_local(purpose: Purpose) -> Result<Setup> {
    packages(purpose)?;
    Ok(Setup { rocksdb: rocksdb::for_this_host()?, jemalloc: jemalloc::for_this_host()? })
}

/// Installs the packages of a cross build or a benchmark, each given with a program that it contains.
pub(crate) fn prepare_programs(tools: &[(&str, &str)]) -> Result<()> {
    packages(Purpose::Build)?;
    let names: Vec<&str> = tools.iter().filter(|(program, _)| !exists(program)).map(|(_, package)| *package).collect();
    if names.is_empty() {
        return Ok(());
    }
    if !can_install() {
        bail!("packages are missing; as root, {}", host_os::packages::advice(&names));
    }
    step("package lists", "seconds", Command::new("apt-get").args(["update", "-qq"]))?;
    step("packages", "a minute", &mut installing(&names))
}

fn is_root() -> bool {
    Command::new("id").arg("-u").output().is_ok_and(|output| output.stdout.starts_with(b"0"))
}

pub(crate) fn can_install() -> bool {
    is_root() && exists("apt-get")
}

pub(crate) fn exists(name: &str) -> bool {
    Command::new("sh").args(["-c", &format!("command -v {name}")]).output().is_ok_and(|output| output.status.success())
}

fn has_libclang() -> bool {
    let folders = ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/lib"];
    let llvm = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path().join("lib"));
    let all = folders.iter().map(PathBuf::from).chain(llvm).chain(std::env::var_os("LIBCLANG_PATH").map(PathBuf::from));
    let holds = |folder: PathBuf| {
        let names = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
        let is_it = |name: &str| name.starts_with("libclang.so") || name.starts_with("libclang-");
        names.map(|name| name.to_string_lossy().into_owned()).any(|name| is_it(&name) && !name.contains("cpp"))
    };
    // Programs that use the library bring it without the compiler's own headers.
    let headers = "ls /usr/lib/llvm*/lib/clang/*/include/stdbool.h /usr/lib*/clang/*/include/stdbool.h | grep -q .";
    let has_headers = || Command::new("sh").args(["-c", headers]).output().is_ok_and(|output| output.status.success());
    all.into_iter().any(holds) && (std::env::var_os("LIBCLANG_PATH").is_some() || has_headers())
}

/// The packages that the images of the demo's application are made from.
const APPLICATION: [&str; 4] = ["nginx", "libnginx-mod-http-lua", "lua-nginx-redis", "redis-server"];

fn has_application() -> bool {
    ["/usr/sbin/nginx", "/usr/share/lua/5.1/nginx/redis.lua", "/usr/bin/redis-server"]
        .iter()
        .all(|path| Path::new(path).exists())
}

/// A directory whose files complete the host's /usr with the demo's application. It is empty if that is installed.
pub(crate) fn application_files() -> Result<PathBuf> {
    const UNPACK: &str = r#"
        mkdir -p "$0/usr"; cd "$0"
        [ $# != 0 ] || exit 0
        apt-get update -qq
        apt-get install -qq --print-uris --no-install-recommends "$@" >uris
        awk '{sub(/_.*/, "", $2); print $2}' uris | xargs -r apt-get download -qq -o APT::Sandbox::User=root
        for package in *.deb; do dpkg -x "$package" .; rm "$package"; done
        [ ! -d lib ] || cp -a lib usr
    "#;
    let directory = cache()?.join("demo-files");
    if directory.exists() {
        std::fs::remove_dir_all(&directory)?;
    }
    let missing = if has_application() { &[][..] } else { &APPLICATION };
    ensure!(missing.is_empty() || can_install(), "its images are made from Debian's packages {}", missing.join(", "));
    step(
        "unpacking nginx and Redis",
        "seconds",
        Command::new("sh").args(["-ec", UNPACK]).arg(&directory).args(missing),
    )?;
    Ok(directory.join("usr"))
}

/// The sandbox's program is always static.
fn has_static_libc() -> bool {
    let found = Command::new("cc").arg("-print-file-name=libc.a").output();
    found.is_ok_and(|output| output.stdout.starts_with(b"/"))
}

fn has_cni() -> bool {
    ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"].iter().any(|folder| Path::new(folder).join("bridge").exists())
}

fn has_python_grpc() -> bool {
    let imported = Command::new("/usr/bin/python3").args(["-c", "import grpc, google.protobuf"]).output();
    imported.is_ok_and(|output| output.status.success())
}

/// What is missing for `purpose`, as (first purpose that needs it, package). An installed containerd or
/// runc is kept, wherever it came from.
fn missing(purpose: Purpose) -> Vec<(Purpose, &'static str)> {
    let busybox = || Path::new("/bin/busybox").exists();
    let has = |path: &str| Path::new(path).exists();
    let table: [(Purpose, bool, &[&str]); 37] = [
        (Purpose::Build, has_libclang(), &["libclang-dev"]),
        (Purpose::Build, exists("g++"), &["g++"]),
        (Purpose::Build, has_static_libc(), &["libc6-dev"]),
        (Purpose::Run, exists("containerd") && exists("ctr"), &["containerd"]),
        (Purpose::Run, jemalloc::installed().is_some(), &["libjemalloc-dev"]),
        (Purpose::Run, exists("runc"), &["runc"]),
        (Purpose::Run, exists("crun"), &["crun"]),
        (Purpose::Test, has_cni(), &["containernetworking-plugins"]),
        (Purpose::Run, exists("nft"), &["nftables"]),
        (Purpose::Run, exists("ip"), &["iproute2"]),
        (Purpose::Test, exists("sysctl"), &["procps"]),
        // The demo's and the tests' image is made of it.
        (Purpose::Run, busybox(), &["busybox-static"]),
        // The chaos scenarios name these files by their installed paths. The demo only unpacks them.
        (Purpose::Test, has_application(), &APPLICATION),
        (
            Purpose::Vm,
            exists("qemu-system-x86_64") && exists("mmdebstrap") && exists("mke2fs"),
            &["qemu-system-x86", "mmdebstrap", "e2fsprogs"],
        ),
        (Purpose::BenchNetwork, has("/usr/sbin/dnsmasq"), &["dnsmasq-base"]),
        (Purpose::BenchNetwork, exists("dnsperf"), &["dnsperf"]),
        (
            Purpose::BenchNetwork,
            has("/usr/sbin/haproxy") && exists("h2load"),
            &["haproxy", "nghttp2-client", "openssl"],
        ),
        (Purpose::BenchNetwork, has("/usr/bin/iperf3"), &["iperf3"]),
        (Purpose::BenchNetwork, exists("wireguard-go") && exists("wg"), &["wireguard-go", "wireguard-tools"]),
        // The StatefulSet test runs it in containers.
        (Purpose::Test, has("/usr/lib/postgresql") && exists("pg_ctlcluster"), &["postgresql"]),
        (Purpose::Test, exists("prometheus") && exists("promtool"), &["prometheus"]),
        (Purpose::Test, has("/usr/bin/sqlite3"), &["sqlite3"]),
        (Purpose::Test, exists("restic") && has("/usr/sbin/mkfs.xfs"), &["restic", "xfsprogs", "e2fsprogs"]),
        (Purpose::Test, exists("rsync") && exists("setfacl") && exists("setfattr"), &["rsync", "acl", "attr"]),
        (Purpose::Test, exists("xz"), &["xz-utils"]),
        (Purpose::Test, exists("rpmbuild") && exists("mmdebstrap"), &["rpm", "mmdebstrap"]),
        (Purpose::Test, exists("pebble"), &["pebble"]),
        (Purpose::Test, exists("buildah") && exists("skopeo") && exists("openssl"), &["buildah", "skopeo", "openssl"]),
        (Purpose::Test, exists("docker-registry") && exists("iptables"), &["docker-registry", "iptables"]),
        (Purpose::Test, exists("faketime") && exists("jq"), &["faketime", "jq"]),
        (Purpose::Test, exists("systemd-analyze") && exists("socat"), &["systemd", "socat"]),
        (Purpose::Test, exists("curl") && exists("man"), &["curl", "man-db"]),
        (Purpose::Test, exists("chromium"), &["chromium", "fonts-dejavu-core"]),
        (Purpose::Test, exists("firefox-esr"), &["firefox-esr"]),
        (Purpose::Test, exists("prometheus-alertmanager"), &["prometheus-alertmanager"]),
        // The gRPC example in Python, and the stubs of the one in Go.
        (Purpose::Test, has_python_grpc(), &["python3-grpcio", "python3-protobuf"]),
        (
            Purpose::Test,
            exists("protoc") && exists("grpc_python_plugin"),
            &["protobuf-compiler", "protobuf-compiler-grpc"],
        ),
    ];
    let needed = table
        .into_iter()
        .filter(|(first, have, _)| *first <= purpose && !have && (*first != Purpose::Vm || purpose == Purpose::Vm));
    needed.flat_map(|(first, _, names)| names.iter().map(move |name| (first, *name))).collect()
}

/// A directory with all of `programs`: one of PATH, or else conda-forge's `packages`, installed into the cache.
pub(crate) fn conda_programs(programs: &[&str], packages: &[&str]) -> Result<PathBuf> {
    let prefix = cache()?.join(format!("conda-{}", packages.join("-")));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_all = |directory: &PathBuf| programs.iter().all(|name| directory.join(name).exists());
    if let Some(directory) = std::env::split_paths(&path).chain([prefix.join("bin")]).find(has_all) {
        return Ok(directory);
    }
    if !exists("micromamba") {
        bail!(
            "no directory of PATH contains {}; install micromamba, or run `conda install -c conda-forge {}`",
            programs.join(" and "),
            packages.join(" ")
        );
    }
    let mut install = Command::new("micromamba");
    install.args(["create", "-q", "-y", "-c", "conda-forge"]).args(packages).arg("-p").arg(&prefix);
    step(&packages.join(" and "), "a minute", &mut install)?;
    Ok(prefix.join("bin"))
}

/// The path of cargo-nextest, which is installed into the cache if it is missing.
pub(crate) fn nextest() -> Result<PathBuf> {
    const NAME: &str = "cargo-nextest";
    let directory = conda_programs(&[NAME], &[NAME]).context("run `cargo install --locked cargo-nextest`")?;
    Ok(directory.join(NAME))
}

/// The version of Docker Compose that the import is compared with. Another one in PATH may read files differently.
pub(crate) fn docker_compose() -> Result<PathBuf> {
    let prefix = cache()?.join("conda-docker-compose");
    let program = std::env::var_os("BALSA_DOCKER_COMPOSE").map_or(prefix.join("bin/docker-compose"), PathBuf::from);
    if !program.exists() {
        let mut install = Command::new("micromamba");
        install.args(["create", "-q", "-y", "-c", "conda-forge", "docker-compose=5.5", "-p"]).arg(&prefix);
        step("docker-compose", "a minute", &mut install).context("install micromamba, or set BALSA_DOCKER_COMPOSE")?;
    }
    Ok(program)
}

/// The directory in which Debian's Docker Engine is unpacked. Installing it would change this host's firewall.
pub(crate) fn docker_engine() -> Result<PathBuf> {
    const UNPACK: &str = r#"
        rm -rf "$0.partial"; mkdir -p "$0.partial"; cd "$0.partial"
        apt-get update -qq; apt-get download -qq -o APT::Sandbox::User=root docker.io tini
        # From Debian 13 on, the client and its builder have packages of their own.
        apt-get download -qq -o APT::Sandbox::User=root docker-cli docker-buildx 2>/dev/null || true
        for package in *.deb; do dpkg -x "$package" .; rm "$package"; done
        mv "$0.partial" "$0"
    "#;
    let directory = cache()?.join("docker-engine");
    if !directory.exists() {
        step("Docker Engine", "a minute", Command::new("sh").args(["-ec", UNPACK]).arg(&directory))?;
    }
    Ok(directory)
}

/// The directory with the images that the guide's project starts from, which are made from Debian's packages.
#[cfg(test)]
pub(crate) fn base_images() -> Result<PathBuf> {
    let directory = cache()?.join("base-images");
    if !directory.exists() {
        let script = crate::root().join("crates/tools/xtask/src/guide/base_images.sh");
        step("the guide's base images", "a minute", Command::new(script).arg(&directory))?;
    }
    Ok(directory)
}

/// PATH with kubectl, and outside the gate with Go, rclone and SeaweedFS. Missing programs are installed into the cache.
pub(crate) fn path_for_tests(is_long: bool) -> Result<OsString> {
    let mut directories: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    if std::env::var_os("KUBECTL").is_none() && !exists("kubectl") {
        let installed = conda_programs(&["kubectl"], &["kubernetes-client"]);
        directories.push(installed.context("the tests need kubectl 1.30 or newer, in PATH or named by KUBECTL")?);
    }
    if is_long && !exists("go") {
        directories.push(conda_programs(&["go"], &["go-nocgo"]).context("the test of the Go example needs Go")?);
    }
    if is_long && !exists("rclone") {
        directories.push(conda_programs(&["rclone"], &["rclone"]).context("the long tier needs rclone 1.65 or newer")?);
    }
    if is_long && !exists("weed") {
        directories.push(conda_programs(&["weed"], &["seaweedfs"]).context("the long tier needs SeaweedFS")?);
    }
    Ok(std::env::join_paths(directories)?)
}

/// The etcd server that is installed, if one is.
pub(crate) fn installed_etcd() -> Option<PathBuf> {
    let found = Command::new("sh").args(["-c", "command -v etcd"]).output().ok()?;
    let path = String::from_utf8_lossy(&found.stdout).trim().to_string();
    (!path.is_empty()).then(|| PathBuf::from(path))
}

/// The distribution's etcd server, installed when this is root and it can be; its service is not started.
pub(crate) fn etcd() -> Result<Option<PathBuf>> {
    if installed_etcd().is_none() && is_root() && exists("apt-get") {
        let mut install = installing(&["etcd-server"]);
        let listed = step("package lists", "seconds", Command::new("apt-get").args(["update", "-qq"]));
        let installed = listed.and_then(|()| step("etcd-server", "seconds", &mut install));
        if let Err(error) = installed {
            eprintln!("{error:#}");
        }
    }
    Ok(installed_etcd())
}

/// Installs what the distribution must provide, and says what first. Without root only what a build
/// needs is insisted on: clusters fall back to the process runtime.
fn packages(purpose: Purpose) -> Result<()> {
    let missing = missing(purpose);
    if missing.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = missing.iter().map(|(_, name)| *name).collect();
    let list = names.join(" ");
    if !can_install() {
        let advice = |purposes: &[Purpose]| {
            let names =
                Vec::from_iter(missing.iter().filter(|(first, _)| purposes.contains(first)).map(|(_, name)| *name));
            (!names.is_empty()).then(|| host_os::packages::advice(&names))
        };
        if let Some(advice) = advice(&[Purpose::Build]) {
            bail!("the build lacks packages; as root, {advice}");
        }
        if let Some(advice) = advice(&[Purpose::Run]) {
            eprintln!("Real containers need more packages; as root, {advice}.");
        }
        if missing.iter().any(|(first, _)| *first > Purpose::Run) {
            eprintln!(
                "The tests that lack a program are skipped. As root on Debian, this command installs them: {list}."
            );
        }
        return Ok(());
    }
    eprintln!("installing from the distribution: {list}");
    step("package lists", "seconds", Command::new("apt-get").args(["update", "-qq"]))?;
    step("packages", "a minute", &mut installing(&names))
}

/// Runs a command that installs packages, and keeps their services from starting, now and at the next boot. `$0` is the root.
///
/// deb-systemd-invoke and invoke-rc.d ask `policy-rc.d` before they start a service. An administrator's own file stays. No
/// such hook prevents enabling, so the links that enable units and init scripts are removed afterwards. The shell does that
/// also after Ctrl-C.
const QUIETLY: &str = r#"
    file=$0/usr/sbin/policy-rc.d ours='exit 101 # balsa'
    links() { find "$0"/etc/systemd/system "$0"/etc/systemd/user "$0"/etc/rc?.d -type l 2>/dev/null; }
    before=$(links)
    # Others can enable or mask a service meanwhile, so only those that are new count.
    known=$(echo null; ls "$0"/lib/systemd/system "$0"/lib/systemd/user "$0"/etc/init.d 2>/dev/null)
    restore() {
        if grep -qsx "$ours" "$file"; then rm "$file"; fi
        links | grep -vxF -e "$before" | while read -r link; do
            if echo "$known" | grep -qxF -e "$(basename "$(readlink "$link")")"; then continue; fi
            case $link in
                # A K link marks an init script as disabled, so that an upgrade of its package does not enable it.
                */rc?.d/S*) mv "$link" "${link%/*}/K${link##*/S}" ;;
                */systemd/*) rm "$link" ;;
            esac
        done
    }
    trap restore EXIT
    trap 'exit 130' INT TERM HUP
    [ -e "$file" ] || { printf '#!/bin/sh\n%s\n' "$ours" >"$file" && chmod 755 "$file"; } && "$@"
"#;

/// An installation that asks nothing, and waits for another one to end: a new machine may be updating itself.
fn installing(packages: &[&str]) -> Command {
    let mut install = Command::new("sh");
    install.args(["-c", QUIETLY, "/", "apt-get", "install", "-y", "-qq", "--no-install-recommends"]);
    install.args(["-o", "DPkg::Lock::Timeout=300"]).args(packages).env("DEBIAN_FRONTEND", "noninteractive");
    install
}

pub(crate) fn cache() -> Result<PathBuf> {
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let base = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
    Ok(base.context("neither XDG_CACHE_HOME nor HOME is set")?.join("balsa"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use testkit::dev::output;

    #[test]
    fn an_installation_enables_no_service_even_if_it_fails() {
        let dir = tempfile::tempdir().unwrap();
        let shell = |script: &str| output(Command::new("sh").args(["-ec", script]).current_dir(&dir), "").unwrap();
        shell("mkdir -p lib/systemd/system; touch lib/systemd/system/old");
        shell("mkdir -p usr/sbin etc/rc2.d etc/systemd/system/a.wants; ln -s x etc/systemd/system/a.wants/ssh.service");
        let install = "test -x usr/sbin/policy-rc.d && ln -s x etc/systemd/system/a.wants/nginx.service && \
                       ln -s x etc/systemd/system/redis.service && ln -s x etc/rc2.d/S01nginx; \
                       ln -s /lib/systemd/system/old etc/systemd/system/old; exit 3";
        let mut command = Command::new("sh");
        command.args(["-c", QUIETLY]).arg(dir.path()).args(["sh", "-c", install]).current_dir(&dir);
        assert_eq!(command.status().unwrap().code(), Some(3));
        assert_eq!(
            shell("find etc usr ! -type d | sort"),
            "etc/rc2.d/K01nginx\netc/systemd/system/a.wants/ssh.service\netc/systemd/system/old\n"
        );
    }
}
