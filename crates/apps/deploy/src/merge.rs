//! Brings an object up to date, and keeps what others have added to it. Pure.
//!
//! As with `kubectl apply`, each object records what was last applied. A field that is no longer wanted is removed only if it
//! was applied.

use crate::diff::Diff;
use crate::kind::Kind;
use crate::object::{is_job, kind, version};
use inventory::target::DIGEST;
use objects::views::{Container, Job, Object, PodTemplateSpec, Service, ServicePort, Workload};
use objects::{Map, Value, ValueExt, json, registry};

const APPLIED: &str = "deploy.balsa.dev/applied";
pub(crate) const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
const NODE_SELECTOR: &str = "nodeSelector";
/// The fields of these objects depend on each other, so the wanted one replaces the present one.
const ATOMIC: [&str; 7] =
    ["strategy", "updateStrategy", "selector", "readinessProbe", "startupProbe", "preStop", "postStart"];
/// The annotations that Balsa 0.5 or an import wrote.
const OWN_PREFIXES: [&str; 5] = [
    "deploy.balsa.dev/",
    "import.balsa.dev/",
    objects::compose::ALL_PORTS,
    objects::compose::PREFER_READY,
    objects::compose::REPLACE_DELETED_PODS,
];

/// As the API would store it, apart from defaults.
fn normalized(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(kind) = registry::by_kind_name(kind(&object).as_str()) {
        objects::schema::schemas().normalize(kind.schema, &mut object);
    }
    object
}

/// Whether this command, and not a user, sets an annotation.
pub(crate) fn is_own_annotation(key: &str) -> bool {
    OWN_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) || crate::hosts::TLS_ANNOTATIONS.contains(&key)
}

/// The part of an object that an earlier version of this command can have written.
fn inferred(live: &Value) -> Value {
    let object = Workload::of(live);
    let own = object
        .metadata()
        .annotations()
        .iter()
        .filter(|(key, _)| is_own_annotation(key) && ![APPLIED, DIGEST].contains(key));
    let metadata =
        json!({"namespace": object.namespace(), "name": object.name(), "annotations": Value::from_iter(own)});
    let mut applied =
        json!({"apiVersion": object.api_version(), "kind": object.kind(), "metadata": metadata, "spec": object.spec()});
    if kind(live) == Kind::Service {
        let spec = Service::of(live).spec();
        let mut ports = spec.ports().to_vec();
        ports.iter_mut().for_each(|port| ServicePort::edit(port).node_port().remove());
        let mut own = json!({"type": spec.type_().as_str(), "selector": spec.selector(), "ports": ports});
        if let Some(fields) = own.as_object_mut() {
            fields.extend(spec.publish_not_ready_addresses().then(|| ("publishNotReadyAddresses".into(), true.into())));
            fields.extend((spec.cluster_ip() == "None").then(|| ("clusterIP".into(), "None".into())));
        }
        Service::edit(&mut applied).spec().set(own);
    } else if let Some(template) = inventory::pods::template_mut(&mut applied) {
        PodTemplateSpec::edit(template).metadata().annotations().remove_key(RESTARTED_AT);
        for container in PodTemplateSpec::edit(template).spec().containers().iter_mut() {
            Container::edit(container).env().remove();
        }
    }
    if is_job(live) {
        Job::edit(&mut applied).spec().selector().remove();
        let labels = Job::edit(&mut applied).spec().template().metadata().labels().members_mut();
        labels.retain(|key, _| !key.ends_with("controller-uid") && !key.ends_with("job-name"));
    }
    applied
}

/// `None` also after `kubectl rollout undo` has restored another template.
fn recorded(live: &Value) -> Option<Value> {
    let applied: Value = serde_json::from_str(live.annotation(APPLIED)?).ok()?;
    if kind(&applied) == kind(live) && version(&applied) == version(live) { Some(applied) } else { None }
}

/// What the project has in a live object.
pub(crate) fn applied(live: &Value) -> Value {
    recorded(live).unwrap_or_else(|| inferred(live))
}

/// Whether Balsa 0.5 or an import wrote the object last.
pub(crate) fn is_from_before_releases(live: &Value) -> bool {
    live.annotation(APPLIED).is_none()
}

/// What identifies an item of the list `field`. `None` for a list that is replaced as a whole.
fn identity(field: &str, item: &Value) -> Option<String> {
    match field {
        "containers" | "env" | "volumes" | "ports" => Some(item.get("name")?.to_string()),
        "volumeMounts" => Some(item.get("mountPath")?.to_string()),
        "envFrom" => Some(item.to_string()),
        _ => None,
    }
}

fn merged_list(field: &str, base: &[Value], wanted: &[Value], live: &[Value]) -> Vec<Value> {
    if live.iter().chain(wanted).any(|item| identity(field, item).is_none()) {
        return wanted.into();
    }
    let by_identity = |items: &'_ [Value]| {
        std::collections::BTreeMap::from_iter(items.iter().enumerate().map(|(at, item)| (identity(field, item), at)))
    };
    let (in_base, in_wanted, in_live) = (by_identity(base), by_identity(wanted), by_identity(live));
    let own = wanted.iter().map(|item| {
        let key = identity(field, item);
        let [base, live] = [(base, &in_base), (live, &in_live)].map(|(items, index)| items.get(*index.get(&key)?));
        three_way("", base.unwrap_or(&Value::Null), item, live.unwrap_or(&Value::Null))
    });
    let is_foreign =
        |item: &&Value| [&in_base, &in_wanted].iter().all(|index| !index.contains_key(&identity(field, item)));
    own.chain(live.iter().filter(is_foreign).cloned()).collect()
}

fn three_way(field: &str, base: &Value, wanted: &Value, live: &Value) -> Value {
    match (wanted, live) {
        (Value::Object(fields), Value::Object(present)) if !ATOMIC.contains(&field) => {
            let is_dropped = |key: &String| base.get(key).is_some() && !fields.contains_key(key);
            let mut all = Map::from_iter(
                present.iter().filter(|(key, _)| !is_dropped(key)).map(|(key, value)| (key.clone(), value.clone())),
            );
            // A user's own constraints stay when the project drops its node.
            if let (Some(own), Some(selector)) = (base.get(NODE_SELECTOR), present.get(NODE_SELECTOR)) {
                let others = three_way(NODE_SELECTOR, own, &json!({}), selector);
                if others != json!({}) {
                    all.insert(NODE_SELECTOR.into(), others);
                }
            }
            for (key, value) in fields {
                let [base, live] = [base, live].map(|other| other.get(key).unwrap_or(&Value::Null));
                all.insert(key.clone(), three_way(key, base, value, live));
            }
            all.into()
        }
        (Value::Array(items), Value::Array(present)) => {
            merged_list(field, base.as_array().map_or(&[], Vec::as_slice), items, present).into()
        }
        _ => wanted.clone(),
    }
}

/// An autoscaler or `kubectl scale` keeps its number until the file changes its own. A stopped service starts again.
fn replicas(base: &Value, wanted: &Value, live: &Value) -> Option<i64> {
    let [base, wanted, live] = [base, wanted, live].map(|one| Workload::of(one).spec().replicas());
    match (wanted, live) {
        (_, Some(0)) => wanted.or(Some(1)),
        (Some(_), _) if wanted != base => wanted,
        _ => live,
    }
}

/// The object to write. `live` is the one in the cluster.
pub(crate) fn body(wanted: &Value, live: Option<&Value>) -> Value {
    let wanted = normalized(wanted);
    let mut body = match live {
        None => wanted.clone(),
        // The size of a claim is its user's.
        Some(live) if kind(live) == Kind::Claim => {
            let mut base = Value::Null;
            if live.annotation(compose::SCHEDULED_BY_FILE).is_some() {
                base = json!({"metadata": {"annotations": {compose::SCHEDULED_BY_FILE: "", objects::volumes::backup::SCHEDULE: ""}}});
            }
            three_way("", &base, &json!({"metadata": Object::of(&wanted).metadata()}), live)
        }
        Some(live) => {
            let base = applied(live);
            let mut body = three_way("", &base, &wanted, live);
            if kind(live) == Kind::Deployment {
                Workload::edit(&mut body).spec().replicas().set_or_remove(replicas(&base, &wanted, live));
            }
            body
        }
    };
    if ![Kind::Secret, Kind::Claim, Kind::Namespace].contains(&kind(&wanted)) {
        Object::edit(&mut body).metadata().annotations().insert(APPLIED, wanted.to_string());
    }
    // An import and Balsa 0.5 change only the objects that have this annotation.
    Object::edit(&mut body).metadata().annotations().insert(DIGEST, "deploy");
    body
}

/// Whether a Job in the cluster is the wanted one. A Job cannot be changed.
pub(crate) fn is_same_job(wanted: &Value, live: &Value) -> bool {
    let counts = |job| [Job::of(job).spec().completions(), Job::of(job).spec().backoff_limit()];
    version(wanted) == version(live) && counts(wanted) == counts(live)
}

/// The fields that a write would change. `None` if no write is needed.
pub(crate) fn changes(wanted: &Value, live: &Value) -> Option<Diff> {
    let [mut old, mut new] = [live.clone(), body(wanted, Some(live))];
    if let Some(kind) = registry::by_kind_name(kind(live).as_str()) {
        (kind.default)(&mut old);
        (kind.default)(&mut new);
    }
    let diff = Diff::between(&normalized(&old), &normalized(&new), &[APPLIED, DIGEST]);
    let has_stale_record = !is_from_before_releases(live) && live.annotation(APPLIED) != new.annotation(APPLIED);
    if diff.is_empty() && !has_stale_record { None } else { Some(diff) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use compose::release::VERSION;

    fn deployment(version: &str, container: Value) -> Value {
        let template = json!({"metadata": {"annotations": {VERSION: version}}, "spec": {"containers": [container]}});
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": 1, "template": template}})
    }

    #[test]
    fn the_edits_of_others_stay_unless_the_project_sets_the_field() {
        let first = deployment("1", json!({"name": "c", "image": "a", "args": ["x"], "stdin": false}));
        for is_recorded in [true, false] {
            let mut live = if is_recorded { body(&first, None) } else { normalized(&first) };
            assert_eq!(changes(&first, &live), None);
            live["spec"]["template"]["spec"]["containers"][0]["env"] = json!([{"name": "KEY", "value": "secret"}]);
            live["spec"]["template"]["spec"]["containers"][0]["image"] = "by hand".into();
            assert_eq!(
                Vec::from_iter(changes(&first, &live).unwrap().lines()),
                [r#"spec.template.spec.containers[0].image: "by hand" -> "a""#]
            );
            let next = body(&deployment("2", json!({"name": "c", "image": "b"})), Some(&live));
            let expected = json!([{"name": "c", "image": "b", "env": [{"name": "KEY", "value": "secret"}]}]);
            assert_eq!(next["spec"]["template"]["spec"]["containers"], expected);
        }
    }

    #[test]
    fn a_backup_schedule_is_removed_only_if_the_file_had_set_it() {
        use objects::volumes::backup::SCHEDULE;
        let claim = |annotations: Value| json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "annotations": annotations}});
        let wanted = claim(json!({"other": "x"}));
        let of_file = body(&claim(json!({"other": "x", SCHEDULE: "never", compose::SCHEDULED_BY_FILE: "true"})), None);
        assert!(changes(&wanted, &of_file).is_some());
        assert_eq!(body(&wanted, Some(&of_file)).annotation(SCHEDULE), None);
        assert_eq!(body(&wanted, Some(&claim(json!({SCHEDULE: "never"})))).annotation(SCHEDULE), Some("never"));
    }

    #[test]
    fn a_scaled_service_stays_scaled_unless_it_is_stopped_or_the_file_changes() {
        let after = |in_file: u8, in_cluster: u8| {
            let mut wanted = deployment("1", json!({}));
            let mut live = body(&wanted, None);
            (wanted["spec"]["replicas"], live["spec"]["replicas"]) = (in_file.into(), in_cluster.into());
            body(&wanted, Some(&live))["spec"]["replicas"].take()
        };
        assert_eq!([after(1, 5), after(2, 5), after(1, 0), after(0, 0)], [5, 2, 1, 0]);
    }

    #[test]
    fn a_template_that_kubectl_restored_loses_its_old_secret() {
        let with =
            |version: &str| deployment(version, json!({"name": "c", "envFrom": [{"secretRef": {"name": version}}]}));
        let mut live = body(&with("2"), None);
        live["spec"] = with("1")["spec"].take();
        assert_eq!(body(&with("2"), Some(&live))["spec"], with("2")["spec"]);
    }
}
