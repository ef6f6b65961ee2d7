//! The checks on a stock host: Debian 13 as a provider delivers it, with a master and a worker under systemd.
//!
//! It has AppArmor, systemd-networkd, systemd-resolved, its own containerd, and ufw with the ports 22, 80 and 443.
//! Each part starts from a new disk, and follows the manual literally.

mod steps;

use super::machine::{Machine, Size};
use super::{image, wait};
use crate::{binary, older_versions, package, root, setup};
use anyhow::{Context, Result, ensure};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use steps::Step;
use testkit::dev::{http, output};

pub(super) const PARTS: [(&str, &[Step]); 2] = [("first run", steps::FIRST_RUN), ("upgrades", steps::UPGRADES)];
const PACKAGES: &str = "linux-image-cloud-amd64,tiny-initramfs,systemd,systemd-sysv,systemd-resolved,dbus,apparmor,ufw,\
                        containerd,ca-certificates,curl,e2fsprogs,buildah,netavark,busybox-static,kubectl";
/// A master has a high priority, so on one emulated CPU an unoptimized one starves the worker.
const SIZE: Size = Size { n_cpus: 2, memory_mib: 3072 };
/// Installing Docker takes longest.
const COMMAND_MAX: Duration = Duration::from_secs(900);
const HOST: &str = "shop.example.com";
const PAGE: &str = "Hello from the API\n";
/// The guest's port of Docker's container.
const DOCKER_PORT: u16 = 8081;

pub(super) struct Host {
    machine: Machine,
    /// The ports of this host's loopback address that lead to the guest's ports 80 and `DOCKER_PORT`.
    ports: [u16; 2],
}

impl Host {
    /// Runs the lines of a script as root in the project's directory, and stops at the first that fails.
    fn run(&self, script: &str) -> Result<String> {
        let lines =
            Vec::from_iter(script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')));
        let start = "export HOME=/root DEBIAN_FRONTEND=noninteractive; set -e; cd /root/shop";
        self.machine.run_within(&format!("{start}; {}", lines.join("; ")), COMMAND_MAX)
    }

    fn kubectl(&self, arguments: &str) -> Result<String> {
        self.run(&format!("kubectl --kubeconfig /var/lib/balsa/admin.kubeconfig {arguments}"))
    }

    /// Requests a page from outside, through the firewall.
    fn request(&self, port: u16) -> Result<()> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let page = http(stream, ("GET", HOST, "/"), "")?;
        ensure!(page == PAGE, "the page is {page:?}");
        Ok(())
    }

    fn visit(&self) -> Result<()> {
        self.request(self.ports[0])
    }

    fn wait_for_site(&self) -> Result<()> {
        wait("the site", || self.visit().map(Some))
    }

    /// Runs a script whose last line is `reboot`.
    fn run_and_reboot(&self, script: &str) -> Result<()> {
        let before = script.trim_end().strip_suffix("reboot").context("the script does not end with a reboot")?;
        let boot = self.machine.wait_for_boot("")?;
        // The console must respond before the machine stops.
        self.run(&format!("{before}systemd-run --on-active=1 systemctl reboot"))?;
        self.machine.wait_for_boot(&boot).map(drop)
    }
}

/// The shell block of a page of the manual that contains `text`.
fn block(page: &str, text: &str) -> Result<String> {
    let manual = std::fs::read_to_string(root().join(page))?;
    let mut blocks = manual.split("```").filter_map(|part| part.strip_prefix("sh\n"));
    Ok(blocks.find(|block| block.contains(text)).with_context(|| format!("{page} has no block with {text:?}"))?.into())
}

fn build_disk(dir: &Path, needs_older: bool) -> Result<()> {
    let base = image::base("important", PACKAGES, include_str!("archive.sh"))?;
    let current = package::build_deb(&binary(), &dir.join("package"))?;
    let (mut packages, mut programs) = (vec![(current, "root/shop")], vec![binary()]);
    if needs_older {
        let older = older_versions::previous(&setup::prepare_local(setup::Purpose::Build)?)?;
        let deb = package::build_released(&older, older_versions::PREVIOUS.commit, &dir.join("older"))?;
        packages.push((deb, "srv/older"));
        programs.push(older);
    }
    image::unpack(dir, &base, &programs, "")?;
    output(Command::new("sh").args(["-c", include_str!("disk.sh")]).current_dir(dir), "")?;
    for (package, place) in packages {
        let place = dir.join("root").join(place);
        std::fs::create_dir_all(&place)?;
        std::fs::copy(&package, place.join(package.file_name().context("a package has a name")?))?;
    }
    image::pack(dir, "8G")
}

fn boot(dir: &Path) -> Result<Host> {
    let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
    let ports = [listeners[0].local_addr()?.port(), listeners[1].local_addr()?.port()];
    drop(listeners);
    let forwards = format!("hostfwd=tcp:127.0.0.1:{}-:80,hostfwd=tcp:127.0.0.1:{}-:{DOCKER_PORT}", ports[0], ports[1]);
    Ok(Host { machine: Machine::boot(dir, SIZE, &forwards)?, ports })
}

/// Runs one part, with its files in `dir`.
pub(super) fn run(dir: &Path, part: &str, steps: &[Step]) -> Result<()> {
    let began = Instant::now();
    eprintln!("== {part}: building the disk and booting (about 3 min)");
    build_disk(dir, part == "upgrades")?;
    let host = boot(dir)?;
    for (name, step) in steps {
        let started = Instant::now();
        let seen = step(&host).with_context(|| format!("{part}: {name}")).inspect_err(|_| {
            let logs = "journalctl -u balsa-master -u balsa-worker -n 60 --no-pager; balsa get events -A";
            eprintln!("{}", host.run(logs).unwrap_or_else(|error| error.to_string()));
        })?;
        println!("{part}: {name}: {seen} ({} s)", started.elapsed().as_secs());
    }
    println!("{part}: passed in {} min", began.elapsed().as_secs().div_ceil(60));
    Ok(())
}
