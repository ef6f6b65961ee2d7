//! Writes Secrets and events, as long as this master leads.

use anyhow::{Result, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use controllers::Action;
use front::Front;
use objects::views::Secret;
use objects::{Event, Key, KindId, Revision, Value, json, registry};
use state::{LeaderId, Op, Outcome, Txn, View};

const COMPONENT: &str = "acme";
/// The CA's text is part of a message.
const MESSAGE_CHARACTERS_MAX: usize = 900;

pub(crate) struct Writer {
    pub(crate) front: Front,
    pub(crate) leader: LeaderId,
}

/// The bytes under a key of a Secret.
pub(crate) fn decoded(secret: Secret, key: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(secret.data().get(key)?).ok()
}

impl Writer {
    fn creation(&self, kind: KindId, object: Value, view: &View) -> Result<Txn> {
        let mut context = api::Context { now: self.front.now(), rng: &mut self.front.rng() };
        let created = api::creation(object, registry::must(kind), view, &mut context);
        let (op, checks) = created.map_err(|status| anyhow!("{}", status.message))?;
        Ok(Txn { ops: vec![op], checks, ..Txn::default() })
    }

    /// Returns a revision that includes the change.
    async fn commit(&self, txn: Txn) -> Result<Revision> {
        if !txn.ops.is_empty() && !matches!(self.front.store.propose_as(self.leader, txn).await?, Outcome::Applied(_)) {
            bail!("the object was changed at the same time");
        }
        Ok(self.front.store.view().revision())
    }

    /// Creates a Secret, or sets these keys and this annotation in one that `check` accepts.
    pub(crate) async fn put(
        &self,
        key: &Key,
        ty: &str,
        (annotation, text): (&str, &str),
        data: &[(&str, String)],
        check: fn(&Value) -> Result<(), String>,
    ) -> Result<Revision> {
        let txn = {
            let view = self.front.store.view();
            let new = || json!({"metadata": {"name": key.name, "namespace": key.namespace}, "type": ty});
            let mut secret = view.get(key).map_or_else(new, |stored| stored.value());
            if view.get(key).is_some() {
                check(&secret).map_err(anyhow::Error::msg)?;
            }
            Secret::edit(&mut secret).metadata().annotations().insert(annotation, text);
            let encoded = data.iter().map(|(key, text)| (key.to_string(), BASE64_STANDARD.encode(text).into()));
            Secret::edit(&mut secret).data().members_mut().extend(encoded);
            match view.get(key) {
                Some(stored) => Txn { ops: Vec::from_iter(api::change(stored, secret)), ..Txn::default() },
                None => self.creation(registry::SECRET, secret, &view)?,
            }
        };
        self.commit(txn).await
    }

    pub(crate) async fn delete(&self, key: &Key) -> Result<()> {
        let assumed = self.front.store.view().get(key).map(|record| record.header.revision);
        let ops = Vec::from_iter(assumed.map(|assumed| Op::Delete { key: key.clone(), assumed }));
        self.commit(Txn { ops, ..Txn::default() }).await.map(drop)
    }

    fn event(&self, about: &Key, event: Event) -> Result<Txn> {
        let view = self.front.store.view();
        match view.get(about).map(|about| controllers::events::event(&view, about, COMPONENT, event, self.front.now()))
        {
            Some(Action::Create { kind, object }) => self.creation(kind, object, &view),
            Some(Action::Update { record, object }) => {
                Ok(Txn { ops: Vec::from_iter(api::change(&record, object)), ..Txn::default() })
            }
            _ => Ok(Txn::default()),
        }
    }

    pub(crate) async fn tell(&self, about: &Key, event: Event) {
        let event = event.truncated(MESSAGE_CHARACTERS_MAX);
        let written = async { self.commit(self.event(about, event.clone())?).await };
        if let Err(error) = written.await {
            tracing::warn!(%error, object = %about, message = event.message, "cannot write an event");
        }
    }
}
