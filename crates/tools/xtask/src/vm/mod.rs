//! `cargo xtask vm`: runs the packaged worker on Debian 13, with systemd and cgroup v2. The master runs on this host,
//! except in the checks of `stock`.

mod backups;
mod checks;
mod image;
mod machine;
mod quotas;
mod s3;
mod stock;
mod wireguard;

use crate::setup::{self, Purpose};
use anyhow::{Context, Result, bail};
use machine::{MASTER, Machine};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::dev::{Dev, output};

/// An emulated machine is about twenty times slower than its host.
const WAIT_MAX: Duration = Duration::from_secs(600);
const IMAGE: &str = "registry.local/busybox:1";
const CONFIG: &str = "/etc/balsa/worker.yaml";

/// A cluster whose only worker is the virtual machine.
struct Lab<'a> {
    dev: &'a Dev,
    machine: Machine,
    s3: s3::Server,
}

fn wait<T>(what: &str, attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    testkit::dev::wait_within(WAIT_MAX, Duration::from_secs(1), what, attempt)
}

impl Lab<'_> {
    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let mut kubectl = Command::new(std::env::var_os("KUBECTL").unwrap_or_else(|| "kubectl".into()));
        kubectl.env("KUBECONFIG", self.dev.dir.join("kubeconfig"));
        output(kubectl.env("KUBECACHEDIR", self.dev.dir.join("kubectl-cache")).args(arguments), "")
    }

    fn until(&self, kind: &str, name: &str, is_done: impl Fn(&Value) -> bool) -> Result<Value> {
        wait(&format!("{kind} {name}"), || {
            let object = self.dev.json(&["get", kind, name])?;
            if !is_done(&object) {
                bail!("its status is {}", object["status"]);
            }
            Ok(Some(object))
        })
    }

    fn ready(&self, name: &str) -> Result<Value> {
        self.until("pod", name, |pod| pod["status"]["containerStatuses"][0]["ready"] == true)
    }

    fn delete_pods(&self, names: &[&str]) -> Result<()> {
        self.dev.run(&[&["delete", "pod"], names].concat())?;
        wait("the pods to be deleted", || {
            Ok(names.iter().all(|name| self.dev.run(&["get", "pod", name]).is_err()).then_some(()))
        })
    }

    fn import_image(&self, socket: &str) -> Result<()> {
        let import = format!("ctr -a {socket} -n k8s.io images import /root/busybox.tar");
        wait("containerd", || self.machine.run(&import).map(Some)).map(drop)
    }

    fn join(&self) -> Result<()> {
        let token = self.dev.json(&["token"])?;
        let token = token["worker"].as_str().context("the cluster has a worker token")?;
        // The master's certificate has its name, and not the address at which the guest reaches it.
        self.machine.run(&format!("echo '{MASTER} master-1' >> /etc/hosts"))?;
        self.machine.run(&format!("balsa join master-1:6443 --token {token} --name vm --address 10.0.2.15"))?;
        // An eviction would sometimes stop the memory hog before it reaches the limit that its check is about.
        self.machine.run(&format!("echo 'eviction: {{memoryAvailable: 0Mi}}' >> {CONFIG}"))?;
        self.machine
            .run(&format!("echo 'reserved: {{memory: 400Mi}}' >> {CONFIG}; systemctl enable --now balsa-worker"))?;
        self.import_image("/run/balsa/*/containerd.sock")?;
        self.until_node_is_ready()
    }

    fn until_node_is_ready(&self) -> Result<()> {
        let is_ready = |one: &Value| one["type"] == "Ready" && one["status"] == "True";
        self.until("node", "vm", |node| {
            node["status"]["conditions"].as_array().is_some_and(|all| all.iter().any(is_ready))
        })
        .map(drop)
    }
}

fn check(dev: &Dev, dir: &Path, names: &[&str]) -> Result<()> {
    dev.run(&["dev", "up", "--masters", "1", "--workers", "0"])?;
    let archive = dir.join("busybox.tar").display().to_string();
    dev.run(&["dev", "image", IMAGE, "/bin/busybox", "/usr/bin/chattr", "/usr/bin/lsattr", "--out", &archive])?;
    let s3 = s3::Server::start(&dir.join("s3"))?;
    eprintln!("== installing the package (about 1 min)");
    image::build(dir)?;
    let status = dev.json(&["status"])?;
    let master = status["members"][0]["apiAddress"].as_str().and_then(|address| address.rsplit_once(':'));
    eprintln!("== booting (about 2 min)");
    let lab =
        Lab { dev, machine: Machine::boot_worker(dir, master.context("the master has an address")?, s3.port)?, s3 };
    let run_all = || {
        lab.join()?;
        for (name, check) in checks::ALL.into_iter().filter(|(name, _)| names.is_empty() || names.contains(name)) {
            let started = Instant::now();
            let seen = check(&lab).context(name)?;
            println!("{name}: {seen} ({} s)", started.elapsed().as_secs());
        }
        Ok(())
    };
    run_all().inspect_err(|_| {
        let journal = lab.machine.run("journalctl -u balsa-worker -n 40 --no-pager");
        eprintln!("{}\n{}", journal.unwrap_or_default(), dev.run(&["get", "events"]).unwrap_or_default());
    })
}

/// Runs the checks with these names, or else all, on the release binary as it is.
pub(crate) fn run(names: &[&str]) -> Result<()> {
    let of_worker = checks::ALL.map(|(name, _)| name);
    let known = [&of_worker[..], &stock::PARTS.map(|(name, _)| name)].concat();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        bail!("{unknown:?} is not a check; the checks are {known:?}");
    }
    setup::prepare_local(Purpose::Vm)?;
    let is_wanted = |name: &str| names.is_empty() || names.contains(&name);
    if of_worker.into_iter().any(is_wanted) {
        let dir = testkit::dev::new_temp_dir("vm")?;
        let dev = Dev { dir: dir.join("cluster"), binary: crate::binary() };
        let result = check(&dev, &dir, names);
        let removed = dev.run(&["dev", "down"]).and_then(|_| Ok(std::fs::remove_dir_all(&dir)?));
        result.and(removed)?;
    }
    for (part, steps) in stock::PARTS.into_iter().filter(|(part, _)| is_wanted(part)) {
        let dir = testkit::dev::new_temp_dir("vm")?;
        let result = stock::run(&dir, part, steps);
        let removed = std::fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()));
        // A failed check matters more than a failed cleanup.
        result?;
        removed?;
    }
    Ok(())
}
