//! Cases that send each verb, option and subresource of one resource through admission.
//!
//! Each request is valid, because the order of admission and other errors is not defined.

use super::resource::{EDIT_VERBS, Resource, Update, name};
use super::verbs::OURS;
use crate::admission::{MUTATED, probe};
use crate::case::{Case, Edit, JSON_PATCH, Part, Request, STRATEGIC_PATCH, Step, merged};
use crate::coverage::Goal;
use crate::random::Choose;
use anyhow::Result;
use objects::{Value, json};
use std::collections::BTreeSet;
use stdx::Rng;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WRITE_OPTIONS: [&str; 6] =
    ["", "", "fieldManager=other", "fieldValidation=Strict", "fieldValidation=Warn", "fieldValidation=Ignore"];
const DELETE_OPTIONS: [&str; 5] = [
    "gracePeriodSeconds=0",
    "gracePeriodSeconds=9",
    "propagationPolicy=Orphan",
    "orphanDependents=true",
    "orphanDependents=false",
];
const STREAM_OPTIONS: [&str; 4] = [
    "command=a&stdout=true",
    "command=a&command=b&container=c&stdin=1&tty=true",
    "stderr=false&stdin=yes",
    "stdout=0&stderr=1",
];
/// These kinds have more subresources or special cases, so each has this many more turns.
const FAVORITES: [(&str, usize); 5] = [("Pod", 6), ("Namespace", 2), ("Service", 1), ("Deployment", 1), ("Thing", 3)];

pub(crate) struct Generator(Vec<Resource>);

struct Builder<'a> {
    resource: &'a Resource,
    /// An index into `Resource::objects`.
    sample: usize,
    object: Value,
    rng: Rng,
    requests: Vec<Request>,
}

impl Generator {
    pub(crate) fn load() -> Result<Generator> {
        let mut resources = super::samples::load()?;
        resources.retain(|resource| !resource.objects.is_empty());
        resources.extend([true, false].map(custom_resource));
        for (kind, n) in FAVORITES {
            let favorite = resources.iter().find(|resource| resource.kind == kind).cloned();
            resources.extend(favorite.into_iter().flat_map(|resource| vec![resource; n]));
        }
        Ok(Generator(resources))
    }

    /// Each round over the kinds takes the minimal object, the full one or any sample.
    pub(crate) fn case(&self, seed: u64) -> Case {
        let (resource, mut rng) = (&self.0[seed as usize % self.0.len()], Rng::new(seed));
        let samples = [0, 1, rng.below(resource.objects.len() as u64) as usize];
        let sample = samples[seed as usize / self.0.len() % samples.len()].min(resource.objects.len() - 1);
        let object = merged(resource.objects[sample].clone(), &json!({"metadata": {"labels": {"case": "${ns}"}}}));
        let mut builder = Builder { resource, sample, object, rng, requests: Vec::new() };
        builder.build();

        let mut steps = match resource.kind {
            "Thing" => definition(resource),
            "Binding" => vec![unbound_pod().into()],
            _ => Vec::new(),
        };
        let groups = if builder.rng.chance(1, 3) { vec![MUTATED.to_string()] } else { Vec::new() };
        // A policy does not see these kinds, so a probe would be carried out.
        let is_probed =
            !resource.api_version.starts_with("admissionregistration") && !resource.kind.ends_with("Review");
        for request in builder.requests {
            steps.extend(is_probed.then(|| request.clone().by(probe::USER).about("as a probe").into()));
            steps.push(Request { groups: groups.clone(), ..request.by("${ns}") }.into());
        }
        Case { part: Part::Admission, seed, about: format!("admission {}", resource.kind), steps, observe: Vec::new() }
    }

    /// Each verb that admission can see.
    pub(crate) fn goals(&self) -> BTreeSet<Goal> {
        let is_read = |goal: &Goal| {
            let (verb, subresource) = (goal.name.split(' ').next(), goal.name.rsplit(' ').next());
            matches!(verb, Some("get" | "list" | "watch")) && !subresource.is_some_and(is_stream)
        };
        self.0.iter().flat_map(Resource::goals).filter(|goal| !is_read(goal)).collect()
    }
}

fn is_stream(subresource: &str) -> bool {
    ["attach", "exec", "portforward", "proxy"].contains(&subresource)
}

fn custom_resource(is_namespaced: bool) -> Resource {
    let api_version = "${ns}.example.com/v1";
    let minimal = json!({"apiVersion": api_version, "kind": "Thing", "metadata": {"name": "${ns}"}, "spec": {"n": 1}});
    Resource {
        api_version: api_version.into(),
        kind: "Thing",
        plural: "things",
        is_namespaced,
        verbs: vec!["create", "update", "patch", "delete", "deletecollection"],
        subresources: vec![("status", EDIT_VERBS), ("scale", EDIT_VERBS)],
        objects: vec![minimal.clone(), merged(minimal, &json!({"spec": {"s": "b", "unknown": 1}, "status": {"n": 3}}))],
        updates: vec![Update { object: 0, subresource: "status", pointer: "/status", value: json!({"n": 2}) }],
        ..Resource::default()
    }
}

fn unbound_pod() -> Request {
    let pod = json!({"metadata": {"name": "${ns}"}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
    Request { ignore: vec![String::new()], ..Request::new("POST", crate::controllers::PODS, pod) }
}

fn definition(resource: &Resource) -> Vec<Step> {
    let part =
        json!({"type": "object", "properties": {"n": {"type": "integer"}, "s": {"type": "string", "default": "a"}}});
    let version = |name: &str| {
        json!({
            "name": name, "served": true, "storage": name == "v1",
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": part, "status": part}}},
            "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"}},
        })
    };
    let definition = json!({"metadata": {"name": "things.${ns}.example.com"}, "spec": {
        "group": "${ns}.example.com", "scope": if resource.is_namespaced { "Namespaced" } else { "Cluster" },
        "names": {"plural": "things", "kind": "Thing"}, "versions": [version("v1"), version("v1beta2")],
    }});
    let define =
        Request { ignore: vec![String::new()], ..Request::new("POST", DEFINITIONS, definition).about("define") };
    vec![define.into(), Step::Established(format!("{DEFINITIONS}/things.${{ns}}.example.com"))]
}

impl Builder<'_> {
    fn build(&mut self) {
        if !self.resource.is_stored() {
            return self.write(self.resource.create(self.resource.objects[self.sample].clone()));
        }
        self.create();
        // Only a minimal object has no address to which Kubernetes would connect.
        if self.sample == 0 {
            self.connect();
        }
        self.update();
        for (subresource, verbs) in &self.resource.subresources {
            for verb in verbs.iter().filter(|verb| **verb != "get" && !is_stream(subresource)) {
                self.write_subresource(verb, subresource);
            }
        }
        self.delete();
    }

    fn named(&self, verb: &str, subresource: &str) -> Request {
        self.resource.request(verb, format!("{}/{subresource}", name(&self.object)).trim_end_matches('/'))
    }

    fn write(&mut self, request: Request) {
        let option = self.rng.one(&WRITE_OPTIONS);
        self.requests.push(request.option(option));
    }

    fn apply(&self, object: Value) -> Request {
        let apply = self.named("patch", "").typed(crate::case::APPLY_PATCH).about("apply").body(object);
        apply.query("fieldManager=other&force=true")
    }

    fn create(&mut self) {
        let generated = merged(self.object.clone(), &json!({"metadata": {"name": null, "generateName": "a-"}}));
        let system = json!({"metadata": {"creationTimestamp": "2020-01-01T00:00:00Z", "generation": 7}});
        let other = match self.rng.below(4) {
            0 if name(&self.object) == "${ns}" => self.resource.create(generated).about("generateName"),
            1 => self.resource.create(merged(self.object.clone(), &system)).about("with system fields"),
            2 => self.named("update", "").body(self.object.clone()).about("missing"),
            _ => self.apply(self.object.clone()).about("missing"),
        };
        self.requests.push(other.dry_run());
        self.write(self.resource.create(self.object.clone()));
    }

    fn connect(&mut self) {
        for (subresource, verbs) in self.resource.subresources.iter().filter(|(name, _)| is_stream(name)) {
            let verb = self.rng.one(verbs);
            let mut request = self.named(verb, subresource);
            let option = match *subresource {
                "portforward" => self.rng.one(&["", "ports=80", "ports=80&ports=81"]),
                "proxy" => {
                    let (port, path) =
                        (self.rng.one(&["", "", ":80"]), self.rng.one(&["", "/", "/metrics", "/a/b%20c/"]));
                    request.path = format!("{}{port}/proxy{path}", request.path.trim_end_matches("/proxy"));
                    request = request.about(&format!("{port}{path}"));
                    self.rng.one(&["", "a=b", "path=other"])
                }
                _ => self.rng.one(&STREAM_OPTIONS),
            };
            self.requests.push(request.option(option));
        }
    }

    fn update(&mut self) {
        let (label, labels) = (Edit::set("/metadata/labels/n", "1"), json!({"metadata": {"labels": {"n": "2"}}}));
        self.write(self.named("update", "").edits(vec![label.clone()]).dry_run());
        let patch = match self.rng.below(4) {
            0 if self.resource.kind != "Thing" => self.named("patch", "").typed(STRATEGIC_PATCH).body(labels),
            1 => self.named("patch", "").typed(JSON_PATCH).body(label.as_json_patch()),
            2 => self.named("patch", "").body(json!({})).about("nothing"),
            _ => self.named("patch", "").body(labels),
        };
        self.write(patch);
        self.requests.push(self.apply(self.object.clone()).dry_run());
    }

    fn write_subresource(&mut self, verb: &str, subresource: &str) {
        let request = self.named(verb, subresource);
        let metadata = json!({"name": name(&self.object)});
        let sample =
            self.resource.updates.iter().find(|one| one.subresource == subresource && one.object == self.sample);
        let edit = match subresource {
            "binding" => {
                let binding = request.body(json!({"metadata": metadata, "target": {"name": "none"}}));
                let is_bindable =
                    ["nodeName", "schedulingGates"].iter().all(|field| self.object["spec"][field].is_null());
                return self.requests.extend(is_bindable.then_some(binding));
            }
            "eviction" => {
                let options = self.rng.item(json!([null, {}, {"gracePeriodSeconds": 5}]));
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
                return self.write(request.body(merged(eviction, &json!({"deleteOptions": options}))).dry_run());
            }
            "token" => {
                let spec = self.rng.item(json!([{}, {"audiences": ["a"], "expirationSeconds": 600}]));
                return self.write(request.body(json!({"spec": spec})));
            }
            "scale" => Edit::set("/spec", json!({"replicas": self.rng.below(2)})),
            "finalize" => Edit::set("/spec/finalizers", json!(["example.com/a"])),
            "approval" => Edit::set("/status", json!({"conditions": [{"type": "Denied", "status": "True"}]})),
            _ => sample.map_or(Edit::set("/metadata/labels/m", "1"), |one| Edit::set(one.pointer, one.value.clone())),
        };
        let mut request = match verb {
            "update" => request.edits(vec![edit]),
            _ => request.typed(JSON_PATCH).body(edit.as_json_patch()),
        };
        if sample.is_none() {
            request.ignore.extend(self.resource.controlled.iter().map(ToString::to_string));
        }
        self.write(request.dry_run());
    }

    fn delete(&mut self) {
        let options = self.rng.optional_fields(&json!({
            "gracePeriodSeconds": [0, 5, -1], "propagationPolicy": ["Orphan", "Foreground", "Background"],
            "apiVersion": ["v1"], "preconditions": [{}],
        }));
        let in_body = merged(options.clone(), &json!({"kind": "DeleteOptions", "dryRun": ["All"]}));
        let all = self.resource.request("deletecollection", "").query(OURS);
        let requests = [
            Some(self.named("delete", "").body(in_body).about(&options.to_string()).dry_run()),
            Some(self.named("delete", "").option(self.rng.one(&DELETE_OPTIONS)).dry_run()),
            (self.resource.kind != "Namespace").then(|| all.option(self.rng.one(&DELETE_OPTIONS)).dry_run()),
            Some(self.named("delete", "")),
        ];
        self.requests.extend(requests.into_iter().flatten());
    }
}
