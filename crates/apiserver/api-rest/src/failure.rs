//! The body of an error response.

use objects::{Status, Value};

const FIELDS: [&str; 8] = ["kind", "apiVersion", "metadata", "status", "message", "reason", "details", "code"];
const DETAILS: [&str; 5] = ["name", "group", "kind", "causes", "retryAfterSeconds"];

fn ordered(object: &Value, fields: &[&str]) -> String {
    let member = |field: &&str| {
        let value = object.get(field)?;
        Some(format!("\"{field}\":{}", if *field == "details" { ordered(value, &DETAILS) } else { value.to_string() }))
    };
    format!("{{{}}}", fields.iter().filter_map(member).collect::<Vec<_>>().join(","))
}

/// In the field order of kube-apiserver, and with its final newline, because some clients compare the text.
pub(crate) fn body(status: &Status) -> String {
    ordered(&status.to_json(), &FIELDS) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_field_is_lost_and_the_order_is_fixed() {
        let status = Status::already_exists(objects::registry::must(objects::registry::DEPLOYMENT), "a");
        let text = body(&Status { retry_after_s: Some(1), ..status.clone().at("spec") });
        assert!(
            text.starts_with(r#"{"kind":"Status","apiVersion":"v1","#) && text.ends_with("\"code\":409}\n"),
            "{text}"
        );
        assert!(text.contains(r#""details":{"name":"a","group":"apps","kind":"deployments","causes":["#), "{text}");
        assert_eq!(body(&status).parse::<Value>().unwrap(), status.to_json());
    }
}
