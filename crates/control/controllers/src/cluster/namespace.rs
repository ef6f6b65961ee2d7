//! Namespace deletion: empties a namespace, tells what is left, then lets it go.
//!
//! Rules: kubernetes.io/docs/concepts/overview/working-with-objects/namespaces and
//! …/architecture/garbage-collection; conditions as in the namespace's API reference.

use crate::{Action, Context, Definition, Plan};
use api::Stop;
use objects::views::APIService;
use objects::{Key, Record, Timestamp, Value, ValueExt, json, registry};
use state::View;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "namespace",
    primary: Some(registry::NAMESPACE),
    // A namespace may be empty once an object in it is deleted.
    watches: &[(crate::ANY_KIND, |event, view| {
        if [registry::ADMISSION_POLICY, registry::ADMISSION_POLICY_BINDING].contains(&event.key.kind) {
            let deleted =
                view.list(registry::NAMESPACE, "", None).filter(|namespace| namespace.header.deletion.is_some());
            return deleted.map(|namespace| namespace.key.clone()).collect();
        }
        let leaving = event.new.as_ref().is_none_or(|new| new.header.deletion.is_some());
        let namespace = &event.key.namespace;
        Vec::from_iter((leaving && !namespace.is_empty()).then(|| Key::new(registry::NAMESPACE, "", namespace)))
    })],
    reconcile,
    ..Definition::BASE
};

/// Objects deleted in one plan; the next plan follows at once.
const BURST_MAX: usize = 500;
/// A deleted namespace stays unchanged for this long, counted from a whole second. Kubernetes waits 5 s, and clients rely
/// on being able to read and finalize a namespace that they have just deleted.
const LINGER_MS: i64 = 2_000;
/// The service account of this controller in Kubernetes. Policies and webhooks exempt it by that name.
pub const ACCOUNT: &str = "namespace-controller";
/// A deletion that a policy has denied is tried again this often.
const DENIED_RETRY_MS: i64 = 5_000;

/// The leader sets this annotation to the namespace's UID once the servers of APIServices have deleted its objects.
pub const EMPTIED: &str = "balsa.dev/aggregated-apis-emptied";

/// The APIServices that may still have objects of a deleted namespace.
///
/// A server that is in that namespace, or whose Service is gone, would never respond. Metrics are not stored.
pub fn servers_to_empty<'a>(namespace: &Record, view: &'a View) -> Vec<&'a Arc<Record>> {
    if namespace.header.deletion.is_none() || namespace.annotation(EMPTIED) == Some(&namespace.header.uid) {
        return Vec::new();
    }
    let may_have_objects = |record: &&Arc<Record>| {
        let spec = record.view::<APIService>().spec();
        let service = Key::new(registry::SERVICE, spec.service().namespace(), spec.service().name());
        service.namespace != namespace.key.name
            && view.get(&service).is_some()
            && !spec.group().ends_with("metrics.k8s.io")
    };
    view.list(registry::API_SERVICE, "", None).filter(may_have_objects).collect()
}

pub(crate) fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(record) = context.view.get(key) else { return plan };
    let Some(deleted) = record.header.deletion else { return plan };
    let (mut left, mut finalizers) = (BTreeMap::new(), BTreeMap::new());
    let mut more = false;
    let mut denial = None;
    let has_pods = context.view.list(registry::POD, &key.name, None).next().is_some();
    for kind in crd::kinds(context.view).filter(|kind| kind.namespaced) {
        // Terminating pods keep their credentials, configuration and isolation (KEP-5080). Workloads are deleted with
        // their pods, because they would try to replace them.
        if has_pods && kind.id != registry::POD && kind.template.is_empty() {
            continue;
        }
        let mut n_denied = 0;
        for object in context.view.list(kind.id, &key.name, None) {
            if object.header.deletion.is_none() {
                if plan.actions.len() >= BURST_MAX || n_denied >= BURST_MAX {
                    more = true;
                    continue;
                }
                // Webhooks are called when the plan is carried out.
                match api::review_deletion(object, ACCOUNT, "Background", context.view, &Default::default()) {
                    Err(Stop::Fail(status)) => {
                        denial.get_or_insert(status.message);
                        n_denied += 1;
                    }
                    Ok(()) | Err(Stop::Call(_)) => {
                        let (record, account) = (object.clone(), Some(ACCOUNT));
                        plan.actions.push(Action::Delete { record, grace: None, propagation: "Background", account });
                        continue;
                    }
                }
            }
            // What has been deleted and is still there waits for somebody.
            *left.entry(kind.resource()).or_insert(0) += 1;
            for finalizer in &object.header.finalizers {
                *finalizers.entry(finalizer.to_string()).or_insert(0) += 1;
            }
        }
    }
    // A longer wait would come from a clock that was set back.
    if let left_ms @ 1..=LINGER_MS = deleted.plus_ms(LINGER_MS).since_ms(context.now) {
        plan.wake_after(left_ms);
        return plan;
    }
    if let Some(server) = servers_to_empty(record, context.view).first() {
        let name = &server.key.name;
        denial.get_or_insert(format!(
            "the APIService {name} has not deleted its objects; repair its server, or delete it"
        ));
        more = true;
    }
    if denial.is_some() {
        plan.wake_after(DENIED_RETRY_MS);
    }
    let deletes = !plan.actions.is_empty();
    let mut namespace = record.value();
    if left.is_empty() && !deletes && !more {
        let mut kept = namespace.items("spec.finalizers").to_vec();
        kept.retain(|finalizer| finalizer != "kubernetes");
        namespace.set("spec.finalizers", kept);
    }
    if !deletes {
        tell(&mut namespace, &left, &finalizers, denial, context.now);
    }
    if namespace != record.value() {
        plan.update(record, namespace);
    }
    plan
}

fn listed(counts: &BTreeMap<String, i32>, verb: &str) -> String {
    let parts: Vec<String> = counts.iter().map(|(what, n)| format!("{what} {verb} {n} resource instances")).collect();
    parts.join(", ")
}

fn tell(
    namespace: &mut Value,
    left: &BTreeMap<String, i32>,
    finalizers: &BTreeMap<String, i32>,
    denial: Option<String>,
    now: Timestamp,
) {
    let content = match left.is_empty() {
        true => ("False", "ContentRemoved", "All content successfully removed".to_string()),
        false => ("True", "SomeResourcesRemain", format!("Some resources are remaining: {}", listed(left, "has"))),
    };
    let held = match finalizers.is_empty() {
        true => ("False", "ContentHasNoFinalizers", "All content-preserving finalizers finished".to_string()),
        false => (
            "True",
            "SomeFinalizersRemain",
            format!("Some content in the namespace has finalizers remaining: {}", listed(finalizers, "in")),
        ),
    };
    let fine = |reason, message: &str| ("False", reason, message.to_string());
    let all = [
        ("NamespaceDeletionDiscoveryFailure", fine("ResourcesDiscovered", "All resources successfully discovered")),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            fine("ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        (
            "NamespaceDeletionContentFailure",
            match denial {
                Some(why) => ("True", "ContentDeletionFailed", format!("Failed to delete all resource types: {why}")),
                None => fine("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
            },
        ),
        ("NamespaceContentRemaining", content),
        ("NamespaceFinalizersRemaining", held),
    ];
    for (ty, (status, reason, message)) in all {
        let same = |c: &&Value| c.text("type") == ty && c.text("status") == status;
        let old = namespace.items("status.conditions").iter().find(same);
        let since = old.map_or_else(|| now.rfc3339(), |old| old.text("lastTransitionTime").to_string());
        let condition =
            json!({"type": ty, "status": status, "reason": reason, "message": message, "lastTransitionTime": since});
        api::set_condition(namespace, condition);
    }
}
