//! Parts of routes that many entries have in common. A process holds each one once, and so does a message.
//!
//! Without this, a large option or a long list of endpoints would be copied for every path.

use edge_config::blob;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};
use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

type Digest = [u8; 32];

/// An immutable value that is cheap to clone and to compare.
pub struct Interned<T> {
    digest: Digest,
    value: Arc<T>,
}

struct Known {
    by_digest: BTreeMap<Digest, Weak<dyn Any + Send + Sync>>,
    /// At this number of entries, those of dropped values are removed.
    prune_at: usize,
}

/// Which values are serialized with their content. The others are serialized as their digest.
enum Content {
    All,
    /// With the digests that have occurred.
    First(BTreeSet<Digest>),
    None,
}

thread_local! {
    static CONTENT: RefCell<Content> = const { RefCell::new(Content::All) };
}

fn known() -> MutexGuard<'static, Known> {
    static KNOWN: Mutex<Known> = Mutex::new(Known { by_digest: BTreeMap::new(), prune_at: 0 });
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn with_content<T>(content: Content, serialize: impl FnOnce() -> T) -> T {
    /// Restores the caller's mode, also after a panic.
    struct Previous(Content);
    impl Drop for Previous {
        fn drop(&mut self) {
            CONTENT.set(std::mem::replace(&mut self.0, Content::All));
        }
    }
    let _previous = Previous(CONTENT.replace(content));
    serialize()
}

/// Encodes a message for `decode`, with each interned value and each blob once.
pub fn encode(message: &impl Serialize) -> Result<Vec<u8>, SerializerError<Infallible, Infallible>> {
    let content = || with_content(Content::First(BTreeSet::new()), || postcard::to_vec(message));
    let (content, blobs) = blob::by_reference(content);
    Ok([postcard::to_vec(&blobs)?, content?].concat())
}

pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, DeserializerError<UnexpectedEnd, Infallible>> {
    let (_blobs, content): (Vec<blob::Blob>, _) = postcard::take_from_bytes(bytes)?;
    postcard::from_bytes(content)
}

impl<T: Any + Send + Sync> Interned<T> {
    pub fn new(value: T) -> Interned<T>
    where
        T: Serialize,
    {
        let (encoded, _) = blob::by_reference(|| with_content(Content::None, || postcard::to_vec(&value)));
        let encoded = encoded.expect("routes have only types that postcard can encode");
        let digest = Sha256::new().chain_update(std::any::type_name::<T>()).chain_update([0]).chain_update(encoded);
        Interned::with_digest(digest.finalize().into(), value)
    }

    fn find(digest: Digest, known: &Known) -> Option<Interned<T>> {
        let value = known.by_digest.get(&digest)?.upgrade()?;
        Some(Interned { digest, value: value.downcast().ok()? })
    }

    fn with_digest(digest: Digest, value: T) -> Interned<T> {
        let mut known = known();
        if let Some(found) = Interned::find(digest, &known) {
            return found;
        }
        if known.by_digest.len() >= known.prune_at {
            known.by_digest.retain(|_, value| value.strong_count() > 0);
            known.prune_at = 2 * known.by_digest.len();
        }
        let value = Arc::new(value);
        known.by_digest.insert(digest, Arc::<T>::downgrade(&value));
        Interned { digest, value }
    }

    pub fn as_arc(&self) -> &Arc<T> {
        &self.value
    }
}

impl<T> std::ops::Deref for Interned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Clone for Interned<T> {
    fn clone(&self) -> Interned<T> {
        Interned { digest: self.digest, value: self.value.clone() }
    }
}

impl<T> PartialEq for Interned<T> {
    fn eq(&self, other: &Interned<T>) -> bool {
        self.digest == other.digest
    }
}

impl<T: Any + Send + Sync + Serialize + Default> Default for Interned<T> {
    fn default() -> Interned<T> {
        Interned::new(T::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for Interned<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

impl<T: Serialize> Serialize for Interned<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_content = CONTENT.with_borrow_mut(|content| match content {
            Content::All => true,
            Content::First(seen) => seen.insert(self.digest),
            Content::None => false,
        });
        let content = if has_content { Some(&*self.value) } else { None };
        (&self.digest, content).serialize(serializer)
    }
}

impl<'de, T: Any + Send + Sync + Deserialize<'de>> Deserialize<'de> for Interned<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Interned<T>, D::Error> {
        match <(Digest, Option<T>)>::deserialize(deserializer)? {
            (digest, Some(value)) => Ok(Interned::with_digest(digest, value)),
            (digest, None) => {
                Interned::find(digest, &known()).ok_or_else(|| serde::de::Error::custom("a value is missing"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Nested = Vec<Interned<(u8, Interned<String>)>>;

    #[test]
    fn a_repeated_value_is_held_and_sent_once() {
        let large = "x".repeat(10_000);
        let build =
            || Vec::from_iter([1, 1, 2].map(|number: u8| Interned::new((number, Interned::new(large.clone())))));
        let bytes = encode(&build()).unwrap();
        assert!(bytes.len() < 2 * large.len());
        let decoded: Nested = decode(&bytes).unwrap();
        assert!(decoded == build() && decoded[0] != decoded[2] && *decoded[2].1 == large);
        assert!(Arc::ptr_eq(decoded[0].1.as_arc(), decoded[2].1.as_arc()));
    }
}
