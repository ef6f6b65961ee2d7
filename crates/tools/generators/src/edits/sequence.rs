//! Deploys each edit, and checks the result.

use crate::edits::edit::Editor;
use crate::edits::project::{Entrance, Project, Role, STOCK_TAGS};
use std::collections::{BTreeMap, BTreeSet};
use stdx::Rng;

#[derive(Clone, Copy, Default)]
pub struct Setting {
    pub has_pool: bool,
    /// Docker Compose has no hosts, no rollback and no `--dry-run`. Only the results of working versions are checked.
    pub is_docker: bool,
}

/// One run of `balsa deploy`.
#[derive(Default)]
pub struct Run {
    pub flags: Vec<String>,
    /// The version is broken, so the wait can be short.
    pub is_broken: bool,
    /// The command is killed after this share of its work, in percent.
    pub killed_at: Option<u64>,
    /// The world requests these while the command runs.
    pub watched: Vec<Entrance>,
}

#[derive(Default)]
pub struct Outcome {
    pub has_succeeded: bool,
    pub output: String,
    /// What the watched entrances returned. `None` is a failed request.
    pub seen: BTreeSet<(Entrance, Option<String>)>,
}

pub trait World {
    /// Writes the project's files.
    fn write(&mut self, project: &Project);
    /// Moves a tag of the project's stock image.
    fn push(&mut self, project: &str, tag: &str, version: u32);
    fn deploy(&mut self, project: &str, run: &Run) -> Outcome;
    /// As `docker compose stop` or `kubectl scale` does.
    fn stop(&mut self, project: &str, service: &str);
    fn page(&mut self, project: &str, entrance: &Entrance) -> Option<String>;
    /// Whether a container of `from` gets the page of `to` by that name.
    fn reaches(&mut self, project: &str, from: &str, to: (&str, u16)) -> bool;
    /// The services that have a running container.
    fn running(&mut self, project: &str) -> BTreeSet<String>;
    /// For each object, as `KIND NAMESPACE/NAME`: a text that changes with it.
    fn objects(&mut self, project: &str) -> BTreeMap<String, String>;
}

type Pages = BTreeMap<Entrance, Option<String>>;

/// What is known of one project.
struct Tracked {
    files: Project,
    /// Each version that was deployed, with the current one last.
    deployed: Vec<Project>,
    /// The service that each host leads to in the cluster.
    hosts: BTreeMap<String, String>,
    /// The version of each tag.
    stock: BTreeMap<&'static str, u32>,
    /// The token in each named volume, and in the anonymous volume of each service.
    tokens: BTreeMap<String, String>,
    /// A service whose broken version has run on its volume, and stays.
    is_damaged: bool,
}

pub struct Sequence {
    editor: Editor,
    projects: [Tracked; 2],
    /// What was done so far.
    pub log: Vec<String>,
    pub n_deploys: usize,
}

macro_rules! require {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(format!($($message)*));
        }
    };
}

fn split(page: &str) -> (&str, &str) {
    page.trim_end_matches('\n').split_once('|').unwrap_or((page, ""))
}

impl Tracked {
    fn name(&self) -> &'static str {
        self.files.name
    }

    fn pages(&self, world: &mut dyn World, setting: Setting) -> Pages {
        let all =
            self.deployed.last().into_iter().chain([&self.files]).flat_map(|project| project.entrances().into_keys());
        let all =
            BTreeSet::from_iter(all.filter(|entrance| !setting.is_docker || matches!(entrance, Entrance::Port(_))));
        all.into_iter().map(|entrance| (entrance.clone(), world.page(self.name(), &entrance))).collect()
    }

    /// The flags for the hosts that change, and whether the deploy must be rejected without them.
    fn host_flags(&self) -> (Vec<String>, bool) {
        let mut flags = Vec::new();
        for (entrance, service) in self.files.entrances() {
            if let Entrance::Host(host) = entrance
                && self.hosts.get(&host) != Some(service)
            {
                flags.push(format!("--host={host}={service}"));
            }
        }
        flags.extend(
            self.hosts
                .keys()
                .filter(|host| !self.files.hosts.contains_key(*host))
                .map(|host| format!("--remove-host={host}")),
        );
        (flags, self.hosts.values().any(|service| !self.files.services.contains_key(service)))
    }

    /// The entrances that lead to a service without data in both versions, and have a page now.
    fn stateless(&self, before: &Pages) -> Vec<Entrance> {
        if self.is_damaged {
            return Vec::new();
        }
        let Some(old) = self.deployed.last() else { return Vec::new() };
        let (earlier, wanted) = (old.entrances(), self.files.entrances());
        let is_stateless = |name: &&String| {
            [old, &self.files].iter().all(|one| one.services.get(*name).is_none_or(|service| !service.has_data()))
        };
        let is_kept = |entrance: &&Entrance| match (earlier.get(entrance), wanted.get(entrance)) {
            // A Service of another name has another address, or waits for the port.
            (Some(a), Some(b)) => {
                (a == b || matches!(entrance, Entrance::Host(_))) && [a, b].into_iter().all(is_stateless)
            }
            _ => false,
        };
        before
            .iter()
            .filter(|(_, page)| page.is_some())
            .map(|(entrance, _)| entrance)
            .filter(is_kept)
            .cloned()
            .collect()
    }

    /// Each stateless service serves its old or its new version.
    fn check_seen(&self, seen: &BTreeSet<(Entrance, Option<String>)>, before: &Pages) -> Result<(), String> {
        let wanted = self.files.entrances();
        for (entrance, page) in seen {
            // A host that moves leads to its old service's new version first.
            let old_service =
                self.deployed.last().and_then(|old| self.files.services.get(*old.entrances().get(entrance)?));
            let new_pages = Vec::from_iter(
                [&self.files.services[wanted[entrance]]]
                    .into_iter()
                    .chain(old_service)
                    .map(|one| one.page(&self.stock)),
            );
            let is_new = page.as_deref().is_some_and(|page| new_pages.iter().any(|new| split(page).0 == new));
            require!(
                *page == before[entrance] || is_new,
                "meanwhile, {entrance:?} returned {page:?}, and not {:?} or {new_pages:?}",
                before[entrance]
            );
        }
        Ok(())
    }

    fn check_success(&mut self, world: &mut dyn World, setting: Setting) -> Result<(), String> {
        let (name, files) = (self.name(), self.files.clone());
        // Docker gives a service a new anonymous volume once it has been without one.
        let has_anonymous =
            |key: &str| files.services.get(key).is_some_and(|one| one.stock_tag.is_some() && one.volume.is_none());
        self.tokens.retain(|key, _| key.starts_with("volume ") || has_anonymous(key));
        let entrances = files.entrances();
        for (entrance, page) in self.pages(world, setting) {
            let Some(service_name) = entrances.get(&entrance) else {
                require!(page.is_none(), "{entrance:?} was removed, and still returns {page:?}");
                continue;
            };
            let service = &files.services[*service_name];
            let (text, token) = split(page.as_deref().unwrap_or("no page"));
            require!(
                text == service.page(&self.stock),
                "{entrance:?} returns {text:?}, and not {:?}",
                service.page(&self.stock)
            );
            require!(token.is_empty() != service.has_data(), "{service_name} has the token {token:?}");
            if service.has_data() {
                let key = service.volume.as_ref().map_or(service_name.to_string(), |volume| format!("volume {volume}"));
                let known = self.tokens.entry(key.clone()).or_insert(token.into());
                require!(known == token, "the data of {key} is lost");
            }
        }
        let expected = BTreeSet::from_iter(
            files.services.iter().filter(|(_, one)| one.role != Role::Migration).map(|(name, _)| name.clone()),
        );
        let running = world.running(name);
        require!(running == expected, "{running:?} are running, and not {expected:?}");
        let servers = Vec::from_iter(files.services.iter().filter(|(_, one)| one.role == Role::Server));
        for [(from, a), (to, b)] in servers.array_windows().copied() {
            let reaches = world.reaches(name, from, (to, b.port));
            // A published port is open to all networks. Docker opens it only at the host's address.
            let may_reach = a.shares_network(b) || (b.published.is_some() && !setting.is_docker);
            require!(if reaches { may_reach } else { !a.shares_network(b) }, "{from} reaches {to}: {reaches}");
        }
        let hosts = entrances.iter().filter_map(|(entrance, service)| match entrance {
            Entrance::Host(host) => Some((host.clone(), service.to_string())),
            Entrance::Port(_) => None,
        });
        (self.hosts, self.is_damaged) = (hosts.collect(), false);
        self.deployed.push(files);
        Ok(())
    }

    /// Only a service whose new version may have run on its volume serves anything else, and the command names it.
    fn check_failure(
        &mut self,
        world: &mut dyn World,
        setting: Setting,
        before: &Pages,
        output: &str,
    ) -> Result<(), String> {
        let old = self.deployed.last().expect("the first deploy works");
        let is_held = output.contains("has already run on its volume");
        for (entrance, page) in self.pages(world, setting) {
            let has_data = old.entrances().get(&entrance).is_some_and(|name| old.services[*name].has_data());
            let was_stopped = before[&entrance].is_none() && old.entrances().contains_key(&entrance);
            require!(
                page == before[&entrance] || (has_data && (is_held || self.is_damaged)) || was_stopped,
                "{entrance:?} returns {page:?}, and not {:?} as before",
                before[&entrance]
            );
        }
        self.is_damaged |= is_held;
        Ok(())
    }
}

/// Every object that has changed is named.
fn check_dry_run(
    output: &str,
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) -> Result<(), String> {
    for subject in before.keys().chain(after.keys()).filter(|subject| before.get(*subject) != after.get(*subject)) {
        require!(
            output.lines().any(|line| line.ends_with(subject.as_str())),
            "--dry-run did not name {subject}:\n{output}"
        );
    }
    Ok(())
}

impl Sequence {
    /// Deploys both projects for the first time.
    pub fn start(seed: u64, setting: Setting, world: &mut dyn World) -> Result<Sequence, String> {
        let mut editor = Editor { rng: Rng::new(seed), setting, counter: 0 };
        let projects = ["shop", "blog"].map(|name| {
            let stock = BTreeMap::from(STOCK_TAGS.map(|tag| (tag, editor.next())));
            stock.iter().for_each(|(tag, version)| world.push(name, tag, *version));
            let files = editor.first_project(name);
            Tracked {
                files,
                deployed: Vec::new(),
                hosts: BTreeMap::new(),
                stock,
                tokens: BTreeMap::new(),
                is_damaged: false,
            }
        });
        let mut sequence = Sequence { editor, projects, log: vec![format!("seed {seed}")], n_deploys: 0 };
        (0..2).try_for_each(|index| sequence.deploy(index, world, false)).map_err(|why| sequence.describe(&why))?;
        Ok(sequence)
    }

    fn describe(&self, why: &str) -> String {
        format!("{}\n\n{why}", self.log.join("\n"))
    }

    fn run(&mut self, index: usize, world: &mut dyn World, run: &Run) -> Outcome {
        let name = self.projects[index].name();
        let outcome = world.deploy(name, run);
        let killed = run.killed_at.map(|share| format!(", killed at {share} %")).unwrap_or_default();
        self.log.push(format!(
            "{name}: deploy {}{killed}: {}",
            run.flags.join(" "),
            if outcome.has_succeeded { "0" } else { "failed" }
        ));
        outcome
    }

    fn deploy(&mut self, index: usize, world: &mut dyn World, is_interrupted: bool) -> Result<(), String> {
        let (setting, tracked) = (self.editor.setting, &self.projects[index]);
        let (name, is_broken, (flags, needs_flags)) =
            (tracked.name(), tracked.files.faults().next().is_some(), tracked.host_flags());
        world.write(&tracked.files);
        let before = tracked.pages(world, setting);
        let watched = if setting.is_docker { Vec::new() } else { tracked.stateless(&before) };
        let mut run = Run { flags, is_broken, killed_at: None, watched };
        self.n_deploys += 1;
        if needs_flags && !is_broken && !setting.is_docker {
            let objects = world.objects(name);
            let unasked = self.run(index, world, &Run::default());
            require!(
                unasked.output.contains("--remove-host") && world.objects(name) == objects,
                "a host lost its service:\n{}",
                unasked.output
            );
        }
        if is_interrupted {
            run.killed_at = Some(self.editor.rng.below(100));
            let outcome = self.run(index, world, &run);
            self.projects[index].check_seen(&outcome.seen, &before)?;
            run.killed_at = None;
        }
        let (objects, mut planned) = (world.objects(name), None);
        if !is_broken && !setting.is_docker {
            let flags = [run.flags.clone(), vec!["--dry-run".into()]].concat();
            planned = Some(self.run(index, world, &Run { flags, ..Run::default() }).output);
            require!(world.objects(name) == objects, "--dry-run changed an object");
        }
        let Outcome { has_succeeded, output, seen } = self.run(index, world, &run);
        let tracked = &mut self.projects[index];
        let checked = match (has_succeeded, is_broken) {
            // Compose does not wait for a service to stay up, and leaves the broken version.
            (_, true) if setting.is_docker => {
                tracked.is_damaged = true;
                Ok(())
            }
            (true, true) => Err("a broken version was accepted".into()),
            (false, false) => Err("a working version was not deployed".into()),
            (true, false) => tracked.check_seen(&seen, &before).and_then(|()| tracked.check_success(world, setting)),
            (false, true) => tracked
                .check_seen(&seen, &before)
                .and_then(|()| tracked.check_failure(world, setting, &before, &output)),
        };
        checked.map_err(|why| format!("{why}\n\n{output}"))?;
        planned.map_or(Ok(()), |planned| check_dry_run(&planned, &objects, &world.objects(name)))
    }

    /// Changes the project in one to three ways, and returns whether its next deploy is interrupted.
    fn change(&mut self, index: usize, world: &mut dyn World) -> bool {
        let (editor, tracked) = (&mut self.editor, &mut self.projects[index]);
        let (name, mut lines) = (tracked.name(), Vec::new());
        if tracked.files.faults().next().is_some() {
            if editor.rng.chance(1, 2) {
                tracked.files = tracked.deployed.last().expect("the first deploy works").clone();
                lines.push("revert the broken version".into());
            } else {
                tracked.files.services.values_mut().for_each(|service| service.fault = None);
                lines.push("fix the broken version".into());
            }
        }
        for _ in 0..editor.rng.below(3) + u64::from(lines.is_empty()) {
            lines.push(match editor.rng.below(12) {
                0 => {
                    tracked.files = editor.pick(&tracked.deployed).expect("the first deploy works").clone();
                    "revert to an earlier version".into()
                }
                1 => {
                    let (tag, version) = (editor.pick(STOCK_TAGS).expect("there are tags"), editor.next());
                    tracked.stock.insert(tag, version);
                    world.push(name, tag, version);
                    format!("move the tag {tag}")
                }
                2 => {
                    let deployed = tracked.deployed.last().expect("the first deploy works");
                    let running =
                        deployed.services.iter().filter(|(_, one)| one.role != Role::Migration).map(|(name, _)| name);
                    let service = editor.pick(running).expect("a project has a server");
                    world.stop(name, service);
                    format!("stop {service}")
                }
                _ => editor.edit(&mut tracked.files),
            });
        }
        let is_broken = editor.rng.chance(1, 4);
        if is_broken {
            lines.push(editor.add_fault(&mut tracked.files));
        }
        self.log.extend(lines.into_iter().map(|line| format!("{name}: {line}")));
        !is_broken && !editor.setting.is_docker && editor.rng.chance(1, 5)
    }

    /// Edits one project, deploys it, and checks both. The error has the sequence so far.
    pub fn step(&mut self, world: &mut dyn World) -> Result<(), String> {
        let (index, setting) = (usize::from(self.editor.rng.chance(1, 4)), self.editor.setting);
        let observe = |other: &Tracked, world: &mut dyn World| {
            // A service that keeps crashing has a page only at times.
            (if other.is_damaged { Pages::new() } else { other.pages(world, setting) }, world.objects(other.name()))
        };
        let before = observe(&self.projects[1 - index], world);
        let is_interrupted = self.change(index, world);
        self.deploy(index, world, is_interrupted).map_err(|why| self.describe(&why))?;
        require!(
            observe(&self.projects[1 - index], world) == before,
            "{}",
            self.describe("the other project has changed")
        );
        Ok(())
    }
}
