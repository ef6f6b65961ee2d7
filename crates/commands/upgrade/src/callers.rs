//! Decides whether the holder of a certificate may use the upgrade agent.

use crate::host::Local;
use anyhow::{Context, Result, ensure};
use pki::{Presented, Standing};
use protos::cluster::RevocationsRequest;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;
use std::time::Duration;
use tokio::sync::Mutex;

const QUERY_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Callers {
    /// The last response of a master. A rollback must work while the master on trial is down.
    known: Mutex<Option<Standing>>,
}

async fn revocations(local: &Local) -> Result<Standing> {
    let client = cli_support::connection::cluster(&local.access()?);
    let call =
        client.call(async |channel| CertificateAuthorityClient::new(channel).revocations(RevocationsRequest {}).await);
    match tokio::time::timeout(QUERY_MAX, call).await? {
        Ok(response) => Ok(Standing { revoked: response.generations.into_iter().collect(), ..Standing::default() }),
        // An older master must stay upgradable. Only the approval keeps a revoked administrator from installing there.
        Err(client::Error::Refused(status)) if status.code() == tonic::Code::Unimplemented => Ok(Standing::default()),
        Err(error) => Err(error.into()),
    }
}

impl Callers {
    pub(crate) async fn authorize(&self, local: &Local, caller: &Presented) -> Result<()> {
        ensure!(authz::roles::has(&caller.identity, authz::Role::Admin), "only administrators can upgrade");
        let fresh = revocations(local).await;
        let mut known = self.known.lock().await;
        let standing = match fresh {
            Ok(standing) => known.insert(standing),
            Err(error) => known.as_mut().with_context(|| {
                format!("the agent cannot ask a master whether the certificate is revoked: {error:#}")
            })?,
        };
        ensure!(!standing.is_revoked(caller), "the client certificate is revoked");
        Ok(())
    }
}
