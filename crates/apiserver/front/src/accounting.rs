//! The CPU time that this master has spent on each namespace, and the bytes that each has stored.

use crate::Front;
use nix::time::ClockId;
use objects::{Key, registry};
use parking_lot::Mutex;
use state::View;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The time constant of the recent usage.
const RECENT_SECONDS: f64 = 60.0;

/// The part of the control plane that did the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    Api,
    Controllers,
    Scheduler,
}

impl Component {
    pub const ALL: [Component; 3] = [Component::Api, Component::Controllers, Component::Scheduler];

    pub fn name(self) -> &'static str {
        match self {
            Component::Api => "api",
            Component::Controllers => "controllers",
            Component::Scheduler => "scheduler",
        }
    }
}

/// The CPU time of one component for one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cpu {
    /// Since the master started.
    pub total: Duration,
    /// The exponential average over about a minute.
    pub recent_cores: f64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct NamespaceUsage {
    /// In the order of `Component::ALL`.
    pub cpu: [Cpu; 3],
    pub n_objects: u64,
    pub stored_bytes: u64,
}

struct Account {
    cpu: [Cpu; 3],
    updated: Instant,
}

impl Account {
    fn at(&self, now: Instant) -> [Cpu; 3] {
        let kept = (-now.saturating_duration_since(self.updated).as_secs_f64() / RECENT_SECONDS).exp();
        self.cpu.map(|cpu| Cpu { recent_cores: cpu.recent_cores * kept, ..cpu })
    }

    fn add(&mut self, component: Component, cost: Duration, now: Instant) {
        (self.cpu, self.updated) = (self.at(now), now);
        let cpu = &mut self.cpu[component as usize];
        cpu.total += cost;
        cpu.recent_cores += cost.as_secs_f64() / RECENT_SECONDS;
    }
}

#[derive(Default)]
pub(crate) struct Ledger(Mutex<Accounts>);

#[derive(Default)]
struct Accounts {
    by_namespace: BTreeMap<String, Account>,
    /// At this number of accounts, those of deleted namespaces are removed.
    prune_at: usize,
}

/// The CPU time of the calling thread.
pub fn thread_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}

fn exists(view: &View, namespace: &str) -> bool {
    view.get(&Key::new(registry::NAMESPACE, "", namespace)).is_some()
}

impl Front {
    /// Adds CPU time to a namespace, if it exists.
    pub fn charge(&self, namespace: &str, component: Component, cost: Duration) {
        if namespace.is_empty() {
            return;
        }
        let (accounts, now) = (&mut *self.services.ledger.0.lock(), Instant::now());
        if let Some(account) = accounts.by_namespace.get_mut(namespace) {
            return account.add(component, cost, now);
        }
        let view = self.store.view();
        if !exists(&view, namespace) {
            return;
        }
        if accounts.by_namespace.len() >= accounts.prune_at {
            accounts.by_namespace.retain(|name, _| exists(&view, name));
            accounts.prune_at = 2 * accounts.by_namespace.len();
        }
        let mut account = Account { cpu: Default::default(), updated: now };
        account.add(component, cost, now);
        accounts.by_namespace.insert(namespace.into(), account);
    }

    /// Runs a part of an authorized request, and charges its namespace.
    pub(crate) fn charged<T>(&self, namespace: &str, work: impl FnOnce() -> T) -> T {
        let started = thread_time();
        let result = work();
        self.charge(namespace, Component::Api, thread_time().saturating_sub(started));
        result
    }

    /// The usage of every namespace in `view`. This reads the size of every object.
    pub fn namespace_usage(&self, view: &View) -> BTreeMap<String, NamespaceUsage> {
        let namespaces = view.list(registry::NAMESPACE, "", None);
        let mut all: BTreeMap<String, NamespaceUsage> =
            namespaces.map(|record| (record.key.name.to_string(), NamespaceUsage::default())).collect();
        for record in view.state().records_after(None) {
            if let Some(usage) = all.get_mut(record.key.namespace.as_str()) {
                usage.n_objects += 1;
                usage.stored_bytes += record.json.len() as u64;
            }
        }
        let now = Instant::now();
        for (name, account) in &self.services.ledger.0.lock().by_namespace {
            if let Some(usage) = all.get_mut(name) {
                usage.cpu = account.at(now);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Timestamp, json, record};
    use std::sync::Arc;

    #[test]
    fn recent_usage_decays_and_the_total_does_not() {
        let start = Instant::now();
        let mut account = Account { cpu: Default::default(), updated: start };
        account.add(Component::Scheduler, Duration::from_secs(30), start);
        let after = |seconds| account.at(start + Duration::from_secs(seconds))[Component::Scheduler as usize];
        assert_eq!(after(0), Cpu { total: Duration::from_secs(30), recent_cores: 0.5 });
        assert!(after(600).recent_cores < 0.001 && after(600).total == after(0).total);
    }

    #[tokio::test]
    async fn only_namespaces_that_exist_have_an_account() {
        let workers = Arc::new(crate::workers::NoWorkers);
        let front = Front::new(store::MemoryProposer::store(), workers, Arc::new(|| Timestamp(0)), 1);
        let keys = [Key::new(registry::NAMESPACE, "", "a"), Key::new(registry::CONFIG_MAP, "a", "m")];
        let ops = keys.clone().map(|key| state::Op::Create { key, object: record::encode(&json!({})) });
        front.store.propose(state::Txn { ops: ops.into(), ..Default::default() }).await.unwrap();
        for namespace in ["a", "a", "missing", ""] {
            front.charge(namespace, Component::Api, Duration::from_secs(1));
        }
        assert_eq!(front.services.ledger.0.lock().by_namespace.len(), 1);
        let view = front.store.view();
        let usage = &front.namespace_usage(&view)["a"];
        let stored = view.get(&keys[1]).unwrap().json.len() as u64;
        assert_eq!((usage.cpu[0].total.as_secs(), usage.n_objects, usage.stored_bytes), (2, 1, stored));
    }
}
