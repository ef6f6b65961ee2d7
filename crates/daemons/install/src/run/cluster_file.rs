//! The file through which containers that share a volume agree on one cluster.
//!
//! A container that finds no file creates one, and the cluster. From then on, the file exists, so a container that has lost
//! its data joins again, and never starts a second cluster.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Contents {
    /// The name of the member that creates the cluster.
    pub(super) founder: String,
    /// Empty until the cluster runs.
    pub(super) servers: Vec<String>,
    /// The master token.
    pub(super) token: String,
}

pub(super) struct ClusterFile<'a>(pub(super) &'a Path);

impl ClusterFile<'_> {
    /// Returns the contents. If there is no file yet, the member `name` becomes the founder.
    pub(super) fn claim(&self, name: &str) -> Result<Contents> {
        self.locked(|| match std::fs::read(self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let contents = Contents { founder: name.into(), ..Contents::default() };
                self.write(&contents).map(|()| contents)
            }
            read => Ok(serde_json::from_slice(&read?)?),
        })
    }

    pub(super) fn announce(&self, servers: Vec<String>, token: String) -> Result<()> {
        self.locked(|| self.write(&Contents { founder: String::new(), servers, token }))
    }

    fn write(&self, contents: &Contents) -> Result<()> {
        Ok(host_os::files::replace_durably_with_mode(self.0, serde_json::to_vec(contents)?, 0o600)?)
    }

    fn locked<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let run = || {
            let lock = File::create(self.0.with_added_extension("lock"))?;
            lock.lock()?;
            work()
        };
        run().with_context(|| format!("--cluster-file {}", self.0.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_container_founds_the_cluster_and_only_until_it_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        let founder = |name| ClusterFile(&path).claim(name).unwrap().founder;
        assert_eq!(["a", "b", "a"].map(founder), ["a"; 3]);
        ClusterFile(&path).announce(vec!["a:6443".into()], "token".into()).unwrap();
        assert_eq!(founder("a"), "");
        std::fs::write(&path, "{").unwrap();
        assert!(ClusterFile(&path).claim("a").is_err(), "a damaged file is not a missing one");
    }
}
