//! Enforces ResourceQuotas. A write adds its usage to the quota's status in its own transaction, so concurrent writes
//! cannot exceed a quota together. The quota controller subtracts what is released.

use objects::kinds::quota::{amounts_of, concerns, covers, text, usage};
use objects::needs::{self, Resources};
use objects::{Key, Kind, Record, Status, Value, ValueExt, record, registry};
use state::{Op, Txn, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the objects of a quota's namespace use, for each resource that it limits.
pub fn used(quota: &Value, view: &View) -> Resources {
    let mut used: Resources = amounts_of(quota.at("spec.hard")).into_keys().map(|name| (name, 0)).collect();
    for kind in custom::kinds(view).filter(|kind| kind.namespaced).collect::<Vec<_>>() {
        let is_counted = used.keys().any(|name| concerns(name, kind));
        if !is_counted {
            continue;
        }
        for record in view.list(kind.id, quota.text("metadata.namespace"), None) {
            for (name, amount) in counted(quota, kind, record).iter() {
                if let Some(total) = used.get_mut(name) {
                    *total = total.saturating_add(*amount);
                }
            }
        }
    }
    used
}

/// What a stored object adds to a quota. Every new pod causes a recount, so a pod's usage is kept with its record.
fn counted(quota: &Value, kind: &Kind, record: &Record) -> Arc<Resources> {
    let has_scopes =
        !quota.items("spec.scopes").is_empty() || !quota.items("spec.scopeSelector.matchExpressions").is_empty();
    if kind.id == registry::POD && !has_scopes {
        return record.derived(|| usage(kind, &record.value()));
    }
    let is_read = [registry::POD, registry::SERVICE, registry::PERSISTENT_VOLUME_CLAIM].contains(&kind.id);
    let object = if is_read { record.value() } else { Value::Null };
    Arc::new(if covers(quota, kind, &object) { usage(kind, &object) } else { Resources::new() })
}

pub fn set_used(quota: &mut Value, used: &Resources) {
    quota.set("status.hard", quota.at("spec.hard").as_object().cloned().unwrap_or_default());
    quota.set("status.used", used.iter().map(|(name, amount)| (name.as_str(), text(name, *amount))).collect::<Value>());
}

/// A quota on CPU or memory needs every container to state it.
fn unspecified(hard: &Resources, pod: &Value) -> Option<String> {
    hard.keys().find_map(|name| {
        let (list, resource) = name.split_once('.').unwrap_or(("requests", name));
        if !pod.at("spec.resources").at(list).at(resource).is_null() {
            return None;
        }
        let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
        let lacking: Vec<&str> = containers
            .filter(|container| container.at("resources")[list][resource].is_null())
            .map(|container| container.text("name"))
            .collect();
        (["cpu", "memory"].contains(&resource) && !lacking.is_empty())
            .then(|| format!("must specify {name} for: {}", lacking.join(",")))
    })
}

/// Whether a quota of the pod's namespace needs a request or limit that the pod does not state.
pub(crate) fn lacks_sizes(pod: &Value, view: &View) -> bool {
    let mut quotas = view.list(registry::RESOURCE_QUOTA, pod.text("metadata.namespace"), None);
    quotas.any(|quota| unspecified(&amounts_of(quota.parsed().at("spec.hard")), pod).is_some())
}

fn add(quota: &mut Value, kind: &Kind, (old, new): (Option<&Value>, &Value), view: &View) -> Result<bool, String> {
    let (hard, name) = (amounts_of(quota.at("spec.hard")), quota.text("metadata.name"));
    if !covers(quota, kind, new) {
        return Ok(false);
    }
    if let Some(why) = (kind.id == registry::POD && old.is_none()).then(|| unspecified(&hard, new)).flatten() {
        return Err(format!("failed quota: {name}: {why}"));
    }
    let mut more = usage(kind, new);
    old.filter(|old| covers(quota, kind, old)).inspect(|old| needs::subtract(&mut more, &usage(kind, old)));
    more.retain(|name, amount| *amount > 0 && hard.contains_key(name));
    if more.is_empty() {
        return Ok(false);
    }
    let mut total = Some(amounts_of(quota.at("status.used")))
        .filter(|stored| stored.keys().eq(hard.keys()))
        .unwrap_or_else(|| used(quota, view));
    let exceeded: Vec<_> = more.keys().filter(|name| total[*name].saturating_add(more[*name]) > hard[*name]).collect();
    if !exceeded.is_empty() {
        let [more, total, hard] = [&more, &total, &hard].map(|amounts| {
            exceeded.iter().map(|name| format!("{name}={}", text(name, amounts[*name]))).collect::<Vec<_>>().join(",")
        });
        return Err(format!("exceeded quota: {name}, requested: {more}, used: {total}, limited: {hard}"));
    }
    needs::add(&mut total, &more);
    set_used(quota, &total);
    Ok(true)
}

pub fn applies(view: &View, key: &Key) -> bool {
    !key.namespace.is_empty()
        && key.kind != registry::EVENT
        && view.list(registry::RESOURCE_QUOTA, &key.namespace, None).next().is_some()
}

/// How many copies of a new object the quotas of its namespace allow, up to `wanted`.
pub fn room(kind: &Kind, object: &Value, wanted: usize, view: &View) -> usize {
    let mut room = wanted;
    for record in view.list(registry::RESOURCE_QUOTA, object.text("metadata.namespace"), None) {
        let mut quota = record.value();
        let mut admitted = 0;
        while admitted < room && add(&mut quota, kind, (None, object), view).is_ok() {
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
            (op, custom::kind_by_id(view, op.key().kind))
        else {
            continue;
        };
        let (old, new): (_, Value) =
            (view.get(key).map(|record| record.value()), serde_json::from_slice(object).unwrap_or_default());
        for record in view.list(registry::RESOURCE_QUOTA, &key.namespace, None) {
            let (quota, _, is_changed) =
                charged.entry(record.key.clone()).or_insert_with(|| (record.value(), record.header.revision, false));
            *is_changed |=
                add(quota, kind, (old.as_ref(), &new), view).map_err(|why| Status::forbidden(kind, &key.name, &why))?;
        }
    }
    let changed = charged.into_iter().filter(|(_, (.., is_changed))| *is_changed);
    txn.ops.extend(changed.map(|(key, (quota, assumed, _))| Op::Update {
        key,
        assumed,
        object: record::encode(&quota),
    }));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Revision, json};

    #[test]
    fn a_pod_is_parsed_once_and_still_judged_by_each_scope() {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
        let encoded = record::encode(&json!({"metadata": {"name": "p"}, "spec": {"containers": containers}}));
        let pod = Record::seal(Key::new(registry::POD, "n", "p"), Revision(1), &encoded).unwrap();
        let count =
            |scopes: &[&str]| counted(&json!({"spec": {"scopes": scopes}}), registry::must(registry::POD), &pod);
        assert!(Arc::ptr_eq(&count(&[]), &count(&[])));
        assert_eq!(count(&[]).get("pods"), Some(&1));
        assert_eq!(count(&["NotBestEffort"]), count(&[]));
        assert!(count(&["BestEffort"]).is_empty());
    }
}
