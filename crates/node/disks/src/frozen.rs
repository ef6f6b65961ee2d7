//! Copies a directory as it is at one moment, by freezing the cgroups that write to it.
//!
//! Sources: the kernel's admin-guide/cgroup-v2 and cgroup-v1/freezer-subsystem.

use crate::run;
use anyhow::Result;
use runtime::cgroup::{self, Layout};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The shell thaws the cgroups even if the worker is killed during the copy. They have 10 s to freeze.
const FROZEN_COPY: &str = r#"from=$1 to=$2 control=$3 freeze=$4 thaw=$5 state=$6 frozen=$7; shift 7
trap 'for group; do echo "$thaw" > "$group/$control" || :; done' EXIT; trap 'exit 1' TERM INT HUP PIPE
fail() { echo "$1" >&2; exit 1; }
n=0
for group; do
    until echo "$freeze" > "$group/$control" || exit; grep -qx "$frozen" "$group/$state"; do
        n=$((n + 1)); [ $n -lt 200 ] || fail "a pod that uses the volume cannot be paused"
        sleep 0.05
    done
done
cp -a --reflink=auto "$from/." "$to" || exit
for group; do grep -qx "$frozen" "$group/$state" || fail "a pod that uses the volume resumed during the copy"; done"#;

/// The files and values of one version of the freezer.
struct Freezer {
    tree: PathBuf,
    control: &'static str,
    freeze: &'static str,
    thaw: &'static str,
    /// This file has the line `frozen` when every process has stopped.
    state: &'static str,
    frozen: &'static str,
}

impl Freezer {
    fn of_host() -> Freezer {
        let root = cgroup::root();
        if cgroup::layout(root) == Layout::V2 {
            let (control, state) = ("cgroup.freeze", "cgroup.events");
            return Freezer { tree: root.into(), control, freeze: "1", thaw: "0", state, frozen: "frozen 1" };
        }
        let (tree, state) = (root.join("freezer"), "freezer.state");
        Freezer { tree, control: state, freeze: "FROZEN", thaw: "THAWED", state, frozen: "FROZEN" }
    }

    fn directory(&self, group: &str) -> PathBuf {
        self.tree.join(group.trim_start_matches('/'))
    }
}

/// Copies the contents of `from` into the directory `to`, while the cgroups `writers` are frozen.
pub(crate) async fn copy(from: &Path, to: &Path, writers: &[String]) -> Result<()> {
    let freezer = Freezer::of_host();
    let mut arguments = Vec::from(["-c", FROZEN_COPY, "sh"].map(OsString::from));
    arguments.extend([from, to].map(OsString::from));
    arguments
        .extend([freezer.control, freezer.freeze, freezer.thaw, freezer.state, freezer.frozen].map(OsString::from));
    arguments.extend(writers.iter().map(|group| freezer.directory(group).into()));
    run("sh", arguments).await.map(drop)
}

/// Ends a freeze that outlived its process.
pub async fn thaw(group: &str) -> Result<()> {
    let freezer = Freezer::of_host();
    Ok(tokio::fs::write(freezer.directory(group).join(freezer.control), freezer.thaw).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// A process in a cgroup of its own, which appends a byte to each of 100 files in turn.
    struct Writer {
        group: String,
        process: std::process::Child,
    }

    impl Writer {
        fn start(directory: &Path) -> Writer {
            let group = format!("/balsa-frozen-{}", std::process::id());
            let path = Freezer::of_host().directory(&group);
            std::fs::create_dir(&path).unwrap();
            let script =
                r#"echo $$ > "$1/cgroup.procs"; all=$(seq 100); while :; do for i in $all; do echo >> $i; done; done"#;
            let mut command = std::process::Command::new("sh");
            Writer {
                group,
                process: command.args(["-ec", script, "sh"]).arg(path).current_dir(directory).spawn().unwrap(),
            }
        }
    }

    impl Drop for Writer {
        fn drop(&mut self) {
            let freezer = Freezer::of_host();
            std::fs::write(freezer.directory(&self.group).join(freezer.control), freezer.thaw).unwrap();
            self.process.kill().unwrap();
            self.process.wait().unwrap();
            cgroup::remove(&self.group);
        }
    }

    fn size(directory: &Path, file: u32) -> u64 {
        directory.join(file.to_string()).metadata().map_or(0, |meta| meta.len())
    }

    async fn wait_for_writes(directory: &Path) {
        let before = size(directory, 100);
        while size(directory, 100) < before + 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_copy_is_of_one_moment_and_its_writer_always_continues() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("a_copy_is_of_one_moment_and_its_writer_always_continues", "needs root");
        }
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let writer = Writer::start(from.path());
        let writers = [writer.group.clone()];
        wait_for_writes(from.path()).await;

        copy(from.path(), to.path(), &writers).await.unwrap();
        let sizes = Vec::from_iter((1..=100).map(|file| size(to.path(), file)));
        assert!(sizes.is_sorted_by(|a, b| a >= b) && sizes[99] > 0 && sizes[0] <= sizes[99] + 1, "{sizes:?}");
        wait_for_writes(from.path()).await;

        copy(&from.path().join("missing"), to.path(), &writers).await.unwrap_err();
        wait_for_writes(from.path()).await;
        copy(from.path(), to.path(), &[writer.group.clone(), format!("{}/missing", writer.group)]).await.unwrap_err();
        wait_for_writes(from.path()).await;
    }
}
