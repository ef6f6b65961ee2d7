//! `cargo xtask bench network`: Services, Ingress, DNS and encryption, each compared with a peer in the same run.

mod encryption;
mod peers;
mod programming;
mod proxy;
mod traffic;

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use testkit::dev::Dev;

const WORKER_MB_MAX: f64 = 50.0;
/// How long the cluster is left alone before its memory is read.
const SETTLE: Duration = Duration::from_secs(12);
const PARTS: [&str; 6] = ["memory", "encryption", "throughput", "ingress", "dns", "programming"];

/// A bound on Balsa's figure divided by the peer's.
enum Target {
    AtLeast(f64),
    AtMost(f64),
}

struct Row {
    what: &'static str,
    balsa: f64,
    peer: (&'static str, f64),
    target: Target,
}

impl Row {
    fn ratio(&self) -> f64 {
        self.balsa / self.peer.1
    }

    fn is_met(&self) -> bool {
        match self.target {
            Target::AtLeast(bound) => self.ratio() >= bound,
            Target::AtMost(bound) => self.ratio() <= bound,
        }
    }

    fn line(&self) -> String {
        let target = match self.target {
            Target::AtLeast(bound) => format!(">= {bound}"),
            Target::AtMost(bound) => format!("<= {bound}"),
        };
        let Row { what, balsa, peer: (peer, theirs), .. } = self;
        let result = if self.is_met() { "met" } else { "MISSED" };
        format!("{what:<30} {balsa:>10.1} {theirs:>10.1} {peer:<12} {:>6.2} {target:>7}  {result}", self.ratio())
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// A process that is stopped when this is dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command, log: &Path) -> Result<Running> {
        let log = std::fs::File::create(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(Running(command.spawn().with_context(|| format!("starting {command:?}"))?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // SIGTERM, so that nginx stops its worker processes.
        let pid = nix::unistd::Pid::from_raw(self.0.id() as i32);
        if nix::sys::signal::kill(pid, nix::sys::signal::SIGTERM).is_ok() {
            drop(self.0.wait());
        }
    }
}

/// The cluster under test. All traffic stays on its link.
struct Lab<'a> {
    dev: &'a Dev,
    tag: String,
    slot: u64,
}

impl Lab<'_> {
    /// Host 21 is worker-1, and host 254 is this machine.
    fn address(&self, host: u8) -> String {
        format!("10.128.{}.{host}", self.slot)
    }

    fn namespace(&self, member: &str) -> String {
        format!("/run/netns/balsa-{}-{member}", self.tag)
    }

    fn inside(&self, member: &str, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(member))).arg(program);
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dev.dir.with_file_name(name)
    }
}

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Parts to run, comma-separated.
    #[arg(long, value_delimiter = ',', value_parser = PARTS, default_values = PARTS)]
    only: Vec<String>,
    /// Directory with kube-proxy and kubectl.
    #[arg(long)]
    kubernetes: PathBuf,
}

pub(crate) fn bench(balsa: &Path, flags: &Flags) -> Result<()> {
    let parts = Vec::from_iter(flags.only.iter().map(String::as_str));
    let rows = Dev::temporary(balsa, "network", |dev| measure(dev, &parts, &flags.kubernetes))?;
    let linked = if std::env::var_os("ROCKSDB_LIB_DIR").is_some() { ", RocksDB from ROCKSDB_LIB_DIR" } else { "" };
    println!("\n3 masters, 3 workers, release build{linked}; medians of alternating rounds");
    println!("{:<30} {:>10} {:>10} {:<12} {:>6} {:>7}", "", "Balsa", "peer", "", "ratio", "target");
    rows.iter().for_each(|row| println!("{}", row.line()));
    match rows.iter().filter(|row| !row.is_met()).map(|row| row.what).collect::<Vec<_>>() {
        missed if missed.is_empty() => Ok(()),
        missed => bail!("targets missed: {}", missed.join("; ")),
    }
}

fn measure(dev: &Dev, parts: &[&str], kubernetes: &Path) -> Result<Vec<Row>> {
    let topology = dev.topology()?;
    if topology["runtime"] != "containerd" {
        bail!("bench network needs root and containerd");
    }
    let tag = topology["tag"].as_str().context("topology.json has no tag")?.into();
    let lab = Lab { dev, tag, slot: topology["slot"].as_u64().context("topology.json has no slot")? };
    let mut rows = Vec::new();
    let mut add = |part: &str, measure: &dyn Fn() -> Result<Vec<Row>>| {
        if parts.contains(&part) {
            eprintln!("== {part}");
            rows.extend(measure()?.into_iter().inspect(|row| eprintln!("{}", row.line())));
        }
        Ok::<(), anyhow::Error>(())
    };
    add("memory", &|| {
        std::thread::sleep(SETTLE);
        let balsa = crate::dev_cluster::idle::largest(&dev.dir, "worker")?;
        Ok(vec![Row { what: "idle worker, MB", balsa, peer: ("limit", WORKER_MB_MAX), target: Target::AtMost(1.0) }])
    })?;
    add("encryption", &|| encryption::measure(&lab))?;
    add("throughput", &|| Ok(vec![traffic::throughput(&lab)?]))?;
    let api = programming::Api::start(&lab, kubernetes)?;
    add("ingress", &|| proxy::measure(&lab, &api))?;
    if parts.contains(&"dns") || parts.contains(&"programming") {
        let services = api.create_services(&lab)?;
        add("dns", &|| Ok(vec![traffic::dns(&lab, &services)?]))?;
        add("programming", &|| programming::measure(&lab, &api, &services, kubernetes))?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_bounds_the_ratio_from_one_side() {
        let is_met = |balsa: f64, target: Target| Row { what: "", balsa, peer: ("", 100.0), target }.is_met();
        assert!(is_met(80.0, Target::AtLeast(0.8)) && !is_met(79.0, Target::AtLeast(0.8)));
        assert!(is_met(50.0, Target::AtMost(0.5)) && !is_met(51.0, Target::AtMost(0.5)));
    }
}
