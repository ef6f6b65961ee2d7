//! The host's container programs, which its package manager can replace at any time, and what trying them has shown.

use super::programs::find;
use super::trial::{Network, Outcome, Trial};
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Each required program, and its Debian package.
const REQUIRED: [(&str, &str); 5] =
    [("containerd", "containerd"), ("ctr", "containerd"), ("runc", "runc"), ("nft", "nftables"), ("ip", "iproute2")];
const OF_CONTAINERD: [&str; 2] = ["containerd", "containerd-shim-runc-v2"];
const WATCHED: [&str; 4] = [OF_CONTAINERD[0], OF_CONTAINERD[1], "runc", "crun"];
/// A cold disk takes seconds.
const VERSION_MAX: Duration = Duration::from_secs(30);
/// In the run directory.
const RECORD: &str = "tried-programs.json";

/// The programs that real containers need and this host lacks.
pub fn missing_programs() -> Vec<&'static str> {
    REQUIRED.into_iter().map(|(program, _)| program).filter(|program| find(program).is_none()).collect()
}

/// How to install `missing`, and nothing else: Debian's containerd would remove Docker's.
pub fn install_advice(missing: &[&str]) -> String {
    let needed = REQUIRED.into_iter().filter(|(program, _)| missing.contains(program));
    host_os::packages::advice(&Vec::from_iter(needed.map(|(_, package)| package)))
}

/// One line that changes whenever a container program is installed, replaced or removed.
pub(super) fn fingerprint() -> String {
    fingerprint_of(&WATCHED, find)
}

/// The part of it that only a restart of containerd puts into effect.
pub(super) fn fingerprint_of_containerd() -> String {
    fingerprint_of(&OF_CONTAINERD, find)
}

/// The path of a program that is installed and runs.
pub(super) async fn working(name: &str) -> Option<PathBuf> {
    let program = find(name)?;
    let mut command = tokio::process::Command::new(&program);
    let output = tokio::time::timeout(VERSION_MAX, command.arg("--version").kill_on_drop(true).output()).await;
    output.ok()?.ok()?.status.success().then_some(program)
}

fn fingerprint_of(names: &[&str], find: impl Fn(&str) -> Option<PathBuf>) -> String {
    let identify = |name: &str| {
        let file = find(name)?.metadata().ok()?;
        Some(format!("{name}:{}:{}:{}", file.ino(), file.len(), file.mtime()))
    };
    Vec::from_iter(names.iter().copied().filter_map(identify)).join(" ")
}

/// Programs with which a pod has started.
#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Tried {
    pub(super) fingerprint: String,
    /// The error of crun, if only runc works.
    pub(super) crun_failure: Option<String>,
}

impl Tried {
    /// `None` if these programs have not been tried since the host booted. An unreadable record only causes a new trial.
    pub(super) fn read(state: &Path, fingerprint: &str) -> Option<Tried> {
        let tried: Tried = serde_json::from_slice(&std::fs::read(state.join(RECORD)).ok()?).ok()?;
        (tried.fingerprint == fingerprint).then_some(tried)
    }

    pub(super) fn write(&self, state: &Path) -> std::io::Result<()> {
        crate::files::replace(&state.join(RECORD), serde_json::to_vec(self)?)
    }
}

/// Why the worker with this run directory does not use the installed crun.
pub fn crun_failure(state: &Path) -> Option<String> {
    Tried::read(state, &fingerprint())?.crun_failure
}

/// What the trials of the handlers have shown.
#[derive(Debug, PartialEq)]
pub(super) enum Choice {
    /// Pods start, if necessary without crun, whose error this is.
    Works {
        crun_failure: Option<String>,
    },
    Fails(String),
    Unknown,
}

/// Tries the default handler, and crun if it is installed. crun is at fault only if another handler works.
pub(super) async fn choose(trial: &Trial, default: &str, has_crun: bool) -> Choice {
    // The pod network does not exist before the worker's first session.
    choose_by(default, has_crun, |handler| trial.run(handler, Network::Host)).await
}

async fn choose_by<'a, F: Future<Output = Outcome>>(
    default: &'a str,
    has_crun: bool,
    run: impl Fn(&'a str) -> F,
) -> Choice {
    let mut crun_failure = None;
    if has_crun {
        match run("crun").await {
            Outcome::Started if default == "crun" => return Choice::Works { crun_failure },
            Outcome::Started => {}
            Outcome::Failed(why) => crun_failure = Some(why),
            Outcome::Unknown => return Choice::Unknown,
        }
    }
    match run(if default == "crun" { "runc" } else { default }).await {
        Outcome::Started => Choice::Works { crun_failure },
        Outcome::Failed(why) => Choice::Fails(why),
        Outcome::Unknown => Choice::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    #[test]
    fn only_missing_packages_are_named() {
        assert_eq!(install_advice(&["nft"]), host_os::packages::advice(&["nftables"]));
        assert_eq!(
            install_advice(&["containerd", "ctr", "ip"]),
            host_os::packages::advice(&["containerd", "iproute2"])
        );
    }

    #[test]
    fn a_replaced_program_must_be_tried_again() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, now) = (dir.path(), || fingerprint_of(&WATCHED, |name| Some(dir.path().join(name))));
        std::fs::write(dir.join("containerd"), "1.7").unwrap();
        Tried { fingerprint: now(), crun_failure: None }.write(dir).unwrap();
        assert!(Tried::read(dir, &now()).is_some());
        std::fs::write(dir.join("new"), "2.1").unwrap();
        std::fs::rename(dir.join("new"), dir.join("containerd")).unwrap();
        assert_eq!(Tried::read(dir, &now()), None);
    }

    #[tokio::test]
    async fn crun_is_dropped_only_if_another_handler_works() {
        let with = async |default, working: &[&str]| {
            let run =
                |name| ready(if working.contains(&name) { Outcome::Started } else { Outcome::Failed(name.into()) });
            choose_by(default, true, run).await
        };
        assert_eq!(with("crun", &["crun"]).await, Choice::Works { crun_failure: None });
        assert_eq!(with("crun", &["runc"]).await, Choice::Works { crun_failure: Some("crun".into()) });
        assert_eq!(with("runc", &["runc"]).await, Choice::Works { crun_failure: Some("crun".into()) });
        assert_eq!(with("runc", &["crun"]).await, Choice::Fails("runc".into()));
        assert_eq!(with("crun", &[]).await, Choice::Fails("runc".into()));
        assert_eq!(choose_by("crun", true, |_| ready(Outcome::Unknown)).await, Choice::Unknown);
    }
}
