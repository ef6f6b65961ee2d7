//! Records the addresses to which images are pushed, so that a pod can name an image as its builder did.

use super::Call;
use crate::access::authorize;
use crate::{Error, Registry};
use http::header;
use http::uri::Authority;
use objects::images::{AddressScope, PushAddresses};
use objects::json;
use state::{Check, Op, Outcome, Txn, View};

/// Of one namespace. None is dropped, because running pods can use it.
const ADDRESSES_MAX: usize = 64;
const ATTEMPTS_MAX: usize = 5;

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

    fn address_change(&self, call: &Call, namespace: &str, view: &View) -> Option<Op> {
        let (address, scope) = self.address_of(call, view)?;
        let key = PushAddresses::key(namespace);
        let old = view.get(&key);
        let mut addresses = old.and_then(|old| old.decode::<PushAddresses>().ok()).unwrap_or_default().addresses;
        let is_due = addresses.get(&address).map_or(addresses.len() < ADDRESSES_MAX, |known| *known < scope);
        if !is_due {
            return None;
        }
        addresses.insert(address, scope);
        let metadata = json!({"name": key.name, "namespace": key.namespace});
        let object = objects::record::encode(&json!({"metadata": metadata, "addresses": addresses}));
        Some(match old {
            Some(old) => Op::Update { key, assumed: old.header.revision, object },
            None => Op::Create { key, object },
        })
    }

    pub(super) async fn record_address(&self, call: &Call, namespace: &str) -> Result<(), Error> {
        let mut view = self.front.store.view();
        for _ in 0..ATTEMPTS_MAX {
            let Some(op) = self.address_change(call, namespace, &view) else { return Ok(()) };
            let checks = vec![Check::NamespaceActive(namespace.into())];
            let txn = Txn { ops: vec![op], checks, stamp: self.front.now(), ..Txn::default() };
            if let Outcome::Applied(_) = self.front.store.propose(txn).await? {
                return Ok(());
            }
            view = self.front.store.read().await?;
        }
        Err(Error::Busy("changes to the namespace's images"))
    }
}
