//! Rejects a relay of the encrypted network that is no member of the cluster.
//!
//! The names of the masters are part of the Raft membership and not of the state, so `api` cannot check this.

use objects::encryption::{RELAYS, Settings};
use objects::views::ConfigMap;
use objects::{FieldErrors, Key, Status, Value, json, network, registry};
use state::{Op, Txn, View};

/// Returns the names of the masters.
pub type Masters = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// A name that is already stored can stay, so that a member's removal blocks no other change.
pub(crate) fn check(txn: &Txn, view: &View, masters: &Masters) -> Result<(), Status> {
    let written = txn.ops.iter().find_map(|op| match op {
        Op::Update { key, object, .. } if key.name == network::NAME && *key == network::key() => Some(object),
        _ => None,
    });
    let Some(object) = written.and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok()) else { return Ok(()) };
    let names = Settings::parse(&ConfigMap::of(&object).data().tree(), &mut FieldErrors::default()).relays;
    let (stored, masters) = (Settings::of(view).relays.clone().unwrap_or_default(), masters());
    let is_known = |name: &String| {
        stored.contains(name) || masters.contains(name) || view.get(&Key::new(registry::NODE, "", name)).is_some()
    };
    let Some(unknown) = names.into_iter().flatten().find(|name| !is_known(name)) else { return Ok(()) };
    let mut errors = FieldErrors::default();
    let why = format!(
        "is neither a Node nor one of the masters {}; correct it, or join that member first",
        masters.join(", ")
    );
    errors.invalid(format!("data[{RELAYS}]"), &json!(unknown), &why);
    Err(Status::invalid(registry::must(registry::CONFIG_MAP), network::NAME, errors))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_relay_must_be_a_master_or_a_node() {
        let settings = |relays: &str| objects::record::encode(&json!({"metadata": {}, "data": {RELAYS: relays}}));
        let node = Op::Create {
            key: Key::new(registry::NODE, "", "w"),
            object: objects::record::encode(&json!({"metadata": {}})),
        };
        let ops = vec![node, Op::Create { key: network::key(), object: settings("gone") }];
        let mut state = state::State::new();
        state.apply(state::LeaderId::default(), &Txn { ops, ..Txn::default() });
        let (view, masters): (_, Masters) = (View::new(state), Box::new(|| vec!["m".into()]));
        let is_accepted = ["m, w, gone", "none", "", "m, typo"].map(|relays| {
            let ops = vec![Op::Update { key: network::key(), assumed: Default::default(), object: settings(relays) }];
            check(&Txn { ops, ..Txn::default() }, &view, &masters).is_ok()
        });
        assert_eq!(is_accepted, [true, true, true, false]);
    }
}
