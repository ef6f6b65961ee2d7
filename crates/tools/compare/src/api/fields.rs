//! Cases that vary one field of a valid object, in creations and in updates.

use super::resource::{Resource, name};
use super::types::Types;
use crate::case::{Edit, JSON_PATCH, Request, Step, children};
use crate::coverage::Measure;
use crate::random::Choose;
use objects::Value;
use std::collections::BTreeMap;
use stdx::Rng;

const UPDATES: usize = 4;

/// An object of `Resource::objects`, possibly after one of `Resource::updates`.
#[derive(Clone, Copy)]
struct Sample {
    resource: usize,
    object: usize,
    update: Option<usize>,
}

/// A place in a sample where a field is, or could be.
struct Site {
    sample: Sample,
    pointer: String,
    is_set: bool,
}

/// The sites of each `TYPE.FIELD`.
#[derive(Default)]
pub(super) struct Fields(BTreeMap<String, Vec<Site>>);

impl Sample {
    fn value(self, resources: &[Resource]) -> Value {
        let resource = &resources[self.resource];
        let mut object = resource.objects[self.object].clone();
        if let Some(update) = self.update.map(|i| &resource.updates[i]) {
            Edit::set(update.pointer, update.value.clone()).apply(&mut object);
        }
        object
    }
}

impl Site {
    fn value(&self, resources: &[Resource]) -> Value {
        self.sample.value(resources).pointer(&self.pointer).cloned().unwrap_or_default()
    }
}

impl Fields {
    pub(super) fn index(resources: &[Resource], types: &Types) -> Fields {
        let mut fields = Fields::default();
        for (i, resource) in resources.iter().enumerate() {
            let objects = (0..resource.objects.len()).map(|object| (object, None, ""));
            let updates =
                resource.updates.iter().enumerate().map(|(n, update)| (update.object, Some(n), update.pointer));
            for (object, update, within) in objects.chain(updates) {
                let sample = Sample { resource: i, object, update };
                let mut add = |field: String, pointer: String, is_set: bool| {
                    if pointer.starts_with(within) {
                        fields.0.entry(field).or_default().push(Site { sample, pointer, is_set });
                    }
                };
                walk(types, &resource.shape, &sample.value(resources), "", &mut add);
            }
        }
        fields
    }

    /// The description and the steps of a case for the `n`-th field.
    pub(super) fn case(&self, n: u64, resources: &[Resource], types: &Types, rng: &mut Rng) -> (String, Vec<Step>) {
        // The factor is a prime, so that a short run also spreads over the kinds.
        let (field, sites) =
            self.0.iter().nth(n as usize % self.0.len() * 7_919 % self.0.len()).expect("it is in range");
        let (mut set, all) = (Vec::from_iter(sites.iter().filter(|site| site.is_set)), Vec::from_iter(sites));
        if set.is_empty() {
            set.clone_from(&all);
        }
        let mut candidates = if rng.chance(5, 6) { set.clone() } else { all };
        let is_pod = |site: &&Site| resources[site.sample.resource].kind == "Pod";
        if candidates.iter().any(is_pod) && rng.chance(1, 2) {
            candidates.retain(is_pod);
        }
        let site = rng.one(&candidates);
        let other = rng.one(&set).value(resources);
        let example = if site.is_set { site.value(resources) } else { other.clone() };

        let mut edits = Vec::from_iter(site.is_set.then(|| Edit::Remove(site.pointer.clone())));
        for value in [example.clone(), other].into_iter().chain(types.values(types.field(field), &example, rng)) {
            let edit = Edit::set(&site.pointer, value);
            if !edits.contains(&edit) {
                edits.push(edit);
            }
        }
        (format!("fields {}", resources[site.sample.resource].kind), steps(field, site.sample, edits, resources, rng))
    }
}

fn walk(types: &Types, field: &Value, value: &Value, pointer: &str, add: &mut impl FnMut(String, String, bool)) {
    let (ty, schema) = types.resolve(field);
    for (name, _) in schema["properties"].as_object().into_iter().flatten() {
        add(format!("{ty}.{name}"), format!("{pointer}/{name}"), value.get(name).is_some());
    }
    for (token, child) in children(value) {
        if let Some(inner) =
            schema["properties"].get(&token).or(schema.get("items")).or(schema.get("additionalProperties"))
        {
            walk(types, inner, child, &format!("{pointer}/{token}"), add);
        }
    }
}

fn steps(field: &str, sample: Sample, edits: Vec<Edit>, resources: &[Resource], rng: &mut Rng) -> Vec<Step> {
    let resource = &resources[sample.resource];
    let object = &resource.objects[sample.object];
    let mut steps = Vec::new();
    if let Some(update) = sample.update.map(|i| &resource.updates[i]) {
        steps.push(resource.create(object.clone()).into());
        for edit in edits {
            let request = resource.request("update", &format!("{}/{}", name(object), update.subresource));
            steps.push(probe(
                request.edits(vec![Edit::set(update.pointer, update.value.clone()), edit.clone()]),
                field,
                &edit,
            ));
        }
        return steps;
    }
    steps.extend(edits.iter().map(|edit| probe(resource.create(edit.applied_to(object)), field, edit)));
    if resource.is_stored() {
        steps.push(resource.create(object.clone()).into());
        for edit in rng.some(edits, UPDATES) {
            let request = if rng.chance(1, 2) {
                resource.request("update", name(object)).edits(vec![edit.clone()])
            } else {
                resource.request("patch", name(object)).typed(JSON_PATCH).body(edit.as_json_patch())
            };
            steps.push(probe(request, field, &edit));
        }
    }
    steps
}

/// A dry run that is described by its field and value.
fn probe(mut request: Request, field: &str, edit: &Edit) -> Step {
    let start = field.find(char::is_uppercase).unwrap_or(0);
    request.goals.push(Measure::Fields.of(field));
    let shown = match edit {
        Edit::Remove(_) => " absent".into(),
        Edit::Set(_, value) => {
            request.goals.extend((!value.is_null()).then(|| Measure::AcceptedFields.of(field)));
            format!("={:.40}", value.to_string())
        }
    };
    request.dry_run().about(&format!("{}{shown}", &field[start..])).into()
}
