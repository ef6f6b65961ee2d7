//! The headers that tell a backend about the client's certificate. They have the names and formats of ingress-nginx.

use edge_config::options::Verification;
use http::{HeaderMap, HeaderName, HeaderValue};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate, X509Name, oid_registry, oid2abbrev};

fn attribute(attribute: &AttributeTypeAndValue) -> String {
    let ty = attribute.attr_type();
    let mut text = oid2abbrev(ty, oid_registry()).map_or_else(|_| ty.to_id_string(), String::from) + "=";
    for &byte in attribute.as_slice() {
        match byte {
            b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => text.extend(['\\', char::from(byte)]),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text.push_str(&format!("\\{byte:02X}")),
        }
    }
    text
}

/// RFC 2253.
fn distinguished(name: &X509Name) -> String {
    let mut parts = Vec::from_iter(name.iter().map(|part| Vec::from_iter(part.iter().map(attribute)).join("+")));
    parts.reverse();
    parts.join(",")
}

pub(super) fn add(headers: &mut HeaderMap, certificate: Option<&[u8]>, verification: Verification) {
    let result = match certificate {
        None => "NONE",
        Some(_) if verification == Verification::None => "FAILED:not verified",
        Some(_) => "SUCCESS",
    };
    headers.insert("ssl-client-verify", HeaderValue::from_static(result));
    let Some((_, parsed)) = certificate.and_then(|der| X509Certificate::from_der(der).ok()) else { return };
    for (header, name) in [("ssl-client-subject-dn", parsed.subject()), ("ssl-client-issuer-dn", parsed.issuer())] {
        headers.extend(
            distinguished(name).try_into().ok().map(|value: HeaderValue| (HeaderName::from_static(header), value)),
        );
    }
}
