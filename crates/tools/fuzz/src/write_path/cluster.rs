//! The control plane of three masters, without consensus and without tasks.

use super::meter::{self, Stage, within};
use super::samples::{self, BOOT_ID, NODE};
use api::{Body, Reply, Request, Verb};
use controllers::{Controller, Facts};
use dispatch::rehearsal::Session;
use front::{Answer, Front};
use objects::{Key, Record, Served, Status, Timestamp, Value, registry};
use parking_lot::Mutex;
use protos::dispatch as pb;
use scheduler::{Decision, Model};
use state::{Event, LeaderId, Outcome, State, Txn, View};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use stdx::Rng;
use store::{Leadership, Published, Route, Store};
use tokio::sync::watch;

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const LEADER: LeaderId = LeaderId { term: 1, node: 1 };
const N_MASTERS: usize = 3;
/// A controller that keeps changing its object would never settle.
const ROUNDS_MAX: usize = 100;

/// Applies each proposal to the state of every master at once. The first is the leader's.
struct Masters {
    states: [Arc<Published>; N_MASTERS],
    events: Mutex<Vec<Arc<Event>>>,
    leadership: watch::Sender<Leadership>,
    has_latency: AtomicBool,
}

#[async_trait::async_trait]
impl store::Proposer for Masters {
    async fn propose(&self, txn: Txn, _: Route) -> Result<Outcome, store::Error> {
        if self.has_latency.load(Ordering::Relaxed) {
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        let txn = Txn { stamp: NOW, ..txn };
        meter::count_entry(within(None, || postcard::to_vec(&txn).unwrap().len()));
        let apply = |master: &Arc<Published>| master.change(|state| state.apply(LEADER, &txn));
        let [applied, ..] = within(Stage::Apply, || self.states.each_ref().map(apply));
        within(None, || self.events.lock().extend(applied.events));
        Ok(applied.outcome)
    }

    async fn read_barrier(&self) -> Result<(), store::Error> {
        Ok(())
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
}

pub(super) struct Cluster {
    pub(super) runtime: tokio::runtime::Runtime,
    masters: Arc<Masters>,
    front: Front,
    models: [Model; N_MASTERS],
    session: Session,
}

impl Cluster {
    /// A settled cluster with its system objects and one node.
    pub(super) fn new() -> Cluster {
        let state = State::new();
        let masters = Arc::new(Masters {
            states: std::array::from_fn(|_| Published::new(state.clone())),
            events: Mutex::default(),
            leadership: watch::Sender::default(),
            has_latency: false.into(),
        });
        let store = Store::new(masters.states[0].clone(), masters.clone());
        let mut cluster = Cluster {
            runtime: tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap(),
            masters,
            front: Front::new(store, Arc::new(front::workers::NoWorkers), Arc::new(|| NOW), 1),
            models: Default::default(),
            session: Session::new(NODE),
        };
        assert!(cluster.runtime.block_on(manager::rehearsal::bootstrap(&cluster.front, LEADER)));
        samples::infrastructure().iter().for_each(|object| cluster.create(object));
        cluster.reconcile(controllers::all_keys(&cluster.view()));
        cluster.settle();
        cluster
    }

    pub(super) fn view(&self) -> View {
        self.front.store.view()
    }

    /// Its random values depend only on the revision, so that a step which changes nothing can be added or removed.
    fn reseeded_front(&self) -> Front {
        let (store, workers) = (self.front.store.clone(), self.front.workers.clone());
        let mut front = Front::new(store, workers, Arc::new(|| NOW), self.view().revision().0);
        front.services = self.front.services.clone();
        front
    }

    /// The API of a further master. From now on, a proposal takes time.
    pub(super) fn front_with_latency(&self, seed: u64) -> Front {
        self.masters.has_latency.store(true, Ordering::Relaxed);
        Front::new(self.front.store.clone(), self.front.workers.clone(), Arc::new(|| NOW), seed)
    }

    /// An administrator's request for an object, with a field manager and without a body.
    pub(super) fn request(&self, verb: Verb, object: &Value) -> Request {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let is_wanted =
            |served: &Served| object["apiVersion"] == served.api_version() && object["kind"] == served.kind.kind;
        let served = crd::served(&self.view()).find(is_wanted).unwrap_or_else(|| panic!("not served: {object}"));
        let identity = authz::Identity { user: "admin".into(), groups: vec!["system:masters".into()] };
        let mut request = Request::new(identity, verb, served);
        if served.kind.namespaced {
            request.namespace = object["metadata"]["namespace"].as_str().unwrap_or("default").into();
        }
        if verb != Verb::Create {
            request.name = text(&object["metadata"]["name"]);
        }
        request.options.field_manager = "test".into();
        request
    }

    pub(super) fn send(&self, mut request: Request, body: &str) -> Result<Reply, Status> {
        let front = self.reseeded_front();
        let parse = |request: &mut Request| {
            request.body = within(Stage::Decoding, || Body::parse(body.as_bytes()))?;
            Ok(())
        };
        match within(Stage::Admission, || self.runtime.block_on(front.call_with_body(&mut request, body.len(), parse)))?
        {
            Answer::Reply(reply) => Ok(reply),
            Answer::Watch(_) | Answer::Worker(_) => panic!("a write returned a stream"),
        }
    }

    pub(super) fn create(&self, object: &Value) {
        self.send(self.request(Verb::Create, object), &object.to_string()).unwrap();
    }

    pub(super) fn apply(&self, object: &Value) {
        let request = Request { patch: Some(api::Patch::Apply), ..self.request(Verb::Patch, object) };
        self.send(request, &object.to_string()).unwrap();
    }

    pub(super) fn pods(&self) -> Vec<Arc<Record>> {
        self.view().list(registry::POD, "default", None).cloned().collect()
    }

    /// Reports the status of a pod, as its worker does. A terminating pod is reported as stopped.
    pub(super) fn report(&self, pod: &Record, status: &Value) {
        let hello = pb::Hello { boot_id: BOOT_ID.into(), ..pb::Hello::default() };
        let report = pb::PodStatus {
            namespace: pod.key.namespace.to_string(),
            name: pod.key.name.to_string(),
            uid: pod.header.uid.to_string(),
            status: status.to_string().into(),
            stopped: pod.header.deletion.is_some(),
            ..pb::PodStatus::default()
        };
        within(Stage::Intake, || self.runtime.block_on(self.session.report(&self.front, &hello, &report))).unwrap();
    }

    /// The changes since the last call. The control loops do not see them.
    pub(super) fn take_events(&self) -> Vec<Arc<Event>> {
        std::mem::take(&mut self.masters.events.lock())
    }

    /// Runs the control loops until nothing changes, and returns the changes since the last call.
    pub(super) fn settle(&mut self) -> Vec<Arc<Event>> {
        let mut all = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let (events, mut woken) = (self.take_events(), BTreeSet::new());
            if events.is_empty() {
                return all;
            }
            for event in &events {
                woken.extend(within(Stage::Wakes, || controllers::wakes(event, &self.view())));
            }
            all.extend(events);
            self.reconcile(woken);
            self.schedule();
            let view = self.view();
            within(Stage::Assignment, || self.session.assignments(&view));
        }
        panic!("the cluster does not settle");
    }

    fn reconcile(&self, keys: impl IntoIterator<Item = (Controller, Key)>) {
        let facts = Facts { ca: "CA".into(), ..Facts::default() };
        for (controller, key) in keys {
            let (front, view) = (self.reseeded_front(), self.view());
            within(Stage::Controllers, || {
                meter::count_reconcile();
                let rng = &mut Rng::new(!view.revision().0);
                let plan = controllers::reconcile(
                    controller,
                    &key,
                    &mut controllers::Context { view: &view, facts: &facts, now: NOW, rng },
                );
                drop(view);
                if !plan.actions.is_empty() {
                    self.runtime.block_on(manager::rehearsal::carry_out(&front, LEADER, plan.actions));
                }
            });
        }
    }

    fn schedule(&mut self) {
        let decisions = within(Stage::Scheduler, || {
            for (model, master) in self.models.iter_mut().zip(&self.masters.states) {
                model.sync(&master.view());
            }
            scheduler::place(&mut self.models[0], usize::MAX)
        });
        let mut placements = Vec::new();
        for decision in decisions {
            if let Decision::Bind { pod, node } = decision {
                placements.push((pod, node));
            }
        }
        if !placements.is_empty() {
            let front = self.reseeded_front();
            assert!(within(Stage::Binding, || self.runtime.block_on(manager::rehearsal::bind(
                &front,
                LEADER,
                &placements
            ))));
        }
    }
}
