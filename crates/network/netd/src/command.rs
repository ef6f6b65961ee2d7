//! Runs `nft`, `ip` and the other programs that configure the kernel.

use crate::Error;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// Loading the rules of tens of thousands of Services takes a few seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// `nft` quotes the line with the error, which may list every element of a map.
const REASON_CHARS_MAX: usize = 600;

/// Runs a program with `input` on its standard input, and returns its standard output.
pub(crate) async fn run(program: &str, arguments: &[&str], input: &str) -> Result<String, Error> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = async {
        let mut child = command.spawn()?;
        let stdin = child.stdin.take();
        // A program that exits early closes the pipe; its own error is the one to report.
        let write = async move { stdin?.write_all(input.as_bytes()).await.ok() };
        tokio::join!(write, child.wait_with_output()).1
    };
    let reason = match tokio::time::timeout(TIMEOUT, output).await {
        Ok(Ok(output)) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().chars().take(REASON_CHARS_MAX).collect(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("it did not finish within {} s", TIMEOUT.as_secs()),
    };
    Err(Error::Command { command: format!("{program} {}", arguments.join(" ")), reason })
}

/// Runs lines of `ip` or `bridge`. A line that fails does not stop the others.
pub(crate) async fn batch(program: &str, lines: &[String]) -> Result<(), Error> {
    if lines.is_empty() {
        return Ok(());
    }
    run(program, &["-force", "-batch", "-"], &(lines.join("\n") + "\n")).await.map(drop)
}

pub(crate) fn exists(program: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|directory| directory.join(program).exists()))
}
