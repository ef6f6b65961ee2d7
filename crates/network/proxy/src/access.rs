//! Source ranges, basic authentication and external authentication.

use super::body::Body;
use super::call::{Call, FORBIDDEN, Failure, Stop, escape};
use super::send::{self, Preference, Sent};
use super::{filters, resolve};
use base64::Engine;
use edge_config::options::{Access, BackendTls, BasicAuth, ExternalAuth, Roots};
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, HOST, SET_COOKIE, UPGRADE, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Request, StatusCode};
use netplan::interned::Interned;
use netplan::routes::Upstream;
use std::net::IpAddr;
use std::time::Duration;

/// Marks a request to an authentication server, which must not itself need external authentication.
const SUBREQUEST: HeaderName = HeaderName::from_static("x-balsa-auth-request");
const UNAUTHORIZED: Failure = (StatusCode::UNAUTHORIZED, "authentication is required\n");
const BUSY: Failure = (StatusCode::SERVICE_UNAVAILABLE, "too many passwords of this namespace wait to be checked\n");
const SERVER_FAILED: Failure = (StatusCode::INTERNAL_SERVER_ERROR, "the authentication server failed\n");
const SERVER_UNTRUSTED: Failure = (
    StatusCode::INTERNAL_SERVER_ERROR,
    "the certificate of the authentication server is not trusted; see the annotation balsa.dev/auth-url-verify\n",
);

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
    // The backend must not learn the password, and only the authentication server may set its headers.
    if rules.basic.is_some() {
        call.replacements.insert(AUTHORIZATION, Vec::new());
    }
    let names = rules.external.iter().flat_map(|auth| &auth.response_headers);
    let names = names.filter_map(|name| HeaderName::try_from(name).ok()).filter(|name| !filters::is_framing(name));
    call.replacements.extend(names.map(|name| (name, Vec::new())));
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
    let challenge = HeaderValue::try_from(format!("Basic realm=\"{realm}\"").into_bytes()).map_err(|_| UNAUTHORIZED)?;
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
    headers.insert("x-original-url", original_url(call).into_bytes().try_into()?);
    headers.insert("x-original-method", call.head.method.as_str().try_into()?);
    headers.insert("x-forwarded-method", call.head.method.as_str().try_into()?);
    headers.insert("x-sent-from", HeaderValue::from_static("nginx-ingress-controller"));
    for name in ["x-original-uri", "x-forwarded-uri"] {
        headers.insert(name, call.request_uri().as_bytes().try_into()?);
    }
    let redirect =
        auth.request_redirect.as_ref().map_or_else(|| call.request_uri().into(), |target| call.expand(target));
    headers.insert("x-auth-request-redirect", redirect.into_bytes().try_into()?);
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

/// A server at one of the cluster's own addresses is treated as a Service is, so its certificate can be a private one.
async fn ask(request: Request<Body>, server: &Upstream, call: &Call<'_>) -> Result<Sent, Failure> {
    let send =
        async |server: &Upstream| send::send(request, server, server.scheme, Preference::LeastLoad, call.client).await;
    if server.outside.is_none() || !server.scheme.is_tls() {
        return send(server).await;
    }
    let targets = resolve::targets(server, &call.client.shared).await?.into_owned();
    let destinations = call.client.shared.routes.read().destinations.clone();
    let is_own = targets.iter().all(|target| destinations.is_own(target.ip()));
    let tls = if is_own { BackendTls { roots: Roots::Unverified, ..server.tls.clone() } } else { server.tls.clone() };
    send(&Upstream { targets: Interned::new(targets), outside: None, tls, ..server.clone() }).await
}

async fn external(auth: &ExternalAuth, server: &Upstream, call: &mut Call<'_>) -> Result<(), Stop> {
    if call.head.headers.contains_key(SUBREQUEST) {
        return Err(SERVER_FAILED.into());
    }
    let request = subrequest(auth, server, call).map_err(|_| SERVER_FAILED)?;
    let _in_progress = call.client.begin(server.timeout_seconds);
    let sent =
        tokio::time::timeout(Duration::from_secs(server.timeout_seconds.into()), ask(request, server, call)).await;
    let (head, body) = match sent {
        Ok(Ok(sent)) => sent.into_response(None).into_parts(),
        Ok(Err(resolve::DENIED)) => return Err((SERVER_FAILED.0, resolve::DENIED.1).into()),
        Ok(Err(send::UNTRUSTED)) => return Err(SERVER_UNTRUSTED.into()),
        Ok(Err(_)) | Err(_) => return Err(SERVER_FAILED.into()),
    };
    send::discard(body);
    call.cookies.extend(head.headers.get_all(SET_COOKIE).iter().cloned());
    call.always_sets_cookies |= auth.always_sets_cookies;
    match head.status {
        status if status.is_success() => {
            for name in auth.response_headers.iter().filter_map(|name| HeaderName::try_from(name).ok()) {
                let granted = head.headers.get_all(&name).iter().cloned().collect();
                call.replacements.entry(name).and_modify(|values| *values = granted);
            }
            Ok(())
        }
        StatusCode::UNAUTHORIZED => {
            let mut stop = sign_in(auth, call).unwrap_or_else(|| UNAUTHORIZED.into());
            let challenges = head.headers.get_all(WWW_AUTHENTICATE).iter();
            stop.0.headers_mut().extend(challenges.map(|value| (WWW_AUTHENTICATE, value.clone())));
            Err(stop)
        }
        StatusCode::FORBIDDEN => Err(FORBIDDEN.into()),
        _ => Err(SERVER_FAILED.into()),
    }
}
