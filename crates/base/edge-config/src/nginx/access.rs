//! The annotations that restrict access. A value that cannot be applied closes the Ingress.

use super::credentials::Credentials;
use super::{AUTH_VERIFY, PASSTHROUGH, PREFIX, Reader, header_value, list, number, routing, token};
use crate::Template;
use crate::blob::Blob;
use crate::options::{
    Access, BackendProtocol, BasicAuth, ClientAuth, ExternalAuth, Limits, Options, Roots, Verification,
};
use objects::edge::{flag, networks};
use objects::views::Ingress;

const BURST_MULTIPLIER: u32 = 5;
/// A check takes about 0.3 s at this cost, and twice as long with each step.
const BCRYPT_COST_MAX: u32 = 12;
const SHA_ROUNDS_MAX: u32 = 700_000;
const EACH_REQUEST: &str = "is not implemented, so the server checks each request";
const POOLED: &str = "is not needed, because connections to the server are reused";
const NO_URL: &str = "needs auth-url";
/// Annotations that cannot keep a client out, with the reason why they have no effect if they are still unread.
const HARMLESS: [(&str, &str); 18] = [
    ("auth-always-set-cookie", NO_URL),
    ("auth-cache-duration", EACH_REQUEST),
    ("auth-cache-key", EACH_REQUEST),
    ("auth-keepalive", POOLED),
    ("auth-keepalive-requests", POOLED),
    ("auth-keepalive-share-vars", POOLED),
    ("auth-keepalive-timeout", POOLED),
    ("auth-method", NO_URL),
    ("auth-realm", "needs auth-type"),
    ("auth-request-redirect", NO_URL),
    ("auth-secret-type", "needs auth-type"),
    ("auth-signin-redirect-param", NO_URL),
    ("auth-tls-error-page", "is not implemented, so a rejected client's TLS handshake fails"),
    ("auth-tls-pass-certificate-to-upstream", "needs auth-tls-secret"),
    ("auth-tls-verify-depth", "needs auth-tls-secret"),
    ("modsecurity-transaction-id", "needs ModSecurity"),
    ("proxy-ssl-server-name", "is not needed, because proxy-ssl-name is always sent"),
    ("preserve-trailing-slash", "is not needed, because a redirect keeps the path"),
];

pub(super) fn read(reader: &mut Reader, options: &mut Options) {
    let some_networks = |text: &str| Some(networks(text)?).filter(|all| !all.is_empty()).ok_or("is empty".to_string());
    let mut access = Access {
        allowed: reader.guard("allowlist-source-range", some_networks).unwrap_or_default(),
        denied: reader.guard("denylist-source-range", networks).unwrap_or_default(),
        basic: basic(reader),
        external: external(reader),
        needs_any: false,
    };
    let needs_any = reader.guard("satisfy", |text| choice(text, &[("all", false), ("any", true)]));
    if access != Access::default() {
        access.needs_any = needs_any.unwrap_or(false);
        options.access = Some(access);
    }
    options.limits = limits(reader);
    options.client_auth = client_auth(reader);
    passthrough(reader, options);
    let has_request_checks = options.access.as_ref().is_some_and(|one| one.basic.is_some() || one.external.is_some());
    if options.is_passthrough && (has_request_checks || options.client_auth.is_some()) {
        reader.close("ssl-passthrough", "cannot be combined with authentication");
    }
    if options.canary.is_some() && (options.client_auth.is_some() || options.is_passthrough) {
        reader.close("canary", "cannot be combined with client certificates or ssl-passthrough");
    }
    backend_tls(reader, options);
    for (name, why) in HARMLESS {
        reader.optional(name, |_| Err::<(), _>(why.into()));
    }
}

/// Where the proxy terminates TLS after all, it connects to the backend with TLS, as ingress-nginx does.
fn passthrough(reader: &mut Reader, options: &mut Options) {
    let is_enabled = reader.guard(PASSTHROUGH, flag).unwrap_or(true);
    if reader.guard("ssl-passthrough", flag) != Some(true) {
        return;
    }
    options.protocol.get_or_insert(BackendProtocol::Https);
    let why = if !is_enabled {
        format!("{PASSTHROUGH} is false")
    } else if !reader.paths().any(|path| ["", "/"].contains(&path)) {
        "no rule has the path /".into()
    } else {
        options.is_passthrough = true;
        return;
    };
    reader.reading.problems.push(format!("the annotation {PREFIX}ssl-passthrough has no effect, because {why}"));
}

fn choice<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
    let found = choices.iter().find(|(name, _)| *name == text);
    found.map(|(_, value)| *value).ok_or_else(|| format!("must be one of: {}", names.join(", ")))
}

/// Whether checking a password against this hash takes bounded time.
pub(super) fn is_affordable(hash: &str) -> bool {
    let fields: Vec<&str> = hash.splitn(4, '$').collect();
    let is_at_most = |text: &str, limit: u32| text.parse::<u32>().is_ok_and(|value| value <= limit);
    match fields[..] {
        ["", "2a" | "2b" | "2y", cost, _] => is_at_most(cost, BCRYPT_COST_MAX),
        ["", "5" | "6", first, _] => {
            first.strip_prefix("rounds=").is_none_or(|rounds| is_at_most(rounds, SHA_ROUNDS_MAX))
        }
        ["", "1" | "apr1", _, _] => true,
        _ => hash.starts_with("{SHA}") || hash.starts_with("{PLAIN}"),
    }
}

fn basic(reader: &mut Reader) -> Option<BasicAuth> {
    reader.guard("auth-type", |text| choice(text, &[("basic", ())]))?;
    let realm = reader.optional("auth-realm", header_value).unwrap_or_default();
    let is_map = reader.guard("auth-secret-type", |text| choice(text, &[("auth-file", false), ("auth-map", true)]));
    let data = reader.secret("auth-secret")?;
    let users = data.users(is_map == Some(true));
    if let Some(user) = &users.unusable {
        let why = format!("use bcrypt with a cost of at most {BCRYPT_COST_MAX}");
        reader.reading.unresolved.push(format!("the password hash of the user {user:?} is not supported; {why}"));
    }
    if users.usable.0.is_empty() {
        reader.unresolved("auth-secret", "has no usable htpasswd line");
    }
    Some(BasicAuth { realm, users: users.usable.clone() })
}

fn auth_url(text: &str) -> Result<ExternalAuth, String> {
    let malformed = || "must be an http or https URL without credentials".to_string();
    let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
    let is_tls = choice(scheme, &[("http", false), ("https", true)]).map_err(|_| malformed())?;
    let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, port.parse().map_err(|_| malformed())?),
        None => (authority, if is_tls { 443 } else { 80 }),
    };
    let host = match host {
        "$host" | "${host}" | "$http_host" | "$best_http_host" => None,
        _ if host.contains(['$', '@']) || host.parse::<http::uri::Authority>().is_err() => return Err(malformed()),
        _ => Some(host.to_ascii_lowercase()),
    };
    let target = Template::parse(&format!("/{}", target.strip_prefix('/').unwrap_or(target)))?;
    Ok(ExternalAuth { is_tls, host, port, target, ..ExternalAuth::default() })
}

fn external(reader: &mut Reader) -> Option<ExternalAuth> {
    let Some(mut auth) = reader.guard("auth-url", auth_url) else {
        reader.text(AUTH_VERIFY);
        return None;
    };
    let is_open = |host: &str| host.is_empty() || host.starts_with('*');
    let has_open_host = Ingress::of(reader.ingress).spec().rules().iter().any(|rule| is_open(rule.host()));
    if auth.host.is_none() && (has_open_host || Ingress::of(reader.ingress).spec().default_backend().is_set()) {
        // The client would choose the server that authenticates it.
        reader.close("auth-url", "can use $host only if each rule has an exact host and there is no defaultBackend");
    }
    let names = |text: &str| list(text)?.iter().map(|name| token(name)).collect::<Result<Vec<_>, _>>();
    auth.method = reader.guard("auth-method", token).unwrap_or_else(|| "GET".into());
    auth.sign_in = reader
        .optional("auth-signin", |text| if text.starts_with('/') { Template::parse(text) } else { routing::url(text) });
    auth.return_parameter = reader.optional("auth-signin-redirect-param", token).unwrap_or_else(|| "rd".into());
    auth.response_headers = reader.guard("auth-response-headers", names).unwrap_or_default();
    auth.request_redirect = reader.optional("auth-request-redirect", Template::parse);
    auth.always_sets_cookies = reader.flag("auth-always-set-cookie");
    auth.is_unverified = reader.optional(AUTH_VERIFY, flag) == Some(false);
    Some(auth)
}

fn limits(reader: &mut Reader) -> Option<Limits> {
    let limits = Limits {
        per_second: reader.guard("limit-rps", number).unwrap_or(0),
        per_minute: reader.guard("limit-rpm", number).unwrap_or(0),
        in_progress: reader.guard("limit-connections", number).unwrap_or(0),
        burst_multiplier: reader.optional("limit-burst-multiplier", number).unwrap_or(BURST_MULTIPLIER),
        exempt: reader.optional("limit-allowlist", networks).unwrap_or_default(),
    };
    (limits.per_second > 0 || limits.per_minute > 0 || limits.in_progress > 0).then_some(limits)
}

fn authorities(reader: &mut Reader, name: &str, data: &Credentials) -> Blob {
    let pem = data.authorities();
    if pem.is_none() {
        reader.unresolved(name, "has no PEM certificate in ca.crt");
    }
    if data.has("ca.crl") {
        reader.unresolved(name, "has ca.crl, and revocation lists are not supported");
    }
    pem.unwrap_or_default()
}

fn client_auth(reader: &mut Reader) -> Option<ClientAuth> {
    if !reader.unread.contains_key("auth-tls-secret") {
        reader.unread.retain(|name, text| (name.as_str(), text.as_str()) != ("auth-tls-verify-client", "off"));
        return None;
    }
    let modes = [
        ("on", Some(Verification::Required)),
        ("optional", Some(Verification::Optional)),
        ("optional_no_ca", Some(Verification::None)),
        ("off", None),
    ];
    let verification = reader.guard("auth-tls-verify-client", |text| choice(text, &modes));
    let passes_certificate = reader.flag("auth-tls-pass-certificate-to-upstream");
    let depth = reader.guard("auth-tls-verify-depth", number).unwrap_or(0).clamp(1, 10);
    let data = reader.secret("auth-tls-secret")?;
    let verification = verification.unwrap_or(Some(Verification::Required))?;
    let authorities = authorities(reader, "auth-tls-secret", &data);
    Some(ClientAuth { authorities, verification, passes_certificate, intermediates_max: u8::try_from(depth).ok() })
}

fn backend_tls(reader: &mut Reader, options: &mut Options) {
    let tls = &mut options.backend_tls;
    tls.server_name = reader.guard("proxy-ssl-name", token).unwrap_or_default();
    let verifies = reader.guard("proxy-ssl-verify", |text| choice(text, &[("on", true), ("off", false)])) == Some(true);
    if verifies && tls.server_name.is_empty() {
        reader.close("proxy-ssl-verify", "needs proxy-ssl-name");
    }
    if !verifies && !reader.unread.contains_key("proxy-ssl-secret") {
        return;
    }
    let Some(data) = reader.secret("proxy-ssl-secret") else { return };
    tls.identity = data.identity();
    if verifies {
        tls.roots = Roots::Pem(authorities(reader, "proxy-ssl-secret", &data));
    }
}
