//! `balsa deploy` on a development cluster, with buildah and another registry for the stock images.

use super::{REGISTRY_PORT, start_registry, write_project, write_stock_image};
use crate::cluster::{Cluster, binary};
use crate::images::{address, page, reconfigure, run};
use crate::monitoring::Running;
use crate::problems::operator::{Operator, REPORT_MAX};
use crate::workloads::cluster;
use generators::edits::{Entrance, Event, Messages, Outcome, Project, Run, World};
use nix::sys::signal::{Signal, kill};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use testkit::eventually;

const KINDS: &str = "ingresses,services,deployments,daemonsets,jobs,cronjobs,networkpolicies,persistentvolumeclaims";
/// A new version that runs, but is not ready, is within the deadline of its rollout for this long.
const START_MAX: Duration = Duration::from_secs(120);

pub(super) struct OnCluster {
    _registry: Running,
    registry_name: String,
    cluster: Cluster,
    operator: Operator,
    dir: tempfile::TempDir,
    has_pool: bool,
    n_requests: usize,
}

/// When a command is interrupted.
struct Interruption {
    /// After it has printed this many changes.
    n_changes: usize,
    delay: Duration,
    signal: Signal,
}

impl Interruption {
    /// The writes come in bursts between waits, so half of the interruptions follow a write at once.
    fn of(share: u64) -> Interruption {
        let delay = Duration::from_millis(share.saturating_sub(50) * 160);
        Interruption {
            n_changes: 1 + share as usize % 50 / 13,
            delay,
            signal: [Signal::SIGKILL, Signal::SIGINT][share as usize % 2],
        }
    }

    fn has_enough_changes(&self, output: &str) -> bool {
        let is_change = |line: &&str| ["Created ", "Updated ", "Deleted "].iter().any(|start| line.starts_with(start));
        output.lines().filter(is_change).count() >= if self.delay.is_zero() { self.n_changes } else { 1 }
    }
}

impl OnCluster {
    pub(super) fn start(test: &str, has_pool: bool) -> Option<OnCluster> {
        let n_hosts = if has_pool { 3 } else { 1 };
        let (cluster, dir) = (cluster(test, n_hosts, n_hosts)?, tempfile::tempdir().unwrap());
        let (server, mirrors) = (address(&cluster, "master-1"), dir.path().join("mirrors"));
        let registry = start_registry(&cluster.namespace("master-1"), &server, dir.path());
        let name = format!("{server}:{REGISTRY_PORT}");
        std::fs::create_dir_all(mirrors.join(&name)).unwrap();
        std::fs::write(mirrors.join(&name).join("hosts.toml"), format!("server = \"http://{name}\"\n[host]\n"))
            .unwrap();
        for n in 1..=n_hosts {
            reconfigure(&cluster, &format!("worker-{n}"), |settings| settings["registries"] = mirrors.to_str().into());
        }
        if !has_pool {
            let patch = r#"{"data": {"loadBalancerPool": null}}"#;
            cluster.kubectl(&["-n", "kube-system", "patch", "configmap", "balsa-network", "-p", patch], "");
        }
        let operator = Operator::of(&cluster);
        Some(OnCluster { _registry: registry, registry_name: name, cluster, operator, dir, has_pool, n_requests: 0 })
    }

    fn items(&self, project: &str, kinds: &str) -> Vec<Value> {
        let mut list: Value = self.cluster.kubectl(&["-n", project, "get", kinds, "-o", "json"], "").parse().unwrap();
        serde_json::from_value(list["items"].take()).unwrap()
    }

    fn app(&self, project: &str, words: &[&str]) -> Result<String, String> {
        run(Command::new(binary())
            .args(["app", words[0], "-n", project, "--dir"])
            .arg(&self.cluster.dir)
            .args(&words[1..]))
    }

    fn running_pod(&self, project: &str, service: &str) -> Value {
        let is_own = |pod: &Value| {
            pod["spec"]["containers"][0]["name"] == service.replace('_', "-") && pod["status"]["phase"] == "Running"
        };
        self.items(project, "pods").into_iter().find(is_own).unwrap()
    }

    fn move_volume(&self, project: &str, volume: &str) {
        let mounts_it =
            |pod: &Value| pod["spec"]["volumes"].to_string().contains(&format!("\"claimName\":\"{volume}\""));
        let pod = self
            .items(project, "pods")
            .into_iter()
            .find(|pod| mounts_it(pod) && pod["status"]["phase"] == "Running")
            .unwrap();
        let target = if pod["spec"]["nodeName"] == "worker-1" { "worker-2" } else { "worker-1" };
        self.cluster.ok(&["volume", "move", &format!("{project}/{volume}"), "--to", target]);
    }

    /// Waits until every Deployment is available, and has been for long enough to get traffic.
    fn wait_for_services(&self) {
        let is_available = |one: &Value| one["status"]["availableReplicas"] == 1 && one["status"]["replicas"] == 1;
        for _ in 0..2 {
            std::thread::sleep(Duration::from_secs(3));
            eventually("the services", || {
                ["shop", "blog"].iter().flat_map(|name| self.items(name, "deployments")).all(|one| is_available(&one))
            });
        }
    }

    /// Every node serves the hosts, and without a pool also the ports.
    fn address(&mut self, project: &str, entrance: &Entrance) -> Option<String> {
        self.n_requests += 1;
        let (Entrance::Port(port), true) = (entrance, self.has_pool) else {
            return Some(address(
                &self.cluster,
                &format!("worker-{}", if self.has_pool { 1 + self.n_requests % 3 } else { 1 }),
            ));
        };
        self.items(project, "services").iter().find_map(|service| {
            let address = service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str()?;
            service["spec"]["ports"].as_array()?.iter().any(|one| one["port"] == *port).then(|| address.into())
        })
    }
}

fn request(address: &str, entrance: &Entrance) -> Option<String> {
    match entrance {
        Entrance::Host(host) => page(address, 80, host),
        Entrance::Port(port) => page(address, *port, address),
    }
}

impl Messages for Operator {
    fn n_problems(&self) -> usize {
        self.sent().len()
    }

    fn is_reported(&self, project: &str) -> bool {
        self.is_told_within(START_MAX + REPORT_MAX, |problem| problem.metadata.namespace == project)
    }

    fn unresolved_except(&self, except: &[&str]) -> Vec<String> {
        self.unresolved(|problem| !except.contains(&problem.metadata.namespace.as_str()))
    }
}

impl World for OnCluster {
    fn write(&mut self, project: &Project) {
        write_project(self.dir.path(), project, &self.registry_name);
    }

    fn push(&mut self, project: &str, tag: &str, version: u32) {
        let image = format!("{}/{project}:{tag}", self.registry_name);
        let mut shell = Command::new("sh");
        shell.args(["-ec", "buildah build -q -t stock .; buildah push -q --tls-verify=false stock $0", &image]);
        run(shell
            .current_dir(write_stock_image(self.dir.path(), version))
            .envs(testkit::builder_environment(self.dir.path()).unwrap()))
        .unwrap();
    }

    fn deploy(&mut self, project: &str, run: &Run) -> Outcome {
        let watched =
            Vec::from_iter(run.watched.iter().map(|entrance| (entrance, self.address(project, entrance).unwrap())));
        let (path, mut command) = (self.dir.path().join("output"), Command::new(binary()));
        command
            .arg("deploy")
            .arg(self.dir.path().join(project))
            .args(&run.flags)
            .args(["--verbose", "--dir"])
            .arg(&self.cluster.dir);
        command
            .args(["--timeout", if run.is_broken { "12" } else { "60" }])
            .envs(testkit::builder_environment(self.dir.path()).unwrap());
        let file = File::create(&path).unwrap();
        let mut child =
            Running(command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap());
        let (mut outcome, mut interruption, mut due) = (Outcome::default(), run.killed_at.map(Interruption::of), None);
        loop {
            let status = child.0.try_wait().unwrap();
            outcome.output = std::fs::read_to_string(&path).unwrap();
            if let Some(status) = status {
                return Outcome { has_succeeded: status.success(), ..outcome };
            }
            if let Some(planned) = interruption.take_if(|planned| planned.has_enough_changes(&outcome.output)) {
                due = Some((Instant::now() + planned.delay, planned.signal));
            }
            if let Some((_, signal)) = due.take_if(|(time, _)| *time <= Instant::now()) {
                kill(nix::unistd::Pid::from_raw(child.0.id() as i32), signal).unwrap();
            }
            outcome
                .seen
                .extend(watched.iter().map(|(entrance, address)| ((*entrance).clone(), request(address, entrance))));
            std::thread::sleep(Duration::from_millis(if interruption.is_some() { 10 } else { 100 }));
        }
    }

    fn stop(&mut self, project: &str, service: &str) {
        let service = service.replace('_', "-");
        for (kind, patch) in [("deployment", r#"{"spec": {"replicas": 0}}"#), ("job", r#"{"spec": {"suspend": true}}"#)]
        {
            _ = self.cluster.try_kubectl(&["-n", project, "patch", kind, &service, "-p", patch], "");
        }
        let is_own =
            |pod: &Value| pod["spec"]["containers"][0]["name"] == service && pod["status"]["phase"] == "Running";
        eventually("the service to stop", || !self.items(project, "pods").iter().any(is_own));
    }

    fn page(&mut self, project: &str, entrance: &Entrance) -> Option<String> {
        request(&self.address(project, entrance)?, entrance)
    }

    fn reaches(&mut self, project: &str, from: &str, (to, port): (&str, u16)) -> bool {
        let script = format!("exec {from} -- /busybox timeout 2 /busybox wget -qO- http://{to}:{port}");
        self.app(project, &Vec::from_iter(script.split(' '))).is_ok()
    }

    fn reaches_project(&mut self, project: &str, from: &str, other: &str, (to, port): (&str, u16)) -> bool {
        let pod = self.running_pod(other, to);
        self.reaches(project, from, (pod["status"]["podIP"].as_str().unwrap(), port))
    }

    fn run_task(&mut self, project: &str, service: &str) -> String {
        self.app(project, &["run", service]).unwrap_or_else(|output| output)
    }

    fn roll_back(&mut self, project: &str) -> Outcome {
        let result = self.app(project, &["rollback", "--verbose"]);
        Outcome { has_succeeded: result.is_ok(), output: result.unwrap_or_else(|output| output), ..Outcome::default() }
    }

    fn disturb(&mut self, project: &str, event: &Event) {
        match event {
            Event::Eviction(service) => {
                let pod = self.running_pod(project, service);
                let name = pod["metadata"]["name"].as_str().unwrap();
                let patch = r#"{"status": {"phase": "Failed", "reason": "Evicted"}}"#;
                self.cluster.kubectl(&["-n", project, "patch", "pod", name, "--subresource=status", "-p", patch], "");
            }
            Event::Move(volume) if self.has_pool => self.move_volume(project, volume),
            // The cluster has one node.
            Event::Move(_) => return,
            Event::LostHost(service) => {
                let pod = self.running_pod(project, service);
                let node = pod["spec"]["nodeName"].as_str().unwrap();
                self.cluster.dev(&["crash", node]);
                self.cluster.dev(&["start", node]);
            }
        }
        self.wait_for_services();
    }

    fn messages(&self) -> Option<&dyn Messages> {
        Some(&self.operator)
    }

    fn running(&mut self, project: &str) -> BTreeSet<String> {
        let is_running = |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["running"].is_object();
        self.items(project, "pods")
            .into_iter()
            .filter(is_running)
            .map(|pod| pod["spec"]["containers"][0]["name"].as_str().unwrap().into())
            .collect()
    }

    fn objects(&mut self, project: &str) -> BTreeMap<String, String> {
        let describe = |object: Value| {
            let subject = format!(
                "{} {project}/{}",
                object["kind"].as_str().unwrap(),
                object["metadata"]["name"].as_str().unwrap()
            );
            // A claim's spec changes when it is bound.
            let spec = if object["kind"] == "PersistentVolumeClaim" { &Value::Null } else { &object["spec"] };
            (subject, format!("{} {spec}", object["metadata"]["uid"]))
        };
        // The runs of a task belong to its CronJob. A deletion can outlast the killed command that began it.
        let is_own =
            |one: &Value| ["ownerReferences", "deletionTimestamp"].iter().all(|key| one["metadata"][key].is_null());
        let own = self.items(project, KINDS).into_iter().filter(is_own);
        own.map(describe).collect()
    }
}
