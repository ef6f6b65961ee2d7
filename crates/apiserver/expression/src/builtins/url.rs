//! URLs as Go reads them: an absolute URL or an absolute path, which is not normalized.

use super::list;
use crate::Val;
use crate::evaluate::{Outcome, failed};
use kube_cel::cel::objects::Opaque;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::collections::BTreeMap;
use std::sync::Arc;

const ESCAPED_IN_PATH: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');

#[derive(Debug, Default, PartialEq, Eq)]
struct Url {
    scheme: String,
    /// With the port, and with the brackets of an IPv6 address.
    host: String,
    path: String,
    query: String,
}

impl Opaque for Url {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.URL"
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

fn has_valid_escapes(text: &str) -> bool {
    text.split('%').skip(1).all(|after| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2)
}

impl Url {
    fn parse(text: &str) -> Option<Url> {
        let text = text.split('#').next().filter(|_| !text.contains(|c: char| c.is_ascii_control()))?;
        let (text, query) = text.split_once('?').unwrap_or((text, ""));
        let (scheme, rest) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", text));
        let mut url = Url { scheme: scheme.to_ascii_lowercase(), query: query.into(), ..Url::default() };
        if !rest.starts_with('/') {
            // An opaque URL, such as mailto:a@example.com, has neither a host nor a path.
            return (!scheme.is_empty() || rest == "*").then_some(url);
        }
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        (url.host, url.path) = (authority.rsplit('@').next()?.into(), path.into());
        let (name, port) = url.name_and_port();
        let is_valid = port.bytes().all(|byte| byte.is_ascii_digit())
            && !name.contains([' ', '[', ']', '\\', '^', '`', '{', '|', '}'])
            && has_valid_escapes(rest);
        is_valid.then_some(url)
    }

    fn name_and_port(&self) -> (&str, &str) {
        match self.host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((address, rest)) => (address, rest.strip_prefix(':').unwrap_or(rest)),
            None => self.host.rsplit_once(':').unwrap_or((&self.host, "")),
        }
    }

    fn parameters(&self) -> Val {
        let mut all: BTreeMap<String, Vec<Val>> = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(self.query.as_bytes()).into_owned() {
            all.entry(name).or_default().push(value.into());
        }
        crate::map(all.iter().map(|(name, values)| (name.as_str(), list(values.iter().cloned()))))
    }
}

/// The bytes of a URL's text, or 0 for another value.
pub(crate) fn size(value: &Val) -> usize {
    let Val::Opaque(opaque) = value else { return 0 };
    opaque.downcast_ref::<Url>().map_or(0, |url| url.scheme.len() + url.host.len() + url.path.len() + url.query.len())
}

pub(super) fn call(name: &str, values: &[Val]) -> Option<Outcome> {
    let url: &Url = match (name, values) {
        ("isURL", [Val::String(text)]) => return Some(Ok(Val::Bool(Url::parse(text).is_some()))),
        ("url", [Val::String(text)]) => {
            let parsed = Url::parse(text).ok_or_else(|| failed(format!("URL parse error: {text:?}")));
            return Some(parsed.map(|url| Val::Opaque(Arc::new(url))));
        }
        (_, [Val::Opaque(opaque)]) => opaque.downcast_ref()?,
        _ => return None,
    };
    Some(Ok(match name {
        "getScheme" => url.scheme.as_str().into(),
        "getHost" => url.host.as_str().into(),
        "getHostname" => url.name_and_port().0.into(),
        "getPort" => url.name_and_port().1.into(),
        "getEscapedPath" => utf8_percent_encode(&url.path, ESCAPED_IN_PATH).to_string().into(),
        "getQuery" => url.parameters(),
        _ => return None,
    }))
}
