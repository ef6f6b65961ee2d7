//! Authenticates the requests, REST or gRPC, that carry a bearer token instead of a certificate.

use crate::Front;
use crate::listen::{Caller, Peer, is_registry_path};
use axum::extract::Request;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};
use objects::Value;

/// A browser cannot set a header on a WebSocket, so it offers its token as a protocol with this prefix.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

impl Front {
    /// The `status` of a TokenReview.
    pub(crate) async fn review_token(&self, token: &str, audiences: &[String]) -> Result<Value, String> {
        let authenticator = &self.services.authenticator;
        let reviewed = match authenticator.review(&self.store.view(), token, audiences, self.now()).await {
            // The pod or the account may be newer than this master's state.
            Err(rejection) if rejection.may_be_stale => match self.store.read().await {
                Ok(view) => authenticator.review(&view, token, audiences, self.now()).await,
                Err(_) => Err(rejection),
            },
            reviewed => reviewed,
        };
        reviewed.map_err(|rejection| rejection.why)
    }
}

/// The real caller of a request whose `Caller` it impersonates. An extension of such a request.
#[derive(Clone, Debug)]
pub struct Impersonator(pub authz::Identity);

/// Where a request came from.
pub fn origin(headers: &HeaderMap, extensions: &http::Extensions) -> api::Origin {
    let user_agent = headers.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("");
    api::Origin {
        user_agent: user_agent.chars().take(256).collect(),
        address: extensions.get::<Peer>().map(|peer| peer.0),
        impersonator: extensions.get::<Impersonator>().map(|caller| caller.0.clone()),
        token: extensions.get::<api::BearerToken>().cloned(),
        path: String::new(),
    }
}

fn token_in_header(headers: &HeaderMap) -> Option<String> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_string())
}

/// `docker login` sends a token as the password. The user name is ignored.
fn token_as_password(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let login = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    Some(login.split_once(':')?.1.trim().into())
}

/// Takes the token out of the offered WebSocket protocols, so that it never reaches a proxied server.
fn take_token_from_protocols(headers: &mut HeaderMap) -> Option<String> {
    let lists: Vec<&str> =
        headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|list| list.to_str().ok()).collect();
    let offered = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
    let (tokens, others): (Vec<&str>, Vec<&str>) = offered.partition(|name| name.starts_with(TOKEN_PROTOCOL));
    let token = BASE64_URL_SAFE_NO_PAD.decode(tokens.first()?.strip_prefix(TOKEN_PROTOCOL)?);
    match HeaderValue::from_str(&others.join(", ")) {
        Ok(others) if !others.is_empty() => headers.insert(SEC_WEBSOCKET_PROTOCOL, others),
        _ => headers.remove(SEC_WEBSOCKET_PROTOCOL),
    };
    String::from_utf8(token.ok()?).ok()
}

/// A certificate takes precedence. With an invalid token the caller stays anonymous.
pub async fn authenticate(front: &Front, request: &mut Request) {
    let is_known = request.extensions().get::<Caller>().is_some_and(|caller| caller.0.is_some());
    let in_protocols = take_token_from_protocols(request.headers_mut());
    let password = if is_registry_path(request.uri().path()) { token_as_password(request.headers()) } else { None };
    let token = if is_known { None } else { token_in_header(request.headers()).or(in_protocols).or(password) };
    if let Some(token) = token {
        match Box::pin(front.review_token(&token, &[])).await {
            Ok(status) => {
                request.extensions_mut().insert(Caller(Some(authn::identity_in(&status))));
                request.extensions_mut().insert(api::BearerToken(token.into()));
            }
            Err(why) => {
                tracing::debug!(why, "a bearer token was rejected");
                let origin = origin(request.headers(), request.extensions());
                front.audit_path(
                    &authz::Identity::default(),
                    &origin,
                    (request.method().as_str(), request.uri().path()),
                    401,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_taken_out_of_the_websocket_protocols() {
        let take = |offered: &str| {
            let mut headers = HeaderMap::from_iter([(SEC_WEBSOCKET_PROTOCOL, offered.parse().unwrap())]);
            let token = take_token_from_protocols(&mut headers);
            (token, headers.get(SEC_WEBSOCKET_PROTOCOL).map(|left| left.to_str().unwrap().to_string()))
        };
        let v4 = || Some("v4.channel.k8s.io".to_string());
        assert_eq!(take(&format!("{TOKEN_PROTOCOL}YS5i, v4.channel.k8s.io")), (Some("a.b".into()), v4()));
        assert_eq!(take(&format!("{TOKEN_PROTOCOL}!")), (None, None));
        assert_eq!(take("v4.channel.k8s.io"), (None, v4()));
    }

    #[test]
    fn a_password_is_a_token() {
        let of = |value: &str| token_as_password(&HeaderMap::from_iter([(AUTHORIZATION, value.parse().unwrap())]));
        assert_eq!(["Basic dTphLmI=", "Basic YQ==", "Digest dTphLmI="].map(of), [Some("a.b".into()), None, None]);
    }
}
