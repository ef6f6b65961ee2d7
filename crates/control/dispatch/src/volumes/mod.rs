//! Responds to a worker's calls about volumes. A worker can act only on its own node, pods and jobs.

mod backups;
mod destinations;
mod drivers;
mod grants;
mod inventory;
mod jobs;
mod list;
mod repositories;
mod transfers;

pub use backups::owner;
pub use jobs::{claim_of, nodes_of, snapshot_kind, subject};
pub use list::Sent;
pub use transfers::call_to_sender;

use base64::prelude::{BASE64_STANDARD, Engine};
use controllers::Action;
use front::Front;
use objects::views::Secret;
use objects::volumes::protocol::{Call, Texts};
use objects::{Event, Key, KindId, Record, Value, json, registry};
use protos::dispatch as pb;
use state::{Txn, View};
use stdx::contain::{self, Unit};
use store::{Attempt, Failure, FirstRead};
use volume_protocol::{Error, Job, Request, Response, json_calls};

/// A call that loses a race against another write is decided again this often.
const RACES_MAX: usize = 20;
const MESSAGE_CHARACTERS_MAX: usize = 900;

/// The changes that a call makes, in one transaction.
struct Changes<'a> {
    front: &'a Front,
    view: &'a View,
    txn: Txn,
}

impl Changes<'_> {
    fn update(&mut self, record: &Record, object: Value) {
        self.txn.ops.extend(api::change(record, object));
    }

    fn create(&mut self, kind: KindId, object: Value) -> Result<(), String> {
        let mut context = api::Context { now: self.front.now(), rng: &mut self.front.rng() };
        let (op, checks) =
            api::creation(object, registry::must(kind), self.view, &mut context).map_err(|status| status.message)?;
        self.txn.ops.push(op);
        self.txn.checks.extend(checks);
        Ok(())
    }

    fn tell(&mut self, about: &Record, event: Event) {
        let event = event.truncated(MESSAGE_CHARACTERS_MAX);
        match controllers::events::event(self.view, about, "kubelet", event, self.front.now()) {
            // A namespace that is being deleted accepts no events.
            Action::Create { kind, object } => drop(self.create(kind, object)),
            Action::Update { record, object } => self.update(&record, object),
            Action::Delete { .. } | Action::Together { .. } => {}
        }
    }
}

/// Decides on the current state and commits the changes, until no other write has come between.
async fn try_transact<T>(front: &Front, decide: impl Fn(&mut Changes) -> Result<T, Error>) -> Result<T, Error> {
    let attempt = |Attempt { view, .. }: Attempt| {
        let mut changes = Changes { front, view, txn: Txn::default() };
        let decided = decide(&mut changes)?;
        Ok((changes.txn, decided))
    };
    let result = front.store.transact(FirstRead::Linearizable, store::at_once(RACES_MAX), attempt).await;
    result.map_err(|failure| match failure {
        Failure::Decision(error) => error,
        Failure::Store(_) | Failure::Contended => Error::Unavailable(failure.to_string()),
    })
}

/// The same for a call about a driver, whose errors are all alike to the worker.
async fn transact<T>(front: &Front, decide: impl Fn(&mut Changes) -> Result<T, String>) -> Result<T, String> {
    try_transact(front, |changes| Ok(decide(changes)?)).await.map_err(|error| error.to_string())
}

fn secret(view: &View, namespace: &str, name: &str) -> Result<Texts, String> {
    let record = view.get(&Key::new(registry::SECRET, namespace, name));
    let secret = record.ok_or_else(|| format!("secret {namespace}/{name} not found"))?.view::<Secret>();
    let decode = |(key, value): (&str, &str)| {
        let bytes = BASE64_STANDARD.decode(value).unwrap_or_default();
        (key.to_string(), String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok(secret.data().iter().map(decode).collect())
}

async fn perform(front: &Front, node: &str, call: Call) -> Result<Value, String> {
    match call {
        Call::Register { driver, info } => {
            transact(front, |changes| drivers::register(changes, node, &driver, info.as_ref())).await.map(Value::from)
        }
        Call::RetainDrivers(present) => {
            for driver in drivers::registered(&front.store.view(), node).iter().filter(|name| !present.contains(name)) {
                transact(front, |changes| drivers::register(changes, node, driver, None)).await?;
            }
            Ok(Value::Null)
        }
        Call::Acquire(volume) => grants::acquire(front, node, &volume).await.map(|grant| json!(grant)),
        Call::Refresh(volume) => {
            transact(front, |changes| grants::refresh(changes, node, &volume)).await.map(|grant| json!(grant))
        }
        Call::FindUnlisted(handles) => {
            transact(front, |changes| Ok(json!(transfers::unlisted(changes.view, node, &handles)?))).await
        }
        Call::ListExpected => transact(front, |changes| Ok(json!(inventory::expected(changes.view, node)))).await,
        Call::ReportVolumes { missing, present } => {
            transact(front, |changes| Ok(inventory::record(changes, node, &missing, &present).into())).await
        }
        Call::Expanded(volume, size) => {
            transact(front, |changes| grants::expanded(changes, node, &volume, &size)).await.map(Value::from)
        }
    }
}

async fn perform_job(front: &Front, epoch: u64, node: &str, job: Job, request: Request) -> Result<Response, Error> {
    let decided = try_transact(front, |changes| jobs::decide(changes, epoch, node, &job, &request));
    contain::future(Unit::Request, Box::pin(decided)).await.unwrap_or_else(|panic| Err(panic.to_string().into()))
}

pub async fn respond_about_job(
    front: &Front,
    epoch: u64,
    node: &str,
    message: pb::VolumeJobRequest,
) -> pb::VolumeJobResponse {
    let id = message.id;
    let result = match volume_protocol::decode_request(message) {
        Ok((job, request)) => perform_job(front, epoch, node, job, request).await,
        Err(error) => Err(error),
    };
    volume_protocol::encode_response(id, result)
}

/// Responds to a call about a driver, or to a worker of feature level 6 about a job.
pub async fn respond(front: &Front, epoch: u64, node: &str, call: pb::VolumeCall) -> pb::VolumeCall {
    let result = if let Ok(about_job) = serde_json::from_slice::<json_calls::Call>(&call.body) {
        let (job, request) = about_job.into_request();
        json_calls::encode_response(perform_job(front, epoch, node, job, request).await)
    } else {
        match serde_json::from_slice(&call.body) {
            Ok(parsed) => {
                let performed = contain::future(Unit::Request, Box::pin(perform(front, node, parsed))).await;
                performed.unwrap_or_else(|panic| Err(panic.to_string()))
            }
            Err(error) => Err(format!("this master does not know the call: {error}")),
        }
    };
    pb::VolumeCall { id: call.id, body: json!(result).to_string().into() }
}
