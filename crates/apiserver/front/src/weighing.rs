//! Estimates the work of a write before it runs.

use crate::Weight;
use api::{Patch, Request};
use objects::{Key, registry};
use state::View;

/// The sizes of a write's body, of its stored object and of the quotas that it can update.
pub(crate) fn n_bytes(request: &Request, key: &Key, view: &View) -> usize {
    let stored = view.get(key).into_iter().chain(api::quota::of_namespace(&key.namespace, view));
    request.body.n_bytes + stored.map(|record| record.json.len()).sum::<usize>()
}

/// The weight of a write, from its size and from the schemas and expressions that it can run.
pub(crate) fn weight(request: &Request, n_bytes: usize, view: &View) -> Weight {
    let (kind, weight) = (request.served.kind, Weight::of_bytes(n_bytes));
    let passes = crd::definition_of(view, kind).map_or(Some(1), |definition| definition.passes_max());
    let is_light = passes.is_some_and(|passes| Weight::of_bytes(n_bytes.saturating_mul(passes)) == Weight::Light)
        && kind.id != registry::DEFINITION
        && kind.group != objects::kinds::admission::GROUP
        && !copies(request)
        && !api::hooks::may_apply(view, kind);
    if is_light { weight } else { weight.max(Weight::Slow) }
}

/// Each `copy` of a JSON Patch can double the object.
fn copies(request: &Request) -> bool {
    let mut operations = request.body.value.as_array().into_iter().flatten();
    request.patch == Some(Patch::Json) && operations.any(|operation| operation["op"] == "copy")
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;
    use state::{Op, State, Txn};

    fn json_patch(op: &str) -> Request {
        let view = View::new(State::new());
        let served = crd::served(&view).find(|served| served.kind.id == registry::CONFIG_MAP).unwrap();
        let request = Request::new(authz::Identity::system(), api::Verb::Patch, served);
        let body = api::Body::parse(json!([{"op": op}]).to_string().as_bytes()).unwrap();
        Request { patch: Some(Patch::Json), body, ..request }
    }

    #[test]
    fn a_patch_that_copies_is_not_light() {
        let weights = ["add", "copy"].map(|op| weight(&json_patch(op), 100, &View::new(State::new())));
        assert_eq!(weights, [Weight::Light, Weight::Slow]);
    }

    #[test]
    fn a_quota_counts_only_in_its_namespace() {
        let quota = json!({"metadata": {"name": "q", "namespace": "a", "annotations": {"x": "x".repeat(50_000)}}});
        let key = Key::new(registry::RESOURCE_QUOTA, "a", "q");
        let ops = vec![Op::Create { key, object: objects::record::encode(&quota) }];
        let mut state = State::new();
        state.apply(state::LeaderId::default(), &Txn { ops, ..Txn::default() });
        let view = View::new(state);
        let size = |namespace| n_bytes(&json_patch("add"), &Key::new(registry::CONFIG_MAP, namespace, "c"), &view);
        assert_eq!(["a", "b", ""].map(size).map(Weight::of_bytes), [Weight::Slow, Weight::Light, Weight::Light]);
    }
}
