//! Calls to the other masters about the worker sessions that they hold.

use api::WorkerCall;
use async_trait::async_trait;
use dispatch::{Holder, Peers};
use front::workers::WorkerStream;
use member::files::DataDir;
use member::join;
use objects::{Revision, Status};
use parking_lot::Mutex;
use protos::dispatch as pb;
use raft_node::Node;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::transport::Channel;

/// The deadline of `Settled`, as `proto/relay.proto` states it.
const SETTLED_DEADLINE: Duration = Duration::from_millis(250);
const USAGE_DEADLINE: Duration = Duration::from_secs(1);
const PROBE_DEADLINE: Duration = Duration::from_millis(1_500);

pub(crate) struct PeerMasters {
    node: Node,
    dir: DataDir,
    /// The connections on which a call last succeeded, by peer address.
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl PeerMasters {
    pub(crate) fn new(node: Node, dir: DataDir) -> PeerMasters {
        PeerMasters { node, dir, channels: Mutex::default() }
    }

    fn addresses(&self) -> Vec<String> {
        let others = self.node.status().members.into_iter().filter(|member| member.id != self.node.id());
        others.map(|member| member.member.peer_addr).collect()
    }

    async fn connect(&self, address: &str) -> Option<Channel> {
        let (credential, ca) = (self.dir.credential("master").ok()?, self.dir.ca().ok()?);
        join::channel(address, Some(&credential), &ca).await.ok()
    }

    /// The recent usage reports of the other masters' workers, by node.
    pub(crate) async fn usage(&self, age_max: Duration) -> Vec<(String, bytes::Bytes)> {
        let calls = self
            .addresses()
            .into_iter()
            .map(|address| self.call(address, USAGE_DEADLINE, |channel| dispatch::ask_usage(channel, age_max)));
        futures::future::join_all(calls).await.into_iter().flatten().flat_map(|response| response.reports).collect()
    }

    async fn call<T, F: Future<Output = Option<T>>>(
        &self,
        address: String,
        deadline: Duration,
        ask: impl FnOnce(Channel) -> F,
    ) -> Option<T> {
        let known = self.channels.lock().get(&address).cloned();
        let call = async {
            let channel = if let Some(channel) = known { channel } else { self.connect(&address).await? };
            Some((ask(channel.clone()).await?, channel))
        };
        let (result, channel) = tokio::time::timeout(deadline, call).await.ok().flatten().unzip();
        match channel {
            Some(channel) => self.channels.lock().insert(address, channel),
            None => self.channels.lock().remove(&address),
        };
        result
    }
}

#[async_trait]
impl Peers for PeerMasters {
    /// Uses the first master that holds the worker's session.
    async fn relay(&self, call: &WorkerCall, open: pb::OpenStream) -> Option<Result<WorkerStream, Status>> {
        for address in self.addresses() {
            let Some(channel) = self.connect(&address).await else { continue };
            if let Some(stream) = dispatch::ask(channel, &call.node, open.clone()).await {
                return Some(stream);
            }
        }
        None
    }

    async fn probe(&self, node: &str, boot_id: &str) -> Holder {
        // A worker's restart does not wait for a master that is known to be down.
        let members = self.node.status().members.into_iter().filter(|member| member.id != self.node.id());
        let calls = members.filter(|member| member.standing.is_none_or(|known| known.is_reachable)).map(|member| {
            self.call(member.member.peer_addr, PROBE_DEADLINE, |channel| dispatch::ask_probe(channel, node, boot_id))
        });
        futures::future::join_all(calls).await.into_iter().flatten().max().unwrap_or(Holder::Gone)
    }

    async fn responds(&self, node: &str, within: Duration) -> bool {
        let ask = |channel| dispatch::ask_probe(channel, node, "");
        let calls = self.addresses().into_iter().map(|address| self.call(address, within, ask));
        futures::future::join_all(calls).await.contains(&Some(Holder::Alive))
    }

    async fn settled(&self, revision: Revision) -> Vec<String> {
        let calls = self
            .addresses()
            .into_iter()
            .map(|address| self.call(address, SETTLED_DEADLINE, |channel| dispatch::ask_settled(channel, revision)));
        futures::future::join_all(calls).await.into_iter().flatten().flatten().collect()
    }
}
