//! Merges concurrent writes that draw on the same quotas into one transaction. Separately, all but one would conflict.

use super::{Account, Amounts};
use objects::needs::{self, Resources};
use objects::views::ResourceQuota;
use objects::{Key, Record, registry};
use state::{Op, Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A batch of this size takes no further write.
const OPS_MAX: usize = 128;
const BYTES_MAX: usize = 256 << 10;

/// An admitted write, separated from its updates of quotas.
pub struct Charged {
    pub txn: Txn,
    charges: Vec<Charge>,
    admitted_by: Specs,
}

/// The quotas of a namespace at one revision.
pub struct Specs {
    namespace: String,
    quotas: Vec<Arc<Record>>,
}

struct Charge {
    quota: Key,
    amounts: Resources,
}

/// Writes that together stay within the quotas of one view.
pub struct Batch<'a> {
    view: &'a View,
    txn: Txn,
    keys: BTreeSet<Key>,
    n_bytes: usize,
    accounts: BTreeMap<&'a Key, Account<'a>>,
}

impl Specs {
    pub fn of(namespace: &str, view: &View) -> Specs {
        Specs { namespace: namespace.into(), quotas: super::of_namespace(namespace, view).cloned().collect() }
    }

    /// A quota that has been created or edited since. Admission has not checked the writes of that time against it.
    pub fn changed<'a>(&'a self, view: &'a View) -> Option<&'a Key> {
        let is_known = |new: &Record| {
            let found = self.quotas.binary_search_by(|old| old.key.name.cmp(&new.key.name));
            found.is_ok_and(|i| self.quotas[i].view::<ResourceQuota>().spec() == new.view::<ResourceQuota>().spec())
        };
        super::of_namespace(&self.namespace, view).find(|new| !is_known(new)).map(|new| &new.key)
    }
}

impl Charge {
    fn of(op: &Op, view: &View) -> Option<Charge> {
        let Op::Update { key, assumed, object } = op else { return None };
        let current = view.get(key).filter(|quota| quota.header.revision == *assumed);
        let quota = current.or_else(|| view.event(key.kind, *assumed)?.new.as_ref())?;
        let mut amounts = Amounts::of(&Record::restore(key.clone(), *assumed, object.clone()).ok()?).used.clone()?;
        needs::subtract(&mut amounts, Amounts::of(quota).used.as_ref()?);
        amounts.retain(|_, amount| *amount != 0);
        Some(Charge { quota: key.clone(), amounts })
    }
}

impl Charged {
    /// Takes a transaction that `charge` has extended, and a view with the same quota specs.
    /// `None` if it charges nothing, or a quota that has no usage yet.
    pub fn of(txn: &Txn, view: &View) -> Option<Charged> {
        let n_own = 1 + txn.ops.iter().skip(1).position(|op| op.key().kind == registry::RESOURCE_QUOTA)?;
        let charges = txn.ops[n_own..].iter().map(|op| Charge::of(op, view)).collect::<Option<_>>()?;
        let admitted_by = Specs::of(&txn.ops[n_own].key().namespace, view);
        Some(Charged {
            txn: Txn { ops: txn.ops[..n_own].to_vec(), checks: txn.checks.clone(), ..*txn },
            charges,
            admitted_by,
        })
    }

    /// The first of its quotas.
    pub fn quota(&self) -> &Key {
        &self.charges[0].quota
    }
}

impl<'a> Batch<'a> {
    pub fn new(view: &'a View) -> Batch<'a> {
        Batch { view, txn: Txn::default(), keys: BTreeSet::new(), n_bytes: 0, accounts: BTreeMap::new() }
    }

    /// Returns whether the write fits. One that does not fit into an empty batch must be admitted again.
    pub fn add(&mut self, write: &Charged) -> bool {
        // The log records one request ID for each transaction.
        let has_request_id = self.txn.client_request.or(write.txn.client_request).is_some();
        let is_full =
            self.keys.len() >= OPS_MAX || self.n_bytes >= BYTES_MAX || (has_request_id && !self.keys.is_empty());
        if is_full
            || write.admitted_by.changed(self.view).is_some()
            || write.txn.ops.iter().any(|op| self.keys.contains(op.key()))
        {
            return false;
        }
        let accounts: Option<Vec<Account>> = write.charges.iter().map(|charge| self.account_after(charge)).collect();
        let Some(accounts) = accounts else { return false };
        self.accounts.extend(accounts.into_iter().map(|account| (&account.quota.key, account)));
        self.keys.extend(write.txn.ops.iter().map(|op| op.key().clone()));
        self.n_bytes += write.txn.object_bytes();
        self.txn.ops.extend_from_slice(&write.txn.ops);
        self.txn.checks.extend_from_slice(&write.txn.checks);
        self.txn.checks.dedup();
        self.txn.client_request = write.txn.client_request;
        true
    }

    /// `None` if the charge exceeds its quota, or if the quota has been deleted.
    fn account_after(&self, charge: &Charge) -> Option<Account<'a>> {
        let quota = self.view.get(&charge.quota)?;
        let stored = Amounts::of(quota);
        let mut used = self.accounts.get(&quota.key).map_or(&stored.used, |account| &account.used).clone()?;
        needs::add(&mut used, &charge.amounts);
        charge
            .amounts
            .keys()
            .all(|name| used.get(name) <= stored.hard.get(name))
            .then_some(Account { quota, used: Some(used) })
    }

    /// The operations of the writes in their order, and then one update of each quota.
    pub fn into_txn(mut self) -> Txn {
        self.txn.ops.extend(self.accounts.into_values().filter_map(Account::into_op));
        self.txn
    }
}
