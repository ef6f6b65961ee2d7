//! Carries the API brain's steps out: reads, proposals, retries. Both faces and the dispatcher stand
//! on it, so that a request means the same through each.

pub mod accounting;
pub mod audit;
pub mod bearer;
mod calls;
pub mod connections;
pub mod finish;
pub mod gathered;
pub mod image_trials;
pub mod impersonate;
pub mod listen;
mod outgoing;
pub mod pod_connection;
mod pool;
pub mod protection;
mod quotas;
mod relays;
mod revocable;
pub mod turns;
mod weighing;
pub mod withdrawal;
pub mod workers;

pub use pool::{Weight, prepare_low_priority_threads};

use api::{Context, Pending, Reply, Request, Step, Verb, WorkerCall, watch::Watch};
use authz::Identity;
use objects::{Status, Timestamp};
use parking_lot::Mutex;
use protection::{Fairness, Gates, Limits, Seat};
use state::View;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use stdx::contain::{self, Unit};
use store::Store;
use telemetry::{metrics, trace};
use workers::Workers;

/// A patch that loses a race is tried again this often before the caller is told.
const RACES_MAX: usize = 20;
/// Rounds of webhook calls in one request.
const CALLS_MAX: usize = 500;
/// Calls in progress to one webhook. Further ones wait, within their timeout.
const WEBHOOK_CALLS_MAX: usize = 64;
/// Those for the objects of one namespace.
const WEBHOOK_NAMESPACE_CALLS_MAX: usize = 48;
/// How long a request may wait for the revision it asks for.
const REVISION_PATIENCE: Duration = Duration::from_secs(3);

/// Warnings in one response, and the characters of each. They are sent as headers.
const WARNINGS_MAX: usize = 100;
const WARNING_CHARS_MAX: usize = 1_000;

/// Spawns a part of a request, such as a stream, inside a panic boundary.
pub fn spawn(task: impl Future<Output: Send> + Send + 'static) {
    tokio::spawn(contained(task));
}

/// Runs a part of a request inside a panic boundary.
pub async fn contained(task: impl Future) {
    // The boundary reports the panic.
    drop(contain::future(Unit::Request, task).await);
}

/// What a request leads to, once everything that can be decided here has been.
pub enum Answer {
    Reply(Reply),
    /// To be carried on turn by turn (`turns`).
    Watch(Watch),
    Worker(WorkerCall),
}

#[derive(Clone)]
pub struct Front {
    pub store: Store,
    pub workers: Arc<dyn Workers>,
    clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    rng: Arc<Mutex<Rng>>,
    pub services: Arc<Services>,
}

/// Why the stored problems may be out of date.
pub struct BlindSpot {
    pub why: String,
    /// The lost quorum, which no leader can store.
    pub problem: Option<objects::problem::Problem>,
}

/// What a master's configuration adds to the pipeline.
pub struct Services {
    pub authenticator: authn::Authenticator,
    pub limits: Limits,
    /// Unset where there is no Raft membership.
    pub masters: std::sync::OnceLock<relays::Masters>,
    /// Unset where no leader looks for problems.
    pub blind_spot: std::sync::OnceLock<Box<dyn Fn() -> Option<BlindSpot> + Send + Sync>>,
    audit: Option<audit::Log>,
    fairness: Fairness,
    ledger: accounting::Ledger,
    pool: pool::Pool,
    webhooks: Gates,
    webhook_namespaces: Gates,
    quotas: quotas::Quotas,
    /// With the time and the step of the CA rotation at which it was issued.
    proxy_credential: Mutex<Option<(Timestamp, pki::Credential, u64)>>,
    /// To webhooks.
    connections: outbound::Pool,
}

impl Services {
    /// Waits for the requests' heavy work, and starts no more. This must precede the shutdown of their runtime.
    pub async fn drain(&self) {
        self.pool.drain().await;
    }

    pub fn new(provider: Option<authn::oidc::Provider>, limits: Limits, audit: Option<audit::Log>) -> Arc<Services> {
        Arc::new(Services {
            authenticator: authn::Authenticator::new(provider),
            fairness: Fairness::new(&limits),
            ledger: accounting::Ledger::default(),
            pool: pool::Pool::new(),
            webhooks: Gates::new(WEBHOOK_CALLS_MAX),
            webhook_namespaces: Gates::new(WEBHOOK_NAMESPACE_CALLS_MAX),
            quotas: quotas::Quotas::new(),
            masters: std::sync::OnceLock::new(),
            blind_spot: std::sync::OnceLock::new(),
            proxy_credential: Mutex::default(),
            connections: outbound::Pool::default(),
            limits,
            audit,
        })
    }
}

/// The verb and the resource of a request, for metrics and traces.
fn labels(request: &Request) -> (&'static str, &'static str) {
    let kind = request.served.kind;
    (request.verb.name(), if kind.id.is_custom() { "customresources" } else { kind.plural })
}

/// Runs a request in a span, and turns a panic into its error.
async fn traced(
    (verb, resource): (&str, &str),
    run: impl Future<Output = Result<Answer, Status>>,
) -> Result<Answer, Status> {
    let contained = contain::future(Unit::Request, Box::pin(run));
    let answer = trace::span(|| format!("{verb} {resource}"), contained).await;
    answer.unwrap_or_else(|panic| Err(Status::internal(panic.to_string())))
}

fn unavailable(error: store::Error) -> Status {
    match error {
        store::Error::Unavailable(why) => {
            Status::unavailable(format!("the cluster is currently unable to handle the request: {why}"))
        }
        store::Error::Unknown(why) => Status::timeout(format!("the outcome of the request is unknown: {why}")),
    }
}

/// Between the pieces of work that never has to wait, as a large list's. Its thread would use up its slice of the processor
/// again and again: milliseconds in which the threads that a write needs wait, and other requests on this one.
pub async fn give_way() {
    std::thread::yield_now();
    tokio::task::yield_now().await;
}

impl Front {
    pub fn new(
        store: Store,
        workers: Arc<dyn Workers>,
        clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
        seed: u64,
    ) -> Front {
        Front {
            store,
            workers,
            clock,
            rng: Arc::new(Mutex::new(Rng::new(seed))),
            services: Services::new(None, Limits::default(), None),
        }
    }

    pub fn now(&self) -> Timestamp {
        (self.clock)()
    }

    pub fn rng(&self) -> Rng {
        Rng::new(self.rng.lock().next_u64())
    }

    /// The time and the seed of a step. A step that is repeated with the same ones makes the same calls.
    pub fn draw(&self) -> (Timestamp, u64) {
        (self.now(), self.rng.lock().next_u64())
    }

    fn step(&self, request: &Request, view: &View, (now, seed): (Timestamp, u64)) -> Step {
        let started = accounting::thread_time();
        let step = api::step(request, view, &mut Context { now, rng: &mut Rng::new(seed) });
        // A caller without rights must not make a namespace look expensive.
        if !matches!(step, Step::Fail(_)) || api::authorize(request, view).is_ok() {
            let cost = accounting::thread_time().saturating_sub(started);
            self.charge(&request.namespace, accounting::Component::Api, cost);
        }
        step
    }

    /// Runs CPU-heavy work for a user on the bounded pool.
    pub async fn compute<T: Send>(
        &self,
        weight: Weight,
        user: &Identity,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, Status> {
        self.services.pool.run(weight, protection::tenant(&user.user), work).await
    }

    /// Buffer space for a request body.
    pub fn reserve(&self, identity: &Identity) -> protection::Reservation {
        self.services.fairness.reserve(identity)
    }

    /// The room for a caller's unread watch events.
    pub fn backlog(&self, identity: &Identity) -> protection::Backlog {
        self.services.fairness.backlog(identity)
    }

    /// A built-in or custom resource. An empty version selects the preferred one.
    pub async fn find_served(&self, group: &str, version: &str, plural: &str) -> Option<objects::Served> {
        match crd::find_served(&self.store.view(), group, version, plural) {
            // Its definition may be newer than this master's state.
            None if group.contains('.') => crd::find_served(&self.store.read().await.ok()?, group, version, plural),
            found => found,
        }
    }

    /// Waits for the caller's turn.
    pub async fn admit(&self, identity: &Identity) -> Result<Seat, Status> {
        self.services.fairness.admit(identity).await
    }

    /// The view a read is to be answered from, by what its resourceVersion asks.
    async fn view_for(&self, request: &Request) -> Result<View, Status> {
        // It would be shown nothing here, and come back as soon as it is sent away.
        if request.verb == Verb::Watch && !self.store.is_led().await {
            return Err(Status::unavailable("this master has lost contact with the leader; watch on another master"));
        }
        match request.options.resource_version {
            // Any state will do, but not none: a master that joins has yet to be sent one.
            Some(0) if self.store.view().revision().0 > 0 => Ok(self.store.view()),
            Some(0) => self.store.read().await.map_err(unavailable),
            // A continue token names its own revision; the newest view can be rewound to it.
            None if !request.options.continue_token.is_empty() => Ok(match api::continues_at(request) {
                // The page before may have come from a master that was a moment ahead.
                Some(revision) => match self.store.view_since(revision, REVISION_PATIENCE).await {
                    Ok(view) => view,
                    Err(_) => self.store.view(),
                },
                None => self.store.view(),
            }),
            None => trace::span(|| "raft read".into(), self.store.read()).await.map_err(unavailable),
            Some(revision) => {
                let wanted = objects::Revision(revision);
                self.store.view_since(wanted, REVISION_PATIENCE).await.map_err(|error| {
                    let mut status = unavailable(error);
                    status.message =
                        format!("Too large resource version: {revision}, current: {}", self.store.view().revision());
                    (status.code, status.reason) = (504, "Timeout");
                    status
                })
            }
        }
    }

    /// Runs a request that changes nothing.
    async fn read(&self, request: &Request, view: View) -> Result<Answer, Status> {
        let (mut request, drawn) = (Cow::Borrowed(request), self.draw());
        let mut step = self.step(&request, &view, drawn);
        drop(view);
        loop {
            step = match step {
                Step::Call(calls) => {
                    self.make_calls(calls, &mut request.to_mut().responses).await;
                    self.step(&request, &self.store.view(), drawn)
                }
                Step::List(listing) => {
                    give_way().await;
                    self.charged(&request.namespace, || listing.go_on())
                }
                Step::Answer(reply) => return Ok(Answer::Reply(reply)),
                Step::Watch(watch) => return Ok(Answer::Watch(watch)),
                Step::Worker(call) => return Ok(Answer::Worker(call)),
                Step::Fail(status) => return Err(status),
                Step::Propose(..) => return Err(Status::internal("a read request unexpectedly produced a write")),
            };
        }
    }

    /// Runs a request to its answer.
    pub async fn call(&self, request: &Request) -> Result<Answer, Status> {
        let started = std::time::Instant::now();
        let admitted = async {
            let mut seat = if request.is_authorized { Seat::default() } else { self.admit(&request.identity).await? };
            self.run_admitted(request, &mut seat).await
        };
        let answer = traced(labels(request), admitted).await;
        self.record(request, started, &answer);
        answer
    }

    /// Checks the rights that do not depend on the body, so that a caller without them costs no memory.
    pub async fn authorize_early(&self, request: &Request) -> Result<(), Status> {
        if api::authorize(request, &self.store.view()).is_ok() {
            return Ok(());
        }
        let started = std::time::Instant::now();
        // The binding may be newer than this master's state.
        let checked = self.store.read().await.map_err(unavailable).and_then(|view| api::authorize(request, &view));
        checked.inspect_err(|status| self.record(request, started, &Err(status.clone())))
    }

    /// Runs a request whose body of `n_bytes` has not been parsed yet. `parse` completes the request, once the caller's
    /// turn has come.
    pub async fn call_with_body(
        &self,
        request: &mut Request,
        n_bytes: usize,
        parse: impl FnOnce(&mut Request) -> Result<(), Status> + Send,
    ) -> Result<Answer, Status> {
        let (started, labels, weight) = (std::time::Instant::now(), labels(request), Weight::of_bytes(n_bytes));
        let admitted = async {
            let identity = request.identity.clone();
            let mut seat = self.admit(&identity).await?;
            if weight == Weight::Large {
                self.services.fairness.admit_large(&identity, &mut seat).await?;
            }
            let namespace = request.namespace.clone();
            self.compute(weight, &identity, || self.charged(&namespace, || parse(request))).await??;
            self.run_admitted(request, &mut seat).await
        };
        let answer = traced(labels, admitted).await;
        self.record(request, started, &answer);
        answer
    }

    /// Updates the audit log and the metrics.
    fn record(&self, request: &Request, started: std::time::Instant, answer: &Result<Answer, Status>) {
        let (verb, resource) = labels(request);
        self.audit(request, answer);
        metrics::API_DURATION.with_label_values(&[verb]).observe(started.elapsed().as_secs_f64());
        let code = answer.as_ref().err().map(|status| status.code.to_string());
        metrics::API_REQUESTS.with_label_values(&[verb, resource, code.as_deref().unwrap_or("200")]).inc();
    }

    /// Whether the caller may do this.
    pub fn authorize(&self, identity: &Identity, attributes: &authz::Attributes) -> Result<(), Status> {
        match authz::authorize(&self.store.view(), identity, attributes) {
            authz::Verdict::Yes(_) => Ok(()),
            authz::Verdict::No(why) => Err(Status::new(403, "Forbidden", format!("forbidden: {why}"))),
        }
    }

    async fn run_admitted(&self, request: &Request, seat: &mut Seat) -> Result<Answer, Status> {
        let mut answer = self.run(request, seat).await?;
        if let (Answer::Reply(reply), true) = (&mut answer, request.served.kind.id.is_custom()) {
            self.present_reply(request, reply).await?;
        }
        if let Answer::Reply(Reply::Object { warnings, .. } | Reply::Value { warnings, .. }) = &mut answer {
            warnings.truncate(WARNINGS_MAX);
            warnings.iter_mut().for_each(|warning| *warning = warning.chars().take(WARNING_CHARS_MAX).collect());
        }
        Ok(answer)
    }

    async fn run(&self, request: &Request, seat: &mut Seat) -> Result<Answer, Status> {
        if request.verb == Verb::DeleteCollection {
            return self.delete_collection(request).await.map(Answer::Reply);
        }
        if matches!(request.verb, Verb::Get | Verb::List | Verb::Watch) {
            return self.read(request, self.view_for(request).await?).await;
        }
        // Writes start from the local view, which is nearly always new enough: preconditions catch
        // the rest. Whatever does not end in a commit is decided again on a linearizable read. No view
        // is held while a proposal is on its way: all that is applied meanwhile would be copied for it.
        let (mut request, mut drawn, mut fresh) = (Cow::Borrowed(request), self.draw(), false);
        let key = objects::Key::new(request.served.kind.id, &request.namespace, &request.name);
        let (n_bytes, mut n_races, mut n_calls) = (weighing::n_bytes(&request, &key, &self.store.view()), 0, 0);
        let (mut write_turn, mut patch_turn) = (None, None);
        while n_races <= RACES_MAX && n_calls <= CALLS_MAX {
            // The first repetition only confirms a result on a linearizable read.
            if n_races > 1 {
                finish::check_client()?;
            }
            if write_turn.is_none() {
                write_turn = Some(self.services.fairness.write_turn(&request.identity, &key, n_bytes).await?);
            }
            if request.verb == Verb::Patch && patch_turn.is_none() {
                patch_turn = self.services.fairness.patch_turn(&request.identity, &key, n_races > 1).await?;
            }
            let view = if fresh { self.store.read().await.map_err(unavailable)? } else { self.store.view() };
            let weight = weighing::weight(&request, n_bytes, &view);
            let step = match self.compute(weight, &request.identity, || self.step(&request, &view, drawn)).await? {
                Step::Propose(txn, pending) if protection::may_grow(&request) => {
                    protection::check_size(&txn, &view, self.services.limits.state_bytes, protection::Writer::User)
                        .and_then(|()| {
                            self.services.masters.get().map_or(Ok(()), |masters| relays::check(&txn, &view, masters))
                        })
                        .map_or_else(Step::Fail, |()| Step::Propose(txn, pending))
                }
                step => step,
            };
            match step {
                Step::Call(calls) => {
                    drop(view);
                    (write_turn, patch_turn) = (None, None);
                    seat.step_aside();
                    self.make_calls(calls, &mut request.to_mut().responses).await;
                    n_calls += 1;
                    continue;
                }
                Step::Propose(txn, pending) => {
                    let proposal = quotas::Proposal::of(txn, &view);
                    drop(view);
                    match self.conclude(&request, proposal, pending).await {
                        Ok(reply) => return Ok(Answer::Reply(reply)),
                        Err(Some(status)) if fresh || status.code >= 500 => return Err(status),
                        Err(_) => drawn = self.draw(),
                    }
                }
                Step::Answer(reply) if fresh => return Ok(Answer::Reply(reply)),
                Step::Fail(status) if fresh => return Err(status),
                Step::Worker(call) if fresh => return Ok(Answer::Worker(call)),
                Step::Answer(_) | Step::Fail(_) | Step::Worker(_) => {}
                Step::List(_) | Step::Watch(_) => {
                    return Err(Status::internal("a write request unexpectedly produced a list or watch"));
                }
            }
            (fresh, n_races) = (true, n_races + 1);
        }
        Err(Status::conflict(request.served.kind, &request.name, "too many concurrent changes; try again"))
    }

    async fn conclude(
        &self,
        request: &Request,
        proposal: quotas::Proposal,
        pending: Pending,
    ) -> Result<Reply, Option<Status>> {
        let timer = metrics::COMMIT_DURATION.start_timer();
        let outcome = trace::span(|| "raft commit".into(), self.propose(proposal))
            .await
            .map_err(|error| Some(unavailable(error)))?;
        timer.observe_duration();
        // A retry may have overtaken its first attempt's answer: then what was applied is that attempt's
        // object, not the one decided here.
        if let (Some(_), state::Outcome::Applied(revisions)) = (request.client_request, &outcome) {
            let written = revisions.first().copied().unwrap_or_default();
            let lags = || {
                Some(Status::timeout(format!(
                    "the write was applied at revision {written}, which this master has not reached yet"
                )))
            };
            let view = self.store.view_since(written, REVISION_PATIENCE).await.map_err(|_| lags())?;
            if let Some(reply) = api::replay(request, &view) {
                return Ok(pending.warn_in(reply));
            }
        }
        api::concluded(request, pending, outcome)
    }

    /// Deletes every match of the selectors, one by one; what vanished meanwhile is fine, and what may not be deleted keeps
    /// none of the others.
    async fn delete_collection(&self, request: &Request) -> Result<Reply, Status> {
        let view = self.store.read().await.map_err(unavailable)?;
        let Answer::Reply(Reply::List(matches)) = self.read(request, view).await? else {
            return Err(Status::internal("unexpected result for a collection request"));
        };
        const WARNINGS_MAX: usize = 10;
        let (mut forbidden, mut distinct) = (None, std::collections::BTreeSet::new());
        for item in &matches.items {
            let object: objects::Value = serde_json::from_slice(item).unwrap_or_default();
            // The right to delete them all has been shown.
            let mut delete = Request { verb: Verb::Delete, is_authorized: true, ..request.clone() };
            delete.client_request = None;
            delete.name = objects::ValueExt::text(&object, "metadata.name").into();
            delete.namespace = objects::ValueExt::text(&object, "metadata.namespace").into();
            drop(object);
            match Box::pin(self.call(&delete)).await {
                Ok(Answer::Reply(Reply::Object { warnings, .. } | Reply::Value { warnings, .. })) => {
                    distinct.extend(warnings.into_iter().take(WARNINGS_MAX - distinct.len()));
                }
                Ok(_) => {}
                Err(status) if status.code == 404 => {}
                Err(status) if status.code == 403 => drop(forbidden.get_or_insert(status)),
                Err(status) => return Err(status),
            }
        }
        if let Some(status) = forbidden {
            return Err(status);
        }
        Ok(Reply::List(api::ListReply { warnings: Vec::from_iter(distinct), ..matches }))
    }

    /// A request of the cluster itself.
    pub async fn call_as_system(&self, mut request: Request) -> Result<Reply, Status> {
        request.identity = Identity::system();
        match self.call(&request).await? {
            Answer::Reply(reply) => Ok(reply),
            Answer::Watch(..) | Answer::Worker(_) => {
                Err(Status::internal("the request does not produce a single response"))
            }
        }
    }
}
