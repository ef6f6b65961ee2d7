//! Server-side apply and `metadata.managedFields`.
//!
//! An object has managed fields only from its first apply on. Rules:
//! kubernetes.io/docs/reference/using-api/server-side-apply.

mod creator;
mod merge;
mod set;
mod shape;
#[cfg(test)]
mod tests;

pub use set::FieldSet;
pub use shape::Shape;

use merge::{claimed, compare, everything};
use objects::views::{ManagedFieldsEntry, Object};
use objects::{FieldError, FieldErrors, Status, Value, ValueExt, json};

pub const PATH: &str = "metadata.managedFields";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The oldest entries of further updaters are merged.
const UPDATERS_MAX: usize = 10;
/// The fields of `metadata` that can have a manager.
const MANAGED_METADATA: [&str; 5] =
    ["f:annotations", "f:finalizers", "f:generateName", "f:labels", "f:ownerReferences"];

/// Who writes, and to what.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub manager: &'a str,
    pub api_version: &'a str,
    pub subresource: &'a str,
    /// Empty if unknown.
    pub time: &'a str,
    pub shape: Shape<'a>,
    /// The kind has a `status` subresource.
    pub has_status: bool,
    /// The only earlier writer of an object without managed fields, if that is known.
    pub creator: Option<&'a str>,
}

struct Entry {
    /// The entry without its fields.
    head: Value,
    fields: FieldSet,
}

/// `None` if an entry is malformed.
fn entries_of(object: &Value) -> Option<Vec<Entry>> {
    let entry = |entry: &Value| {
        let head = copy_except(entry, "fieldsV1");
        let fields = entry.get("fieldsV1").map_or(Some(FieldSet::default()), FieldSet::parse)?;
        ["Apply", "Update"]
            .contains(&ManagedFieldsEntry::of(&head).operation())
            .then_some(Entry { head, fields: FieldSet { is_member: false, ..fields } })
    };
    object.items(PATH).iter().map(entry).collect()
}

fn store(mut entries: Vec<Entry>, object: &mut Value) {
    entries.retain(|entry| !entry.fields.is_empty());
    entries.sort_by_cached_key(|entry| {
        ["operation", "time", "manager", "apiVersion", "subresource"].map(|field| entry.head.text(field).to_string())
    });
    let first = entries.partition_point(|entry| ManagedFieldsEntry::of(&entry.head).operation() == "Apply");
    while entries.len() - first > UPDATERS_MAX {
        let merged = entries.remove(first + 1);
        entries[first].fields.add(merged.fields);
        entries[first].head["manager"] = "ancient-changes".into();
    }
    let render = |Entry { mut head, fields }: Entry| {
        (head["fieldsType"], head["fieldsV1"]) = ("FieldsV1".into(), fields.to_json());
        head
    };
    match entries.is_empty() {
        true => drop(object.remove_at(PATH)),
        false => object.set(PATH, entries.into_iter().map(render).collect::<Value>()),
    }
}

fn conflict(conflicts: Vec<(&Value, FieldSet)>) -> Status {
    let mut causes = FieldErrors::default();
    for (head, fields) in conflicts {
        let subresource = ManagedFieldsEntry::of(head)
            .subresource()
            .map(|name| format!(" with subresource {name:?}"))
            .unwrap_or_default();
        let version = if ManagedFieldsEntry::of(head).operation() == "Update" {
            format!(" using {}", Object::of(head).api_version())
        } else {
            String::new()
        };
        let (message, mut paths) =
            (format!("conflict with {:?}{subresource}{version}", ManagedFieldsEntry::of(head).manager()), Vec::new());
        fields.paths("", &mut paths);
        causes.0.extend(paths.into_iter().map(|path| FieldError {
            path,
            reason: "FieldManagerConflict",
            message: message.clone(),
        }));
    }
    let (n, plural) = (causes.0.len(), if causes.0.len() == 1 { "" } else { "s" });
    causes.0.truncate(objects::json::FINDINGS_MAX);
    let listed: Vec<String> = causes.0.iter().map(|cause| format!("{}: {}", cause.message, cause.path)).collect();
    Status {
        causes,
        ..Status::new(409, "Conflict", format!("Apply failed with {n} conflict{plural}: {}", listed.join("\n")))
    }
}

impl Writer<'_> {
    fn head(&self, operation: &str) -> Value {
        let fields = [
            ("manager", self.manager),
            ("operation", operation),
            ("apiVersion", self.api_version),
            ("subresource", self.subresource),
            ("time", self.time),
        ];
        fields.into_iter().filter(|(_, text)| !text.is_empty()).collect()
    }

    /// Removes this writer's entry, and returns its fields.
    fn take(&self, operation: &str, entries: &mut Vec<Entry>) -> FieldSet {
        let is_own = |entry: &Entry| {
            ["manager", "operation", "subresource"].map(|field| entry.head.text(field))
                == [self.manager, operation, self.subresource]
                && (operation == "Apply" || Object::of(&entry.head).api_version() == self.api_version)
        };
        entries.iter().position(is_own).map(|at| entries.remove(at).fields).unwrap_or_default()
    }

    /// The part of a set that this writer can manage.
    fn scoped(&self, mut set: FieldSet) -> FieldSet {
        set.is_member = false;
        set.children.retain(|step, child| match step.as_str() {
            "f:apiVersion" | "f:kind" => false,
            // No write changes the spec of a signing request.
            "f:spec" if self.api_version == "certificates.k8s.io/v1" => false,
            "f:metadata" => {
                child.is_member = false;
                child.children.retain(|step, _| MANAGED_METADATA.contains(&step.as_str()));
                !child.is_empty()
            }
            step => !self.has_status || (step == "f:status") == (self.subresource == "status"),
        });
        set
    }

    /// The fields of a client-side apply whose values have not changed since.
    fn client_side(&self, live: &Value) -> Option<FieldSet> {
        let applied: Value = live.annotation(LAST_APPLIED)?.parse().ok()?;
        let (mut fields, (changed, removed)) =
            (claimed(self.shape, &applied).ok()?, compare(self.shape, &applied, live));
        fields.remove(&changed);
        fields.remove(&removed);
        fields.add(claimed(self.shape, &json!({"metadata": {"annotations": {LAST_APPLIED: ""}}})).ok()?);
        Some(self.scoped(fields))
    }

    /// The managers of an object that has never been applied. kubectl later takes over the entry of client-side apply,
    /// so that entry must not include fields that others have set.
    fn first_entries(&self, live: Object) -> Vec<Entry> {
        let main = Writer {
            subresource: "",
            time: live.metadata().member("creationTimestamp").as_str().unwrap_or_default(),
            ..*self
        };
        let (kubectl, mut rest) = (
            main.client_side(&live.tree()).unwrap_or_default(),
            main.scoped(creator::of_stored(self.shape, &live.tree())),
        );
        rest.remove(&kubectl);
        vec![
            Entry { head: Writer { manager: "kubectl-client-side-apply", ..main }.head("Update"), fields: kubectl },
            Entry {
                head: Writer { manager: self.creator.unwrap_or("before-first-apply"), ..main }.head("Update"),
                fields: rest,
            },
        ]
    }

    /// Applies a configuration to `live`, which is null for a new object. `accept` brings the result into the stored
    /// form, so that another spelling of a value is not a change.
    pub fn apply(
        &self,
        live: &Value,
        config: &Value,
        force: bool,
        accept: impl FnOnce(Value) -> Result<Value, Status>,
    ) -> Result<Value, Status> {
        if !config.items(PATH).is_empty() {
            return Err(Status::bad_request("metadata.managedFields must be nil").at(PATH));
        }
        let wanted = claimed(self.shape, config)
            .map_err(|why| Status::bad_request(format!("the configuration cannot be applied: {why}")))?;
        let mut entries = entries_of(live)
            .filter(|entries| !entries.is_empty())
            .unwrap_or_else(|| self.first_entries(Object::of(live)));
        let (released, mut merged) = (self.take("Apply", &mut entries), without_entries(live));
        merge::merge(self.shape, &mut merged, config);
        let mut emptied = FieldSet::default();
        if !released.is_empty() {
            // An empty list claims nothing, but it stays.
            let mut owned = everything(self.shape, config);
            entries.iter().for_each(|entry| owned.add(entry.fields.clone()));
            owned.put("f:metadata".into(), FieldSet::MEMBER);
            emptied = merge::prune(self.shape, &mut merged, &released, &owned, &wanted);
        }
        // They are written again below.
        merged.remove_at(PATH);
        let mut object = accept(merged)?;
        let (wanted, (mut changed, removed)) = (self.scoped(wanted), compare(self.shape, live, &object));
        // A zero value in the configuration removes the field.
        changed.add(removed.common_leaves(&wanted));
        let changed = self.scoped(changed);
        let mut contested = changed.clone();
        if let Some(own) = self.client_side(live).filter(|_| self.manager == "kubectl") {
            contested.remove(&own);
            Object::edit(&mut object).metadata().annotations().insert(LAST_APPLIED, format!("{config}\n"));
        }
        let conflicts: Vec<_> = entries
            .iter()
            .map(|entry| (&entry.head, entry.fields.common(&contested)))
            .filter(|(_, fields)| !fields.is_empty())
            .collect();
        if !force && !conflicts.is_empty() {
            return Err(conflict(conflicts));
        }
        let mut removed = self.scoped(removed);
        // As in Kubernetes, a struct that lost its last field keeps its managers.
        removed.remove(&emptied);
        for entry in &mut entries {
            entry.fields.remove(&changed);
            entry.fields.remove(&removed);
        }
        entries.push(Entry { head: self.head("Apply"), fields: wanted });
        store(entries, &mut object);
        Ok(object)
    }

    /// Gives all fields of a new object to its creator.
    pub fn create(&self, object: &mut Value) {
        let fields = self.scoped(creator::of_new(self.shape, object));
        store(vec![Entry { head: self.head("Update"), fields }], object);
    }

    /// Gives the fields that another kind of write changes to its writer. A client can replace the entries, or remove
    /// them with `[{}]`.
    pub fn update(&self, old: &Value, new: &mut Value) {
        let is_reset = new.at(PATH) == &json!([{}]);
        let given = entries_of(new).filter(|entries| !entries.is_empty());
        let mut entries = given.or_else(|| entries_of(old).filter(|_| !is_reset)).unwrap_or_default();
        if !entries.is_empty() {
            let (changed, removed) = compare(self.shape, old, new);
            let (changed, removed) = (self.scoped(changed), self.scoped(removed));
            for entry in &mut entries {
                entry.fields.remove(&changed);
                entry.fields.remove(&removed);
            }
            if !changed.is_empty() {
                let mut fields = self.take("Update", &mut entries);
                fields.add(changed);
                entries.push(Entry { head: self.head("Update"), fields });
            }
        }
        store(entries, new);
    }
}

/// Restores the times of `old` if they are the only difference, so that applying the same again is no write.
pub fn keep_times(old: &Value, new: &mut Value) {
    let timeless = |object: &Value| {
        let mut entries = object.items(PATH).to_vec();
        entries.iter_mut().for_each(|entry| ManagedFieldsEntry::edit(entry).time().remove());
        entries.sort_by_cached_key(Value::to_string);
        entries
    };
    fn without<'a>(object: &'a Value, field: &'a str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        object.as_object().into_iter().flatten().filter(move |(name, _)| *name != field)
    }
    let is_rest_equal = without(&old["metadata"], "managedFields").eq(without(&new["metadata"], "managedFields"))
        && without(old, "metadata").eq(without(new, "metadata"));
    if is_rest_equal && old.at(PATH) != new.at(PATH) && timeless(old) == timeless(new) {
        objects::strategy::restore(new, old, PATH);
    }
}

/// Merges a configuration into an object as an apply does, without managers.
pub fn merged(shape: Shape, live: &Value, config: &Value) -> Result<Value, String> {
    claimed(shape, config).map_err(|why| format!("the configuration cannot be applied: {why}"))?;
    let mut merged = live.clone();
    merge::merge(shape, &mut merged, config);
    Ok(merged)
}

/// A copy of an object without its managed fields, which can be half of it.
pub fn without_entries(object: &Value) -> Value {
    let mut copy = copy_except(object, "metadata");
    if let Some(metadata) = object.get("metadata") {
        Object::edit(&mut copy).metadata().set(copy_except(metadata, "managedFields"));
    }
    copy
}

fn copy_except(object: &Value, omitted: &str) -> Value {
    let Some(fields) = object.as_object() else { return object.clone() };
    let mut copy = objects::Map::new();
    copy.extend(fields.iter().filter(|(name, _)| *name != omitted).map(|(name, value)| (name.clone(), value.clone())));
    copy.into()
}
