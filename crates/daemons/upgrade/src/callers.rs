//! Decides whether the holder of a certificate may use the upgrade agent.

use crate::host::Local;
use anyhow::{Result, bail, ensure};
use member::files::DataDir;
use pki::{Presented, Standing};
use protos::cluster::RevocationsRequest;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Mutex;

const QUERY_MAX: Duration = Duration::from_secs(2);
const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// In the agent's state directory.
const FILE: &str = "revocations.json";

/// The last response of a master. A rollback must work while the master on trial is down.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Known {
    generations: BTreeMap<String, u64>,
    masters: Vec<String>,
}

pub(crate) struct Callers {
    state: DataDir,
    known: Mutex<Option<Known>>,
}

async fn ask(mut local: Local, known: Option<Known>) -> Result<Known> {
    local.masters.extend(known.into_iter().flat_map(|known| known.masters));
    let client = cli_support::connection::cluster(&local.access()?);
    let call =
        client.call(async |channel| CertificateAuthorityClient::new(channel).revocations(RevocationsRequest {}).await);
    let response = tokio::time::timeout(QUERY_MAX, call).await??;
    Ok(Known { generations: response.generations.into_iter().collect(), masters: response.api_addresses })
}

impl Callers {
    /// A file that cannot be read leaves the revocations unknown, which admits no caller.
    pub(crate) fn load(state: DataDir) -> Callers {
        let stored = std::fs::read(state.path(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Callers { state, known: Mutex::new(stored) }
    }

    async fn refresh(&self, local: &Local) -> Result<()> {
        let before = self.known.lock().await.clone();
        let fresh = ask(local.clone(), before).await?;
        let mut known = self.known.lock().await;
        if known.replace(fresh.clone()).as_ref() != Some(&fresh) {
            let (state, text) = (self.state.clone(), serde_json::to_string(&fresh)?);
            tokio::task::spawn_blocking(move || state.write(FILE, &text)).await??;
        }
        Ok(())
    }

    pub(crate) async fn keep_current(&self, local: &Local) -> Result<()> {
        loop {
            if let Err(error) = self.refresh(local).await {
                tracing::debug!(error = format!("{error:#}"), "cannot refresh the revocations");
            }
            tokio::time::sleep(REFRESH_EVERY).await;
        }
    }

    pub(crate) async fn authorize(&self, local: &Local, caller: &Presented) -> Result<()> {
        ensure!(authz::roles::has(&caller.identity, authz::Role::Admin), "only administrators can upgrade");
        let refreshed = self.refresh(local).await;
        let Some(known) = self.known.lock().await.clone() else {
            let why = refreshed.err().map(|error| format!("{error:#}")).unwrap_or_default();
            bail!("the agent cannot ask a master whether the certificate is revoked: {why}");
        };
        let standing = Standing { revoked: known.generations, ..Standing::default() };
        ensure!(!standing.is_revoked(caller), "the client certificate is revoked");
        Ok(())
    }
}
