//! A model of a node, a pod that writes, and a repository. It reports each broken rule.

use crate::steps::{Flow, Guard, Host, Operation, Step};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Interruption {
    /// The worker exits, and its watchdog reacts at once.
    Terminate,
    /// The worker is killed, and its processes continue until the worst moment.
    Kill,
    Reboot,
    /// The job's object is deleted, or no longer asks for it.
    Withdraw,
    MovePod,
    /// The Secret, or the source of a copy, is deleted.
    DeleteInput,
    /// EIO, ENOSPC, 403, 500, or a stall that reaches its time limit.
    Fail,
    /// The same, for this call and every later one of its kind, until the worker has reported it.
    KeepFailing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Moment {
    Before,
    During,
    After,
}

/// An interruption of the `call`th call to the host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) call: usize,
    pub(super) moment: Moment,
    pub(super) interruption: Interruption,
}

/// A fault in the worker, which the test must find.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Planted {
    ThawDuringCopy,
    PruneAfterFailure,
    CommitBeforeDownload,
    UploadWithoutMount,
    StageBeforeRecord,
    JournalAfterStep,
    ProcessesSurvive,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Data {
    /// Unfinished, of several moments, or from an unmounted path.
    Broken,
    Consistent,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Process {
    Watchdog,
    UsesScratch,
    ReadsMount,
}

#[derive(Debug, Default)]
pub(super) struct World {
    pub(super) points: Vec<Point>,
    pub(super) planted: Option<Planted>,
    /// `None` stands for a call about the journal.
    pub(super) calls: Vec<Option<Step>>,
    pub(super) violations: Vec<&'static str>,
    pub(super) failing: Vec<Option<Step>>,
    pub(super) is_withdrawn: bool,
    pub(super) is_input_deleted: bool,
    pub(super) journal: Vec<Guard>,
    unwritten: Option<Vec<Guard>>,
    /// The processes of an earlier worker.
    orphans: Vec<Process>,
    children: Vec<Process>,

    is_frozen: bool,
    is_hooked: bool,
    has_written: bool,
    pub(super) scratch: Option<Data>,
    pub(super) volume: Option<Data>,
    pub(super) is_downloaded: bool,
    pub(super) n_earlier_backups: usize,
    pub(super) new_backups: Vec<Data>,

    pub(super) is_pod_gone: bool,
    is_mount_used: bool,
    pub(super) is_recorded: bool,
    pub(super) is_staged: bool,
    pub(super) is_published: bool,
    pub(super) is_complete: bool,
    pub(super) is_expanded: bool,
    pub(super) is_size_reported: bool,
    is_mounted_elsewhere: bool,
}

/// The world, as one operation sees it.
pub(super) struct Fake<'a> {
    pub(super) world: &'a mut World,
    pub(super) operation: Operation,
}

impl World {
    pub(super) fn before(operation: Operation) -> World {
        let is_published = matches!(operation, Operation::BackUpMount | Operation::Expand | Operation::Unpublish);
        World {
            n_earlier_backups: 2,
            volume: (operation == Operation::Delete).then_some(Data::Consistent),
            is_recorded: is_published,
            is_staged: is_published || operation == Operation::Release,
            is_published,
            is_complete: is_published && operation != Operation::Unpublish,
            ..World::default()
        }
    }

    fn require(&mut self, holds: bool, rule: &'static str) {
        if !holds {
            self.violations.push(rule);
        }
    }

    fn has(&self, process: Process) -> bool {
        self.orphans.contains(&process) || self.children.contains(&process)
    }

    /// The pod writes if it can, and another node mounts the volume as soon as this one has released it.
    fn tick(&mut self, operation: Operation) {
        let is_paused = self.is_frozen || (self.is_hooked && operation != Operation::BackUpCopy);
        self.has_written |= !is_paused && !self.is_pod_gone;
        if operation == Operation::BackUpMount && self.is_pod_gone && !self.is_mount_used {
            (self.is_published, self.is_mounted_elsewhere) = (false, true);
        }
        self.require(!(self.is_mounted_elsewhere && self.has(Process::ReadsMount)), "mounted on two nodes");
        self.require(self.is_recorded || !self.is_published, "a mount is not in the ledger");
    }

    fn run_watchdog(&mut self) {
        if self.orphans.contains(&Process::Watchdog) {
            self.orphans.clear();
            self.is_frozen = false;
        }
    }

    fn end_worker(&mut self, interruption: Interruption) {
        self.orphans.append(&mut self.children);
        self.unwritten = None;
        // The next worker learns from the journal that the mount is in use.
        self.is_mount_used = self.journal.contains(&Guard::Mount);
        match interruption {
            Interruption::Terminate => self.run_watchdog(),
            Interruption::Reboot => {
                self.orphans.clear();
                (self.is_frozen, self.is_hooked) = (false, false);
                (self.is_staged, self.is_published, self.is_complete) = (false, false, false);
            }
            _ => {}
        }
    }

    /// Never returns if the worker ends.
    async fn pass(&mut self, moment: Moment, operation: Operation) -> Result<(), String> {
        let (call, step) = (self.calls.len() - 1, self.calls[self.calls.len() - 1]);
        let point = self.points.iter().find(|point| point.call == call && point.moment == moment);
        match point.map(|point| point.interruption) {
            Some(ending @ (Interruption::Terminate | Interruption::Kill | Interruption::Reboot)) => {
                self.end_worker(ending);
                self.tick(operation);
                std::future::pending().await
            }
            Some(Interruption::Withdraw) => self.is_withdrawn = true,
            Some(Interruption::MovePod) => self.is_pod_gone = true,
            Some(Interruption::DeleteInput) => self.is_input_deleted = true,
            Some(Interruption::Fail) => return Err("an injected failure".into()),
            Some(Interruption::KeepFailing) => self.failing.push(step),
            None => {}
        }
        self.tick(operation);
        if self.failing.contains(&step) {
            return Err("an injected failure".into());
        }
        if moment != Moment::After && self.is_withdrawn && step.is_some_and(|step| !step.is_cleanup()) {
            return Err("the job was withdrawn".into());
        }
        Ok(())
    }

    /// The first half of a step.
    fn start(&mut self, step: Step, operation: Operation) -> Result<(), String> {
        match step {
            Step::OpenRepository | Step::PrepareCopy if self.is_input_deleted => return Err("not found".into()),
            Step::UseMount => {
                self.is_mount_used = true;
                if !self.is_published || self.is_pod_gone {
                    return Err("no running pod has the volume mounted".into());
                }
            }
            Step::RunBeforeHooks => self.is_hooked = true,
            Step::CreateScratch | Step::PrepareCopy => self.scratch = Some(Data::Broken),
            Step::Freeze => {
                self.children.push(Process::Watchdog);
                self.is_frozen = true;
            }
            Step::Copy => {
                self.children.push(Process::UsesScratch);
                self.has_written = false;
                self.run_watchdog();
            }
            Step::Download => {
                self.children.push(Process::UsesScratch);
                self.scratch = self.scratch.map(|_| Data::Broken);
            }
            Step::Upload => {
                self.has_written = false;
                match operation {
                    Operation::BackUpCopy => self.children.push(Process::UsesScratch),
                    Operation::BackUpMount => self.children.push(Process::ReadsMount),
                    _ => {}
                }
            }
            Step::RemoveScratch | Step::Commit => {
                self.require(!self.has(Process::UsesScratch), "a process still uses the scratch volume");
            }
            Step::Prune => self.n_earlier_backups = self.n_earlier_backups.min(1),
            Step::Stage => {
                self.is_staged = true;
                self.require(self.is_recorded, "a mount is not in the ledger");
            }
            Step::Publish => self.is_published = true,
            _ => {}
        }
        Ok(())
    }

    /// The second half.
    fn finish(&mut self, step: Step, operation: Operation) -> Flow {
        let read = if self.has_written { Data::Broken } else { Data::Consistent };
        match step {
            Step::FindExisting if self.volume.is_some() => return Flow::Finished,
            Step::CreateScratch if operation == Operation::Provision => self.scratch = Some(Data::Consistent),
            Step::Copy => self.scratch = self.scratch.map(|_| read),
            Step::Download => {
                self.scratch = self.scratch.map(|_| Data::Consistent);
                self.is_downloaded = self.scratch.is_some();
            }
            Step::Thaw => self.is_frozen = false,
            Step::RunAfterHooks => self.is_hooked = false,
            Step::Upload => self.new_backups.push(match operation {
                Operation::BackUpCopy => self.scratch.unwrap_or(Data::Broken),
                Operation::BackUpMount if !self.is_published => Data::Broken,
                _ => read,
            }),
            Step::ReleaseMount => self.is_mount_used = false,
            Step::RemoveScratch => self.scratch = None,
            Step::Prune if !self.new_backups.is_empty() => self.n_earlier_backups = 0,
            Step::Commit => self.volume = self.scratch.take(),
            Step::Delete => self.volume = None,
            Step::RecordMount => self.is_recorded = true,
            Step::RecordPublished => self.is_complete = true,
            Step::Expand => self.is_expanded = true,
            Step::ReportSize => self.is_size_reported = true,
            Step::Unpublish => self.is_published = false,
            Step::ForgetMount => self.is_recorded = false,
            Step::Unstage => self.is_staged = false,
            _ => {}
        }
        Flow::Continue
    }

    /// The rules that hold at any time.
    pub(super) fn check_data(&mut self) {
        self.require(self.volume != Some(Data::Broken), "a broken volume has its name");
        self.require(!self.new_backups.contains(&Data::Broken), "the repository has a broken backup");
        self.require(self.n_earlier_backups == 2 || !self.new_backups.is_empty(), "a failed backup displaced another");
        self.require(self.is_published || !self.is_complete || self.is_pod_gone, "a pod gets an unmounted path");
        self.require(self.is_expanded || !self.is_size_reported, "a size was reported too early");
    }

    /// The rules that hold once the node has settled.
    pub(super) fn check_settled(&mut self) {
        self.require(!self.is_frozen && !self.is_hooked, "the writer is blocked");
        self.require(self.orphans.is_empty() && self.children.is_empty(), "a process is left");
        self.require(self.scratch.is_none() && self.journal.is_empty(), "a file is left");
        self.require(!self.is_mount_used, "the mount is still in use");
    }
}

impl Fake<'_> {
    async fn try_step(&mut self, step: Step) -> Result<Flow, String> {
        self.world.pass(Moment::Before, self.operation).await?;
        self.world.start(step, self.operation)?;
        self.world.pass(Moment::During, self.operation).await?;
        let flow = self.world.finish(step, self.operation);
        self.world.children.retain(|process| *process == Process::Watchdog);
        self.world.pass(Moment::After, self.operation).await.map(|()| flow)
    }
}

impl Host for Fake<'_> {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        self.world.calls.push(Some(step));
        let result = self.try_step(step).await;
        self.world.children.retain(|process| *process == Process::Watchdog && step != Step::Thaw);
        if let Some(guards) = self.world.unwritten.take() {
            self.world.journal = guards;
        }
        self.world.check_data();
        if step == Step::Upload && self.world.planted == Some(Planted::PruneAfterFailure) {
            return Ok(Flow::Continue);
        }
        result
    }

    async fn record(&mut self, guards: &[Guard]) -> Result<(), String> {
        self.world.calls.push(None);
        self.world.pass(Moment::Before, self.operation).await?;
        if self.world.planted == Some(Planted::JournalAfterStep) && guards.len() > self.world.journal.len() {
            self.world.unwritten = Some(guards.to_vec());
        } else {
            self.world.journal = guards.to_vec();
        }
        self.world.pass(Moment::After, self.operation).await
    }

    async fn take_over(&mut self) -> Result<Vec<Guard>, String> {
        self.world.calls.push(None);
        self.world.pass(Moment::Before, self.operation).await?;
        if self.world.planted != Some(Planted::ProcessesSurvive) {
            self.world.orphans.clear();
        }
        self.world.pass(Moment::After, self.operation).await.map(|()| self.world.journal.clone())
    }
}
