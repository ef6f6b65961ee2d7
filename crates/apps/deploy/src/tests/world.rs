//! Runs the pure stages of a deploy against the model of a cluster, in the order of `command` and `transaction`.

use super::cluster::Cluster;
use crate::args::Allowed;
use crate::baseline::{self, RollbackTarget};
use crate::hosts::{self, Ca};
use crate::kind::Kind;
use crate::object::{self, LiveState, kind, subject};
use crate::origin::Origin;
use crate::plan::{Plan, Step};
use crate::ports::{self, Pool};
use crate::release::{Action, History, Release, ReleaseSpec, ReleaseState};
use crate::request::{Known, Request};
use crate::rollback::{Failure, Rollback};
use crate::transaction::PlannedRelease;
use crate::variables::Assignment;
use anyhow::{Context, Result, bail, ensure};
use compose::Options;
use compose::images::Resolved;
use generators::edits::{self, Entrance, Outcome, Project, Run};
use objects::{Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) directory: tempfile::TempDir,
    /// The version of each stock image, by its name with the tag.
    pub(super) tags: BTreeMap<String, u32>,
    pub(super) origin: Origin,
    /// Changes each plan, to plant a fault.
    pub(super) tamper: fn(&mut Plan),
    /// What the masters would report.
    pub(super) clients: protos::observe::ClientsResponse,
    /// The pairs of services that reach each other in the files of each project.
    pairs: BTreeMap<String, BTreeSet<(String, String)>>,
}

/// One run of the command.
struct Command<'a> {
    project: &'a str,
    run: &'a Run,
    outcome: Outcome,
    /// The pairs that reach each other before and after it.
    pairs: Vec<(String, String)>,
}

fn name_of(repository: &str, content: &str) -> String {
    format!("balsa.internal/{repository}@{}", oci::Digest::of(content.as_bytes()))
}

impl Command<'_> {
    fn values<'a>(&'a self, flag: &'a str) -> impl Iterator<Item = &'a str> {
        self.run.flags.iter().filter_map(move |one| one.strip_prefix(flag)?.strip_prefix('='))
    }

    fn has(&self, flag: &str) -> bool {
        self.run.flags.iter().any(|one| one == flag)
    }
}

impl World {
    pub(super) fn new(has_pool: bool) -> World {
        let mut cluster = Cluster::default();
        cluster.has_pool = has_pool;
        World {
            cluster,
            directory: tempfile::tempdir().unwrap(),
            tags: BTreeMap::new(),
            origin: Origin::default(),
            tamper: |_| {},
            clients: Default::default(),
            pairs: BTreeMap::new(),
        }
    }

    pub(super) fn path(&self, project: &str) -> PathBuf {
        self.directory.path().join(project)
    }

    pub(super) fn history(&self, project: &str) -> History {
        History::of(LiveState { project, namespace: project, cluster: &self.cluster.inventory() }).unwrap()
    }

    fn request(&self, command: &Command) -> Result<Request> {
        let assignments =
            command.values("--env").map(|text| Assignment::parse(text, |_| None)).collect::<Result<Vec<_>>>()?;
        let overrides = assignments.iter().map(|one| (one.name.to_string(), one.value.clone())).collect();
        let source = compose::Source { path: self.path(command.project), overrides, ..Default::default() };
        let model = compose::Located::of(&source)?.load()?;
        let mut options = Options::default();
        let names = Vec::from_iter(command.run.flags.iter().filter(|word| !word.starts_with('-')).cloned());
        let [added, removed] =
            ["--host", "--remove-host"].map(|flag| command.values(flag).map(|host| host.parse().unwrap()).collect());
        Ok(Request {
            selected: model.select(&names, &mut options)?,
            is_partial: !names.is_empty(),
            assignments,
            hosts: hosts::Changes { added, removed, removes_others: command.has("--no-host") },
            health_flags: command.values("--health-path").map(String::from).collect(),
            origin: self.origin.clone(),
            setup: Default::default(),
            dropped: Vec::new(),
            names_namespace: false,
            model,
            options,
        })
    }

    fn images(&mut self, request: &Request) -> Result<BTreeMap<String, Resolved>> {
        let (mut images, project) = (BTreeMap::new(), &request.model.name);
        for build in request.model.builds(&request.options)? {
            let read = |file: &str| std::fs::read_to_string(format!("{}/{file}", build.recipe.context)).unwrap();
            ensure!(!read("Dockerfile").contains("missing"), "cannot build {}", build.service);
            let name = name_of(&format!("{project}/{}", build.service), &read("version"));
            self.cluster.images.insert(name.clone(), read("version"));
            images
                .insert(build.service, Resolved { name, platforms: vec!["linux/amd64".into()], ..Resolved::default() });
        }
        for service in &request.selected {
            let Some(stock) = request.model.stock_image(service) else { continue };
            let version =
                self.tags.get(&stock.name).with_context(|| format!("{} does not exist", stock.name))?.to_string();
            let name = format!("{}@{}", stock.name, oci::Digest::of(version.as_bytes()));
            self.cluster.images.insert(name.clone(), version);
            let settings = serde_json::from_value(json!({"Volumes": {"/data": {}}}))?;
            images.insert(service.clone(), Resolved { written: stock.name, name, settings, ..Resolved::default() });
        }
        Ok(images)
    }

    fn prepare(&mut self, command: &Command, live: LiveState, history: &History) -> Result<PlannedRelease> {
        let request = self.request(command)?;
        let (services, mut directories) = (self.images(&request)?, BTreeMap::new());
        let draft = request.render(&Known { services: &services, directories: &directories }, history, live)?;
        for (written, path) in draft.large_directories {
            let content = std::fs::read_to_string(path.join("file")).unwrap_or_default();
            let name = name_of(&format!("{}/files", command.project), &content);
            self.cluster.images.insert(name.clone(), content);
            directories.insert(written, name);
        }
        let rendered = request.render(&Known { services: &services, directories: &directories }, history, live)?;
        let mut change = request.change(&rendered, history, live, Ca::Absent);
        let allowed = Allowed {
            remove_orphans: command.has("--remove-orphans"),
            take_over: command.has("--take-over"),
            erase_data: command.has("--erase-data"),
            isolate: command.has("--isolate"),
        };
        let conflicts =
            ports::conflicts(&change.wanted, live, if self.cluster.has_pool { Pool::Configured } else { Pool::Absent });
        let mut obstacles =
            [request.obstacles(&change, history, live, allowed), change.plan.obstacles.clone(), conflicts].concat();
        if !allowed.isolate {
            obstacles.extend(crate::isolation::obstacles(&change.plan, &change.wanted.contents, live, &self.clients));
        }
        ensure!(obstacles.is_empty(), "{}", obstacles.join("\n"));
        (self.tamper)(&mut change.plan);
        Ok(change)
    }

    fn save(&mut self, project: &str, number: u32, action: Action, state: ReleaseState, contents: &ReleaseSpec) {
        let origin = Some(self.origin.clone());
        let release = Release { number, action, state, origin, contents: contents.clone(), ..Release::default() };
        self.cluster.put(release.secret(project, project).unwrap());
    }

    fn save_baseline(&mut self, project: &str, baseline: &RollbackTarget) -> u32 {
        let Some(action) = baseline.action() else { return baseline.number.unwrap() };
        let number = self.history(project).next_number();
        self.save(project, number, action, ReleaseState::Succeeded, &baseline.contents);
        number
    }

    /// Requests the watched entrances after every step.
    fn perform(&mut self, command: &mut Command, steps: &[Step]) -> Result<(), String> {
        for step in steps {
            self.cluster.perform(step)?;
            for entrance in &command.run.watched {
                command.outcome.seen.extend(
                    self.cluster.pages(command.project, entrance).into_iter().map(|page| (entrance.clone(), page)),
                );
            }
            for (from, to) in &command.pairs {
                assert_ne!(
                    self.cluster.reaches(command.project, from, to),
                    Some(false),
                    "{from} does not reach {to} after {step:?}"
                );
            }
        }
        Ok(())
    }

    fn roll_back(
        &mut self,
        command: &mut Command,
        change: &PlannedRelease,
        to: (u32, &ReleaseSpec),
        before: (LiveState, &History),
    ) -> Result<()> {
        let (project, now, n_runs) = (command.project, self.cluster.inventory(), self.cluster.job_runs.len());
        let after = LiveState { cluster: &now, ..before.0 };
        let failure =
            Failure { wanted: &change.wanted, before: before.0, history: before.1, after, to: to.1, number: to.0 };
        let suspects = failure.suspects().into_iter().filter(|workload| !Cluster::writes_at_start(workload));
        let harmless = suspects.map(|workload| object::name(workload).to_string()).collect();
        let mut rollback = Rollback::of(&failure, &harmless, after, Ca::Absent);
        (self.tamper)(&mut rollback.plan);
        ensure!(rollback.plan.deletions().all(|object| kind(object) != Kind::Claim), "the rollback deletes a claim");
        self.perform(command, &rollback.plan.steps).map_err(|why| anyhow::anyhow!("the rollback failed: {why}"))?;
        let is_one_off = |name: &String| {
            self.cluster.get("Job", project, name).is_none_or(|job| object::has_condition(job, "Complete"))
        };
        assert!(!self.cluster.job_runs[n_runs..].iter().any(is_one_off), "the rollback ran a migration");
        let failed = self.history(project).next_number() - 1;
        self.save(project, failed, Action::Deploy, ReleaseState::RolledBack, &ReleaseSpec::default());
        self.save_baseline(project, &rollback.baseline);
        bail!("{}", rollback.report(failed).join("\n"))
    }

    fn release(&mut self, command: &mut Command) -> Result<()> {
        let (project, before) = (command.project, self.cluster.inventory());
        let (live, history) = (LiveState { project, namespace: project, cluster: &before }, self.history(project));
        let change = self.prepare(command, live, &history)?;
        command.outcome.output = if change.plan.is_empty() {
            "No changes.".into()
        } else {
            [change.plan.lines(), change.plan.summary(&change.wanted)].concat().join("\n")
        };
        if command.has("--dry-run") {
            return Ok(());
        }
        let steps = &change.plan.steps;
        let commit = steps.iter().position(|step| matches!(step, Step::Commit)).unwrap();
        let end = command.run.killed_at.map_or(steps.len(), |share| steps.len() * share as usize / 100);
        let baseline = RollbackTarget::before(&history, &change.wanted, live)
            .map(|baseline| (self.save_baseline(project, &baseline), baseline.contents));
        let (number, mut contents) = (self.history(project).next_number(), change.wanted.contents.clone());
        self.save(project, number, Action::Deploy, ReleaseState::Pending, &contents);
        if let Err(why) = self.perform(command, &steps[..commit.min(end)]) {
            self.save(project, number, Action::Deploy, ReleaseState::Failed, &contents);
            command.outcome.output += &format!("\n{why}");
            ensure!(!command.has("--no-rollback"), "it stays");
            let Some((number, contents)) = baseline else { bail!("it stays") };
            return self.roll_back(command, &change, (number, &contents), (live, &history));
        }
        ensure!(end > commit, "killed");
        contents.lasting_jobs =
            baseline::lasting_jobs(&contents, LiveState { cluster: &self.cluster.inventory(), ..live });
        self.save(project, number, Action::Deploy, ReleaseState::Succeeded, &contents);
        self.perform(command, &steps[commit..end]).map_err(anyhow::Error::msg)?;
        // The history is bounded, as `retention` does it.
        for number in crate::retention::surplus(&self.history(project), 2) {
            self.cluster.objects.remove(&format!("Secret {project}/{}", crate::release::secret_name(project, number)));
        }
        Ok(())
    }
}

impl edits::World for World {
    fn write(&mut self, project: &Project) {
        project.write(&self.path(project.name), &format!("registry.test/{}", project.name)).unwrap();
        let all = project.services.iter().flat_map(|from| project.services.iter().map(move |to| (from, to)));
        let pairs =
            all.filter(|((_, a), (_, b))| a.shares_network(b)).map(|((from, _), (to, _))| (from.clone(), to.clone()));
        self.pairs.insert(project.name.into(), pairs.collect());
    }

    fn push(&mut self, project: &str, tag: &str, version: u32) {
        self.tags.insert(format!("registry.test/{project}:{tag}"), version);
    }

    fn deploy(&mut self, project: &str, run: &Run) -> Outcome {
        let wanted = self.pairs.get(project).into_iter().flatten();
        let pairs =
            wanted.filter(|(from, to)| self.cluster.reaches(project, from, to) == Some(true)).cloned().collect();
        let mut command = Command { project, run, outcome: Outcome::default(), pairs };
        match self.release(&mut command) {
            Ok(()) => command.outcome.has_succeeded = true,
            Err(error) => command.outcome.output += &format!("\n{error:#}"),
        }
        command.outcome
    }

    fn stop(&mut self, project: &str, service: &str) {
        for (kind, field, value) in [("Deployment", "spec.replicas", json!(0)), ("Job", "spec.suspend", json!(true))] {
            self.cluster
                .objects
                .get_mut(&format!("{kind} {project}/{service}"))
                .into_iter()
                .for_each(|workload| workload.set(field, value.clone()));
        }
        self.cluster.settle();
    }

    fn page(&mut self, project: &str, entrance: &Entrance) -> Option<String> {
        self.cluster.pages(project, entrance).pop_first().flatten()
    }

    fn reaches(&mut self, project: &str, from: &str, (to, _): (&str, u16)) -> bool {
        self.cluster.reaches(project, from, to) == Some(true)
    }

    fn running(&mut self, project: &str) -> BTreeSet<String> {
        let pods = self.cluster.all("Pod", project).filter(|pod| object::is_running(pod));
        pods.filter_map(|pod| pod.label(compose::NAME)).map(String::from).collect()
    }

    fn objects(&mut self, project: &str) -> BTreeMap<String, String> {
        let kinds = object::REMOVED_KINDS.iter().chain(&[Kind::Claim]);
        let describe = |object: &Value| (subject(object), format!("{} {}", object["metadata"]["uid"], object["spec"]));
        kinds.flat_map(|kind| self.cluster.all(kind.as_str(), project)).map(describe).collect()
    }
}
