//! Sends the leader's messages. Each receiver has a task, so that a slow one delays no other.

use super::Reporter;
use front::Front;
use objects::problem::Problem;
use objects::{Key, registry};
use problems::notifications::{self, Format, Message, Pacer, Progress, Receiver};
use state::{LeaderId, Txn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

const CALL_MAX: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Failure {
    /// Every reader of the cluster can see this, so it has nothing from the URL or the response's body.
    why: String,
    body: String,
    pub(super) retry_after_s: Option<i64>,
}

impl Failure {
    fn of(error: impl ToString) -> Failure {
        Failure { why: error.to_string(), body: String::new(), retry_after_s: None }
    }
}

pub(super) async fn send(front: &Front, receiver: &Receiver, message: &Message) -> Result<(), Failure> {
    let request = notifications::request(receiver, message, front.now()).map_err(Failure::of)?;
    let trust = if receiver.ca.is_empty() { None } else { Some(outbound::Trust::bundle(receiver.ca.as_bytes())) };
    let trust = trust.transpose().map_err(Failure::of)?;
    let call = outbound::Call { trust, timeout: CALL_MAX, response_bytes_max: RESPONSE_BYTES_MAX };
    let response = front.send(&call, request.map(Into::into)).await.map_err(Failure::of)?;
    if response.status().is_success() {
        return Ok(());
    }
    let retry_after = response.headers().get(http::header::RETRY_AFTER);
    Err(Failure {
        why: format!("the receiver responded with {}", response.status()),
        body: format!("{:.200}", String::from_utf8_lossy(response.body()).trim()),
        retry_after_s: retry_after.and_then(|value| value.to_str().ok()?.parse().ok()),
    })
}

pub(crate) async fn send_test(front: &Front, settings: &BTreeMap<String, String>) -> Result<(), tonic::Status> {
    let receiver = Receiver::parse(settings).map_err(tonic::Status::invalid_argument)?;
    let sent = send(front, &receiver, &Message { is_test: true, ..Message::default() }).await;
    sent.map_err(|Failure { why, body, .. }| {
        tonic::Status::failed_precondition(if body.is_empty() { why } else { format!("{why}: {body}") })
    })
}

/// The delivery to one receiver.
struct Delivery {
    front: Front,
    leader: LeaderId,
    secret: Key,
    started: Instant,
    pacer: Pacer,
    /// It is ahead of the stored one while that cannot be written.
    progress: Progress,
    /// The open problems of the last message that was accepted.
    last_opened: Vec<Arc<Problem>>,
}

impl Delivery {
    fn elapsed_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }

    async fn send_if_due(&mut self) -> Option<()> {
        let view = self.front.store.view();
        let receiver = Receiver::of(view.get(&self.secret)?).ok()?;
        let (mut message, mut after) = self.progress.pending(&view);
        if receiver.format == Format::Heartbeat {
            message = Message::default();
            after = Progress { error: String::new(), ..self.progress.clone() };
        }
        if !self.pacer.is_due(&message, receiver.format.repeat_ms(), self.elapsed_ms()) {
            return None;
        }
        let complete = match receiver.format {
            Format::Alertmanager => notifications::as_alerts(&message, &self.last_opened, &view, self.front.now()),
            _ => Message { is_brief: self.pacer.wants_brevity(), ..message.clone() },
        };
        drop(view);
        match send(&self.front, &receiver, &complete).await {
            Ok(()) => {
                self.pacer.succeeded(&message, self.elapsed_ms());
                self.progress = after;
                self.last_opened = complete.opened;
            }
            Err(failure) => {
                self.pacer.failed(failure.retry_after_s, self.elapsed_ms());
                if self.progress.error.is_empty() {
                    let receiver = notifications::name_of(&self.secret);
                    tracing::warn!(receiver, why = failure.why, "cannot send a notification; retrying");
                }
                self.progress.error = failure.why;
            }
        }
        Some(())
    }

    async fn record(&self) -> Option<()> {
        let view = self.front.store.view();
        let secret =
            view.get(&self.secret).filter(|secret| notifications::identity(secret) == self.progress.receiver)?;
        if Progress::of(secret, &view) == self.progress {
            return None;
        }
        let op = self.progress.store(secret, &view, &self.front.rng().uuid(), self.front.now());
        drop(view);
        self.front.store.propose_as(self.leader, Txn { ops: vec![op], ..Txn::default() }).await.ok().map(drop)
    }

    async fn keep(mut self) {
        loop {
            self.send_if_due().await;
            self.record().await;
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

async fn lead(front: &Front, leader: LeaderId) {
    let mut deliveries = BTreeMap::new();
    let mut secrets = front.store.watch(registry::SECRET);
    loop {
        secrets.mark_unchanged();
        let view = front.store.view();
        let mut earlier = std::mem::take(&mut deliveries);
        for secret in notifications::secrets(&view) {
            let start = || {
                let progress = Progress::of(secret, &view);
                let secret = secret.key.clone();
                let pacer = Pacer::default();
                let delivery = Delivery {
                    front: front.clone(),
                    leader,
                    secret,
                    started: Instant::now(),
                    pacer,
                    progress,
                    last_opened: Vec::new(),
                };
                AbortOnDropHandle::new(tokio::spawn(front::contained(delivery.keep())))
            };
            let identity = notifications::identity(secret);
            let running = earlier.remove(&identity).filter(|task: &AbortOnDropHandle<()>| !task.is_finished());
            deliveries.insert(identity, running.unwrap_or_else(start));
        }
        drop((view, earlier));
        tokio::time::sleep(CHECK_EVERY).await;
        // A delivery that has panicked starts again.
        drop(tokio::time::timeout(CALL_MAX, secrets.changed()).await);
    }
}

pub(super) async fn keep(reporter: Arc<Reporter>) {
    reporter.while_leading(|leader| lead(&reporter.front, leader)).await;
}
