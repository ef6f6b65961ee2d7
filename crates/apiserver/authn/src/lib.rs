//! Bearer tokens and the other credentials that masters issue on request.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/authentication.

mod keys;
pub mod oidc;
#[cfg(test)]
mod tests;
pub mod upkeep;

use authz::Identity;
use keys::Keys;
use objects::views::TokenReviewStatus;
use objects::{Timestamp, Value, json};
use parking_lot::Mutex;
use state::View;
use std::sync::Arc;
use trust::Trust;

const TOKEN_BYTES_MAX: usize = 16 << 10;
pub const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
pub const KEYS_PATH: &str = "/openid/v1/jwks";

#[derive(Default)]
pub struct Authenticator {
    keys: Mutex<Option<Arc<Keys>>>,
    provider: Option<oidc::Provider>,
}

#[derive(Debug, PartialEq)]
pub struct Rejection {
    pub why: String,
    /// The signature is valid, so a newer view may accept the token.
    pub may_be_stale: bool,
}

/// A token that was accepted, and that a stream checks again from time to time.
pub struct Accepted {
    token: Arc<str>,
    /// The claims of one of our own tokens, with the keys that verified it.
    verified: Option<(Arc<Keys>, Arc<Value>)>,
}

impl Accepted {
    pub fn new(token: Arc<str>) -> Accepted {
        Accepted { token, verified: None }
    }
}

impl From<String> for Rejection {
    fn from(why: String) -> Rejection {
        Rejection { why, may_be_stale: false }
    }
}

impl Authenticator {
    pub fn new(provider: Option<oidc::Provider>) -> Authenticator {
        Authenticator { keys: Mutex::default(), provider }
    }

    fn keys(&self, view: &View) -> Result<Arc<Keys>, String> {
        let secret = view.get(&objects::token::signing_secret());
        let secret = secret.ok_or("the leader has not created the signing key yet; try again")?;
        let mut cached = self.keys.lock();
        cached.take_if(|keys| keys.revision != secret.header.revision);
        Ok(cached.get_or_insert_with(|| Arc::new(Keys::of(secret))).clone())
    }

    pub fn sign(&self, view: &View, claims: &Value) -> Result<String, String> {
        self.keys(view)?.sign(claims)
    }

    /// The `status` of a TokenReview. No audience means that of the API.
    pub async fn review(
        &self,
        view: &View,
        token: &str,
        audiences: &[String],
        now: Timestamp,
    ) -> Result<Value, Rejection> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(format!("a token can have at most {TOKEN_BYTES_MAX} bytes").into());
        }
        let own = self.keys(view).and_then(|keys| keys.verify(token));
        match (own, &self.provider) {
            (Ok(claims), _) => {
                api::tokens::review(view, &claims, audiences, now).map_err(|why| Rejection { why, may_be_stale: true })
            }
            (Err(_), Some(provider)) if provider.has_issued(token) => {
                let own = api::tokens::issuer(view);
                if !audiences.is_empty() && !audiences.contains(&own) {
                    return Err("a token of the OIDC provider is valid only for the API".to_string().into());
                }
                let user = api::user_info(&provider.identify(token, now).await?);
                Ok(json!({"authenticated": true, "user": user, "audiences": [own]}))
            }
            (Err(why), _) => Err(why.into()),
        }
    }

    /// Whether a token is still valid. Its signature is verified again only after the keys have changed.
    pub fn recheck(&self, view: &View, accepted: &mut Accepted, now: Timestamp) -> Result<(), String> {
        let keys = self.keys(view).ok();
        accepted.verified.take_if(|(used, _)| keys.as_ref().is_none_or(|keys| keys.revision != used.revision));
        if accepted.verified.is_none()
            && let Some(keys) = keys
            && let Ok(claims) = keys.verify(&accepted.token)
        {
            accepted.verified = Some((keys, claims));
        }
        match (&accepted.verified, &self.provider) {
            (Some((_, claims)), _) => api::tokens::review(view, claims, &[], now).map(drop),
            (None, Some(provider)) => provider.recheck(&accepted.token, now),
            (None, None) => Err("the key that signed the token was removed".into()),
        }
    }

    /// The OIDC discovery document or the key set of this cluster's issuer.
    pub fn document(&self, view: &View, path: &str, address: &str) -> Option<Value> {
        let (keys, issuer) = (self.keys(view).ok()?, api::tokens::issuer(view));
        let base = if issuer == api::tokens::DEFAULT_ISSUER {
            format!("https://{address}")
        } else {
            issuer.trim_end_matches('/').into()
        };
        Some(match path {
            KEYS_PATH => keys.public(),
            _ => json!({
                "issuer": issuer, "jwks_uri": base + KEYS_PATH, "response_types_supported": ["id_token"],
                "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": ["ES256"],
            }),
        })
    }
}

/// The identity in the `status` of a TokenReview.
pub fn identity_in(status: &Value) -> Identity {
    let status = TokenReviewStatus::of(status);
    let groups = status.user().groups().iter().filter(|group| *group != "system:authenticated");
    Identity { user: status.user().username().into(), groups: groups.map(String::from).collect() }
}

fn decoded(text: &str) -> String {
    use base64::prelude::{BASE64_STANDARD, Engine};
    String::from_utf8(BASE64_STANDARD.decode(text).unwrap_or_default()).unwrap_or_default()
}

/// The cluster's certificate authority.
pub fn authority(view: &View) -> Option<pki::Authority> {
    Trust::of(view).map(|trust| pki::Authority::of(&trust.signer, &trust))
}
