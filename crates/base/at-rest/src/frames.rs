//! Files that say whether they are encrypted, and with which key. Frames can be appended to one another.
//!
//! A frame is the magic bytes, the key's ID, a 32-bit big-endian length, and the encrypted value.

use crate::{Key, Keyring};

const MAGIC: &[u8] = b"\0balsa1";
const CONTEXT: &[u8] = b"frame";

/// A frame, or the same bytes if the keyring has no current key.
pub fn encode(keys: &Keyring, plain: Vec<u8>) -> Vec<u8> {
    let Some(key) = keys.current() else { return plain };
    let value = key.encrypt(CONTEXT, &plain);
    let length = u32::try_from(value.len()).expect("a cache entry is smaller than 4 GiB");
    [MAGIC, key.id().as_bytes(), &length.to_be_bytes(), &value].concat()
}

/// The ID of the first frame's key. `None` for a file in plain text.
pub fn key_id(stored: &[u8]) -> Option<&str> {
    str::from_utf8(stored.strip_prefix(MAGIC)?.get(..Key::ID_BYTES)?).ok()
}

fn next<'a>(keys: &Keyring, stored: &'a [u8]) -> Option<(Vec<u8>, &'a [u8])> {
    let key = keys.find(key_id(stored)?)?;
    let (length, rest) = stored[MAGIC.len() + Key::ID_BYTES..].split_first_chunk::<4>()?;
    let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    Some((key.decrypt(CONTEXT, value)?, rest))
}

/// The contents of a file up to the first damaged frame, and whether that is all of the file.
pub fn decode(keys: &Keyring, stored: Vec<u8>) -> (Vec<u8>, bool) {
    if !stored.starts_with(MAGIC) {
        return (stored, true);
    }
    let (mut plain, mut rest) = (Vec::new(), &stored[..]);
    while let Some((value, after)) = next(keys, rest) {
        plain.extend(value);
        rest = after;
    }
    (plain, rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_up_to_a_damaged_tail() {
        let keys = Keyring::parse(&crate::generate()).unwrap();
        let stored = [encode(&keys, b"one".into()), encode(&keys, b"two".into())].concat();
        assert_eq!(key_id(&stored), Some(keys.ids()[0]));
        assert_eq!(decode(&keys, stored.clone()), (b"onetwo".into(), true));
        assert_eq!(decode(&keys, stored[..stored.len() - 1].into()), (b"one".into(), false));
        assert_eq!(decode(&Keyring::default(), stored), (Vec::new(), false));
        assert_eq!(decode(&keys, encode(&Keyring::default(), b"{}".into())), (b"{}".into(), true));
    }
}
