//! The ControllerRevisions of a StatefulSet or DaemonSet: one for each template that it has had.

use crate::workloads::claim::{claim, owner_reference};
use crate::workloads::deployment::template_hash;
use crate::workloads::workload::{number, set_label};
use crate::{Context, Plan};
use objects::meaning::meaning;
use objects::selector::Selector;
use objects::views::{ControllerRevision, Object, PodTemplateSpec, Workload};
use objects::{Key, Record, Value, ValueExt, json, registry};
use std::sync::Arc;

/// The label of a pod that names its revision.
pub(crate) const HASH_LABEL: &str = "controller-revision-hash";

pub(crate) struct Revision {
    pub(crate) record: Arc<Record>,
    pub(crate) template: Value,
    number: i64,
}

/// Oldest first. The last one has the owner's current template.
pub(crate) struct History(Vec<Revision>);

impl Revision {
    fn of(record: Arc<Record>) -> Revision {
        let mut object = record.value();
        let mut template = object.remove_at("data.spec.template").unwrap_or_default();
        template.remove_at("$patch");
        Revision { record, template, number: number(&object, "revision") }
    }

    pub(crate) fn name(&self) -> &str {
        &self.record.key.name
    }
}

impl History {
    /// Returns `None` if the plan first has to record the current template.
    pub(crate) fn of(owner: &Arc<Record>, selector: &Selector, context: &Context, plan: &mut Plan) -> Option<History> {
        let (mut object, n_actions) = (owner.value(), plan.actions.len());
        let records = claim(owner, selector, registry::CONTROLLER_REVISION, |_| true, context.view, plan);
        if plan.actions.len() > n_actions || owner.header.deletion.is_some() {
            return None;
        }
        let mut revisions: Vec<Revision> = records.into_iter().map(Revision::of).collect();
        revisions.sort_by_key(|revision| revision.number);
        let (wanted, next) = (
            meaning(&Workload::of(&object).spec().template().tree()),
            revisions.last().map_or(1, |last| last.number + 1),
        );
        match revisions.iter().rposition(|revision| meaning(&revision.template) == wanted) {
            Some(at) if at + 1 == revisions.len() => return Some(History(revisions)),
            // A rollback.
            Some(at) => {
                let mut revision = revisions[at].record.value();
                ControllerRevision::edit(&mut revision).revision().set(next);
                plan.update(&revisions[at].record, revision);
            }
            None => {
                let revision = new_revision(owner, Workload::of(&object), next);
                let key = Key::new(registry::CONTROLLER_REVISION, &owner.key.namespace, Object::of(&revision).name());
                if context.view.get(&key).is_none() {
                    plan.create(registry::CONTROLLER_REVISION, revision);
                } else {
                    let collision_count = number(&object, "status.collisionCount") + 1;
                    Workload::edit(&mut object).status().collision_count().set(collision_count);
                    plan.update(owner, object);
                }
            }
        }
        None
    }

    pub(crate) fn newest(&self) -> &Revision {
        self.0.last().expect("`of` returns a history only if it has the current template")
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Revision> {
        self.0.iter().find(|revision| revision.name() == name)
    }

    /// Deletes the oldest unused revisions beyond `revisionHistoryLimit`.
    pub(crate) fn truncate(&self, owner: &Value, is_used: impl Fn(&Revision) -> bool, plan: &mut Plan) {
        let unused: Vec<&Revision> = self.0[..self.0.len() - 1].iter().filter(|revision| !is_used(revision)).collect();
        // The limit of a DaemonSet includes the old revisions that are in use.
        let n_counted = if Object::of(owner).kind() == "DaemonSet" { self.0.len() - 1 } else { unused.len() };
        let excess = n_counted.saturating_sub(number(owner, "spec.revisionHistoryLimit") as usize).min(unused.len());
        unused[..excess].iter().for_each(|revision| plan.delete(&revision.record, None));
    }
}

/// `data` is the strategic merge patch that `kubectl rollout undo` applies.
fn new_revision(owner: &Record, object: Workload, revision: i64) -> Value {
    let mut template = object.spec().template().to_value();
    let hash = template_hash(&template, object.status().collision_count().unwrap_or(0));
    // The name becomes a label value, of at most 63 characters.
    let base: String = owner.key.name.chars().take(62 - hash.len()).collect();
    let mut metadata = json!({
        "name": format!("{}-{hash}", base.trim_end_matches(['.', '-'])), "namespace": owner.key.namespace,
        "labels": PodTemplateSpec::of(&template).metadata().labels(), "ownerReferences": [owner_reference(owner)],
    });
    for key in ["kubernetes.io/change-cause", "deprecated.daemonset.template.generation"] {
        if let Some(value) = object.annotation(key) {
            metadata["annotations"][key] = value.into();
        }
    }
    template["$patch"] = "replace".into();
    let mut revision = json!({"metadata": metadata, "revision": revision, "data": {"spec": {"template": template}}});
    if owner.key.kind == registry::STATEFUL_SET {
        set_label(&mut revision, "controller.kubernetes.io/hash", &hash);
    }
    set_label(&mut revision, HASH_LABEL, hash);
    revision
}
