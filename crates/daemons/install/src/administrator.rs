//! The administrator's certificate of a host that joins with both roles. Every master may request one.

use anyhow::Result;
use authz::Role;
use cli_support::{connection, kubeconfig};
use client::{Access, Identity};
use member::config::MasterConfig;
use member::files::DataDir;
use pki::Credential;
use protos::cluster::IssueRequest;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;

const NAME: &str = "admin";

pub(crate) struct Administrator {
    server: String,
    ca: String,
    credential: Credential,
}

fn access(server: &str, ca: String, Credential { certificate, key }: Credential) -> Access {
    Access { ca, identity: Some(Identity { certificate, key }), servers: Vec::new(), namespace: None }.at(server)
}

impl Administrator {
    /// `dir` has a master's certificate.
    pub(crate) fn issue(server: &str, dir: &DataDir) -> Result<Administrator> {
        let as_master = access(server, dir.ca()?, dir.credential(Role::Master.name())?);
        let (key, csr) = pki::signing_request(NAME, &[])?;
        let request = IssueRequest { token: String::new(), name: NAME.into(), csr, role: Role::Admin.name().into() };
        let issued = connection::call(&as_master, async |channel| {
            CertificateAuthorityClient::new(channel).issue(request.clone()).await
        })?;
        Ok(Administrator {
            server: server.into(),
            ca: issued.ca,
            credential: Credential { certificate: issued.certificate, key },
        })
    }

    pub(crate) fn worker_token(&self) -> Result<String> {
        Ok(connection::tokens(&access(&self.server, self.ca.clone(), self.credential.clone()))?.worker)
    }

    pub(crate) fn write_kubeconfig(&self, config: &MasterConfig) -> Result<()> {
        let dir = DataDir::create(&config.data_dir)?;
        let (_held, servers) = (dir.hold()?, config.contexts());
        dir.write("admin.kubeconfig", &kubeconfig::document(&servers, "balsa", &self.ca, &self.credential))
    }
}
