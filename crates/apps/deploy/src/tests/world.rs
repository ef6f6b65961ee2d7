//! Runs the pure stages of a deploy against the model of a cluster, in the order of `command` and `transaction`.

use super::cluster::Cluster;
use crate::app::releases;
use crate::args::{Allowed, Args};
use crate::baseline::{self, RollbackTarget};
use crate::hosts::Ca;
use crate::kind::Kind;
use crate::object::{self, LiveState, kind, subject};
use crate::origin::Origin;
use crate::plan::{Mode, Plan, Step};
use crate::ports::{self, Pool};
use crate::release::{Action, History, Release, ReleaseSpec, ReleaseState};
use crate::render::DesiredState;
use crate::request::{Files, Known, Request};
use crate::rollback::{Failure, Rollback};
use crate::transaction::PlannedRelease;
use anyhow::{Context, Result, bail, ensure};
use clap::{Args as _, FromArgMatches};
use compose::images::Resolved;
use compose::label;
use generators::edits::{self, Entrance, Event, Outcome, Project, Run};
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

    fn request(&self, command: &Command, history: &History) -> Result<Request> {
        let path = self.path(command.project);
        let words = ["deploy".into(), path.display().to_string()].into_iter().chain(command.run.flags.clone());
        let args =
            Args::from_arg_matches(&Args::augment_args(clap::Command::new("deploy")).try_get_matches_from(words)?)?;
        let source = compose::Source { path, ..Default::default() };
        let environment = crate::environment::select(&compose::Located::of(&source)?, args.environment.as_deref())?;
        let source = environment.as_ref().map_or(source, |environment| environment.source.clone());
        let files = Files { source, environment, services: args.services.clone() };
        Ok(Request { origin: self.origin.clone(), ..Request::read(&args, &files, command.project, history)? })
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
        let request = self.request(command, history)?;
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

    /// `balsa app rollback`.
    fn restore(&mut self, project: &str) -> Result<()> {
        let history = self.history(project);
        let live = LiveState { project, namespace: project, cluster: &self.cluster.inventory() };
        let target = releases::target(&history, None)?;
        let contents =
            releases::with_current_hosts(&target.contents, crate::hosts::remembered(live, &history), &[], live)?;
        let lasting_jobs = &baseline::restorable_jobs(&contents, live);
        let wanted = DesiredState { contents, ..DesiredState::default() };
        let mut plan = Plan::of(&wanted, live, Mode::Restore { lasting_jobs }, Ca::Absent);
        ensure!(plan.obstacles.is_empty(), "{:?}", plan.obstacles);
        (self.tamper)(&mut plan);
        plan.steps.iter().try_for_each(|step| self.cluster.perform(step)).map_err(anyhow::Error::msg)?;
        self.save(
            project,
            history.next_number(),
            Action::Rollback(target.number),
            ReleaseState::Succeeded,
            &wanted.contents,
        );
        Ok(())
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
                .get_mut(&format!("{kind} {project}/{}", label(service)))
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

    fn reaches_project(&mut self, _: &str, _: &str, other: &str, (to, port): (&str, u16)) -> bool {
        let mut pods = self.cluster.all("Pod", other).filter(|pod| pod.label(compose::NAME) == Some(&label(to)));
        pods.any(|pod| object::is_running(pod) && self.cluster.admits(pod, None, port.into()))
    }

    fn run_task(&mut self, project: &str, service: &str) -> String {
        let task = self.cluster.get("CronJob", project, &label(service)).unwrap();
        let mut pod = object::template(task).to_value();
        pod.set("metadata.namespace", project);
        self.cluster.page_of(&pod).unwrap_or_default().replace('|', "")
    }

    fn roll_back(&mut self, project: &str) -> Outcome {
        let result = self.restore(project);
        Outcome { has_succeeded: result.is_ok(), output: format!("{result:?}"), ..Outcome::default() }
    }

    fn disturb(&mut self, project: &str, event: &Event) {
        let objects = &mut self.cluster.objects;
        match event {
            Event::Eviction(service) => {
                let is_own = |pod: &&mut Value| {
                    pod["kind"] == "Pod"
                        && pod["metadata"]["namespace"] == project
                        && pod.label(compose::NAME) == Some(&label(service))
                };
                for pod in objects.values_mut().filter(is_own) {
                    pod["status"] = json!({"phase": "Failed", "reason": "Evicted"});
                    pod["owner"] = Value::Null;
                }
            }
            Event::Move(volume) => {
                let claim = objects.get_mut(&format!("PersistentVolumeClaim {project}/{volume}")).unwrap();
                claim.object("metadata.annotations").insert(objects::storage::SELECTED_NODE.into(), "other".into());
            }
            Event::LostHost(_) => objects.retain(|_, one| one["kind"] != "Pod" || inventory::pods::has_finished(one)),
        }
        self.cluster.settle();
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
