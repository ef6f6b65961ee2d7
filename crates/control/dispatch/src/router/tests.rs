//! Which sessions a change wakes, and what their feed contains.

use super::*;
use futures::FutureExt;
use objects::{KindId, Value, ValueExt, json};
use test_cluster::TestCluster;

struct Master {
    cluster: TestCluster,
    router: Router,
    wakes: [Arc<Wake>; 2],
}

fn session(n: usize) -> SessionId {
    (format!("n{n}"), 1)
}

impl Master {
    /// Sessions of the nodes `n0` and `n1`, which have received their first snapshot.
    fn new() -> Master {
        let mut router = Router::default();
        let wakes = [0, 1].map(|n| router.add(session(n), Some(Default::default())));
        let mut master = Master { cluster: TestCluster::default(), router, wakes };
        master.create(registry::CONFIG_MAP, "first", json!({}));
        assert!([0, 1].into_iter().all(|n| master.take(n).unwrap().complete));
        master
    }

    /// Stores an object, and returns which sessions that woke.
    fn store(&mut self, key: Key, object: &Value) -> [bool; 2] {
        self.cluster.store(key, object);
        self.advance()
    }

    fn advance(&mut self) -> [bool; 2] {
        self.router.advance(&self.cluster.view());
        let is_set = |notify: &Notify| notify.notified().now_or_never().is_some();
        self.wakes.each_ref().map(|wake| is_set(&wake.own) | is_set(&wake.feed))
    }

    fn take(&mut self, n: usize) -> Option<pb::Feed> {
        self.router.pods_changed(&session(n));
        self.router.take_feed(&session(n), 0, &self.cluster.view())
    }

    fn create_pod(&mut self, name: &str, app: &str, node: &str) -> [bool; 2] {
        let metadata = json!({"namespace": "shop", "name": name, "uid": name, "labels": {"app": app}});
        let pod = json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"podIP": "10.244.0.2", "podIPs": [{"ip": "10.244.0.2"}]}});
        self.store(Key::new(registry::POD, "shop", name), &pod)
    }

    /// All parts of the first message to a new session.
    fn connect(&mut self, n: usize, known: pb::FeedDigests) -> Vec<pb::Feed> {
        self.router.add(session(n), Some(known));
        std::iter::from_fn(|| self.take(n)).collect()
    }

    fn create(&mut self, kind: KindId, name: &str, mut object: Value) -> [bool; 2] {
        object.set("metadata", json!({"namespace": "shop", "name": name, "uid": name}));
        self.store(Key::new(kind, "shop", name), &object)
    }

    fn delete(&mut self, kind: KindId, name: &str) {
        self.cluster.remove(&Key::new(kind, "shop", name));
        self.advance();
    }

    /// The keys that `n0` is sent next, with `-` before those that are removed.
    fn sent(&mut self) -> Vec<String> {
        let entries = self.take(0).map(|feed| feed.entries).unwrap_or_default();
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
fn a_worker_gets_only_the_peers_of_the_policies_that_select_its_pods() {
    let mut master = Master::new();
    master.create_pod("web-1", "web", "elsewhere");
    master.create_pod("job-1", "job", "elsewhere");
    let app = |name: &str| json!({"matchLabels": {"app": name}});
    let spec = json!({"podSelector": app("db"), "ingress": [{"from": [{"podSelector": app("web")}]}]});
    master.create(registry::NETWORK_POLICY, "db", json!({"spec": spec}));
    assert_eq!(master.sent(), ["networkpolicy/shop/db"]);
    master.create_pod("db-1", "db", "n0");
    assert_eq!(master.sent(), ["pod/shop/web-1"]);
    assert_eq!(master.create_pod("job-2", "job", "elsewhere"), [false, false]);
    assert_eq!(master.create_pod("web-2", "web", "elsewhere"), [true, false]);
    master.delete(registry::POD, "web-1");
    assert_eq!(master.sent(), ["-pod/shop/web-1", "pod/shop/web-2"]);
    master.delete(registry::POD, "db-1");
    assert_eq!(master.sent(), ["-pod/shop/web-2"]);
    let spec = json!({"podSelector": {}, "egress": [{"ports": [{"port": "http"}]}]});
    master.create(registry::NETWORK_POLICY, "named", json!({"spec": spec}));
    master.create_pod("db-2", "db", "n0");
    assert_eq!(master.sent().len(), 5, "a named egress port needs every pod");
}

#[test]
fn a_change_of_a_namespace_changes_the_peers() {
    let mut master = Master::new();
    master.create_pod("db-1", "db", "n0");
    let from = json!([{"namespaceSelector": {"matchLabels": {"team": "a"}}}]);
    master.create(registry::NETWORK_POLICY, "db", json!({"spec": {"podSelector": {}, "ingress": [{"from": from}]}}));
    assert_eq!(master.sent(), ["networkpolicy/shop/db"]);
    let namespace = json!({"metadata": {"name": "shop", "uid": "shop", "labels": {"team": "a"}}});
    master.store(Key::new(registry::NAMESPACE, "", "shop"), &namespace);
    assert_eq!(master.sent(), ["namespace/shop", "pod/shop/db-1"]);
}

#[test]
fn a_session_that_misses_a_removal_gets_a_snapshot() {
    let mut master = Master::new();
    master.create(registry::SERVICE, "kept", json!({}));
    for i in 0..=log::REMOVALS_MAX {
        master.router.log.push(pb::FeedEntry { key: format!("service/shop/s{i}"), ..Default::default() });
    }
    let feed = master.take(0).unwrap();
    assert_eq!((feed.complete, feed.entries.len(), feed.entries[0].key.as_str()), (true, 1, "service/shop/kept"));
}

#[test]
fn a_snapshot_comes_in_parts_and_skips_the_shards_that_the_worker_has() {
    let mut master = Master::new();
    for i in 0..1_000 {
        master.create(registry::SERVICE, &format!("s{i}"), json!({}));
    }
    let parts = master.connect(2, pb::FeedDigests::default());
    let (last, others) = parts.split_last().unwrap();
    assert!(others[0].complete && others.iter().all(|part| part.more) && !last.more && !last.complete);
    assert_eq!(parts.iter().map(|part| part.entries.len()).sum::<usize>(), 1_000);
    master.delete(registry::SERVICE, "s7");
    let [again] = &master.connect(3, pb::FeedDigests { by_shard: last.digests.clone() })[..] else { panic!("parts") };
    let shard = netplan::Cluster::shard_of("service/shop/s7");
    assert!(again.complete && again.kept_shards.len() == 255 && !again.kept_shards.contains(&shard.unwrap().into()));
    assert!(
        again.entries.iter().all(|entry| netplan::Cluster::shard_of(&entry.key) == shard && !entry.value.is_empty())
    );
}

#[test]
fn a_node_is_settled_once_it_has_applied_the_last_change_of_the_feed() {
    let mut master = Master::new();
    master.create(registry::SERVICE, "web", json!({}));
    let feed = master.take(0).unwrap();
    master.create(registry::CONFIG_MAP, "later", json!({}));
    let revision = master.cluster.view().revision();
    assert_eq!(master.router.settled(revision).count(), 0);
    master.router.set_applied(&session(0), Revision(feed.revision));
    assert_eq!(Vec::from_iter(master.router.settled(revision)), ["n0"]);
}
