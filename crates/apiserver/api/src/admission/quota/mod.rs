//! Enforces ResourceQuotas. A write adds its usage to the quota's status in its own transaction, so concurrent writes
//! cannot exceed a quota together. The quota controller subtracts what is released.

mod batch;

pub use batch::{Batch, Charged, Specs};

use objects::kinds::quota::{amounts_of, concerns, covers, text, usage};
use objects::needs::{self, Resources};
use objects::views::{FromJson, Indexed, Json, Object, Pod, ResourceQuota, ResourceRequirements};
use objects::{Key, Kind, Record, Revision, Status, Value, json, registry};
use state::{Op, Txn, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The amounts of a stored quota.
struct Amounts {
    hard: Resources,
    /// `None` until the status has the resources of `hard`.
    used: Option<Resources>,
}

/// The usage of a stored pod.
struct Usage(Resources);

/// A stored quota and its usage after some writes.
struct Account<'a> {
    quota: &'a Record,
    /// `None` until a write is charged.
    used: Option<Resources>,
}

impl Amounts {
    fn of(record: &Record) -> Arc<Amounts> {
        record.derived(|| {
            let quota = record.view::<ResourceQuota>();
            let (hard, used) = (amounts_of(quota.spec().hard()), amounts_of(quota.status().used()));
            Amounts { used: used.keys().eq(hard.keys()).then_some(used), hard }
        })
    }
}

/// Whether a quota limits a resource that objects of this kind use.
pub fn limits(quota: &Record, kind: &Kind) -> bool {
    Amounts::of(quota).hard.keys().any(|name| concerns(name, kind))
}

/// What the objects of a quota's namespace use, for each resource that it limits.
pub fn used(quota: &Record, view: &View) -> Resources {
    let mut used: Resources = Amounts::of(quota).hard.keys().map(|name| (name.clone(), 0)).collect();
    let parsed = quota.value();
    for kind in crd::kinds(view).filter(|kind| kind.namespaced && limits(quota, kind)) {
        let all = view.list(kind.id, &quota.key.namespace, None);
        for record in all.filter(|record| covers(ResourceQuota::of(&parsed), kind, record.view())) {
            let read = || Usage(usage(kind, record.view()));
            // Every deleted pod causes a recount of the others.
            let usage = if kind.id == registry::POD { record.derived(read) } else { Arc::new(read()) };
            for (name, amount) in &usage.0 {
                if let Some(total) = used.get_mut(name) {
                    *total = total.saturating_add(*amount);
                }
            }
        }
    }
    used
}

/// The status of a quota with this usage.
pub fn status(quota: &Record, used: &Resources) -> Value {
    let hard = quota.view::<ResourceQuota>().spec().hard();
    let used = Value::from_iter(used.iter().map(|(name, amount)| (name.as_str(), text(name, *amount))));
    if hard.is_empty() { json!({}) } else { Value::from_iter([("hard", hard.to_value()), ("used", used)]) }
}

/// A quota on CPU or memory needs every container to state it.
fn unspecified(hard: &Resources, pod: Pod) -> Option<String> {
    hard.keys().find_map(|name| {
        let (list, resource) = name.split_once('.').unwrap_or(("requests", name));
        let states = |resources: ResourceRequirements| resources.member(list).member(resource).is_set();
        if !["cpu", "memory"].contains(&resource) || states(pod.spec().resources()) {
            return None;
        }
        let containers = pod.spec().containers().iter().chain(pod.spec().init_containers());
        let lacking = Vec::from_iter(containers.filter(|one| !states(one.resources())).map(|one| one.name()));
        (!lacking.is_empty()).then(|| format!("must specify {name} for: {}", lacking.join(",")))
    })
}

/// Whether a quota of the pod's namespace needs a request or limit that the pod does not state.
pub(crate) fn lacks_sizes(pod: Pod, view: &View) -> bool {
    view.list(registry::RESOURCE_QUOTA, pod.namespace(), None)
        .any(|quota| unspecified(&Amounts::of(quota).hard, pod).is_some())
}

impl Account<'_> {
    /// Charges a write. The error is the reason for its rejection.
    fn add(&mut self, kind: &Kind, (old, new): (Option<Json>, Json), view: &View) -> Result<(), String> {
        let (stored, name) = (Amounts::of(self.quota), &self.quota.key.name);
        let (hard, is_covered) = (&stored.hard, |object: Json| covers(self.quota.view(), kind, object));
        if !is_covered(new) {
            return Ok(());
        }
        if kind.id == registry::POD
            && old.is_none()
            && let Some(why) = unspecified(hard, Pod::from_json(new))
        {
            return Err(format!("failed quota: {name}: {why}"));
        }
        let mut more = usage(kind, new);
        if let Some(old) = old
            && is_covered(old)
        {
            needs::subtract(&mut more, &usage(kind, old));
        }
        more.retain(|name, amount| *amount > 0 && hard.contains_key(name));
        if more.is_empty() {
            return Ok(());
        }
        let total = self.used.get_or_insert_with(|| stored.used.clone().unwrap_or_else(|| used(self.quota, view)));
        let exceeded: Vec<_> =
            more.keys().filter(|name| total[*name].saturating_add(more[*name]) > hard[*name]).collect();
        if !exceeded.is_empty() {
            let [more, total, hard] = [&more, total, hard].map(|amounts| {
                exceeded
                    .iter()
                    .map(|name| format!("{name}={}", text(name, amounts[*name])))
                    .collect::<Vec<_>>()
                    .join(",")
            });
            return Err(format!("exceeded quota: {name}, requested: {more}, used: {total}, limited: {hard}"));
        }
        needs::add(total, &more);
        Ok(())
    }

    /// The update of the quota, if anything was charged.
    fn into_op(self) -> Option<Op> {
        let mut draft = self.quota.draft::<ResourceQuota>();
        draft.edit().status().set(status(self.quota, &self.used?));
        Some(Op::Update { key: self.quota.key.clone(), assumed: self.quota.header.revision, object: draft.encode() })
    }
}

/// In the order of their names. An object without a namespace has none.
pub fn of_namespace<'a>(namespace: &'a str, view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> {
    (!namespace.is_empty()).then(|| view.list(registry::RESOURCE_QUOTA, namespace, None)).into_iter().flatten()
}

pub fn applies(view: &View, key: &Key) -> bool {
    key.kind != registry::EVENT && of_namespace(&key.namespace, view).next().is_some()
}

/// How many copies of a new object the quotas of its namespace allow, up to `wanted`.
pub fn room(kind: &Kind, object: &Value, wanted: usize, view: &View) -> usize {
    let mut room = wanted;
    for quota in view.list(registry::RESOURCE_QUOTA, Object::of(object).namespace(), None) {
        let (mut account, mut admitted) = (Account { quota, used: None }, 0);
        while admitted < room && account.add(kind, (None, Json::of(object)), view).is_ok() {
            admitted += 1;
        }
        room = admitted;
    }
    room
}

/// Adds the updates of the quotas that a transaction draws on.
pub fn charge(txn: &mut Txn, view: &View) -> Result<(), Status> {
    let mut charged = BTreeMap::new();
    for op in txn.ops.iter().filter(|op| applies(view, op.key())) {
        let (Op::Create { key, object } | Op::Update { key, object, .. }, Some(kind)) =
            (op, crd::kind_by_id(view, op.key().kind))
        else {
            continue;
        };
        let new = Record::restore(key.clone(), Revision(0), object.clone())
            .map_err(|error| Status::internal(error.to_string()))?;
        let (old, new) = (view.get(key).map(|old| old.view()), Indexed::new(&new));
        for quota in view.list(registry::RESOURCE_QUOTA, &key.namespace, None) {
            let account = charged.entry(&quota.key).or_insert(Account { quota, used: None });
            account.add(kind, (old, new.view()), view).map_err(|why| Status::forbidden(kind, &key.name, &why))?;
        }
    }
    let updates = Vec::from_iter(charged.into_values().filter_map(Account::into_op));
    txn.ops.extend(updates);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_usage_is_still_selected_by_each_scope() {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
        let encode = |spec: Value| objects::record::encode(&json!({"spec": spec}));
        let ops = vec![Op::Create {
            key: Key::new(registry::POD, "n", "p"),
            object: encode(json!({"containers": containers})),
        }];
        let mut state = state::State::new();
        state.apply(Default::default(), &Txn { ops, ..Txn::default() });
        let view = View::new(state);
        let n_pods = |scopes: &[&str]| {
            let quota = encode(json!({"scopes": scopes, "hard": {"pods": "9"}}));
            used(&Record::seal(Key::new(registry::RESOURCE_QUOTA, "n", "q"), Revision(2), &quota).unwrap(), &view)["pods"]
        };
        assert_eq!([n_pods(&[]), n_pods(&["NotBestEffort"]), n_pods(&["BestEffort"])], [1, 1, 0]);
    }
}
