//! A development cluster in a folder of its own, removed when the test ends, however it ends.

use host_os::processes::Process;
use serde_json::Value;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use testkit::eventually;

pub(crate) struct Cluster {
    pub(crate) dir: PathBuf,
    /// In the names of its namespaces and links; remembered for when the folder is gone.
    tag: Mutex<String>,
    /// For `balsa` commands, and so for the members that they start.
    environment: Mutex<Vec<(String, String)>>,
}

pub(crate) use testkit::{binary, wanted};

/// The image of the tests' pods: a shell and its tools, made here. With the process runtime a name is
/// all an image is.
pub(crate) const IMAGE: &str = "registry.local/busybox:1";

/// Flags for a busy test in which no leader fails. With the default profile, three idle masters of the test build take
/// most of a core.
pub(crate) const FEW_HEARTBEATS: [&str; 2] = ["--profile", "slow-disk"];

impl Cluster {
    pub(crate) fn up() -> Cluster {
        Cluster::up_with(&[])
    }

    /// `dev up` with these flags.
    pub(crate) fn up_with(flags: &[&str]) -> Cluster {
        Cluster::up_by(&binary(), flags)
    }

    /// The same with another build, whose processes the members are until they restart.
    pub(crate) fn up_by(program: &std::path::Path, flags: &[&str]) -> Cluster {
        Cluster::start(program, flags, Vec::new())
    }

    /// A cluster whose members panic for these `UNIT:NAME` pairs.
    pub(crate) fn up_with_panics(planted: &str, flags: &[&str]) -> Cluster {
        Cluster::start(&binary(), flags, vec![("BALSA_DEV_PANICS".into(), planted.into())])
    }

    /// Applies to the members that start from now on.
    pub(crate) fn set_variable(&self, name: &str, value: &str) {
        self.environment.lock().unwrap().push((name.into(), value.into()));
    }

    fn start(program: &std::path::Path, flags: &[&str], environment: Vec<(String, String)>) -> Cluster {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("balsa-it-{}-{n}", std::process::id()));
        let cluster = Cluster { dir, tag: Mutex::default(), environment: environment.clone().into() };
        let mut up = testkit::balsa(program, &cluster.dir, &[&["dev", "up"], flags].concat());
        let up = up.envs(environment).output().unwrap();
        assert!(up.status.success(), "dev up {flags:?}: {}", String::from_utf8_lossy(&up.stderr));
        *cluster.tag.lock().unwrap() = cluster.planned("tag");
        if cluster.runtime() == "containerd" {
            cluster.dev(&["image", IMAGE, "/bin/busybox"]);
        }
        cluster
    }

    fn planned(&self, what: &str) -> String {
        let text = std::fs::read_to_string(self.dir.join("topology.json")).expect("dev up wrote its plan");
        let plan: Value = serde_json::from_str(&text).expect("the plan is JSON");
        plan[what].as_str().expect("the plan names it").to_string()
    }

    /// What the cluster chose: `containerd` or `process`.
    pub(crate) fn runtime(&self) -> String {
        self.planned("runtime")
    }

    /// The path of a member's network namespace.
    pub(crate) fn namespace(&self, member: &str) -> String {
        format!("/run/netns/balsa-{}-{member}", self.planned("tag"))
    }

    /// `namespaces` or `loopback`.
    pub(crate) fn mode(&self) -> String {
        self.planned("mode")
    }

    /// The process ids of the workers' own containerds.
    pub(crate) fn containerds(&self) -> Vec<String> {
        let logs = self.dir.display().to_string();
        // A containerd writes to the log in its worker's folder.
        let is_ours = |process: &Process| {
            let log = std::fs::read_link(process.path("fd/1")).unwrap_or_default();
            process.read("comm").trim() == "containerd" && log.display().to_string().starts_with(&logs)
        };
        find_processes(is_ours).iter().map(|process| process.id.to_string()).collect()
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.run_with(arguments, "")
    }

    fn run_with(&self, arguments: &[&str], input: &str) -> Output {
        let mut command = testkit::balsa(&binary(), &self.dir, arguments);
        command.envs(self.environment.lock().unwrap().clone());
        testkit::run(&mut command, input).unwrap()
    }

    /// Runs a kubectl command that must succeed, and returns its standard output.
    pub(crate) fn kubectl(&self, arguments: &[&str], input: &str) -> String {
        self.try_kubectl(arguments, input).unwrap_or_else(|error| panic!("kubectl {arguments:?}: {error}"))
    }

    /// The standard output of a kubectl command, or its standard error if it failed.
    pub(crate) fn try_kubectl(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let mut command = Command::new(std::env::var("KUBECTL").unwrap_or_else(|_| "kubectl".into()));
        command
            .env("KUBECONFIG", self.dir.join("kubeconfig"))
            .env("KUBECACHEDIR", self.dir.join("kubectl-cache"))
            .args(arguments);
        let output = testkit::run(&mut command, input).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Runs a verb that must work.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    pub(crate) fn dev(&self, arguments: &[&str]) -> String {
        self.ok(&[&["dev"], arguments].concat())
    }

    /// Applies a manifest; true when it was acknowledged.
    pub(crate) fn apply(&self, manifest: &str) -> bool {
        self.run_with(&["apply", "-f", "-"], manifest).status.success()
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[arguments, &["-o", "json"]].concat())).expect("the output is JSON")
    }

    pub(crate) fn leader(&self) -> String {
        self.json(&["status"])["leader"].as_str().unwrap_or("").to_string()
    }

    /// (name, node, restarts) of every running, ready pod that is not leaving.
    pub(crate) fn running(&self) -> Vec<(String, String, u64)> {
        let pods = self.json(&["get", "pods"]);
        let told = |pod: &Value| {
            let status = pod["status"]["containerStatuses"].get(0)?;
            let live = status["ready"] == true && pod["metadata"].get("deletionTimestamp").is_none();
            let text = |value: &Value| value.as_str().unwrap_or("").to_string();
            live.then(|| {
                (
                    text(&pod["metadata"]["name"]),
                    text(&pod["spec"]["nodeName"]),
                    status["restartCount"].as_u64().unwrap_or(0),
                )
            })
        };
        pods["items"].as_array().into_iter().flatten().filter_map(told).collect()
    }

    /// Waits until this many processes of the tests' pods run on this machine; tells where they belong if not.
    pub(crate) fn wait_for_processes(&self, n: usize, after: &str) {
        let cgroup = |pid: &String| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        eventually(&format!("{n} processes after {after}"), || {
            let sleeping = processes(&["sleep", &mark()]);
            let cgroups = Vec::from_iter(sleeping.iter().map(|pid| (pid, cgroup(pid))));
            assert_eq!(sleeping.len(), n, "{cgroups:#?}");
        });
    }

    /// Processes whose command line names this cluster's folder.
    pub(crate) fn processes(&self) -> Vec<String> {
        let own = self.dir.to_string_lossy().into_owned();
        let lines = find_processes(|_| true).into_iter().map(Process::command_line);
        lines.filter(|line| line.contains(&own)).collect()
    }

    /// The lines in the members' logs about panics that no test planted.
    fn contained_panics(&self) -> Vec<String> {
        let members = std::fs::read_dir(self.dir.join("nodes")).into_iter().flatten().flatten();
        let files = members.flat_map(|member| std::fs::read_dir(member.path()).into_iter().flatten().flatten());
        let logs = files.filter(|file| file.file_name().to_string_lossy().ends_with("log"));
        let text: Vec<u8> = logs.flat_map(|log| std::fs::read(log.path()).unwrap_or_default()).collect();
        let is_unexpected = |line: &&str| line.contains("contained a panic") && !line.contains("planted panic");
        String::from_utf8_lossy(&text).lines().filter(is_unexpected).map(String::from).collect()
    }

    /// After `dev down`: no namespace, mount, link or control group of the cluster, and none of its
    /// daemons. (nft tables live in namespaces.)
    pub(crate) fn left_nothing(&self) {
        let mounts = std::fs::read_to_string("/proc/self/mounts").expect("/proc is mounted");
        assert!(!mounts.contains(&self.dir.display().to_string()), "a mount is left");
        let named = |folder: &str| -> Vec<String> {
            let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
        };
        let tag = self.tag.lock().unwrap().clone();
        for folder in ["/run/netns", "/sys/class/net"] {
            let left: Vec<String> = named(folder).into_iter().filter(|name| name.contains(&tag)).collect();
            assert!(left.is_empty(), "{folder} still has {left:?}");
        }
        assert_eq!(self.containerds(), Vec::<String>::new(), "a containerd still runs");
    }
}

impl Drop for Cluster {
    /// A test that held must leave nothing that runs; one that failed says enough already.
    fn drop(&mut self) {
        testkit::keep_logs_on_failure(&self.dir);
        if std::thread::panicking() {
            eprintln!("== the events\n{}", String::from_utf8_lossy(&self.run(&["get", "events"]).stdout));
        }
        let panics = self.contained_panics();
        let down = self.run(&["dev", "down"]);
        if !std::thread::panicking() {
            assert_eq!(panics, Vec::<String>::new(), "a boundary is a safety net, not a way to handle input");
            assert!(down.status.success(), "dev down: {}", String::from_utf8_lossy(&down.stderr));
            self.wait_for_processes(0, "dev down");
            self.left_nothing();
        }
    }
}

/// Ids of the processes whose command line holds all these words.
pub(crate) fn processes(words: &[&str]) -> Vec<String> {
    let holds = |process: &Process| {
        let line = process.command_line();
        words.iter().all(|word| line.contains(word))
    };
    find_processes(holds).iter().map(|process| process.id.to_string()).collect()
}

pub(crate) fn find_processes(is_wanted: impl Fn(&Process) -> bool) -> Vec<Process> {
    host_os::processes::all().expect("/proc is mounted").into_iter().filter(is_wanted).collect()
}

/// How long the tests' pods sleep: a number that no other run on this machine has, so that their
/// processes can be told from others'.
pub(crate) fn mark() -> String {
    (10_000_000 + std::process::id()).to_string()
}

/// A Deployment of `sleep`s with a fast end; `extra` is YAML of the pod spec, indented by six.
pub(crate) fn deployment(name: &str, replicas: u32, extra: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 1
{extra}
      containers:
      - name: c
        image: registry.local/busybox:1
        command: [sleep, \"{}\"]
",
        mark()
    )
}

pub(crate) const ONE_PER_HOST: &str = "      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector: {matchLabels: {app: web}}
";
