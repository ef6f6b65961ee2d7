//! Searches and sorts the objects of one kind, so that the browser receives only one page of them. Pure.

use crate::summary::{self, Summary, Tone};
use objects::selector::{Labels, Selector};
use objects::views::{ConfigMap, CustomResourceDefinitionVersion, Event, Object, ObjectReference, Pod};
use objects::{Value, ValueExt};
use serde::Serialize;
use serde_json::value::RawValue;
use std::cmp::Ordering;

const PAGE_MAX: usize = 500;

#[derive(Serialize)]
pub(crate) struct Row {
    #[serde(skip)]
    pub(crate) key: (String, String),
    /// Of the creation, or of an event's last occurrence.
    #[serde(skip)]
    time: String,
    #[serde(skip)]
    node: String,
    #[serde(skip)]
    project: String,
    /// The UIDs of its owners, or of an event's subject, and its Service if it is an EndpointSlice.
    #[serde(skip)]
    parents: Vec<String>,
    /// In lower case.
    #[serde(skip)]
    searched: String,
    #[serde(skip)]
    labels: Labels,
    summary: Summary,
    object: Box<RawValue>,
}

/// Removes a Secret's values. Its annotations can hold a copy, as `last-applied-configuration` does.
pub(crate) fn hide_values(secret: &mut Value) {
    for pointer in ["/data", "/stringData", "/metadata/annotations"] {
        let fields = secret.pointer_mut(pointer).and_then(Value::as_object_mut).into_iter().flatten();
        fields.for_each(|(_, value)| *value = "(hidden)".into());
    }
}

impl Row {
    pub(crate) fn of(group: &str, resource: &str, json: &[u8]) -> serde_json::Result<Row> {
        let mut object: Value = serde_json::from_slice(json)?;
        let summary = summary::of(group, resource, *Event::of(&object));
        Object::edit(&mut object).metadata().managed_fields().remove();
        match (group, resource) {
            ("", "secrets") => hide_values(&mut object),
            // Lists show only the keys.
            ("", "configmaps") => {
                ConfigMap::edit(&mut object).data().members_mut().values_mut().for_each(|value| *value = "".into())
            }
            ("apiextensions.k8s.io", _) => {
                let versions = object.pointer_mut("/spec/versions").and_then(Value::as_array_mut).into_iter().flatten();
                versions.for_each(|version| CustomResourceDefinitionVersion::edit(version).schema().remove());
            }
            _ => {}
        }
        let [namespace, name, node] =
            ["metadata.namespace", "metadata.name", "spec.nodeName"].map(|path| object.text(path).to_string());
        let owners = object
            .items("metadata.ownerReferences")
            .iter()
            .chain(object.get("involvedObject"))
            .map(|one| ObjectReference::of(one).uid());
        let time = ["lastTimestamp", "eventTime", "metadata.creationTimestamp"]
            .iter()
            .find_map(|path| object.at(path).as_str());
        let labels = Object::of(&object).metadata().labels();
        let pairs = String::from_iter(labels.iter().map(|(key, value)| format!(" {key}={value}")));
        let address = Pod::of(&object).status().pod_ip();
        Ok(Row {
            labels: labels.decode::<Labels>().unwrap_or_default(),
            searched: format!("{namespace}/{name} {node} {address} {} {}{pairs}", summary.status, summary.reason)
                .to_lowercase(),
            parents: owners.chain(object.label("kubernetes.io/service-name")).map(String::from).collect(),
            project: object.annotation(objects::compose::PROJECT).unwrap_or_default().into(),
            time: time.unwrap_or("").into(),
            object: serde_json::value::to_raw_value(&object)?,
            key: (namespace, name),
            node,
            summary,
        })
    }
}

#[derive(Clone, Copy, Default)]
enum Sort {
    #[default]
    Name,
    Status,
    Age,
    Node,
    Restarts,
}

#[derive(Default)]
pub(crate) struct Query {
    pub(crate) namespace: String,
    /// Every word must occur.
    words: Vec<String>,
    node: String,
    project: String,
    parents: Vec<String>,
    /// An invalid selector matches nothing.
    selector: Option<Result<Selector, String>>,
    sort: Sort,
    is_reversed: bool,
    offset: usize,
    limit: usize,
}

#[derive(Serialize)]
pub(crate) struct Page<'a> {
    total: usize,
    /// How many of `total` are healthy.
    good: usize,
    rows: Vec<&'a Row>,
}

impl Query {
    pub(crate) fn parse(text: &str) -> Query {
        let mut query = Query { limit: PAGE_MAX, ..Query::default() };
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            match (&*name, &*value) {
                ("namespace", _) => query.namespace = value.into(),
                ("search", _) => query.words = value.to_lowercase().split_whitespace().map(String::from).collect(),
                ("node", _) => query.node = value.into(),
                ("project", _) => query.project = value.into(),
                ("parents", _) => query.parents = value.split(',').map(String::from).collect(),
                ("selector", _) => query.selector = Some(Selector::parse(&value)),
                ("reverse", "true") => query.is_reversed = true,
                ("sort", "Status") => query.sort = Sort::Status,
                ("sort", "Age") => query.sort = Sort::Age,
                ("sort", "Node") => query.sort = Sort::Node,
                ("sort", "Restarts") => query.sort = Sort::Restarts,
                ("offset", _) => query.offset = value.parse().unwrap_or(0),
                ("limit", _) => query.limit = value.parse().unwrap_or(PAGE_MAX).min(PAGE_MAX),
                _ => {}
            }
        }
        query
    }

    fn matches(&self, row: &Row) -> bool {
        (self.namespace.is_empty() || row.key.0.is_empty() || row.key.0 == self.namespace)
            && (self.node.is_empty() || row.node == self.node)
            && (self.project.is_empty() || row.project == self.project)
            && (self.parents.is_empty() || row.parents.iter().any(|parent| self.parents.contains(parent)))
            && self.selector.as_ref().is_none_or(|parsed| parsed.as_ref().is_ok_and(|one| one.matches(&row.labels)))
            && self.words.iter().all(|word| row.searched.contains(word))
    }

    fn compare(&self, a: &Row, b: &Row) -> Ordering {
        let order = match self.sort {
            Sort::Name => Ordering::Equal,
            Sort::Status => (a.summary.tone, &a.summary.status).cmp(&(b.summary.tone, &b.summary.status)),
            Sort::Age => b.time.cmp(&a.time),
            Sort::Node => a.node.cmp(&b.node),
            Sort::Restarts => b.summary.restarts.cmp(&a.summary.restarts),
        };
        let order = order.then_with(|| a.key.cmp(&b.key));
        if self.is_reversed { order.reverse() } else { order }
    }

    pub(crate) fn run<'a>(&self, all: impl Iterator<Item = &'a Row>) -> Page<'a> {
        let mut rows: Vec<&Row> = all.filter(|row| self.matches(row)).collect();
        let (total, good) = (rows.len(), rows.iter().filter(|row| row.summary.tone == Tone::Good).count());
        let end = self.offset.saturating_add(self.limit);
        if end < total {
            rows.select_nth_unstable_by(end, |a, b| self.compare(a, b));
            rows.truncate(end);
        }
        rows.sort_unstable_by(|a, b| self.compare(a, b));
        Page { total, good, rows: rows.into_iter().skip(self.offset).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn rows_are_searched_sorted_and_paged() {
        let pod = |i: u64| {
            let status = json!({"phase": if i == 3 { "Failed" } else { "Succeeded" }, "containerStatuses": [{"restartCount": i}]});
            let metadata = json!({"namespace": "n", "name": format!("Web-{i}"), "labels": {"app": format!("v{i}")}, "ownerReferences": [{"uid": format!("u{}", i % 2)}]});
            Row::of("", "pods", json!({"metadata": metadata, "status": status}).to_string().as_bytes()).unwrap()
        };
        let rows: Vec<Row> = (0..6).map(pod).collect();
        let names = |query: &str| {
            let page = Query::parse(query).run(rows.iter());
            format!("{} of {}", page.rows.iter().map(|row| &row.key.1[4..]).collect::<String>(), page.total)
        };
        assert_eq!(names("sort=Restarts&offset=1&limit=2"), "43 of 6");
        assert_eq!(names("parents=u1,other&reverse=true"), "531 of 3");
        assert_eq!(
            [names("search=WEB+fail"), names("search=app%3Dv3"), names("sort=Status&limit=1")],
            ["3 of 1", "3 of 1", "3 of 6"]
        );
        assert_eq!([names("namespace=m"), names("offset=9")], [" of 0", " of 6"]);
    }

    #[test]
    fn the_objects_of_a_project_are_selected() {
        let service = json!({"metadata": {"annotations": {objects::compose::PROJECT: "shop"}}});
        let rows = [Row::of("apps", "deployments", service.to_string().as_bytes()).unwrap()];
        assert_eq!(["project=shop", "project=blog"].map(|query| Query::parse(query).run(rows.iter()).total), [1, 0]);
    }

    #[test]
    fn a_row_has_no_secret_value() {
        let secret = json!({"metadata": {"annotations": {"applied": "c2VjcmV0"}}, "data": {"key": "c2VjcmV0"}});
        let row = serde_json::to_string(&Row::of("", "secrets", secret.to_string().as_bytes()).unwrap()).unwrap();
        assert!(row.contains("\"key\"") && !row.contains("c2VjcmV0"), "{row}");
    }
}
