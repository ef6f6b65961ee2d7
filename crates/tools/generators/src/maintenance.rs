//! Small clusters with workloads of every kind, whose first node is then drained or retired.

use serde_json::{Value, json};
use stdx::Rng;

/// The label of the nodes that some workloads select.
pub const FAST: &str = "fast";
/// The key of the taint that some workloads tolerate.
pub const DEDICATED: &str = "dedicated";
/// Marks the template of a workload that keeps its image's `VOLUME` in an `emptyDir`.
const FILLED: &str = "balsa.dev/fill-from-image";
const KINDS: [&str; 9] = [
    "Deployment",
    "Deployment",
    "Deployment",
    "StatefulSet",
    "StatefulSet",
    "ReplicaSet",
    "ReplicationController",
    "Job",
    "CronJob",
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Command {
    Drain,
    DrainWithVolumes,
    Retire,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub is_fast: bool,
    pub is_dedicated: bool,
    /// For pods, in tenths of a core.
    pub cpu: u64,
    pub disk_gib: u64,
}

#[derive(Clone, Debug)]
pub struct Claim {
    pub name: String,
    pub is_sized: bool,
    pub gib: u64,
    /// The position of its node.
    pub node: usize,
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub name: String,
    pub kind: &'static str,
    pub replicas: u64,
    /// It is scaled to zero, suspended, or between runs.
    pub is_idle: bool,
    pub claims: Vec<String>,
    /// The names of a StatefulSet's claim templates.
    pub templates: Vec<String>,
    pub cpu: u64,
    pub selects_fast: bool,
    pub tolerates: bool,
    pub is_one_per_node: bool,
    /// An earlier workload whose node it needs.
    pub partner: Option<String>,
    pub has_host_port: bool,
    pub has_image_volume: bool,
    /// The `spec` of its PodDisruptionBudget, without the selector.
    pub budget: Option<Value>,
}

#[derive(Clone, Debug)]
pub struct Case {
    pub command: Command,
    /// The position of the node that `--to` names.
    pub to: Option<usize>,
    pub nodes: Vec<Node>,
    pub claims: Vec<Claim>,
    pub workloads: Vec<Workload>,
}

impl Case {
    pub fn of(seed: u64) -> Case {
        let rng = &mut Rng::new(seed);
        let command = [Command::Drain, Command::DrainWithVolumes, Command::Retire][rng.below(3) as usize];
        let node = |position| Node {
            is_fast: position == 0 || rng.chance(2, 3),
            is_dedicated: position > 0 && rng.chance(1, 6),
            cpu: if position == 0 { 12 } else { 3 + rng.below(10) },
            disk_gib: if position == 0 { 100 } else { 1 + rng.below(14) },
        };
        let nodes = (0..2 + seed % 3).map(node).collect();
        let mut case = Case { command, to: None, nodes, claims: Vec::new(), workloads: Vec::new() };
        for position in 0..=rng.below(5) {
            case.add_workload(format!("w{position}"), rng);
        }
        if command != Command::Drain && rng.chance(1, 4) {
            case.to = Some(1 + rng.below(case.nodes.len() as u64 - 1) as usize);
        }
        case
    }

    fn add_claim(&mut self, name: String, node: usize, rng: &mut Rng) -> String {
        self.claims.push(Claim { name: name.clone(), is_sized: rng.chance(1, 3), gib: 1 + rng.below(3), node });
        name
    }

    fn add_workload(&mut self, name: String, rng: &mut Rng) {
        let kind = KINDS[rng.below(KINDS.len() as u64) as usize];
        let is_batch = kind.ends_with("Job");
        let mut replicas = if is_batch || rng.chance(1, 2) { 1 } else { 2 + rng.below(2) };
        let mut claims = Vec::new();
        let mut templates = Vec::new();
        if kind == "StatefulSet" && rng.chance(3, 4) {
            templates.extend((0..=rng.below(2)).map(|number| format!("t{number}")));
            for ordinal in 0..replicas {
                for template in &templates {
                    self.add_claim(format!("{template}-{name}-{ordinal}"), ordinal as usize % self.nodes.len(), rng);
                }
            }
        } else if rng.chance(2, 5) {
            replicas = 1;
            if rng.chance(1, 2) {
                claims.extend(self.claims.iter().find(|claim| claim.node == 0).map(|claim| claim.name.clone()));
            }
            claims.extend((0..=rng.below(2)).map(|number| self.add_claim(format!("{name}-c{number}"), 0, rng)));
        }
        let budgets = [json!({"maxUnavailable": 1}), json!({"minAvailable": 1}), json!({"maxUnavailable": 0})];
        let budget = if is_batch { None } else { budgets.into_iter().nth(rng.below(14) as usize) };
        let partner = if rng.chance(1, 10) { self.workloads.last().map(|other| other.name.clone()) } else { None };
        self.workloads.push(Workload {
            name,
            kind,
            replicas,
            is_idle: kind == "CronJob" || rng.chance(1, 4),
            claims,
            templates,
            cpu: rng.below(4),
            selects_fast: rng.chance(1, 5),
            tolerates: rng.chance(1, 2),
            is_one_per_node: rng.chance(1, 6),
            partner,
            has_host_port: rng.chance(1, 8),
            has_image_volume: rng.chance(1, 14),
            budget,
        });
    }
}

impl Workload {
    /// `container` has the image and the command. The pods prefer `node`.
    fn template(&self, mut container: Value, node: &str) -> Value {
        let mut volumes = Vec::from_iter(
            self.claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})),
        );
        let mut mounted = Vec::from_iter(self.claims.iter().chain(&self.templates).map(String::as_str));
        let mut metadata = json!({"labels": {"app": self.name}});
        if self.has_image_volume {
            volumes.push(json!({"name": "kept", "emptyDir": {}}));
            mounted.push("kept");
            metadata["annotations"] = json!({FILLED: "kept"});
        }
        container["volumeMounts"] =
            mounted.iter().map(|name| json!({"name": name, "mountPath": format!("/{name}")})).collect();
        container["resources"] = json!({"requests": {"cpu": format!("{}m", self.cpu * 100)}});
        if self.has_host_port {
            container["ports"] = json!([{"containerPort": 8080, "hostPort": 18_080}]);
        }
        let preference = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        let mut affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": preference}]}});
        let required = |app: &str| {
            let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": app}}});
            json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]})
        };
        if self.is_one_per_node {
            affinity["podAntiAffinity"] = required(&self.name);
        }
        if let Some(partner) = &self.partner {
            affinity["podAffinity"] = required(partner);
        }
        let mut spec = json!({"containers": [container], "volumes": volumes, "affinity": affinity, "terminationGracePeriodSeconds": 1});
        if self.selects_fast {
            spec["nodeSelector"] = json!({FAST: "true"});
        }
        if self.tolerates {
            spec["tolerations"] = json!([{"key": DEDICATED, "operator": "Exists"}]);
        }
        if self.kind.ends_with("Job") {
            spec["restartPolicy"] = "Never".into();
        }
        json!({"metadata": metadata, "spec": spec})
    }

    /// A CronJob that runs is the Job that it would create.
    pub fn manifest(&self, container: Value, node: &str, is_running: bool) -> Value {
        let template = self.template(container, node);
        let labels = json!({"app": self.name});
        let replicas = if is_running { self.replicas } else { 0 };
        let (api_version, kind, mut spec) = match self.kind {
            "CronJob" if !is_running => (
                "batch/v1",
                "CronJob",
                json!({"schedule": "0 3 29 2 *", "jobTemplate": {"spec": {"template": template}}}),
            ),
            "CronJob" | "Job" => ("batch/v1", "Job", json!({"suspend": !is_running, "template": template})),
            "ReplicationController" => {
                ("v1", self.kind, json!({"replicas": replicas, "selector": labels, "template": template}))
            }
            _ => (
                "apps/v1",
                self.kind,
                json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}),
            ),
        };
        if self.kind == "StatefulSet" {
            let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            spec["volumeClaimTemplates"] =
                self.templates.iter().map(|name| json!({"metadata": {"name": name}, "spec": claim})).collect();
            spec["podManagementPolicy"] = "Parallel".into();
        }
        if self.kind == "Deployment" && !self.claims.is_empty() {
            spec["strategy"] = json!({"type": "Recreate"});
        }
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": self.name}, "spec": spec})
    }

    pub fn budget_manifest(&self) -> Option<Value> {
        let mut spec = self.budget.clone()?;
        spec["selector"] = json!({"matchLabels": {"app": self.name}});
        Some(
            json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": self.name}, "spec": spec}),
        )
    }
}
