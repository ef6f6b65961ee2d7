//! AES-256-GCM for an unlimited number of values under one key.
//!
//! Random 96-bit nonces are safe for only 2^32 values, which a busy master writes in days. Each process therefore derives
//! a subkey from a random salt with HKDF-SHA-256, and counts its nonces. A value is stored as salt, counter, ciphertext
//! and tag.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const SALT_BYTES: usize = 16;
const HEADER_BYTES: usize = SALT_BYTES + 8;
const TAG_BYTES: usize = 16;
/// Subkeys of earlier processes that are kept in memory.
const SUBKEYS_MAX: usize = 256;

type Salt = [u8; SALT_BYTES];

pub struct Key {
    id: String,
    root: hkdf::Prk,
    salt: Salt,
    own: LessSafeKey,
    counter: AtomicU64,
    earlier: Mutex<HashMap<Salt, Arc<LessSafeKey>>>,
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the kernel provides random bytes");
    bytes
}

fn derive(root: &hkdf::Prk, salt: &Salt) -> LessSafeKey {
    let info: [&[u8]; 2] = [b"balsa at rest 1", salt];
    LessSafeKey::new(UnboundKey::from(root.expand(&info, &AES_256_GCM).expect("one AES key is within HKDF's limit")))
}

fn nonce(counter: [u8; 8]) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter);
    Nonce::assume_unique_for_key(bytes)
}

impl Key {
    pub const ID_BYTES: usize = 16;

    pub fn new(material: &[u8; 32]) -> Key {
        let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, material), b"balsa key id");
        let id = hex::encode(&digest.as_ref()[..Key::ID_BYTES / 2]);
        let (root, salt) = (hkdf::Salt::new(hkdf::HKDF_SHA256, b"balsa").extract(material), random());
        Key { id, own: derive(&root, &salt), root, salt, counter: AtomicU64::new(0), earlier: Mutex::default() }
    }

    /// A fingerprint that reveals nothing about the key.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// `context` says where the value is stored. The value cannot be decrypted in another place.
    pub fn encrypt(&self, context: &[u8], plain: &[u8]) -> Vec<u8> {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let mut stored = Vec::with_capacity(HEADER_BYTES + plain.len() + TAG_BYTES);
        [&self.salt[..], &counter, plain].iter().for_each(|part| stored.extend_from_slice(part));
        let tag = self.own.seal_in_place_separate_tag(nonce(counter), Aad::from(context), &mut stored[HEADER_BYTES..]);
        stored.extend_from_slice(tag.expect("a value is smaller than GCM's limit of 64 GiB").as_ref());
        stored
    }

    /// `None` if the value was modified, moved, or encrypted with another key.
    pub fn decrypt(&self, context: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
        let (salt, rest) = stored.split_first_chunk::<SALT_BYTES>()?;
        let (counter, ciphertext) = rest.split_first_chunk::<8>()?;
        let earlier = (*salt != self.salt).then(|| self.subkey(salt));
        let mut plain = ciphertext.to_vec();
        let key = earlier.as_deref().unwrap_or(&self.own);
        let length = key.open_in_place(nonce(*counter), Aad::from(context), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }

    fn subkey(&self, salt: &Salt) -> Arc<LessSafeKey> {
        let mut earlier = self.earlier.lock();
        if earlier.len() >= SUBKEYS_MAX {
            earlier.clear();
        }
        earlier.entry(*salt).or_insert_with(|| Arc::new(derive(&self.root, salt))).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_decrypts_only_unchanged_in_its_place_and_with_its_key() {
        let (writer, restarted, other) = (Key::new(&[1; 32]), Key::new(&[1; 32]), Key::new(&[2; 32]));
        let stored = writer.encrypt(b"here", b"secret");
        assert_ne!(stored, writer.encrypt(b"here", b"secret"));
        assert_eq!(writer.decrypt(b"here", &stored).unwrap(), b"secret");
        assert_eq!(restarted.decrypt(b"here", &stored).unwrap(), b"secret");
        assert_eq!((restarted.decrypt(b"there", &stored), other.decrypt(b"here", &stored)), (None, None));
        for i in 0..stored.len() {
            let mut changed = stored.clone();
            changed[i] ^= 1;
            assert_eq!((writer.decrypt(b"here", &changed), writer.decrypt(b"here", &stored[..i])), (None, None));
        }
    }
}
