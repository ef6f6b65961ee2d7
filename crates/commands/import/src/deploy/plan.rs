//! The changes of one run. They are checked with dry runs before the first is made.

use super::hosts::{self, Ca};
use super::{Args, PROJECT, warn};
use crate::report::Report;
use crate::target;
use anyhow::{Result, bail, ensure};
use cli_support::rest::{self, JSON, Rest};
use cli_support::text::printable;
use compose::release::{self, Release, SERVICE, VERSION};
use compose::routes::Host;
use compose::{Model, Options};
use http::{Method, StatusCode};
use inventory::entry::{Action, Category, Entry};
use inventory::pods;
use inventory::volume::Location;
use inventory::{Inventory, resource};
use objects::compose::Dependency;
use objects::kinds::service::pool_addresses;
use objects::views::{ConfigMap, Deployment, Node, Object, Service, ServicePort, Workload};
use objects::{Value, ValueExt};
use std::collections::BTreeMap;

/// What is deleted with its service, in this order. Claims stay, and Secrets stay while a revision uses them.
pub(super) const REMOVED_KINDS: [&str; 6] = ["Ingress", "Service", "Deployment", "DaemonSet", "Job", "NetworkPolicy"];
/// On a workload: the name of its file. All files of a directory have the same project name by default.
const FILE: &str = "deploy.balsa.dev/file";

pub(super) struct Plan {
    pub(super) project: String,
    pub(super) namespace: String,
    pub(super) report: Report,
    pub(super) dependencies: BTreeMap<String, Vec<Dependency>>,
    pub(super) removed: Vec<Value>,
    pub(super) ca: Ca,
    /// As it was before the run.
    pub(super) cluster: Inventory,
}

async fn read_ca(rest: &Rest) -> Result<Ca> {
    let key = objects::edge::key();
    let response = rest
        .send(Method::GET, &resource("ConfigMap").path(&key.namespace, &key.name), JSON, Default::default())
        .await?;
    Ok(match response.status() {
        StatusCode::FORBIDDEN => Ca::Unknown,
        StatusCode::NOT_FOUND => Ca::Absent,
        _ if ConfigMap::of(&rest::document(&response)?)
            .data()
            .get("acmeDirectory")
            .unwrap_or_default()
            .trim()
            .is_empty() =>
        {
            Ca::Absent
        }
        _ => Ca::Configured,
    })
}

fn hosts_of(args: &Args, model: &Model, cluster: &Inventory) -> Result<Vec<Host>> {
    if args.no_host || !args.host.is_empty() {
        return Ok(args.host.clone());
    }
    let own =
        cluster.all("Ingress", &model.namespace).filter(|ingress| ingress.annotation(PROJECT) == Some(&model.name));
    own.filter_map(|ingress| ingress.annotation(hosts::HOST)).map(str::parse).collect()
}

/// Whether a rollback or `kubectl set image` has changed a workload since it was written.
pub(super) fn has_drifted(wanted: &Value, present: &Value) -> bool {
    fn version(workload: &Value) -> (Option<&str>, Option<&str>) {
        let template = Deployment::of(workload).spec().template();
        (template.annotation(VERSION), template.spec().containers().first().map(|container| container.image()))
    }
    version(wanted) != version(present)
}

/// Whether two workloads use the same claim, host path or host network.
pub(super) fn share_data(a: &Value, b: &Value) -> bool {
    let (Some(a), Some(b)) = (pods::spec(a), pods::spec(b)) else { return false };
    pods::claims(a).any(|claim| pods::claims(b).any(|other| other == claim))
        || pods::host_paths(a).any(|path| pods::host_paths(b).any(|other| other == path))
        || (a.host_network() && b.host_network())
}

/// Adds a line for each field of `wanted` that differs. The API omits empty values.
fn differences(path: &str, wanted: &Value, present: &Value, lines: &mut Vec<String>) {
    match (wanted, present) {
        (Value::Object(fields), _) => {
            for (key, value) in
                fields.iter().filter(|(key, _)| ![VERSION, compose::SECRETS_DIGEST].contains(&key.as_str()))
            {
                differences(&format!("{path}.{key}"), value, present.get(key).unwrap_or(&Value::Null), lines);
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            (0..)
                .zip(new.iter().zip(old))
                .for_each(|(n, (new, old))| differences(&format!("{path}[{n}]"), new, old, lines));
        }
        (_, Value::Null) if wanted == false || wanted == "" || wanted.as_array().is_some_and(Vec::is_empty) => {}
        _ if wanted == present => {}
        _ => lines.push(format!("    {path}: {present} -> {wanted}")),
    }
}

fn require_same_file(removed: &[Value], file: &str) -> Result<()> {
    for workload in removed {
        let other = workload.annotation(FILE).unwrap_or(file);
        ensure!(
            other == file,
            "{} is from {other:?}, and {file:?} lacks it; pass --remove-orphans to delete it, or use another --namespace",
            Deployment::of(workload).name()
        );
    }
    Ok(())
}

impl Plan {
    pub(super) async fn of(
        args: &Args,
        model: &mut Model,
        options: &Options,
        rest: &Rest,
        mut cluster: Inventory,
    ) -> Result<Plan> {
        if let Some(node) =
            args.node.as_ref().filter(|node| cluster.knows("Node", "") && cluster.get("Node", "", node).is_none())
        {
            bail!("--node: the cluster has no node {node:?}");
        }
        let (hosts, mut notes) = (hosts_of(args, model, &cluster)?, Vec::new());
        let proxies = if hosts.is_empty() { Vec::new() } else { model.proxies() };
        let routes = model.route(&hosts, options, &mut notes)?;
        let Release { report, dependencies } = release::translate(model, &routes, &cluster, options)?;
        let mut report = Report::from(report);
        let (project, namespace, mut ca) = (model.name.clone(), model.namespace.clone(), Ca::Absent);
        if !hosts.is_empty() {
            ca = read_ca(rest).await?;
            cluster.try_load(rest, &["Service"], "").await;
        }
        report
            .entries
            .extend(hosts.iter().map(|host| Entry::of(hosts::ingress(host, &routes, &namespace, ca, &cluster))));
        report.entries.retain(|entry| entry.kind != "Namespace" || cluster.get("Namespace", "", &namespace).is_none());
        for object in report.entries.iter_mut().filter_map(|entry| entry.object.as_mut()) {
            Object::edit(object).metadata().annotations().insert(PROJECT, project.as_str());
            if pods::spec(object).is_some() {
                Object::edit(object).metadata().annotations().insert(FILE, model.file_name());
            }
        }
        target::check(rest, &cluster, &mut report).await?;
        let mut plan = Plan { project, namespace, report, dependencies, removed: Vec::new(), ca, cluster };
        plan.removed = plan.leftovers(&proxies);
        if !args.remove_orphans {
            require_same_file(&plan.removed, &model.file_name())?;
        }
        let obstacles = Vec::from_iter(plan.report.entries.iter().filter_map(|entry| plan.obstacle(entry)));
        ensure!(obstacles.is_empty(), "the project cannot be deployed:\n  {}", obstacles.join("\n  "));
        if plan.report.entries.iter().any(|entry| entry.kind == "Ingress" && entry.action == Some(Action::Create)) {
            notes.iter().for_each(|note| cli_support::eprintln!("{}", printable(note)));
        }
        plan.warnings().iter().for_each(|warning| warn(warning));
        plan.defer_replacements();
        Ok(plan)
    }

    pub(super) fn present(&self, entry: &Entry) -> Option<&Value> {
        self.cluster.get(&entry.kind, &entry.namespace, &entry.name)
    }

    pub(super) fn is_own(&self, object: &Value) -> bool {
        object.annotation(PROJECT) == Some(&self.project)
    }

    /// `None` if the object stays as it is.
    pub(super) fn action(&self, entry: &Entry) -> Option<Action> {
        match entry.action? {
            Action::Keep if has_drifted(entry.object.as_ref()?, self.present(entry)?) => Some(Action::Update),
            Action::Keep | Action::KeepOwn => None,
            action => Some(action),
        }
    }

    /// The project's objects that the file no longer has. A service whose profile is not enabled is still in the file.
    fn leftovers(&self, proxies: &[String]) -> Vec<Value> {
        let keeps = |entry: &Entry, object: Object| {
            (entry.object.is_some() && entry.kind == object.kind() && entry.name == object.name())
                || entry.replaces.contains(&object.tree())
                || (entry.category == Category::Skipped && object.annotation(SERVICE) == Some(&entry.name))
        };
        // The Service of an earlier import can hold the ports of the proxy.
        let is_adopted = |object: Object| {
            let name = object.name();
            let service = if object.kind() == "Service" { name.strip_suffix("-published") } else { None };
            let is_imported = object.annotation(target::DIGEST).is_some() && object.annotation(PROJECT).is_none();
            let is_of_proxy = proxies.iter().any(|proxy| proxy == service.unwrap_or(name));
            is_imported && (is_of_proxy || service.is_some_and(|name| self.dependencies.contains_key(name)))
        };
        let present = REMOVED_KINDS.iter().flat_map(|kind| self.cluster.all(kind, &self.namespace));
        let own = present.filter(|object| self.is_own(object) || is_adopted(Object::of(object)));
        own.filter(|object| !self.report.entries.iter().any(|entry| keeps(entry, Object::of(object))))
            .cloned()
            .collect()
    }

    /// A stateless server that changes its kind, such as an imported Job, serves until its successor is ready.
    fn defer_replacements(&mut self) {
        for entry in self.report.entries.iter_mut().filter(|entry| entry.kind != "Job") {
            let may_overlap = |old: &mut Value| {
                Workload::of(old).kind() != entry.kind
                    && !inventory::hold::is_held(old)
                    && !release::is_exclusive(Workload::of(old).spec().template().spec())
            };
            self.removed.extend(entry.replaces.extract_if(.., may_overlap));
            if entry.action == Some(Action::Replace) && entry.replaces.is_empty() {
                entry.action = Some(Action::Create);
            }
        }
    }

    /// A Service of another project that receives the ports 80 or 443 of the addresses where Ingresses are served.
    fn port_holder(&self) -> Option<&Value> {
        let is_web = |port: ServicePort| port.protocol() == "TCP" && matches!(port.port(), Some(80 | 443));
        self.cluster.of_kinds(&["Service"]).find(|service| {
            let is_on_nodes = Service::of(service).status().load_balancer().ingress().iter().any(|entry| {
                let mut addresses = self.cluster.all("Node", "").flat_map(|node| Node::of(node).status().addresses());
                addresses.any(|own| own.address() == entry.ip())
            });
            let is_planned = |entry: &Entry| entry.object.is_some() && self.present(entry) == Some(service);
            is_on_nodes
                && pool_addresses(service).is_empty()
                && Service::of(service).spec().ports().iter().any(is_web)
                && !self.removed.contains(service)
                && !self.report.entries.iter().any(is_planned)
        })
    }

    fn obstacle(&self, entry: &Entry) -> Option<String> {
        let mut owners =
            self.present(entry).into_iter().chain(&entry.replaces).filter_map(|old| old.annotation(PROJECT));
        let why = if entry.category == Category::Unsupported {
            entry.notes.last()?.clone()
        } else if let Some(other) = owners.find(|owner| *owner != self.project) {
            format!(
                "it belongs to the project {other}; use another --namespace, or set `name: {other}` if this is that project"
            )
        } else if entry.action == Some(Action::KeepOwn) && entry.kind != "PersistentVolumeClaim" {
            "it exists, and was not created by balsa deploy or import; delete it, or use another --namespace".into()
        } else if entry.kind == "Ingress" {
            let [namespace, name] =
                self.port_holder().map(|one| ["metadata.namespace", "metadata.name"].map(|path| one.text(path)))?;
            format!(
                "the Service {namespace}/{name} has port 80 or 443 of the nodes; give its project a --host too, or another port"
            )
        } else {
            return None;
        };
        Some(printable(&format!("{}: {why}", entry.subject())))
    }

    fn warnings(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for entry in &self.report.entries {
            let is_imported = || {
                self.cluster
                    .get(&entry.kind, &self.namespace, &entry.name)
                    .is_some_and(|old| old.annotation(PROJECT).is_none() && !self.removed.contains(old))
            };
            let is_new = entry.object.is_none() || self.action(entry).is_some();
            if entry.category == Category::Leftover && is_imported() {
                lines.push(format!("{} is left from an import: {}", entry.subject(), entry.notes.join("; ")));
            } else if is_new {
                lines.extend(
                    entry
                        .limits
                        .iter()
                        .map(|note| format!("{}: {}", entry.subject(), note.replace("--apply", "this run"))),
                );
            }
        }
        for volume in &self.report.volumes {
            if let Location::Directory { written, path, is_copied: false } = &volume.location
                && path.exists()
                && self.cluster.get("PersistentVolumeClaim", &self.namespace, &volume.claim).is_none()
            {
                lines.push(format!(
                    "{written} is not copied, so the claim {} starts empty; see `balsa volume copy`",
                    volume.claim
                ));
            }
        }
        lines
    }

    /// For `--dry-run`. It shows no value of a Secret.
    pub(super) fn changes(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for entry in &self.report.entries {
            let (Some(action), Some(wanted)) = (self.action(entry), &entry.object) else { continue };
            lines.push(format!("{action:?} {}", entry.subject()));
            if let Some(present) = self.present(entry) {
                differences(
                    "spec",
                    &Workload::of(wanted).spec().tree(),
                    &Workload::of(present).spec().tree(),
                    &mut lines,
                );
            }
        }
        lines.extend(self.removed.iter().map(|object| format!("Delete {}", Entry::of(object.clone()).subject())));
        if lines.is_empty() { vec!["No changes.".into()] } else { lines }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn object(kind: &str, name: &str, project: Option<&str>) -> Value {
        json!({"kind": kind, "metadata": {"namespace": "n", "name": name, "annotations": {PROJECT: project, SERVICE: name}}})
    }

    fn plan(entries: Vec<Entry>, present: impl IntoIterator<Item = Value>) -> Plan {
        let (report, cluster) = (Report { entries, ..Report::default() }, present.into_iter().collect());
        Plan {
            project: "p".into(),
            namespace: "n".into(),
            report,
            dependencies: BTreeMap::new(),
            removed: Vec::new(),
            ca: Ca::Absent,
            cluster,
        }
    }

    #[test]
    fn only_the_projects_own_services_are_removed_or_changed() {
        let owners =
            [("web", Some("p")), ("gone", Some("p")), ("off", Some("p")), ("theirs", Some("q")), ("manual", None)];
        let present = owners.map(|(name, project)| object("Deployment", name, project));
        let entries =
            vec![Entry::of(present[0].clone()), Entry::about("Compose service", "off", Category::Skipped, "")];
        let plan = plan(entries, present.iter().cloned().chain([object("PersistentVolumeClaim", "gone", Some("p"))]));
        assert_eq!(plan.leftovers(&[]), present[1..2]);
        assert_eq!(plan.obstacle(&plan.report.entries[0]), None);
        assert!(plan.obstacle(&Entry::of(present[3].clone())).unwrap().contains("belongs to the project q"));
    }

    #[test]
    fn a_workload_that_was_rolled_back_is_updated_again() {
        let with_image = |image: &str| {
            let mut workload = object("Deployment", "web", Some("p"));
            workload.set("spec.template.spec.containers", json!([{"image": image}]));
            workload
        };
        let changes = |image| {
            plan(vec![Entry { action: Some(Action::Keep), ..Entry::of(with_image("b")) }], [with_image(image)])
                .changes()
        };
        assert_eq!(
            changes("a"),
            ["Update Deployment n/web", r#"    spec.template.spec.containers[0].image: "a" -> "b""#]
        );
        assert_eq!(changes("b"), ["No changes."]);
    }

    #[test]
    fn another_file_of_the_directory_deletes_no_service() {
        let removed = [json!({"metadata": {"name": "db", "annotations": {FILE: "compose.yaml"}}})];
        assert!(require_same_file(&removed, "compose.yaml").is_ok());
        assert!(require_same_file(&removed, "Dockerfile").unwrap_err().to_string().contains("--remove-orphans"));
    }

    #[test]
    fn the_proxy_and_the_stateless_jobs_of_an_import_are_deleted_last() {
        let present = [("Service", "proxy-published"), ("Deployment", "proxy"), ("Job", "web"), ("Job", "other")].map(|(kind, name)| {
        json!({"kind": kind, "metadata": {"namespace": "n", "name": name, "annotations": {target::DIGEST: "1"}}})
    });
        let successor =
            Entry { replaces: vec![present[2].clone()], ..Entry::of(object("Deployment", "web", Some("p"))) };
        let mut plan = plan(vec![successor], present.clone());
        plan.removed = plan.leftovers(&["proxy".into()]);
        plan.defer_replacements();
        assert_eq!((&plan.removed[..], plan.report.entries[0].replaces.len()), (&present[..3], 0));
    }
}
