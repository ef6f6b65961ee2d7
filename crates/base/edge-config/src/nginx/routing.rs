//! The annotations that redirect, rewrite and balance requests.

use super::{HSTS, Reader, UNDERSCORES, header_value, list, number, token};
use crate::options::{BackendProtocol, Canary, Cors, Options, Persistence};
use crate::{Pattern, Template};
use objects::edge as settings;
use objects::views::Ingress;

const TIMEOUT_MAX_S: u32 = 86_400;
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_S: u32 = 1_728_000;

pub(super) fn read(reader: &mut Reader, options: &mut Options) {
    options.redirects_to_tls =
        reader.optional("ssl-redirect", super::settings::flag).unwrap_or(options.redirects_to_tls);
    options.always_redirects_to_tls = reader.flag("force-ssl-redirect");
    let permanent = redirect(reader, "permanent-redirect", 301);
    options.redirect = redirect(reader, "temporal-redirect", 302).or(permanent);
    options.app_root = reader.optional("app-root", path);
    options.rewrite = reader.optional("rewrite-target", rewrite_target);
    let has_default = Ingress::of(reader.ingress).spec().default_backend().is_set();
    if !reader.paths().chain(has_default.then_some("/")).any(|path| options.rewrites(path)) {
        options.rewrite = None;
    }
    options.is_regex_implied = !reader.flag("use-regex");
    options.uses_regex = !options.is_regex_implied || options.rewrite.is_some();
    for (name, header) in [("upstream-vhost", "host"), ("x-forwarded-prefix", "x-forwarded-prefix")] {
        if reader.unread.get(name).is_some_and(|text| text.contains('$')) {
            options
                .request_templates
                .extend(reader.optional(name, Template::parse).map(|value| (header.into(), value)));
        }
        options.request_headers.extend(reader.optional(name, header_value).map(|value| (header.into(), value)));
    }
    options.body_bytes_max = reader.guard("proxy-body-size", size).filter(|bytes| *bytes > 0);
    let read_timeout = reader.optional("proxy-read-timeout", seconds);
    options.timeout_seconds = read_timeout.max(reader.optional("proxy-send-timeout", seconds));
    options.connect_seconds = reader.optional("proxy-connect-timeout", seconds);
    options.protocol = reader.guard("backend-protocol", protocol);
    options.cors = cors(reader);
    options.persistence = persistence(reader);
    options.hash_by = reader.optional("upstream-hash-by", Template::parse);
    options.canary = canary(reader);
    options.keeps_underscores = reader.flag(UNDERSCORES);
    options.hsts = reader.optional(HSTS, header_value);
    options.access_log = reader.optional("enable-access-log", settings::flag);
}

fn literal(text: &str) -> Result<String, String> {
    if text.contains('$') {
        return Err("must not have variables".into());
    }
    header_value(text)
}

fn path(text: &str) -> Result<String, String> {
    if !text.starts_with('/') || text.starts_with("//") || text.contains(';') {
        return Err("must be a path that starts with one /".into());
    }
    literal(text)
}

fn rewrite_target(text: &str) -> Result<Template, String> {
    if !text.starts_with(['/', '$']) && !text.starts_with("http://") && !text.starts_with("https://") {
        return Err("must be a path or an http or https URL".into());
    }
    Template::parse(text)
}

pub(super) fn url(text: &str) -> Result<Template, String> {
    if !["http://", "https://", "$scheme://", "$pass_access_scheme://"].iter().any(|scheme| text.starts_with(scheme)) {
        return Err("must be an http or https URL".into());
    }
    Template::parse(text)
}

fn redirect(reader: &mut Reader, name: &str, default_code: u16) -> Option<(u16, Template)> {
    let parse_code = |text: &str| {
        let code = text.parse().ok().filter(|code| (300..=308).contains(code));
        code.ok_or_else(|| "must be a status code from 300 to 308".to_string())
    };
    let code = reader.optional(&format!("{name}-code"), parse_code).unwrap_or(default_code);
    Some((code, reader.optional(name, url)?))
}

fn size(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let units = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("", 1)];
    let bytes =
        units.iter().find_map(|(unit, factor)| lower.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*factor));
    bytes.ok_or_else(|| "must be a size such as 512k or 8m, or 0 for no limit".into())
}

fn seconds(text: &str) -> Result<u32, String> {
    match text.strip_suffix('s').unwrap_or(text).parse::<u32>() {
        Ok(seconds @ 1..) => Ok(seconds.min(TIMEOUT_MAX_S)),
        _ => Err("must be a positive number of seconds".into()),
    }
}

fn protocol(text: &str) -> Result<BackendProtocol, String> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(BackendProtocol::Http),
        "HTTPS" => Ok(BackendProtocol::Https),
        "GRPC" => Ok(BackendProtocol::Grpc),
        "GRPCS" => Ok(BackendProtocol::Grpcs),
        _ => Err("must be HTTP, HTTPS, GRPC or GRPCS".into()),
    }
}

fn cors(reader: &mut Reader) -> Option<Cors> {
    let mut names =
        |name: &str, default: &str| reader.guard(name, list).unwrap_or_else(|| list(default).unwrap_or_default());
    let cors = Cors {
        allow_origins: names("cors-allow-origin", "*"),
        allow_methods: names("cors-allow-methods", CORS_METHODS),
        allow_headers: names("cors-allow-headers", CORS_HEADERS),
        expose_headers: names("cors-expose-headers", ""),
        allow_credentials: reader.optional("cors-allow-credentials", settings::flag).unwrap_or(true),
        max_age: Some(reader.optional("cors-max-age", number).unwrap_or(CORS_MAX_AGE_S)),
        is_nginx: true,
    };
    reader.flag("enable-cors").then_some(cors)
}

fn persistence(reader: &mut Reader) -> Option<Persistence> {
    let is_cookie = |text: &str| if text == "cookie" { Ok(()) } else { Err("must be \"cookie\"".to_string()) };
    reader.optional("affinity", is_cookie)?;
    if reader.unread.get("affinity-mode").is_some_and(|mode| mode == "persistent") {
        reader.text("affinity-mode");
    }
    let own_path = reader.optional("session-cookie-path", path);
    let mut attributes = format!("; Path={}", own_path.as_deref().unwrap_or("/"));
    let expires = reader.optional("session-cookie-expires", number);
    if let Some(seconds) = reader.optional("session-cookie-max-age", number).or(expires) {
        attributes += &format!("; Max-Age={seconds}");
    }
    for (name, attribute) in [("session-cookie-domain", "Domain"), ("session-cookie-samesite", "SameSite")] {
        if let Some(value) = reader.optional(name, token) {
            attributes += &format!("; {attribute}={value}");
        }
    }
    if reader.flag("session-cookie-secure") {
        attributes += "; Secure";
    }
    let name = reader.optional("session-cookie-name", token).unwrap_or_else(|| "INGRESSCOOKIE".into());
    Some(Persistence { name, attributes, has_rule_path: own_path.is_none(), ..Persistence::default() })
}

fn canary(reader: &mut Reader) -> Option<Canary> {
    let parse_pattern = |text: &str| {
        let pattern = Some(Pattern::new(text)).filter(Pattern::is_valid);
        pattern.ok_or_else(|| "must be a regular expression in RE2 syntax".to_string())
    };
    let pattern = reader.optional("canary-by-header-pattern", parse_pattern);
    let value = reader.text("canary-by-header-value").map(|value| Pattern::complete(&Pattern::escape(&value)));
    let canary = Canary {
        weight: reader.optional("canary-weight", number).unwrap_or(0),
        total: reader.optional("canary-weight-total", number).unwrap_or(0).max(100),
        header: reader.optional("canary-by-header", token).unwrap_or_default().replace('_', "-"),
        header_pattern: value.or(pattern),
        cookie: reader.optional("canary-by-cookie", token).unwrap_or_default(),
    };
    // If the value is invalid, the Ingress must not compete with the main one for its routes.
    let is_present = reader.unread.contains_key("canary");
    match reader.optional("canary", settings::flag) {
        Some(is_canary) => is_canary.then_some(canary),
        None => is_present.then(|| Canary { weight: 0, header: String::new(), cookie: String::new(), ..canary }),
    }
}
