//! What the drivers of development clusters share: running commands, and waiting.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

/// `balsa ARGUMENTS` for the development cluster in `dir`. What follows `--` stays last.
pub fn balsa(binary: &Path, dir: &Path, arguments: &[&str]) -> Command {
    let (own, passed) = arguments.split_at(arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len()));
    let mut command = Command::new(binary);
    command.args(own).arg("--dir").arg(dir).args(passed);
    command
}

/// Runs a command with this standard input, whatever its exit status.
pub fn run(command: &mut Command, input: &str) -> io::Result<Output> {
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| io::Error::other(format!("starting {command:?}: {error}")))?;
    child.stdin.take().expect("it was piped").write_all(input.as_bytes())?;
    child.wait_with_output()
}

/// Runs a command that must succeed, and returns its standard output.
pub fn output(command: &mut Command, input: &str) -> io::Result<String> {
    let output = run(command, input)?;
    if !output.status.success() {
        let printed = [output.stdout, output.stderr].concat();
        return Err(io::Error::other(format!("{command:?} failed: {}", String::from_utf8_lossy(&printed).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Repeats `attempt`, with a pause, until it succeeds. After `timeout`, returns its last error.
pub fn poll<T, E>(timeout: Duration, pause: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < timeout => std::thread::sleep(pause),
            result => return result,
        }
    }
}

/// Returns whether the condition became true within `timeout`.
#[must_use]
pub fn holds_within(timeout: Duration, pause: Duration, mut condition: impl FnMut() -> bool) -> bool {
    poll(timeout, pause, || condition().then_some(()).ok_or(())).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_returns_the_first_success_or_the_last_error() {
        let mut results = [Err(1), Ok(2), Err(3)].into_iter();
        assert_eq!(poll(Duration::MAX, Duration::ZERO, || results.next().unwrap()), Ok(2));
        assert_eq!(poll(Duration::ZERO, Duration::ZERO, || results.next().unwrap()), Err(3));
    }
}
