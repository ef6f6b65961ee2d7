//! Concurrent patches of one object all succeed.

use super::cluster::Cluster;
use super::samples;
use api::{Body, Patch, Request, Verb};
use futures::future::try_join_all;
use objects::views::ConfigMap;
use objects::{Key, json, registry};

#[test]
fn more_patches_than_a_request_has_attempts() {
    let (cluster, shared) = (Cluster::new(), samples::config_map("shared", ""));
    cluster.create(&shared);
    let front = cluster.front_with_latency(0);
    let patch = |i: usize| {
        let body = Body { value: json!({"data": {i.to_string(): ""}}), ..Body::default() };
        front.call_as_system(Request { patch: Some(Patch::Merge), body, ..cluster.request(Verb::Patch, &shared) })
    };
    cluster.runtime.block_on(try_join_all((0..60).map(patch))).unwrap();
    let view = cluster.view();
    let stored = view.get(&Key::new(registry::CONFIG_MAP, "default", "shared")).unwrap();
    assert_eq!(stored.view::<ConfigMap>().data().keys().count(), 61);
}
