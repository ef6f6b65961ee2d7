//! A development cluster, driven through the `balsa` binary, and a minimal HTTP client.

use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::io::{Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(90);

pub struct Dev {
    pub dir: PathBuf,
    pub binary: PathBuf,
}

/// The root of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize().expect("this crate is in the repository")
}

/// A new private directory. Its contents are run as root, so it must not exist yet.
pub fn new_temp_dir(what: &str) -> Result<PathBuf> {
    // On a disk: /tmp may be memory, where a sync costs nothing.
    let on_disk = || Some(PathBuf::from("/var/tmp")).filter(|dir| dir.exists());
    let parent = std::env::var_os("TMPDIR").map(PathBuf::from).or_else(on_disk).unwrap_or_else(std::env::temp_dir);
    let dir = parent.join(format!("balsa-{what}-{}", std::process::id()));
    std::fs::DirBuilder::new().mode(0o700).create(&dir).with_context(|| format!("creating {}", dir.display()))?;
    Ok(dir)
}

/// Runs a command that must succeed, and returns its standard output.
pub fn output(command: &mut Command, input: &str) -> Result<String> {
    Ok(crate::output(command, input)?)
}

pub fn wait<T>(what: &str, attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    wait_within(WAIT_MAX, Duration::from_millis(100), what, attempt)
}

/// Calls `attempt` until it returns a value. A timeout reports the last error.
pub fn wait_within<T>(
    timeout: Duration,
    pause: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let found = crate::poll(timeout, pause, || attempt().map_err(|error| format!(": {error:#}"))?.ok_or(String::new()));
    found.map_err(|last| anyhow::anyhow!("timed out after {} s waiting for {what}{last}", timeout.as_secs()))
}

/// Sends one HTTP/1.0 request with a JSON body, and returns the body of a successful response.
pub fn http(mut stream: impl Read + Write, (method, host, path): (&str, &str, &str), body: &str) -> Result<String> {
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
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = crate::balsa(&self.binary, &self.dir, arguments);
        command.current_dir(root());
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        output(&mut self.command(arguments), "")
    }

    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&[arguments, &["-o", "json"]].concat())?)?)
    }

    pub fn apply(&self, manifest: &str) -> Result<String> {
        output(&mut self.command(&["apply", "-f", "-"]), manifest)
    }

    /// The cluster's plan: its runtime, and the tag and slot that its names and addresses follow from.
    pub fn topology(&self) -> Result<Value> {
        let text = std::fs::read_to_string(root().join(&self.dir).join("topology.json"))?;
        serde_json::from_str(&text).context("reading topology.json")
    }

    pub fn leader(&self) -> Result<String> {
        let status = self.json(&["status"])?;
        Ok(status["leader"].as_str().filter(|name| !name.is_empty()).context("there is no leader")?.into())
    }

    /// Waits until the pods with a label are exactly `count`, and all are ready and `wanted`.
    pub fn wait_for_pods(&self, label: &str, count: usize, wanted: impl Fn(&Value) -> bool) -> Result<Vec<Value>> {
        wait(&format!("{count} ready pods with the label {label}"), || {
            let pods = self.json(&["get", "pods", "-l", label])?["items"].as_array().cloned().unwrap_or_default();
            let is_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true && wanted(pod);
            Ok((pods.len() == count && pods.iter().all(is_ready)).then_some(pods))
        })
    }

    /// Runs `work` on a new cluster in a temporary directory, and removes the cluster, also after a failure. The workers
    /// have no upstream DNS server.
    pub fn temporary<T>(binary: &Path, name: &str, work: impl FnOnce(&Dev) -> Result<T>) -> Result<T> {
        Dev::temporary_with(binary, name, &[], work)
    }

    /// The same with flags for `dev up`.
    #[expect(
        clippy::disallowed_methods,
        reason = "`dev down` has removed the mounts, and `runtime` would slow xtask's build"
    )]
    pub fn temporary_with<T>(
        binary: &Path,
        name: &str,
        flags: &[&str],
        work: impl FnOnce(&Dev) -> Result<T>,
    ) -> Result<T> {
        let parent = new_temp_dir(name)?;
        let (dev, resolv_conf) =
            (Dev { dir: parent.join("cluster"), binary: binary.into() }, parent.join("resolv.conf"));
        eprintln!("if this is interrupted: {} dev down --dir {}", binary.display(), dev.dir.display());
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
