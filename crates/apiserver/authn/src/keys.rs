//! The keys that sign and verify service account tokens.

use jsonwebtoken::jwk::{Jwk, PublicKeyUse, ThumbprintHash};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use objects::views::Secret;
use objects::{Record, Revision, Value, json};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;

/// The entry of the Secret that signs. Every entry whose name ends in `.key` verifies.
pub(crate) const SIGNING: &str = "signing.key";
const VERIFIED_MAX: usize = 4_096;

struct Pair {
    is_signing: bool,
    private: EncodingKey,
    public: DecodingKey,
    jwk: Jwk,
}

pub(crate) struct Keys {
    pub(crate) revision: Revision,
    pairs: Vec<Pair>,
    /// The claims of recently seen tokens, by the hash of the token. A signature check costs more than most requests.
    verified: Mutex<HashMap<[u8; 32], Arc<Value>>>,
}

fn pair(name: &str, pem: &str) -> Option<Pair> {
    let key = rcgen::KeyPair::from_pem(pem).ok().filter(|key| key.is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256))?;
    let private = EncodingKey::from_ec_der(key.serialized_der());
    let mut jwk = Jwk::from_encoding_key(&private, Algorithm::ES256).ok()?;
    jwk.common.key_id = jwk.thumbprint(ThumbprintHash::SHA256).ok();
    jwk.common.public_key_use = Some(PublicKeyUse::Signature);
    Some(Pair { is_signing: name == SIGNING, public: DecodingKey::from_jwk(&jwk).ok()?, private, jwk })
}

/// Checks only the signature. The caller checks the claims, against its own clock.
pub(crate) fn claims_of(token: &str, key: &DecodingKey, algorithm: Algorithm) -> Option<Value> {
    let mut validation = Validation::new(algorithm);
    (validation.validate_exp, validation.validate_aud) = (false, false);
    validation.required_spec_claims.clear();
    jsonwebtoken::decode(token, key, &validation).ok().map(|data| data.claims)
}

impl Keys {
    pub(crate) fn of(secret: &Record) -> Keys {
        let object = secret.view::<Secret>();
        let entries = object.data().iter().filter(|(name, _)| name.ends_with(".key"));
        let pairs = entries.filter_map(|(name, value)| pair(name, &crate::decoded(value))).collect();
        Keys { revision: secret.header.revision, pairs, verified: Mutex::default() }
    }

    pub(crate) fn sign(&self, claims: &Value) -> Result<String, String> {
        let missing = || {
            format!(
                "the Secret {} has no P-256 key in {SIGNING}; remove the entry to get a new key",
                objects::token::SIGNING_SECRET
            )
        };
        let pair = self.pairs.iter().find(|pair| pair.is_signing).ok_or_else(missing)?;
        let mut header = Header::new(Algorithm::ES256);
        header.kid.clone_from(&pair.jwk.common.key_id);
        jsonwebtoken::encode(&header, claims, &pair.private).map_err(|error| error.to_string())
    }

    pub(crate) fn verify(&self, token: &str) -> Result<Arc<Value>, String> {
        let hash = Sha256::digest(token).into();
        if let Some(claims) = self.verified.lock().get(&hash) {
            return Ok(claims.clone());
        }
        let claims = self.pairs.iter().find_map(|pair| claims_of(token, &pair.public, Algorithm::ES256));
        let (claims, mut verified) =
            (Arc::new(claims.ok_or("the token was not signed by this cluster")?), self.verified.lock());
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(hash, claims.clone());
        Ok(claims)
    }

    pub(crate) fn public(&self) -> Value {
        json!({"keys": self.pairs.iter().map(|pair| &pair.jwk).collect::<Vec<_>>()})
    }
}
