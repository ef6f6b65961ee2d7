//! Query parameters and headers, read as Kubernetes reads them.

use objects::Status;

/// These are true unless they are `0` or `false` in any case.
const BOOLEANS: [&str; 11] = [
    "orphanDependents",
    "allowWatchBookmarks",
    "follow",
    "previous",
    "sendInitialEvents",
    "stderr",
    "stdin",
    "stdout",
    "timestamps",
    "tty",
    "watch",
];

/// Rewrites the value of each boolean parameter to `true` or `false`.
pub(crate) fn with_plain_booleans(mut query: Vec<(String, String)>) -> Vec<(String, String)> {
    for (_, value) in query.iter_mut().filter(|(name, _)| BOOLEANS.contains(&name.as_str())) {
        *value = (value != "0" && !value.eq_ignore_ascii_case("false")).to_string();
    }
    query
}

/// The media range of an `Accept` header that the response follows. Responses are JSON, which clients that ask for YAML
/// or protobuf also read.
pub(crate) fn negotiate(accept: &str) -> Result<&str, Status> {
    const KNOWN: [&str; 6] =
        ["", "*/*", "application/*", "application/json", "application/yaml", crate::body::PROTOBUF];
    fn parameter<'a>(range: &'a str, name: &str) -> Option<&'a str> {
        range.split(';').find_map(|part| part.trim().strip_prefix(name))
    }
    let is_known = |range: &&str| {
        KNOWN.contains(&range.split(';').next().unwrap_or("").trim().to_lowercase().as_str())
            && parameter(range, "v=").is_none_or(|version| ["v1", "v1beta1"].contains(&version))
    };
    let weight = |range: &str| parameter(range, "q=").and_then(|q| q.parse::<f32>().ok()).unwrap_or(1.0);
    let best = accept.split(',').filter(is_known).min_by(|a, b| weight(b).total_cmp(&weight(a)));
    best.ok_or_else(|| {
        Status::new(406, "NotAcceptable", format!("Accept: {accept:?} is not supported; use application/json"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_media_type_is_not_acceptable() {
        let code = |accept| negotiate(accept).err().map(|status| status.code);
        assert_eq!(
            ["text/csv", "", "text/html, */*;q=0.8", "application/json;as=Table"].map(code),
            [Some(406), None, None, None]
        );
        assert_eq!(negotiate("application/json;as=Table;v=v9,*/*;q=0.5,application/json"), Ok("application/json"));
    }

    #[test]
    fn only_zero_and_false_are_false() {
        let query = crate::path::query("watch=True&follow=&tty=FALSE&stdin=0&previous=no&command=0");
        let values: Vec<String> = with_plain_booleans(query).into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, ["true", "true", "false", "false", "true", "0"]);
    }

    #[test]
    fn options_are_checked_as_on_kubernetes() {
        let limit = |query: &str| {
            crate::options(api::Verb::List, &crate::path::query(query))
                .map(|options| options.limit)
                .map_err(|status| status.code)
        };
        assert_eq!(
            ["limit=-1", "dryRun=All&dryRun=Some", "fieldManager=a%09b"].map(limit),
            [Ok(0), Err(422), Err(422)]
        );
    }
}
