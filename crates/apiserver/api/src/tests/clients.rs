//! What other people's clients and operators send.

use super::*;

#[test]
fn only_some_kinds_take_a_finalizer_without_a_slash() {
    let object = json!({"metadata": {"name": "x", "finalizers": ["finalizers.example.com"]}});
    let create = |plural| {
        Cluster::new().run(&request(Verb::Create, plural, "", object.clone())).map_err(|status| status.code).err()
    };
    assert_eq!([create("leases"), create("configmaps")], [None, Some(422)]);
}
