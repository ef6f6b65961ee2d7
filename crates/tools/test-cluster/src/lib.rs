//! The in-memory cluster of logic tests: a state, a clock and a random source, without Raft, admission or controllers.
//!
//! A crate's tests put it into a struct with the parts that they test, and call [`test_cluster_field!`] for that struct.

use objects::{Key, KindId, Timestamp, Value, record};
use state::{Event, LeaderId, Op, Outcome, State, Txn, View};
use std::sync::Arc;
use stdx::Rng;

/// The time at which every test cluster starts.
pub const START: Timestamp = Timestamp(1_700_000_000_000);

#[derive(Clone)]
pub struct TestCluster {
    pub state: State,
    pub now: Timestamp,
    pub rng: Rng,
    events: Vec<Arc<Event>>,
}

/// Makes the methods and fields of the `TestCluster` in the field `base` available on a struct.
#[macro_export]
macro_rules! test_cluster_field {
    ($holder:ty) => {
        impl std::ops::Deref for $holder {
            type Target = $crate::TestCluster;

            fn deref(&self) -> &$crate::TestCluster {
                &self.base
            }
        }

        impl std::ops::DerefMut for $holder {
            fn deref_mut(&mut self) -> &mut $crate::TestCluster {
                &mut self.base
            }
        }
    };
}

/// An empty cluster at the current feature level.
impl Default for TestCluster {
    fn default() -> TestCluster {
        TestCluster { state: State::new(), now: START, rng: Rng::new(1), events: Vec::new() }
    }
}

impl TestCluster {
    pub fn view(&self) -> View {
        View::new(self.state.clone())
    }

    pub fn get(&self, key: &Key) -> Option<Value> {
        self.view().get(key).map(|record| record.value())
    }

    pub fn keys(&self, kind: KindId) -> Vec<Key> {
        self.view().list(kind, "", None).map(|record| record.key.clone()).collect()
    }

    /// Applies a transaction at the cluster's time. Its preconditions may fail.
    pub fn commit(&mut self, txn: Txn) -> Outcome {
        let applied = self.state.apply(LeaderId::default(), &Txn { stamp: self.now, ..txn });
        self.events.extend(applied.events);
        applied.outcome
    }

    /// Applies one transaction, which must succeed.
    pub fn write(&mut self, ops: impl IntoIterator<Item = Op>) {
        let outcome = self.commit(Txn { ops: Vec::from_iter(ops), ..Txn::default() });
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }

    /// The operation that creates or replaces an object, exactly as it is given.
    pub fn storing(&self, key: Key, object: &Value) -> Op {
        let object = record::encode(object);
        match self.view().get(&key) {
            Some(stored) => Op::Update { key, assumed: stored.header.revision, object },
            None => Op::Create { key, object },
        }
    }

    pub fn store(&mut self, key: Key, object: &Value) {
        self.write([self.storing(key, object)]);
    }

    /// Removes an existing object at once, as its worker or its last finalizer would.
    pub fn remove(&mut self, key: &Key) {
        let assumed = self.view().get(key).unwrap_or_else(|| panic!("{key} does not exist")).header.revision;
        self.write([Op::Delete { key: key.clone(), assumed }]);
    }

    /// The events since the last call.
    pub fn take_events(&mut self) -> Vec<Arc<Event>> {
        std::mem::take(&mut self.events)
    }

    /// Loads the state from a snapshot of itself, as a master does that restarts. That drops the history.
    pub fn restart(&mut self) {
        let snapshot = state::snapshot::encode(&self.state);
        self.state = state::snapshot::decode(&snapshot, state::FEATURE_LEVEL).expect("a snapshot can be read");
    }
}
