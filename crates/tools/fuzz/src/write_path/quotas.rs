//! Concurrent writes at several masters share transactions, and never exceed a quota.

use super::cluster::Cluster;
use super::samples;
use api::{Body, Reply, Verb};
use futures::future::join_all;
use objects::views::ResourceQuota;
use objects::{Key, registry};
use std::collections::BTreeSet;
use std::time::Duration;
use stdx::Rng;

const LIMIT: usize = 30;

/// Sends 60 creations within 3 ms. Returns the number of transactions.
fn race(seed: u64, n_masters: usize, is_mixed: bool) -> usize {
    let (mut cluster, mut rng) = (Cluster::new(), Rng::new(seed));
    cluster.create(&samples::quota(LIMIT));
    cluster.settle();
    let fronts = Vec::from_iter((0..n_masters).map(|_| cluster.front_with_latency(rng.next_u64())));
    let create = |i: usize| {
        // Some names repeat, and some requests have an ID.
        let pod = samples::pod(&format!("p{}", if is_mixed { i % 45 } else { i }));
        let mut request = cluster.request(Verb::Create, &pod);
        request.body = Body { value: pod, ..Body::default() };
        request.client_request = (is_mixed && rng.chance(1, 5)).then_some(i as u128);
        let (front, delay) = (&fronts[rng.below(n_masters as u64) as usize], Duration::from_millis(rng.below(3)));
        async move {
            tokio::time::sleep(delay).await;
            front.call_as_system(request).await
        }
    };
    let mut created = BTreeSet::new();
    for result in cluster.runtime.block_on(join_all((0..60).map(create))) {
        match result {
            Ok(Reply::Object { json, .. }) => assert!(created.insert(json), "seed {seed}"),
            Err(status) if status.reason == "AlreadyExists" || status.message.contains("exceeded quota") => {}
            other => panic!("seed {seed}: {other:?}"),
        }
    }
    assert_eq!(created, cluster.pods().iter().map(|pod| pod.json.clone()).collect(), "seed {seed}");
    let view = cluster.view();
    let used = view
        .get(&Key::new(registry::RESOURCE_QUOTA, "default", "quota"))
        .unwrap()
        .view::<ResourceQuota>()
        .status()
        .used();
    assert_eq!(
        (created.len(), used.to_value()),
        (LIMIT, objects::json!({"pods": "30", "requests.cpu": "3"})),
        "seed {seed}"
    );
    BTreeSet::from_iter(cluster.take_events().iter().map(|event| event.txn_end)).len()
}

#[test]
fn concurrent_creations_share_a_transaction() {
    let n_transactions = race(0, 1, false);
    assert!(n_transactions <= 4, "{n_transactions}");
}

#[test]
fn masters_fill_a_quota_exactly() {
    for seed in 0..6 {
        race(seed, 3, true);
    }
}

#[test]
fn a_write_from_before_a_further_quota_joins_no_batch() {
    let mut cluster = Cluster::new();
    cluster.create(&samples::quota(LIMIT));
    cluster.settle();
    let object = objects::record::encode(&samples::pod("early"));
    let create = state::Op::Create { key: Key::new(registry::POD, "default", "early"), object };
    let mut txn = state::Txn { ops: vec![create], ..state::Txn::default() };
    api::quota::charge(&mut txn, &cluster.view()).unwrap();
    let early = api::quota::Charged::of(&txn, &cluster.view()).unwrap();
    cluster.create(&samples::pod("other"));
    assert!(api::quota::Batch::new(&cluster.view()).add(&early), "a change of the usage does not matter");
    let mut strict = samples::quota(1);
    strict["metadata"]["name"] = "strict".into();
    cluster.create(&strict);
    assert!(!api::quota::Batch::new(&cluster.view()).add(&early));
}
