//! Registries in one process. They share a store, and reach each other through a network that can lose masters.

mod access;
mod backup;
mod collection;
mod copies;
mod generated;
mod protocol;

use crate::{Limits, Masters, Member, Registry};
use authz::{Identity, Role};
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use front::Front;
use front::listen::Caller;
use objects::{Key, KindId, Timestamp, Value, json, registry};
use oci::Digest;
use parking_lot::Mutex;
use state::{Op, Outcome, Txn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

const LIMITS: Limits = Limits { total_bytes: 1 << 30, namespace_bytes: 1 << 30, keep_free_bytes: Some(0) };

/// The members by ID. One that is down has no registry.
type Network = Arc<Mutex<BTreeMap<u64, Option<Arc<Registry>>>>>;

struct Link(u64, Network);

#[async_trait::async_trait]
impl Masters for Link {
    fn own_id(&self) -> u64 {
        self.0
    }

    fn own_names(&self, _: &state::View) -> crate::OwnNames {
        crate::OwnNames { hosts: vec!["m.test".into(), "fd00::1".into()], port: 6443 }
    }

    fn members(&self) -> Vec<Member> {
        self.1
            .lock()
            .keys()
            .map(|&id| Member { id, name: format!("m{id}"), address: String::new(), is_voter: true })
            .collect()
    }

    async fn send(&self, to: &Member, mut request: Request) -> std::io::Result<Response> {
        let registry = self.1.lock()[&to.id].clone().ok_or(std::io::ErrorKind::ConnectionRefused)?;
        request.extensions_mut().insert(Caller(Some(with_role(Role::Master, "master"))));
        Ok(registry.handle(request).await)
    }
}

fn with_role(role: Role, user: &str) -> Identity {
    Identity { user: user.into(), groups: vec![role.group().into()] }
}

fn digest(content: &str) -> Digest {
    Digest::of(content.as_bytes())
}

/// The first of the layers is its configuration.
fn manifest(layers: &[&str]) -> String {
    let blobs = Vec::from_iter(
        layers.iter().map(|layer| json!({"mediaType": "a/b", "digest": digest(layer), "size": layer.len()})),
    );
    json!({"schemaVersion": 2, "mediaType": oci::manifest::IMAGE, "config": blobs[0], "layers": blobs[1..]}).to_string()
}

fn index(image: &str) -> String {
    let child = json!({"mediaType": oci::manifest::IMAGE, "digest": digest(image), "size": image.len()});
    json!({"schemaVersion": 2, "mediaType": oci::manifest::INDEX, "manifests": [child]}).to_string()
}

struct Cluster {
    runtime: tokio::runtime::Runtime,
    dir: tempfile::TempDir,
    front: Front,
    clock: Arc<AtomicI64>,
    network: Network,
    limits: Limits,
}

#[derive(Debug)]
struct Reply {
    code: u16,
    headers: http::HeaderMap,
    body: String,
}

impl Reply {
    #[track_caller]
    fn is(self, code: u16, text: &str) -> Reply {
        assert!(self.code == code && self.body.contains(text), "{self:?}");
        self
    }

    fn location(&self) -> String {
        self.headers["location"].to_str().unwrap().replace("/v2/", "")
    }
}

struct Client<'a> {
    cluster: &'a Cluster,
    master: u64,
    identity: Option<Identity>,
    header: Option<(&'a str, &'a str)>,
}

impl Cluster {
    /// With the namespaces `a` and `b`.
    fn new(n_masters: u64, limits: Limits) -> Cluster {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let clock = Arc::new(AtomicI64::new(0));
        let (store, read) = (store::MemoryProposer::store(), clock.clone());
        let now = Arc::new(move || Timestamp(read.load(Ordering::Relaxed)));
        let front = Front::new(store, Arc::new(front::workers::NoWorkers), now, 1);
        let cluster =
            Cluster { runtime, dir: tempfile::tempdir().unwrap(), front, clock, network: Network::default(), limits };
        (1..=n_masters).for_each(|id| cluster.start(id));
        ["a", "b"].into_iter().for_each(|name| _ = cluster.create(registry::NAMESPACE, "", name, json!({})));
        cluster
    }

    fn start(&self, id: u64) {
        let (link, dir) = (Arc::new(Link(id, self.network.clone())), self.dir.path().join(id.to_string()));
        std::fs::create_dir_all(&dir).unwrap();
        let registry = Registry::open(self.front.clone(), link, &dir, self.limits, self.runtime.handle().clone());
        self.network.lock().insert(id, Some(registry));
    }

    fn stop(&self, id: u64) {
        self.network.lock().insert(id, None);
    }

    fn master(&self, id: u64) -> Arc<Registry> {
        self.network.lock()[&id].clone().unwrap()
    }

    fn layers_dir(&self, id: u64) -> std::path::PathBuf {
        self.dir.path().join(id.to_string()).join(crate::DIRECTORY)
    }

    /// The contents of a master's files, including unfinished ones.
    fn files(&self, id: u64) -> Vec<String> {
        let entries = std::fs::read_dir(self.layers_dir(id)).into_iter().flatten();
        let mut contents =
            Vec::from_iter(entries.filter_map(|entry| std::fs::read_to_string(entry.unwrap().path()).ok()));
        contents.sort();
        contents
    }

    fn run<T>(&self, work: impl Future<Output = Result<T, crate::Error>>) -> T {
        self.runtime.block_on(work).unwrap()
    }

    fn catch_up(&self, id: u64) {
        self.run(self.master(id).take_census(true));
        self.run(self.master(id).catch_up());
    }

    fn advance(&self, minutes: i64) {
        self.clock.fetch_add(minutes * 60_000, Ordering::Relaxed);
    }

    fn apply(&self, op: Op) {
        let outcome = self.runtime.block_on(self.front.store.propose(Txn { ops: vec![op], ..Txn::default() }));
        assert!(matches!(outcome, Ok(Outcome::Applied(_))), "{outcome:?}");
    }

    /// Its UID is its name.
    fn create(&self, kind: KindId, namespace: &str, name: &str, mut object: Value) -> Key {
        object["metadata"] = json!({"namespace": namespace, "name": name, "uid": name});
        let key = Key::new(kind, namespace, name);
        self.apply(Op::Create { key: key.clone(), object: objects::record::encode(&object) });
        key
    }

    fn remove(&self, key: Key) {
        self.apply(Op::Delete { assumed: self.front.store.view().get(&key).unwrap().header.revision, key });
    }

    /// An administrator.
    fn at(&self, master: u64) -> Client<'_> {
        Client { cluster: self, master, identity: Some(with_role(Role::Admin, "admin")), header: None }
    }
}

impl Client<'_> {
    fn send(&self, method: &str, path: &str, body: impl Into<Body>) -> Reply {
        let mut request =
            Request::builder().method(method).uri(format!("/v2/{path}")).extension(Caller(self.identity.clone()));
        if let Some((name, value)) = self.header {
            request = request.header(name, value);
        }
        self.cluster.runtime.block_on(async {
            let (head, body) =
                self.cluster.master(self.master).handle(request.body(body.into()).unwrap()).await.into_parts();
            let body = String::from_utf8(axum::body::to_bytes(body, usize::MAX).await.unwrap().into()).unwrap();
            Reply { code: head.status.as_u16(), headers: head.headers, body }
        })
    }

    fn layer(&self, method: &str, repository: &str, content: &str) -> Reply {
        self.send(method, &format!("{repository}/blobs/{}", digest(content)), "")
    }

    fn upload(&self, repository: &str, content: &str) -> Reply {
        self.send("POST", &format!("{repository}/blobs/uploads/?digest={}", digest(content)), content.to_string())
    }

    fn put(&self, repository: &str, reference: impl std::fmt::Display, manifest: &str) -> Reply {
        self.send("PUT", &format!("{repository}/manifests/{reference}"), manifest.to_string())
    }

    #[track_caller]
    fn push(&self, repository: &str, tag: &str, layers: &[&str]) -> Digest {
        for layer in layers {
            self.upload(repository, layer).is(201, "");
        }
        self.put(repository, tag, &manifest(layers)).is(201, "");
        digest(&manifest(layers))
    }

    fn prune(&self) {
        self.send("POST", "_balsa/prune", "").is(200, "");
    }
}
