//! Responses to requests for `PartialObjectMetadata`.

use api::Reply;
use api::table::{self, Include};
use objects::Value;
use objects::views::Object;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

fn partial(json: &[u8]) -> Value {
    table::carried(&serde_json::from_slice(json).expect("stored objects are JSON"), Include::Metadata)
}

/// Reduces the object of a reply to its metadata. `table::metadata_of_list` does that for a list.
pub(crate) fn metadata_only(reply: Reply) -> Reply {
    match reply {
        Reply::Object { json, created, warnings } => Reply::Value { value: partial(&json), created, warnings },
        Reply::Value { value, created, warnings } if Object::of(&value).kind() != "Status" => {
            Reply::Value { value: table::carried(&value, Include::Metadata), created, warnings }
        }
        other @ (Reply::List(_) | Reply::Value { .. }) => other,
    }
}

/// A line of a watch. The metadata is copied as text, which is several times faster than building a `Value`.
pub(crate) fn event_line(ty: &str, json: &[u8]) -> String {
    // The metadata comes first, except in the last state of a deleted object.
    let metadata = match json.strip_prefix(b"{\"metadata\":") {
        Some(rest) => <Option<&RawValue>>::deserialize(&mut serde_json::Deserializer::from_slice(rest)),
        None => serde_json::from_slice::<BTreeMap<String, &RawValue>>(json).map(|mut fields| fields.remove("metadata")),
    };
    let metadata = metadata.expect("stored objects are JSON").map_or("null", RawValue::get);
    let object = format!(r#"{{"apiVersion":"meta.k8s.io/v1","kind":"PartialObjectMetadata","metadata":{metadata}}}"#);
    format!("{{\"type\":\"{ty}\",\"object\":{object}}}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn an_event_has_the_same_object_as_a_get() {
        let object =
            json!({"a\"": {"metadata": 1}, "metadata": {"name": "n", "annotations": {"k": "}\"\n"}}}).to_string();
        let line = event_line("ADDED", object.as_bytes());
        assert_eq!(line.find('\n'), Some(line.len() - 1));
        assert_eq!(line.parse::<Value>().unwrap(), json!({"type": "ADDED", "object": partial(object.as_bytes())}));
    }
}
