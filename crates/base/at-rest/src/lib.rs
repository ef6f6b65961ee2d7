//! Encryption of stored data: keys, the key file's format, and self-describing frames for files.

pub mod frames;
mod key;

pub use key::Key;

use base64::prelude::{BASE64_STANDARD, Engine};
use std::sync::Arc;

/// The keys of one member.
#[derive(Clone, Default)]
pub struct Keyring {
    keys: Vec<Arc<Key>>,
    is_read_only: bool,
}

impl Keyring {
    /// Parses a key file: one base64 key of 32 bytes on each line, the current one first. `#` starts a comment.
    pub fn parse(text: &str) -> Result<Keyring, String> {
        let mut keys = Vec::new();
        for (i, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() {
                let material = BASE64_STANDARD.decode(line).ok().and_then(|bytes| bytes.try_into().ok());
                let material = material.ok_or_else(|| format!("line {} is not 32 bytes in base64", i + 1))?;
                keys.push(Arc::new(Key::new(&material)));
            }
        }
        if keys.is_empty() {
            return Err("it contains no key".into());
        }
        Ok(Keyring { keys, is_read_only: false })
    }

    /// The same keys, used only to decrypt.
    pub fn read_only(self) -> Keyring {
        Keyring { is_read_only: true, ..self }
    }

    /// The key for new data. Without one, data is written in plain text.
    pub fn current(&self) -> Option<&Arc<Key>> {
        self.keys.first().filter(|_| !self.is_read_only)
    }

    pub fn find(&self, id: &str) -> Option<&Arc<Key>> {
        self.keys.iter().find(|key| key.id() == id)
    }

    pub fn ids(&self) -> Vec<&str> {
        self.keys.iter().map(|key| key.id()).collect()
    }
}

/// A line of a key file with a new random key.
pub fn generate() -> String {
    let material: [u8; 32] = key::random();
    format!("{} # key {}\n", BASE64_STANDARD.encode(material), Key::new(&material).id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_is_read_as_editors_save_it() {
        let (new, old) = (generate(), generate());
        let keys = Keyring::parse(&format!("\u{feff}# keys\r\n\r\n{}\r\n  {old}", new.trim())).unwrap();
        assert_eq!(keys.ids().len(), 2);
        assert!(new.contains(keys.current().unwrap().id()) && old.contains(keys.ids()[1]));
        assert!(keys.read_only().current().is_none());
    }

    #[test]
    fn an_error_names_the_line_and_does_not_quote_it() {
        assert_eq!(Keyring::parse("# a\nc2hvcnQ=").err().unwrap(), "line 2 is not 32 bytes in base64");
        assert_eq!(Keyring::parse("\n").err().unwrap(), "it contains no key");
    }
}
