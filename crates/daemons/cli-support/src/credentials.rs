//! The CA and the client certificate of a command that runs for long. `balsa ca rotate` replaces both in the kubeconfig
//! before the masters reject the old ones, so each new connection takes them from that file.

use crate::kubeconfig;
use anyhow::{Result, ensure};
use client::{Access, Kubeconfig};
use outbound::Trust;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

pub struct Credentials {
    loaded: Mutex<Loaded>,
}

struct Loaded {
    access: Access,
    trust: Trust,
    /// `None` if there is no kubeconfig to follow.
    file: Option<FileVersion>,
}

/// Identifies a file's contents without reading them, because reading a kubeconfig can run its exec plugin.
#[derive(Clone, PartialEq)]
pub(crate) struct FileVersion {
    path: PathBuf,
    inode: u64,
    length: u64,
    modified: SystemTime,
}

impl FileVersion {
    /// Fails for a pipe, which can be read only once.
    pub(crate) fn of(path: &Path) -> Result<FileVersion> {
        let metadata = std::fs::metadata(path)?;
        ensure!(metadata.is_file(), "{} is not a regular file", path.display());
        let modified = metadata.modified()?;
        Ok(FileVersion { path: path.into(), inode: metadata.ino(), length: metadata.len(), modified })
    }
}

impl Credentials {
    pub fn of(access: &Access) -> Result<Credentials> {
        let loaded = Loaded { access: access.clone(), trust: trust_of(access)?, file: kubeconfig::file_of(access) };
        Ok(Credentials { loaded: Mutex::new(loaded) })
    }

    pub fn trust(&self) -> Trust {
        self.current().trust.clone()
    }

    /// The servers and the namespace stay those with which the command started.
    pub fn access(&self) -> Access {
        self.current().access.clone()
    }

    fn current(&self) -> MutexGuard<'_, Loaded> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = loaded.reload() {
            tracing::debug!(%error, "keeping the credentials, because the kubeconfig is unreadable");
        }
        loaded
    }
}

impl Loaded {
    fn reload(&mut self) -> Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let current = FileVersion::of(&file.path)?;
        if current == *file {
            return Ok(());
        }
        *file = current;
        let newer = Kubeconfig::read(&file.path, None)?.access;
        // The file's current context can have changed too.
        if is_same_cluster_and_user(&self.access, &newer)? {
            self.trust = trust_of(&newer)?;
            (self.access.ca, self.access.identity) = (newer.ca, newer.identity);
        }
        Ok(())
    }
}

fn is_same_cluster_and_user(old: &Access, new: &Access) -> Result<bool> {
    let (Some(old_user), Some(new_user)) = (&old.identity, &new.identity) else { return Ok(false) };
    Ok(pki::cluster_of(&old.ca)? == pki::cluster_of(&new.ca)?
        && pki::identity_of_pem(&old_user.certificate)? == pki::identity_of_pem(&new_user.certificate)?)
}

fn trust_of(access: &Access) -> Result<Trust> {
    let credential = access.identity.clone().map(|own| pki::Credential { certificate: own.certificate, key: own.key });
    let system = if access.ca.is_empty() { rustls_native_certs::load_native_certs().certs } else { Vec::new() };
    Ok(Trust(Arc::new(pki::tls::user_client(credential.as_ref(), &access.ca, system)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Value, json};
    use std::time::Duration;

    /// Replaces the file with one of a new CA, and returns that CA.
    fn write(file: &Path, cluster: &str, user: &str) -> String {
        let authority = pki::Authority::generate(cluster).unwrap();
        let user = authority.issue_user(user, Duration::from_secs(3_600)).unwrap();
        let (ca, partial) = (authority.credential.certificate, file.with_extension("partial"));
        std::fs::write(&partial, kubeconfig::document(&[("m".into(), "127.0.0.1:1".into())], "m", &ca, &user)).unwrap();
        std::fs::rename(partial, file).unwrap();
        ca
    }

    #[test]
    fn a_command_follows_a_rotation_but_not_another_cluster_or_user() {
        pki::tls::install_provider();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("kubeconfig");
        write(&file, "one", "ada");
        let credentials = Credentials::of(&kubeconfig::read(&file).unwrap()).unwrap();
        let first = credentials.trust();
        assert!(Arc::ptr_eq(&first.0, &credentials.trust().0));

        let rotated = write(&file, "one", "ada");
        assert!(!Arc::ptr_eq(&first.0, &credentials.trust().0));
        assert_eq!(credentials.access().ca, rotated);

        for (cluster, user) in [("other", "ada"), ("one", "root")] {
            write(&file, cluster, user);
            assert_eq!(credentials.access().ca, rotated, "{user} in {cluster}");
        }
        std::fs::write(&file, "{").unwrap();
        assert_eq!(credentials.access().ca, rotated);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(credentials.access().ca, rotated);
    }

    #[test]
    fn an_exec_plugin_does_not_run_again() {
        pki::tls::install_provider();
        let dir = tempfile::tempdir().unwrap();
        let (file, reply, runs) = (dir.path().join("kubeconfig"), dir.path().join("reply"), dir.path().join("runs"));
        let user = pki::Authority::generate("one").unwrap().issue_user("ada", Duration::from_secs(3_600)).unwrap();
        let certificate = json!({"clientCertificateData": user.certificate, "clientKeyData": user.key});
        let version = "client.authentication.k8s.io/v1";
        for status in [json!({"token": "secret"}), certificate] {
            std::fs::write(&reply, json!({"apiVersion": version, "status": status}).to_string()).unwrap();
            std::fs::write(&runs, "").unwrap();
            write(&file, "one", "ada");
            let mut config: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
            let args = json!(["-c", r#"echo run >>"$0"; cat "$1""#, runs, reply]);
            config["users"][0]["user"] = json!({"exec": {"apiVersion": version, "command": "sh", "args": args}});
            std::fs::write(&file, config.to_string()).unwrap();

            let access = kubeconfig::read(&file).unwrap();
            assert_eq!(Credentials::of(&access).unwrap().access().ca, access.ca);
            assert_eq!(std::fs::read_to_string(&runs).unwrap(), "run\n", "{status}");
        }
    }
}
