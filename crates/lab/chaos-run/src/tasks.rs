//! Runs the shell commands of a scenario's application: its setup, tasks, verification and teardown.

use crate::commands;
use crate::world::World;
use anyhow::Result;
use chaos::application::{Event, Task};
use cli_support::text::quote;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const COMMAND_MAX: Duration = Duration::from_secs(300);
/// Of a command's error output, a report keeps the end.
const ERROR_CHARS_MAX: usize = 600;

#[derive(Clone)]
pub(crate) struct Shell {
    /// The directory of the scenario file.
    dir: PathBuf,
    environment: Vec<(&'static str, PathBuf)>,
}

fn last_chars(text: &str) -> String {
    text.chars().skip(text.chars().count().saturating_sub(ERROR_CHARS_MAX)).collect()
}

impl Shell {
    pub(crate) fn new(scenario: &Path, kubeconfig: &Path, report: &Path) -> Result<Shell> {
        let mut dir = std::path::absolute(scenario)?;
        dir.pop();
        let environment = vec![
            ("BALSA", std::env::current_exe()?),
            ("KUBECONFIG", std::path::absolute(kubeconfig)?),
            ("REPORT", std::path::absolute(report)?),
        ];
        Ok(Shell { dir, environment })
    }

    pub(crate) async fn run(&self, text: &str) -> Result<(), String> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(text).current_dir(&self.dir).envs(self.environment.iter().cloned());
        let ran = tokio::task::spawn_blocking(move || commands::run(&mut command, COMMAND_MAX)).await;
        ran.map_err(|error| error.to_string())?.map_err(|error| last_chars(&format!("{error:#}")))
    }

    /// The same command for a user to paste.
    pub(crate) fn by_hand(&self, text: &str) -> String {
        let word = |path: &Path| quote(&path.to_string_lossy());
        let variables: String = self.environment.iter().map(|(name, path)| format!("{name}={} ", word(path))).collect();
        format!("(cd {} && {variables}sh -c {})", word(&self.dir), quote(text))
    }

    /// A run that has begun is completed.
    pub(crate) async fn repeat(self, world: Arc<World>, task: Task, mut stop: watch::Receiver<bool>) {
        let pause = Duration::from_millis(task.every.0);
        while tokio::time::timeout(pause, async { drop(stop.wait_for(|stop| *stop).await) }).await.is_err() {
            let (at_us, error) = (world.recorder.now_us(), self.run(&task.run).await.err());
            let took_us = world.recorder.now_us() - at_us;
            world.recorder.event(&Event::Task { task: task.name.clone(), at_us, took_us, error });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_runs_beside_the_scenario_and_knows_the_cluster() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("it's here");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("scenario.yaml"), "").unwrap();
        let shell = Shell::new(&dir.join("scenario.yaml"), Path::new("/a b"), Path::new("/c")).unwrap();
        let check = r#"test -f scenario.yaml -a "$KUBECONFIG $REPORT" = '/a b /c' -a -x "$BALSA""#;
        shell.run(check).await.unwrap();
        assert!(Command::new("sh").args(["-c", &shell.by_hand(check)]).status().unwrap().success());
        let error = shell.run("seq 1000 >&2; false").await.unwrap_err();
        assert!(error.ends_with("999\n1000") && error.len() == ERROR_CHARS_MAX, "{error}");
    }
}
