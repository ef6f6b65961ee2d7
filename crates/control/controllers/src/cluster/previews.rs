//! Gives each request of a namespace its own namespace, with the same restrictions and rights, until the request expires.
//!
//! A CI job thus creates previews without any right in the cluster's scope. The key is the parent namespace.

use crate::wakes::versions;
use crate::{Context, Definition, Plan};
use objects::previews::{self, ENABLED, EXPIRES, PARENT, PREVIEWS_MAX, REQUEST};
use objects::views::Object;
use objects::{Key, KindId, Record, Timestamp, Value, json, registry};
use state::{Event, View};
use std::collections::BTreeSet;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "previews",
    watches: &[
        (registry::NAMESPACE, |event, _| versions(event).flat_map(parents).collect()),
        (registry::CONFIG_MAP, parent_of_request),
        (registry::RESOURCE_QUOTA, parent_of_copied),
        (registry::LIMIT_RANGE, parent_of_copied),
        (registry::ROLE, parent_of_copied),
        (registry::ROLE_BINDING, parent_of_copied),
    ],
    other_keys: |view| view.list(registry::NAMESPACE, "", None).flat_map(|namespace| parents(namespace)).collect(),
    since: 7,
    reconcile,
    ..Definition::BASE
};

/// With their fields. The restrictions come before the rights.
const COPIED: [(KindId, &[&str]); 4] = [
    (registry::RESOURCE_QUOTA, &["spec"]),
    (registry::LIMIT_RANGE, &["spec"]),
    (registry::ROLE, &["rules"]),
    (registry::ROLE_BINDING, &["roleRef", "subjects"]),
];
const POD_SECURITY: &str = "pod-security.kubernetes.io/";

fn namespace_key(name: &str) -> Key {
    Key::new(registry::NAMESPACE, "", name)
}

fn parent_name(record: &Record) -> Option<&str> {
    record.header.labels.get(PARENT).map(|name| name.as_str())
}

fn is_enabled(namespace: &Record) -> bool {
    namespace.annotation(ENABLED) == Some("true")
}

/// The keys that a namespace concerns.
fn parents(namespace: &Record) -> Vec<Key> {
    let mut keys = Vec::from_iter(parent_name(namespace).map(namespace_key));
    if is_enabled(namespace) {
        keys.push(namespace.key.clone());
    }
    keys
}

fn parent_of_request(event: &Event, _: &View) -> Vec<Key> {
    let requests = versions(event).filter(|record| record.header.labels.get(REQUEST).is_some());
    requests.map(|request| namespace_key(&request.key.namespace)).collect()
}

fn parent_of_copied(event: &Event, view: &View) -> Vec<Key> {
    let keys = view.get(&namespace_key(&event.key.namespace)).map(|namespace| parents(namespace)).unwrap_or_default();
    // The status of a quota changes with every pod.
    if let (Some(old), Some(new), registry::RESOURCE_QUOTA) = (&event.old, &event.new, event.key.kind)
        && !keys.is_empty()
        && old.value().get("spec") == new.value().get("spec")
    {
        return Vec::new();
    }
    keys
}

/// `stored` is the preview's namespace, if it exists.
fn namespace_object(name: &str, parent: &Record, stored: Option<&Record>) -> Value {
    let mut object = stored.map_or_else(|| json!({"metadata": {"name": name}}), Record::value);
    let labels = Object::edit(&mut object).metadata().labels().members_mut();
    labels.retain(|key, _| !key.starts_with(POD_SECURITY));
    let inherited = parent.header.labels.iter().filter(|(key, _)| key.starts_with(POD_SECURITY));
    labels.extend(inherited.map(|(key, value)| (key.to_string(), value.as_str().into())));
    labels.insert(PARENT.into(), parent.key.name.as_str().into());
    object
}

fn copy_objects(parent: &str, child: &str, view: &View, plan: &mut Plan) {
    for (kind, fields) in COPIED {
        for original in view.list(kind, parent, None) {
            let stored = view.get(&Key::new(kind, child, &original.key.name));
            let metadata = json!({"namespace": child, "name": original.key.name, "labels": {PARENT: parent}});
            let mut copy = stored.map_or_else(|| json!({"metadata": metadata}), |stored| stored.value());
            let original = original.value();
            // The role of a binding cannot change.
            if let Some(stored) = stored
                && copy.get("roleRef") != original.get("roleRef")
            {
                plan.delete(stored, None);
                continue;
            }
            if let Some(members) = copy.as_object_mut() {
                members.retain(|key, _| !fields.contains(&key.as_str()));
                members
                    .extend(fields.iter().filter_map(|field| Some((field.to_string(), original.get(field)?.clone()))));
            }
            plan.put(kind, stored, copy);
        }
        for copy in view.list(kind, child, None).filter(|copy| parent_name(copy).is_some()) {
            if view.get(&Key::new(kind, parent, &copy.key.name)).is_none() && copy.header.deletion.is_none() {
                plan.delete(copy, None);
            }
        }
    }
}

/// A namespace that the parent did not create is never taken over.
fn provide(name: &str, parent: &Record, view: &View, plan: &mut Plan) {
    match view.get(&namespace_key(name)) {
        None => plan.create(registry::NAMESPACE, namespace_object(name, parent, None)),
        Some(stored) if parent_name(stored) == Some(&parent.key.name) && stored.header.deletion.is_none() => {
            plan.put(registry::NAMESPACE, Some(stored), namespace_object(name, parent, Some(stored)));
            copy_objects(&parent.key.name, name, view, plan);
        }
        Some(_) => {}
    }
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let view = context.view;
    let mut plan = Plan::default();
    let parent = view.get(key).filter(|parent| is_enabled(parent) && parent.header.deletion.is_none());
    let children =
        Vec::from_iter(view.list(registry::NAMESPACE, "", None).filter(|one| parent_name(one) == Some(&key.name)));
    if parent.is_none() && children.is_empty() {
        return plan;
    }
    let mut n_free = PREVIEWS_MAX.saturating_sub(children.len());
    let mut requested = BTreeSet::new();
    for request in
        view.list(registry::CONFIG_MAP, &key.name, None).filter(|one| one.header.labels.get(REQUEST).is_some())
    {
        let name = previews::namespace(&key.name, &request.key.name);
        let expiry = request.annotation(EXPIRES).and_then(Timestamp::parse);
        if request.header.deletion.is_some() {
            continue;
        }
        if expiry.is_some_and(|expiry| expiry <= context.now) {
            plan.delete(request, None);
            continue;
        }
        requested.insert(name.clone());
        let Some(expiry) = expiry else { continue };
        plan.wake_after(expiry.since_ms(context.now));
        let Some(parent) = parent else { continue };
        let is_new = view.get(&namespace_key(&name)).is_none();
        if !objects::validate::is_dns_label(&name) || (is_new && n_free == 0) {
            continue;
        }
        n_free -= usize::from(is_new);
        provide(&name, parent, view, &mut plan);
    }
    for child in children {
        if child.header.deletion.is_none() && !requested.contains(child.key.name.as_str()) {
            plan.delete(child, None);
        }
    }
    plan
}
