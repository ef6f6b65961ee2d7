//! Serves `/openapi/v2`, as JSON or in the protobuf form that client-go requests.
//!
//! The field numbers are those of `openapiv2/OpenAPIv2.proto` in google/gnostic-models.

use bytes::Bytes;
use objects::{KindId, Revision, Value, ValueExt};
use prost::encoding::{WireType, encode_key, encode_varint};
use state::View;
use std::sync::{Mutex, PoisonError};

const PROTOBUF_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// One form of the document, with the definitions that it was made from.
type Cached = Mutex<Option<(Vec<(KindId, Revision)>, Bytes)>>;

static JSON: Cached = Mutex::new(None);
static PROTOBUF: Cached = Mutex::new(None);

/// The document and its media type, for an `Accept` header. Building it can take seconds.
pub(crate) fn negotiate(accept: &str, view: &View) -> (Bytes, &'static str) {
    if accept.contains("proto-openapi") {
        (cached(&PROTOBUF, view, document), PROTOBUF_TYPE)
    } else {
        (cached(&JSON, view, |source| source.to_string().into_bytes()), "application/json")
    }
}

fn cached(cache: &Cached, view: &View, encode: fn(&Value) -> Vec<u8>) -> Bytes {
    let definitions: Vec<_> = crd::definitions(view).map(|one| (one.id, one.revision)).collect();
    let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
    cache.take_if(|(made_from, _)| *made_from != definitions);
    cache.get_or_insert_with(|| (definitions, encode(&api::openapi_v2::document(view)).into())).1.clone()
}

/// An encoded field that holds a string or a message.
fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut encoded);
    encode_varint(content.as_ref().len() as u64, &mut encoded);
    encoded.extend_from_slice(content.as_ref());
    encoded
}

/// The members of an object as a repeated field of (name, value) messages.
fn named(number: u32, object: &Value, encode: impl Fn(&Value) -> Vec<u8>) -> Vec<u8> {
    let members = object.as_object().into_iter().flatten();
    members.flat_map(|(name, value)| field(number, [field(1, name), field(2, encode(value))].concat())).collect()
}

/// An extension's value is YAML text, which includes JSON.
fn extensions(number: u32, object: &Value) -> Vec<u8> {
    let members = object.as_object().into_iter().flatten().filter(|(name, _)| name.starts_with("x-"));
    let extensions: Value = members.map(|(name, value)| (name.clone(), value.clone())).collect();
    named(number, &extensions, |value| field(2, value.to_string()))
}

fn schema(source: &Value) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (key, value) in source.as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or("");
        encoded.extend(match key.as_str() {
            "$ref" => field(1, text),
            "format" => field(2, text),
            "description" => field(4, text),
            "required" => source.items(key).iter().filter_map(Value::as_str).flat_map(|name| field(19, name)).collect(),
            "additionalProperties" => field(21, field(1, schema(value))),
            "type" => field(22, field(1, text)),
            "items" => field(23, field(1, schema(value))),
            "properties" => field(25, named(1, value, schema)),
            _ => Vec::new(),
        });
    }
    [encoded, extensions(31, source)].concat()
}

fn path_item(item: &Value) -> Vec<u8> {
    let mut patch = Vec::new();
    for parameter in item.items("patch.parameters") {
        let query = [field(2, "query"), field(4, parameter.text("name")), field(6, parameter.text("type"))].concat();
        // Operation.parameters, ParametersItem.parameter, Parameter.non_body_parameter, and its query variant.
        patch.extend(field(8, field(1, field(2, field(3, query)))));
    }
    field(8, [patch, extensions(13, item.at("patch"))].concat())
}

fn document(source: &Value) -> Vec<u8> {
    let info = [field(1, source.text("info.title")), field(2, source.text("info.version"))].concat();
    [
        field(1, source.text("swagger")),
        field(2, info),
        field(8, named(2, source.at("paths"), path_item)),
        field(9, named(1, source.at("definitions"), schema)),
    ]
    .concat()
}
