//! A case: steps that run in a namespace of their own, and its text form.
//!
//! The text has one JSON document on each line: a header, and then each step with what was observed on Kubernetes.
//! In a step, `${ns}` is the namespace, `${net}` two unique octets, `${dir}` a directory on the node, and `${NAME.PATH}` a
//! string in a saved response.

use crate::controllers::kubelet::PodStep;
use crate::pods::host::HostStep;
use anyhow::{Context, Result};
use objects::{Value, json};
use serde::{Deserialize, Serialize};

/// The JSON pointers without which a body is not an object of the API.
pub(crate) const IDENTITY: [&str; 4] = ["/apiVersion", "/kind", "/metadata", "/metadata/name"];
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";
pub(crate) const JSON_PATCH: &str = "application/json-patch+json";
pub(crate) const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
pub(crate) const APPLY_PATCH: &str = "application/apply-patch+yaml";

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    #[default]
    Api,
    Controllers,
    Pods,
    Admission,
}

impl Part {
    /// Whether a step is observed by the state in which the cluster settles, and not by its response.
    pub(crate) fn settles(self) -> bool {
        matches!(self, Part::Controllers | Part::Pods)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Case {
    pub(crate) part: Part,
    pub(crate) seed: u64,
    pub(crate) about: String,
    /// The collections whose settled state is observed after each step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) observe: Vec<String>,
    #[serde(skip)]
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Step {
    Request(Box<Request>),
    /// Waits until the CustomResourceDefinition at this path has its conditions.
    Established(String),
    Sleep(u64),
    Pod(PodStep),
    Host(HostStep),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) about: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) accept: Option<String>,
    /// The user that the request impersonates, with all rights.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) user: String,
    /// Further groups of that user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) groups: Vec<String>,
    /// A string is sent as it is.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(crate) body: Value,
    /// The body is the current object, with these edits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) edits: Option<Vec<Edit>>,
    /// The name under which a successful response is saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) save: Option<String>,
    /// JSON pointers into each returned object. Controllers write these parts at their own pace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ignore: Vec<String>,
    #[serde(skip)]
    pub(crate) goals: Vec<crate::coverage::Goal>,
}

/// A change at a JSON pointer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Edit {
    Set(String, Value),
    Remove(String),
}

/// A case, and what was observed after each of its steps on Kubernetes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Recording {
    pub(crate) case: Case,
    pub(crate) expected: Vec<Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    step: Step,
    #[serde(default)]
    kubernetes: Value,
}

impl Request {
    pub(crate) fn new(method: &str, path: &str, body: Value) -> Request {
        Request { method: method.into(), path: path.into(), body, ..Request::default() }
    }

    pub(crate) fn get(path: &str) -> Request {
        Request::new("GET", path, Value::Null)
    }

    pub(crate) fn merge(path: &str, patch: Value) -> Request {
        Request::new("PATCH", path, patch).typed(MERGE_PATCH)
    }

    pub(crate) fn typed(self, content_type: &str) -> Request {
        Request { content_type: Some(content_type.into()), ..self }
    }

    pub(crate) fn body(self, body: Value) -> Request {
        Request { body, ..self }
    }

    pub(crate) fn edits(self, edits: Vec<Edit>) -> Request {
        Request { edits: Some(edits), ..self }
    }

    pub(crate) fn by(self, user: &str) -> Request {
        Request { user: user.into(), ..self }
    }

    pub(crate) fn save(self, name: &str) -> Request {
        Request { save: Some(name.into()), ..self }
    }

    /// Adds to the description that a difference is reported with.
    pub(crate) fn about(mut self, text: &str) -> Request {
        self.about = format!("{} {text}", self.about).trim().into();
        self
    }

    /// Adds parameters, which are encoded when the request is sent.
    pub(crate) fn query(mut self, parameters: &str) -> Request {
        if !parameters.is_empty() {
            self.path.push(if self.path.contains('?') { '&' } else { '?' });
            self.path.push_str(parameters);
        }
        self
    }

    /// Adds parameters that are under test.
    pub(crate) fn option(self, parameters: &str) -> Request {
        self.query(parameters).about(parameters)
    }

    pub(crate) fn dry_run(self) -> Request {
        self.query("dryRun=All")
    }

    pub(crate) fn resource_path(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    pub(crate) fn is_write(&self) -> bool {
        self.method != "GET" && !self.path.contains("dryRun=All") && self.user != crate::admission::probe::USER
    }
}

impl From<Request> for Step {
    fn from(request: Request) -> Step {
        Step::Request(Box::new(request))
    }
}

impl Step {
    /// Whether later steps can depend on this one.
    pub(crate) fn has_effect(&self) -> bool {
        match self {
            Step::Request(request) => request.is_write() || request.save.is_some(),
            _ => true,
        }
    }

    pub(crate) fn about(&self) -> String {
        match self {
            Step::Request(request) if request.about.is_empty() => request.method.clone(),
            Step::Request(request) => request.about.clone(),
            Step::Established(_) => "established".into(),
            other => json!(other).to_string().replace('"', ""),
        }
    }
}

impl Edit {
    pub(crate) fn set(pointer: &str, value: impl Into<Value>) -> Edit {
        Edit::Set(pointer.into(), value.into())
    }

    /// Does nothing if the parent of the target does not exist.
    pub(crate) fn apply(&self, object: &mut Value) {
        let (Edit::Set(pointer, _) | Edit::Remove(pointer)) = self;
        let Some((parent, last)) = pointer.rsplit_once('/') else { return *object = Value::Null };
        let key = last.replace("~1", "/").replace("~0", "~");
        match (object.pointer_mut(parent), self, key.parse::<usize>()) {
            (Some(Value::Object(members)), Edit::Set(_, value), _) => drop(members.insert(key, value.clone())),
            (Some(Value::Object(members)), Edit::Remove(_), _) => drop(members.remove(&key)),
            (Some(Value::Array(items)), Edit::Set(_, value), Ok(i)) if i < items.len() => items[i] = value.clone(),
            (Some(Value::Array(items)), Edit::Remove(_), Ok(i)) if i < items.len() => drop(items.remove(i)),
            _ => {}
        }
    }

    pub(crate) fn applied_to(&self, object: &Value) -> Value {
        let mut copy = object.clone();
        self.apply(&mut copy);
        copy
    }

    pub(crate) fn as_json_patch(&self) -> Value {
        match self {
            Edit::Set(path, value) => json!([{"op": "add", "path": path, "value": value}]),
            Edit::Remove(path) => json!([{"op": "remove", "path": path}]),
        }
    }
}

/// The members or items of a value, each with its token of a JSON pointer.
pub(crate) fn children(value: &Value) -> Vec<(String, &Value)> {
    let escape = |key: &str| key.replace('~', "~0").replace('/', "~1");
    match value {
        Value::Object(members) => members.iter().map(|(key, member)| (escape(key), member)).collect(),
        Value::Array(items) => items.iter().enumerate().map(|(i, item)| (i.to_string(), item)).collect(),
        _ => Vec::new(),
    }
}

/// The JSON pointers of everything inside a value, parents first.
pub(crate) fn pointers(value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (token, child) in children(value) {
        found.push(format!("/{token}"));
        found.extend(pointers(child).iter().map(|rest| format!("/{token}{rest}")));
    }
    found
}

/// Applies a JSON merge patch that a generator wrote.
pub(crate) fn merged(mut object: Value, patch: &Value) -> Value {
    objects::patch::merge_patch(&mut object, patch).expect("the patch is an object");
    object
}

impl Recording {
    pub(crate) fn to_text(&self) -> Result<String> {
        let mut text = serde_json::to_string(&self.case)? + "\n";
        for (step, expected) in self.case.steps.iter().zip(&self.expected) {
            text += &serde_json::to_string(&Line { step: step.clone(), kubernetes: expected.clone() })?;
            text.push('\n');
        }
        Ok(text)
    }

    /// Lines that do not start with `{` are comments, so a report can be replayed as it is.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Recording>> {
        let mut recordings: Vec<Recording> = Vec::new();
        for (i, line) in text.lines().enumerate().filter(|(_, line)| line.starts_with('{')) {
            let place = || format!("line {}", i + 1);
            let document: Value = serde_json::from_str(line).with_context(place)?;
            if document.get("step").is_none() {
                let case = serde_json::from_value(document).with_context(place)?;
                recordings.push(Recording { case, expected: Vec::new() });
                continue;
            }
            let Line { step, kubernetes } = serde_json::from_value(document).with_context(place)?;
            let last = recordings.last_mut().context("a step must follow a header").with_context(place)?;
            last.case.steps.push(step);
            last.expected.push(kubernetes);
        }
        Ok(recordings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_case_reads_back() {
        let edits = vec![Edit::set("/a", Value::Null), Edit::Remove("/b".into())];
        let steps = vec![Request::new("PUT", "/x", Value::Null).edits(edits).dry_run().into(), Step::Sleep(1)];
        let case = Case { part: Part::Controllers, seed: 7, steps, ..Case::default() };
        let recording = Recording { case, expected: vec![json!({"code": 200}), json!({})] };
        let report = format!("A difference\n{}", recording.to_text().unwrap());
        assert_eq!(Recording::parse_all(&report).unwrap(), [recording]);
        assert!(Recording::parse_all(r#"{"step": {"sleep": 1}}"#).is_err());
    }

    #[test]
    fn every_pointer_can_be_edited() {
        let object = json!({"a/b": [1, {"c": 2}]});
        let removed = Vec::from_iter(pointers(&object).into_iter().map(|at| Edit::Remove(at).applied_to(&object)));
        assert_eq!(json!(removed), json!([{}, {"a/b": [{"c": 2}]}, {"a/b": [1]}, {"a/b": [1, {}]}]));
    }
}
