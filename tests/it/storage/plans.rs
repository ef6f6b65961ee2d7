//! Drains and retires a node of a real cluster with generated workloads, and compares the result with the printed plan.

use super::Lab;
use super::moves::node_of;
use super::retirement::join_again;
use crate::cluster::{Cluster, IMAGE};
use crate::problems::operator::{self, Operator};
use generators::maintenance::{Case, Claim, Command, DEDICATED, FAST, Workload};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use testkit::{assert_contains, assert_empty, eventually};

const N_WORKERS: usize = 4;
const NODE: &str = "worker-1";
/// The pod of a Job ends with success when this file appears.
const SCRIPT: &str = "trap 'exit 1' TERM; until [ -e /dev/shm/end ]; do sleep 0.5; done";
const KINDS: &str = "deployments,statefulsets,replicasets,replicationcontrollers,cronjobs,jobs,poddisruptionbudgets";

#[derive(Clone, Debug, PartialEq)]
struct Pod {
    name: String,
    uid: String,
    app: String,
    /// Empty if no node can take it.
    node: String,
}

/// What a command can change.
#[derive(Debug, PartialEq)]
struct State {
    pods: Vec<Pod>,
    /// The node of each claim.
    claims: BTreeMap<String, String>,
}

struct Trial<'a> {
    cluster: &'a Cluster,
    operator: &'a Operator,
    case: Case,
}

fn worker(position: usize) -> String {
    format!("worker-{}", position + 1)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

fn has_condition(pod: &Value, kind: &str, status: &str) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == status)
}

/// A pod without a controller, which can start on any node.
fn bare_pod(name: &str, node: &str, container: Value, volumes: Value) -> Value {
    let spec = json!({
        "containers": [container], "volumes": volumes, "nodeSelector": {"kubernetes.io/hostname": node},
        "tolerations": [{"operator": "Exists"}], "restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
    });
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

fn claim_manifest(claim: &Claim) -> Value {
    let spec = json!({
        "storageClassName": if claim.is_sized { "sized" } else { "local" }, "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": format!("{}Mi", claim.gib * 32)}},
    });
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": claim.name}, "spec": spec})
}

fn manifest(workload: &Workload, is_running: bool) -> Value {
    workload.manifest(json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", SCRIPT]}), NODE, is_running)
}

impl State {
    fn n_ready(&self, app: &str) -> usize {
        self.pods.iter().filter(|pod| pod.app == app && !pod.node.is_empty()).count()
    }
}

impl Trial<'_> {
    fn apply(&self, objects: impl IntoIterator<Item = Value>) {
        let documents = Vec::from_iter(objects.into_iter().map(|object| object.to_string()));
        assert!(documents.is_empty() || self.cluster.apply(&documents.join("\n---\n")), "{documents:?}");
    }

    /// A filler takes the CPU that the case's node does not have. The other workers are cordoned.
    fn prepare_nodes(&self) {
        let mut fillers = Vec::new();
        for position in 0..N_WORKERS {
            let name = worker(position);
            let node = self.case.nodes.get(position);
            let is_dedicated = node.is_some_and(|node| node.is_dedicated);
            let taints = Vec::from_iter(is_dedicated.then(|| json!({"key": DEDICATED, "effect": "NoSchedule"})));
            let labels = json!({FAST: node.is_some_and(|node| node.is_fast).to_string()});
            let spec = json!({"taints": taints, "unschedulable": node.is_none()});
            self.cluster.patch(&format!("node/{name}"), json!({"metadata": {"labels": labels}, "spec": spec}));
            let (Some(node), 1..) = (node, position) else { continue };
            let cpu = text(&self.cluster.object("node", &name)["status"]["allocatable"]["cpu"]);
            let millis =
                cpu.strip_suffix('m').map_or_else(|| cpu.parse::<u64>().unwrap() * 1000, |m| m.parse().unwrap());
            let requests = json!({"cpu": format!("{}m", millis.saturating_sub(node.cpu * 100))});
            let container =
                json!({"name": "c", "image": IMAGE, "command": ["sleep", "9999"], "resources": {"requests": requests}});
            fillers.push(bare_pod(&format!("filler-{name}"), &name, container, json!([])));
        }
        self.apply(fillers);
    }

    /// Runs a script in each claim's volume, on that claim's node. `$claim` is its name.
    fn run_in_claims(&self, nodes: &BTreeMap<String, String>, script: &str) {
        let mut pods = Vec::new();
        for node in BTreeSet::from_iter(nodes.values()) {
            let claims = Vec::from_iter(nodes.iter().filter(|(_, own)| *own == node).map(|(claim, _)| claim.as_str()));
            let volumes = claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
            let mounts = claims.iter().map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
            let script = format!("for claim in {}; do cd /$claim; {script}; done", claims.join(" "));
            let container = json!({
                "name": "c", "image": IMAGE, "command": ["sh", "-ec", script], "volumeMounts": Value::from_iter(mounts),
            });
            pods.push(bare_pod(&format!("visitor-{node}"), node, container, volumes.collect()));
        }
        self.apply(pods.clone());
        for name in pods.iter().map(|pod| text(&pod["metadata"]["name"])) {
            self.cluster.until_field(("pod", &name), "/status/phase", "Succeeded");
            self.cluster.ok(&["delete", "pod", &name]);
        }
    }

    /// Waits until each pod is ready or has no node, nothing changes, and `is_complete` holds.
    fn settled_pods(&self, is_complete: impl Fn(&[Pod]) -> bool) -> Vec<Pod> {
        let mut last = None;
        eventually("the pods to settle", || {
            std::thread::sleep(Duration::from_millis(200));
            let mut all = self.cluster.items("pods", "app");
            all.retain(|pod| pod["status"]["phase"] != "Succeeded");
            let is_settled = |pod: &Value| {
                pod["metadata"]["deletionTimestamp"].is_null()
                    && (has_condition(pod, "Ready", "True") || has_condition(pod, "PodScheduled", "False"))
            };
            let pods = Vec::from_iter(all.iter().map(|pod| Pod {
                name: text(&pod["metadata"]["name"]),
                uid: text(&pod["metadata"]["uid"]),
                app: text(&pod["metadata"]["labels"]["app"]),
                node: text(&pod["spec"]["nodeName"]),
            }));
            let is_same = last.replace(pods.clone()).as_ref() == Some(&pods);
            if is_same && all.iter().all(is_settled) && is_complete(&pods) {
                Ok(pods)
            } else {
                Err(format!("{pods:#?}"))
            }
        })
    }

    fn state(&self) -> State {
        let lasting = self.case.workloads.iter().filter(|workload| !workload.is_idle && workload.kind != "Job");
        let has_all = |pods: &[Pod]| {
            lasting.clone().all(|one| pods.iter().filter(|pod| pod.app == one.name).count() as u64 == one.replicas)
        };
        let pods = self.settled_pods(has_all);
        let claims = self.case.claims.iter().map(|claim| (claim.name.clone(), node_of(self.cluster, &claim.name)));
        State { pods, claims: claims.collect() }
    }

    fn start(&self) {
        self.prepare_nodes();
        self.apply(self.case.claims.iter().map(claim_manifest));
        let nodes = self.case.claims.iter().map(|claim| (claim.name.clone(), worker(claim.node))).collect();
        self.run_in_claims(&nodes, "echo $claim > name");
        for workload in &self.case.workloads {
            self.apply([manifest(workload, !workload.is_idle)].into_iter().chain(workload.budget_manifest()));
            if !workload.is_idle {
                self.settled_pods(|pods| pods.iter().any(|pod| pod.app == workload.name));
            }
        }
    }

    /// Wakes each idle workload, and returns those whose pod has started.
    fn runnable(&self) -> BTreeSet<&str> {
        let mut runnable = BTreeSet::new();
        // A Job would also finish without the command.
        let is_job = |name: &String| self.case.workloads.iter().any(|one| one.name == *name && one.kind == "Job");
        for workload in
            self.case.workloads.iter().filter(|one| one.is_idle && !one.partner.as_ref().is_some_and(is_job))
        {
            let woken = manifest(&Workload { replicas: 1, ..workload.clone() }, true);
            let object = format!("{}/{}", text(&woken["kind"]), workload.name);
            self.apply([woken]);
            let pods = self.settled_pods(|pods| pods.iter().any(|pod| pod.app == workload.name));
            if pods.iter().any(|pod| pod.app == workload.name && !pod.node.is_empty()) {
                runnable.insert(workload.name.as_str());
            }
            self.cluster.remove(&["--cascade=foreground", &object]);
            self.apply([manifest(workload, false)]);
        }
        runnable
    }

    /// Lets the Jobs on the node finish once it is cordoned. Returns whether the command has succeeded, and its output.
    fn run_command(&self, before: &State) -> (bool, String) {
        let mut arguments = match self.case.command {
            Command::Drain => vec!["node", "drain", NODE],
            Command::DrainWithVolumes => vec!["node", "drain", NODE, "--move-volumes"],
            Command::Retire => vec!["node", "retire", NODE],
        };
        let to = self.case.to.map(worker);
        arguments.extend(to.iter().flat_map(|to| ["--to", to]));
        let is_of_job = |pod: &&Pod| self.case.workloads.iter().any(|one| one.name == pod.app && one.kind == "Job");
        let mut jobs = before.pods.iter().filter(|pod| pod.node == NODE).filter(is_of_job).count();
        let output = std::thread::scope(|scope| {
            let running = scope.spawn(|| self.cluster.run(&arguments));
            while !running.is_finished() && jobs > 0 {
                if self.cluster.object("node", NODE)["spec"]["unschedulable"] == true {
                    for pod in before.pods.iter().filter(|pod| pod.node == NODE).filter(is_of_job) {
                        self.cluster.run(&["exec", &pod.name, "--", "touch", "/dev/shm/end"]);
                        jobs -= 1;
                    }
                }
                std::thread::sleep(Duration::from_millis(200));
            }
            running.join().unwrap()
        });
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
    }

    /// Only a workload that already lacked a node can have caused a message, and each problem ends with its workload.
    fn check_messages(&self, n_earlier: usize, before: &State) {
        assert_empty(self.operator.unresolved(|_| true));
        let lacked_a_node = |name: &str| before.pods.iter().any(|pod| pod.app == name && pod.node.is_empty());
        let sent = self.operator.sent().split_off(n_earlier);
        assert_empty(Vec::from_iter(
            sent.iter().filter(|one| !lacked_a_node(&one.object.name)).map(operator::describe),
        ));
    }

    /// Returns whether the plan was carried out.
    fn run(&self) -> bool {
        let n_earlier = self.operator.sent().len();
        self.start();
        let runnable = self.runnable();
        let before = self.state();
        let is_performed = self.check(&runnable, &before);
        self.clean_up();
        self.check_messages(n_earlier, &before);
        is_performed
    }

    fn check(&self, runnable: &BTreeSet<&str>, before: &State) -> bool {
        let node = self.cluster.object("node", NODE);
        let (has_succeeded, output) = self.run_command(before);
        println!("{output}");
        assert_eq!(has_succeeded, !output.contains("\n  loss ") && !output.contains("\n  BLOCKER "));
        if !has_succeeded {
            assert_contains(&output, "nothing was changed");
            assert_eq!(&self.state(), before);
            assert_eq!(self.cluster.object("node", NODE)["spec"], node["spec"]);
            return false;
        }
        check_plan(&output, before, &self.state());
        if self.case.command != Command::Retire {
            self.cluster.ok(&["node", "resume", NODE]);
        }
        let lasting = self.case.workloads.iter().filter(|workload| workload.kind != "Job");
        let after = eventually("the replicas", || {
            let after = self.state();
            let has_all = lasting.clone().all(|one| after.n_ready(&one.name) >= before.n_ready(&one.name));
            if has_all { Ok(after) } else { Err(format!("{after:#?}")) }
        });
        assert!(self.runnable().is_superset(runnable));
        self.run_in_claims(&after.claims, r#"[ "$(cat name)" = $claim ]"#);
        true
    }

    fn clean_up(&self) {
        self.cluster.remove(&["--all", KINDS]);
        self.cluster.remove(&["--all", "pods,persistentvolumeclaims"]);
        if self.cluster.object("node", NODE).is_null() {
            let config = self.cluster.dir.join(format!("nodes/{NODE}/config.yaml")).display().to_string();
            eventually("the exit of the worker", || {
                crate::cluster::processes(&["worker --config", &config]).is_empty()
            });
            join_again(self.cluster, NODE);
            eventually("the node", || has_condition(&self.cluster.object("node", NODE), "Ready", "True"));
        }
    }
}

/// The plan has a line for each volume and pod of the node, and each line has come true.
fn check_plan(output: &str, before: &State, after: &State) {
    let line_of = |name: &str| {
        let line = output.lines().find_map(|line| line.split_once(&format!("  default/{name} ")));
        line.unwrap_or_else(|| panic!("the plan has no line for {name}")).1
    };
    let node_in = |line: &str| line.split([' ', ',']).find(|word| word.starts_with("worker-")).map(String::from);
    for (claim, node) in &before.claims {
        let planned = if node == NODE { node_in(line_of(claim)) } else { None };
        assert_eq!(&after.claims[claim], planned.as_ref().unwrap_or(node), "{claim}");
    }
    let mut new = Vec::from_iter(after.pods.iter().filter(|pod| before.pods.iter().all(|old| old.uid != pod.uid)));
    for pod in before.pods.iter().filter(|pod| !pod.node.is_empty()) {
        let line = if pod.node == NODE { line_of(&pod.name) } else { "stays" };
        assert_eq!(after.pods.contains(pod), line.starts_with("stays"), "{pod:?} {after:#?}");
        if let Some(to) = node_in(line) {
            let position = new.iter().position(|one| one.app == pod.app && one.node == to);
            new.remove(position.unwrap_or_else(|| panic!("the replacement of {pod:?} is not on {to}: {after:#?}")));
        }
    }
}

#[test]
fn fresh_seeds_of_plans_come_true() {
    let Some(cluster) = crate::workloads::cluster("fresh_seeds_of_plans_come_true", 1, N_WORKERS as u8) else { return };
    let operator = Operator::of(&cluster);
    let first = testkit::seed();
    let mut n_performed = 0;
    for seed in first..first + 40 {
        let trial = Trial { cluster: &cluster, operator: &operator, case: Case::of(seed) };
        println!("seed {seed}: {:?}", trial.case);
        n_performed += usize::from(trial.run());
    }
    println!("{n_performed} of 40 plans were carried out, and the others were rejected");
    assert!(n_performed >= 8);
}
