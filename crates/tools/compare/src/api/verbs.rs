//! Cases that use the verbs of one resource with their options, selectors and representations.

use super::resource::{Resource, name};
use crate::case::{Edit, JSON_PATCH, Request, STRATEGIC_PATCH, Step, merged, pointers};
use crate::random::Choose;
use objects::{Value, ValueExt, json};
use stdx::Rng;

pub(super) const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
/// Selects the objects of the case, because cases share the cluster.
pub(super) const OURS: &str = "labelSelector=case=${ns}";
pub(super) const OTHER_UID: &str = "00000000-0000-4000-8000-000000000000";
const FIRST_VERSION: &str = "${first.metadata.resourceVersion}";

const WRITE_OPTIONS: [&str; 5] =
    ["dryRun=All", "fieldValidation=Strict", "fieldValidation=Warn", "fieldValidation=Ignore", "pretty=true"];
/// These go only with a request that is otherwise valid, because the choice between two errors is not defined.
const WRONG_OPTIONS: [&str; 4] = ["dryRun=Some", "fieldValidation=Other", "fieldManager=a\tb", "force=true"];
const LABEL_SELECTORS: [&str; 16] = [
    "n",
    "!n",
    "n=1",
    "n==2",
    "n!=1",
    "n in (1, 3)",
    "n notin (1)",
    "n in ()",
    "n>1",
    "n<a",
    "n=",
    " n = 1 ",
    "n in 1",
    "a b",
    "",
    "n=1=2",
];
const LIST_OPTIONS: [&str; 12] = [
    "limit=0",
    "limit=-1",
    "limit=a",
    "continue=a",
    "resourceVersion=a",
    "resourceVersionMatch=Exact",
    "resourceVersionMatch=Other&resourceVersion=1",
    "resourceVersionMatch=Exact&resourceVersion=0",
    "resourceVersionMatch=Exact&resourceVersion=${first.metadata.resourceVersion}",
    "sendInitialEvents=true",
    "timeoutSeconds=a",
    "watch=false",
];
const WATCH_OPTIONS: [&str; 5] = [
    "",
    "sendInitialEvents=true",
    "resourceVersionMatch=NotOlderThan",
    "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true",
    "sendInitialEvents=false&resourceVersionMatch=NotOlderThan",
];

struct Verbs<'a> {
    resource: &'a Resource,
    object: Value,
    rng: &'a mut Rng,
}

pub(super) fn steps(resource: &Resource, rng: &mut Rng) -> Vec<Step> {
    let mut requests = vec![Request { accept: Some(TABLE.into()), ..resource.request("get", "none") }];
    if rng.chance(1, 3) {
        requests.push(Request::get(&resource.root()).about("discovery"));
    }
    if resource.objects.is_empty() {
        requests.push(resource.request("list", "").query(OURS));
    } else if resource.is_stored() {
        let labels = json!({"metadata": {"labels": {"case": "${ns}", "n": "1"}}});
        requests.extend(Verbs { resource, object: merged(rng.one(&resource.objects), &labels), rng }.sequence());
    } else {
        requests.extend([
            resource.request("list", ""),
            resource.create(rng.one(&resource.objects)).option(rng.one(&WRITE_OPTIONS)),
        ]);
    }
    requests.into_iter().map(Step::from).collect()
}

impl Verbs<'_> {
    /// Each kind keeps different parts of the metadata in a write to its status.
    fn metadata_through_status(&self) -> Option<Request> {
        self.resource.subresources.iter().find(|(subresource, _)| *subresource == "status")?;
        let metadata = json!({
            "labels": {"status": "a"}, "annotations": {"status": "a"}, "finalizers": ["example.com/status"],
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "a", "uid": OTHER_UID}],
        });
        let request = self.resource.request("patch", &format!("{}/status", name(&self.object)));
        Some(request.body(json!({"metadata": metadata})).dry_run().about("metadata through the status"))
    }

    fn sequence(&mut self) -> Vec<Request> {
        let second = json!({"metadata": {"name": format!("z{}", name(&self.object)), "labels": {"n": "2"}}});
        let mut requests = vec![
            self.create(),
            self.resource.create(self.object.clone()).save("first"),
            self.resource.create(merged(self.object.clone(), &second)),
        ];
        let plain = [self.named("update").edits(Vec::new()), self.named("patch").body(json!({}))];
        requests.push(self.rng.one(&plain).dry_run().option(self.rng.one(&WRONG_OPTIONS)));
        if self.resource.is_namespaced && self.rng.chance(1, 2) {
            let page = || self.resource.request("list", "").query(OURS).option("limit=1");
            let mut last = page().option("continue=${page.metadata.continue}");
            last.ignore.push("/metadata/continue".into());
            requests.extend([page().save("page"), last]);
        }
        let verbs = [
            Self::create,
            Self::get,
            Self::list,
            Self::list,
            Self::update,
            Self::patch,
            Self::patch,
            Self::strategic_patch,
        ];
        for verb in self.rng.some(verbs.repeat(2), 12) {
            requests.push(verb(self));
        }
        requests.extend(self.metadata_through_status());
        if self.rng.chance(1, 3) {
            requests.push(
                self.named("patch").body(json!({"metadata": {"finalizers": ["example.com/a"]}})).about("finalizers"),
            );
        }
        requests.extend([self.watch(), self.delete("delete"), self.delete("delete"), self.update()]);
        let finalizers = self.rng.item(json!([null, ["example.com/a", "example.com/b"]]));
        requests.push(
            self.named("patch").body(json!({"metadata": {"finalizers": finalizers}})).about("finalizers").dry_run(),
        );
        let is_namespace = self.resource.kind == "Namespace";
        requests.push(if is_namespace {
            self.resource.request("deletecollection", "").query(OURS).dry_run()
        } else {
            self.delete("deletecollection")
        });
        requests
    }

    fn named(&self, verb: &str) -> Request {
        self.resource.request(verb, name(&self.object))
    }

    fn with_write_option(&mut self, request: Request) -> Request {
        if self.rng.chance(1, 3) { request.option(self.rng.one(&WRITE_OPTIONS)) } else { request }
    }

    fn represented(&mut self, request: Request, metadata: &str) -> Request {
        match self.rng.below(4) {
            0 => {
                let option = self.rng.one(&["", "includeObject=None", "includeObject=Object", "includeObject=Other"]);
                Request { accept: Some(TABLE.into()), ..request }.about("table").option(option)
            }
            1 => {
                let accept = self.rng.one(&[metadata, metadata, "*/*", "text/html", "text/html, application/json"]);
                Request { accept: Some(accept.into()), ..request }.about(accept)
            }
            _ => request,
        }
    }

    /// A change to what identifies an object, or to what only the server sets.
    fn odd_edit(&mut self) -> (String, Edit) {
        let choice = self.rng.item(json!([
            ["/metadata/uid", OTHER_UID],
            ["/metadata/resourceVersion", "1"],
            ["/metadata/resourceVersion", ""],
            ["/metadata/namespace", "other"],
            ["/metadata/namespace", ""],
            ["/metadata/generation", 7],
            ["/unknown", 1],
            ["/metadata/creationTimestamp", "2020-01-01T00:00:00Z"],
            ["/metadata/deletionTimestamp", "2020-01-01T00:00:00Z"],
            ["/kind", "Other"],
            ["/kind", null],
            ["/apiVersion", "v9"],
            ["/metadata/name", ""],
            ["/metadata/name", "A:b"],
            ["/metadata/name", "1.a"],
            ["/metadata/name", "a".repeat(64)],
            ["/metadata/labels/n", "3"],
            ["/metadata/finalizers", ["a"]],
        ]));
        let pointer = choice[0].as_str().unwrap_or_default();
        (format!("{pointer}={:.24}", choice[1].to_string()), Edit::set(pointer, choice[1].clone()))
    }

    fn create(&mut self) -> Request {
        let (about, edit) = self.odd_edit();
        let text = self.object.to_string();
        let create = |body: Value| self.resource.create(body);
        let request = match self.rng.below(9) {
            0 => create(merged(self.object.clone(), &json!({"metadata": {"name": null, "generateName": "a-"}})))
                .about("generateName"),
            1 => create(text.replacen("\"labels\":", "\"labels\":{},\"labels\":", 1).into()).about("duplicate key"),
            2 => {
                let content_type = self.rng.one(&["application/yaml", "text/plain", "application/json; charset=utf-8"]);
                create(text.into()).typed(content_type).about(content_type)
            }
            3 => {
                let body = self.rng.one(&["", "{", "[]", "{}"]);
                create(body.into()).about(&format!("body={body}"))
            }
            _ => create(edit.applied_to(&self.object)).about(&about),
        };
        self.with_write_option(request).dry_run()
    }

    fn get(&mut self) -> Request {
        self.represented(self.named("get"), METADATA)
    }

    fn selected(&mut self, verb: &str) -> Request {
        let request = self.resource.request(verb, "");
        match self.rng.below(3) {
            0 => request.option(&format!("{OURS},{}", self.rng.one(&LABEL_SELECTORS))),
            1 => {
                let mut paths = pointers(&self.object);
                paths.retain(|path| path.matches('/').count() <= 2);
                paths.extend(["/metadata/name", "/metadata/namespace", "/status/phase"].map(String::from));
                if !self.resource.selectable.is_empty() && self.rng.chance(2, 3) {
                    paths =
                        self.resource.selectable.iter().map(|path| format!("/{}", path.replace('.', "/"))).collect();
                    // A controller is still changing this one.
                    paths.retain(|path| path != "/status/replicas");
                    paths.push("/metadata/name".into());
                }
                let path = self.rng.one(&paths);
                let value =
                    self.object.pointer(&path).and_then(Value::as_str).filter(|text| text.len() < 40).unwrap_or("");
                let operator = self.rng.one(&["=", "==", "!=", "=", " in "]);
                request.query(OURS).option(&format!("fieldSelector={}{operator}{value}", path[1..].replace('/', ".")))
            }
            _ => request.query(OURS),
        }
    }

    fn list(&mut self) -> Request {
        if self.rng.chance(1, 4) {
            return self.resource.request("list", "").query(OURS).option(self.rng.one(&LIST_OPTIONS));
        }
        if self.rng.chance(1, 2) {
            return self.selected("list");
        }
        let mut request = self.resource.request("list", "").query(OURS);
        if self.rng.chance(1, 4) {
            request.path = request.path.replace("/namespaces/${ns}/", "/");
        }
        self.represented(request, METADATA_LIST)
    }

    fn watch(&mut self) -> Request {
        let request = if self.rng.chance(2, 3) {
            self.selected("watch").query(&format!("resourceVersion={FIRST_VERSION}"))
        } else {
            self.resource.request("watch", "").option(self.rng.one(&WATCH_OPTIONS))
        };
        let mut request = request.query("watch=true&timeoutSeconds=1");
        if !request.path.contains("fieldSelector") || !self.resource.controlled.is_empty() {
            // The order of events of different objects is not defined.
            let by_name = format!("fieldSelector=metadata.name={}", name(&self.object));
            request.path = request.path.replace("fieldSelector=", &format!("{by_name},"));
            request = if request.path.contains("fieldSelector") { request } else { request.query(&by_name) };
        }
        request.ignore.push("/metadata/annotations/kubernetes.io~1initial-events-list-blueprint".into());
        request
    }

    fn update(&mut self) -> Request {
        let (about, edit) = self.odd_edit();
        let request = match self.rng.below(5) {
            0 => self.named("update").body(self.object.clone()).about("as created").dry_run(),
            1 => {
                let name = format!("y{}", name(&self.object));
                let object = merged(self.object.clone(), &json!({"metadata": {"name": name}}));
                self.resource.request("update", &name).body(object).about("missing").dry_run()
            }
            2 => self.named("update").edits(vec![Edit::set("/metadata/labels/n", self.rng.one(&["1", "3"]))]),
            _ => self.named("update").edits(vec![edit]).about(&about).dry_run(),
        };
        self.with_write_option(request)
    }

    fn patch(&mut self) -> Request {
        let (about, edit) = self.odd_edit();
        let request = self.named("patch");
        let request = match self.rng.below(7) {
            0 => request.body(json!({"metadata": {"labels": {"n": self.rng.item(json!([null, "1", "3"]))}}})),
            1 => request.body(edit.applied_to(&json!({"metadata": {}}))).about(&about).dry_run(),
            2 => request.body(self.rng.one(&self.resource.objects)).about("another sample").dry_run(),
            3 => {
                let content_type =
                    self.rng.one(&[crate::case::MERGE_PATCH, JSON_PATCH, STRATEGIC_PATCH, "application/json"]);
                let body = self.rng.one(&["", "{", "{}", "[]", "[{}]"]);
                // No write option: Kubernetes rejects a list with 400, but with 422 under `fieldValidation=Ignore`.
                return request.typed(content_type).body(body.into()).about(&format!("{content_type} body={body}"));
            }
            _ => {
                let paths =
                    ["/metadata/labels/n", "/metadata/labels/a~1b", "/metadata/labels/case", "/metadata/none/a"];
                let op = self.rng.one(&["add", "remove", "replace", "move", "copy", "test", "other"]);
                let patch =
                    json!([{"op": op, "path": self.rng.one(&paths), "from": self.rng.one(&paths), "value": "1"}]);
                request.typed(JSON_PATCH).about(&patch.to_string()).body(patch).dry_run()
            }
        };
        self.with_write_option(request)
    }

    /// Merges another sample into the object, or the object itself with a directive.
    fn strategic_patch(&mut self) -> Request {
        let request = self.named("patch").typed(STRATEGIC_PATCH).about("strategic").dry_run();
        if self.rng.chance(1, 3) {
            return request.body(self.rng.one(&self.resource.objects));
        }
        let mut patch = self.object.clone();
        let mut places = pointers(&patch);
        places.retain(|at| at != "/metadata" && takes_directives(&patch, at));
        let at = self.rng.one(&places);
        let (parent, field) = at.rsplit_once('/').unwrap_or_default();
        let (pointer, directive) = match (patch.pointer(&at).cloned().unwrap_or_default(), self.rng.chance(1, 2)) {
            (Value::Object(members), true) if field == "strategy" || parent.ends_with("/volumes") => {
                (format!("{at}/$retainKeys"), Value::from_iter(members.keys().cloned()))
            }
            (Value::Array(items), true) => (at.clone(), items.into_iter().rev().collect()),
            (Value::Array(items), false) => {
                Edit::Remove(at.clone()).apply(&mut patch);
                let directive = if field == "finalizers" { "deleteFromPrimitiveList" } else { "setElementOrder" };
                (format!("{parent}/${directive}~1{field}"), items.into_iter().rev().collect())
            }
            _ => (format!("{at}/$patch"), self.rng.one(&["replace", "delete"]).into()),
        };
        let about = format!("{pointer}={:.12}", directive.to_string());
        Edit::Set(pointer, directive).apply(&mut patch);
        request.about(&about).body(patch)
    }

    fn delete(&mut self, verb: &str) -> Request {
        let mut options = self.rng.item(json!([
            {}, {}, {"propagationPolicy": "Background"}, {"propagationPolicy": "Foreground"}, {"propagationPolicy": "Orphan"},
            {"propagationPolicy": "Other"}, {"orphanDependents": true}, {"orphanDependents": false},
            {"orphanDependents": true, "propagationPolicy": "Orphan"}, {"gracePeriodSeconds": 5}, {"gracePeriodSeconds": -1},
            {"preconditions": {"uid": OTHER_UID}}, {"preconditions": {"resourceVersion": "1"}}, {"dryRun": ["Some"]},
        ]));
        let request = match verb {
            "delete" => self.named(verb),
            _ if options == json!({}) => self.selected(verb),
            _ => self.resource.request(verb, "").query(OURS),
        };
        let request = request.about(&options.to_string());
        // The garbage collector and other controllers would race with the next step.
        let is_immediate = self.resource.controlled.is_empty()
            && ["{}", r#"{"propagationPolicy":"Background"}"#].contains(&options.to_string().as_str());
        if is_immediate {
            return request.body(options);
        }
        options.default_to("dryRun", json!(["All"]));
        request.body(options).dry_run()
    }
}

/// Directives have no defined meaning in a list that a patch replaces.
fn takes_directives(object: &Value, pointer: &str) -> bool {
    const MERGED: [&str; 7] =
        ["/containers", "/initContainers", "/volumes", "/volumeMounts", "/env", "/webhooks", "/metadata/finalizers"];
    let mut parents = pointer.match_indices('/').map(|(end, _)| &pointer[..end]).chain([pointer]);
    parents.all(|at| object.pointer(at).is_some_and(Value::is_object) || MERGED.iter().any(|list| at.ends_with(list)))
}
