//! `balsa tunnel`: runs a worker's tunnel process with the worker's certificate.

use crate::files::DataDir;
use authz::Role;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tunnel::{Credentials, Member};

struct WorkerFiles;

fn configure<T>(data_dir: &Path, make: fn(&pki::Credential, &str) -> Result<T, pki::Error>) -> io::Result<T> {
    let dir = DataDir(data_dir.into());
    dir.credential("worker").and_then(|credential| Ok(make(&credential, &dir.ca()?)?)).map_err(io::Error::other)
}

impl Credentials for WorkerFiles {
    fn client(&self, data_dir: &Path) -> io::Result<ClientConfig> {
        configure(data_dir, pki::tls::member_client)
    }

    fn server(&self, data_dir: &Path) -> io::Result<ServerConfig> {
        configure(data_dir, |credential, ca| pki::tls::server(credential, ca, true))
    }

    fn member(&self, certificate: &[u8]) -> Option<Member> {
        let pki::Presented { identity, generation, .. } = pki::Presented::parse(certificate).ok()?;
        match identity.node() {
            Some(name) => Some(Member::Worker { name: name.into(), generation }),
            None => authz::roles::has(&identity, Role::Master).then_some(Member::Master { name: identity.user }),
        }
    }
}

pub fn run(run_dir: &Path) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(8).enable_all().build()?;
    let result = runtime.block_on(tunnel::run(run_dir, Arc::new(WorkerFiles)));
    runtime.shutdown_background();
    Ok(result?)
}
