//! Sends a list in chunks.

use api::ListReply;
use axum::body::Body;
use futures::StreamExt;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::convert::Infallible;

/// Kubernetes gives the items of built-in kinds no `apiVersion` and `kind`, and Go's typed clients compare objects with
/// them. Only such clients accept protobuf. The others get the stored bytes, as in earlier releases.
pub(crate) fn body(list: ListReply, accept: &str) -> Body {
    let is_typed = accept.contains(crate::body::PROTOBUF) && !list.served.kind.id.is_custom();
    let chunks = list.chunks_with(if is_typed { write_untyped } else { Vec::extend_from_slice });
    Body::from_stream(futures::stream::iter(chunks.enumerate()).then(async |(i, chunk)| {
        if i > 0 {
            front::give_way().await;
        }
        Ok::<_, Infallible>(chunk)
    }))
}

fn write_untyped(out: &mut Vec<u8>, item: &[u8]) {
    let Ok(mut members) = serde_json::from_slice::<BTreeMap<&str, &RawValue>>(item) else {
        return out.extend_from_slice(item);
    };
    members.retain(|name, _| !["apiVersion", "kind"].contains(name));
    serde_json::to_writer(out, &members).expect("JSON can be written to memory");
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_type_of_the_item_itself_is_left_out() {
        let mut out = Vec::new();
        super::write_untyped(&mut out, br#"{"apiVersion":"v1","data":{"kind":"a"},"kind":"ConfigMap"}"#);
        assert_eq!(out, br#"{"data":{"kind":"a"}}"#);
    }
}
