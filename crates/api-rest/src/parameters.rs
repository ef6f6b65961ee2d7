//! Boolean query parameters, which Kubernetes reads as true unless they are `0` or `false` in any case.

const BOOLEANS: [&str; 10] = [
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_zero_and_false_are_false() {
        let query = crate::path::query("watch=True&follow=&tty=FALSE&stdin=0&previous=no&command=0");
        let values: Vec<String> = with_plain_booleans(query).into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, ["true", "true", "false", "false", "true", "0"]);
    }
}
