//! Source ranges, basic authentication and external authentication.

use super::body::Body;
use super::call::{Call, FORBIDDEN, Failure, Stop, escape};
use super::resolve::DENIED;
use super::send::{self, Preference};
use base64::Engine;
use edge_config::options::{Access, BasicAuth, ExternalAuth};
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, HOST, SET_COOKIE, UPGRADE, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Request, StatusCode};
use netplan::routes::Upstream;
use std::net::IpAddr;
use std::time::Duration;

/// Marks a request to an authentication server, which must not itself need external authentication.
const SUBREQUEST: HeaderName = HeaderName::from_static("x-balsa-auth-request");
const UNAUTHORIZED: Failure = (StatusCode::UNAUTHORIZED, "authentication is required\n");
const BUSY: Failure = (StatusCode::SERVICE_UNAVAILABLE, "too many passwords of this namespace wait to be checked\n");
const SERVER_FAILED: Failure = (StatusCode::INTERNAL_SERVER_ERROR, "the authentication server failed\n");

fn is_in(networks: &[ipnet::IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address))
}

pub(super) fn allows_address(rules: &Access, address: IpAddr) -> bool {
    !is_in(&rules.denied, address) && (rules.allowed.is_empty() || is_in(&rules.allowed, address))
}

pub(super) async fn check(
    rules: &Access,
    server: Option<&Upstream>,
    namespace: &str,
    call: &mut Call<'_>,
) -> Result<(), Stop> {
    // Only the authentication server may set these.
    for name in rules.external.iter().flat_map(|auth| &auth.response_headers) {
        call.head.headers.remove(name);
    }
    let is_allowed = allows_address(rules, call.address);
    if is_in(&rules.denied, call.address) || (!is_allowed && !rules.needs_any) {
        return Err(FORBIDDEN.into());
    }
    if rules.needs_any && is_allowed && !rules.allowed.is_empty() {
        return Ok(());
    }
    let mut outcome = if is_allowed { Ok(()) } else { Err(FORBIDDEN.into()) };
    if let Some(auth) = &rules.basic {
        outcome = basic(auth, namespace, call).await;
        if outcome.is_ok() == rules.needs_any {
            return outcome;
        }
    }
    match &rules.external {
        Some(auth) => external(auth, server.ok_or(SERVER_FAILED)?, call).await,
        None => outcome,
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((String::from_utf8(decoded[..colon].to_vec()).ok()?, decoded[colon + 1..].to_vec()))
}

async fn basic(auth: &BasicAuth, namespace: &str, call: &mut Call<'_>) -> Result<(), Stop> {
    if let Some((user, password)) = call.head.headers.get(AUTHORIZATION).and_then(credentials)
        && let Some(hash) = auth.hash_of(&user)
        && call.client.shared.passwords.is_correct(namespace, &password, hash).await.ok_or(BUSY)?
    {
        return Ok(());
    }
    let (mut stop, realm) = (Stop::from(UNAUTHORIZED), auth.realm.replace('\\', "\\\\").replace('"', "\\\""));
    let challenge = HeaderValue::try_from(format!("Basic realm=\"{realm}\"")).map_err(|_| UNAUTHORIZED)?;
    stop.0.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    Err(stop)
}

fn original_url(call: &Call) -> String {
    let authority = call.head.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or(call.host);
    format!("{}://{authority}{}", call.scheme(), call.request_uri())
}

fn subrequest(auth: &ExternalAuth, server: &Upstream, call: &Call) -> Result<Request<Body>, http::Error> {
    let mut request =
        Request::builder().method(auth.method.as_str()).uri(call.expand(&auth.target)).body(Body::default())?;
    let headers = request.headers_mut();
    headers.clone_from(&call.head.headers);
    for name in [CONTENT_LENGTH, CONNECTION, UPGRADE, EXPECT] {
        headers.remove(name);
    }
    headers.insert(HOST, server.tls.server_name.as_str().try_into()?);
    headers.insert(SUBREQUEST, HeaderValue::from_static("1"));
    headers.insert("x-original-url", original_url(call).try_into()?);
    headers.insert("x-original-method", call.head.method.as_str().try_into()?);
    for name in ["x-original-uri", "x-forwarded-uri", "x-auth-request-redirect"] {
        headers.insert(name, call.request_uri().try_into()?);
    }
    Ok(request)
}

fn sign_in(auth: &ExternalAuth, call: &Call) -> Option<Stop> {
    let mut location = call.expand(auth.sign_in.as_ref()?);
    let parameter = format!("{}=", auth.return_parameter);
    if !location.split(['?', '&']).skip(1).any(|pair| pair.starts_with(&parameter)) {
        location = format!("{location}{}{parameter}", if location.contains('?') { '&' } else { '?' });
        escape(original_url(call).as_bytes(), b"", &mut location);
    }
    Some(Stop::redirect(302, location))
}

async fn external(auth: &ExternalAuth, server: &Upstream, call: &mut Call<'_>) -> Result<(), Stop> {
    if call.head.headers.contains_key(SUBREQUEST) {
        return Err(SERVER_FAILED.into());
    }
    let request = subrequest(auth, server, call).map_err(|_| SERVER_FAILED)?;
    let _in_progress = call.client.begin(server.timeout_seconds);
    let sending = send::send(request, server, server.scheme, Preference::LeastLoad, call.client);
    let sent = tokio::time::timeout(Duration::from_secs(server.timeout_seconds.into()), sending).await;
    let with_cause = |(_, cause): Failure| if cause == DENIED.1 { (SERVER_FAILED.0, cause) } else { SERVER_FAILED };
    let (head, body) = sent.map_err(|_| SERVER_FAILED)?.map_err(with_cause)?.into_response(None).into_parts();
    send::discard(body);
    let mut stop = match head.status {
        status if status.is_success() => {
            for name in auth.response_headers.iter().filter_map(|name| HeaderName::try_from(name).ok()) {
                if !super::filters::is_framing(&name) {
                    call.head
                        .headers
                        .extend(head.headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
                }
            }
            call.cookies.extend(head.headers.get_all(SET_COOKIE).iter().cloned());
            return Ok(());
        }
        StatusCode::UNAUTHORIZED => sign_in(auth, call).unwrap_or_else(|| UNAUTHORIZED.into()),
        StatusCode::FORBIDDEN => FORBIDDEN.into(),
        _ => return Err(SERVER_FAILED.into()),
    };
    for name in [WWW_AUTHENTICATE, SET_COOKIE] {
        stop.0.headers_mut().extend(head.headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
    }
    Err(stop)
}
