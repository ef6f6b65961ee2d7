//! Long texts that many routes refer to, such as certificates. A process holds each one once, and a message can carry a
//! reference in its place.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// A shorter text is not worth a reference.
const REFERENCED_BYTES_MIN: usize = 256;
/// A reference is this prefix and an ID. No certificate or key has that form.
const REFERENCE: &str = "\0sha256:";
const ID_BYTES: usize = 64;

struct Content {
    /// The SHA-256 hash of the text, in hexadecimal.
    id: String,
    text: Box<str>,
}

/// An immutable text that is cheap to clone and to compare.
#[derive(Clone)]
pub struct Blob(Arc<Content>);

struct Known {
    by_id: BTreeMap<String, Weak<Content>>,
    /// At this number of entries, those of dropped blobs are removed.
    prune_at: usize,
}

fn known() -> MutexGuard<'static, Known> {
    static KNOWN: Mutex<Known> = Mutex::new(Known { by_id: BTreeMap::new(), prune_at: 0 });
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

thread_local! {
    /// Inside `by_reference`: the blobs that have been serialized as references.
    static REFERENCED: RefCell<Option<BTreeSet<Blob>>> = const { RefCell::new(None) };
}

/// Runs `serialize` so that long blobs are written as references, and returns those blobs. The receiver must hold them
/// while it deserializes.
pub fn by_reference<T>(serialize: impl FnOnce() -> T) -> (T, BTreeSet<Blob>) {
    /// Restores the caller's mode, also after a panic.
    struct Mode(Option<BTreeSet<Blob>>);
    impl Drop for Mode {
        fn drop(&mut self) {
            REFERENCED.set(self.0.take());
        }
    }
    let _mode = Mode(REFERENCED.replace(Some(BTreeSet::new())));
    let result = serialize();
    (result, REFERENCED.take().unwrap_or_default())
}

impl Blob {
    pub fn id(&self) -> &str {
        &self.0.id
    }
}

impl From<&str> for Blob {
    fn from(text: &str) -> Blob {
        let (id, mut known) = (hex::encode(Sha256::digest(text)), known());
        if let Some(content) = known.by_id.get(&id).and_then(Weak::upgrade) {
            return Blob(content);
        }
        if known.by_id.len() >= known.prune_at {
            known.by_id.retain(|_, content| content.strong_count() > 0);
            known.prune_at = 2 * known.by_id.len();
        }
        let content = Arc::new(Content { id: id.clone(), text: text.into() });
        known.by_id.insert(id, Arc::downgrade(&content));
        Blob(content)
    }
}

impl From<String> for Blob {
    fn from(text: String) -> Blob {
        text.as_str().into()
    }
}

impl Default for Blob {
    fn default() -> Blob {
        "".into()
    }
}

impl std::ops::Deref for Blob {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0.text
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.text.fmt(f)
    }
}

impl PartialEq for Blob {
    fn eq(&self, other: &Blob) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Blob {}

impl Ord for Blob {
    fn cmp(&self, other: &Blob) -> Ordering {
        self.id().cmp(other.id())
    }
}

impl PartialOrd for Blob {
    fn partial_cmp(&self, other: &Blob) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Blob {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id().hash(state);
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let note = |referenced: &mut Option<BTreeSet<Blob>>| referenced.as_mut().map(|all| all.insert(self.clone()));
        if self.len() >= REFERENCED_BYTES_MIN && REFERENCED.with_borrow_mut(note).is_some() {
            return serializer.serialize_str(&format!("{REFERENCE}{}", self.id()));
        }
        serializer.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        let text = String::deserialize(deserializer)?;
        let Some(id) = text.strip_prefix(REFERENCE).filter(|id| id.len() == ID_BYTES) else { return Ok(text.into()) };
        let content = known().by_id.get(id).and_then(Weak::upgrade);
        content.map(Blob).ok_or_else(|| serde::de::Error::custom(format!("the blob {id:?} has not been received")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_held_once_and_sent_by_reference_on_request() {
        let long = "long".repeat(100);
        let blobs = [Blob::from(&*long), Blob::from(&*long), Blob::from("short")];
        assert!(Arc::ptr_eq(&blobs[0].0, &blobs[1].0));
        let (json, referenced) = by_reference(|| serde_json::to_string(&blobs).unwrap());
        assert!(!json.contains("long") && json.contains("short") && referenced.len() == 1, "{json}");
        assert_eq!(serde_json::from_str::<[Blob; 3]>(&json).unwrap(), blobs);
        assert_eq!(serde_json::to_value(&blobs[0]).unwrap(), long);
        drop((blobs, referenced));
        assert!(serde_json::from_str::<[Blob; 3]>(&json).is_err());
    }
}
