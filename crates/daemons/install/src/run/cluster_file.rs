//! The file through which containers that share a volume agree on one cluster.
//!
//! A container that finds no file creates one, and the cluster. The running containers keep the file in place, so one
//! that has lost its data joins again. If a second cluster has been created anyway, the file stays with one of them.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Contents {
    /// The name of the member that creates the cluster.
    pub(super) founder: String,
    /// This and the next fields are empty until the cluster runs.
    #[serde(default)]
    pub(super) cluster: String,
    pub(super) servers: Vec<String>,
    /// The master token.
    pub(super) token: String,
}

pub(super) struct ClusterFile<'a>(pub(super) &'a Path);

impl ClusterFile<'_> {
    /// Returns the contents. If there is no file yet, the member `name` becomes the founder.
    pub(super) fn claim(&self, name: &str) -> Result<Contents> {
        self.locked(|| {
            if let Some(contents) = self.read()? {
                return Ok(contents);
            }
            let contents = Contents { founder: name.into(), ..Contents::default() };
            self.write(&contents).map(|()| contents)
        })
    }

    pub(super) fn announce(&self, cluster: String, servers: Vec<String>, token: String) -> Result<()> {
        self.locked(|| {
            let known = self.read()?.unwrap_or_default().cluster;
            ensure!(
                known.is_empty() || known == cluster,
                "it names the cluster {known}, and this container is in {cluster}. Remove the containers of one cluster, \
                 with their volumes, and delete the file"
            );
            self.write(&Contents { founder: String::new(), cluster, servers, token })
        })
    }

    fn read(&self) -> Result<Option<Contents>> {
        match std::fs::read(self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => Ok(Some(serde_json::from_slice(&read?)?)),
        }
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
        let announce =
            |cluster: &str| ClusterFile(&path).announce(cluster.into(), vec!["a:6443".into()], "token".into());
        assert_eq!(["one", "other", "one"].map(|cluster| announce(cluster).is_ok()), [true, false, true]);
        assert_eq!(founder("a"), "");
        std::fs::write(&path, "{").unwrap();
        assert!(ClusterFile(&path).claim("a").is_err(), "a damaged file is not a missing one");
    }
}
