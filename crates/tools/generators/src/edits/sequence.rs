//! Deploys each edit, and checks the result.

use crate::edits::edit::Editor;
use crate::edits::project::{Role, STOCK_TAGS};
use crate::edits::tracked::{Pages, Tracked, require};
use crate::edits::world::{Event, Messages, Outcome, Run, Setting, World};
use std::collections::{BTreeMap, BTreeSet};
use stdx::Rng;

pub struct Sequence {
    editor: Editor,
    projects: [Tracked; 2],
    /// What was done so far.
    pub log: Vec<String>,
    pub n_deploys: usize,
    /// Since the last check of the messages, the sequence has done something that may cause one.
    has_harmed: bool,
    n_messages: usize,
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
                with_variable: BTreeSet::new(),
                is_damaged: false,
            }
        });
        let mut sequence = Sequence {
            editor,
            projects,
            log: vec![format!("seed {seed}")],
            n_deploys: 0,
            has_harmed: false,
            n_messages: 0,
        };
        (0..2).try_for_each(|index| sequence.deploy(index, world, false)).map_err(|why| sequence.describe(&why))?;
        Ok(sequence)
    }

    fn describe(&self, why: &str) -> String {
        format!("{}\n\n{why}", self.log.join("\n"))
    }

    fn run(&mut self, index: usize, world: &mut dyn World, run: &Run) -> Outcome {
        let name = self.projects[index].name();
        let environment = self.projects[index].files.is_staging.then(|| "--environment=staging".to_string());
        let flags = run.flags.iter().cloned().chain(environment).collect();
        let outcome = world.deploy(name, &Run { flags, watched: run.watched.clone(), ..*run });
        let killed = run.killed_at.map(|share| format!(", killed at {share} %")).unwrap_or_default();
        self.log.push(format!(
            "{name}: deploy {}{killed}: {}",
            run.flags.join(" "),
            if outcome.has_succeeded { "0" } else { "failed" }
        ));
        outcome
    }

    /// Checks that a deploy with these flags asks for `remedy`, and changes nothing.
    fn expect_refusal(
        &mut self,
        index: usize,
        world: &mut dyn World,
        flags: Vec<String>,
        remedy: &str,
    ) -> Result<(), String> {
        let name = self.projects[index].name();
        let objects = world.objects(name);
        let output = self.run(index, world, &Run { flags, ..Run::default() }).output;
        require!(output.contains(remedy) && world.objects(name) == objects, "it did not ask for {remedy}:\n{output}");
        Ok(())
    }

    /// Writes the files, and returns the flags that their deploy needs.
    fn prepare(&mut self, index: usize, world: &mut dyn World) -> Result<Vec<String>, String> {
        let tracked = &mut self.projects[index];
        if self.editor.setting.is_docker {
            world.write(&tracked.files);
            return Ok(Vec::new());
        }
        tracked.state_renames();
        world.write(&tracked.files);
        let is_sound = tracked.files.faults().next().is_none();
        let (mut flags, loses_host) = tracked.host_flags();
        flags.extend(tracked.variable_flags());
        let replacement = tracked.replacement();
        if is_sound && loses_host && !self.projects[index].is_damaged {
            self.expect_refusal(index, world, Vec::new(), "--remove-host")?;
        }
        if is_sound && replacement == Some(true) {
            self.expect_refusal(index, world, flags.clone(), "x-balsa-renamed-from")?;
        }
        flags.extend(replacement.map(|_| "--remove-orphans".into()));
        Ok(flags)
    }

    fn deploy(&mut self, index: usize, world: &mut dyn World, is_interrupted: bool) -> Result<(), String> {
        let flags = self.prepare(index, world)?;
        let setting = self.editor.setting;
        let tracked = &self.projects[index];
        let name = tracked.name();
        let is_broken = tracked.files.faults().next().is_some();
        let before = tracked.pages(world, setting);
        let watched = if setting.is_docker { Vec::new() } else { tracked.stateless(&before) };
        let mut run = Run { flags, is_broken, killed_at: None, watched };
        self.n_deploys += 1;
        self.has_harmed |= is_broken || is_interrupted;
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

    /// Returns at once unless both projects work.
    fn disturb(&mut self, index: usize, world: &mut dyn World) -> Result<(), String> {
        let setting = self.editor.setting;
        let tracked = &self.projects[index];
        let before = self.projects.each_ref().map(|one| one.pages(world, setting));
        if !self.projects.iter().all(Tracked::is_settled) {
            return Ok(());
        }
        let servers = tracked.files.services.iter().filter(|(_, one)| one.role == Role::Server);
        let events = servers.flat_map(|(name, one)| {
            let moved = one.volume.iter().flat_map(|volume| [Event::Move(volume.clone()), Event::Move(volume.clone())]);
            moved.chain([Event::Eviction(name.clone()), Event::LostHost(name.clone())])
        });
        let event = self.editor.pick(events).expect("a project has a server");
        self.log.push(format!("{}: {event:?}", tracked.name()));
        self.has_harmed |= !matches!(event, Event::Move(_));
        world.disturb(tracked.name(), &event);
        let after = self.projects.each_ref().map(|one| one.pages(world, setting));
        require!(after == before, "the pages are {after:?}, and not {before:?} as before");
        Ok(())
    }

    /// Releases new code, and returns to the release before it, at times after an event.
    fn roll_back(&mut self, index: usize, world: &mut dyn World) -> Result<(), String> {
        let tracked = &mut self.projects[index];
        let name = tracked.name();
        let earlier = tracked.files.clone();
        let fresh = self.editor.next();
        for service in tracked.files.services.values_mut().filter(|one| one.role != Role::Script) {
            service.version = fresh;
            service.variable = fresh;
        }
        self.log.push(format!("{name}: change all code"));
        self.deploy(index, world, false)?;
        if self.editor.rng.chance(1, 2) {
            self.disturb(index, world)?;
        }
        let Outcome { has_succeeded, output, .. } = world.roll_back(name);
        self.log.push(format!("{name}: roll back"));
        require!(has_succeeded, "the rollback failed:\n{output}");
        let tracked = &mut self.projects[index];
        tracked.files = earlier;
        tracked.check_success(world, self.editor.setting).map_err(|why| format!("{why}\n\n{output}"))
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
                        deployed.services.iter().filter(|(_, one)| one.role.keeps_running()).map(|(name, _)| name);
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

    fn edit_and_deploy(&mut self, index: usize, world: &mut dyn World) -> Result<(), String> {
        let setting = self.editor.setting;
        let name = self.projects[index].name();
        let observe = |other: &Tracked, world: &mut dyn World| {
            // A service that keeps crashing has a page only at times.
            (if other.is_damaged { Pages::new() } else { other.pages(world, setting) }, world.objects(other.name()))
        };
        let before = observe(&self.projects[1 - index], world);
        let was_settled = self.projects[index].is_settled();
        let is_interrupted = self.change(index, world);
        let scripts = self.projects[index].finished_scripts();
        let objects = world.objects(name);
        self.deploy(index, world, is_interrupted)?;
        require!(observe(&self.projects[1 - index], world) == before, "the other project has changed");
        let after = world.objects(name);
        let repeated = scripts.iter().find(|script| objects.get(*script) != after.get(*script));
        require!(!was_settled || repeated.is_none(), "{repeated:?} has run again");
        Ok(())
    }

    /// A broken version that stays is reported. All other problems end, and ordinary work causes none.
    fn check_messages(&mut self, messages: &dyn Messages, were_damaged: [bool; 2]) -> Result<(), String> {
        for (tracked, was_damaged) in self.projects.iter().zip(were_damaged) {
            let name = tracked.name();
            require!(
                was_damaged || !tracked.is_damaged || messages.is_reported(name),
                "{name} broke without a message"
            );
        }
        let damaged = Vec::from_iter(self.projects.iter().filter(|one| one.is_damaged));
        let unresolved = messages.unresolved_except(&Vec::from_iter(damaged.iter().map(|one| one.name())));
        require!(unresolved.is_empty(), "these problems have not ended: {unresolved:?}");
        let n_messages = messages.n_problems();
        require!(self.has_harmed || n_messages == self.n_messages, "ordinary work has caused a message");
        self.n_messages = n_messages;
        self.has_harmed = !damaged.is_empty();
        Ok(())
    }

    fn try_step(&mut self, world: &mut dyn World) -> Result<(), String> {
        let index = usize::from(self.editor.rng.chance(1, 4));
        if self.editor.setting.is_docker {
            return self.edit_and_deploy(index, world);
        }
        match self.editor.rng.below(8) {
            0 if self.projects[index].is_settled() => return self.roll_back(index, world),
            1 => self.disturb(index, world)?,
            _ => {}
        }
        self.edit_and_deploy(index, world)?;
        if self.projects[index].is_settled() {
            self.projects[index].check_isolation(&self.projects[1 - index], world)?;
        }
        Ok(())
    }

    /// Changes one project, and checks both. The error has the sequence so far.
    pub fn step(&mut self, world: &mut dyn World) -> Result<(), String> {
        let were_damaged = self.projects.each_ref().map(|one| one.is_damaged);
        self.try_step(world).map_err(|why| self.describe(&why))?;
        let Some(messages) = world.messages() else { return Ok(()) };
        self.check_messages(messages, were_damaged).map_err(|why| self.describe(&why))
    }
}
