//! Reads the body of a write in each of its media types.

use crate::protobuf;
use api::{Body as ParsedBody, Patch, Request, Verb};
use axum::body::{Body, Bytes};
use front::protection::Reservation;
use http::{HeaderMap, header};
use http_body_util::BodyExt;
use objects::{Status, Value};
use serde_saphyr::DuplicateKeyPolicy;
use std::time::Duration;

const WRITE_TYPES: [&str; 3] = ["application/json", "application/yaml", PROTOBUF];
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const APPLY: &str = "application/apply-patch+yaml";
const PATCH_TYPES: [&str; 4] =
    [APPLY, "application/json-patch+json", "application/merge-patch+json", "application/strategic-merge-patch+json"];

/// Of a body that is too large so much more is read, and thrown away, before that is said: a client that is
/// still writing when its connection ends hears of that, and not of the reason.
const DISCARDED_MAX: usize = 32 << 20;
const DISCARDING_MAX: Duration = Duration::from_secs(2);

/// The text of a YAML body after its aliases are expanded.
const YAML_TEXT_BYTES_MAX: usize = 2 * api::BODY_BYTES_MAX;

/// The whole body, up to `api::BODY_BYTES_MAX`.
pub(crate) async fn collect(mut body: Body, reservation: &mut Reservation) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::bad_request(format!("the body could not be read: {error}")))?;
        let Some(data) = frame.data_ref() else { continue };
        let fits = if bytes.len() + data.len() > api::BODY_BYTES_MAX {
            Err(Status::too_large(api::BODY_BYTES_MAX))
        } else {
            reservation.grow(data.len())
        };
        if let Err(status) = fits {
            drop(bytes);
            reservation.release();
            discard(body).await;
            return Err(status);
        }
        bytes.extend_from_slice(data);
    }
    Ok(bytes.into())
}

/// Reads the rest of a rejected body.
pub(crate) async fn discard(mut body: Body) {
    let discard = async {
        let mut n_discarded = 0;
        while let Some(Ok(frame)) = body.frame().await {
            n_discarded += frame.data_ref().map_or(0, Bytes::len);
            if n_discarded > DISCARDED_MAX {
                return;
            }
        }
    };
    // A slower client may see a closed connection instead of the error.
    drop(tokio::time::timeout(DISCARDING_MAX, discard).await);
}

pub(crate) fn parse(request: &mut Request, headers: &HeaderMap, bytes: Bytes) -> Result<(), Status> {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    let media = content_type.split(';').next().unwrap_or("").trim();
    if request.verb == Verb::Patch {
        request.patch = Some(match media {
            "application/json-patch+json" => Patch::Json,
            "application/merge-patch+json" => Patch::Merge,
            "application/strategic-merge-patch+json" => Patch::Strategic,
            APPLY => Patch::Apply,
            other => return Err(Status::unsupported_media(other, &PATCH_TYPES)),
        });
    }
    if request.patch == Some(Patch::Strategic) && request.served.kind.id.is_custom() {
        // The pipeline rejects the type of the patch, whatever its content.
        return Ok(());
    }
    let mut repeated_key = None;
    let json = match media {
        // Most clients apply JSON, which is YAML too.
        APPLY if let Ok(body) = ParsedBody::parse(&bytes) => {
            request.body = body;
            return Ok(());
        }
        "application/yaml" | APPLY => {
            let value;
            (value, repeated_key) = parse_yaml(&bytes)?;
            value.to_string().into()
        }
        PROTOBUF if !bytes.is_empty() => {
            let value = protobuf::decode(&bytes)
                .map_err(|error| Status::bad_request(format!("the object provided is not valid protobuf: {error}")))?;
            value.to_string().into()
        }
        "" | "application/json" => bytes,
        _ if request.verb == Verb::Patch => bytes,
        _ if bytes.is_empty() => bytes,
        other => return Err(Status::unsupported_media(other, &WRITE_TYPES)),
    };
    request.body = ParsedBody::parse(&json)?;
    request.body.duplicates.extend(repeated_key);
    let creates_custom = request.verb == Verb::Create && request.served.kind.id.is_custom();
    if creates_custom && request.body.value.is_object() && request.body.value.get("kind").is_none() {
        return Err(Status::bad_request("Object 'Kind' is missing; a custom resource must specify its kind").at("kind"));
    }
    if matches!(request.verb, Verb::Delete | Verb::DeleteCollection) {
        delete_options(request)?;
    }
    Ok(())
}

/// The last value of a repeated key counts. Also returns the place of the first such key.
fn parse_yaml(bytes: &[u8]) -> Result<(Value, Option<String>), Status> {
    let parse = |policy: DuplicateKeyPolicy| {
        let budget = serde_saphyr::budget! { max_total_scalar_bytes: YAML_TEXT_BYTES_MAX };
        let options = serde_saphyr::options! { legacy_octal_numbers: true, duplicate_keys: policy, budget: budget };
        serde_saphyr::from_slice_with_options::<Value>(bytes, options).map_err(Box::new)
    };
    let line = match parse(DuplicateKeyPolicy::Error) {
        Ok(value) => return Ok((value, None)),
        Err(error) => {
            let line = error.location().map_or(0, |location| location.line());
            if let serde_saphyr::Error::Budget { breach, .. } = error.without_snippet() {
                return Err(Status::bad_request(format!(
                    "the YAML exceeds a limit at line {line} ({breach:?}); split the object, or send it as JSON"
                )));
            }
            line
        }
    };
    match parse(DuplicateKeyPolicy::LastWins) {
        Ok(value) => Ok((value, Some(format!("at line {line}")))),
        Err(error) => Err(Status::bad_request(format!("the object provided is not valid YAML: {error}"))),
    }
}

/// The body of a DELETE is `DeleteOptions`; it overrides the query.
fn delete_options(request: &mut Request) -> Result<(), Status> {
    let body = std::mem::take(&mut request.body).value;
    request.options.take_delete_options(&body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_cannot_multiply_a_long_text() {
        let body = |n: usize| format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), vec!["*a"; n].join(","));
        assert!(parse_yaml(body(2).as_bytes()).is_ok());
        assert_eq!(parse_yaml(body(10).as_bytes()).unwrap_err().code, 400);
    }

    #[test]
    fn valid_yaml_past_a_limit_is_not_called_invalid() {
        let body: String = (0..70).map(|depth| format!("{}a:\n", " ".repeat(depth))).collect();
        let message = parse_yaml(body.as_bytes()).unwrap_err().message;
        assert!(message.starts_with("the YAML exceeds a limit at line 65 (Depth"), "{message}");
    }

    #[test]
    fn a_repeated_yaml_key_is_reported_and_its_last_value_counts() {
        let parsed = parse_yaml(b"a: x\na: z\n").unwrap();
        assert_eq!(parsed, (objects::json!({"a": "z"}), Some("at line 2".into())));
    }
}
