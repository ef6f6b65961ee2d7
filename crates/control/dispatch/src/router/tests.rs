//! Which sessions a change wakes, and what their feed contains.

use super::*;
use futures::FutureExt;
use objects::{KindId, Value, ValueExt, json};
use state::{LeaderId, Op, State, Txn};

struct Master {
    state: State,
    router: Router,
    wakes: [Arc<Notify>; 2],
}

fn session(n: usize) -> SessionId {
    (format!("n{n}"), 1)
}

impl Master {
    /// Sessions of the nodes `n0` and `n1`, which have received their first snapshot.
    fn new() -> Master {
        let (mut state, mut router) = (State::new(), Router::default());
        state.raise(state::FEATURE_LEVEL);
        let wakes = [0, 1].map(|n| router.add(session(n), true));
        let mut master = Master { state, router, wakes };
        master.create(registry::CONFIG_MAP, "first", json!({}));
        assert!([0, 1].into_iter().all(|n| master.router.take_feed(&session(n), 0).unwrap().complete));
        master
    }

    /// Applies one operation, and returns which sessions it woke.
    fn apply(&mut self, op: Op) -> [bool; 2] {
        assert_eq!(self.state.apply(LeaderId::default(), &Txn { ops: vec![op], ..Txn::default() }).events.len(), 1);
        self.router.advance(&View::new(self.state.clone()));
        self.wakes.each_ref().map(|wake| wake.notified().now_or_never().is_some())
    }

    fn create(&mut self, kind: KindId, name: &str, mut object: Value) -> [bool; 2] {
        object.set("metadata", json!({"namespace": "shop", "name": name, "uid": name}));
        self.apply(Op::Create { key: Key::new(kind, "shop", name), object: objects::record::encode(&object) })
    }

    fn delete(&mut self, kind: KindId, name: &str) {
        let key = Key::new(kind, "shop", name);
        let assumed = View::new(self.state.clone()).get(&key).unwrap().header.revision;
        self.apply(Op::Delete { key, assumed });
    }

    /// The keys that `n0` is sent next, with `-` before those that are removed.
    fn sent(&mut self) -> Vec<String> {
        let entries = self.router.take_feed(&session(0), 0).map(|feed| feed.entries).unwrap_or_default();
        let mut keys: Vec<String> = entries
            .iter()
            .map(|entry| format!("{}{}", if entry.value.is_empty() { "-" } else { "" }, entry.key))
            .collect();
        keys.sort();
        keys
    }
}

#[test]
fn a_change_wakes_only_the_sessions_that_it_concerns() {
    let mut master = Master::new();
    assert_eq!(master.create(registry::POD, "p", json!({"spec": {"nodeName": "n1"}})), [false, true]);
    assert_eq!(master.create(registry::CONFIG_MAP, "unused", json!({})), [false, false]);
    master.router.refer(&session(0), &[Key::new(registry::SECRET, "shop", "used")].into());
    assert_eq!(master.create(registry::SECRET, "used", json!({})), [true, false]);
    assert_eq!(master.create(registry::SERVICE, "web", json!({})), [true, true]);
    assert_eq!(master.sent(), ["service/shop/web"]);
}

#[test]
fn a_secret_is_sent_only_while_an_ingress_refers_to_it() {
    let mut master = Master::new();
    for name in ["tls", "other"] {
        master.create(registry::SECRET, name, json!({"data": {"tls.crt": "YQ==", "tls.key": "Yg=="}}));
    }
    assert_eq!(master.sent(), [""; 0]);
    master.create(registry::INGRESS, "web", json!({"spec": {"tls": [{"secretName": "tls"}]}}));
    assert_eq!(master.sent(), ["ingress/shop/web", "secret/shop/tls"]);
    master.delete(registry::INGRESS, "web");
    assert_eq!(master.sent(), ["-ingress/shop/web", "-secret/shop/tls"]);
}

#[test]
fn pods_are_sent_only_while_a_network_policy_exists() {
    let mut master = Master::new();
    master.create(registry::POD, "p", json!({"status": {"podIP": "10.244.0.2", "podIPs": [{"ip": "10.244.0.2"}]}}));
    assert_eq!(master.sent(), [""; 0]);
    master.create(registry::NETWORK_POLICY, "deny", json!({"spec": {"podSelector": {}}}));
    assert_eq!(master.sent(), ["networkpolicy/shop/deny", "pod/shop/p"]);
    master.delete(registry::NETWORK_POLICY, "deny");
    assert_eq!(master.sent(), ["-networkpolicy/shop/deny", "-pod/shop/p"]);
}

#[test]
fn a_session_that_falls_behind_gets_a_snapshot() {
    let mut master = Master::new();
    for i in 0..=BACKLOG_MAX {
        master.create(registry::SERVICE, &format!("s{i}"), json!({}));
    }
    let feed = master.router.take_feed(&session(0), 0).unwrap();
    assert_eq!((feed.complete, feed.entries.len()), (true, BACKLOG_MAX + 1));
}

#[test]
fn a_node_is_settled_once_it_has_applied_the_last_change_of_the_feed() {
    let mut master = Master::new();
    master.create(registry::SERVICE, "web", json!({}));
    let feed = master.router.take_feed(&session(0), 0).unwrap();
    master.create(registry::CONFIG_MAP, "later", json!({}));
    let revision = View::new(master.state.clone()).revision();
    assert_eq!(master.router.settled(revision).count(), 0);
    master.router.set_applied(&session(0), Revision(feed.revision));
    assert_eq!(Vec::from_iter(master.router.settled(revision)), ["n0"]);
}
