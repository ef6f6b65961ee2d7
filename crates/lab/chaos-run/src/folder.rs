//! A report's folder: written while a run goes on, and read again to be judged.

use anyhow::{Context, Result, bail};
use chaos::application::{self, Event};
use chaos::lines::{FaultLine, Line, Run};
use chaos::{Planned, Report, Scenario, verdict};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::watch;

pub(super) struct Folder(PathBuf);

impl Folder {
    /// A new one: what a run found before is not written over.
    pub(super) fn create(path: &Path) -> Result<Folder> {
        Folder::check_is_new(path)?;
        std::fs::create_dir_all(path).with_context(|| format!("--report: creating {}", path.display()))?;
        Ok(Folder(path.to_path_buf()))
    }

    pub(super) fn check_is_new(path: &Path) -> Result<()> {
        if path.join("scenario.yaml").exists() {
            bail!("--report: {} already contains a report; specify another directory", path.display());
        }
        if let Some(name) = REPORT_FILES.iter().find(|name| path.join(name).symlink_metadata().is_ok()) {
            bail!("--report: {} already contains {name}; specify another directory", path.display());
        }
        Ok(())
    }

    pub(super) fn open(path: &Path) -> Folder {
        Folder(path.to_path_buf())
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.0.join(name);
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    }

    fn read(&self, name: &str) -> Result<String> {
        let path = self.0.join(name);
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    }

    /// Before there is anything to record: what the run makes, and how to remove it should the run be killed.
    pub(super) fn stands(&self, what: &str, command: &str) -> Result<()> {
        let path = self.0.join(STANDING);
        if path.exists() {
            bail!(
                "--report: an earlier run did not clean up; run the commands in {}, then remove that file",
                path.display()
            );
        }
        let standing = Standing::from([(what.into(), vec![command.into()])]);
        let text = serde_json::to_string_pretty(&standing)? + "\n";
        runtime::files::replace_durably(&path, text).with_context(|| format!("writing {}", path.display()))
    }

    /// Nothing that the run made or harmed is there any more.
    pub(super) fn stands_nothing(&self) -> Result<()> {
        let path = self.0.join(STANDING);
        std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
        // A run that was interrupted before it began leaves no report, and no folder for one. Any other folder is not
        // empty, which refuses this.
        drop(std::fs::remove_dir(&self.0));
        Ok(())
    }

    /// `stop` is told when something cannot be written down: nobody is to be harmed of whom no report tells.
    pub(super) fn begin(
        &self,
        scenario: &str,
        planned: &[Planned],
        stop: Arc<watch::Sender<bool>>,
    ) -> Result<Recorder> {
        self.write("scenario.yaml", scenario)?;
        let mut schedule = String::new();
        for fault in planned {
            schedule.push_str(&serde_json::to_string(fault)?);
            schedule.push('\n');
        }
        self.write("schedule.jsonl", &schedule)?;
        let create = |name: &str| -> Result<Mutex<Lines>> {
            let path = self.0.join(name);
            let file = File::create(&path).with_context(|| format!("creating {}", path.display()))?;
            Ok(Mutex::new(Lines { file, waiting: Vec::new(), n_bytes: 0, n: 0, closed: false }))
        };
        let standing = match self.0.join(STANDING).exists() {
            true => serde_json::from_str(&self.read(STANDING)?)?,
            false => Standing::new(),
        };
        Ok(Recorder {
            started: Instant::now(),
            began: OnceLock::new(),
            history: create("history.jsonl")?,
            faults: create("faults.jsonl")?,
            timeline: create(TIMELINE)?,
            standing: Mutex::new(standing),
            standing_path: self.0.join(STANDING),
            failed: Mutex::default(),
            stop,
        })
    }

    fn lines<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>> {
        let path = self.0.join(name);
        let file = File::open(&path).with_context(|| format!("reading {}", path.display()))?;
        let read = |(i, line): (usize, std::io::Result<String>)| -> Result<T> {
            let damaged = || format!("{} line {} is invalid", path.display(), i + 1);
            parse(&line.with_context(damaged)?).map_err(anyhow::Error::msg).with_context(damaged)
        };
        let is_blank = |line: &std::io::Result<String>| line.as_ref().is_ok_and(|line| line.trim().is_empty());
        BufReader::new(file).lines().enumerate().filter(|(_, line)| !is_blank(line)).map(read).collect()
    }

    /// Judges what the files tell, and writes the verdict beside them. A verdict is not to be lost with a disk that does
    /// not take it: that is a warning.
    pub(super) fn judge(&self) -> Result<Report> {
        let named = |name: &str| self.0.join(name).display().to_string();
        let has = |name: &str| self.0.join(name).exists();
        if (has("scenario.yaml") || has(STANDING)) && !has("run.json") {
            let standing = match has(STANDING) {
                true => {
                    format!("; to remove its remaining faults and resources, run the commands in {}", named(STANDING))
                }
                false => String::new(),
            };
            bail!("{} is missing: the run did not finish and cannot be checked{standing}", named("run.json"));
        }
        let scenario = Scenario::parse(&self.read("scenario.yaml")?).map_err(anyhow::Error::msg);
        let scenario = scenario.with_context(|| named("scenario.yaml"))?;
        let run: Run = serde_json::from_str(&self.read("run.json")?)
            .with_context(|| format!("{} is invalid", named("run.json")))?;
        let faults = self.lines("faults.jsonl", FaultLine::parse)?;
        let lines = self.lines("history.jsonl", Line::parse)?;
        let events: Vec<Event> = match has(TIMELINE) {
            true => self.lines(TIMELINE, |line| serde_json::from_str(line).map_err(|error| error.to_string()))?,
            false => Vec::new(),
        };
        let mut report = verdict::judge(&scenario, &run, &faults, &lines);
        chaos::alarms::judge(&mut report, &scenario, &run, &faults, &events);
        application::judge(&mut report, &scenario, &run, &events);
        let files = [
            ("report.json", serde_json::to_string_pretty(&report)? + "\n"),
            ("report.txt", report.text()),
            ("report.html", chaos::html::document(&report, &run, &faults, &lines, &events)),
            ("junit.xml", chaos::junit::document(&report, &run)),
        ];
        if let Err(error) = files.iter().try_for_each(|(name, text)| self.write(name, text)) {
            eprintln!("warning: cannot save the result: {error:#}");
        }
        Ok(report)
    }
}

/// A file of lines, and how many have been written.
struct Lines {
    file: File,
    /// Whole lines that are written together, and how long the file is without them.
    waiting: Vec<u8>,
    n_bytes: u64,
    n: u64,
    /// What still comes is no part of the report.
    closed: bool,
}

impl Lines {
    fn add(&mut self, line: &str) -> std::io::Result<()> {
        self.waiting.extend_from_slice(line.as_bytes());
        self.waiting.push(b'\n');
        if self.waiting.len() < TOGETHER_BYTES { Ok(()) } else { self.flush() }
    }

    /// After a failure the file ends with a whole line, and stays so: a disk that was full may take later ones.
    fn flush(&mut self) -> std::io::Result<()> {
        let written = self.file.write_all(&self.waiting);
        match written {
            Ok(()) => self.n_bytes += self.waiting.len() as u64,
            Err(_) => {
                self.closed = true;
                self.file.set_len(self.n_bytes)?;
            }
        }
        self.waiting.clear();
        written
    }
}

/// Reports of earlier versions do not have this file.
const TIMELINE: &str = "timeline.jsonl";

const TOGETHER_BYTES: usize = 64 << 10;

/// The file of what stands, on the disk before it does, for whoever finds the run itself dead.
const STANDING: &str = "standing.json";
/// What a run writes after `scenario.yaml`.
const REPORT_FILES: [&str; 9] = [
    "schedule.jsonl",
    "history.jsonl",
    "faults.jsonl",
    TIMELINE,
    "run.json",
    "report.json",
    "report.txt",
    "report.html",
    "junit.xml",
];

/// What a run has made or harmed, each with the commands that remove or heal it by hand.
type Standing = BTreeMap<String, Vec<String>>;

fn name_of(line: &FaultLine) -> String {
    format!("fault {}: {} of {}", line.planned.n, line.planned.fault.name(), line.members.join(", "))
}

/// Takes down what happens, against one clock.
pub(super) struct Recorder {
    started: Instant,
    began: OnceLock<Instant>,
    history: Mutex<Lines>,
    faults: Mutex<Lines>,
    timeline: Mutex<Lines>,
    standing: Mutex<Standing>,
    standing_path: PathBuf,
    /// Why the first thing could not be written.
    failed: Mutex<Option<String>>,
    stop: Arc<watch::Sender<bool>>,
}

impl Recorder {
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// The scenario begins now: what its clients work on is there. Answers the moment.
    pub(super) fn begin(&self) -> u64 {
        let now = Instant::now();
        let began = *self.began.get_or_init(|| now);
        u64::try_from((began - self.started).as_micros()).unwrap_or(u64::MAX)
    }

    /// So long after the scenario began.
    pub(super) fn at(&self, ms: u64) -> Instant {
        *self.began.get().unwrap_or(&self.started) + std::time::Duration::from_millis(ms)
    }

    fn append<T: Serialize>(&self, lines: &Mutex<Lines>, line: &T) {
        let text = serde_json::to_string(line).map_err(std::io::Error::from);
        let mut lines = lines.lock();
        // Also one that gets lost, or nobody could tell that it is missing.
        lines.n += 1;
        if !lines.closed
            && let Err(error) = text.and_then(|text| lines.add(&text))
        {
            self.fail(&error);
        }
    }

    fn fail(&self, error: &std::io::Error) {
        let mut failed = self.failed.lock();
        if failed.is_none() {
            let why = format!("cannot write the report: {error}");
            eprintln!("{why}; stopping the run");
            *failed = Some(why);
            self.stop.send_replace(true);
        }
    }

    pub(super) fn line(&self, line: &Line) {
        self.append(&self.history, line);
    }

    pub(super) fn event(&self, event: &Event) {
        self.append(&self.timeline, event);
    }

    pub(super) fn n_events(&self) -> u64 {
        self.timeline.lock().n
    }

    /// Before a fault begins, which it must not where this fails.
    pub(super) fn fault_stands(&self, line: &FaultLine, commands: Vec<String>) -> Result<(), String> {
        self.stands(name_of(line), commands)
    }

    /// Before something is made, which it must not be where this fails.
    pub(super) fn stands(&self, what: String, commands: Vec<String>) -> Result<(), String> {
        self.change_standing(|standing| drop(standing.insert(what, commands)));
        self.failed.lock().clone().map_or(Ok(()), Err)
    }

    pub(super) fn is_gone(&self, what: &str) {
        self.change_standing(|standing| drop(standing.remove(what)));
    }

    /// A fault that is over, one way or the other. One that could not be healed stays among those that stand.
    pub(super) fn fault(&self, line: &FaultLine, healed: bool) {
        if healed {
            self.is_gone(&name_of(line));
        }
        self.append(&self.faults, line);
    }

    fn change_standing(&self, change: impl FnOnce(&mut Standing)) {
        let mut standing = self.standing.lock();
        change(&mut standing);
        let kept = match standing.is_empty() {
            true => std::fs::remove_file(&self.standing_path),
            false => serde_json::to_vec_pretty(&*standing)
                .map_err(std::io::Error::from)
                .and_then(|text| runtime::files::replace_durably(&self.standing_path, text)),
        };
        match kept {
            Err(error) if error.kind() != ErrorKind::NotFound => self.fail(&error),
            _ => {}
        }
    }

    /// Writes what is buffered, and nothing after it; tells how many lines of the history and of the faults there
    /// were to be, and the first failure of the whole run.
    pub(super) fn finish(&self) -> (u64, u64, Option<String>) {
        let finish = |lines: &Mutex<Lines>| {
            let mut lines = lines.lock();
            if !lines.closed
                && let Err(error) = lines.flush()
            {
                self.fail(&error);
            }
            lines.closed = true;
            lines.n
        };
        finish(&self.timeline);
        let (history, faults) = (finish(&self.history), finish(&self.faults));
        (history, faults, self.failed.lock().clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIO: &str = "{name: x, duration: 9s, faults: [{fault: kill, target: leader, every: 1s, for: 1s}]}";

    fn folder(dir: &Path) -> (Folder, Recorder) {
        let folder = Folder::create(dir).unwrap();
        let recorder = folder.begin(SCENARIO, &[], Arc::new(watch::channel(false).0)).unwrap();
        (folder, recorder)
    }

    #[test]
    fn what_cannot_be_read_is_told_with_its_file_and_line() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, recorder) = folder(dir.path());
        let pod = Line::Pod { name: "p".into(), invoked_us: 1, answered_us: 2, made: true };
        recorder.line(&pod);
        let (history_lines, fault_lines, failed) = recorder.finish();
        assert_eq!((history_lines, fault_lines, failed), (1, 0, None));
        recorder.line(&pod);
        drop(recorder);
        let run = Run { history_lines, ..Run::default() };
        folder.write("run.json", &serde_json::to_string(&run).unwrap()).unwrap();
        assert!(folder.judge().unwrap().inconclusive.iter().all(|why| !why.contains("history.jsonl")));
        let whole = std::fs::read(dir.path().join("history.jsonl")).unwrap();
        let damaged = |name: &str, bytes: &[u8], told: &str| {
            let path = dir.path().join(name);
            let before = std::fs::read(&path).unwrap();
            std::fs::write(&path, bytes).unwrap();
            let error = format!("{:#}", folder.judge().unwrap_err());
            assert!(error.starts_with(&path.display().to_string()) && error.contains(told), "{told}: {error}");
            std::fs::write(&path, before).unwrap();
        };
        let and = |more: &[u8]| [&whole[..], more].concat();
        damaged("history.jsonl", &and(b"{\"op\":\"po"), "line 2 is invalid");
        damaged("history.jsonl", &and(b"\xff\n"), "line 2 is invalid");
        damaged(
            "history.jsonl",
            &and(br#"{"op":"pod","name":"q","invokedUs":2,"answeredUs":1,"made":true}"#),
            "answeredUs",
        );
        damaged("faults.jsonl", b"{}", "line 1 is invalid");
        damaged("scenario.yaml", b"{name: x}", "duration");
        damaged("run.json", b"{}", "is invalid");
        std::fs::write(dir.path().join("history.jsonl"), "").unwrap();
        assert!(folder.judge().unwrap().inconclusive.contains(&"history.jsonl has 0 lines, but 1 were written".into()));
    }
}
