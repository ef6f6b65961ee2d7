//! Responses to requests for `PartialObjectMetadata`.

use api::Reply;
use api::table::{self, Include};
use objects::{Value, ValueExt, json};

fn partial(json: &[u8]) -> Value {
    table::carried(&serde_json::from_slice(json).expect("stored objects are JSON"), Include::Metadata)
}

/// Reduces every object of a reply to its metadata.
pub(crate) fn metadata_only(reply: Reply) -> Reply {
    match reply {
        Reply::Object { json, created, warnings } => Reply::Value { value: partial(&json), created, warnings },
        Reply::Value { value, created, warnings } if value.text("kind") != "Status" => {
            Reply::Value { value: table::carried(&value, Include::Metadata), created, warnings }
        }
        Reply::List(list) => {
            let items: Vec<Value> = list.items.iter().map(|json| partial(json)).collect();
            let mut value =
                json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "items": items});
            value["metadata"] = table::list_metadata(&list);
            Reply::Value { value, created: false, warnings: Vec::new() }
        }
        status @ Reply::Value { .. } => status,
    }
}
