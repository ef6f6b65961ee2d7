//! Finds a kubeconfig when none is named.

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};

/// The files that are tried, in this order.
pub(crate) struct Candidates {
    development: PathBuf,
    /// The configuration that `balsa init` wrote. Its data directory has the administrator's kubeconfig.
    master_config: PathBuf,
    /// `~/.kube/config`, which can be of any cluster.
    kubectl: Option<PathBuf>,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct MasterConfig {
    data_dir: PathBuf,
}

impl Candidates {
    pub(crate) fn of_host() -> Candidates {
        Candidates {
            development: ".balsa/kubeconfig".into(),
            master_config: "/etc/balsa/master.yaml".into(),
            kubectl: std::env::home_dir().map(|home| home.join(".kube/config")),
        }
    }

    /// `None` also for a user who may not read the configuration.
    fn of_init(&self) -> Result<Option<PathBuf>> {
        let Ok(text) = std::fs::read_to_string(&self.master_config) else { return Ok(None) };
        let config: MasterConfig = serde_saphyr::from_str(&text)
            .with_context(|| format!("cannot read dataDir in {}; pass --kubeconfig", self.master_config.display()))?;
        Ok(Some(config.data_dir.join("admin.kubeconfig")).filter(|path| path.exists()))
    }

    /// If there is none, this returns the first candidate, and reading it reports that.
    pub(crate) fn find(self) -> Result<PathBuf> {
        if self.development.exists() {
            return Ok(self.development);
        }
        if let Some(path) = self.of_init()? {
            return Ok(path);
        }
        match self.kubectl.filter(|path| path.exists()) {
            Some(path) => require_balsa(&path).map(|()| path),
            None => Ok(self.development),
        }
    }
}

/// The CA's name identifies a Balsa cluster, so no request is sent to another one.
fn require_balsa(path: &Path) -> Result<()> {
    let config = client::Kubeconfig::read(path, None)
        .with_context(|| format!("cannot load kubeconfig {}; pass another with --kubeconfig", path.display()))?;
    if pki::cluster_of(&config.access.ca).is_err() {
        bail!(
            "the current context of {} is not a Balsa cluster; pass --kubeconfig, or switch with `kubectl config \
             use-context`",
            path.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubeconfig_of_another_kind_of_cluster_is_not_used() {
        pki::tls::install_provider();
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let find = || {
            Candidates { development: path("dev"), master_config: path("master.yaml"), kubectl: Some(path("config")) }
                .find()
        };
        let own = pki::Authority::generate("c").unwrap().credential;
        let write = |name: &str, ca: &str| {
            std::fs::write(path(name), crate::kubeconfig::document(&[("a".into(), "a:1".into())], "a", ca, &own))
                .unwrap();
        };
        assert_eq!(find().unwrap(), path("dev"));
        write("config", &rcgen::generate_simple_self_signed(["kubernetes".to_string()]).unwrap().cert.pem());
        assert!(find().unwrap_err().to_string().contains("is not a Balsa cluster"));
        write("config", &own.certificate);
        std::fs::write(path("master.yaml"), format!("name: a\ndataDir: {}", dir.path().display())).unwrap();
        for name in ["config", "admin.kubeconfig", "dev"] {
            write(name, &own.certificate);
            assert_eq!(find().unwrap(), path(name));
        }
    }
}
