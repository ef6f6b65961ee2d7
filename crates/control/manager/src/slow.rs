//! The slow lane: which keys it takes, the thread that runs them, and the event that explains the delay.

use crate::queue::Item;
use objects::{Key, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The CPU time for reconciling one key and admitting its plan.
pub(crate) const KEY_BUDGET: Duration = Duration::from_millis(25);
/// A key that takes this long is held against its whole namespace.
const OVERRUN: Duration = Duration::from_millis(100);
/// An object of this size is likely to exceed the budget, so it starts in the slow lane.
const LARGE_BYTES: usize = 128 << 10;
/// A key's first overrun delays other namespaces. After this many, all keys of its namespace take the slow lane.
const SURPRISES_MAX: u32 = 2;
/// That lasts until the namespace has had no overrun for this long.
const PROBATION: Duration = Duration::from_secs(60);
/// An object that is delayed by this much gets an event, at most once in `REPORT_EVERY`.
pub(crate) const NOTICEABLE: Duration = Duration::from_secs(1);
const REPORT_EVERY: Duration = Duration::from_secs(600);

struct Overruns {
    n_surprises: u32,
    last: Instant,
}

/// Remembers which keys and namespaces are expensive.
#[derive(Default)]
pub(crate) struct Costs {
    expensive: BTreeSet<Item>,
    namespaces: BTreeMap<String, Overruns>,
    /// By object, because several controllers can have the same key.
    reported: BTreeMap<Key, Instant>,
}

impl Costs {
    /// `n_bytes` is the size of the key's object.
    pub(crate) fn is_slow(&self, item: &Item, n_bytes: usize, now: Instant) -> bool {
        let is_on_probation = |known: &Overruns| known.n_surprises >= SURPRISES_MAX && now < known.last + PROBATION;
        n_bytes >= LARGE_BYTES
            || self.expensive.contains(item)
            || self.namespaces.get(item.1.namespace.as_str()).is_some_and(is_on_probation)
    }

    pub(crate) fn record(&mut self, item: &Item, cost: Duration, was_slow: bool, now: Instant) {
        if cost <= KEY_BUDGET / 2 {
            self.expensive.remove(item);
        }
        if cost > KEY_BUDGET {
            self.expensive.insert(item.clone());
        }
        // Objects without a namespace have no common owner.
        if cost <= OVERRUN || item.1.namespace.is_empty() {
            return;
        }
        self.namespaces.retain(|_, known| now < known.last + PROBATION);
        let known =
            self.namespaces.entry(item.1.namespace.to_string()).or_insert(Overruns { n_surprises: 0, last: now });
        known.n_surprises += u32::from(!was_slow);
        known.last = now;
    }

    pub(crate) fn may_report(&self, item: &Item, now: Instant) -> bool {
        self.reported.get(&item.1).is_none_or(|at| now >= *at + REPORT_EVERY)
    }

    pub(crate) fn note_reported(&mut self, item: &Item, now: Instant) {
        self.reported.retain(|_, at| now < *at + REPORT_EVERY);
        self.reported.insert(item.1.clone(), now);
    }
}

/// Why an object is in the slow lane. `cost` is that of its last reconciliation.
pub(crate) fn explanation(record: &Record, cost: Duration) -> String {
    let (budget_ms, overrun_ms) = (KEY_BUDGET.as_millis(), OVERRUN.as_millis());
    let cause = if record.json.len() >= LARGE_BYTES {
        let field = api::heaviest(&record.value());
        let place = if field.is_empty() { String::new() } else { format!(", mostly in {field:.200}") };
        format!("it is larger than {} KiB{place}. Make it smaller", LARGE_BYTES >> 10)
    } else if cost > KEY_BUDGET / 2 {
        format!(
            "it has needed more than {budget_ms} ms of CPU time at once. Give it fewer or smaller objects to manage"
        )
    } else {
        format!("other objects in its namespace have needed more than {overrun_ms} ms of CPU time at once")
    };
    format!("This object is reconciled in the slow lane, because {cause}")
}

/// Runs one piece of work at a time, on another thread than the caller's.
#[derive(Clone)]
pub(crate) struct SlowThread(Arc<Semaphore>);

impl Default for SlowThread {
    fn default() -> SlowThread {
        SlowThread(Arc::new(Semaphore::new(1)))
    }
}

impl SlowThread {
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        // The simulator has one thread.
        if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
            return work();
        }
        let turn = self.0.clone().acquire_owned().await;
        match tokio::task::spawn_blocking(move || (work(), turn).0).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controllers::Controller;
    use objects::{Revision, json, record, registry};

    fn item(namespace: &str, name: &str) -> Item {
        (Controller::named("replicaset").unwrap(), Key::new(registry::REPLICA_SET, namespace, name))
    }

    #[test]
    fn a_key_is_slow_while_it_is_expensive_or_large() {
        let (mut costs, now, key) = (Costs::default(), Instant::now(), item("n", "a"));
        assert!(!costs.is_slow(&key, 0, now) && costs.is_slow(&key, LARGE_BYTES, now));
        for (cost_ms, is_slow) in [(25, false), (26, true), (13, true), (12, false)] {
            costs.record(&key, Duration::from_millis(cost_ms), false, now);
            assert_eq!(costs.is_slow(&key, 0, now), is_slow, "after {cost_ms} ms");
        }
    }

    #[test]
    fn a_namespace_cannot_avoid_the_slow_lane_with_new_keys() {
        let (mut costs, now) = (Costs::default(), Instant::now());
        for key in [item("n", "a"), item("n", "b"), item("", "a"), item("", "b")] {
            assert!(!costs.is_slow(&key, 0, now));
            costs.record(&key, 2 * OVERRUN, false, now);
        }
        for key in [item("other", "a"), item("other", "b")] {
            costs.record(&key, OVERRUN, false, now);
        }
        assert_eq!(
            ["n", "other", ""].map(|namespace| costs.is_slow(&item(namespace, "c"), 0, now)),
            [true, false, false]
        );
        assert!(!costs.is_slow(&item("n", "c"), 0, now + PROBATION));
    }

    #[test]
    fn an_object_is_reported_once_by_all_controllers_together() {
        let (mut costs, now, first) = (Costs::default(), Instant::now(), item("n", "a"));
        let second = (Controller::named("garbage-collector").unwrap(), first.1.clone());
        costs.note_reported(&first, now);
        assert!(!costs.may_report(&second, now) && costs.may_report(&item("n", "b"), now));
        assert!(costs.may_report(&second, now + REPORT_EVERY));
    }

    #[test]
    fn the_explanation_names_the_large_field() {
        let object = record::encode(&json!({"spec": {"a": "x".repeat(LARGE_BYTES), "b": 1}}));
        let record = Record::seal(item("n", "a").1, Revision(1), &object).unwrap();
        assert!(explanation(&record, Duration::ZERO).contains("larger than 128 KiB, mostly in spec.a."));
    }
}
