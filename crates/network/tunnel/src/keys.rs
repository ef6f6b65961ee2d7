//! A worker's private keys, and their rotation.
//!
//! The worker publishes its next key, and keeps using the current one until its own feed shows the next. Its peers switch
//! with the same update of the feed.

use aws_lc_rs::{hkdf, hmac};
use gotatun::x25519;
use mesh::PublicKey;
use serde::{Deserialize, Serialize};

/// In the worker's data directory.
pub const FILE: &str = "network-keys.json";
const LIFETIME_MS: u64 = 30 * 24 * 3_600 * 1_000;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct PrivateKey(pub(crate) [u8; 32]);

impl PrivateKey {
    pub fn generate() -> PrivateKey {
        PrivateKey(rand::random())
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(x25519::PublicKey::from(&self.secret()).to_bytes())
    }

    pub(crate) fn secret(&self) -> x25519::StaticSecret {
        self.0.into()
    }

    /// The key that authenticates probes in both directions. `None` for a public key that gives no secret.
    pub(crate) fn probe_key(&self, peer: PublicKey) -> Option<hmac::Key> {
        let shared = self.secret().diffie_hellman(&peer.0.into());
        if !shared.was_contributory() {
            return None;
        }
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, b"balsa path probes 1").extract(shared.as_bytes());
        extracted.expand(&[], hmac::HMAC_SHA256).ok().map(hmac::Key::from)
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Keys {
    pub current: PrivateKey,
    next: Option<PrivateKey>,
    created_ms: i64,
    /// The cluster's rotation setting when the newest key was created. `None` before the first use.
    rotation: Option<String>,
}

impl Keys {
    pub fn generate() -> Keys {
        Keys { current: PrivateKey::generate(), next: None, created_ms: 0, rotation: None }
    }

    pub fn published(&self) -> PublicKey {
        self.next.as_ref().unwrap_or(&self.current).public()
    }

    /// Starts or completes a rotation. `in_feed` is the key that the peers have for this node.
    pub fn advance(&mut self, in_feed: PublicKey, rotation: &str, now_ms: i64) {
        if let Some(next) = self.next.take_if(|next| next.public() == in_feed) {
            self.current = next;
        }
        let is_due = self.rotation.as_deref() != Some(rotation) || now_ms.abs_diff(self.created_ms) > LIFETIME_MS;
        if is_due && self.next.is_none() {
            self.next = self.rotation.is_some().then(PrivateKey::generate);
            (self.rotation, self.created_ms) = (Some(rotation.into()), now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_is_used_only_when_the_feed_has_it() {
        let mut keys = Keys::generate();
        let mut old = keys.published();
        keys.advance(old, "a", 5);
        assert_eq!(keys.published(), old);
        for (rotation, now_ms) in [("b", 6), ("b", 7 + LIFETIME_MS as i64)] {
            keys.advance(old, rotation, now_ms);
            let new = keys.published();
            keys.advance(old, rotation, now_ms);
            assert!(new != old && keys.published() == new && keys.current.public() == old);
            keys.advance(new, rotation, now_ms);
            assert_eq!((keys.current.public(), keys.published()), (new, new));
            old = new;
        }
    }

    #[test]
    fn a_public_key_of_low_order_authenticates_nothing() {
        assert!(PrivateKey::generate().probe_key(PublicKey([0; 32])).is_none());
    }
}
