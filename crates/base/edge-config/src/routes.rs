//! The parts of Gateway API routes that the proxy does not support.

use super::Pattern;
use objects::{Value, ValueExt};

/// The kinds of the group `gateway.networking.k8s.io` that the built-in controller implements.
pub const KINDS: [&str; 10] = [
    "GatewayClass",
    "Gateway",
    "ListenerSet",
    "HTTPRoute",
    "GRPCRoute",
    "TLSRoute",
    "TCPRoute",
    "UDPRoute",
    "ReferenceGrant",
    "BackendTLSPolicy",
];
const FILTERS: [&str; 6] =
    ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite", "RequestMirror", "CORS"];

/// The filters of a rule and of its backends.
pub fn filters(rule: &Value) -> impl Iterator<Item = &Value> {
    let of_backends = rule.items("backendRefs").iter().flat_map(|backend| backend.items("filters"));
    rule.items("filters").iter().chain(of_backends)
}

fn patterns(rule: &Value) -> impl Iterator<Item = &str> {
    let tests = rule.items("matches").iter().flat_map(|one| {
        one.items("headers").iter().chain(one.items("queryParams")).chain([one.at("path"), one.at("method")])
    });
    let regular = tests.filter(|test| test.text("type") == "RegularExpression");
    regular.flat_map(|test| ["value", "service", "method"].map(|field| test.text(field)))
}

fn header_problem(filter: &Value) -> Option<String> {
    let modifiers = ["requestHeaderModifier", "responseHeaderModifier"].map(|field| filter.at(field));
    let mut pairs = modifiers.iter().flat_map(|one| one.items("set").iter().chain(one.items("add")));
    let invalid = pairs.find(|pair| http::HeaderValue::try_from(pair.text("value")).is_err())?;
    Some(format!("the value of the header {:?} has a control character", invalid.text("name")))
}

fn problem(rule: &Value) -> Option<String> {
    if let Some(ty) = filters(rule).map(|filter| filter.text("type")).find(|ty| !FILTERS.contains(ty)) {
        return Some(format!("the filter {ty} is not supported"));
    }
    if let Some(source) = patterns(rule).find(|source| !source.is_empty() && !Pattern::complete(source).is_valid()) {
        return Some(format!("{source:?} is not a regular expression in RE2 syntax, or is too large"));
    }
    if !rule.at("sessionPersistence.idleTimeout").is_null() {
        return Some("sessionPersistence.idleTimeout is not supported".into());
    }
    let name = rule.text("sessionPersistence.sessionName");
    if !name.is_empty() && http::HeaderName::try_from(name).is_err() {
        return Some("sessionPersistence.sessionName is not a valid cookie or header name".into());
    }
    filters(rule).find_map(header_problem)
}

/// The first reason why a route cannot be accepted.
pub fn unsupported(route: &Value) -> Option<String> {
    let mut rules = route.items("spec.rules").iter().enumerate();
    rules.find_map(|(index, rule)| Some(format!("spec.rules[{index}]: {}", problem(rule)?)))
}
