//! Responds to a worker's calls about volumes. A worker can act only on its own node, pods and jobs.

mod drivers;
mod grants;
pub mod jobs;
pub mod tasks;

use base64::prelude::{BASE64_STANDARD, Engine};
use controllers::Action;
use front::Front;
use objects::volumes::protocol::{Call, Texts};
use objects::{Key, KindId, Record, Value, ValueExt, json, registry};
use protos::dispatch as pb;
use state::{Outcome, Txn, View};
use stdx::contain::{self, Unit};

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

    fn tell(&mut self, about: &Record, (ty, reason, message): (&str, &str, &str)) {
        let message: String = message.chars().take(MESSAGE_CHARACTERS_MAX).collect();
        match controllers::events::event(self.view, about, "kubelet", (ty, reason, &message), self.front.now()) {
            // A namespace that is being deleted accepts no events.
            Action::Create { kind, object } => drop(self.create(kind, object)),
            Action::Update { record, object } => self.update(&record, object),
            Action::Delete { .. } | Action::Together { .. } => {}
        }
    }
}

/// Decides on the current state and commits the changes, until no other write has come between.
async fn transact<T>(front: &Front, decide: impl Fn(&mut Changes) -> Result<T, String>) -> Result<T, String> {
    for _ in 0..RACES_MAX {
        let (txn, decided) = {
            let view = front.store.read().await.map_err(|error| error.to_string())?;
            let mut changes = Changes { front, view: &view, txn: Txn::default() };
            let decided = decide(&mut changes)?;
            (changes.txn, decided)
        };
        if txn.ops.is_empty() {
            return Ok(decided);
        }
        if let Outcome::Applied(_) = front.store.propose(txn).await.map_err(|error| error.to_string())? {
            return Ok(decided);
        }
    }
    Err("too many concurrent changes".into())
}

fn secret(view: &View, namespace: &str, name: &str) -> Result<Texts, String> {
    let record = view.get(&Key::new(registry::SECRET, namespace, name));
    let secret = record.ok_or_else(|| format!("secret {namespace}/{name} not found"))?.value();
    let decode = |(key, value): (&String, &Value)| {
        let bytes = BASE64_STANDARD.decode(value.as_str().unwrap_or("")).unwrap_or_default();
        (key.clone(), String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok(secret.at("data").as_object().into_iter().flatten().map(decode).collect())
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
        Call::Expanded(volume, size) => {
            transact(front, |changes| grants::expanded(changes, node, &volume, &size)).await.map(Value::from)
        }
        Call::Credentials(job) => {
            transact(front, |changes| jobs::credentials(changes.view, node, &job)).await.map(|found| json!(found))
        }
        Call::MayCreateRepository(job) => {
            transact(front, |changes| jobs::take_turn(changes, node, &job)).await.map(Value::from)
        }
        Call::Progress(job, percent) => {
            transact(front, |changes| jobs::progress(changes, node, &job, percent)).await.map(Value::from)
        }
        Call::Finished(job, result) => {
            transact(front, |changes| jobs::finish(changes, node, &job, &result)).await.map(Value::from)
        }
    }
}

pub async fn respond(front: &Front, node: &str, call: pb::VolumeCall) -> pb::VolumeCall {
    let result = match serde_json::from_slice(&call.body) {
        _ if front.store.view().state().feature_level() < 4 => Err("volume drivers need feature level 4".into()),
        Ok(parsed) => {
            let performed = contain::future(Unit::Request, Box::pin(perform(front, node, parsed))).await;
            performed.unwrap_or_else(|panic| Err(panic.to_string()))
        }
        Err(error) => Err(format!("this master does not know the call: {error}")),
    };
    pb::VolumeCall { id: call.id, body: json!(result).to_string().into() }
}
