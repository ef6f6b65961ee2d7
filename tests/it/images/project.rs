//! A project's directory, in which a user runs commands.

use super::{address, page};
use crate::cluster::{Cluster, binary};
use crate::group::text;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) struct Project<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) program: PathBuf,
    pub(super) kubeconfig: PathBuf,
    pub(super) dir: PathBuf,
    pub(super) builder: [(&'static str, String); 3],
}

impl<'a> Project<'a> {
    pub(super) fn new(cluster: &'a Cluster, dir: &Path) -> Project<'a> {
        testkit::write_site(&dir.join("shop"), "one").unwrap();
        Project {
            cluster,
            program: binary(),
            kubeconfig: cluster.dir.join("kubeconfig"),
            dir: dir.join("shop"),
            builder: testkit::builder_environment(dir).unwrap(),
        }
    }

    /// Returns all output.
    #[track_caller]
    pub(super) fn balsa(&self, line: &str, code: i32) -> String {
        let mut command = Command::new(&self.program);
        command
            .args(line.split_whitespace())
            .current_dir(&self.dir)
            .env("KUBECONFIG", &self.kubeconfig)
            .envs(self.builder.clone());
        let output = command.output().unwrap();
        let printed = text(&output.stderr) + &text(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
        printed
    }

    #[track_caller]
    pub(super) fn prints(&self, line: &str, code: i32, expected: &str) {
        let printed = self.balsa(line, code);
        assert!(printed.contains(expected), "{line}: {expected:?} is not in:\n{printed}");
    }

    pub(super) fn page(&self) -> Option<String> {
        page(&address(self.cluster, "worker-1"), 80, "shop.test")
    }
}
