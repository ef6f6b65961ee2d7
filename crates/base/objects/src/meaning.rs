//! What an object means, whichever client has written it.

use crate::Value;

/// Fields whose zero Go's clients leave out, as there it is the same as none.
const ZERO_IS_NONE: [&str; 9] =
    ["hostNetwork", "hostPID", "hostIPC", "stdin", "stdinOnce", "tty", "readOnly", "initialDelaySeconds", "hostPort"];
/// The same of what is empty.
const EMPTY_IS_NONE: [&str; 4] = ["nodeSelector", "labels", "annotations", "resources"];
/// In these an empty text is a value.
const MAPS: [&str; 4] = ["nodeSelector", "labels", "annotations", "matchLabels"];

/// What a spec or a template means: clients written in Go send one back without what says nothing, or with it, and it must
/// be known again.
pub fn meaning(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(meaning).collect(),
        Value::Object(fields) => {
            let says = |key: &str, value: &Value| match value {
                // Earlier versions did not default the `apiVersion` of every `fieldRef`.
                Value::String(text) if key == "apiVersion" && fields.contains_key("fieldPath") => text != "v1",
                Value::String(text) => !text.is_empty(),
                Value::Array(items) => !items.is_empty(),
                Value::Object(fields) => !fields.is_empty() || !EMPTY_IS_NONE.contains(&key),
                value => !ZERO_IS_NONE.contains(&key) || (*value != false && value.as_i64() != Some(0)),
            };
            let means = |key: &str, value: &Value| if MAPS.contains(&key) { value.clone() } else { meaning(value) };
            let kept = fields.iter().map(|(key, value)| (key.clone(), means(key, value)));
            Value::Object(kept.filter(|(key, value)| says(key, value)).collect())
        }
        value => value.clone(),
    }
}
