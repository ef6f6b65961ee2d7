//! Asks the cluster whether a plan can work, before its first write.

use crate::kind::Kind;
use crate::object::{self, LiveState, is_workload, kind, name, subject};
use crate::plan::{Plan, Write};
use crate::project::Project;
use anyhow::{Result, anyhow};
use cli_support::progress::Progress;
use cli_support::rest::{self, JSON};
use http::{Method, StatusCode, header};
use objects::views::{Container, Object, Pod, PodTemplateSpec, Workload};
use objects::{Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::try_pod_response::Image;
use protos::observe::{ClientsRequest, ClientsResponse, Placement, PlanRequest, TryPodRequest, TryPodResponse};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) failures: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

pub(crate) struct Trial<'a> {
    pub(crate) pod: &'a Value,
    /// Empty for any.
    pub(crate) node: &'a str,
    pub(crate) skips_image: bool,
}

struct Checker<'a> {
    project: &'a Project,
    live: LiveState<'a>,
    plan: &'a Plan,
    findings: Findings,
}

/// Before the first deploy, `--dry-run` has no namespace, and another stands in for it.
fn namespace<'a>(live: LiveState<'a>) -> &'a str {
    if live.cluster.get("Namespace", "", live.namespace).is_some() { live.namespace } else { "default" }
}

/// A pod as the workload's controller would create it.
pub(crate) fn pod_of(workload: &Value) -> Value {
    let template = object::template(workload);
    let owner = Object::of(workload);
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": template.metadata(), "spec": template.spec()});
    let kind = object::controller_of_pods(workload).as_str();
    Pod::edit(&mut pod).metadata().name().set(format!("{}-trial", owner.name()));
    let reference = json!({"apiVersion": owner.api_version(), "kind": kind, "name": owner.name(), "uid": "trial", "controller": true});
    Pod::edit(&mut pod).metadata().owner_references().set(vec![reference]);
    pod
}

pub(crate) async fn try_pod(project: &Project, live: LiveState<'_>, trial: Trial<'_>) -> Result<TryPodResponse> {
    let (pod, node) = (trial.pod.to_string().into(), trial.node.into());
    let request = TryPodRequest { namespace: namespace(live).into(), pod, node, skip_image: trial.skips_image };
    let client = project.cluster.rest.grpc();
    let response = client.call(async |channel| ObserveClient::new(channel).try_pod(request.clone()).await).await;
    response.map_err(|error| anyhow!("its pod would be rejected: {error}"))
}

/// A failure counts as an unchecked node, so that the guard stays closed.
pub(crate) async fn clients(project: &Project) -> ClientsResponse {
    let request = ClientsRequest { namespace: project.namespace.clone() };
    let client = project.cluster.rest.grpc();
    let response = client.call(async |channel| ObserveClient::new(channel).clients(request.clone()).await).await;
    response.unwrap_or_else(|error| {
        let unchecked_nodes = [("the nodes".into(), error.to_string())].into();
        ClientsResponse { unchecked_nodes, ..ClientsResponse::default() }
    })
}

/// The text of a header such as `299 - "text"`.
pub(crate) fn warning(value: &header::HeaderValue) -> String {
    let text = String::from_utf8_lossy(value.as_bytes());
    let quoted = text.find('"').map_or(&*text, |at| &text[at..]);
    serde_json::from_str(quoted).unwrap_or_else(|_| quoted.into())
}

impl Checker<'_> {
    fn has_namespace(&self) -> bool {
        namespace(self.live) == self.live.namespace
    }

    fn fail(&mut self, object: &Value, why: impl std::fmt::Display) {
        self.findings.failures.push(format!("{}: {why}", subject(object)));
    }

    fn body(&self, write: &Write) -> Value {
        write.body(if write.is_new() { None } else { self.live.counterpart(&write.object) })
    }

    async fn dry_run(&mut self, write: &Write) -> Result<()> {
        let (mut body, resource) = (self.body(write), kind(&write.object).resource());
        Object::edit(&mut body).metadata().namespace().set(namespace(self.live));
        Object::edit(&mut body).metadata().resource_version().remove();
        if is_workload(&body) {
            remove_repeated_ports(&mut body);
        }
        let (method, name) = if write.is_new() { (Method::POST, "") } else { (Method::PUT, name(&write.object)) };
        let path = format!("{}?dryRun=All", resource.path(namespace(self.live), name));
        let response = self.project.cluster.rest.send(method, &path, JSON, body.to_string().into()).await?;
        let warnings = response.headers().get_all(header::WARNING).iter().map(warning);
        self.findings.warnings.extend(warnings.map(|text| format!("{}: {text}", subject(&write.object))));
        // The plan can free the quota first, which `quota` predicts.
        let may_be_freed = write.is_new() && self.plan.deletions().any(|old| kind(old) == kind(&write.object));
        match response.status() {
            status if status.is_success() || status == StatusCode::CONFLICT => {}
            StatusCode::FORBIDDEN
                if !self.has_namespace()
                    || (may_be_freed && self.live.cluster.all("ResourceQuota", self.live.namespace).count() > 0) => {}
            _ => self.fail(&write.object, rest::message(&response)),
        }
        Ok(())
    }

    async fn predict(&self, objects: &[Value]) -> Result<Vec<Placement>, String> {
        let objects = objects.iter().map(|object| object.to_string().into()).collect();
        let request = PlanRequest { namespace: self.live.namespace.into(), objects };
        let grpc = self.project.cluster.rest.grpc();
        let plan = grpc.call(async |channel| ObserveClient::new(channel).plan(request.clone()).await);
        plan.await.map(|plan| plan.placements).map_err(|error| error.to_string())
    }

    /// The pods of all changed workloads, in place of their old ones. Returns the placements.
    async fn room(&mut self, workloads: &[&Write]) -> Vec<Placement> {
        let claims = self.plan.writes().filter(|write| kind(&write.object) == Kind::Claim);
        let claims = Vec::from_iter(claims.map(|write| write.body(None)));
        let mut objects = claims.clone();
        let before_commit = self.plan.steps.iter().take_while(|step| !matches!(step, crate::plan::Step::Commit));
        for step in before_commit {
            if let crate::plan::Step::Delete(old) = step
                && is_workload(old)
                && !object::is_task(old)
                && workloads.iter().all(|write| !object::is_same(&write.object, old))
            {
                let mut emptied = crate::merge::applied(old);
                let count = Workload::edit(&mut emptied).spec();
                if object::is_job(old) {
                    count.parallelism().set(0)
                } else {
                    count.replicas().set(0)
                }
                objects.push(emptied);
            }
        }
        objects.extend(workloads.iter().map(|write| for_prediction(self.body(write))));
        let placements = self.require_room(&objects, "its pods").await;
        let rolling = Vec::from_iter(workloads.iter().filter(|write| self.needs_extra_room(write)));
        for write in rolling {
            let mut pod = pod_of(&self.body(write));
            let mut what = "the new version, which starts before the old one stops,";
            if kind(&write.object) == Kind::DaemonSet {
                Pod::edit(&mut pod).spec().affinity().pod_anti_affinity().remove();
                what = "one more pod";
            }
            if self.findings.failures.is_empty() {
                self.require_room(&[claims.clone(), vec![pod]].concat(), what).await;
            }
        }
        placements
    }

    fn needs_extra_room(&self, write: &Write) -> bool {
        // The masters do not predict the pods of a DaemonSet, so one pod stands for them.
        if kind(&write.object) == Kind::DaemonSet {
            return write.changes_resources();
        }
        let old = self.live.counterpart(&write.object).filter(|old| kind(old) == Kind::Deployment && !write.is_new());
        let is_rolling = |old: &Value| {
            !object::stops_first(old)
                && !object::stops_first(&write.object)
                && Workload::of(old).spec().replicas() != Some(0)
        };
        old.is_some_and(is_rolling) && write.starts_pods()
    }

    async fn require_room(&mut self, objects: &[Value], what: &str) -> Vec<Placement> {
        let placements = match self.predict(objects).await {
            Ok(placements) => placements,
            Err(why) => {
                self.findings.failures.push(format!("{what} would be rejected: {why}"));
                return Vec::new();
            }
        };
        let mut reported = BTreeSet::new();
        for placement in placements.iter().filter(|one| one.node.is_empty()) {
            let workload = &placement.workload;
            if reported.insert(workload) {
                self.findings.failures.push(format!("{workload}: {what} would find no node: {}", placement.message));
            }
        }
        placements
    }

    /// Returns whether the masters can check it.
    async fn pod(&mut self, write: &Write, node: Option<&str>) {
        let pod = pod_of(&self.body(write));
        let trial = Trial { pod: &pod, node: node.unwrap_or_default(), skips_image: node.is_none() };
        match try_pod(self.project, self.live, trial).await {
            Ok(TryPodResponse { image: Some(Image::Failure(why)), node, .. }) => {
                self.fail(
                    &write.object,
                    format!("the node {node} cannot pull {}: {why}", object::image(&write.object)),
                );
            }
            Ok(_) => {}
            Err(error) => self.fail(&write.object, error),
        }
    }

    /// A tag can name an image whose layers are lost, as after a restore.
    async fn layers(&mut self, workloads: &[&Write], unpushed: &BTreeSet<oci::Image>) -> Result<()> {
        let contents = crate::release::ReleaseSpec {
            objects: workloads.iter().map(|write| write.object.clone()).collect(),
            ..Default::default()
        };
        let mut needed = contents.built_in_images();
        needed.retain(|image| !unpushed.contains(image) && image.repository.namespace == self.live.namespace);
        if !needed.is_empty() {
            let listed = self.project.cluster.registry.list(self.live.namespace).await?;
            let lost = needed.iter().filter(|image| crate::retention::has_lost_layers(image, &listed));
            self.findings
                .failures
                .extend(lost.map(|image| format!("no reachable master has all layers of {image}; push it again")));
        }
        Ok(())
    }
}

/// A routed port that is also published has two names, so that each Service can follow its own. The API would warn of that.
fn remove_repeated_ports(workload: &mut Value) {
    let Some(template) = inventory::pods::template_mut(workload) else { return };
    for container in PodTemplateSpec::edit(template).spec().containers().iter_mut() {
        let mut seen = BTreeSet::new();
        let ports = Container::of(container).ports().iter();
        let distinct = ports.filter(|port| seen.insert((port.container_port(), port.protocol() == "UDP")));
        let distinct = Vec::from_iter(distinct.map(|port| port.to_value()));
        Container::edit(container).ports().set(distinct);
    }
}

/// One run stands for a scheduled service.
fn for_prediction(mut workload: Value) -> Value {
    if object::is_task(&workload) {
        let task = Workload::of(&workload);
        workload = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": task.metadata(), "spec": task.spec().job_template().spec()});
        // It would start only after the run that is active.
        Workload::edit(&mut workload).spec().template().spec().affinity().pod_anti_affinity().remove();
        Workload::edit(&mut workload).spec().template().metadata().labels().members_mut().remove(compose::NAME);
    }
    let metadata = json!({"namespace": Object::of(&workload).namespace(), "name": name(&workload)});
    Object::edit(&mut workload).metadata().set(metadata);
    Object::edit(&mut workload).status().remove();
    workload
}

/// `unpushed` are the images that this run is about to push.
pub(crate) async fn plan(
    project: &Project,
    live: LiveState<'_>,
    plan: &Plan,
    unpushed: &BTreeSet<oci::Image>,
) -> Result<Findings> {
    let (_progress, mut checker) =
        (Progress::start("Checking the changes"), Checker { project, live, plan, findings: Findings::default() });
    for write in plan.writes().filter(|write| !write.is_transitional) {
        checker.dry_run(write).await?;
    }
    let workloads = Vec::from_iter(plan.writes().filter(|write| is_workload(&write.object) && !write.is_transitional));
    if !checker.findings.failures.is_empty() || !checker.has_namespace() || workloads.is_empty() {
        return Ok(checker.findings);
    }
    checker.layers(&workloads, unpushed).await?;
    for write in &workloads {
        checker.pod(write, None).await;
    }
    // In a cluster without workers, the pods wait for the first one.
    let has_no_node = live.cluster.knows("Node", "") && live.cluster.all("Node", "").next().is_none();
    if !checker.findings.failures.is_empty() || has_no_node {
        return Ok(checker.findings);
    }
    let placements = checker.room(&workloads).await;
    for write in workloads.iter().filter(|write| object::stops_first(&write.object)) {
        let nodes = placements.iter().filter(|one| one.workload == name(&write.object) && !one.node.is_empty());
        for node in BTreeSet::from_iter(nodes.map(|one| one.node.as_str())) {
            checker.pod(write, Some(node)).await;
        }
    }
    Ok(checker.findings)
}
