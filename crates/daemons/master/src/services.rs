//! What a master's configuration adds to the request pipeline.

use anyhow::{Context, Result};
use front::Services;
use member::config::{Audit, MasterConfig, Oidc};
use std::sync::Arc;

pub(crate) fn services(config: &MasterConfig) -> Result<Arc<Services>> {
    let open = |audit: &Audit| {
        front::audit::Log::open(audit.settings()?)
            .with_context(|| format!("audit.path: cannot open {}", audit.path.display()))
    };
    Ok(Services::new(
        config.oidc.as_ref().map(Oidc::provider).transpose()?,
        config.limits()?,
        config.audit.as_ref().map(open).transpose()?,
    ))
}
