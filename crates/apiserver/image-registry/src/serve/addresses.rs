//! Records the addresses to which images are pushed, so that a pod can name an image as its builder did.

use super::Call;
use crate::access::authorize;
use crate::{Error, Registry};
use http::header;
use http::uri::Authority;
use objects::images::{AddressScope, PushAddresses};
use objects::json;
use state::{Check, Op, Txn, View};
use store::FirstRead;

/// Of one namespace. None is dropped, because running pods can use it.
const ADDRESSES_MAX: usize = 64;

impl Registry {
    /// `None` unless this master's certificate has the host name. A client can send any name, such as `docker.io`.
    fn address_of(&self, call: &Call, view: &View) -> Option<(String, AddressScope)> {
        let address = match call.head.uri.authority() {
            Some(authority) => authority.clone(),
            None => call.header(header::HOST)?.parse::<Authority>().ok()?,
        };
        let (host, own) = (address.host().trim_matches(['[', ']']), self.masters.own_names(view));
        if !own.hosts.iter().any(|name| name.eq_ignore_ascii_case(host)) {
            return None;
        }
        let is_trusted =
            address.port_u16().unwrap_or(443) == own.port || authorize(view, &call.identity, "create", "", "").is_ok();
        let scope = if is_trusted { AddressScope::Cluster } else { AddressScope::Namespace };
        Some((PushAddresses::normalized(address.as_str()), scope))
    }

    fn address_change(&self, call: &Call, namespace: &str, view: &View) -> Result<Option<Op>, Error> {
        let Some((address, scope)) = self.address_of(call, view) else { return Ok(None) };
        let key = PushAddresses::key(namespace);
        let old = view.get(&key);
        let stored = old.map(|old| old.decode::<PushAddresses>()).transpose();
        let stored = stored.map_err(|error| Error::Internal(format!("cannot read {key}: {error}")))?;
        let mut addresses = stored.unwrap_or_default().addresses;
        let is_due = addresses.get(&address).map_or(addresses.len() < ADDRESSES_MAX, |known| *known < scope);
        if !is_due {
            return Ok(None);
        }
        addresses.insert(address, scope);
        let metadata = json!({"name": key.name, "namespace": key.namespace});
        let object = objects::record::encode(&json!({"metadata": metadata, "addresses": addresses}));
        Ok(Some(match old {
            Some(old) => Op::Update { key, assumed: old.header.revision, object },
            None => Op::Create { key, object },
        }))
    }

    pub(super) async fn record_address(&self, call: &Call, namespace: &str) -> Result<(), Error> {
        // A recorded address is never removed, so the local state is enough for this.
        if self.address_change(call, namespace, &self.front.store.view())?.is_none() {
            return Ok(());
        }
        self.transact(FirstRead::Local, |view| {
            let ops = Vec::from_iter(self.address_change(call, namespace, view)?);
            let checks = vec![Check::NamespaceActive(namespace.into())];
            Ok((Txn { ops, checks, stamp: self.front.now(), ..Txn::default() }, ()))
        })
        .await
    }
}
