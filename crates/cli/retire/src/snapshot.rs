//! A copy of the cluster's objects that decide where pods and volumes can go.

use anyhow::{Result, ensure};
use objects::views::Object;
use objects::{Key, KindId, Value, record, registry};
use state::{LeaderId, Op, Outcome, State, Txn, View};
use volume_commands::api::Api;

/// The scheduler does not read these, but they make its pods.
const SOURCES_OF_PODS: [KindId; 9] = [
    registry::DEPLOYMENT,
    registry::CRON_JOB,
    registry::PRIORITY_CLASS,
    registry::SERVICE_ACCOUNT,
    registry::LIMIT_RANGE,
    registry::RESOURCE_QUOTA,
    registry::MUTATING_WEBHOOKS,
    registry::MUTATING_POLICY,
    registry::MUTATING_POLICY_BINDING,
];

#[derive(Clone)]
pub(crate) struct Snapshot(State);

impl Snapshot {
    pub(crate) fn of(view: &View) -> Snapshot {
        Snapshot(view.state().clone())
    }

    pub(crate) fn read(api: &Api) -> Result<Snapshot> {
        let mut snapshot = Snapshot(State::new());
        for kind in scheduler::KINDS.into_iter().chain(SOURCES_OF_PODS) {
            for object in api.list(&inventory::resource(registry::must(kind).kind))? {
                snapshot.put(kind, &object)?;
            }
        }
        let key = objects::scheduling::key();
        if let Some(settings) = api.get(&inventory::resource("ConfigMap").path(&key.namespace, &key.name))? {
            snapshot.put(key.kind, &settings)?;
        }
        Ok(snapshot)
    }

    pub(crate) fn view(&self) -> View {
        View::new(self.0.clone())
    }

    fn apply(&mut self, op: Op) -> Result<()> {
        let key = op.key().clone();
        let outcome = self.0.apply(LeaderId::default(), &Txn { ops: vec![op], ..Txn::default() }).outcome;
        ensure!(matches!(outcome, Outcome::Applied(_)), "cannot plan with {key}: {outcome:?}");
        Ok(())
    }

    /// Creates or replaces an object.
    pub(crate) fn put(&mut self, kind: KindId, object: &Value) -> Result<()> {
        let key = Key::new(kind, Object::of(object).namespace(), Object::of(object).name());
        let object = record::encode(object);
        let assumed = self.view().get(&key).map(|stored| stored.header.revision);
        self.apply(match assumed {
            Some(assumed) => Op::Update { key, assumed, object },
            None => Op::Create { key, object },
        })
    }

    /// Does nothing if the object does not exist.
    pub(crate) fn change(&mut self, key: &Key, change: impl FnOnce(&mut Value)) -> Result<()> {
        let Some(mut object) = self.view().get(key).map(|stored| stored.value()) else { return Ok(()) };
        change(&mut object);
        self.put(key.kind, &object)
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Result<()> {
        let Some(assumed) = self.view().get(key).map(|stored| stored.header.revision) else { return Ok(()) };
        self.apply(Op::Delete { key: key.clone(), assumed })
    }
}
