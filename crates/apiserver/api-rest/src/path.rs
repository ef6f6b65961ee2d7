//! Paths of the Kubernetes API, and query strings.

use objects::Served;

pub(crate) struct ResourceTarget {
    pub(crate) served: Served,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) subresource: String,
    /// The deprecated `/watch/` form.
    pub(crate) watch_prefix: bool,
    /// For the subresource `proxy`: the rest of the path, as it was sent.
    pub(crate) proxied: Option<String>,
}

pub(crate) enum Target<'a> {
    Resource(ResourceTarget),
    /// Discovery, schemas, version.
    Document(Vec<&'a str>),
    /// A custom resource whose definition does not serve this version, or is not established.
    UnservedVersion,
    Unknown,
}

pub(crate) fn parse<'a>(path: &'a str, view: &state::View) -> Target<'a> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (group, version, rest) = match parts.as_slice() {
        ["api", version, rest @ ..] if !rest.is_empty() => ("", *version, rest),
        ["apis", group, version, rest @ ..] if !rest.is_empty() => (*group, *version, rest),
        ["api" | "apis" | "version" | "openapi", ..] => return Target::Document(parts),
        _ => return Target::Unknown,
    };
    let (watch_prefix, rest) = match rest {
        ["watch", rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let (namespace, resource, name, subresource) = match rest {
        // A namespace's own subresources look like a namespaced collection.
        ["namespaces", name, sub @ ("status" | "finalize")] => ("", "namespaces", *name, *sub),
        ["namespaces", namespace, resource] => (*namespace, *resource, "", ""),
        ["namespaces", namespace, resource, name] => (*namespace, *resource, *name, ""),
        ["namespaces", namespace, resource, name, sub] => (*namespace, *resource, *name, *sub),
        ["namespaces", namespace, resource, name, "proxy", ..] => (*namespace, *resource, *name, "proxy"),
        ["nodes", name, "proxy", ..] => ("", "nodes", *name, "proxy"),
        [resource] => ("", *resource, "", ""),
        [resource, name] => ("", *resource, *name, ""),
        [resource, name, sub] => ("", *resource, *name, *sub),
        _ => return Target::Unknown,
    };
    let Some(served) = crd::find_served(view, group, version, resource) else {
        let definition = objects::Key::new(objects::registry::DEFINITION, "", &format!("{resource}.{group}"));
        return if view.get(&definition).is_some() { Target::UnservedVersion } else { Target::Unknown };
    };
    // One object of a namespaced kind needs its namespace; a cluster kind has none.
    if served.kind.namespaced == namespace.is_empty() && !(served.kind.namespaced && name.is_empty()) {
        return Target::Unknown;
    }
    Target::Resource(ResourceTarget {
        served,
        namespace: decode(namespace),
        name: decode(name),
        subresource: subresource.into(),
        watch_prefix,
        proxied: (subresource == "proxy")
            .then(|| after(path, parts.len() - rest.len() + if namespace.is_empty() { 3 } else { 5 })),
    })
}

/// What follows the first `n` non-empty segments of a path.
fn after(path: &str, n: usize) -> String {
    (0..n).fold(path, |rest, _| rest.trim_start_matches('/').trim_start_matches(|c| c != '/')).into()
}

/// What to answer where nothing is: names the resource that a client asked for, as this version may lack it.
pub(crate) fn not_found(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (group, rest) = match parts.as_slice() {
        ["api", _, rest @ ..] => ("", rest),
        ["apis", group, _, rest @ ..] => (*group, rest),
        _ => ("", &[][..]),
    };
    let resource = match rest {
        ["namespaces", _, resource, ..] | [resource, ..] => *resource,
        [] => "",
    };
    let known = "the server could not find the requested resource";
    let is_name = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_lowercase());
    match (is_name(resource), group) {
        (false, _) => known.into(),
        (true, "") => format!("{known}: this version serves no {resource} at this path"),
        (true, group) => format!("{known}: this version serves no {resource}.{group} at this path"),
    }
}

pub(crate) fn query(text: &str) -> Vec<(String, String)> {
    form_urlencoded::parse(text.as_bytes()).into_owned().collect()
}

pub(crate) fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &str) -> String {
        match parse(path, &state::View::new(state::State::new())) {
            Target::Resource(t) => {
                format!("{} ns={} name={} sub={}", t.served.kind.plural, t.namespace, t.name, t.subresource)
            }
            Target::Document(parts) => format!("document {}", parts.join("/")),
            Target::Unknown | Target::UnservedVersion => "unknown".into(),
        }
    }

    #[test]
    fn paths() {
        for (path, want) in [
            ("/api/v1/pods", "pods ns= name= sub="),
            ("/api/v1/namespaces/a/pods/b/log", "pods ns=a name=b sub=log"),
            ("/api/v1/namespaces/a", "namespaces ns= name=a sub="),
            ("/api/v1/namespaces/a/finalize", "namespaces ns= name=a sub=finalize"),
            ("/api/v1/nodes/n/status", "nodes ns= name=n sub=status"),
            ("/apis/apps/v1/namespaces/a/deployments/d/scale", "deployments ns=a name=d sub=scale"),
            ("/apis/apps/v1", "document apis/apps/v1"),
            ("/api/v1/pods/b", "unknown"),
            ("/api/v1/namespaces/a/nodes", "unknown"),
            ("/api/v1/widgets", "unknown"),
            ("/metrics", "unknown"),
        ] {
            assert_eq!(read(path), want, "{path}");
        }
    }

    #[test]
    fn what_is_not_served_is_named() {
        for (path, named) in [
            ("/apis/batch/v1/namespaces/a/jobs", Some("no jobs.batch at")),
            ("/apis/batch/v1/namespaces/a/jobs/b/status", Some("no jobs.batch at")),
            (
                "/apis/autoscaling/v2/namespaces/a/horizontalpodautoscalers",
                Some("horizontalpodautoscalers.autoscaling"),
            ),
            ("/api/v1/endpoints", Some("no endpoints at")),
            ("/api/v1/<b>", None),
            ("/metrics", None),
        ] {
            let told = not_found(path);
            assert!(told.starts_with("the server could not find the requested resource"), "{told}");
            assert_eq!(told.contains(':'), named.is_some(), "{told}");
            assert!(named.is_none_or(|named| told.contains(named)), "{told}");
        }
    }

    #[test]
    fn queries_are_decoded() {
        assert_eq!(
            query("a=b%2Cc&d=x+y&e"),
            [("a", "b,c"), ("d", "x y"), ("e", "")].map(|(k, v)| (k.into(), v.into()))
        );
    }
}
