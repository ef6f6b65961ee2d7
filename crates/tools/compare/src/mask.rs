//! Removes from a response what differs between any two clusters.

use crate::case::Edit;
use objects::{Map, Timestamp, Value, ValueExt, json};
use regex::{Captures, Regex};
use std::sync::LazyLock;

/// The field managers of the generators start with this. The others are controllers.
pub(crate) const MANAGER: &str = "compare";
/// A server chose any time that is this close to the present. The generators use times long past.
const RECENT_MS: i64 = 400 * 86_400_000;
const OPAQUE: [&str; 6] =
    ["resourceVersion", "continue", "token", "nodePort", "healthCheckNodePort", "storageVersionHash"];
const AGE_COLUMNS: [&str; 4] = ["Age", "Last Seen", "First Seen", "Duration"];

static CHOSEN: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"(?<uid>[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})",
        r"(?<time>[0-9]{4}-[0-9-]{5}T[0-9:.]{8,}Z)",
        r"(?<volume>kube-api-access-[a-z0-9]{5})",
        r"(?<address>(10\.96|11\.[12][0-9]{2})\.[0-9]+\.[0-9]+)",
        r"(?<port>:3[0-9]{4}/)",
    ];
    Regex::new(&patterns.join("|")).expect("the pattern is valid")
});

/// Masks the responses of one server in one case.
pub(crate) struct Mask {
    /// Texts and their replacements.
    pub(crate) names: Vec<(String, String)>,
    pub(crate) now: Timestamp,
}

impl Mask {
    pub(crate) fn apply(&mut self, value: &Value) -> Value {
        self.learn_names(value);
        self.value("", value)
    }

    pub(crate) fn learn_names(&mut self, value: &Value) {
        let (prefix, name) = (value.text("metadata.generateName"), value.text("metadata.name"));
        let prefix = prefix.get(..58).unwrap_or(prefix);
        if !prefix.is_empty() && name.strip_prefix(prefix).is_some_and(|suffix| suffix.len() == 5) {
            self.names.insert(0, (name.into(), format!("{prefix}<generated>")));
        }
    }

    pub(crate) fn text(&self, text: &str) -> String {
        let mut text = text.to_string();
        for (name, replacement) in &self.names {
            if text.len() >= name.len() {
                text = text.replace(name, replacement);
            }
        }
        let replace = |found: &Captures| {
            let is_old = Timestamp::parse(&found[0]).is_none_or(|time| time.since_ms(self.now).abs() > RECENT_MS);
            match CHOSEN.capture_names().flatten().find(|name| found.name(name).is_some()) {
                Some("time") if is_old => found[0].to_string(),
                name => format!("<{}>", name.unwrap_or_default()),
            }
        };
        CHOSEN.replace_all(&text, replace).into_owned()
    }

    fn value(&self, key: &str, value: &Value) -> Value {
        match value {
            Value::String(_) | Value::Number(_) if OPAQUE.contains(&key) && value != "" && value != 0 => json!("<set>"),
            Value::String(text) => self.text(text).into(),
            // Go prints 1.0 as 1.
            Value::Number(number) if number.is_f64() => {
                number.to_string().trim_end_matches(".0").parse().map_or_else(|_| value.clone(), Value::Number)
            }
            Value::Array(entries) if key == "managedFields" => self.value("", &by_manager(entries)),
            Value::Array(items) => items.iter().map(|item| self.value("", item)).collect(),
            Value::Object(members) => {
                let members = members.iter().map(|(key, member)| (self.text(key), self.value(key, member)));
                let mut object = Value::Object(members.collect());
                if object["managedFields"] == json!({}) {
                    object.remove_at("managedFields");
                }
                if object["kind"] == "APIResourceList" {
                    object["resources"] = object.items("resources").iter().map(by_resource_name).collect();
                }
                if object["kind"] == "Table" {
                    name_cells(&mut object);
                }
                object
            }
            other => other.clone(),
        }
    }
}

/// The order of resources and of their verbs means nothing.
fn by_resource_name(resource: &Value) -> (String, Value) {
    let (mut entry, mut verbs) = (resource.clone(), resource.items("verbs").to_vec());
    verbs.sort_by_key(Value::to_string);
    entry["verbs"] = verbs.into();
    (resource.text("name").into(), entry)
}

fn by_manager(entries: &[Value]) -> Value {
    let ours = entries.iter().filter(|entry| entry.text("manager").starts_with(MANAGER));
    let name =
        |entry: &Value| ["manager", "operation", "subresource", "apiVersion"].map(|key| entry.text(key)).join("/");
    Value::Object(ours.map(|entry| (name(entry), entry["fieldsV1"].clone())).collect())
}

/// Keys the cells of a table by their column, and masks ages.
fn name_cells(table: &mut Value) {
    let columns = table.items("columnDefinitions").to_vec();
    for row in table["rows"].as_array_mut().into_iter().flatten() {
        let mut cells = Map::new();
        for (column, cell) in columns.iter().zip(row.items("cells")) {
            let is_time = AGE_COLUMNS.contains(&column.text("name")) || column["type"] == "date";
            let is_age = is_time && cell.as_str().is_some_and(|text| text.starts_with(|c: char| c.is_ascii_digit()));
            // Controllers fill these, and those of the reference can take seconds.
            let is_token = column["name"] == "Data" && row["cells"][1] == "kubernetes.io/service-account-token";
            if is_token || ["Request", "Limit"].contains(&column.text("name")) {
                continue;
            }
            cells.insert(column.text("name").into(), if is_age { json!("<age>") } else { cell.clone() });
        }
        row["cells"] = cells.into();
    }
    let describe =
        |one: &Value| format!("{}:{}:{}:{}", one.text("name"), one.text("type"), one.text("format"), one["priority"]);
    table["columnDefinitions"] = columns.iter().map(describe).collect();
}

/// Removes parts of an object, or of each object in a list, a table or a watch.
pub(crate) fn ignore(body: &mut Value, pointers: &[String]) {
    if body["kind"] == "Status" && !pointers.contains(&String::new()) {
        return;
    }
    for pointer in pointers {
        Edit::Remove(pointer.clone()).apply(body);
    }
    for parent in ["/metadata/annotations", "/data"] {
        if body.pointer(parent) == Some(&json!({})) && pointers.iter().any(|at| at.starts_with(parent)) {
            Edit::Remove(parent.into()).apply(body);
        }
    }
    for (list, inner) in [("items", ""), ("rows", "/object"), ("events", "/object")] {
        let items = body.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for object in items.filter_map(|item| item.pointer_mut(inner)) {
            ignore(object, pointers);
        }
    }
}

/// The status and reason of each condition, by type.
pub(crate) fn conditions(object: &Value) -> Value {
    let entry =
        |one: &Value| (one.text("type").into(), format!("{} {}", one.text("status"), one.text("reason")).trim().into());
    Value::Object(object.items("status.conditions").iter().map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_server_chose_is_masked() {
        let now = Timestamp::parse("2026-05-01T00:00:00Z").unwrap();
        let mut mask = Mask { names: vec![("cxyz".into(), "${ns}".into())], now };
        let object = json!({
            "metadata": {"name": "cxyz-b4kq7", "generateName": "cxyz-", "resourceVersion": "7", "continue": ""},
            "times": ["2026-05-01T00:00:03Z", "2020-01-01T00:00:00Z"], "addresses": ["10.96.3.4", "192.0.2.1"],
        });
        let masked = json!({
            "metadata": {"name": "${ns}-<generated>", "generateName": "${ns}-", "resourceVersion": "<set>", "continue": ""},
            "times": ["<time>", "2020-01-01T00:00:00Z"], "addresses": ["<address>", "192.0.2.1"],
        });
        assert_eq!(mask.apply(&object), masked);
    }

    #[test]
    fn parts_are_ignored_in_each_item() {
        let mut list = json!({"items": [{"spec": 1, "status": 2}]});
        ignore(&mut list, &["/status".into()]);
        assert_eq!(list, json!({"items": [{"spec": 1}]}));
    }
}
