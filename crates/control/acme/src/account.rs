//! The cluster's account with the CA. There is one Secret for each combination of directory and email address.

use crate::Shared;
use crate::progress::digest;
use crate::transport::Transport;
use crate::writer::decoded;
use anyhow::{Context, Result};
use edge_config::acme::{ISSUER_ANNOTATION, Issuer, NAMESPACE};
use instant_acme::{Account, AccountCredentials, NewAccount};
use objects::{Key, registry};

const CREDENTIALS: &str = "account";

pub(crate) fn key(issuer: &Issuer) -> Key {
    let name = format!("balsa-acme-account-{}", digest(&format!("{} {}", issuer.directory, issuer.email)));
    Key::new(registry::SECRET, NAMESPACE, &name)
}

pub(crate) async fn open(shared: &Shared, issuer: &Issuer, transport: &Transport) -> Result<Account> {
    let (builder, alone) = (Account::builder_with_http(Box::new(transport.clone())), shared.account.lock().await);
    let stored = shared.writer.front.store.view().get(&key(issuer)).and_then(|one| decoded(&one.value(), CREDENTIALS));
    if let Some(credentials) = stored.and_then(|json| serde_json::from_slice::<AccountCredentials>(&json).ok()) {
        drop(alone);
        return builder.from_credentials(credentials).await.context("cannot read acmeDirectory");
    }
    let address = format!("mailto:{}", issuer.email);
    let contact: &[&str] = if issuer.email.is_empty() { &[] } else { &[&address] };
    let request = NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
    let created = builder.create(&request, issuer.directory.clone(), None).await;
    let (account, credentials) = created.context("cannot create an account at acmeDirectory")?;
    let data = [(CREDENTIALS, serde_json::to_string(&credentials)?)];
    shared.writer.put(&key(issuer), "Opaque", (ISSUER_ANNOTATION, &issuer.directory), &data, |_| Ok(())).await?;
    Ok(account)
}
