//! A development cluster, driven through the `balsa` binary, and a minimal HTTP client.

use crate::{binary, root};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(90);

pub(crate) struct Dev {
    pub(crate) dir: PathBuf,
    pub(crate) binary: PathBuf,
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn output(command: &mut Command, input: &str) -> Result<String> {
    Ok(testkit::output(command, input)?)
}

pub(crate) fn wait<T>(what: &str, attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    wait_within(WAIT_MAX, Duration::from_millis(100), what, attempt)
}

/// Calls `attempt` until it returns a value. A timeout reports the last error.
pub(crate) fn wait_within<T>(
    timeout: Duration,
    pause: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let found =
        testkit::poll(timeout, pause, || attempt().map_err(|error| format!(": {error:#}"))?.ok_or(String::new()));
    found.map_err(|last| anyhow::anyhow!("timed out after {} s waiting for {what}{last}", timeout.as_secs()))
}

/// Sends one HTTP/1.0 request with a JSON body, and returns the body of a successful response.
pub(crate) fn http(
    mut stream: impl Read + Write,
    (method, host, path): (&str, &str, &str),
    body: &str,
) -> Result<String> {
    let ty = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let head =
        format!("{method} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Type: {ty}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    if !head.split(' ').nth(1).is_some_and(|status| status.starts_with('2')) {
        bail!("{}: {}", head.lines().next().unwrap_or_default(), body.trim());
    }
    Ok(body.into())
}

impl Dev {
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = testkit::balsa(&self.binary, &self.dir, arguments);
        command.current_dir(root());
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String> {
        output(&mut self.command(arguments), "")
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&[arguments, &["-o", "json"]].concat())?)?)
    }

    pub(crate) fn apply(&self, manifest: &str) -> Result<String> {
        output(&mut self.command(&["apply", "-f", "-"]), manifest)
    }

    /// The cluster's plan: its runtime, and the tag and slot that its names and addresses follow from.
    pub(crate) fn topology(&self) -> Result<Value> {
        let text = std::fs::read_to_string(root().join(&self.dir).join("topology.json"))?;
        serde_json::from_str(&text).context("reading topology.json")
    }

    pub(crate) fn leader(&self) -> Result<String> {
        let status = self.json(&["status"])?;
        Ok(status["leader"].as_str().filter(|name| !name.is_empty()).context("there is no leader")?.into())
    }

    /// Waits until the pods with a label are exactly `count`, and all are ready and `wanted`.
    pub(crate) fn wait_for_pods(
        &self,
        label: &str,
        count: usize,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<Vec<Value>> {
        wait(&format!("{count} ready pods with the label {label}"), || {
            let pods = self.json(&["get", "pods", "-l", label])?["items"].as_array().cloned().unwrap_or_default();
            let is_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true && wanted(pod);
            Ok((pods.len() == count && pods.iter().all(is_ready)).then_some(pods))
        })
    }

    /// Runs `work` on a new cluster in a temporary directory, and removes the cluster, also after a failure. The workers
    /// have no upstream DNS server.
    pub(crate) fn temporary<T>(name: &str, work: impl FnOnce(&Dev) -> Result<T>) -> Result<T> {
        Dev::temporary_with(name, &[], work)
    }

    /// The same with flags for `dev up`.
    pub(crate) fn temporary_with<T>(name: &str, flags: &[&str], work: impl FnOnce(&Dev) -> Result<T>) -> Result<T> {
        let parent = crate::setup::new_temp_dir(name)?;
        let (dev, resolv_conf) = (Dev { dir: parent.join("cluster"), binary: binary() }, parent.join("resolv.conf"));
        eprintln!("if this is interrupted: {} dev down --dir {}", binary().display(), dev.dir.display());
        std::fs::write(&resolv_conf, "")?;
        let result = dev
            .run(&[&["dev", "up", "--resolv-conf", &resolv_conf.to_string_lossy()], flags].concat())
            .and_then(|_| work(&dev));
        let removed = dev.run(&["dev", "down"]).and_then(|_| Ok(std::fs::remove_dir_all(&parent)?));
        result.and_then(|value| removed.map(|()| value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_includes_both_streams() {
        let error = output(Command::new("sh").args(["-c", "echo disk; echo 1 failed >&2; exit 1"]), "").unwrap_err();
        assert!(error.to_string().ends_with("failed: disk\n1 failed"), "{error}");
    }
}
