//! Login with the ID tokens of an external OpenID Connect provider.

use authz::Identity;
use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use objects::{Timestamp, Value, ValueExt};
use parking_lot::Mutex;
use std::time::Duration;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The keys are fetched again when a token matches none of them, but not more often than this.
const REFRESH_MIN_MS: i64 = 5_000;
/// A key that the provider has withdrawn is accepted for at most this long, while the provider is reachable.
const REFRESH_MAX_MS: i64 = 600_000;
const CLOCK_SLACK_S: i64 = 60;

#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub issuer: String,
    pub client_id: String,
    pub username_claim: String,
    pub username_prefix: String,
    pub groups_claim: String,
    pub groups_prefix: String,
}

pub struct Provider {
    settings: Settings,
    call: outbound::Call,
    keys: Mutex<(Timestamp, Vec<DecodingKey>)>,
    /// Held during a fetch.
    fetching: tokio::sync::Mutex<()>,
}

/// Names with these prefixes carry rights of their own, so a provider cannot assign them.
fn is_reserved(name: &str) -> bool {
    name.starts_with("system:") || name.starts_with("balsa:")
}

/// A claim that is one string or a list of them.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice).iter().filter_map(Value::as_str)
}

impl Settings {
    /// The user of claims whose signature is valid.
    pub(crate) fn identity(&self, claims: &Value, now: Timestamp) -> Result<Identity, String> {
        let (seconds, name) = ((now.0 / 1_000) as f64, claims[&self.username_claim].as_str().unwrap_or(""));
        let user = format!("{}{name}", self.username_prefix);
        let problems = [
            (claims.text("iss") != self.issuer, "is from another issuer"),
            (!texts(&claims["aud"]).any(|audience| audience == self.client_id), "is for another client ID"),
            (claims["exp"].as_f64().is_none_or(|end| seconds >= end), "has expired"),
            (claims["nbf"].as_f64().is_some_and(|start| seconds + (CLOCK_SLACK_S as f64) < start), "is not valid yet"),
            (name.is_empty() || is_reserved(&user), "has no usable user name"),
            (
                self.username_claim == "email" && claims.get("email_verified").is_some_and(|verified| verified != true),
                "has an unverified email address",
            ),
        ];
        if let Some((_, why)) = problems.iter().find(|(applies, _)| *applies) {
            return Err(format!("the ID token {why}"));
        }
        let groups = texts(&claims[&self.groups_claim]).map(|group| format!("{}{group}", self.groups_prefix));
        Ok(Identity { user, groups: groups.filter(|group| !is_reserved(group)).collect() })
    }
}

impl Provider {
    pub fn new(settings: Settings, trust: Option<outbound::Trust>) -> Provider {
        let call = outbound::Call { trust, ..outbound::Call::within(FETCH_TIMEOUT) };
        Provider { settings, call, keys: Mutex::default(), fetching: tokio::sync::Mutex::default() }
    }

    pub(crate) fn has_issued(&self, token: &str) -> bool {
        jsonwebtoken::dangerous::insecure_decode::<Value>(token)
            .is_ok_and(|data| data.claims.text("iss") == self.settings.issuer)
    }

    /// Checks the claims of a token whose signature was verified earlier.
    pub(crate) fn recheck(&self, token: &str, now: Timestamp) -> Result<(), String> {
        let data = jsonwebtoken::dangerous::insecure_decode::<Value>(token).map_err(|error| error.to_string())?;
        self.settings.identity(&data.claims, now).map(drop)
    }

    async fn get(&self, url: &str) -> std::io::Result<Value> {
        let mut request = http::Request::new(bytes::Bytes::new());
        *request.uri_mut() = outbound::parse_url(url)?;
        if !url.starts_with("https://") {
            return Err(std::io::Error::other(format!("{url} is not an https URL")));
        }
        Ok(serde_json::from_slice(self.call.send(request).await?.body())?)
    }

    async fn fetch(&self) -> std::io::Result<Vec<DecodingKey>> {
        let issuer = self.settings.issuer.trim_end_matches('/');
        let discovery = self.get(&format!("{issuer}{}", crate::DISCOVERY_PATH)).await?;
        let set = self.get(discovery.text("jwks_uri")).await?;
        let keys = set.items("keys").iter().filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
        // Any reader of a symmetric key could sign with it.
        let public = keys.filter(|key| !matches!(key.algorithm, AlgorithmParameters::OctetKey(_)));
        Ok(public.filter_map(|key| DecodingKey::from_jwk(&key).ok()).collect())
    }

    async fn refresh_if_older(&self, age_ms: i64, now: Timestamp) {
        let is_due = || now.since_ms(self.keys.lock().0).abs() >= age_ms;
        if !is_due() {
            return;
        }
        let _turn = self.fetching.lock().await;
        if is_due() {
            let fetched = self.fetch().await;
            let mut keys = self.keys.lock();
            keys.0 = now;
            match fetched {
                Ok(fetched) => keys.1 = fetched,
                Err(error) => {
                    tracing::warn!(%error, issuer = self.settings.issuer, "cannot fetch the keys of the OIDC provider")
                }
            }
        }
    }

    pub(crate) async fn identify(&self, token: &str, now: Timestamp) -> Result<Identity, String> {
        let algorithm = jsonwebtoken::decode_header(token).map_err(|error| error.to_string())?.alg;
        for age_ms in [REFRESH_MAX_MS, REFRESH_MIN_MS] {
            self.refresh_if_older(age_ms, now).await;
            if let Some(claims) =
                self.keys.lock().1.iter().find_map(|key| crate::keys::claims_of(token, key, algorithm))
            {
                return self.settings.identity(&claims, now);
            }
        }
        Err("the ID token matches no key of the OIDC provider".into())
    }
}
