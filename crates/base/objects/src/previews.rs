//! The labels and annotations with which a user of one namespace gets further namespaces that expire.

/// On a Namespace, with the value `true`: each of its requests gets a namespace.
pub const ENABLED: &str = "balsa.dev/previews";
/// The label of a ConfigMap that is such a request.
pub const REQUEST: &str = "balsa.dev/preview";
/// On a request: when it is deleted with its namespace, in RFC 3339.
pub const EXPIRES: &str = "balsa.dev/expires";
/// The label of such a namespace, and of what is copied into it: the name of the namespace that has the request.
pub const PARENT: &str = "balsa.dev/preview-of";
/// For one parent.
pub const PREVIEWS_MAX: usize = 100;

pub fn namespace(parent: &str, request: &str) -> String {
    format!("{parent}-{request}")
}
