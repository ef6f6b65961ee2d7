//! Authenticates the requests, REST or gRPC, that carry a bearer token instead of a certificate.

use crate::Front;
use crate::listen::{Caller, Peer};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use objects::Value;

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
pub fn origin(headers: &http::HeaderMap, extensions: &http::Extensions) -> api::Origin {
    let user_agent = headers.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("");
    api::Origin {
        user_agent: user_agent.chars().take(256).collect(),
        address: extensions.get::<Peer>().map(|peer| peer.0),
        impersonator: extensions.get::<Impersonator>().map(|caller| caller.0.clone()),
        token: extensions.get::<api::BearerToken>().cloned(),
        path: String::new(),
    }
}

/// A certificate takes precedence. With an invalid token the caller stays anonymous.
pub async fn authenticate(State(front): State<Front>, mut request: Request, next: Next) -> Response {
    let is_known = request.extensions().get::<Caller>().is_some_and(|caller| caller.0.is_some());
    let header =
        request.headers().get(http::header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = header
        .filter(|(scheme, _)| !is_known && scheme.eq_ignore_ascii_case("bearer"))
        .map(|(_, token)| token.trim().to_string());
    if let Some(token) = token {
        match front.review_token(&token, &[]).await {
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
    next.run(request).await
}
