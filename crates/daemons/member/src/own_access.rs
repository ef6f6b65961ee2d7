//! Lets a command on a master's host call the cluster with that master's certificate.

use crate::config::MasterConfig;
use crate::files::DataDir;
use anyhow::{Result, bail};
use authz::Role;
use client::{Access, Identity, Server};
use pki::Credential;

pub fn own_access(config: &MasterConfig) -> Result<Access> {
    let dir = DataDir(config.data_dir.clone());
    if dir.identity_of(Role::Master, &config.name)?.is_none() {
        bail!("{} contains no master data; run this command on a master's host", dir.0.display());
    }
    let Credential { certificate, key } = dir.credential(Role::Master.name())?;
    let mut addresses = vec![config.server(), config.api_addr()];
    addresses.dedup();
    let servers = addresses.into_iter().map(|address| Server { name: address.clone(), address });
    Ok(Access {
        ca: dir.ca()?,
        identity: Some(Identity { certificate, key }),
        servers: servers.collect(),
        namespace: None,
    })
}
