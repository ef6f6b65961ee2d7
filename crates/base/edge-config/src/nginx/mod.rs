//! Reads the annotations of ingress-nginx.
//!
//! Rules: kubernetes.github.io/ingress-nginx/user-guide/nginx-configuration/annotations. An invalid value has no
//! effect, unless its annotation restricts access. Then the Ingress is closed.

mod access;
mod credentials;
mod routing;

pub use credentials::check_once;

use super::options::Options;
use crate::{Pattern, foreign};
use credentials::Credentials;
use objects::edge as settings;
use objects::kinds::{ingress, ingress_class};
use objects::strategy::Objects;
use objects::views::{Ingress, Object};
use objects::{Key, Map, Value, ValueExt, json, registry};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// Annotations for the settings that ingress-nginx has in its ConfigMap or its flags.
const HSTS: &str = "balsa.dev/hsts";
const UNDERSCORES: &str = "balsa.dev/underscores-in-headers";
const AUTH_VERIFY: &str = "balsa.dev/auth-url-verify";
pub const PASSTHROUGH: &str = "balsa.dev/enable-ssl-passthrough";
const OWN: &[&str] = &[AUTH_VERIFY, HSTS, PASSTHROUGH, UNDERSCORES];
/// The proxy goes through a list for each request.
const LIST_ITEMS_MAX: usize = 1_000;
/// Limits the size of the options times the number of paths.
const EXPANDED_BYTES_MAX: usize = 16 << 20;
/// (former name, current name).
const RENAMED: [(&str, &str); 2] =
    [("whitelist-source-range", "allowlist-source-range"), ("limit-whitelist", "limit-allowlist")];

const WITH_VARIABLES: [&str; 9] = [
    "auth-request-redirect",
    "auth-signin",
    "auth-url",
    "permanent-redirect",
    "rewrite-target",
    "temporal-redirect",
    "upstream-hash-by",
    "upstream-vhost",
    "x-forwarded-prefix",
];

/// The result of reading an Ingress.
#[derive(Debug, Default)]
pub struct Reading {
    /// `None` if the Ingress has none of the annotations, and was not written for ingress-nginx.
    pub options: Option<Options>,
    /// A restriction cannot be applied, so no route may be served.
    pub is_closed: bool,
    /// One sentence for each annotation that is not applied.
    pub problems: Vec<String>,
    /// The same for Secrets, which are often created after the Ingress.
    pub unresolved: Vec<String>,
    /// The Secrets that the annotations refer to.
    pub secrets: Vec<Key>,
}

struct Reader<'a> {
    /// The annotations that have not been read yet, without the prefix.
    unread: BTreeMap<String, String>,
    ingress: &'a Value,
    objects: &'a dyn Objects,
    reading: Reading,
}

impl<'a> Reader<'a> {
    fn paths(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        Ingress::of(self.ingress).spec().rules().iter().flat_map(|rule| rule.http().paths()).map(|path| path.path())
    }

    fn text(&mut self, name: &str) -> Option<String> {
        self.unread.remove(name).filter(|text| !text.is_empty())
    }

    /// Replaces `$namespace` and `$ingress_name` in the annotations that can have variables.
    fn replace_constants(&mut self) {
        let constants =
            [("namespace", Ingress::of(self.ingress).namespace()), ("ingress_name", Ingress::of(self.ingress).name())];
        for name in WITH_VARIABLES {
            if let Some(text) = self.unread.get_mut(name) {
                *text = crate::template::with_constants(text, &constants);
            }
        }
    }

    fn optional<T>(&mut self, name: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        let parsed = parse(&self.text(name)?);
        parsed
            .map_err(|why| {
                self.reading.problems.push(format!("the annotation {} {why}; it has no effect", key_of(name)))
            })
            .ok()
    }

    /// Reads an annotation that restricts access.
    fn guard<T>(&mut self, name: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        let parsed = parse(&self.text(name)?);
        parsed.map_err(|why| self.close(name, &why)).ok()
    }

    fn flag(&mut self, name: &str) -> bool {
        self.optional(name, settings::flag).unwrap_or(false)
    }

    fn close(&mut self, name: &str, why: &str) {
        self.reading.is_closed = true;
        self.reading
            .problems
            .push(format!("the annotation {} {why}, so all routes of this Ingress return 503", key_of(name)));
    }

    fn unresolved(&mut self, name: &str, why: &str) {
        self.reading.is_closed = true;
        self.reading
            .unresolved
            .push(format!("the Secret of {PREFIX}{name} {why}, so all routes of this Ingress return 503"));
    }

    /// The decoded data of the Secret that a required annotation names. Without it, the Ingress is closed.
    fn secret(&mut self, name: &str) -> Option<Arc<Credentials>> {
        let Some(reference) = self.text(name) else {
            self.close(name, "is required");
            return None;
        };
        let own = Ingress::of(self.ingress).namespace();
        let (namespace, secret) = reference.split_once('/').unwrap_or((own, &reference));
        if namespace != own {
            self.close(name, "must name a Secret in the namespace of the Ingress");
            return None;
        }
        let key = Key::new(registry::SECRET, namespace, secret);
        self.reading.secrets.push(key.clone());
        let Some(record) = self.objects.get(&key) else {
            self.unresolved(name, "does not exist");
            return None;
        };
        Some(Credentials::of(record))
    }
}

fn key_of(name: &str) -> String {
    if OWN.contains(&name) { name.into() } else { format!("{PREFIX}{name}") }
}

fn number(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| "must be a whole number".into())
}

fn list(text: &str) -> Result<Vec<String>, String> {
    let items = text.split(',').map(str::trim).filter(|one| !one.is_empty());
    if items.clone().count() > LIST_ITEMS_MAX {
        return Err(format!("must have at most {LIST_ITEMS_MAX} items"));
    }
    Ok(items.map(String::from).collect())
}

/// A header or cookie name.
fn token(text: &str) -> Result<String, String> {
    http::HeaderName::try_from(text).map(|_| text.into()).map_err(|_| "must be a valid name".into())
}

fn header_value(text: &str) -> Result<String, String> {
    http::HeaderValue::from_bytes(text.as_bytes())
        .map(|_| text.into())
        .map_err(|_| "must not have control characters".into())
}

fn annotations(object: Object<'_>) -> impl Iterator<Item = (&str, &str)> {
    object.metadata().annotations().iter()
}

fn nginx_annotations(object: &Value) -> impl Iterator<Item = (String, String)> {
    annotations(Object::of(object)).filter_map(|(key, value)| {
        let name = if OWN.contains(&key) { key } else { key.strip_prefix(PREFIX)? };
        let text = value.trim();
        let current = RENAMED.iter().find(|(former, _)| *former == name).map(|(_, current)| *current);
        if current.is_some_and(|current| {
            object.annotation(&format!("{PREFIX}{current}")).is_some_and(|text| !text.is_empty())
        }) {
            return None;
        }
        Some((current.unwrap_or(name).to_string(), text.to_string())).filter(|(_, text)| !text.is_empty())
    })
}

/// Reads the annotations of an Ingress. Those of its IngressClass are defaults.
pub fn read(ingress: &Value, objects: &dyn Objects) -> Reading {
    let class = ingress_class::class_of(ingress).map(String::from).or_else(|| ingress_class::default_class(objects));
    let class = class.and_then(|name| objects.get(&Key::new(registry::INGRESS_CLASS, "", &name)));
    let class = class.map(|record| record.value()).unwrap_or_default();
    let unread: BTreeMap<String, String> = nginx_annotations(&class).chain(nginx_annotations(ingress)).collect();
    let mut reader = Reader { unread, ingress, objects, reading: Reading::default() };
    let has_nginx_paths = annotations(Object::of(&class)).any(|(key, _)| key.starts_with(PREFIX));
    // ingress-nginx redirects by default, and a site that was written for it relies on that.
    let redirects_to_tls = has_nginx_paths
        || Object::of(&class).name().contains("nginx")
        || annotations(Object::of(ingress)).any(|(key, _)| key.starts_with(PREFIX));
    if reader.unread.is_empty() && redirects_to_tls {
        reader.reading.options = Some(Options { redirects_to_tls, keeps_underscores: true, ..Options::default() });
    }
    if !reader.unread.is_empty() {
        let mut options = Options { has_nginx_paths, redirects_to_tls, ..Options::default() };
        reader.replace_constants();
        routing::read(&mut reader, &mut options);
        access::read(&mut reader, &mut options);
        check_paths(&mut reader, &options);
        reader.reading.options = Some(options);
    }
    let Reader { unread, mut reading, .. } = reader;
    let others = annotations(Object::of(ingress)).filter(|(key, _)| !key.starts_with(PREFIX) && !OWN.contains(key));
    let mut rest: Map<String, Value> = others.map(|(key, value)| (key.into(), value.into())).collect();
    rest.extend(unread.into_iter().map(|(name, value)| (key_of(&name), value.into())));
    let rest = json!({"metadata": {"annotations": rest}});
    reading.is_closed |= foreign::is_closed(&rest);
    reading.problems.extend(foreign::problems(&rest));
    reading
}

fn check_paths(reader: &mut Reader, options: &Options) {
    let (size, _) = super::blob::by_reference(|| serde_json::to_vec(options).map_or(0, |json| json.len()));
    if size.saturating_mul(ingress::backends(Ingress::of(reader.ingress)).count()) > EXPANDED_BYTES_MAX {
        reader.reading.is_closed = true;
        let why = "the annotations are too large for this many paths, so all routes return 503";
        return reader.reading.problems.push(format!("{why}; split the Ingress"));
    }
    if !options.uses_regex {
        return;
    }
    if let Some(path) = reader.paths().find(|path| !Pattern::location(path).is_valid()) {
        reader.close("use-regex", &format!("needs paths in RE2 syntax, which {path:?} is not"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{KindId, Record, Revision};

    struct Class(Arc<Record>);

    impl Objects for Class {
        fn get(&self, key: &Key) -> Option<&Arc<Record>> {
            (self.0.key == *key).then_some(&self.0)
        }

        fn all(&self, _: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
            Box::new(std::iter::empty())
        }
    }

    #[test]
    fn an_ingress_for_ingress_nginx_redirects_to_https_unless_it_declines() {
        for (class, annotations, expected) in [
            ("balsa", json!({}), false),
            ("balsa", json!({"balsa.dev/hsts": "max-age=1"}), false),
            ("balsa", json!({key_of("proxy-body-size"): "1m"}), true),
            ("nginx", json!({}), true),
            ("nginx", json!({key_of("ssl-redirect"): "false"}), false),
        ] {
            let stored = json!({"metadata": {"name": class}}).to_string().into();
            let record = Record::restore(Key::new(registry::INGRESS_CLASS, "", class), Revision(1), stored).unwrap();
            let ingress = json!({"metadata": {"annotations": annotations}, "spec": {"ingressClassName": class}});
            let options = read(&ingress, &Class(Arc::new(record))).options;
            assert_eq!(options.is_some_and(|options| options.redirects_to_tls), expected, "{ingress}");
        }
    }
}
