//! Where a release came from. Two projects can have directories of the same name, and one project has many clones.

use serde::{Deserialize, Serialize};
use std::path::Path;
use std::process::{Command, Stdio};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Origin {
    pub(crate) host: String,
    pub(crate) directory: String,
    pub(crate) repository: Option<Repository>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Repository {
    /// As `HOST/PATH`. Empty without a remote on another host.
    pub(crate) remote: String,
    /// Empty in a shallow clone.
    pub(crate) first_commit: String,
    /// The project's directory in it.
    pub(crate) path: String,
    pub(crate) commit: String,
    pub(crate) is_modified: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relation {
    Same,
    /// For example, a copy without its repository.
    Unknown,
    Different,
}

/// The same for the SSH and the HTTPS form. A URL of a CI job can contain a token, which must not be stored.
fn remote_of(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (host, path) = rest.split_once(if scheme.is_empty() { ':' } else { '/' }).unwrap_or_default();
    let host = host.rsplit('@').next().unwrap_or_default().split(':').next().unwrap_or_default();
    if scheme == "file" || host.is_empty() || host.contains('/') {
        return String::new();
    }
    let path = path.split('?').next().unwrap_or_default();
    format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase()
}

fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // Root often deploys another user's clone. Only `status` runs programs that the clone's settings name.
    if arguments.first() != Some(&"status") {
        command.args(["-c", "safe.directory=*"]).env("GIT_ALLOW_PROTOCOL", "none");
    }
    let output =
        command.arg("--no-optional-locks").args(arguments).current_dir(directory).stdin(Stdio::null()).output().ok()?;
    if output.status.success() { Some(String::from_utf8_lossy(&output.stdout).trim().into()) } else { None }
}

fn repository_of(directory: &Path) -> Option<Repository> {
    let path = git(directory, &["rev-parse", "--show-prefix"])?;
    let ask = |arguments: &[&str]| git(directory, arguments).unwrap_or_default();
    let is_shallow = ask(&["rev-parse", "--is-shallow-repository"]) == "true";
    Some(Repository {
        remote: remote_of(&ask(&["config", "--get", "remote.origin.url"])),
        first_commit: if is_shallow {
            String::new()
        } else {
            ask(&["rev-list", "--first-parent", "--max-parents=0", "HEAD"])
        },
        path,
        commit: ask(&["rev-parse", "--verify", "HEAD"]),
        is_modified: !ask(&["status", "--porcelain", "--", "."]).is_empty(),
    })
}

impl Origin {
    pub(crate) fn of(directory: &Path) -> Origin {
        Origin {
            host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().to_lowercase(),
            directory: directory.canonicalize().unwrap_or(directory.into()).display().to_string(),
            repository: repository_of(directory),
        }
    }

    pub(crate) fn relation(&self, other: &Origin) -> Relation {
        let is_same_place = (&self.host, &self.directory) == (&other.host, &other.directory);
        let unproven = if is_same_place { Relation::Same } else { Relation::Unknown };
        let (Some(own), Some(other)) = (&self.repository, &other.repository) else { return unproven };
        // Projects that started from one template share their first commit, so the remote counts first.
        let pairs = [(&own.remote, &other.remote), (&own.first_commit, &other.first_commit)];
        match pairs.into_iter().find(|(a, b)| !a.is_empty() && !b.is_empty()) {
            None => unproven,
            Some((a, b)) if a == b && own.path == other.path => Relation::Same,
            // A repository that has moved keeps its history. A CI runner can build two repositories in one directory.
            Some(_) if is_same_place && !own.first_commit.is_empty() && own.first_commit == other.first_commit => {
                Relation::Same
            }
            Some(_) => Relation::Different,
        }
    }

    /// Such as `1a2b3c4d`, with a plus sign if files were modified.
    pub(crate) fn commit(&self) -> String {
        let known = self.repository.iter().filter(|repository| !repository.commit.is_empty());
        known.map(|one| format!("{:.8}{}", one.commit, if one.is_modified { "+" } else { "" })).collect()
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.repository {
            Some(repository) if !repository.remote.is_empty() => write!(f, "{}/{}", repository.remote, repository.path),
            _ => write!(f, "{} on {}", self.directory, self.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_has_one_form_and_no_token() {
        for url in [
            "git@Forge.test:team/shop.git",
            "https://ci:token@forge.test/team/shop/",
            "ssh://git@forge.test:22/team/shop",
        ] {
            assert_eq!(remote_of(url), "forge.test/team/shop");
        }
        assert_eq!(["/srv/a:b", "file:///srv/shop", "../shop", ""].map(remote_of), [""; 4]);
    }

    #[test]
    fn the_clone_of_another_user_has_its_remote() {
        let dir = tempfile::tempdir().unwrap();
        git(dir.path(), &["init"]).and(git(dir.path(), &["remote", "add", "origin", "git@forge.test:shop"])).unwrap();
        // Only root can give it away.
        _ = std::os::unix::fs::chown(dir.path(), Some(12_345), None);
        assert_eq!(Origin::of(dir.path()).repository.unwrap().remote, "forge.test/shop");
    }

    #[test]
    fn a_clone_is_the_same_project_and_a_sibling_is_another() {
        let origin = |directory: &str, [remote, first_commit, path]: [&str; 3]| {
            let repository = Repository {
                remote: remote.into(),
                first_commit: first_commit.into(),
                path: path.into(),
                ..Default::default()
            };
            Origin { directory: directory.into(), repository: Some(repository), ..Origin::default() }
        };
        let first = origin("/a", ["r", "1", "deploy/"]);
        for (directory, repository, expected) in [
            ("/ci", ["r", "", "deploy/"], Relation::Same),
            ("/local", ["", "1", "deploy/"], Relation::Same),
            ("/a", ["moved", "1", "deploy/"], Relation::Same),
            ("/b", ["", "", ""], Relation::Unknown),
            ("/b", ["r", "1", "blog/deploy/"], Relation::Different),
            ("/b", ["from-template", "1", "deploy/"], Relation::Different),
            ("/a", ["other", "", "deploy/"], Relation::Different),
        ] {
            assert_eq!(first.relation(&origin(directory, repository)), expected, "{directory} {repository:?}");
        }
    }
}
