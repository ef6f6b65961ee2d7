//! Cases that define a custom resource, and then use it.

use super::resource::{EDIT_VERBS, Resource, Update};
use super::types::Types;
use super::verbs::TABLE;
use super::{apply, schemas, subresources, verbs};
use crate::case::{Edit, Request, Step, merged};
use crate::random::Choose;
use objects::{Value, ValueExt, json};
use stdx::Rng;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const GROUP: &str = "${ns}.example.com";
const NAME: &str = "${ns}";
const SCHEMA: &str = "/spec/versions/0/schema/openAPIV3Schema";

pub(super) fn case(types: &Types, rng: &mut Rng) -> (String, Vec<Step>) {
    let family = rng.below(10);
    let definition = definition(family < 3, rng);
    let versions =
        Vec::from_iter(definition.items("spec.versions").iter().map(|version| resource(&definition, version, rng)));
    let mut steps = Vec::from_iter((0..5).map(|_| odd_definition(&definition, rng)));
    steps.extend([define(definition.clone()).into(), Step::Established(path("things"))]);
    let (about, more) = match family {
        0..3 => ("values", values(&versions, rng)),
        3..6 => ("apply", apply::steps(&versions, types, rng)),
        6 => ("verbs", verbs::steps(&versions[0], rng)),
        7 => ("subresources", subresources::steps(&versions[0], rng)),
        8 => ("names", names(&versions[0], rng)),
        _ => ("changes", changes(&definition, &versions[0], rng)),
    };
    steps.extend(more);
    (format!("custom {about}"), steps)
}

fn path(plural: &str) -> String {
    format!("{DEFINITIONS}/{plural}.{GROUP}")
}

/// Compares only the status code and the warnings. The cases for built-in kinds compare the bodies of definitions.
fn without_body(request: Request) -> Request {
    Request { ignore: vec![String::new()], ..request }
}

fn define(definition: Value) -> Request {
    without_body(Request::new("POST", DEFINITIONS, definition).about("define"))
}

/// With `own_default`, a second version has a default that the first lacks.
fn definition(own_default: bool, rng: &mut Rng) -> Value {
    let mut spec = schemas::object(rng.one(&[0, 1, 1, 2]), rng);
    spec["properties"]["n"] = json!({"type": "integer"});
    let status = json!({"type": "object", "properties": {"n": {"type": "integer"}, "s": {"type": "string"}}});
    let status = merged(status, &rng.item(json!([{}, {}, {"default": {"n": 1}}, {"required": ["s"]}])));
    let root = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    let root = merged(root, &rng.item(json!([
        {}, {}, {}, {"x-kubernetes-preserve-unknown-fields": true}, {"required": ["spec"]},
        {"properties": {"metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 12}}}}},
        {"x-kubernetes-validations": [{"rule": "self.metadata.name.startsWith('c') && self.kind == 'Thing'"}]},
    ])));
    let scale =
        json!({"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n", "labelSelectorPath": ".status.s"});
    let mut first = rng
        .optional_fields(&json!({"selectableFields": [[{"jsonPath": ".spec.n"}]], "deprecated": [false, false, true]}));
    first["subresources"] = rng.item(json!([{}, {"status": {}}, {"scale": scale}, {"status": {}, "scale": scale}]));
    first["additionalPrinterColumns"] = (0..rng.below(4)).map(|i| column(i, rng)).collect();
    first["schema"] = json!({"openAPIV3Schema": root});
    let mut versions = vec![merged(first, &json!({"name": "v1", "served": true, "storage": true}))];
    if rng.chance(1, 3) {
        let mut second = merged(versions[0].clone(), &json!({"name": rng.one(&["v2", "v1beta1"]), "storage": false}));
        let property = if own_default { json!({"type": "string", "default": "a"}) } else { json!({"type": "string"}) };
        second.set("schema.openAPIV3Schema.properties.spec.properties.e", property);
        versions.insert(rng.below(2) as usize, second);
    }
    let names = json!({"plural": "things", "kind": "Thing", "shortNames": ["th"], "categories": ["stuff"]});
    let spec =
        json!({"group": GROUP, "scope": rng.one(&["Namespaced", "Cluster"]), "names": names, "versions": versions});
    json!({"metadata": {"name": format!("things.{GROUP}")}, "spec": spec})
}

fn column(i: u64, rng: &mut Rng) -> Value {
    let paths = [
        ".spec.a",
        ".spec.b",
        ".spec.n",
        ".spec.a[0]",
        ".spec.a[*].k",
        ".spec.b[?(@.k==\"a\")].p",
        ".spec['c-d']",
        ".spec.none",
        ".spec.b[-1:]",
    ];
    let ty = rng.one(&["string", "string", "integer", "number", "boolean", "date"]);
    json!({"name": format!("{ty} {i}"), "type": ty, "jsonPath": rng.one(&paths), "priority": rng.below(2)})
}

fn resource(definition: &Value, version: &Value, rng: &mut Rng) -> Resource {
    let (api_version, properties) =
        (format!("{GROUP}/{}", version.text("name")), version.at("schema.openAPIV3Schema.properties"));
    let mut object = || {
        let [spec, status] = ["spec", "status"].map(|part| schemas::instance(&properties[part], rng));
        json!({"apiVersion": api_version, "kind": "Thing", "metadata": {"name": NAME}, "spec": spec, "status": status})
    };
    let objects = vec![object(), object(), object()];
    let statuses = [json!({"n": 2, "s": "a=b"}), json!({"n": -1, "s": "a"}), json!({"s": 1}), json!({"unknown": 1})];
    let subresources = ["status", "scale"].into_iter().filter(|name| version["subresources"][name].is_object());
    Resource {
        api_version,
        kind: "Thing",
        plural: "things",
        shape: version.at("schema.openAPIV3Schema").clone(),
        is_namespaced: definition.text("spec.scope") == "Namespaced",
        verbs: vec!["update"],
        subresources: subresources.map(|name| (name, EDIT_VERBS)).collect(),
        objects,
        updates: statuses.map(|value| Update { object: 0, subresource: "status", pointer: "/status", value }).into(),
        ..Resource::default()
    }
}

fn odd_definition(definition: &Value, rng: &mut Rng) -> Step {
    let (at, patch) = schemas::odd_keyword(definition.pointer(SCHEMA).unwrap_or(&Value::Null), rng);
    let mut definition = definition.clone();
    if let Some(node) = definition.pointer_mut(&format!("{SCHEMA}{at}")) {
        *node = merged(node.take(), &patch);
    }
    define(definition).about(&patch.to_string()).dry_run().into()
}

fn describe(edit: &Edit) -> String {
    match edit {
        Edit::Set(at, value) => format!("{at}={:.40}", value.to_string()),
        Edit::Remove(at) => format!("{at} absent"),
    }
}

/// Odd objects in creations and updates, and the stored object in each version.
fn values(versions: &[Resource], rng: &mut Rng) -> Vec<Step> {
    let (resource, mut requests) = (&versions[0], Vec::new());
    for _ in 0..14 {
        let object = rng.one(&resource.objects);
        let edit = schemas::odd_edit(&object, rng);
        let option = rng.one(&["", "", "", "fieldValidation=Strict"]);
        requests.push(resource.create(edit.applied_to(&object)).about(&describe(&edit)).option(option).dry_run());
    }
    requests.push(resource.create(resource.objects[0].clone()));
    for version in versions {
        requests.extend(updates(version, rng).into_iter().map(|update| mark_own_default(update, version)));
        requests.extend([
            version.request("get", NAME),
            Request { accept: Some(TABLE.into()), ..version.request("list", "") }.about("table"),
        ]);
    }
    requests.into_iter().map(Step::from).collect()
}

/// On Kubernetes, `oldSelf` lacks a default that the storage version lacks. The ledger finds this in the description.
fn mark_own_default(update: Request, version: &Resource) -> Request {
    let spec = version.shape.at("properties.spec");
    let rule = spec["x-kubernetes-validations"][0].text("rule");
    let compares_all = rule.ends_with("== oldSelf") || rule.ends_with("== self");
    if compares_all && spec.at("properties.e.default").is_string() {
        update.about("comparing an own default")
    } else {
        update
    }
}

fn updates(resource: &Resource, rng: &mut Rng) -> Vec<Request> {
    let mut edits = Vec::from_iter((0..5).map(|_| schemas::odd_edit(&resource.objects[0], rng)));
    edits.extend(["spec", "status"].map(|part| Edit::Set(format!("/{part}"), resource.objects[1][part].clone())));
    edits.push(Edit::set("/metadata/labels", json!({"a": "b"})));
    let update = |edit: Edit| {
        let is_unchanged = edit.applied_to(&resource.objects[0]) == resource.objects[0];
        let request = resource.request("update", NAME).about(&describe(&edit)).edits(vec![edit]).dry_run();
        if is_unchanged { request.about("unchanged") } else { request }
    };
    edits.into_iter().map(update).collect()
}

/// A second definition in the group, whose names may be taken.
fn names(first: &Resource, rng: &mut Rng) -> Vec<Step> {
    let taken = rng.item(json!([
        {}, {"kind": "Thing"}, {"kind": "ThingList"}, {"listKind": "Thing"}, {"singular": "thing"}, {"singular": "th"},
        {"shortNames": ["o", "th"]}, {"shortNames": ["things"]}, {"categories": ["stuff"]},
    ]));
    let version =
        json!({"name": "v3", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "others", "kind": "Other"});
    let second = |names: Value| json!({"metadata": {"name": format!("others.{GROUP}")}, "spec": {"group": GROUP, "scope": "Cluster", "names": names, "versions": [version]}});
    let observe =
        || [Step::Established(path("others")), Request::get(&format!("/apis/{GROUP}/v3/others")).about("list").into()];
    let mut steps = vec![
        Request::get(&first.root()).about("discovery").into(),
        Request::get(&format!("/apis/{GROUP}")).about("discovery").into(),
    ];
    if rng.chance(1, 3) {
        steps.extend([define(second(names)).into(), Step::Established(path("others"))]);
        steps.push(without_body(Request::merge(&path("others"), json!({"spec": {"names": taken}}))).into());
    } else {
        steps.push(define(second(merged(names, &taken))).into());
    }
    steps.extend(observe());
    steps.extend([without_body(Request::new("DELETE", &path("things"), Value::Null)).into(), Step::Sleep(2)]);
    steps.extend(observe());
    steps
}

/// The definition changes while an object exists.
fn changes(definition: &Value, resource: &Resource, rng: &mut Rng) -> Vec<Step> {
    let spec = format!("{SCHEMA}/properties/spec");
    let versions = definition.items("spec.versions");
    let switched =
        versions.iter().map(|version| merged(version.clone(), &json!({"storage": version["storage"] == false})));
    let edits = [
        Edit::Remove(format!("{spec}/properties/b")),
        Edit::Set(format!("{spec}/properties/f"), json!({"type": "string", "default": "a"})),
        Edit::Set(format!("{spec}/properties/n/maximum"), json!(1)),
        Edit::Set(format!("{spec}/properties/n/type"), json!("string")),
        Edit::Set(format!("{spec}/required"), json!(["none"])),
        Edit::Set(format!("{spec}/properties/a/x-kubernetes-validations"), json!([{"rule": "false"}])),
        Edit::set("/spec/versions/0/served", false),
        Edit::set("/spec/versions", Value::from_iter(switched)),
        Edit::Remove("/spec/versions/1".into()),
        Edit::Remove("/spec/versions/0/subresources".into()),
    ];
    let edit = rng.one(&edits);
    let change = without_body(
        Request::new("PUT", &path("things"), Value::Null).about("redefine").about(&describe(&edit)).edits(vec![edit]),
    );
    let mut steps =
        vec![resource.create(resource.objects[0].clone()).into(), change.into(), Step::Established(path("things"))];
    steps.push(resource.request("get", NAME).into());
    steps.extend(updates(resource, rng).into_iter().map(Step::from));
    steps
}
