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

#[test]
fn null_in_a_list_is_the_zero_value() {
    let mut object = pod("p");
    object["spec"]["containers"][0]["args"] = json!(["a", null]);
    let stored = Cluster::new().object(&request(Verb::Create, "pods", "", object));
    assert_eq!(stored["spec"]["containers"][0]["args"], json!(["a", ""]));
}
