//! Ends a stream when the token or the permission with which it was opened ends.
//!
//! Certificates are covered by `revocable`, which closes the whole connection.

use crate::workers::{ERROR, FRAMES_MAX, Frame, WorkerStream};
use crate::{Front, impersonate};
use api::{Origin, Request, WorkerCall};
use authz::Identity;
use futures::FutureExt;
use futures::future::BoxFuture;
use objects::Status;
use std::time::Duration;
use tokio::sync::mpsc;

pub const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Completes, with the reason, when a stream must end.
pub type Withdrawal = BoxFuture<'static, Status>;

impl Front {
    /// The withdrawal of what a request needed. It also counts the stream, and fails if the caller has too many.
    pub fn withdrawal(&self, request: &Request) -> Result<Withdrawal, Status> {
        let own = request.clone();
        self.withdrawal_of((&request.identity, &request.origin), move |front, _| {
            api::authorize(&own, &front.store.view())
        })
    }

    /// Returns a check of whether a caller still has its credential, and what `authorize` asks for.
    fn check_of<A: Fn(&Front, &Identity) -> Result<(), Status>>(
        &self,
        (identity, origin): (&Identity, &Origin),
        authorize: A,
    ) -> impl FnMut() -> Result<(), Status> + use<A> {
        let (front, identity, impersonator) = (self.clone(), identity.clone(), origin.impersonator.clone());
        let mut token = origin.token.as_ref().map(|token| authn::Accepted::new(token.0.clone()));
        move || {
            if let Some(token) = &mut token {
                let checked = front.services.authenticator.recheck(&front.store.view(), token, front.now());
                checked.map_err(|message| Status { message, ..Status::unauthorized() })?;
            }
            if let Some(caller) = &impersonator {
                impersonate::authorize(&front.store.view(), caller, &identity)?;
            }
            authorize(&front, &identity)
        }
    }

    /// The withdrawal for a stream that the pipeline does not authorize.
    pub fn withdrawal_of(
        &self,
        caller: (&Identity, &Origin),
        authorize: impl Fn(&Front, &Identity) -> Result<(), Status> + Send + 'static,
    ) -> Result<Withdrawal, Status> {
        let permit = self.services.fairness.admit_stream(caller.0)?;
        let mut check = self.check_of(caller, authorize);
        Ok(Box::pin(async move {
            let _permit = permit;
            loop {
                tokio::time::sleep(CHECK_EVERY).await;
                if let Err(status) = check() {
                    return status;
                }
            }
        }))
    }

    /// Opens a stream to a worker. After a withdrawal, its input is closed and its last frame is an error.
    pub async fn open_stream(&self, call: &WorkerCall) -> Result<WorkerStream, Status> {
        let Some(request) = &call.request else { return self.workers.open(call).await };
        // A port-forward session opens streams long after its request was authorized.
        self.check_of((&request.identity, &request.origin), |front, _| api::authorize(request, &front.store.view()))()?;
        let withdrawal = self.withdrawal(request)?.shared();
        let WorkerStream { to_worker, mut from_worker } = self.workers.open(call).await?;
        let (input, mut from_client) = mpsc::channel(FRAMES_MAX);
        let (to_client, output) = mpsc::channel(FRAMES_MAX);
        // Each direction has its own task, so that queued input is delivered after the client has left.
        let withdrawn = withdrawal.clone();
        crate::spawn(async move {
            tokio::select! {
                _ = withdrawn => {}
                () = copy(&mut from_client, &to_worker) => {}
            }
        });
        crate::spawn(async move {
            let status = tokio::select! {
                biased;
                status = withdrawal => status,
                () = copy(&mut from_worker, &to_client) => return,
            };
            drop(from_worker);
            to_client.send(Frame { channel: ERROR, data: status.to_json().to_string().into() }).await.ok();
        });
        Ok(WorkerStream { to_worker: input, from_worker: output })
    }
}

/// Returns when either side is closed.
async fn copy(from: &mut mpsc::Receiver<Frame>, to: &mpsc::Sender<Frame>) {
    loop {
        let frame = tokio::select! {
            frame = from.recv() => frame,
            () = to.closed() => None,
        };
        let Some(frame) = frame else { return };
        if to.send(frame).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workers::{STDIN, Workers};
    use objects::{Key, Served, Timestamp, json, record, registry};
    use state::{Op, Txn};
    use std::sync::Arc;

    /// Returns every frame that it receives.
    struct Echo;

    #[async_trait::async_trait]
    impl Workers for Echo {
        async fn open(&self, _: &WorkerCall) -> Result<WorkerStream, Status> {
            let (to_worker, from_worker) = mpsc::channel(1);
            Ok(WorkerStream { to_worker, from_worker })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_when_its_binding_is_deleted() {
        let front = Front::new(store::MemoryProposer::store(), Arc::new(Echo), Arc::new(|| Timestamp(0)), 1);
        let write = async |op| front.store.propose(Txn { ops: vec![op], ..Txn::default() }).await.unwrap();
        let metadata = json!({"name": "r", "namespace": "n"});
        let rules = json!([{"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"]}]);
        let role = record::encode(&json!({"metadata": metadata, "rules": rules}));
        write(Op::Create { key: Key::new(registry::ROLE, "n", "r"), object: role }).await;
        let (subjects, key) = (json!([{"kind": "User", "name": "ann"}]), Key::new(registry::ROLE_BINDING, "n", "r"));
        let binding = json!({"metadata": metadata, "subjects": subjects, "roleRef": {"kind": "Role", "name": "r"}});
        write(Op::Create { key: key.clone(), object: record::encode(&binding) }).await;

        let ann = Identity { user: "ann".into(), groups: Vec::new() };
        let mut request = Request::new(ann, api::Verb::Create, Served::stored(registry::must(registry::POD)));
        (request.namespace, request.name, request.subresource) = ("n".into(), "p".into(), "exec".into());
        let call = WorkerCall { request: Some(request.into()), ..WorkerCall::default() };
        let mut stream = front.open_stream(&call).await.unwrap();
        tokio::time::sleep(3 * CHECK_EVERY).await;
        let frame = Frame { channel: STDIN, data: "ls".into() };
        stream.to_worker.send(frame.clone()).await.unwrap();
        assert_eq!(stream.from_worker.recv().await, Some(frame.clone()));

        let assumed = front.store.view().get(&key).unwrap().header.revision;
        write(Op::Delete { key, assumed }).await;
        let last = stream.from_worker.recv().await.unwrap();
        assert!(last.channel == ERROR && String::from_utf8_lossy(&last.data).contains("Forbidden"), "{last:?}");
        assert_eq!(stream.from_worker.recv().await, None);
        stream.to_worker.closed().await;
        assert_eq!(front.open_stream(&call).await.err().map(|status| status.code), Some(403));
    }
}
