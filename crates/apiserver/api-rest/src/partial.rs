//! Responses to requests for `PartialObjectMetadata`.

use api::Reply;
use api::table::{self, Include};
use objects::{Value, ValueExt};

fn partial(json: &[u8]) -> Value {
    table::carried(&serde_json::from_slice(json).expect("stored objects are JSON"), Include::Metadata)
}

/// Reduces the object of a reply to its metadata. `table::metadata_of_list` does that for a list.
pub(crate) fn metadata_only(reply: Reply) -> Reply {
    match reply {
        Reply::Object { json, created, warnings } => Reply::Value { value: partial(&json), created, warnings },
        Reply::Value { value, created, warnings } if value.text("kind") != "Status" => {
            Reply::Value { value: table::carried(&value, Include::Metadata), created, warnings }
        }
        other @ (Reply::List(_) | Reply::Value { .. }) => other,
    }
}
