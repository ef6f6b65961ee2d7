//! The accounts with the CA. There is one Secret for each combination of directory, email address and namespace.
//!
//! A CA remembers the hosts that an account has proven, and issues further certificates for them without a challenge.
//! So namespaces must not share an account.

use crate::Shared;
use crate::progress::digest;
use crate::transport::Transport;
use crate::writer::decoded;
use anyhow::{Context, Result};
use edge_config::acme::{Issuer, NAMESPACE};
use instant_acme::{Account, AccountCredentials, NewAccount};
use objects::{Key, ValueExt, registry};
use state::View;
use std::sync::Arc;

const CREDENTIALS: &str = "account";
const PREFIX: &str = "balsa-acme-account-";
/// Its value is the result of `owner`.
const OWNER: &str = "balsa.dev/acme-account-for";

/// With the UID, a new namespace does not inherit the account of a deleted one.
fn owner(view: &View, namespace: &str) -> Option<String> {
    Some(format!("{namespace}/{}", view.get(&Key::new(registry::NAMESPACE, "", namespace))?.header.uid))
}

fn key_of(issuer: &Issuer, owner: &str) -> Key {
    let name = format!("{PREFIX}{}", digest(&format!("{} {} {owner}", issuer.directory, issuer.email)));
    Key::new(registry::SECRET, NAMESPACE, &name)
}

pub(crate) fn key(view: &View, issuer: &Issuer, namespace: &str) -> Option<Key> {
    Some(key_of(issuer, &owner(view, namespace)?))
}

/// The accounts of namespaces that have been deleted.
pub(crate) fn orphans(view: &View) -> Vec<Key> {
    let is_orphan = |recorded: &str| owner(view, recorded.split('/').next().unwrap_or("")).as_deref() != Some(recorded);
    let accounts = view.list(registry::SECRET, NAMESPACE, None).filter(|secret| secret.key.name.starts_with(PREFIX));
    let orphans = accounts.filter(|secret| secret.value().annotation(OWNER).is_some_and(is_orphan));
    orphans.map(|secret| secret.key.clone()).collect()
}

/// A CA limits new accounts, so one that is being created is also stored if the order is cancelled.
pub(crate) async fn open(
    shared: &Arc<Shared>,
    issuer: &Issuer,
    namespace: &str,
    transport: &Transport,
) -> Result<Account> {
    let alone = shared.accounts.take(namespace).await;
    let (shared, issuer, namespace, transport) =
        (shared.clone(), issuer.clone(), namespace.to_string(), transport.clone());
    tokio::spawn(async move { read_or_create(&shared, &issuer, &namespace, transport, alone).await }).await?
}

async fn read_or_create(
    shared: &Shared,
    issuer: &Issuer,
    namespace: &str,
    transport: Transport,
    alone: fairness::Turn,
) -> Result<Account> {
    let builder = Account::builder_with_http(Box::new(transport));
    let owner = owner(&shared.writer.front.store.view(), namespace).context("the namespace has been deleted")?;
    let key = key_of(issuer, &owner);
    let stored = shared.writer.front.store.view().get(&key).and_then(|one| decoded(one.view(), CREDENTIALS));
    if let Some(json) = stored {
        let credentials: AccountCredentials = serde_json::from_slice(&json).with_context(|| {
            format!("the Secret {}/{} is damaged; delete it to create a new account", key.namespace, key.name)
        })?;
        drop(alone);
        return builder.from_credentials(credentials).await.context("cannot read acmeDirectory");
    }
    let address = format!("mailto:{}", issuer.email);
    let contact: &[&str] = if issuer.email.is_empty() { &[] } else { &[&address] };
    let request = NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
    let created = builder.create(&request, issuer.directory.clone(), None).await;
    let (account, credentials) = created.context("cannot create an account at acmeDirectory")?;
    let data = [(CREDENTIALS, serde_json::to_string(&credentials)?)];
    shared.writer.put(&key, "Opaque", (OWNER, &owner), &data, |_| Ok(())).await?;
    Ok(account)
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Value, json};
    use state::{LeaderId, Op, State, Txn};

    fn view(objects: Vec<(Key, Value)>) -> View {
        let create = |(key, mut object): (Key, Value)| {
            object.set("metadata.name", key.name.as_str());
            object.set("metadata.namespace", key.namespace.as_str());
            object.default_to("metadata.uid", key.name.as_str());
            Op::Create { key, object: objects::record::encode(&object) }
        };
        let mut state = State::new();
        state.apply(
            LeaderId { term: 1, node: 1 },
            &Txn { ops: objects.into_iter().map(create).collect(), ..Txn::default() },
        );
        View::new(state)
    }

    #[test]
    fn an_account_belongs_to_one_life_of_one_namespace() {
        let namespace =
            |name: &str, uid: &str| (Key::new(registry::NAMESPACE, "", name), json!({"metadata": {"uid": uid}}));
        let (issuer, before) = (Issuer::default(), view(vec![namespace("a", "1"), namespace("b", "2")]));
        let [of_a, of_b] = ["a", "b"].map(|name| key(&before, &issuer, name).unwrap());
        let account = |key: &Key, owner: &str| (key.clone(), json!({"metadata": {"annotations": {OWNER: owner}}}));
        let after = view(vec![namespace("a", "3"), namespace("b", "2"), account(&of_a, "a/1"), account(&of_b, "b/2")]);
        assert!(of_a != of_b && key(&after, &issuer, "a").unwrap() != of_a);
        assert_eq!(orphans(&after), [of_a]);
    }
}
